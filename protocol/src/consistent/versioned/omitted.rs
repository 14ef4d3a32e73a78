//! Leaves a large value out of an accept, if the replicas have it in the state before.
//!
//! A transaction takes up to four rounds on a key, and a lease one for each renewal. Most of them
//! keep the value, or only move it from the intent into the key.
//!
//! Invariant: a ballot names one state. So a replica that holds the base ballot restores exactly
//! the proposed state, and any other one needs it whole.
//! Source: docs/design/conditional-writes.md#rounds.

use bytes::Bytes;

use super::Versioned;
use crate::conditional::{Ballot, OmittedValue, ValueSlot};

/// The large values of the state on which a round builds.
#[derive(Clone, Debug)]
pub struct BaseValues {
    ballot: Ballot,
    values: Vec<(ValueSlot, Bytes)>,
}

impl BaseValues {
    /// Returns those of `base`.
    #[must_use]
    pub fn of(base: &Versioned) -> Self {
        Self { ballot: base.ballot, values: base.large_values().collect() }
    }

    /// Returns the largest value of `proposed` that a replica with the base state has already.
    #[must_use]
    pub fn find_in(&self, proposed: &Versioned) -> Option<OmittedValue> {
        let kept = proposed.large_values().filter_map(|(to, bytes)| {
            let (from, _) = self.values.iter().find(|(_, held)| *held == bytes)?;
            let bytes_count = u32::try_from(bytes.len()).ok()?;
            Some(OmittedValue { base: self.ballot, from: *from, to, bytes_count })
        });
        kept.max_by_key(|omitted| omitted.bytes_count)
    }
}

impl Versioned {
    /// Returns the state with no bytes in the place of the omitted value.
    #[must_use]
    pub fn without(mut self, omitted: OmittedValue) -> Self {
        if let Some(bytes) = self.bytes_in_mut(omitted.to) {
            bytes.clear();
        }
        self
    }

    /// Undoes `without`; `None` if `held` is not the base state.
    #[must_use]
    pub fn restored(mut self, omitted: OmittedValue, held: &Self) -> Option<Self> {
        let bytes = held.bytes_in(omitted.from).filter(|_| held.ballot == omitted.base)?;
        self.bytes_in_mut(omitted.to)?.clone_from(bytes);
        Some(self)
    }

    fn large_values(&self) -> impl Iterator<Item = (ValueSlot, Bytes)> {
        [ValueSlot::Key, ValueSlot::Intent].into_iter().filter_map(|slot| {
            let bytes = self.bytes_in(slot).filter(|bytes| bytes.len() >= OMITTED_BYTES_MIN)?;
            Some((slot, bytes.clone()))
        })
    }

    fn bytes_in(&self, slot: ValueSlot) -> Option<&Bytes> {
        let value = match slot {
            ValueSlot::Key => &self.value,
            ValueSlot::Intent => &self.ledger.intent.as_ref()?.write.as_ref()?.value,
        };
        value.as_ref().map(|value| &value.bytes)
    }

    fn bytes_in_mut(&mut self, slot: ValueSlot) -> Option<&mut Bytes> {
        let value = match slot {
            ValueSlot::Key => &mut self.value,
            ValueSlot::Intent => &mut self.ledger.intent.as_mut()?.write.as_mut()?.value,
        };
        value.as_mut().map(|value| &mut value.bytes)
    }
}

/// A smaller value is always sent. Its accepts take the short stream of a link, and cost less than
/// the second request to a replica that lacks the base state.
const OMITTED_BYTES_MIN: usize = 4 << 10;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Value;

    fn state(ballot: u64, byte: u8, bytes_count: usize) -> Versioned {
        let value = Some(Value::json(vec![byte; bytes_count]));
        Versioned { ballot: Ballot(ballot), value, ..Versioned::default() }
    }

    #[test]
    fn only_an_unchanged_large_value_is_omitted() {
        let is_omitted = |base, proposed| BaseValues::of(&base).find_in(&proposed).is_some();
        assert!(is_omitted(state(1, b'1', 5_000), state(2, b'1', 5_000)));
        assert!(!is_omitted(state(1, b'1', 5_000), state(2, b'2', 5_000)));
        assert!(!is_omitted(state(1, b'1', 50), state(2, b'1', 50)));
    }

    #[test]
    fn only_the_base_state_restores_the_value() {
        let base = state(2, b'1', 5_000);
        let proposed = state(3, b'1', 5_000);
        let omitted = BaseValues::of(&base).find_in(&proposed).unwrap();
        let sent = proposed.clone().without(omitted);
        assert_eq!(sent.values_bytes(), 0);

        assert_eq!(sent.clone().restored(omitted, &base), Some(proposed));
        assert_eq!(sent.restored(omitted, &state(1, b'2', 5_000)), None);
    }
}
