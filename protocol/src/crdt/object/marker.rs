//! The marker: a reserved field that says that a document exists. Only a whole write sets it, and
//! no view shows it.
//!
//! Shape: a register, so that it expires together with the values of its write. Under
//! `delete_wins`, a map without a marker is a *fragment*, which reads hide. In every keyspace, a
//! marker alone is the empty document. Its value says which document it is (`birth.rs`).
//! Source: docs/design/data-model.md#delete-wins.
//! Invariant: merges do not know the marker. So a patch that overtakes the creation of its document
//! is kept.

use serde::{Deserialize, Serialize};

use crate::causality::Context;
use crate::id::{Actor, KeyspaceId};
use crate::object::body::Body;
use crate::object::join::DotStore;
use crate::object::projection::{is_absent, shown_entries};
use crate::object::{Conflict, Object, TypeTag};
use crate::time::{Day, WallTime};

/// The name of the marker's field at the top level. Only the empty name sorts before it.
pub const MARKER_FIELD: &str = "\0";

/// The lifetime of a document itself, apart from those of its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DocumentLifetime {
    /// `None` if the document is permanent.
    pub expires_at: Option<WallTime>,
}

impl Object {
    /// Returns the lifetime of the marker; `None` if no marker is live at `wall`.
    #[must_use]
    pub fn document_lifetime(
        &self,
        conflict: Conflict,
        wall: WallTime,
    ) -> Option<DocumentLifetime> {
        let ends =
            shown_entries(self.marker()?, conflict, wall).map(|entry| entry.value.expires_at);
        ends.max_by_key(|end| (end.is_none(), *end))
            .map(|expires_at| DocumentLifetime { expires_at })
    }

    /// Returns the dots of the marker.
    #[must_use]
    pub fn marker_dots(&self) -> Context {
        self.marker().into_iter().flat_map(|marker| marker.register.dots()).collect()
    }

    /// Returns whether the object is vacant, or a fragment.
    #[must_use]
    pub fn is_tombstone_in(&self, keyspace: KeyspaceId) -> bool {
        self.is_vacant() || self.is_fragment_in(keyspace)
    }

    /// Returns the horizon from which the row of a fragment can be removed: the last day of all
    /// actors that it names. `None` for other objects.
    #[must_use]
    pub fn fragment_end(&self, keyspace: KeyspaceId) -> Option<Day> {
        let reach = self.is_fragment_in(keyspace).then(|| self.reach())?;
        let mut end = reach.actors().map(Actor::last_day).fold(reach.floor(), Day::max);
        self.body.each_cell(&mut |actor, _| end = end.max(actor.last_day()));
        (end <= Day::LAST).then_some(end)
    }

    /// Returns whether reads hide the fields of the top-level map.
    pub(crate) fn hides_fields(&self, conflict: Conflict, wall: WallTime) -> bool {
        conflict == Conflict::DeleteWins
            && self.marker().is_none_or(|marker| is_absent(marker, conflict, wall))
    }

    fn is_fragment_in(&self, keyspace: KeyspaceId) -> bool {
        keyspace.is_delete_wins()
            && self.marker().is_none()
            && self.live_types().next() == Some(TypeTag::Map)
    }

    pub(crate) fn marker(&self) -> Option<&Body> {
        self.body
            .map
            .iter()
            .take(2)
            .find(|(field, _)| *field == MARKER_FIELD)
            .map(|(_, marker)| marker)
    }
}
