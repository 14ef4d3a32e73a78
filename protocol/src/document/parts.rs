//! Takes a JSON object apart into the parts of a patch.
//!
//! Shape: each value that is not an object becomes one part, and so does each *atomic* object. Of
//! two members with one name the last counts.
//! Invariant: the limits are checked before a path is copied, because each part repeats the names
//! above it.

use std::collections::BTreeMap;

use super::invalid;
use crate::error::RequestError;
use crate::json;
use crate::object::{
    DEPTH_MAX, Operation, PATCH_PARTS_MAX, PATH_BYTES_MAX, Patch, PatchError, Path,
    ValidationError, Value,
};

/// Returns the patch for a JSON merge patch. `null` removes a field, and `{}` changes nothing.
///
/// # Errors
/// `BadRequest`: the text is not a JSON object. `Limit`: it has more than `PATCH_PARTS_MAX` values,
/// it nests too deeply, or the names of a path are too long.
pub fn merge_patch(json: &str) -> Result<Operation, RequestError> {
    Ok(Operation::Patch(Patch::new(split(json, Nulls::Remove, &[])?)?))
}

/// Returns the patch that replaces the content of a key by a document. It stores `null` and `{}`
/// like other values.
///
/// # Errors
/// As for `merge_patch`.
pub fn whole_write(json: &str) -> Result<Operation, RequestError> {
    Ok(Operation::Patch(Patch::whole(split(json, Nulls::Store, &[])?)?))
}

/// What `null` and `{}` mean in a JSON object that is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nulls {
    /// Both are values, as in a document.
    Store,
    /// `null` removes its field and `{}` changes nothing, as in a merge patch.
    Remove,
}

/// Returns the parts that write a JSON object. An object at one of the `atomic` paths stays one
/// value.
///
/// # Errors
/// As for `merge_patch`.
pub fn split(
    json: &str,
    nulls: Nulls,
    atomic: &[Path],
) -> Result<Vec<(Path, Operation)>, RequestError> {
    let json = json::compact(json).map_err(invalid)?;
    if !json.starts_with('{') {
        return Err(RequestError::BadRequest { reason: NOT_AN_OBJECT.into() });
    }
    let mut list = PartList { nulls, atomic, path: Path::new(), parts: Vec::new() };
    list.add_members(&json)?;
    Ok(list.parts)
}

/// Does the same for any JSON value that is written to the field at `path`.
///
/// # Errors
/// As for `merge_patch`.
pub fn split_field(
    path: Path,
    json: &str,
    atomic: &[Path],
) -> Result<Vec<(Path, Operation)>, RequestError> {
    let mut list = PartList { nulls: Nulls::Store, atomic, path, parts: Vec::new() };
    list.add_value(&json::compact(json).map_err(invalid)?)?;
    Ok(list.parts)
}

struct PartList<'a> {
    nulls: Nulls,
    atomic: &'a [Path],
    /// The field that is being read.
    path: Path,
    parts: Vec<(Path, Operation)>,
}

impl PartList<'_> {
    fn add_value(&mut self, json: &str) -> Result<(), RequestError> {
        let is_stored_empty = json == "{}" && self.nulls == Nulls::Store;
        if json.starts_with('{') && !is_stored_empty && !self.atomic.contains(&self.path) {
            self.add_members(json)
        } else if json == "null" && self.nulls == Nulls::Remove {
            self.add(Operation::Delete)
        } else {
            self.add(Operation::Put { value: Value::json(json.to_owned()) })
        }
    }

    fn add_members(&mut self, object: &str) -> Result<(), RequestError> {
        if self.path.len() >= DEPTH_MAX {
            return Err(PatchError::TooDeep.into());
        }
        let members = json::members(object, PATCH_PARTS_MAX).map_err(|error| {
            if error.is_data() { PatchError::TooManyParts.into() } else { invalid(error) }
        })?;

        for (name, json) in BTreeMap::from_iter(members) {
            self.path.push(name);
            self.add_value(json)?;
            self.path.pop();
        }
        Ok(())
    }

    fn add(&mut self, operation: Operation) -> Result<(), RequestError> {
        let bytes = self.path.iter().map(String::len).sum();
        if bytes > PATH_BYTES_MAX {
            return Err(ValidationError::PathTooLong { bytes, bytes_max: PATH_BYTES_MAX }.into());
        } else if self.parts.len() == PATCH_PARTS_MAX {
            return Err(PatchError::TooManyParts.into());
        }
        self.parts.push((self.path.clone(), operation));
        Ok(())
    }
}

/// The reason for refusing other JSON as a document or a patch.
pub const NOT_AN_OBJECT: &str =
    r#"a document or a merge patch must be a JSON object, such as {"done": true}"#;
