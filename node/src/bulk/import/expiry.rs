//! The expiry of the values in a record.
//!
//! Invariant: a value that has expired is never written. It would replace the key's present value,
//! and so delete it.

use shoal_protocol::object::{Conflict, Element, Value, View};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::WallTime;
use shoal_server::json::record::JsonRecord;

use super::merged::is_map;

/// Removes what has expired from a record, and returns whether anything is left. A document that
/// has not expired stays, even without values. If it has expired, its fields end with it only under
/// `delete_wins`, or if the record says so.
pub(super) fn prune(
    record: &mut JsonRecord,
    conflict: Conflict,
    now: WallTime,
    without_expiry: bool,
) -> bool {
    if record.lifetime.is_none() {
        return keep_live(&mut record.view, now, without_expiry);
    }
    let has_ended = record
        .lifetime
        .take_if(|lifetime| lifetime.expires_at.is_some_and(|at| at <= now))
        .is_some();
    if let Some(lifetime) = &mut record.lifetime {
        lifetime.expires_at.take_if(|_| without_expiry);
    }

    // An empty map, and any map under `delete_wins`, is visible only while its document lives.
    let ends_fields = record.ends_fields || conflict == Conflict::DeleteWins;
    let view = std::mem::replace(&mut record.view, View::Absent);
    let mut views = if let View::Conflict(views) = view { views } else { vec![view] };
    views.retain_mut(|view| {
        let needs_marker = matches!(&*view, View::Map(fields) if fields.is_empty() || ends_fields);
        !(has_ended && needs_marker) && keep_live(view, now, without_expiry)
    });
    if record.ends_fields
        && conflict != Conflict::DeleteWins
        && let Some(end) = record.lifetime.and_then(|lifetime| lifetime.expires_at)
    {
        for document in views.iter_mut().filter(|view| is_map(view)) {
            end_at(document, end);
        }
    }
    if !has_ended && !matches!(views.last(), Some(View::Map(_))) {
        views.push(View::Map(SortedMap::new()));
    }
    record.view =
        if views.len() > 1 { View::Conflict(views) } else { views.pop().unwrap_or(View::Absent) };
    record.view != View::Absent
}

/// Gives the fields of a document its expiry, for a keyspace in which they would outlive it. Only a
/// value has an expiry. So a counter, a set or a flag becomes its JSON, on which additions still
/// work. A field with several types keeps them.
fn end_at(view: &mut View, end: WallTime) {
    match view {
        View::Register { values } => {
            for value in values {
                value.expires_at = Some(value.expires_at.map_or(end, |own| own.min(end)));
            }
        }
        View::Map(fields) => {
            for types in fields.values_mut() {
                if let [only] = &mut types[..]
                    && let Some(json) = plain_json(only)
                {
                    *only = View::Register { values: vec![Value::json(json)] };
                }
                for view in types {
                    end_at(view, end);
                }
            }
        }
        View::Absent | View::Flag(_) | View::Set(_) | View::Counter(_) | View::Conflict(_) => {}
    }
}

/// Returns the JSON of a counter, a flag, or a set whose elements JSON can express.
fn plain_json(view: &View) -> Option<String> {
    let has_json = match view {
        View::Flag(_) | View::Counter(_) => true,
        View::Set(elements) => !elements.iter().any(|element| matches!(element, Element::Bytes(_))),
        View::Absent | View::Register { .. } | View::Map(_) | View::Conflict(_) => false,
    };
    Some(has_json.then(|| shoal_client::value::plain(view))??.json)
}

/// Removes the values that have expired at `now`, and with `without_expiry` the expiry of the
/// others. Returns whether content is left.
fn keep_live(view: &mut View, now: WallTime, without_expiry: bool) -> bool {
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
    use shoal_protocol::object::DocumentLifetime;

    use super::*;

    #[test]
    fn expired_siblings_and_fields_are_left_out_and_the_others_can_lose_their_expiry() {
        let map = |ends: &[Option<u64>]| {
            let values = ends
                .iter()
                .map(|end| Value { expires_at: end.map(WallTime), ..Value::json("1") })
                .collect();
            View::Map([("f".to_owned(), vec![View::Register { values }])].into())
        };
        let live = |mut view, without_expiry| {
            keep_live(&mut view, WallTime(5), without_expiry).then_some(view)
        };
        assert_eq!(live(map(&[Some(5), Some(6), None]), false), Some(map(&[Some(6), None])));
        assert_eq!(live(map(&[Some(5)]), false), None);
        assert_eq!(live(map(&[Some(5), Some(6)]), true), Some(map(&[None])));

        let mut view = map(&[Some(4), Some(6), None]);
        shorten(&mut view, WallTime(5));
        assert_eq!(view, map(&[Some(4), Some(5), None]));
    }

    #[test]
    fn a_document_ends_by_its_own_lifetime() {
        let record = |end: Option<u64>, field_end: Option<u64>| {
            let values = vec![Value { expires_at: field_end.map(WallTime), ..Value::json("1") }];
            let view = View::Map([("f".to_owned(), vec![View::Register { values }])].into());
            let lifetime = Some(DocumentLifetime { expires_at: end.map(WallTime) });
            JsonRecord { collection: None, key: "k".into(), view, lifetime, ends_fields: false }
        };
        let live = |mut record: JsonRecord, conflict, without_expiry| {
            prune(&mut record, conflict, WallTime(5), without_expiry).then_some(record)
        };
        assert_eq!(live(record(Some(5), None), Conflict::DeleteWins, false), None);
        assert_eq!(live(record(Some(5), None), Conflict::Lww, false).unwrap().lifetime, None);
        assert_eq!(
            live(record(None, Some(5)), Conflict::Lww, false).unwrap().view,
            View::Map(SortedMap::new())
        );
        assert_eq!(
            live(record(Some(6), Some(6)), Conflict::DeleteWins, true),
            Some(record(None, None))
        );
    }
}
