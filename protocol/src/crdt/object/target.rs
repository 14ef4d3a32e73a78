//! What the read before a write decides: whether the key can take the operation, and when its new
//! fields end.
//!
//! One replica or a browser's copy can lack acknowledged writes. So an operation that changes
//! fields is checked against a quorum read, which shows the key's types, which document it holds
//! (`birth.rs`), and when that ends.
//! Source: docs/design/requests.md#the-read-before-a-write.
//! Invariant: each function gives the same result for an excerpt (`footprint.rs`) as for its
//! object.

use crate::causality::{Context, Dot};
use crate::error::RequestError;
use crate::id::Actor;
use crate::object::body::Body;
use crate::object::projection::shown_entries;
use crate::object::register::winner;
use crate::object::{
    Conflict, Limits, Mint, Object, Operation, Patch, Path, TypeTag, ValidationError, Value, bind,
    validate_concurrent,
};
use crate::time::WallTime;

impl Operation {
    /// Returns whether the operation changes fields that show only if their document exists.
    #[must_use]
    pub fn needs_document(&self, conflict: Conflict) -> bool {
        conflict == Conflict::DeleteWins && self.changes_fields()
    }

    /// Returns whether the operation is a patch, or leaves something in a single field: content, or
    /// the removal mark of an element.
    #[must_use]
    pub fn changes_fields(&self) -> bool {
        if let Self::Patch(patch) = self {
            return !patch.is_whole();
        }
        let leaves_mark = matches!(self.target(), (_, Self::SetRemove { .. }));
        matches!(self, Self::MapUpdate { .. }) && (self.brings_content() || leaves_mark)
    }

    /// Returns whether this is a whole write of a document.
    #[must_use]
    pub fn is_whole_write(&self) -> bool {
        matches!(self, Self::Patch(patch) if patch.is_whole())
    }
}

impl Object {
    /// Checks `operation` against this object, the result of its quorum read. `seen` is the earlier
    /// read on which its client has based it, if there is one.
    ///
    /// # Errors
    /// As for `check_target`. Also `NoDocument` if the client has read another document of the key,
    /// under `delete_wins`, and `WrongType` if a field or the key holds another type.
    pub fn check_write(
        &self,
        operation: &Operation,
        conflict: Conflict,
        seen: Option<&Context>,
        wall: WallTime,
    ) -> Result<(), RequestError> {
        self.check_target(operation, conflict, wall)?;
        if operation.needs_document(conflict) && seen.is_some_and(|seen| !self.is_document_of(seen))
        {
            return Err(RequestError::NoDocument);
        }
        self.check_types(operation, wall)
    }

    /// Checks that this object can show the fields that `operation` changes.
    ///
    /// # Errors
    /// `WrongType`: the key holds something other than a map. `NoDocument`: it is absent, under
    /// `delete_wins`.
    pub fn check_target(
        &self,
        operation: &Operation,
        conflict: Conflict,
        wall: WallTime,
    ) -> Result<(), RequestError> {
        if self.is_absent(conflict, wall) {
            return if operation.needs_document(conflict) {
                Err(RequestError::NoDocument)
            } else {
                Ok(())
            };
        }
        let found = self
            .live_types()
            .last()
            .filter(|found| *found != TypeTag::Map && operation.changes_fields());
        found.map_or(Ok(()), |found| {
            Err(RequestError::WrongType { found, wanted: TypeTag::Map, field: Vec::new() })
        })
    }

    /// Checks the types as a validating replica with this object would.
    fn check_types(&self, operation: &Operation, wall: WallTime) -> Result<(), RequestError> {
        let is_patch = matches!(operation, Operation::Patch(_));
        let may_clash = if is_patch {
            // The values of a patch replace other types.
            operation.patches_by_adding()
        } else if operation.changes_fields() {
            true
        } else {
            operation.brings_content()
                && self.live_types().any(|live| Some(live) != operation.type_tag())
        };
        if !may_clash || self.is_vacant() {
            return Ok(());
        }

        // Any other fault is reported when the operation is really bound and validated.
        let prev = self.context.max(PROBE_ACTOR);
        let dot = Dot { actor: PROBE_ACTOR, n: prev.saturating_add(operation.dots_count()) };
        let hlc = self.hlc_before(operation).next_write(wall);
        let Ok(delta) = bind(operation, &Mint { dot, prev, hlc, total: None }, self) else {
            return Ok(());
        };
        match validate_concurrent(self, &delta, &Limits::default(), wall, is_patch) {
            Err(error @ ValidationError::WrongType { .. }) => Err(error.into()),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Returns whether `operation` creates a document where only hidden fields of a deleted one can
    /// be left. It must then replace all of this object, whatever its writer has seen.
    #[must_use]
    pub fn is_created_anew_by(
        &self,
        operation: &Operation,
        conflict: Conflict,
        wall: WallTime,
    ) -> bool {
        conflict == Conflict::DeleteWins
            && operation.is_whole_write()
            && self.is_absent(conflict, wall)
    }

    /// Lets the content of `operation` that has no expiry end with the document, if that was live
    /// when the operation was made, at `wall`.
    pub fn set_lifetime_in(&self, operation: &mut Operation, conflict: Conflict, wall: WallTime) {
        // Under `delete_wins`, reads hide all fields of a document that has ended.
        if conflict == Conflict::DeleteWins || operation.is_whole_write() {
            return;
        }
        let Some(end) = self.document_end(conflict).filter(|end| *end > wall) else { return };

        // Only a patch can give an addition or a flag a lifetime.
        let (path, target) = operation.target();
        let is_edit = target.is_addition() || target.type_tag() == Some(TypeTag::Flag);
        if is_edit && !path.is_empty() {
            let part = (path.into_iter().cloned().collect(), target.clone());
            *operation = Operation::Patch(Patch { parts: vec![part] });
        }

        if let Operation::Patch(patch) = operation {
            for (_, part) in &mut patch.parts {
                if *part == Operation::Enable {
                    *part = flag_as_value(conflict);
                }
            }
            // Additions end with the value or the expiry mark that their field has.
            let has_lifetime = |field: &Body| {
                field.register.iter().any(|(_, entry)| !entry.value.is_expired(wall))
            };
            patch.mark_additions(&|path| {
                (!self.body.at(path).is_some_and(has_lifetime)).then_some(end)
            });
        }
        if operation.changes_fields() {
            operation.expire_values_by_default(Some(end));
        }
    }

    /// Gives each field of a patch the expiry that it has in this document at `wall`, or else that
    /// of the document. This is for a writer that had no copy to take them from.
    pub fn keep_lifetimes_in(&self, operation: &mut Operation, conflict: Conflict, wall: WallTime) {
        let Operation::Patch(patch) = operation else { return };
        let Some(document) = self.document_lifetime(conflict, wall) else { return };
        for (path, part) in &mut patch.parts {
            let kept = self.expiry_at(path, conflict, wall);
            // Such a field needs no expiry of its own, and then follows a prolonged document.
            let ends_with_document =
                conflict == Conflict::DeleteWins && kept == document.expires_at;
            if kept.is_some() && !ends_with_document {
                part.change_values(&|value| value.expires_at = kept);
            }
        }
    }

    /// Updates the expiries that the fields of `operation` have kept from an earlier read, because
    /// the document may have been prolonged since. A field would otherwise replace the present
    /// value, and then end at the old time. `earlier` is the `expiry_at` of that read.
    pub fn renew_lifetimes_in(
        &self,
        operation: &mut Operation,
        earlier: &dyn Fn(&[String]) -> Option<WallTime>,
        conflict: Conflict,
        wall: WallTime,
    ) {
        if !operation.changes_fields() {
            return;
        }
        let has_document = self.document_lifetime(conflict, wall).is_some();
        change_parts(operation, &|path, part| {
            let Some(kept) = part.value().and_then(|value| value.expires_at) else { return };
            let is_outdated = if self.shown_value(path, conflict, wall).is_some() {
                [earlier(path), earlier(&[])].contains(&Some(kept))
            } else {
                // A lifetime of the field's own stays, also if its value has ended.
                has_document && earlier(&[]) == Some(kept)
            };

            // A mark always has an expiry.
            let present = self.expiry_at(path, conflict, wall);
            if is_outdated && (present.is_some() || !part.is_expiry_mark()) {
                part.change_values(&|value| value.expires_at = present);
            }
        });
    }

    /// Returns the expiry of the value that the field at `path` shows at `wall`, or else that of
    /// the document.
    #[must_use]
    pub fn expiry_at(
        &self,
        path: &[String],
        conflict: Conflict,
        wall: WallTime,
    ) -> Option<WallTime> {
        match self.shown_value(path, conflict, wall) {
            Some(value) => value.expires_at,
            None => self.document_lifetime(conflict, wall)?.expires_at,
        }
    }

    fn shown_value(&self, path: &[String], conflict: Conflict, wall: WallTime) -> Option<&Value> {
        let field = self.body.at(path).filter(|_| !path.is_empty())?;
        shown_entries(field, conflict, wall).last().map(|entry| &entry.value)
    }

    /// Returns when the document expires or has expired; `None` if it is permanent or deleted.
    fn document_end(&self, conflict: Conflict) -> Option<WallTime> {
        let marker = self.marker()?;
        let only = winner(&marker.register).filter(|_| conflict.is_lww()).map(|(dot, _)| dot);
        let mut entries = marker.written().filter(|(dot, _)| only.is_none_or(|only| only == *dot));
        entries.try_fold(WallTime(0), |last, (_, entry)| {
            Some(last.max(entry.value.expired_at(WallTime(u64::MAX))?))
        })
    }
}

/// Calls `change` with each part of a patch, or with the operation on a single field.
fn change_parts(operation: &mut Operation, change: &dyn Fn(&[String], &mut Operation)) {
    if let Operation::Patch(patch) = operation {
        for (path, part) in &mut patch.parts {
            change(path, part);
        }
    } else {
        let path: Path = operation.target().0.into_iter().cloned().collect();
        change(&path, operation);
    }
}

/// Returns the write of `true`. A document shows it like a flag that is on, and it can expire.
fn flag_as_value(conflict: Conflict) -> Operation {
    let value = Value::json("true");
    if conflict.is_lww() { Operation::Put { value } } else { Operation::Replace { value } }
}

/// The actor under which an operation is bound only to be checked. It ends later than all real
/// actors, so no context counts its dots as seen and purged.
const PROBE_ACTOR: Actor = Actor::session(0x7fff, 0);
