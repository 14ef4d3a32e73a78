//! The fallback of a write: what its sender does when a key refuses the form that a session has
//! bound.
//!
//! Example: the 201st session adds 1 to a counter. The key remembers 200 sessions, so it responds
//! with `Crowded`.
//! 1. `Fallback::after` says `WithoutSession`.
//! 2. The sender makes an `Operate` of the same operation, and sends its `into_fallback`. A replica
//!    mints the dot.
//! 3. If that succeeds, the result is `Written::without_session`. If it fails,
//!    `Fallback::reports_first` picks the error.
//!
//! A sender that has read the key and found it crowded begins at step 2.
//! Invariants: an addition that may be stored never changes its form, because it would count twice.
//! A write that may be stored is never reported as refused.
//! Source: docs/design/data-model.md#crowded-keys and docs/design/data-model.md#timestamps.

use super::{Operate, Written};
use crate::error::RequestError;
use crate::object::Operation;
use crate::time::Hlc;

/// The form in which a refused `Write` is sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallback {
    /// The key has no capacity for the session. Send the operation without it.
    WithoutSession,
    /// The value would lose against one with this date. Bind the operation again with a later date,
    /// or send it without the session, so that a replica dates it.
    DateAfter(Hlc),
    /// The value would lose, but additions of the same write may be stored already, and would count
    /// twice in any other form. Send the same bytes without `must_win`.
    KeepDate,
}

impl Fallback {
    /// Returns the fallback for a `Write` of `operation` that got `refusal`; `None` if another form
    /// does not help. `may_be_stored`: another attempt of this write had an unknown outcome.
    #[must_use]
    pub fn after(
        refusal: &RequestError,
        operation: &Operation,
        may_be_stored: bool,
    ) -> Option<Self> {
        let may_have_added = may_be_stored && !operation.additions().is_empty();
        if let RequestError::Superseded { hlc } = refusal {
            return Some(if may_have_added { Self::KeepDate } else { Self::DateAfter(*hlc) });
        }
        (matches!(refusal, RequestError::Crowded) && !may_have_added)
            .then_some(Self::WithoutSession)
    }

    /// Returns whether a write that failed in both forms reports the error of the first. A refusal
    /// of the second form says nothing about an attempt of the first.
    #[must_use]
    pub const fn reports_first(first_may_be_stored: bool, second_may_be_stored: bool) -> bool {
        first_may_be_stored && !second_may_be_stored
    }
}

impl Operate {
    /// Returns the request as the fallback of a `Write`. An addition names no context. It then
    /// replaces the equal additions that the replica has, so these do not pile up. But a change of
    /// a field keeps its context, which says which document it is for.
    #[must_use]
    pub fn into_fallback(mut self) -> Self {
        if !self.operation.observes() && !self.operation.changes_fields() {
            self.context = None;
        }
        self
    }
}

impl Written {
    /// Marks the result of a write that was made without a session.
    #[must_use]
    pub fn without_session(self) -> Self {
        Self { at_least_once: true, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::Place;
    use crate::causality::EncodedContext;
    use crate::id::KeyspaceId;

    const ADD: Operation = Operation::CounterAdd { by: 1 };

    #[test]
    fn an_addition_that_may_be_stored_never_changes_its_form() {
        let superseded = RequestError::Superseded { hlc: Hlc(7) };
        assert_eq!(Fallback::after(&superseded, &ADD, true), Some(Fallback::KeepDate));
        assert_eq!(Fallback::after(&superseded, &ADD, false), Some(Fallback::DateAfter(Hlc(7))));
        assert_eq!(
            Fallback::after(&superseded, &Operation::Enable, true),
            Some(Fallback::DateAfter(Hlc(7)))
        );
        assert_eq!(Fallback::after(&RequestError::Crowded, &ADD, true), None);
        for (operation, may_be_stored) in [(ADD, false), (Operation::Enable, true)] {
            assert_eq!(
                Fallback::after(&RequestError::Crowded, &operation, may_be_stored),
                Some(Fallback::WithoutSession)
            );
        }
        assert_eq!(Fallback::after(&RequestError::DiskFull, &ADD, false), None);
    }

    #[test]
    fn a_removal_and_a_change_of_a_field_fall_back_with_their_context() {
        let in_field = Operation::MapUpdate { field: "n".into(), operation: Box::new(ADD) };
        for (operation, has_context) in [(Operation::Delete, true), (in_field, true), (ADD, false)]
        {
            let place = Place { keyspace: KeyspaceId(1), collection: "".into(), key: "k".into() };
            let context = Some(EncodedContext("seen".into()));
            let operate = Operate {
                place,
                operation,
                context,
                w: None,
                quorum: None,
                level: None,
                is_lifetime_new: false,
            };
            assert_eq!(operate.into_fallback().context.is_some(), has_context);
        }
    }
}
