//! The usual write of an `lww` keyspace, done on bytes: one value replaces an older one.
//!
//! Shape: the stored value is passed over, and the context entries of other actors are copied. So
//! the work hardly grows with the number of sessions that have written the key.
//! Invariant: the result is that of `merge_into`, `prune_lww_by` and `encode`
//! (`an_overwrite_equals_a_merge`).

use bytes::Bytes;

use super::writer::write_body;
use super::{VERSION, VERSION_WITH_FLOOR};
use crate::causality::{ActorTable, Context, Dot};
use crate::id::Actor;
use crate::msgpack::{Reader, write_array};
use crate::object::{Object, TypeTag};
use crate::time::{Day, Hlc};

/// The beginning of a stored object, divided by whether a delta names the actor.
struct SplitHead<'a> {
    actors: ActorTable,
    /// The floor of the context, and the dots of the actors that the delta names.
    named: Context,
    /// The bytes of all other entries that have dots, in order.
    others: Vec<(Actor, &'a [u8])>,
}

impl Object {
    /// Merges this delta into a stored object of an `lww` keyspace. Returns the canonical bytes of
    /// the result, and the dot of the stored value if that has lost without being removed by the
    /// delta. `stored` must be bytes that `decode` accepts.
    ///
    /// Returns `None` unless the delta is one new value, and the object has at most one value,
    /// which the delta removes or beats.
    #[must_use]
    pub fn overwrite(&self, stored: &[u8]) -> Option<(Bytes, Context)> {
        let is_plain = self.gone.is_empty() && self.traces.0.is_empty();
        self.only_value().filter(|_| is_plain && self.context.floor().is_none())?;
        let (dot, entry) = self.body.register.iter().next()?;

        let mut reader = Reader::new(stored);
        let SplitHead { actors, mut named, others } =
            SplitHead::read(&mut reader, stored, &self.context)?;
        if named.covers(dot) {
            return None;
        }
        let mut lost = Context::default();
        match reader.map().ok()? {
            0 => {}
            1 => match only_value(&mut reader, &actors)? {
                (_, old) if self.context.covers(old) => {}
                (hlc, old) if (hlc, old) < (entry.hlc, dot) => lost.insert(old),
                _ => return None,
            },
            _ => return None,
        }

        named.join(&self.context);
        let mut all = Vec::with_capacity(others.len() + named.ranges_count());
        all.extend(merged(others.iter().map(|(actor, _)| *actor), named.actors()));
        let actors = ActorTable::new(all.into_iter());
        let has_floor = !named.floor().is_none();
        let mut out = Vec::with_capacity(reader.at() + self.weight());
        out.push(if has_floor { VERSION_WITH_FLOOR } else { VERSION });
        write_array(&mut out, 3 + usize::from(has_floor));
        actors.write(&mut out);
        write_array(&mut out, actors.len());
        let mut others = others.into_iter().peekable();
        for actor in actors.iter() {
            match others.next_if(|(other, _)| *other == actor) {
                Some((_, bytes)) => out.extend_from_slice(bytes),
                None => named.write_entry(&mut out, actor),
            }
        }
        named.write_floor(&mut out);
        write_body(&mut out, &self.body, &actors);
        Some((out.into(), lost))
    }
}

impl<'a> SplitHead<'a> {
    /// Reads everything before the body. Returns `None` if the object has pending removals or
    /// traces.
    fn read(reader: &mut Reader<'a>, stored: &'a [u8], delta: &Context) -> Option<Self> {
        let has_floor = match (reader.byte().ok()?, reader.array().ok()?) {
            (VERSION, 3) => false,
            (VERSION_WITH_FLOOR, 4) => true,
            _ => return None,
        };
        let actors = ActorTable::read(reader).ok()?;
        let mut named = Context::default();
        let mut others = Vec::with_capacity(actors.len().saturating_sub(1));
        let mut of_delta = delta.actors().peekable();
        reader.array().ok()?;
        for actor in actors.iter() {
            while of_delta.next_if(|other| *other < actor).is_some() {}
            let start = reader.at();
            if of_delta.peek() == Some(&actor) {
                named.read_entry(reader, actor).ok()?;
            } else if Context::skip_entry(reader).ok()? {
                others.push((actor, stored.get(start..reader.at())?));
            }
        }
        if has_floor {
            named.raise(Day(u16::try_from(reader.uint().ok()?).ok()?));
        }
        Some(Self { actors, named, others })
    }
}

/// Reads the date and the dot of a store's value. Returns `None` if the store is not a register
/// with one value.
fn only_value(reader: &mut Reader<'_>, actors: &ActorTable) -> Option<(Hlc, Dot)> {
    if reader.byte().ok()? != TypeTag::Register.number() || reader.array().ok()? != 1 {
        return None;
    }
    reader.array().ok()?;
    let dot = Dot { actor: actors.read_index(reader).ok()?, n: reader.uint().ok()? };
    Some((Hlc(reader.uint().ok()?), dot))
}

/// Merges two ascending lists of actors.
fn merged(
    a: impl Iterator<Item = Actor>,
    b: impl Iterator<Item = Actor>,
) -> impl Iterator<Item = Actor> {
    let mut a = a.peekable();
    let mut b = b.peekable();
    std::iter::from_fn(move || {
        a.next_if(|next| b.peek().is_none_or(|other| next < other)).or_else(|| b.next())
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::address::Place;
    use crate::causality::{ContextKey, ContextKeys, EncodedContext};
    use crate::id::KeyspaceId;
    use crate::object::{Element, Mint, Operation, Totals, Value, bind};

    /// One write: its kind, its session, how many dots it skips, its date, and whether it has read
    /// the object.
    type Step = (u8, u16, u64, u64, bool);

    fn delta(object: &Object, n: u64, step: Step) -> Object {
        let (kind, session, skipped, date, has_read) = step;
        let operation = match kind {
            0 => Operation::Delete,
            1 => Operation::SetAdd { element: Element::Int(1) },
            2 => Operation::CounterAdd { by: 1 },
            3 => return Object::of_context(Context::of_floor(Day(100 + session))),
            _ => Operation::Put { value: Value::json("1") },
        };
        let dot = Dot { actor: Actor::session(100 + 2 * session, 7), n };
        let mint = Mint {
            dot,
            prev: n.saturating_sub(skipped),
            hlc: Hlc(date),
            total: Some(Totals { p: n, n: 0 }),
        };
        let unread = Object::default();
        bind(&operation, &mint, if has_read { object } else { &unread }).unwrap()
    }

    /// Applies the steps, and compares every shortcut with the long way. Returns the number of
    /// overwrites.
    fn play(steps: &[Step]) -> usize {
        let keys = ContextKeys(vec![ContextKey { id: 1, key: [1; 32] }]);
        let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: "k".into() };
        let mut object = Object::default();
        let mut count = 0;
        for (at, step) in steps.iter().enumerate() {
            let delta = delta(&object, 1 + at as u64, *step);
            let before = object.context().clone();
            let stored = object.encode();
            object.merge_into(&delta);
            let lost = object.prune_lww_by(&delta);
            let bytes = object.encode();
            if let Some(result) = delta.overwrite(&stored) {
                assert_eq!(result, (bytes.clone(), lost));
                count += 1;
            }
            assert_eq!(delta.overwrite(&bytes), None, "a repeated delta is not new");

            let sealed = EncodedContext::seal(&keys, &place, object.context());
            assert_eq!(EncodedContext::seal_of(&keys, &place, &bytes), Ok(sealed.clone()));
            let mut sealer = crate::causality::ContextSealer::default();
            for _ in 0..2 {
                assert_eq!(sealer.seal_of(&keys, &place, &bytes), Ok(sealed.clone()));
            }
            assert_eq!(sealed.is_of(&bytes), Object::context_bytes_in(&bytes).unwrap().is_some());
            assert!(!sealed.is_of(&stored) || before == *object.context());
        }
        count
    }

    #[test]
    fn newer_values_of_any_session_overwrite_and_an_older_one_does_not() {
        assert_eq!(
            play(&[
                (9, 2, 1, 5, false),
                (9, 1, 1, 6, false),
                (9, 2, 1, 7, false),
                (9, 3, 1, 1, false)
            ]),
            3
        );
    }

    proptest! {
        #[test]
        fn an_overwrite_equals_a_merge(steps in prop::collection::vec((0..16u8, 0..5u16, 1..4u64, 1..9u64, any::<bool>()), 0..12)) {
            play(&steps);
        }
    }
}
