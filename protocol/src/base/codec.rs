//! Encoding of messages: MessagePack, with structs as arrays.
//!
//! Objects within messages are already canonical bytes (see `object`) and travel as binaries.
//! Limits: the frame bounds the length; `decode` refuses trailing bytes and nesting deeper than
//! `DEPTH_MAX`. `rmp-serde` writes messages, and `decoder` reads them
//! (docs/design/wire.md#messages). Messages of other releases with the same protocol version can be
//! read, too (docs/formats/evolution.md).
//! Invariant: decoding returns an error for bad input and never panics, because any client can send
//! any bytes.

mod decoder;

use std::fmt::{Display, Formatter};
use std::io;

use bytes::BytesMut;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::msgpack::DecodeError;

/// The bytes are not the expected message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CodecError {
    why: Why,
    /// Number of bytes read.
    at: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Why {
    /// The bytes do not have the right form.
    Form(DecodeError),
    /// The form is right, but the value is invalid for its type.
    Value,
    /// An enum has a variant that this version does not know.
    Variant,
}

impl CodecError {
    /// Returns whether the message has a variant that only other versions know, such as a new
    /// request.
    #[must_use]
    pub const fn is_unknown_variant(&self) -> bool {
        matches!(self.why, Why::Variant)
    }
}

impl Display for CodecError {
    fn fmt(&self, out: &mut Formatter<'_>) -> std::fmt::Result {
        write!(out, "malformed message, byte {}: ", self.at)?;
        match &self.why {
            Why::Form(why) => why.fmt(out),
            Why::Value => out.write_str("invalid value for its type"),
            Why::Variant => out.write_str("unknown variant"),
        }
    }
}

impl std::error::Error for CodecError {}

/// Appends `message` to `out`.
///
/// # Panics
/// Panics never for Shoal's own messages: writing to memory cannot fail, and every type can be
/// encoded.
pub fn encode_to<T: Serialize>(message: &T, out: &mut BytesMut) {
    let mut serializer = rmp_serde::Serializer::new(Appender(out));
    message.serialize(&mut serializer).expect("every message can be written to memory");
}

/// Lets `rmp-serde` append to a buffer.
///
/// The library writes most values in pieces of one to eight bytes. `BufMut::writer` would check the
/// remaining space and run a loop for each piece.
struct Appender<'a>(&'a mut BytesMut);

impl io::Write for Appender<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Encodes `message`.
#[must_use]
pub fn encode<T: Serialize>(message: &T) -> BytesMut {
    let mut out = BytesMut::new();
    encode_to(message, &mut out);
    out
}

/// Decodes one message, which must fill `bytes` exactly.
///
/// # Errors
/// The bytes are not such a message.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decoder::decode(bytes, usize::MAX)
}

/// Decodes one message from a client, like `decode`. A small value takes many times its encoded
/// bytes in memory, so the number of values is limited, too. A batch of the largest operations has
/// a quarter of the limit.
///
/// # Errors
/// The bytes are not such a message, or have more than `ITEMS_COUNT_MAX` values.
pub fn decode_untrusted<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decoder::decode(bytes, ITEMS_COUNT_MAX)
}

/// Decodes a message that takes little time. Returns `None` if it is very large, has many values,
/// or is invalid.
#[must_use]
pub fn decode_if_simple<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    if bytes.len() > SIMPLE_BYTES_MAX {
        None
    } else {
        decoder::decode(bytes, SIMPLE_ITEMS_COUNT_MAX).ok()
    }
}

/// Largest simple message, in bytes. A write of the largest value fits. Parsing a grant of this
/// length takes milliseconds.
const SIMPLE_BYTES_MAX: usize = 2 << 20;
/// Most values in a simple message: those of a batch with a few dozen items.
const SIMPLE_ITEMS_COUNT_MAX: usize = 512;
/// Deepest nesting of enums, structs and lists. A batch of operations on nested maps needs
/// about 40.
const DEPTH_MAX: usize = 128;
/// Most values in one message from a client, counting fields of structs and items of lists.
const ITEMS_COUNT_MAX: usize = 1 << 17;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::{BufMut, Bytes};
    use proptest::prelude::*;
    use serde::Deserialize;

    use super::*;

    /// All forms that occur in messages.
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    enum Shape {
        #[default]
        Nothing,
        Number(i64),
        Pair(u8, u16),
        Named {
            text: String,
            bytes: Bytes,
            sum: u128,
            list: Vec<u32>,
            maybe: Option<Box<Self>>,
        },
        Map(BTreeMap<u64, (bool, i8)>),
        Inner(Box<Self>),
        Real(f64),
        Marked(Mark),
    }

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Mark;

    fn shape() -> impl Strategy<Value = Shape> {
        let leaf = prop_oneof![
            Just(Shape::Nothing),
            Just(Shape::Marked(Mark)),
            any::<i64>().prop_map(Shape::Number),
            any::<(u8, u16)>().prop_map(|(a, b)| Shape::Pair(a, b)),
            prop::collection::btree_map(any::<u64>(), any::<(bool, i8)>(), 0..20)
                .prop_map(Shape::Map),
            (-1e9..1e9).prop_map(Shape::Real),
        ];
        leaf.prop_recursive(4, 16, 2, |inner| {
            let named = (
                ".{0,40}",
                any::<Vec<u8>>(),
                any::<u128>(),
                any::<Vec<u32>>(),
                prop::option::of(inner.clone()),
            );
            prop_oneof![
                inner.prop_map(|inner| Shape::Inner(Box::new(inner))),
                named.prop_map(|(text, bytes, sum, list, maybe)| {
                    Shape::Named {
                        text,
                        bytes: bytes.into(),
                        sum,
                        list,
                        maybe: maybe.map(Box::new),
                    }
                }),
            ]
        })
    }

    proptest! {
        #[test]
        fn messages_are_encoded_and_decoded_like_the_library_does(shape in shape()) {
            let bytes = encode(&shape);
            prop_assert_eq!(&bytes[..], rmp_serde::to_vec(&shape).unwrap());
            prop_assert_eq!(rmp_serde::from_slice::<Shape>(&bytes).unwrap(), shape.clone());
            prop_assert_eq!(decode::<Shape>(&bytes), Ok(shape));
        }

        #[test]
        fn damaged_messages_decode_to_the_same_value_as_in_the_library(
            shape in shape(), at: prop::sample::Index, byte: u8, is_cut: bool
        ) {
            let mut bytes = encode(&shape);
            let at = at.index(bytes.len());
            bytes[at] = byte;
            if is_cut {
                bytes.truncate(at);
            }
            // The library does not skip extra fields.
            if let (Ok(read), Ok(expected)) = (decode::<Shape>(&bytes), rmp_serde::from_slice::<Shape>(&bytes)) {
                prop_assert_eq!(encode(&expected), encode(&read));
            }
        }

        #[test]
        fn a_message_of_the_next_version_is_read_without_its_new_fields(
            new in prop::collection::vec((any::<u16>(), shape(), shape()), 1..4), tail in shape()
        ) {
            let items: Vec<NewItem> = new.into_iter().map(|(id, more, last)| NewItem { id, more, last }).collect();
            let old_items: Vec<OldItem> = items.iter().map(|item| OldItem { id: item.id }).collect();
            let message = NewMessage::Items { items, note: "a".into(), tail };
            let read = decode::<OldMessage>(&encode(&message));
            prop_assert_eq!(read, Ok(OldMessage::Items { items: old_items, note: "a".into() }));
        }

        #[test]
        fn a_message_of_the_previous_version_is_read_with_defaults(ids: Vec<u16>, note in ".{0,40}") {
            let items = ids.iter().map(|id| OldItem { id: *id }).collect();
            let message = OldMessage::Items { items, note: note.clone() };
            let item = |id: &u16| NewItem { id: *id, more: Shape::Nothing, last: Shape::Nothing };
            let expected = NewMessage::Items { items: ids.iter().map(item).collect(), note, tail: Shape::Nothing };
            prop_assert_eq!(decode::<NewMessage>(&encode(&message)), Ok(expected));
        }

        #[test]
        fn damage_in_skipped_fields_is_refused_or_changes_nothing(
            last in shape(), at: prop::sample::Index, byte: u8, is_cut: bool
        ) {
            let old = encode(&OldItem { id: 7 }).len();
            let mut bytes = encode(&NewItem { id: 7, more: Shape::Nothing, last });
            let at = old + at.index(bytes.len() - old);
            bytes[at] = byte;
            if is_cut {
                bytes.truncate(at);
            }
            if let Ok(read) = decode::<OldItem>(&bytes) {
                prop_assert_eq!(read, OldItem { id: 7 });
            }
        }
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum OldMessage {
        Items { items: Vec<OldItem>, note: String },
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct OldItem {
        id: u16,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum NewMessage {
        Items {
            items: Vec<NewItem>,
            note: String,
            #[serde(default)]
            tail: Shape,
        },
        Other,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct NewItem {
        id: u16,
        #[serde(default)]
        more: Shape,
        #[serde(default)]
        last: Shape,
    }

    #[test]
    fn a_new_field_that_is_left_out_at_its_default_does_not_change_the_bytes() {
        #[derive(Serialize, Deserialize)]
        struct Canonical {
            id: u16,
            #[serde(default, skip_serializing_if = "Vec::is_empty")]
            more: Vec<u8>,
        }
        let old = encode(&OldItem { id: 7 });
        assert_eq!(encode(&Canonical { id: 7, more: Vec::new() }), old);
        assert_eq!(encode(&decode::<Canonical>(&old).unwrap()), old);
        assert_ne!(encode(&Canonical { id: 7, more: vec![1] }), old);
    }

    #[test]
    fn only_a_variant_of_another_version_is_an_unknown_variant() {
        let error = |bytes: &[u8]| decode::<Vec<OldMessage>>(bytes).unwrap_err();
        let new = encode(&[NewMessage::Other]);
        assert!(error(&new).is_unknown_variant());
        assert!(!error(&new[..new.len() - 1]).is_unknown_variant());
        assert!(!error(&encode(&[7_u8])).is_unknown_variant());
    }

    #[test]
    fn missing_fields_without_a_default_and_extra_items_of_tuples_are_refused() {
        assert!(decode::<OldItem>(&[0x90]).is_err());
        assert!(decode::<(u8,)>(&encode(&(1_u8, 2_u8))).is_err());
        assert!(decode::<[u8; 1]>(&encode(&[1_u8, 2_u8])).is_err());
    }

    #[test]
    fn skipped_fields_count_towards_all_limits() {
        let deep =
            |depth| (0..depth).fold(Shape::Nothing, |inner, _| Shape::Inner(Box::new(inner)));
        let item = |last| encode(&NewItem { id: 7, more: Shape::Nothing, last });
        assert!(decode::<OldItem>(&item(deep(DEPTH_MAX - 1))).is_ok());
        assert!(decode::<OldItem>(&item(deep(DEPTH_MAX))).is_err());

        let large = |count| encode(&(7_u8, vec![0_u8; count]));
        // Besides the items of the list, the number and the list itself count.
        assert!(decode_untrusted::<OldItem>(&large(ITEMS_COUNT_MAX - 2)).is_ok());
        assert!(decode_untrusted::<OldItem>(&large(ITEMS_COUNT_MAX - 1)).is_err());
        // The list claims to be longer than the message.
        assert!(decode::<OldItem>(&[0x92, 7, 0xdd, 0xff, 0xff, 0xff, 0xff]).is_err());
    }

    #[test]
    fn nesting_is_bounded() {
        let nested =
            |depth| (0..depth).fold(Shape::Nothing, |inner, _| Shape::Inner(Box::new(inner)));
        assert!(decode::<Shape>(&encode(&nested(DEPTH_MAX - 1))).is_ok());
        assert!(decode::<Shape>(&encode(&nested(DEPTH_MAX + 1))).is_err());
    }

    #[test]
    fn a_message_from_a_client_has_a_limited_number_of_values() {
        let list = |count| encode(&vec![0_u8; count]);
        assert!(decode_untrusted::<Vec<u8>>(&list(ITEMS_COUNT_MAX)).is_ok());
        assert!(decode_untrusted::<Vec<u8>>(&list(ITEMS_COUNT_MAX + 1)).is_err());
        assert!(decode::<Vec<u8>>(&list(ITEMS_COUNT_MAX + 1)).is_ok());
    }

    #[test]
    fn trailing_bytes_are_refused() {
        let mut bytes = encode(&(1u8, "two"));
        assert_eq!(decode::<(u8, String)>(&bytes), Ok((1, "two".into())));
        bytes.put_u8(0);
        assert!(decode::<(u8, String)>(&bytes).is_err());
        assert!(decode::<(u8, String)>(&[0x92]).is_err());
    }
}
