//! The lifetimes that a read has shown, and that a write based on it keeps.
//!
//! A value that is read, changed and written back keeps its expiry. `Lifetime` is a tree that lists
//! only the fields that differ from the place above them. So a document from one write needs only
//! one time. Source: docs/design/data-model.md#values.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{Conflict, DocumentLifetime, Operation, View};
use shoal_protocol::time::WallTime;

use crate::value::latest_expiry;

/// When a value or a document expires.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lifetime {
    /// `None` for never.
    pub expires_at: Option<WallTime>,
    /// The fields that have another lifetime.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fields: BTreeMap<String, Lifetime>,
}

impl Lifetime {
    /// Returns the lifetime of a key's content; `None` if nothing in it expires.
    #[must_use]
    pub fn of(view: &View, document: Option<DocumentLifetime>) -> Option<Self> {
        // A document that only patches have made has no lifetime of its own. It ends with its last
        // field.
        let end = document.map_or_else(|| end_of_all(view), |document| document.expires_at);
        Self::inside(view, end).unless(None)
    }

    /// Does the same for a keyspace with this `conflict` mode. Under `delete_wins`, no field
    /// outlives its document.
    #[must_use]
    pub fn under(
        conflict: Conflict,
        view: &View,
        document: Option<DocumentLifetime>,
    ) -> Option<Self> {
        let mut lifetime = Self::of(view, document)?;
        if conflict == Conflict::DeleteWins
            && let Some(end) = lifetime.expires_at
        {
            lifetime.end_by(end);
        }
        Some(lifetime)
    }

    /// Lets all that would live longer end at `end`.
    fn end_by(&mut self, end: WallTime) {
        self.expires_at = Some(self.expires_at.map_or(end, |own| own.min(end)));
        self.fields.retain(|_, field| {
            field.end_by(end);
            field.expires_at != self.expires_at || !field.fields.is_empty()
        });
    }

    /// Gives each written value without an expiry that of its field. A new field gets that of its
    /// document.
    pub fn keep_in(&self, operation: &mut Operation) {
        if let Operation::Patch(patch) = operation {
            patch.expire_by_default(|path| self.at(path));
        } else if let Operation::MapUpdate { field, operation: inner } = operation {
            match self.fields.get(field.as_str()) {
                Some(lifetime) => lifetime.keep_in(inner),
                None => inner.expire_by_default(self.expires_at),
            }
        } else {
            operation.expire_by_default(self.expires_at);
        }
    }

    fn inside(view: &View, outer: Option<WallTime>) -> Self {
        let until = |expires_at| Self { expires_at, fields: BTreeMap::new() };
        match view {
            View::Register { values } => until(latest_expiry(values)),
            View::Map(fields) => {
                let differing = fields.iter().filter_map(|(name, views)| {
                    Self::inside(views.last()?, outer)
                        .unless(outer)
                        .map(|lifetime| (name.clone(), lifetime))
                });
                Self { expires_at: outer, fields: differing.collect() }
            }
            View::Conflict(views) => {
                views.last().map_or(until(outer), |shown| Self::inside(shown, outer))
            }
            View::Absent | View::Flag(_) | View::Set(_) | View::Counter(_) => until(outer),
        }
    }

    /// Returns this lifetime, unless all of it ends at `implied`.
    fn unless(self, implied: Option<WallTime>) -> Option<Self> {
        (self.expires_at != implied || !self.fields.is_empty()).then_some(self)
    }

    /// Returns the expiry of the field at `path`; with an empty path, that of the document.
    #[must_use]
    pub fn at(&self, path: &[String]) -> Option<WallTime> {
        let field = path.first().and_then(|name| self.fields.get(name));
        field.map_or(self.expires_at, |field| field.at(&path[1..]))
    }
}

/// Returns when the last value in some content expires; `None` if a part of it never does.
fn end_of_all(view: &View) -> Option<WallTime> {
    let parts: Vec<&View> = match view {
        View::Register { values } => return latest_expiry(values),
        View::Absent | View::Flag(_) | View::Set(_) | View::Counter(_) => return None,
        View::Map(fields) => fields.values().flatten().collect(),
        View::Conflict(views) => views.iter().collect(),
    };
    let ends: Option<Vec<WallTime>> = parts.into_iter().map(end_of_all).collect();
    ends?.into_iter().max()
}

/// Checks that fields can live until `wanted` under `delete_wins`, where they end with their
/// document.
///
/// # Errors
/// `BadRequest` if the document ends earlier.
pub fn check_within(
    document: Option<DocumentLifetime>,
    wanted: WallTime,
) -> Result<(), RequestError> {
    if document.and_then(|document| document.expires_at).is_some_and(|end| end < wanted) {
        let reason =
            "the document expires before these fields would; put the whole document to prolong it"
                .into();
        return Err(RequestError::BadRequest { reason });
    }
    Ok(())
}
