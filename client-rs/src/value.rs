//! Conversion between an application's types and stored values.
//!
//! The default is JSON; bytes, text and MessagePack are available. A value is read by its stored
//! content type. So a value that one client wrote as MessagePack can be read into the same type as
//! JSON.

#[cfg(feature = "quic")]
pub(crate) mod atomic;
mod decoding;
mod finite;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_protocol::document::Document;
use shoal_protocol::object::{ContentType, Element, Value, View};
use shoal_protocol::time::WallTime;

use self::decoding::{from_json, from_merged_json, undecodable};
use crate::error::Error;

/// Returns when the last of a register's values expires; `None` if one of them never does, or if
/// there is none. A value that is computed from them keeps this expiry.
#[must_use]
pub fn latest_expiry(values: &[Value]) -> Option<WallTime> {
    values.iter().map(|value| value.expires_at).reduce(|one, other| Some(one?.max(other?)))?
}

/// Encodes `value` as JSON.
///
/// # Errors
/// [`Error::Value`] if it cannot be encoded, for example because it contains NaN or an infinity.
pub fn json<T: Serialize + ?Sized>(value: &T) -> Result<Value, Error> {
    json_text(value).map(Value::json)
}

pub(crate) fn json_text<T: Serialize + ?Sized>(value: &T) -> Result<String, Error> {
    let text = serde_json::to_string(value).map_err(wrong)?;
    if text.contains("null") {
        value.serialize(finite::Finite).map_err(wrong)?;
    }
    Ok(text)
}

/// Encodes `value` as MessagePack; structs have field names.
///
/// # Errors
/// [`Error::Value`] if it cannot be encoded.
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

/// Reads a value into a Rust type by its content type: JSON, MessagePack, or text as a string. For
/// other content types use `Value::bytes`.
///
/// # Errors
/// [`Error::Decode`] if the value cannot be read as `T`.
pub fn decode<T: DeserializeOwned>(value: &Value) -> Result<T, Error> {
    match &value.content_type {
        ContentType::Json => from_json(&value.bytes),
        ContentType::MessagePack => rmp_serde::from_slice(&value.bytes).map_err(undecodable),
        ContentType::Other(_) if value.content_type.name().starts_with("text/") => {
            let text = str::from_utf8(&value.bytes).map_err(undecodable)?;
            serde_json::from_value(serde_json::Value::String(text.into())).map_err(undecodable)
        }
        other @ (ContentType::Bytes | ContentType::Other(_)) => {
            Err(undecodable(format!("a value of type {other} can only be read as bytes")))
        }
    }
}

/// Reads any content into a Rust type, as `plain` shows it; `None` if it is absent.
///
/// # Errors
/// [`Error::Decode`] if the content cannot be read as `T`.
pub fn decode_document<T: DeserializeOwned>(view: &View) -> Result<Option<T>, Error> {
    if let View::Register { values } = view {
        return values.last().map(decode).transpose();
    }
    plain(view).map(|document| from_merged_json(document.json)).transpose()
}

/// Returns any content as JSON text, with the siblings of each field that has some; `None` if it is
/// absent. Values in MessagePack or text are converted where JSON can express them.
#[must_use]
pub fn plain(view: &View) -> Option<Document> {
    Document::of(&in_json(view))
}

fn in_json(view: &View) -> View {
    let each = |views: &[View]| views.iter().map(in_json).collect();
    let converted = |value: &Value| {
        let decoded = (value.content_type != ContentType::Json)
            .then(|| json(&decode::<serde_json::Value>(value)?));
        decoded.and_then(Result::ok).unwrap_or_else(|| value.clone())
    };
    match view {
        View::Register { values } => {
            View::Register { values: values.iter().map(converted).collect() }
        }
        View::Map(fields) => {
            View::Map(fields.iter().map(|(name, views)| (name.clone(), each(views))).collect())
        }
        View::Conflict(views) => View::Conflict(each(views)),
        View::Absent | View::Flag(_) | View::Set(_) | View::Counter(_) => view.clone(),
    }
}

/// Converts a text, a whole number or bytes to an element of a set.
///
/// # Errors
/// [`Error::Value`] for any other value.
pub fn element<T: Serialize + ?Sized>(value: &T) -> Result<Element, Error> {
    let json = json_text(value)?;
    let element = match json.as_bytes().first() {
        Some(b'"') => serde_json::from_str(&json).map(Element::Text),
        // JSON has bytes as an array of numbers.
        Some(b'[') => {
            serde_json::from_str(&json).map(|bytes: Vec<u8>| Element::Bytes(bytes.into()))
        }
        // An `Element` itself, as a read has returned it.
        Some(b'{') => serde_json::from_str(&json),
        _ => serde_json::from_str(&json).map(Element::Int),
    };
    element
        .map_err(|_| wrong("an element of a set must be a text, bytes, or an integer of 64 bits"))
}

/// Reads an element of a set into a Rust type.
///
/// # Errors
/// [`Error::Decode`] if it cannot be read as `T`.
pub fn decode_element<T: DeserializeOwned>(element: &Element) -> Result<T, Error> {
    let plain = match element {
        Element::Text(text) => json(text)?,
        Element::Int(number) => json(number)?,
        Element::Bytes(bytes) => json(bytes)?,
    };
    // `T` can also be `Element` itself.
    decode(&plain).or_else(|error| decode(&json(element)?).map_err(|_| error))
}

pub(crate) fn wrong(error: impl ToString) -> Error {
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
    fn what_json_cannot_express_is_refused_at_any_depth() {
        use std::collections::BTreeMap;

        for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            let nested = BTreeMap::from([("a", vec![(1, Some(Ok::<_, ()>(0.0..number)))])]);
            for result in [json(&number), json(&[number as f32]), json(&nested)] {
                assert!(matches!(result, Err(Error::Value { .. })), "{result:?}");
            }
        }
        assert!(json(&BTreeMap::from([((1, 2), 3)])).is_err());

        let exact = (None::<f64>, u128::MAX, BTreeMap::from([(1, 0.5)]));
        assert_eq!(Some(&exact), decode(&json(&exact).unwrap()).ok().as_ref());
    }

    #[cfg(feature = "quic")]
    #[test]
    fn a_float_is_read_as_it_was_written() {
        for number in (1..1_000).map(|count: i32| f64::from(count).sqrt()) {
            assert_eq!(decode::<f64>(&json(&number).unwrap()).unwrap(), number);
        }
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
    fn a_document_reads_fields_in_text_and_message_pack() {
        let field =
            |name: &str, value| (name.to_owned(), vec![View::Register { values: vec![value] }]);
        let map = View::Map(
            [field("name", text("Ada").unwrap()), field("tags", message_pack(&[1]).unwrap())]
                .into(),
        );
        assert_eq!(
            decode_document(&map).unwrap(),
            Some(Profile { name: "Ada".into(), tags: vec![1] })
        );
    }

    #[test]
    fn bytes_and_values_of_another_shape_cannot_be_read_as_a_struct() {
        assert!(matches!(decode::<Profile>(&bytes(&b"x"[..])), Err(Error::Decode(_))));
        assert!(matches!(decode::<Profile>(&json("x").unwrap()), Err(Error::Decode(_))));
    }
}
