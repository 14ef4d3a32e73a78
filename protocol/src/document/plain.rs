//! A merge patch of a plain JSON value, as consistent keyspaces apply it.
//!
//! Source: RFC 7396 §2.
//! Invariant: only the objects that the patch names are taken apart. Their members come out sorted
//! by name.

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
        (members(target), members(patch), json::members(parents, PATCH_PARTS_MAX))
    else {
        return true;
    };
    parents.into_iter().any(|(name, inner)| {
        target
            .get(&name)
            .zip(patch.remove(&name))
            .is_some_and(|(stored, change)| replaces_parent(stored, &change, inner))
    })
}

fn merged(target: &str, patch: &str, depth: usize) -> Result<String, RequestError> {
    if !patch.starts_with('{') {
        return Ok(patch.to_owned());
    } else if depth == DEPTH_MAX {
        return Err(too_deep());
    }

    let mut result = if target.starts_with('{') { members(target)? } else { BTreeMap::new() };
    for (name, change) in members(patch)? {
        let before = result.remove(&name).unwrap_or_default();
        if change != "null" {
            result.insert(name, merged(&before, &change, depth + 1)?.into());
        }
    }
    Ok(json::object(result))
}

pub(super) fn members(object: &str) -> Result<BTreeMap<String, Cow<'_, str>>, RequestError> {
    let members = json::members(object, usize::MAX).map_err(invalid)?;
    Ok(members.into_iter().map(|(name, value)| (name, value.into())).collect())
}
