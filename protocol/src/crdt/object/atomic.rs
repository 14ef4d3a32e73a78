//! Keeps an atomic value whole when a writer that does not know of it replaces its document.
//!
//! Why: a read shows plain JSON. A client that puts it back sends a part for each member, and two
//! such puts would merge two variants of an enum.
//! Shape: if the field holds a JSON object as one value, the parts inside it are joined again.
//! Binding does that. A browser does it beforehand, because it binds without the stored values.
//! Source: docs/design/fields.md#atomic-values.

use crate::json;
use crate::object::{Object, Operation, Patch, Path, Value};

impl Object {
    /// Lets a whole write put one value into each field that holds an atomic one here.
    pub fn keep_atomic_in(&self, operation: &mut Operation) {
        if let Operation::Patch(patch) = operation
            && patch.is_whole()
        {
            let mut parts = Vec::with_capacity(patch.parts.len());
            self.join_below(&patch.parts, 0, &mut parts);
            *patch = Patch { parts };
        }
    }

    /// Appends parts with equal first `depth` names to `kept`, and joins those of atomic fields.
    fn join_below(
        &self,
        parts: &[(Path, Operation)],
        depth: usize,
        kept: &mut Vec<(Path, Operation)>,
    ) {
        for parts in parts.chunk_by(|a, b| a.0[depth] == b.0[depth]) {
            let (first, _) = &parts[0];
            let field = &first[..=depth];
            if first.len() == field.len() {
                kept.extend_from_slice(parts);
            } else if let Some(value) = self.atomic_replacement(field, parts) {
                kept.push((field.to_vec(), Operation::Put { value }));
            } else {
                self.join_below(parts, depth + 1, kept);
            }
        }
    }

    /// Returns the `parts` inside `field` as one value, if they replace an atomic one.
    pub(super) fn atomic_replacement(
        &self,
        field: &[String],
        parts: &[(Path, Operation)],
    ) -> Option<Value> {
        let mut stored = self.body.at(field)?.written().map(|(_, entry)| &entry.value);
        let stored = stored.find(|value| value.has_members())?;

        // An atomic value has no counters or sets inside, and one expiry.
        let expires_at = parts[0].1.value()?.expires_at;
        let has_one_expiry = parts
            .iter()
            .all(|(_, part)| part.value().is_some_and(|value| value.expires_at == expires_at));
        if !has_one_expiry {
            return None;
        }

        // An unchanged value keeps the order of its members. An offline put compares the bytes, and
        // would otherwise remove a concurrent value that should stay as a conflict.
        let rest = stored.json_text().and_then(|text| strip_written(text, parts, field.len()));
        let is_unchanged = rest == Some("");
        let bytes =
            if is_unchanged { stored.bytes.clone() } else { joined(parts, field.len())?.into() };
        Some(Value { expires_at, ..Value::json(bytes) })
    }
}

/// Returns the rest of `text`, if it begins with the JSON that the parts write below their first
/// `depth` names, with the members in any order. A parser would add 25 KB to the browser client.
fn strip_written<'a>(text: &'a str, parts: &[(Path, Operation)], depth: usize) -> Option<&'a str> {
    let (path, first) = parts.first()?;
    if path.len() == depth {
        return text.strip_prefix(first.value()?.json_text()?);
    }

    let members = parts.chunk_by(|a, b| a.0[depth] == b.0[depth]);
    let mut members: Vec<_> =
        members.map(|parts| (json::quoted(&parts[0].0[depth]), parts)).collect();
    let mut rest = text.strip_prefix('{')?;
    while !members.is_empty() {
        let next = members.iter().position(|(name, _)| rest.starts_with(name.as_str()))?;
        let (name, parts) = members.swap_remove(next);
        rest = strip_written(rest[name.len()..].strip_prefix(':')?, parts, depth + 1)?;
        rest = rest.strip_prefix(if members.is_empty() { '}' } else { ',' })?;
    }
    Some(rest)
}

/// Returns the JSON that the parts write below their first `depth` names; `None` if a value is not
/// JSON.
fn joined(parts: &[(Path, Operation)], depth: usize) -> Option<String> {
    let (path, first) = parts.first()?;
    if path.len() == depth {
        return first.value()?.json_text().map(str::to_owned);
    }
    let mut members = Vec::new();
    for parts in parts.chunk_by(|a, b| a.0[depth] == b.0[depth]) {
        members.push((&parts[0].0[depth], joined(parts, depth + 1)?));
    }
    Some(json::object(members))
}
