//! Patches: operations on several fields of a map, which become one delta.
//!
//! Shape: a list of *parts*, each a path and an operation without a path of its own. Each part has
//! one dot. A *whole write* has one more part, which writes the marker (`marker`). Additions with a
//! lifetime follow an `expiry_mark`.
//! Source: docs/design/data-model.md#documents.
//! Invariant: the parts are in the order of their paths. No path lies inside another, except inside
//! a field that the patch replaces. A decoded patch can break this, so binding checks it again.

use serde::{Deserialize, Serialize};

use crate::error::RequestError;
use crate::object::{
    Conflict, DEPTH_MAX, DocumentLifetime, Element, Limits, MARKER_FIELD, Operation, Path, TypeTag,
    ValidationError, Value,
};
use crate::time::WallTime;

/// Most parts of a patch or a whole write.
pub const PATCH_PARTS_MAX: usize = 256;
/// Most dots of one operation: those of the parts, of their expiry marks, and of the marker.
pub(super) const DOTS_MAX: u64 = 2 * PATCH_PARTS_MAX as u64 + 1;

/// Changes to several fields of a document. A read shows all of them or none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patch {
    pub(super) parts: Vec<(Path, Operation)>,
}

/// Why some parts do not make a patch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatchError {
    /// There are more than `PATCH_PARTS_MAX` parts.
    #[error("one write can have at most {PATCH_PARTS_MAX} fields")]
    TooManyParts,
    /// A path lies inside another, or two parts have the same field or set element.
    #[error("a patch changes a field twice, or a field and one inside it")]
    Overlap,
    /// A path is empty or reserved, or an operation has paths of its own.
    #[error("each part of a patch needs one operation and a field; the name U+0000 is reserved")]
    InvalidPart,
    /// A path has more than `DEPTH_MAX` fields.
    #[error("maps are nested too deeply")]
    TooDeep,
}

impl From<PatchError> for RequestError {
    fn from(error: PatchError) -> Self {
        // Parts and levels are counted only up to the first one that is too many.
        match error {
            PatchError::TooManyParts => {
                let max = PATCH_PARTS_MAX as u64;
                Self::Limit { limit: "fields".into(), actual: max + 1, max }
            }
            // No node takes this depth. Clients do not know its setting, so they name the default.
            PatchError::TooDeep => {
                let depth_max = Limits::default().map_depth_max;
                ValidationError::TooDeep { depth: DEPTH_MAX + 1, depth_max }.into()
            }
            PatchError::Overlap | PatchError::InvalidPart => {
                Self::BadRequest { reason: error.to_string() }
            }
        }
    }
}

impl Patch {
    /// Creates a patch from parts in any order. `Put` writes a field in every keyspace, and
    /// `Delete` removes it. Only operations on a set can share a path, and they keep their order.
    ///
    /// # Errors
    /// See `PatchError`.
    pub fn new(parts: Vec<(Path, Operation)>) -> Result<Self, PatchError> {
        if parts.len() > PATCH_PARTS_MAX {
            return Err(PatchError::TooManyParts);
        }
        let mut patch = Self { parts: Vec::with_capacity(parts.len() + 1) };
        for part in parts {
            patch.insert(part);
        }
        if patch.is_whole() {
            return Err(PatchError::InvalidPart);
        }
        patch.check()?;
        // Only `replacing` may put parts inside a removed field. Here that is a mistake.
        let is_nested = |pair: &[(Path, Operation)]| {
            pair[0].0 != pair[1].0 && pair[1].0.starts_with(&pair[0].0)
        };
        if patch.parts.windows(2).any(is_nested) { Err(PatchError::Overlap) } else { Ok(patch) }
    }

    /// Creates a patch that removes the `replaced` fields before it writes the parts inside them.
    /// This is to a field what a whole write is to a document.
    ///
    /// # Errors
    /// See `PatchError`.
    pub fn replacing(
        parts: Vec<(Path, Operation)>,
        replaced: Vec<Path>,
    ) -> Result<Self, PatchError> {
        let mut patch = Self::new(parts)?;
        for path in replaced {
            if is_marker(&path) {
                return Err(PatchError::InvalidPart);
            }
            patch.insert((path, Operation::Delete));
        }
        patch.check().map(|()| patch)
    }

    /// Creates a whole write: it removes everything that its writer has seen of the key, and
    /// creates a document with these parts.
    ///
    /// # Errors
    /// See `PatchError`.
    pub fn whole(parts: Vec<(Path, Operation)>) -> Result<Self, PatchError> {
        let mut patch = Self::new(parts)?;
        patch.insert((vec![MARKER_FIELD.into()], Operation::Put { value: Value::json("{}") }));
        Ok(patch)
    }

    /// Creates a patch or a whole write from parts, each with the expiry that it has if it is an
    /// addition.
    ///
    /// # Errors
    /// See `PatchError`.
    pub fn with_expiries(
        given: &[(Path, Operation, Option<WallTime>)],
        is_whole: bool,
    ) -> Result<Self, PatchError> {
        let parts = given.iter().map(|(path, part, _)| (path.clone(), part.clone())).collect();
        let mut patch = if is_whole { Self::whole(parts) } else { Self::new(parts) }?;
        patch.mark_additions(&|path| given.iter().find(|part| part.0 == path)?.2);
        Ok(patch)
    }

    /// Makes this a whole write of a document with this lifetime. The values keep their own expiry.
    pub fn make_whole(&mut self, lifetime: DocumentLifetime) {
        let value = Value { expires_at: lifetime.expires_at, ..Value::json("{}") };
        self.parts.retain(|(path, _)| !is_marker(path));
        self.insert((vec![MARKER_FIELD.into()], Operation::Put { value }));
    }

    /// Sets the expiry of each written value and addition by its path, unless it has one. The
    /// marker counts as a value.
    pub fn expire_by_default(&mut self, expiry_at: impl Fn(&[String]) -> Option<WallTime>) {
        for (path, part) in &mut self.parts {
            part.expire_values_by_default(expiry_at(path));
        }
        self.mark_additions(&expiry_at);
    }

    /// Does the same for the additions alone.
    pub(super) fn mark_additions(&mut self, expiry_at: &dyn Fn(&[String]) -> Option<WallTime>) {
        // Binding refuses a patch that is too long.
        let mut start = 0;
        let mut at = 0;
        while let Some((path, part)) =
            self.parts.get(at).filter(|_| self.parts.len() as u64 <= DOTS_MAX)
        {
            if *path != self.parts[start].0 {
                start = at;
            }
            if part.is_addition()
                && !self.parts[start].1.is_expiry_mark()
                && let Some(end) = expiry_at(path)
            {
                self.parts.insert(start, (path.clone(), Operation::expiry_mark(end)));
            }
            at += 1;
        }
    }

    /// Returns the parts in the order of their paths.
    pub fn parts(&self) -> impl Iterator<Item = (&Path, &Operation)> {
        self.parts
            .iter()
            .filter(|(path, part)| !is_marker(path) && !part.is_expiry_mark())
            .map(|(path, operation)| (path, operation))
    }

    /// Returns whether this is a whole write.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.parts.iter().any(|(path, _)| is_marker(path))
    }

    pub(super) fn removes_seen(&self, conflict: Conflict) -> bool {
        let replaces = |part: &Operation| {
            matches!(part, Operation::Replace { .. }) || part.is_blind_put() && !conflict.is_lww()
        };
        self.is_whole() || self.parts().any(|(_, part)| !part.brings_content() || replaces(part))
    }

    /// Checks the invariant.
    pub(crate) fn check(&self) -> Result<(), PatchError> {
        let marks_count = self
            .parts
            .iter()
            .filter(|(_, part)| part.is_expiry_mark())
            .count()
            .min(PATCH_PARTS_MAX);
        if self.parts.len() > PATCH_PARTS_MAX + marks_count + usize::from(self.is_whole()) {
            return Err(PatchError::TooManyParts);
        }
        if self.parts.iter().any(|(path, _)| path.len() > DEPTH_MAX) {
            return Err(PatchError::TooDeep);
        }
        let is_valid = |(path, operation): &(Path, Operation)| {
            !path.is_empty() && operation.type_tag() != Some(TypeTag::Map)
        };
        if !self.parts.iter().all(is_valid) {
            return Err(PatchError::InvalidPart);
        }

        // The elements of one set keep their order, so they are sorted here to find one that comes
        // twice.
        let mut elements: Vec<&Element> = Vec::new();
        let is_apart = |a: &(Path, Operation), b: &(Path, Operation)| {
            if a.0 == b.0 {
                a.1.type_tag() == Some(TypeTag::Set) && element(b).is_some()
                    || a.1.is_expiry_mark()
                        && matches!(b.1.type_tag(), Some(TypeTag::Counter | TypeTag::Set))
            } else {
                a.0 < b.0 && (!b.0.starts_with(&a.0) || a.1 == Operation::Delete)
            }
        };
        for parts in self.parts.chunk_by(|a, b| a.0 == b.0) {
            elements.clear();
            for element in parts.iter().filter_map(element) {
                elements.insert(
                    elements.binary_search(&element).err().ok_or(PatchError::Overlap)?,
                    element,
                );
            }
        }
        if self.parts.is_sorted_by(is_apart) { Ok(()) } else { Err(PatchError::Overlap) }
    }

    /// Lets each `Put` replace the siblings that its writer has seen.
    pub(crate) fn replace_siblings(&mut self) {
        for (_, operation) in &mut self.parts {
            if let Operation::Put { value } = operation {
                *operation = Operation::Replace { value: value.clone() };
            }
        }
    }

    /// Inserts a part at its position, unless it repeats an operation on a set. Browsers would have
    /// to load far more code for `sort`.
    fn insert(&mut self, part: (Path, Operation)) {
        let index = self.parts.partition_point(|known| {
            (&known.0, element(known).is_some()) <= (&part.0, element(&part).is_some())
        });
        let is_same = |known: &(Path, Operation)| {
            element(known) == element(&part) && known.1.kind() == part.1.kind() && known.0 == part.0
        };
        if part.1.type_tag() != Some(TypeTag::Set) || !self.parts.iter().any(is_same) {
            self.parts.insert(index, part);
        }
    }
}

const fn element(part: &(Path, Operation)) -> Option<&Element> {
    if let Operation::SetAdd { element } | Operation::SetRemove { element } = &part.1 {
        Some(element)
    } else {
        None
    }
}

fn is_marker(path: &Path) -> bool {
    path.first().is_some_and(|field| field == MARKER_FIELD)
}

#[cfg(test)]
pub(crate) mod tests;
