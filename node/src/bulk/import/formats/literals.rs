//! Converts Cassandra's collection literals and PostgreSQL's arrays into JSON.
//!
//! Shape: sets `{'a', 'b'}`, lists `[1, 2]` and tuples `(1, 'a')` become arrays. Maps `{'a': 1}`
//! and user-defined types `{a: 1}` become objects. A word without quotes, such as a UUID, is text
//! unless it is a number, a boolean or null.
//! Invariant: a number keeps all its digits.

use serde_json::Value;
use serde_json::value::RawValue;
use shoal_server::json::minify::compact;

use super::columns::is_number;

/// Returns the compact JSON for a literal or for JSON; `None` if the text is neither.
pub(super) fn json(text: &str) -> Option<String> {
    compact(text).ok().or_else(|| {
        let mut rest = text;
        term(&mut rest, 0).filter(|_| rest.is_empty() && text.starts_with(['{', '[', '(']))
    })
}

/// Returns the elements of a set or list, as a record has them. Booleans, and numbers that are no
/// `i64`, become text.
pub(super) fn elements(text: &str) -> Option<Value> {
    let json = json(text)?;
    let items: Vec<&RawValue> =
        if json == "{}" { Vec::new() } else { serde_json::from_str(&json).ok()? };
    let element = |item: &str| match serde_json::from_str(item).ok()? {
        Value::Null | Value::Array(_) => None,
        Value::Number(number) if number.is_i64() => Some(number.into()),
        Value::Number(_) | Value::Bool(_) => Some(item.into()),
        element @ (Value::String(_) | Value::Object(_)) => Some(element),
    };
    items.into_iter().map(RawValue::get).map(element).collect()
}

/// Reads one value from the beginning of `rest`.
fn term(rest: &mut &str, depth: usize) -> Option<String> {
    if let Some((_, close)) =
        [('{', '}'), ('[', ']'), ('(', ')')].into_iter().find(|(open, _)| take(rest, *open))
    {
        return if depth < DEPTH_MAX { collection(rest, close, depth + 1) } else { None };
    }
    if take(rest, '\'') {
        let mut text = String::new();
        loop {
            let (part, after) = rest.split_once('\'')?;
            text += part;
            *rest = after.strip_prefix('\'').unwrap_or(after);
            if !after.starts_with('\'') {
                return Some(Value::from(text).to_string());
            }
            text.push('\'');
        }
    }
    if rest.starts_with('"') {
        let mut texts = serde_json::Deserializer::from_str(rest).into_iter::<Value>();
        let text = texts.next()?.ok()?;
        *rest = &rest[texts.byte_offset()..];
        return Some(text.to_string());
    }

    let (word, after) = rest.split_at(rest.find(|c| ",:{}[]()'\"".contains(c))?);
    *rest = after;
    let word = word.trim_end();
    match word.to_ascii_lowercase().as_str() {
        "" => None,
        constant @ ("true" | "false" | "null") => Some(constant.to_owned()),
        _ if is_number(word) => Some(word.to_owned()),
        _ => Some(Value::from(word).to_string()),
    }
}

/// Reads the items after an opening bracket, and the closing one.
fn collection(rest: &mut &str, close: char, depth: usize) -> Option<String> {
    let mut items = Vec::new();
    let mut members = Vec::new();
    while !take(rest, close) {
        if items.len() + members.len() > 0 && !take(rest, ',') {
            return None;
        }
        let is_quoted = rest.trim_start().starts_with(['\'', '"']);
        let item = term(rest, depth)?;
        if close == '}' && take(rest, ':') {
            // `{10:30}` can also be an array with a time.
            if !is_quoted && !rest.starts_with(|c| " '\"{[(".contains(c)) {
                return None;
            }
            // Each map inside a name would double its escapes.
            let name = if item.starts_with('"') {
                item
            } else if item.contains('\\') {
                return None;
            } else {
                Value::from(item).to_string()
            };
            members.push(format!("{name}:{}", term(rest, depth)?));
        } else {
            items.push(item);
        }
    }
    match (items.is_empty(), members.is_empty()) {
        (true, _) if close == '}' => Some(format!("{{{}}}", members.join(","))),
        (_, true) => Some(format!("[{}]", items.join(","))),
        (_, false) => None,
    }
}

/// Skips white space, and reads `token` if it comes next.
fn take(rest: &mut &str, token: char) -> bool {
    *rest = rest.trim_start();
    rest.strip_prefix(token).map(|after| *rest = after).is_some()
}

/// Deepest nesting of a literal. Guess: more levels than a schema has. Deeper ones are refused; a
/// higher limit needs more stack.
const DEPTH_MAX: usize = 32;
