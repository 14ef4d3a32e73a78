//! Makes a record from a user's row: a line of a table, or a JSON object.
//!
//! Shape: a row becomes a register with the whole row as its JSON value. If a column is a counter,
//! set or flag, the row becomes a map instead, with one field for each column.
//! Invariant: the order of columns, and the digits of numbers, stay as they were written.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use shoal_server::json::minify::compact;
use shoal_server::json::record::message_of;

use super::literals;
use crate::terminal::output::excerpt;

/// The options that describe a user's rows.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Columns {
    /// The column or JSON member that is the key of each row, or a path such as `user.id`. Several
    /// are joined by `:`, and a backslash escapes each colon and backslash in all but the last.
    /// Without this option, the input is records or CSV as `shoal export` prints them.
    #[arg(long = "key", value_name = "COLUMN")]
    pub(crate) keys: Vec<String>,
    /// The type of a column: text, number, bool, json or array; or counter, set or flag, which make
    /// each row a map. Can be repeated [default: cells that look like numbers, true or false become
    /// those, and empty ones null].
    #[arg(long = "type", value_name = "COLUMN=TYPE", value_parser = column_type)]
    pub(crate) types: Vec<(String, ColumnType)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ColumnType {
    Text,
    Number,
    Bool,
    Json,
    Array,
    Counter,
    Set,
    Flag,
}

/// The content of one column in one row.
#[derive(Clone, Copy)]
pub(super) enum RowCell<'a> {
    /// A cell of a table as it is written, and its JSON unless it has a `--type`.
    Written { text: &'a str, json: &'a str },
    /// Compact JSON.
    Json(&'a str),
}

impl Columns {
    /// Returns the last `--type` for a column.
    pub(super) fn type_of(&self, name: &str) -> Option<ColumnType> {
        self.types.iter().rfind(|(typed, _)| typed == name).map(|(_, kind)| *kind)
    }

    /// Returns the record for a JSON object.
    pub(super) fn record_of_object(&self, text: &str) -> Result<String, String> {
        let text =
            compact(text).map_err(|error| format!("this is not JSON: {}", message_of(&error)))?;
        let ObjectMembers(members) =
            serde_json::from_str(&text).map_err(|_| "expected a JSON object".to_owned())?;
        let cells: Vec<_> = members
            .iter()
            .map(|(name, value)| (name.as_str(), RowCell::Json(value.get())))
            .collect();
        self.record(&cells)
    }

    /// Returns the record for a row, as one line of JSON.
    pub(super) fn record(&self, cells: &[(&str, RowCell<'_>)]) -> Result<String, String> {
        Ok(format!(r#"{{"key":{},{}}}"#, self.key(cells)?, self.content(cells)?))
    }

    /// Returns the key of a row.
    pub(super) fn key(&self, cells: &[(&str, RowCell<'_>)]) -> Result<Value, String> {
        // All rows have equally many parts, so the last one is unambiguous as it is.
        let mut parts =
            self.keys.iter().map(|name| key_part(name, cells)).collect::<Result<Vec<_>, _>>()?;
        for part in parts.iter_mut().rev().skip(1) {
            *part = part.replace('\\', r"\\").replace(':', r"\:");
        }
        Ok(Value::from(parts.join(":")))
    }

    /// Returns the members of a record that have the content of a row.
    pub(super) fn content(&self, cells: &[(&str, RowCell<'_>)]) -> Result<String, String> {
        let is_map = self.types.iter().any(|(_, kind)| kind.merges());

        let mut members = Vec::new();
        for (name, cell) in cells {
            let kind = self.type_of(name);
            let content = match kind {
                Some(kind) => kind.convert(*cell).map_err(|expected| {
                    let found = excerpt(&cell.text(), EXCERPT_CHARS);
                    format!("column `{name}`: `{found}` is not {expected}; correct it, or choose another --type")
                })?,
                None => cell.json().to_owned(),
            };
            let name = Value::from(*name);
            match kind.filter(|kind| kind.merges()) {
                Some(_) if content == "null" => {}
                Some(_) => members.push(format!("{name}:{content}")),
                None if is_map => {
                    members.push(format!(r#"{name}:{{"value":{{"json":{content}}}}}"#))
                }
                None => members.push(format!("{name}:{content}")),
            }
        }
        let members = members.join(",");
        Ok(if is_map {
            format!(r#""type":"map","value":{{{members}}}"#)
        } else {
            format!(r#""value":{{"json":{{{members}}}}}"#)
        })
    }
}

impl ColumnType {
    /// Returns whether this is a data type of its own, which needs a field of a map.
    const fn merges(self) -> bool {
        matches!(self, Self::Counter | Self::Set | Self::Flag)
    }

    /// Returns the JSON for a cell, or what the cell should have been.
    fn convert(self, cell: RowCell<'_>) -> Result<String, &'static str> {
        let whole = cell.text();
        // The reader of a table has rewritten a number such as `1.234,5`.
        let is_numeric = matches!(self, Self::Number | Self::Counter) && is_number(cell.json());
        let text = if is_numeric { cell.json() } else { whole.trim() };
        if cell.json() == "null" || (text.is_empty() && self != Self::Text) {
            return Ok("null".to_owned());
        }
        let field = |kind: &str, value: Value| json!({ "type": kind, "value": value }).to_string();
        let truth = match text.to_ascii_lowercase().as_str() {
            "true" | "t" | "yes" | "wahr" | "1" => Ok(true),
            "false" | "f" | "no" | "falsch" | "0" => Ok(false),
            _ => Err("true, false, yes, no, 1 or 0"),
        };
        Ok(match self {
            Self::Text => Value::from(whole).to_string(),
            Self::Number if is_number(text) => text.to_owned(),
            Self::Number => return Err("a number such as -1.5"),
            Self::Bool => truth?.to_string(),
            Self::Json => literals::json(text).ok_or("JSON or a collection literal")?,
            Self::Array if text == "{}" => "[]".to_owned(),
            Self::Array => literals::json(text)
                .filter(|json| json.starts_with('['))
                .ok_or("an array such as {a,b} or [1, 2]")?,
            Self::Counter => field(
                "counter",
                text.parse::<i64>().map_err(|_| "a whole number of 64 bits")?.into(),
            ),
            Self::Flag => field("flag", truth?.into()),
            Self::Set if text.starts_with(['[', '{', '(']) => {
                field("set", literals::elements(text).ok_or("a set such as {'a', 'b'} or [1, 2]")?)
            }
            Self::Set => field(
                "set",
                text.split([',', ';']).map(str::trim).filter(|one| !one.is_empty()).collect(),
            ),
        })
    }
}

impl<'a> RowCell<'a> {
    /// Returns the text of a table's cell or of a JSON string, and any other JSON as it is written.
    pub(super) fn text(self) -> String {
        match self {
            Self::Written { text, .. } => text.to_owned(),
            Self::Json(json) => serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()),
        }
    }

    /// Returns the JSON for a cell without a `--type`.
    pub(super) const fn json(self) -> &'a str {
        let (Self::Json(json) | Self::Written { json, .. }) = self;
        json
    }
}

fn key_part(name: &str, cells: &[(&str, RowCell<'_>)]) -> Result<String, String> {
    let column =
        |name: &str| cells.iter().find(|(column, _)| *column == name).map(|(_, cell)| *cell);
    let nested = || {
        let steps = path_steps(name);
        let (first, rest) = steps.split_first()?;
        let (RowCell::Json(json) | RowCell::Written { text: json, .. }) = column(first)?;
        rest.iter().try_fold(json, |json, step| member(json, step)).map(RowCell::Json)
    };
    let Some(cell) = column(name).or_else(nested) else {
        // The user sees this path in a file of MongoDB, but the id is a text by now.
        if let Some(id) = name.strip_suffix(".$oid") {
            return key_part(id, cells);
        }
        let has_rows = cells
            .iter()
            .any(|(_, cell)| matches!(cell, RowCell::Json(json) if json.contains("[{")));
        let remedy =
            if has_rows { "; if the rows are inside one of them, name it with --rows" } else { "" };
        return Err(format!(
            "no `{name}` for --key; there are {}{remedy}",
            listed(cells.iter().map(|(name, _)| *name))
        ));
    };
    let is_plain = !matches!(cell, RowCell::Json(json) if json.starts_with(['{', '[', 'n']));
    let text = Some(cell.text()).filter(|text| is_plain && !text.is_empty());
    text.ok_or_else(|| {
        format!("column `{name}`: a key must be a text or a number, and not empty; choose another --key, or a path such as `{name}.id`")
    })
}

/// Splits a path: `a.b`, or a JSON Pointer (RFC 6901) such as `/a/b`, whose names can contain dots.
/// `.` has no steps.
pub(super) fn path_steps(path: &str) -> Vec<String> {
    match path.strip_prefix('/') {
        Some(pointer) => {
            pointer.split('/').map(|step| step.replace("~1", "/").replace("~0", "~")).collect()
        }
        None => path.split('.').filter(|step| !step.is_empty()).map(str::to_owned).collect(),
    }
}

/// Returns a member of a JSON object, or the item of an array with this index, as it is written.
pub(super) fn member<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    let found = if json.starts_with('[') {
        *serde_json::from_str::<Vec<&RawValue>>(json).ok()?.get(name.parse::<usize>().ok()?)?
    } else {
        serde_json::from_str::<BTreeMap<String, &RawValue>>(json).ok()?.remove(name)?
    };
    Some(found.get())
}

/// Lists names of columns for a message.
pub(super) fn listed<'a>(names: impl Iterator<Item = &'a str>) -> String {
    excerpt(
        &names.map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", "),
        5 * EXCERPT_CHARS,
    )
}

pub(super) fn is_number(text: &str) -> bool {
    text.trim() == text && serde_json::from_str::<serde_json::Number>(text).is_ok()
}

fn column_type(text: &str) -> Result<(String, ColumnType), String> {
    let typed = text.rsplit_once('=').and_then(|(name, kind)| {
        Some((name.to_owned(), clap::ValueEnum::from_str(kind, true).ok()?))
    });
    typed.ok_or_else(|| {
        "expected COLUMN=TYPE, with text, number, bool, json, array, counter, set or flag"
            .to_owned()
    })
}

/// The members of a JSON object, in their order.
pub(crate) struct ObjectMembers(pub(crate) Vec<(String, Box<RawValue>)>);

impl<'de> Deserialize<'de> for ObjectMembers {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for ObjectMembers {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

/// Longest excerpt of a cell in a message.
pub(super) const EXCERPT_CHARS: usize = 60;
