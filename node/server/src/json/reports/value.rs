//! Formats values as text.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use shoal_protocol::object::{ContentType, Element, Value};

/// Formats a value on one line.
pub fn plain(value: &Value) -> String {
    match &value.content_type {
        ContentType::Json => String::from_utf8_lossy(&value.bytes).into_owned(),
        other @ (ContentType::Bytes | ContentType::MessagePack | ContentType::Other(_)) => {
            match (other.name().starts_with("text/"), str::from_utf8(&value.bytes)) {
                (true, Ok(text)) => text.to_owned(),
                _ => format!("{{\"base64\":\"{}\"}}", STANDARD.encode(&value.bytes)),
            }
        }
    }
}

/// Formats an element of a set as JSON.
pub fn element_json(element: &Element) -> serde_json::Value {
    match element {
        Element::Text(text) => text.as_str().into(),
        Element::Int(int) => (*int).into(),
        Element::Bytes(bytes) => serde_json::json!({ "base64": STANDARD.encode(bytes) }),
    }
}
