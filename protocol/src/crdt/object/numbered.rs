//! Numbered writes: a client that remembers only its session and a count of its writes to a key has
//! each write counted once, although a node binds them.
//!
//! What: a session of the native client binds its operations itself (`bind`), for which it
//! remembers its totals and its last dots. For a numbered write, the node reads both from the key,
//! from a read quorum.
//! Shape: write number `n` of a session gets the dot `n << 16 | fingerprint`, with a fingerprint of
//! the operation. The session's latest dot at the key tells which number comes next. The write with
//! that number is bound, an earlier number is a repetition and spreads the object as it was found,
//! and a later number is refused. A patch sets the top bit of its fingerprint, so the dots just
//! below belong to the same number.
//! Invariants: a client begins write `n + 1` only after a write quorum has acknowledged write `n`.
//! So every node that reads a quorum binds `n + 1` to the same dot and the same totals. An object
//! that has seen a dot of a session also has all totals of that session up to that dot, or its
//! context has a gap before the dot.

use crate::causality::{Context, Dot};
use crate::codec;
use crate::error::RequestError;
use crate::id::Actor;
use crate::object::gone::{Part, Spot};
use crate::object::join::DotStore;

use crate::object::patch::DOTS_MAX;
use crate::object::{Mint, Object, Operation, Path, SeenTotals, TypeTag, bind_read};
use crate::time::WallTime;

/// A write with its number within its session.
#[derive(Clone, Copy, Debug)]
pub struct Numbered<'a> {
    /// The session that writes.
    pub session: Actor,
    /// Position among the session's writes to this key, from 1.
    pub number: u32,
    /// The operation.
    pub operation: &'a Operation,
    /// The context that the client had read. `None`: the write replaces what the node finds.
    pub seen: Option<&'a Context>,
    /// The totals of the counters in that read, if the client has them.
    pub seen_totals: Option<&'a SeenTotals>,
}

impl Numbered<'_> {
    /// Returns the delta of this write. `found` is the object as a read quorum shows it.
    ///
    /// The delta of a repetition is all of `found`, which must be no excerpt then. The first delta
    /// cannot be made again, because later writes may have replaced its content. And a part of
    /// `found` would not do: a replica that has missed one of those writes would learn that the old
    /// value is gone, without getting the new one.
    ///
    /// # Errors
    /// The number is out of order or was used for another operation, `found` lacks earlier writes
    /// of the session, or the operation is invalid or may reset additions that its client has not
    /// seen.
    pub fn bind(&self, found: &Object, wall: WallTime) -> Result<Object, RequestError> {
        self.bind_as(self.operation, found, wall)
    }

    /// Does the same for an `operation` that was adapted to `found`, such as by its lifetime. The
    /// dot follows from the original one, because another attempt may find something else.
    ///
    /// # Errors
    /// As for `bind`.
    pub fn bind_as(
        &self,
        operation: &Operation,
        found: &Object,
        wall: WallTime,
    ) -> Result<Object, RequestError> {
        // With a gap in the session's dots, `found` may lack some of its totals, and the delta
        // could differ from that of another attempt.
        let last = Dot { actor: self.session, n: found.context().max(self.session) };
        let mut all = Context::default();
        all.insert_range(last.actor, 0, last.n);
        if !found.context().covers_all(&all) {
            return Err(RequestError::Stale { object: found.encode() });
        }

        // Only the next number is bound; an earlier one is a repetition.
        let number = self.number;
        let dot = self.dot();
        let last_number = u32::try_from(last.n >> FINGERPRINT_BITS).unwrap_or(u32::MAX);
        if number == last_number && dot != last {
            return Err(RequestError::NumberReused { number });
        }
        if self.is_repetition(found) {
            return Ok(found.clone());
        }
        if number - last_number > 1 {
            return Err(RequestError::NumberTooEarly { number, last: last_number });
        }

        if self.seen.is_some_and(|seen| !found.resets_exactly(operation, seen, self.seen_totals)) {
            return Err(RequestError::CounterChanged);
        }
        let mint = Mint {
            dot,
            prev: last.n,
            hlc: found.hlc_before(operation).next_write(wall),
            total: None,
        };
        let seen = self.seen.unwrap_or(found.context());
        let mut delta = bind_read(operation, &mint, found, seen, self.seen_totals)?;
        if !all.is_empty() {
            // Each write is dated by another node. At a replica that has missed the removal of the
            // session's earlier value, that value must not win by its date.
            for path in self.put_paths() {
                if found.body.at(&path).is_none_or(|here| here.register.is_empty()) {
                    delta.gone.add(&Spot { path, part: Part::Type(TypeTag::Register) }, &all);
                }
            }
            delta.gone.settle(&delta.context);
        }
        Ok(delta)
    }

    /// Returns the places at which the operation writes a value that competes by its date.
    fn put_paths(&self) -> Vec<Path> {
        let is_put = |operation: &Operation| matches!(operation, Operation::Put { .. });
        if let Operation::Patch(patch) = self.operation {
            return patch
                .parts()
                .filter(|(_, part)| is_put(part))
                .map(|(path, _)| path.to_vec())
                .collect();
        }
        let (path, target) = self.operation.target();
        if is_put(target) { vec![path.into_iter().cloned().collect()] } else { Vec::new() }
    }

    /// Returns whether `found` has this write already, or a later one of its session.
    #[must_use]
    pub fn is_repetition(&self, found: &Object) -> bool {
        u64::from(self.number) <= found.context().max(self.session) >> FINGERPRINT_BITS
    }

    /// Returns the dots of the session's latest write in `found`, and those that it would note
    /// (`kept.rs`). The response to a repetition names only these, because its client has not seen
    /// the other content.
    #[must_use]
    pub fn latest_dots(&self, found: &Object) -> Context {
        let last = found.context().max(self.session);
        let first_of_number = last >> FINGERPRINT_BITS << FINGERPRINT_BITS;
        let first = first_of_number.max(last.saturating_sub(DOTS_MAX - 1));
        let mut dots = found.kept_by(self.operation);
        // If nothing is left of the write, the key may hold another document.
        if (first..=last).any(|n| found.body.contains(Dot { actor: self.session, n })) {
            dots.join(&found.rebirth());
        }
        dots.insert_range(self.session, first.saturating_sub(1), last);
        dots
    }

    fn dot(&self) -> Dot {
        // A lifetime gives each attempt another expiry.
        let mut operation = self.operation.clone();
        operation.change_values(&|value| value.expires_at = None);
        let hash = blake3::hash(&codec::encode(&operation));
        let fingerprint =
            u16::from_be_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"));
        let fingerprint = fingerprint
            | u16::from(matches!(operation, Operation::Patch(_))) << (FINGERPRINT_BITS - 1);
        Dot {
            actor: self.session,
            n: u64::from(self.number) << FINGERPRINT_BITS | u64::from(fingerprint),
        }
    }
}

/// Low bits of a dot's number, which tell apart two operations that were sent under one number.
const FINGERPRINT_BITS: u32 = u16::BITS;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::{Conflict, Value, View, merge};

    const SESSION: Actor = Actor::session(20_000, 1);

    fn bound(number: u32, operation: &Operation, found: &Object) -> Result<Object, RequestError> {
        Numbered { session: SESSION, number, operation, seen: None, seen_totals: None }
            .bind(found, WallTime(5))
    }

    #[test]
    fn a_numbered_write_counts_once_and_its_number_fits_no_other_write() {
        let add = |by| Operation::CounterAdd { by };
        let first = bound(1, &add(3), &Object::default()).unwrap();
        assert_eq!(
            bound(1, &add(3), &Object::default()),
            Ok(first.clone()),
            "another node binds it to the same delta"
        );
        let second = merge(&first, &bound(2, &add(4), &first).unwrap());
        assert_eq!(second.view(Conflict::Siblings, WallTime(5)), View::Counter(7));
        for (number, by) in [(1, 3), (2, 4)] {
            let again = bound(number, &add(by), &second).unwrap();
            assert_eq!(merge(&second, &again), second);
            assert_eq!(merge(&first, &again), second, "a replica that missed the write gets it");
        }
        assert_eq!(bound(2, &add(5), &second), Err(RequestError::NumberReused { number: 2 }));
        assert_eq!(
            bound(4, &add(5), &second),
            Err(RequestError::NumberTooEarly { number: 4, last: 2 })
        );
        let late = bound(2, &add(4), &first).unwrap();
        let stale = RequestError::Stale { object: late.encode() };
        assert_eq!(bound(3, &add(1), &late), Err(stale), "the first one is missing there");
    }

    #[test]
    fn a_write_that_is_repeated_claims_no_totals_of_others() {
        let ours = Operation::CounterAdd { by: 3 };
        let theirs = Operation::CounterAdd { by: 5 };
        let first = bound(1, &ours, &Object::default()).unwrap();
        let session = Actor::session(20_000, 2);
        let other =
            Numbered { session, number: 1, operation: &theirs, seen: None, seen_totals: None };
        let both = merge(&first, &other.bind(&first, WallTime(6)).unwrap());
        let again = bound(1, &ours, &both).unwrap();
        let counted = merge(&again, &other.bind(&again, WallTime(6)).unwrap());
        assert_eq!(counted.view(Conflict::Siblings, WallTime(6)), View::Counter(8));
    }

    #[test]
    fn a_put_replaces_a_value_from_a_wrong_clock_and_does_not_take_its_date() {
        let old = Operation::Put { value: Value::json("1") };
        let new = Operation::Put { value: Value::json("2") };
        let ahead = Numbered {
            session: Actor::session(20_000, 2),
            number: 1,
            operation: &old,
            seen: None,
            seen_totals: None,
        };
        let found = ahead.bind(&Object::default(), WallTime(WallTime::DAY_MS)).unwrap();
        assert!(
            !merge(&found, &bound(1, &new, &found).unwrap()).hlc_max().is_implausible(WallTime(0))
        );
    }

    #[test]
    fn a_write_that_is_repeated_does_not_win_over_what_replaced_it() {
        let put = |text: &str| Operation::Put { value: Value::json(text.to_owned()) };
        let first = bound(1, &put("1"), &Object::default()).unwrap();
        let session = Actor::session(20_000, 2);
        let operation = put("2");
        let theirs =
            Numbered { session, number: 1, operation: &operation, seen: None, seen_totals: None };
        let replaced = merge(&first, &theirs.bind(&first, WallTime(6)).unwrap());
        let again = bound(1, &put("1"), &replaced).unwrap();
        assert_eq!(merge(&replaced, &again), replaced);
    }
}
