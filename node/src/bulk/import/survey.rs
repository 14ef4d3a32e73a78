//! Finds what is valid in the input of an import, but probably not meant: repeated keys,
//! columns with mixed types, and columns whose strings all look like another type.
//!
//! Invariant: the memory is bounded. If an earlier key may have been missed, the count says "at
//! least".

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::object::View;
use shoal_server::json::record::JsonRecord;

use super::formats::columns::{Columns, ObjectMembers};
use super::formats::{LineForm, without_unit};
use super::{Args, hash};
use crate::terminal::output::{excerpt, note, plural_as};

/// What the records of an import have shown so far.
pub(super) struct InputSurvey {
    columns: Columns,
    unit: &'static str,
    /// What becomes of a record that repeats a key.
    effect: &'static str,
    /// The hashes of the addresses.
    keys: BTreeSet<[u8; 16]>,
    /// Whether `keys` has all earlier keys of the input.
    has_all_keys: bool,
    repeated_count: u64,
    first_repeated_line: Option<u64>,
    types: BTreeMap<String, ColumnTypes>,
    is_table: bool,
}

/// What the cells of one column have shown.
#[derive(Default)]
struct ColumnTypes {
    /// Each type, with its first line.
    kinds: Vec<(&'static str, u64)>,
    /// What all strings look like.
    shape: Option<TextShape>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TextShape {
    /// JSON or a collection literal.
    Nested,
    /// A number with a unit, or in an unusual notation.
    Amount,
    Other,
}

impl InputSurvey {
    /// Starts a survey, at the beginning of the input or where an interrupted import continues.
    pub(super) fn new(args: &Args, form: LineForm, is_at_beginning: bool) -> Self {
        Self {
            columns: args.input.columns.clone(),
            effect: if args.if_absent { "such a record is skipped" } else { EFFECT },
            unit: form.unit,
            keys: BTreeSet::new(),
            has_all_keys: is_at_beginning,
            repeated_count: 0,
            first_repeated_line: None,
            types: BTreeMap::new(),
            is_table: form.is_table,
        }
    }

    pub(super) fn add(&mut self, line: u64, record: &JsonRecord) {
        let key = hash(&format!("{:?}{:?}", record.collection, record.key));
        if self.keys.contains(&key) {
            self.repeated_count += 1;
            self.first_repeated_line.get_or_insert(line);
        } else if self.keys.len() < KEYS_COUNT_MAX {
            self.keys.insert(key);
        } else {
            self.has_all_keys = false;
        }

        // The records of an export have no columns.
        if self.columns.keys.is_empty() {
            return;
        }
        if let View::Map(fields) = &record.view {
            for (name, views) in fields {
                for json in views.iter().filter_map(json_of) {
                    self.add_cell(line, name, json);
                }
            }
        } else if let Some(ObjectMembers(members)) =
            json_of(&record.view).and_then(|row| serde_json::from_slice(row).ok())
        {
            for (name, json) in members.iter() {
                self.add_cell(line, name, json.get().as_bytes());
            }
        }
    }

    fn add_cell(&mut self, line: u64, name: &str, json: &[u8]) {
        let kind = match json.first() {
            None | Some(b'n') => return,
            Some(b'"') => "text",
            Some(b't' | b'f') => "bool",
            Some(b'[') => "array",
            Some(b'{') => "object",
            Some(_) => "number",
        };
        if !self.types.contains_key(name)
            && self.types.len() < COLUMNS_COUNT_MAX
            && self.columns.types.iter().all(|(typed, _)| typed != name)
        {
            self.types.insert(name.to_owned(), ColumnTypes::default());
        }
        let Some(column) = self.types.get_mut(name) else { return };
        if column.kinds.iter().all(|(known, _)| *known != kind) {
            column.kinds.push((kind, line));
        }

        // The strings of JSON are meant as strings.
        if self.is_table
            && column.shape != Some(TextShape::Other)
            && let Ok(text) = serde_json::from_slice::<String>(json)
            && !text.is_empty()
        {
            let shape = TextShape::of(&text);
            let is_uniform = column.shape.is_none_or(|known| known == shape);
            column.shape = Some(if is_uniform { shape } else { TextShape::Other });
        }
    }

    pub(super) fn print_notes(&self) {
        let unit = self.unit;
        let repeated = self.first_repeated_line.map(|line| {
            let bound = if self.has_all_keys { "" } else { "at least " };
            let repeat = plural_as(self.repeated_count, "record repeats", "records repeat");
            format!("note: {bound}{repeat} an earlier key, first in {unit} {line}; {}", self.effect)
        });
        let columns = self
            .types
            .iter()
            .filter_map(|(name, column)| column.note(&excerpt(name, NAME_CHARS), unit));
        for text in repeated.into_iter().chain(columns) {
            note(text);
        }
    }
}

impl ColumnTypes {
    fn note(&self, name: &str, unit: &str) -> Option<String> {
        let kinds: Vec<_> =
            self.kinds.iter().map(|(kind, line)| format!("{kind} ({unit} {line})")).collect();
        let kinds = kinds.join(", ");
        let remark = match self.shape {
            _ if self.kinds.len() > 1 => format!("has mixed types: {kinds}; --type gives it one"),
            Some(TextShape::Nested) => format!(
                "stays text in brackets; --type {name}=set or --type {name}=json reads its items"
            ),
            Some(TextShape::Amount) => format!(
                "looks like numbers, but stays {kinds}; save them without units, and use --type {name}=number"
            ),
            Some(TextShape::Other) | None => return None,
        };
        Some(format!("note: column `{name}` {remark}"))
    }
}

impl TextShape {
    fn of(text: &str) -> Self {
        let text = text.trim();
        if text.starts_with(['{', '[']) && text.ends_with(['}', ']']) {
            return Self::Nested;
        }

        let is_number = without_unit(text).replace(',', "").parse().is_ok_and(f64::is_finite);
        // Digits alone are a code such as `01067`, which is meant to stay a string.
        let is_code = text.trim_start_matches(['+', '-']).bytes().all(|byte| byte.is_ascii_digit());
        if is_number && !is_code { Self::Amount } else { Self::Other }
    }
}

/// Returns the JSON of a register that was made from a row or from a cell.
fn json_of(view: &View) -> Option<&[u8]> {
    if let View::Register { values } = view {
        values.first().map(|value| &value.bytes[..])
    } else {
        None
    }
}

const EFFECT: &str = "writing such a record replaces values and counters, and adds to sets";
/// The hashes of so many keys take about 100 MiB.
const KEYS_COUNT_MAX: usize = 4_000_000;
/// Most columns whose types are tracked, because JSON objects can have new members without end.
/// Guess: more than a table has. Further columns get no note; a higher limit costs memory.
const COLUMNS_COUNT_MAX: usize = 1_000;
const NAME_CHARS: usize = 60;
