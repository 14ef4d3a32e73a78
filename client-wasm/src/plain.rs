//! Writes operations as JSON text and bytes, for JavaScript. That is cheaper than a tree of
//! JavaScript objects.
//!
//! Shape: a value is `{"json": text}`, or `{"bytes": index, "type": media type}`. An element is a
//! string, `{"int": digits}` or `{"bytes": index}`. The index refers to the list of bytes next to
//! the text.
//! Whole numbers are strings, because JavaScript's numbers are exact only up to 2^53. JSON values
//! stay text; JavaScript parses them.

use bytes::Bytes;
use shoal_protocol::object::{ContentType, Element, Operation, Value};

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

/// Writes an operation as an array: its name, its argument, and the fields that lead to its place.
/// The argument is a value or an element, or `null`. That of `insert` and `update` is a list of
/// such arrays.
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
        Operation::Put { value: of }
        | Operation::Replace { value: of }
        | Operation::AddSibling { value: of } => {
            value(of, out);
        }
        Operation::SetAdd { element: of } | Operation::SetRemove { element: of } => {
            element(of, out)
        }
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
                out.push_str(if control < '\x10' { "\\u000" } else { "\\u001" });
                out.push(b"0123456789abcdef"[control as usize & 15].into());
            }
            other => out.push(other),
        }
    }
    out.push('"');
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_argument_of_an_operation_is_written_with_its_type() {
        let field =
            |operation| Operation::MapUpdate { field: "f".into(), operation: Box::new(operation) };
        for (operation, expected) in [
            (Operation::Put { value: Value::json("1") }, r#"["put",{"json":"1"}]"#),
            (
                field(Operation::SetAdd { element: Element::Text("\n\x1f".into()) }),
                r#"["setAdd","\u000a\u001f","f"]"#,
            ),
            (Operation::CounterAdd { by: -3 }, r#"["add",{"int":"-3"}]"#),
            (Operation::Delete, r#"["delete",null]"#),
        ] {
            let mut out = Plain::default();
            super::operation(&operation, Vec::new(), &mut out);
            assert_eq!(out.text, expected);
        }
    }
}
