//! Queries on the canonical bytes of an object. They read only the top-level fields that they name.
//!
//! Source: docs/design/queries.md#reading-encoded-rows.

use bytes::Bytes;

use super::field::TermSource;
use super::{FieldPath, Query, TermKey};
use crate::document::Document;
use crate::object::{Conflict, Skim};
use crate::time::WallTime;

impl Query {
    /// Returns the `position` of an encoded object; `None` also if it cannot be read. Adds the work
    /// to `weight`, in bytes: those that were decoded, and those of the object for each of
    /// `passes_count`.
    #[must_use]
    pub fn position_in(
        &self,
        object: &Bytes,
        conflict: Conflict,
        wall: WallTime,
        weight: &mut usize,
    ) -> Option<TermKey> {
        let tested = self.conditions.iter().chain(self.or.iter().flatten()).map(|each| &each.path);
        let skim = Skim::of_fields(object, first_fields(tested.chain(&self.order)), conflict, wall)
            .ok()?;
        *weight += skim.weight + object.len() * self.passes_count();
        if skim.is_absent() { None } else { self.locate(TermSource::Shown(&skim.into_view())) }
    }

    /// Returns an encoded object as a read shows it. Fields that neither `select` nor an aggregate
    /// names can be missing.
    pub(super) fn shown_json(
        &self,
        object: &Bytes,
        conflict: Conflict,
        wall: WallTime,
    ) -> Option<String> {
        let names =
            first_fields(self.select.iter().chain(self.aggregates.iter().map(|each| &each.path)));
        Document::of_skim(&Skim::of_fields(object, names, conflict, wall).ok()?)
            .map(|document| document.json)
    }
}

fn first_fields<'a>(paths: impl Iterator<Item = &'a FieldPath>) -> Vec<&'a str> {
    paths.filter_map(|path| path.fields().first()).map(String::as_str).collect()
}
