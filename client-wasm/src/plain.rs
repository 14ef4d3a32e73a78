//! Writes readings as JSON text and bytes, for JavaScript. That is cheaper than a tree of JavaScript objects.
//!
//! Shape of a view: `null`, or an object with one member named after the type: `register` (values), `flag`, `set`
//! (elements), `counter`, `map` (views by field) or `conflict` (views of several types). A value is `{"json":
//! text}`, or `{"bytes": index, "type": media type}`. An element is a string, `{"int": digits}` or `{"bytes":
//! index}`. The index refers to the list of bytes next to the text. A register that expires has a second member, `expires`,
//! in milliseconds since 1970.
//! Whole numbers are strings, because JavaScript's numbers are exact only up to 2^53. JSON values stay text;
//! JavaScript parses them.

use bytes::Bytes;
use shoal_client::value::latest_expiry;
use shoal_protocol::codec;
use shoal_protocol::object::{Conflict, ContentType, Element, Operation, Value, View};
use shoal_protocol::time::WallTime;

use crate::replica::Reading;

/// JSON text, and the bytes to which it refers by their index.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plain {
    pub text: String,
    pub bytes: Vec<Bytes>,
}

impl Plain {
    fn push(&mut self, text: &str) {
        self.text.push_str(text);
    }

    fn push_bytes(&mut self, bytes: &Bytes) {
        self.push(&self.bytes.len().to_string());
        self.bytes.push(bytes.clone());
    }
}

/// Writes a reading: the time in milliseconds at which the first of its values expires, or 0; its view; the last
/// local writes in it that are not acknowledged; and the context for writes that are based on it.
#[must_use]
pub fn reading(reading: &Reading, conflict: Conflict, wall: WallTime) -> Plain {
    let shown = reading.object.view(conflict, wall);
    let mut end = None;
    find_end(&shown, &mut end);
    let mut out = Plain::default();
    out.push("{\"ends\":");
    out.push(&end.unwrap_or_default().0.to_string());
    out.push(",\"view\":");
    view(&shown, &mut out);
    out.push(",\"pending\":");
    out.push(truth(reading.is_pending));
    out.push(",\"writes\":");
    list(&reading.last_writes, &mut out, |write, out| out.push(&write.0.to_string()));
    out.push(",\"context\":");
    text(&hex(&codec::encode(&reading.context)), &mut out.text);
    out.push("}");
    out
}

/// Writes an operation as an array: its name, its argument, and the fields that lead to its place. The argument is a value or an
/// element as in views, or `null`. That of `insert` and `update` is a list of such arrays.
pub fn operation(mut operation: &Operation, mut path: Vec<String>, out: &mut Plain) {
    while let Operation::MapUpdate { field, operation: inner } = operation {
        path.push(field.clone());
        operation = inner;
    }
    out.push("[");
    if let Operation::Patch(patch) = operation {
        out.push(if patch.is_whole() { "\"insert\",[" } else { "\"update\",[" });
        for (at, (path, part)) in patch.parts().enumerate() {
            out.push(if at > 0 { "," } else { "" });
            self::operation(part, path.clone(), out);
        }
        out.push("]");
    } else {
        text(operation.kind().browser_name().unwrap_or_default(), &mut out.text);
        out.push(",");
        argument(operation, out);
    }
    for field in &path {
        out.push(",");
        text(field, &mut out.text);
    }
    out.push("]");
}

fn argument(operation: &Operation, out: &mut Plain) {
    match operation {
        Operation::Put { value: of } | Operation::Replace { value: of } | Operation::AddSibling { value: of } => {
            value(of, out);
        }
        Operation::SetAdd { element: of } | Operation::SetRemove { element: of } => element(of, out),
        Operation::CounterAdd { by } => element(&Element::Int(*by), out),
        Operation::Delete
        | Operation::Enable
        | Operation::Disable
        | Operation::SetClear
        | Operation::CounterReset
        | Operation::MapUpdate { .. }
        | Operation::MapRemove { .. }
        | Operation::Patch(_) => out.push("null"),
    }
}

/// Writes a text as a JSON string.
pub fn text(text: &str, out: &mut String) {
    out.push('"');
    for character in text.chars() {
        match character {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            control if control < ' ' => {
                out.push_str("\\u00");
                out.push_str(&hex(&[control as u8]));
            }
            other => out.push(other),
        }
    }
    out.push('"');
}

/// Returns the bytes in lower-case hex.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    let digit = |half: u8| char::from(b"0123456789abcdef"[usize::from(half)]);
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

/// Returns the bytes that `hex` wrote; `None` for any other text.
#[must_use]
pub fn unhex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let pairs = text.as_bytes().chunks(2);
    pairs.map(|pair| Some(digit(pair.first()?)? << 4 | digit(pair.get(1)?)?)).collect()
}

const fn truth(is_so: bool) -> &'static str {
    if is_so { "true" } else { "false" }
}

/// Sets `end` to the earliest expiry in the view.
fn find_end(view: &View, end: &mut Option<WallTime>) {
    match view {
        View::Register { values } => {
            for value in values {
                *end = value.expires_at.map(|at| end.map_or(at, |end| end.min(at))).or(*end);
            }
        }
        View::Map(fields) => fields.values().flatten().for_each(|view| find_end(view, end)),
        View::Conflict(views) => views.iter().for_each(|view| find_end(view, end)),
        View::Absent | View::Flag(_) | View::Set(_) | View::Counter(_) => {}
    }
}

fn view(view: &View, out: &mut Plain) {
    match view {
        View::Absent => out.push("null"),
        View::Register { values } => named("register", out, |out| {
            list(values, out, value);
            if let Some(at) = latest_expiry(values) {
                out.push(",\"expires\":");
                out.push(&at.0.to_string());
            }
        }),
        View::Flag(is_on) => named("flag", out, |out| out.push(truth(*is_on))),
        View::Set(elements) => named("set", out, |out| list(elements, out, element)),
        View::Counter(sum) => named("counter", out, |out| text(&sum.to_string(), &mut out.text)),
        View::Map(fields) => named("map", out, |out| {
            out.push("{");
            for (at, (field, views)) in fields.iter().enumerate() {
                if at > 0 {
                    out.push(",");
                }
                text(field, &mut out.text);
                out.push(":");
                several(views, out);
            }
            out.push("}");
        }),
        View::Conflict(views) => several(views, out),
    }
}

/// Writes the views of a field: usually one, several after concurrent writes of different types.
fn several(views: &[View], out: &mut Plain) {
    match views {
        [one] => view(one, out),
        views => named("conflict", out, |out| list(views, out, view)),
    }
}

fn value(value: &Value, out: &mut Plain) {
    match (&value.content_type, std::str::from_utf8(&value.bytes)) {
        (ContentType::Json, Ok(json)) => named("json", out, |out| text(json, &mut out.text)),
        (other, _) => {
            out.push("{\"bytes\":");
            out.push_bytes(&value.bytes);
            out.push(",\"type\":");
            text(&other.to_string(), &mut out.text);
            out.push("}");
        }
    }
}

fn element(element: &Element, out: &mut Plain) {
    match element {
        Element::Text(plain) => text(plain, &mut out.text),
        Element::Int(number) => named("int", out, |out| text(&number.to_string(), &mut out.text)),
        Element::Bytes(bytes) => named("bytes", out, |out| out.push_bytes(bytes)),
    }
}

fn named(name: &str, out: &mut Plain, write: impl FnOnce(&mut Plain)) {
    out.push("{");
    text(name, &mut out.text);
    out.push(":");
    write(out);
    out.push("}");
}

fn list<T>(items: &[T], out: &mut Plain, write: impl Fn(&T, &mut Plain)) {
    out.push("[");
    for (at, item) in items.iter().enumerate() {
        if at > 0 {
            out.push(",");
        }
        write(item, out);
    }
    out.push("]");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(of: &View) -> String {
        let mut out = Plain::default();
        view(of, &mut out);
        format!("{}{:?}", out.text, out.bytes)
    }

    #[test]
    fn every_type_has_one_member_named_after_it() {
        let register = View::Register { values: vec![Value::json("\"a\""), Value::json(&b"\xff"[..])] };
        let elements = vec![Element::Text("a\n".into()), Element::Int(i64::MAX), Element::Bytes(vec![0, 255].into())];
        let map = View::Map([("f".to_owned(), vec![View::Flag(true), View::Counter(-1)])].into());
        let values = vec![Value { expires_at: Some(WallTime(7)), ..Value::json("1") }];
        for (view, expected) in [
            (View::Register { values }, r#"{"register":[{"json":"1"}],"expires":7}[]"#),
            (View::Absent, "null[]"),
            (register, r#"{"register":[{"json":"\"a\""},{"bytes":0,"type":"application/json"}]}[b"\xff"]"#),
            (View::Set(elements), r#"{"set":["a\u000a",{"int":"9223372036854775807"},{"bytes":0}]}[b"\0\xff"]"#),
            (map, r#"{"map":{"f":{"conflict":[{"flag":true},{"counter":"-1"}]}}}[]"#),
        ] {
            assert_eq!(written(&view), expected);
        }
    }

    #[test]
    fn the_argument_of_an_operation_is_written_with_its_type() {
        let field = |operation| Operation::MapUpdate { field: "f".into(), operation: Box::new(operation) };
        for (operation, expected) in [
            (Operation::Put { value: Value::json("1") }, r#"["put",{"json":"1"}]"#),
            (field(Operation::SetAdd { element: Element::Text("x".into()) }), r#"["setAdd","x","f"]"#),
            (Operation::CounterAdd { by: -3 }, r#"["add",{"int":"-3"}]"#),
            (Operation::Delete, r#"["delete",null]"#),
        ] {
            let mut out = Plain::default();
            super::operation(&operation, Vec::new(), &mut out);
            assert_eq!(out.text, expected);
        }
    }

    #[test]
    fn hex_reads_back_and_nothing_else_does() {
        assert_eq!(unhex(&hex(&[0, 16, 255])), Some(vec![0, 16, 255]));
        assert_eq!([unhex("0"), unhex("0g"), unhex("+1")], [None, None, None]);
    }
}
