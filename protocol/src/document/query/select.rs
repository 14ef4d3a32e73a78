//! Projection: the part of a document that `select` names.
//!
//! Shape: as in MongoDB, objects and arrays on the way to a field stay, and an array keeps only its
//! objects.
//! Source: docs/guides/queries.md#selecting-fields.
//! Invariant: a selected value has the text that a read shows.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{FieldPath, Query};
use crate::json;
use crate::object::Conflict;
use crate::time::WallTime;

impl Query {
    /// Returns the selected fields of an encoded object as JSON, for a reader at the time `wall`;
    /// `None` if the object is absent or invalid. Conditions are not checked.
    #[must_use]
    pub fn project(&self, object: &Bytes, conflict: Conflict, wall: WallTime) -> Option<String> {
        self.shown_json(object, conflict, wall).map(|json| self.project_json(&json))
    }

    /// Does the same for the JSON of a document, without white space around it. A scalar gives
    /// `{}`.
    #[must_use]
    pub fn project_json(&self, json: &str) -> String {
        let paths: Vec<&[String]> = self.select.iter().map(FieldPath::fields).collect();
        project(json, &paths).unwrap_or_else(|| "{}".to_owned())
    }
}

/// Returns what the paths select of a value; `None` if they lead into a scalar.
fn project(json: &str, paths: &[&[String]]) -> Option<String> {
    if paths.iter().any(|path| path.is_empty()) {
        return Some(json.to_owned());
    }
    if json.starts_with('[') {
        let mut objects = Vec::new();
        json::each_element(json, &mut |element| objects.extend(project_object(element, paths)))
            .ok()?;
        return Some(json::array(objects));
    }
    project_object(json, paths)
}

fn project_object(json: &str, paths: &[&[String]]) -> Option<String> {
    if !json.starts_with('{') {
        return None;
    }
    let mut members = BTreeMap::new();
    for (raw_name, value) in json::raw_members(json).ok()? {
        // As in a condition, a lone surrogate in a name counts as U+FFFD.
        let name: String = serde_json::from_str(&json::well_formed(raw_name.get())).ok()?;
        let below: Vec<&[String]> = paths
            .iter()
            .filter(|path| path.first() == Some(&name))
            .map(|path| &path[1..])
            .collect();
        if !below.is_empty() {
            members.insert(name, project(value, &below));
        }
    }
    Some(json::object(members.into_iter().filter_map(|(name, value)| Some((name, value?)))))
}

/// Most paths of a `select`. Each member of a row is compared with all of them.
pub const SELECT_PATHS_MAX: usize = 32;
