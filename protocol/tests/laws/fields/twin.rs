//! An object beside its model, and their comparison.
//!
//! Invariant: only a twin without gaps is compared. One with gaps may show content that a missed
//! change has replaced, and the rules do not say which other changes repeat that removal.

use proptest::prelude::*;
use shoal_protocol::document::Document;
use shoal_protocol::object::{Conflict, Object};
use shoal_protocol::time::{Hlc, WallTime};
use shoal_testkit::fields::{History, Json, Mode};

use crate::laws::skimming::check_skim;

/// A replica, a copy or a delta.
#[derive(Clone)]
pub(super) struct Twin {
    pub(super) object: Object,
    pub(super) model: History,
    /// One bit for each change that it has: a delta, or what a replica has pruned or purged.
    pub(super) has: u128,
    /// The changes that those had seen.
    pub(super) follows: u128,
}

impl Twin {
    pub(super) fn new(mode: Mode) -> Self {
        Self { object: Object::default(), model: History::new(mode), has: 0, follows: 0 }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.object.merge_into(&other.object);
        self.model.merge(&other.model);
        self.has |= other.has;
        self.follows |= other.follows;
    }

    pub(super) fn past(&self) -> u128 {
        self.has | self.follows
    }

    /// Returns whether it lacks a change that one of its changes had seen. This is about the bits
    /// of `has`, not about gaps in the context of `object`.
    pub(super) fn has_gaps(&self) -> bool {
        self.past() != self.has
    }

    pub(super) fn check_encoding(
        &self,
        conflict: Conflict,
        now: WallTime,
    ) -> Result<(), TestCaseError> {
        let bytes = self.object.encode();
        prop_assert_eq!(
            Object::is_absent_in(&bytes, conflict, now),
            Ok(self.object.is_absent(conflict, now))
        );
        prop_assert_eq!(&Object::decode(&bytes)?, &self.object);
        check_skim(&bytes, &self.object, conflict, now)
    }

    pub(super) fn check(&self, conflict: Conflict, now: WallTime) -> Result<(), TestCaseError> {
        if self.has_gaps() {
            return Ok(());
        }

        let mut shown = Document::of(&self.object.view(conflict, now));
        prop_assert_eq!(self.object.is_absent(conflict, now), shown.is_none());
        let mut expected = self.model.read(date_of(now)).map(|read| {
            let texts = |values: &[Json]| values.iter().map(Json::to_string).collect();
            let conflicts = read
                .conflicts
                .iter()
                .map(|(path, values)| (path.join("."), texts(values)))
                .collect();
            Document { json: read.value.to_string(), conflicts }
        });
        // The rules give conflicts no order, and equal values with different expiries are listed
        // apart.
        for values in shown
            .iter_mut()
            .chain(&mut expected)
            .flat_map(|document| document.conflicts.values_mut())
        {
            values.sort();
            values.dedup();
        }
        prop_assert_eq!(shown, expected, "the object is left, and the model right");
        Ok(())
    }
}

/// Converts a time to the scale of the model.
pub(super) fn date_of(time: WallTime) -> u64 {
    Hlc::default().next(time).0
}
