//! Turns documents into the cells of a table or of CSV.
//!
//! Shape: a column is the path of a field. The empty path is the column of the values that are not
//! objects, such as a number. In a cell, a text has no quotes, and all else is JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use shoal_client::FieldPath;

/// The columns for the values of some rows.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct FieldColumns {
    paths: Vec<Vec<String>>,
}

type Members<'a> = BTreeMap<String, &'a RawValue>;

impl FieldColumns {
    /// Returns the columns of `--select`, in its order.
    pub(crate) fn selected(paths: &[FieldPath]) -> Self {
        Self { paths: paths.iter().map(|path| path.fields().to_vec()).collect() }
    }

    /// Adds a column for each top-level field of a value that has none yet. Columns that are found
    /// in this way are sorted by name.
    pub(crate) fn add(&mut self, json: &str) {
        for path in top_level_paths(json) {
            if let Err(place) = self.paths.binary_search(&path) {
                self.paths.insert(place, path);
            }
        }
    }

    /// Returns whether `add` would find no new column in this value.
    pub(crate) fn cover(&self, json: &str) -> bool {
        top_level_paths(json).iter().all(|path| self.paths.binary_search(path).is_ok())
    }

    pub(crate) const fn count(&self) -> usize {
        self.paths.len()
    }

    /// Returns the names in `leading`, and then those of these columns. A field whose name is taken
    /// is named by its place in a plain row, as in `value.key`.
    pub(crate) fn heads(&self, leading: &[&str]) -> Vec<String> {
        let mut heads: Vec<String> = leading.iter().map(|head| (*head).to_owned()).collect();
        for path in &self.paths {
            let name = if path.is_empty() { "value".to_owned() } else { path.join(".") };
            heads.push(if heads.contains(&name) { format!("value.{name}") } else { name });
        }
        heads
    }

    /// Returns a cell for each column; `None` where the field is missing or `null`.
    pub(crate) fn cells(&self, json: &str) -> Vec<Option<String>> {
        self.values(json).iter().map(|value| cell(value.as_ref()?)).collect()
    }

    /// Returns the JSON for each column; `None` where the field is missing.
    pub(crate) fn values(&self, json: &str) -> Vec<Option<String>> {
        let members = members(json);
        let value = |path: &Vec<String>| match (path.split_first(), &members) {
            (Some((name, below)), Some(members)) => at(members.get(name)?.get(), below),
            (None, None) => Some(json.to_owned()),
            (Some(_), None) | (None, Some(_)) => None,
        };
        self.paths.iter().map(value).collect()
    }
}

/// Returns the text of a cell with this JSON; `None` for `null`.
fn cell(json: &str) -> Option<String> {
    // A text with half a surrogate pair is no UTF-8, and so keeps its quotes and escapes.
    serde_json::from_str::<Option<String>>(json).unwrap_or_else(|_| Some(json.to_owned()))
}

fn members(json: &str) -> Option<Members<'_>> {
    serde_json::from_str(json).ok()
}

fn top_level_paths(json: &str) -> Vec<Vec<String>> {
    match members(json) {
        Some(members) => members.into_keys().map(|name| vec![name]).collect(),
        None => vec![Vec::new()],
    }
}

/// Returns the JSON at a path. As in a query, a path leads through the objects of an array, and
/// then gives an array.
fn at(json: &str, path: &[String]) -> Option<String> {
    let Some((name, below)) = path.split_first() else { return Some(json.to_owned()) };
    let in_object = |json: &str| at(members(json)?.get(name)?.get(), below);
    let Ok(elements) = serde_json::from_str::<Vec<&RawValue>>(json) else { return in_object(json) };
    let found: Vec<String> = elements.iter().filter_map(|each| in_object(each.get())).collect();
    Some(format!("[{}]", found.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cells(columns: &FieldColumns, json: &str) -> Vec<String> {
        columns.cells(json).into_iter().map(|cell| cell.unwrap_or("-".into())).collect()
    }

    #[test]
    fn each_top_level_field_gets_a_column_with_a_name_of_its_own() {
        let values = [r#"{"n":1.50,"key":"a\"b"}"#, "[7]", r#"{"n":null,"value":{"a":true}}"#];
        let mut columns = FieldColumns::default();
        for json in values {
            assert!(!columns.cover(json));
            columns.add(json);
            assert!(columns.cover(json));
        }

        assert_eq!(columns.heads(&["key"]), ["key", "value", "value.key", "n", "value.value"]);
        assert_eq!(cells(&columns, values[0]), ["-", "a\"b", "1.50", "-"]);
        assert_eq!(cells(&columns, values[1]), ["[7]", "-", "-", "-"]);
        assert_eq!(cells(&columns, values[2]), ["-", "-", "-", r#"{"a":true}"#]);
    }

    #[test]
    fn a_selected_path_leads_through_objects_and_arrays() {
        let columns =
            FieldColumns::selected(&FieldPath::parse_list("to.city,items.sku,n.x").unwrap());
        let order = r#"{"items":[{"sku":"a"},3,{"sku":"b"}],"n":1,"to":{"city":"Turin"}}"#;
        assert_eq!(columns.heads(&[]), ["to.city", "items.sku", "n.x"]);
        assert_eq!(cells(&columns, order), ["Turin", r#"["a","b"]"#, "-"]);
    }
}
