//! The rows that watches share: merged, encoded and sealed once, however many clients watch the key.
//!
//! Shape: `Shows` hands one response of a replica to many watches, one after the other. Most of them have been
//! shown the same objects, so the row of the first one is also that of the others. The rows are dropped when
//! all watches have the response.
//! Invariant: objects are decoded only if replicas have shown different ones.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::causality::{ContextKeys, EncodedContext};
use shoal_protocol::client::Row;
use shoal_protocol::object::{Conflict, DecodeError, Object};

/// The rows of one response, by place and by the objects that they were merged from.
#[derive(Debug, Default)]
pub(crate) struct SharedRows {
    rows: BTreeMap<(Place, BTreeSet<Bytes>), Row>,
    /// The bytes of the objects from which these rows were made.
    work_bytes: usize,
}

impl SharedRows {
    pub(crate) const fn work_bytes(&self) -> usize {
        self.work_bytes
    }

    /// Drops the rows, unless they are few and further watches may want them.
    pub(crate) fn end_input(&mut self, has_further_watches: bool) {
        if !has_further_watches || self.rows.len() > KEPT_COUNT_MAX {
            *self = Self::default();
        }
    }

    /// Returns the row of a place, merged from the objects that replicas have shown.
    pub(crate) fn merged(
        &mut self,
        keys: &ContextKeys,
        conflict: Conflict,
        place: Place,
        objects: BTreeSet<Bytes>,
    ) -> Result<Row, DecodeError> {
        let shown = (place, objects);
        if let Some(row) = self.rows.get(&shown) {
            return Ok(row.clone());
        }
        let (place, objects) = &shown;
        let object = match objects.first() {
            Some(only) if objects.len() == 1 => only.clone(),
            Some(_) | None => merge(conflict, objects)?,
        };
        let context = Some(EncodedContext::seal(keys, place, &Object::context_in(&object)?));
        let row = Row { collection: place.collection.clone(), key: place.key.clone(), object, context };
        self.work_bytes += objects.iter().map(Bytes::len).sum::<usize>();
        self.rows.insert(shown, row.clone());
        Ok(row)
    }
}

fn merge(conflict: Conflict, objects: &BTreeSet<Bytes>) -> Result<Bytes, DecodeError> {
    let mut merged = Object::default();
    for object in objects {
        merged.merge_into(&Object::decode_shared(object)?);
    }
    if conflict.is_lww() {
        merged.prune_lww();
    }
    Ok(merged.encode())
}

/// Most rows that are kept from one input to the next: one for each quorum of three replicas that differ.
const KEPT_COUNT_MAX: usize = 4;
