//! Conversion between an application's types and stored values.
//!
//! The default is JSON; bytes, text and MessagePack are available. A value is read by its stored content
//! type. So a value that one client wrote as MessagePack can be read into the same type as JSON.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_protocol::object::{ContentType, Element, Value};
use shoal_protocol::time::WallTime;

use crate::error::Error;

/// Returns when the last of a register's values expires; `None` if one of them never does, or if there is none. A
/// value that is computed from them keeps this expiry.
#[must_use]
pub fn latest_expiry(values: &[Value]) -> Option<WallTime> {
    values.iter().map(|value| value.expires_at).reduce(|one, other| Some(one?.max(other?)))?
}

/// Encodes `value` as JSON.
///
/// # Errors
/// `Error::Value` if it cannot be encoded.
pub fn json<T: Serialize + ?Sized>(value: &T) -> Result<Value, Error> {
    Ok(Value::json(serde_json::to_vec(value).map_err(wrong)?))
}

/// Encodes `value` as MessagePack; structs have field names.
///
/// # Errors
/// `Error::Value` if it cannot be encoded.
pub fn message_pack<T: Serialize + ?Sized>(value: &T) -> Result<Value, Error> {
    let bytes = rmp_serde::to_vec_named(value).map_err(wrong)?;
    Ok(Value { content_type: ContentType::MessagePack, bytes: bytes.into(), expires_at: None })
}

/// Creates a value of raw bytes.
#[must_use]
pub fn bytes(value: impl Into<Bytes>) -> Value {
    Value { content_type: ContentType::Bytes, bytes: value.into(), expires_at: None }
}

/// Creates a text value (`text/plain; charset=utf-8`).
///
/// # Errors
/// Never in practice: the content type is valid.
pub fn text(value: impl Into<String>) -> Result<Value, Error> {
    let content_type = ContentType::new(TEXT).map_err(wrong)?;
    Ok(Value { content_type, bytes: value.into().into(), expires_at: None })
}

/// Reads a value into a Rust type by its content type: JSON, MessagePack, or text as a string. For other
/// content types use `Value::bytes`.
///
/// # Errors
/// `Error::Value` if the value cannot be read as `T`.
pub fn decode<T: DeserializeOwned>(value: &Value) -> Result<T, Error> {
    match &value.content_type {
        ContentType::Json => serde_json::from_slice(&value.bytes).map_err(wrong),
        ContentType::MessagePack => rmp_serde::from_slice(&value.bytes).map_err(wrong),
        ContentType::Other(_) if value.content_type.name().starts_with("text/") => {
            let text = str::from_utf8(&value.bytes).map_err(wrong)?;
            serde_json::from_value(serde_json::Value::String(text.into())).map_err(wrong)
        }
        other @ (ContentType::Bytes | ContentType::Other(_)) => {
            Err(Error::Value { reason: format!("a value of type {other} can only be read as bytes") })
        }
    }
}

/// Types that can be elements of a set.
pub trait IntoElement {
    /// Converts to an element.
    fn into_element(self) -> Element;
}

impl IntoElement for Element {
    fn into_element(self) -> Element {
        self
    }
}

impl IntoElement for &Element {
    fn into_element(self) -> Element {
        self.clone()
    }
}

impl IntoElement for &str {
    fn into_element(self) -> Element {
        Element::Text(self.into())
    }
}

impl IntoElement for String {
    fn into_element(self) -> Element {
        Element::Text(self)
    }
}

impl IntoElement for i64 {
    fn into_element(self) -> Element {
        Element::Int(self)
    }
}

impl IntoElement for Bytes {
    fn into_element(self) -> Element {
        Element::Bytes(self)
    }
}

fn wrong(error: impl ToString) -> Error {
    Error::Value { reason: error.to_string() }
}

const TEXT: &str = "text/plain; charset=utf-8";

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Profile {
        name: String,
        tags: Vec<u32>,
    }

    #[test]
    fn a_struct_can_be_written_and_read_as_json_and_message_pack() {
        let profile = Profile { name: "Ada".into(), tags: vec![1, 2] };
        for value in [json(&profile).unwrap(), message_pack(&profile).unwrap()] {
            assert_eq!(decode::<Profile>(&value).unwrap(), profile, "{}", value.content_type);
        }
        assert_eq!(decode::<String>(&text("plain").unwrap()).unwrap(), "plain");
    }

    #[test]
    fn bytes_and_values_of_another_shape_cannot_be_read_as_a_struct() {
        assert!(matches!(decode::<Profile>(&bytes(&b"x"[..])), Err(Error::Value { .. })));
        assert!(matches!(decode::<Profile>(&json("x").unwrap()), Err(Error::Value { .. })));
    }
}
