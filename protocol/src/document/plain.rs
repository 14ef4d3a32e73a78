//! A merge patch of a plain JSON value, as consistent keyspaces apply it.
//!
//! Source: RFC 7396 §2.
//! Invariant: only the objects that the patch names are taken apart. Their members come out sorted
//! by name, followed by those whose name has a lone surrogate.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::{invalid, too_deep};
use crate::error::RequestError;
use crate::json;
use crate::object::{DEPTH_MAX, PATCH_PARTS_MAX};

/// Returns the JSON text `target` with a merge patch applied.
///
/// # Errors
/// `BadRequest`: one of the two is not JSON, or the objects of the patch nest deeper than
/// `DEPTH_MAX`.
pub fn apply_merge_patch(target: &[u8], patch: &str) -> Result<String, RequestError> {
    let target: &serde_json::value::RawValue = serde_json::from_slice(target).map_err(invalid)?;
    merged(target.get(), &json::compact(patch).map_err(invalid)?, 0)
}

/// Returns whether a merge patch reaches a part of `target` that is no object, but is one in
/// `parents`. All three are JSON; the result is `true` if one cannot be read.
#[must_use]
pub fn replaces_parent(target: &str, patch: &str, parents: &str) -> bool {
    let (Ok(target), Ok(mut patch), Ok(parents)) =
        (StoredObject::read(target), changes(patch), json::members(parents, PATCH_PARTS_MAX))
    else {
        return true;
    };
    parents.into_iter().any(|(name, inner)| {
        target
            .fields
            .get(&name)
            .zip(patch.remove(&name))
            .is_some_and(|(stored, change)| replaces_parent(stored, change, inner))
    })
}

fn merged(target: &str, patch: &str, depth: usize) -> Result<String, RequestError> {
    if !patch.starts_with('{') {
        return Ok(patch.to_owned());
    } else if depth == DEPTH_MAX {
        return Err(too_deep());
    }

    let is_object = target.starts_with('{');
    let mut result = if is_object { StoredObject::read(target)? } else { StoredObject::default() };
    for (name, change) in changes(patch)? {
        let before = result.fields.remove(&name).unwrap_or_default();
        if change != "null" {
            result.fields.insert(name, merged(&before, change, depth + 1)?.into());
        }
    }
    Ok(result.into_json())
}

/// Returns the members of an object of a patch. Of two with one name, the last counts.
fn changes(patch: &str) -> Result<BTreeMap<String, &str>, RequestError> {
    let members = json::members(patch, usize::MAX).map_err(invalid)?;
    Ok(members.into_iter().collect())
}

/// An object of a stored value, taken apart so that a patch can change it.
#[derive(Default)]
pub(super) struct StoredObject<'a> {
    /// The JSON of each member, by its name.
    pub(super) fields: BTreeMap<String, Cow<'a, str>>,
    /// The members with a lone surrogate in their name, both parts as JSON. A put can store them,
    /// but no patch can name them. They must not keep others from patching the object.
    unnamed: Vec<(&'a str, &'a str)>,
}

impl<'a> StoredObject<'a> {
    pub(super) fn read(text: &'a str) -> Result<Self, RequestError> {
        let mut object = Self::default();
        for (raw_name, value) in json::raw_members(text).map_err(invalid)? {
            if let Ok(name) = serde_json::from_str(raw_name.get()) {
                object.fields.insert(name, value.into());
            } else {
                object.unnamed.push((raw_name.get(), value));
            }
        }
        Ok(object)
    }

    pub(super) fn into_json(self) -> String {
        let mut members = Vec::new();
        for (name, value) in self.fields {
            members.push(format!("{}:{value}", json::quoted(&name)));
        }
        for (raw_name, value) in self.unnamed {
            members.push(format!("{raw_name}:{value}"));
        }
        format!("{{{}}}", members.join(","))
    }
}
