//! The rules of a field set that concern the result of a write, and not only what it brings.
//!
//! Fifty appends that each fit `max_bytes` exceed it together, and a patch needs the `required`
//! fields only if its key is absent. So these rules compare the document before and after the
//! write. In a keyspace that merges, the trial of the write has both. In a consistent one only the
//! proposer has, so the coordinator sends it the rules with the patch.
//!
//! Units: bytes of JSON, as `measure` counts them. Source: docs/design/login.md#restricted-writes.
//! Invariant: a field that is too large already, as after a change of the policy, refuses only the
//! writes that grow it. Otherwise its role could never shrink it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::json;
use crate::object::Path;

/// What one grant with `fields=` demands of a patch of a consistent key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PatchRules {
    /// The parents of the listed fields, such as `{"place":{}}`. The patch must not replace one of
    /// them that is no object.
    pub parents: String,
    /// The fields that the patch must bring if it creates the key.
    pub(crate) required: Vec<Path>,
    pub(crate) limits: Vec<FieldLimit>,
}

/// The `max_bytes` of one field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FieldLimit {
    pub(crate) path: Path,
    pub(crate) max_bytes: u64,
}

impl PatchRules {
    /// Returns whether a JSON document has all required fields.
    #[must_use]
    pub fn has_required(&self, document: &str) -> bool {
        let paths: Vec<&[String]> = self.required.iter().map(Vec::as_slice).collect();
        values_at(document, &paths).iter().all(Option::is_some)
    }

    /// Returns the `max_bytes` beyond which a field grows between two JSON documents, if one does.
    #[must_use]
    pub fn exceeded_limit(&self, before: &str, after: &str) -> Option<u64> {
        FieldLimit::first_exceeded(&self.limits, before, after).map(|limit| limit.max_bytes)
    }

    /// Returns about the bytes that the rules take in a message.
    #[must_use]
    pub fn bytes_count(&self) -> usize {
        let paths = self.required.iter().chain(self.limits.iter().map(|limit| &limit.path));
        self.parents.len() + paths.flatten().map(|name| name.len() + 1).sum::<usize>()
    }
}

impl FieldLimit {
    /// Returns the first limit whose field is too large in the JSON document `after`, and larger
    /// than `before`.
    pub(crate) fn first_exceeded<'a>(
        limits: &'a [Self],
        before: &str,
        after: &str,
    ) -> Option<&'a Self> {
        let paths: Vec<&[String]> = limits.iter().map(|limit| limit.path.as_slice()).collect();
        let old_values = values_at(before, &paths);
        let new_values = values_at(after, &paths);

        for (limit, (old, new)) in limits.iter().zip(old_values.into_iter().zip(new_values)) {
            let new_bytes = new.map_or(0, measure);
            if new_bytes as u64 > limit.max_bytes && new_bytes > old.map_or(0, measure) {
                return Some(limit);
            }
        }
        None
    }
}

/// Returns what a JSON value counts against `max_bytes`: the text that is stored, without the
/// quotes of a string.
pub(crate) fn measure(text: &str) -> usize {
    let string = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    if text == "null" { 0 } else { string.unwrap_or(text).len() }
}

/// Returns the JSON at each of the paths. Each object on the way is parsed only once, because a
/// document can be large, and a set can list hundreds of fields.
fn values_at<'a>(document: &'a str, paths: &[&[String]]) -> Vec<Option<&'a str>> {
    let names: BTreeSet<&String> = paths.iter().copied().flatten().collect();
    let mut objects: BTreeMap<&[String], BTreeMap<String, &str>> = BTreeMap::new();
    let mut values = Vec::new();
    for path in paths {
        let mut value = Some(document);
        for (depth, name) in path.iter().enumerate() {
            let Some(parent) = value else { break };
            let members = objects.entry(&path[..depth]).or_insert_with(|| members(parent, &names));
            value = members.get(name).copied();
        }
        values.push(value);
    }
    values
}

/// Returns the members of a JSON object that have one of the `names`; none for any other value.
fn members<'a>(text: &'a str, names: &BTreeSet<&String>) -> BTreeMap<String, &'a str> {
    let mut found = BTreeMap::new();
    // A stored name can have a lone surrogate. That must not hide the other members.
    for (raw_name, value) in json::raw_members(text).unwrap_or_default() {
        if let Ok(name) = serde_json::from_str::<String>(raw_name.get())
            && names.contains(&name)
        {
            found.insert(name, value);
        }
    }
    found
}
