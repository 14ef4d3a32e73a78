//! Finds what is valid in the input of an import, but probably not meant: repeated keys, and
//! columns with mixed types.
//!
//! Invariant: the memory is bounded. If an earlier key may have been missed, the count says "at
//! least".

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::object::View;
use shoal_server::json::record::JsonRecord;

use super::formats::LineForm;
use super::formats::columns::{Columns, ObjectMembers};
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
    /// The types in each column, each with its first line.
    types: BTreeMap<String, Vec<(&'static str, u64)>>,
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
            Some(b'"') if json.starts_with(b"\"{") && json.ends_with(b"}\"") => LITERAL,
            Some(b'"') => "text",
            Some(b't' | b'f') => "bool",
            Some(b'[') => "array",
            Some(b'{') => "object",
            Some(_) => "number",
        };
        if let Some(kinds) = self.types.get_mut(name) {
            if kinds.iter().all(|(known, _)| *known != kind) {
                kinds.push((kind, line));
            }
        } else if self.types.len() < COLUMNS_COUNT_MAX
            && self.columns.types.iter().all(|(typed, _)| typed != name)
        {
            self.types.insert(name.to_owned(), vec![(kind, line)]);
        }
    }

    /// Returns the notes for the user.
    pub(super) fn print_notes(&self) {
        let unit = self.unit;
        let repeated = self.first_repeated_line.map(|line| {
            let bound = if self.has_all_keys { "" } else { "at least " };
            let repeat = plural_as(self.repeated_count, "record repeats", "records repeat");
            format!("note: {bound}{repeat} an earlier key, first in {unit} {line}; {}", self.effect)
        });
        let mixed = self.types.iter().filter(|(_, kinds)| kinds.len() > 1).map(|(name, kinds)| {
            let kinds: Vec<_> =
                kinds.iter().map(|(kind, line)| format!("{kind} ({unit} {line})")).collect();
            let name = excerpt(name, NAME_CHARS);
            let kinds = kinds.join(", ");
            format!("note: column `{name}` has mixed types: {kinds}; --type gives it one")
        });
        let literals = self.types.iter().filter(|(_, kinds)| matches!(kinds[..], [(LITERAL, _)])).map(|(name, _)| {
            let name = excerpt(name, NAME_CHARS);
            format!("note: column `{name}` stays {LITERAL}; --type {name}=set or --type {name}=json reads its items")
        });
        repeated.into_iter().chain(mixed).chain(literals).for_each(note);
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

const LITERAL: &str = "text in braces";
const EFFECT: &str = "writing such a record replaces values and counters, and adds to sets";
/// The hashes of so many keys take about 100 MiB.
const KEYS_COUNT_MAX: usize = 4_000_000;
/// Most columns whose types are tracked, because JSON objects can have new members without end.
/// Guess: more than a table has. Further columns get no note; a higher limit costs memory.
const COLUMNS_COUNT_MAX: usize = 1_000;
const NAME_CHARS: usize = 60;
