//! The expiry of the values in a record.
//!
//! Invariant: a value that has expired is never written. It would replace the key's present value, and so delete it.

use shoal_protocol::object::{Value, View};
use shoal_protocol::time::WallTime;

/// Removes the values that have expired at `now`, and with `without_expiry` the expiry of the others. Returns whether content is left.
pub(super) fn keep_live(view: &mut View, now: WallTime, without_expiry: bool) -> bool {
    retain(view, &|value| {
        let is_live = value.expires_at.is_none_or(|at| at > now);
        value.expires_at.take_if(|_| without_expiry);
        is_live
    })
}

/// Lets values that expire after `end` expire then.
pub(super) fn shorten(view: &mut View, end: WallTime) {
    retain(view, &|value| {
        value.expires_at = value.expires_at.min(Some(end));
        true
    });
}

/// Returns false if `keep` has removed all content.
fn retain(view: &mut View, keep: &impl Fn(&mut Value) -> bool) -> bool {
    let retain_each = |views: &mut Vec<View>| {
        views.retain_mut(|view| retain(view, keep));
        !views.is_empty()
    };
    match view {
        View::Register { values } => {
            values.retain_mut(keep);
            !values.is_empty()
        }
        View::Map(fields) if !fields.is_empty() => {
            fields.retain(|_, views| retain_each(views));
            !fields.is_empty()
        }
        View::Conflict(views) => retain_each(views),
        View::Absent | View::Map(_) | View::Flag(_) | View::Set(_) | View::Counter(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_siblings_and_fields_are_left_out_and_the_others_can_lose_their_expiry() {
        let map = |ends: &[Option<u64>]| {
            let values = ends.iter().map(|end| Value { expires_at: end.map(WallTime), ..Value::json("1") }).collect();
            View::Map([("f".to_owned(), vec![View::Register { values }])].into())
        };
        let live = |mut view, without_expiry| keep_live(&mut view, WallTime(5), without_expiry).then_some(view);
        assert_eq!(live(map(&[Some(5), Some(6), None]), false), Some(map(&[Some(6), None])));
        assert_eq!(live(map(&[Some(5)]), false), None);
        assert_eq!(live(map(&[Some(5), Some(6)]), true), Some(map(&[None])));

        let mut view = map(&[Some(4), Some(6), None]);
        shorten(&mut view, WallTime(5));
        assert_eq!(view, map(&[Some(4), Some(5), None]));
    }
}
