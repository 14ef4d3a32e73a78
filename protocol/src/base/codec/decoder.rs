//! Decoding of messages by their types: each type requests the kind of value that it expects.
//!
//! Shape: a `serde` deserializer over the reader that objects use. Structs are arrays with their
//! fields in order. An enum is the name of its variant, or a map from that name to the content.
//! `None` is nil. The decoder never inspects a value to decide how to read it, so each type needs
//! only one way of reading. That saves a third of the browser's module.
//! A struct can grow at its end: extra fields are skipped, and missing ones take their
//! `#[serde(default)]` (docs/formats/evolution.md).
//! Invariants: accepts what `rmp-serde` writes, in the shortest form only; tuples and lists have no
//! extra items; nesting is limited; skipped values count towards all limits.

use std::fmt::{Display, Formatter};

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, Error, IntoDeserializer, MapAccess,
    SeqAccess, VariantAccess, Visitor, value::StrDeserializer,
};

use super::{CodecError, DEPTH_MAX, Why};
use crate::msgpack::{DecodeError, Kind, Reader};

/// Reads one message.
pub(super) struct Decoder<'de> {
    reader: Reader<'de>,
    depth: usize,
    /// Number of values that may still follow.
    values_left: usize,
    /// The reason of an error. `Failed` has no space for it.
    why: Why,
}

/// Decoding has failed. Every type returns this in many places, so it has no content, which saves
/// code in browsers.
#[derive(Debug)]
pub(super) struct Failed;

/// Decodes one message, which must fill `bytes` exactly and have at most `values_max` values.
pub(super) fn decode<'de, T: Deserialize<'de>>(
    bytes: &'de [u8],
    values_max: usize,
) -> Result<T, CodecError> {
    let mut decoder =
        Decoder { reader: Reader::new(bytes), depth: 0, values_left: values_max, why: Why::Value };
    let message = T::deserialize(&mut decoder);
    let message =
        message.and_then(|message| decoder.form(|reader| reader.finish()).map(|()| message));
    message.map_err(|Failed| decoder.error())
}

impl<'de> Decoder<'de> {
    fn error(&self) -> CodecError {
        CodecError { why: self.why, at: self.reader.at() }
    }

    /// Reads one value, and stores the error if its form is wrong.
    fn form<T>(
        &mut self,
        read: impl FnOnce(&mut Reader<'de>) -> Result<T, DecodeError>,
    ) -> Result<T, Failed> {
        read(&mut self.reader).map_err(|why| self.wrong(why))
    }

    fn wrong(&mut self, why: DecodeError) -> Failed {
        self.why = Why::Form(why);
        Failed
    }

    /// Enters a nested value, until `leave`.
    fn enter(&mut self) -> Result<(), Failed> {
        if self.depth >= DEPTH_MAX {
            return Err(self.wrong(DecodeError::TooDeep));
        }
        self.depth += 1;
        Ok(())
    }

    /// Leaves a nested value. `left` is the number of its unread items, which must be 0.
    fn leave(&mut self, left: usize) -> Result<(), Failed> {
        self.depth -= 1;
        if left == 0 { Ok(()) } else { Err(self.wrong(DecodeError::expected("fewer items"))) }
    }

    /// Enters an enum. Returns whether the variant has no content.
    fn enter_enum(&mut self) -> Result<bool, Failed> {
        self.enter()?;
        let is_unit = self.form(|reader| reader.kind())? == Kind::Str;
        if !is_unit && self.form(Reader::map)? != 1 {
            return Err(self.wrong(DecodeError::expected("one variant")));
        }
        Ok(is_unit)
    }

    fn variant<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Failed> {
        let is_unit = self.enter_enum()?;
        let value = visitor.visit_enum(Variant { decoder: self, is_unit })?;
        self.leave(0)?;
        Ok(value)
    }

    fn enter_array(&mut self) -> Result<usize, Failed> {
        self.enter()?;
        self.form(Reader::array)
    }

    /// Reads an array. `visitor` must take all its items.
    fn items<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Failed> {
        let mut items = Items { left: self.enter_array()?, decoder: self };
        let value = visitor.visit_seq(&mut items)?;
        items.decoder.leave(items.left)?;
        Ok(value)
    }

    /// Reads a struct. Fields that `visitor` does not know come from a later version.
    fn fields<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Failed> {
        let mut items = Items { left: self.enter_array()?, decoder: self };
        let value = visitor.visit_seq(&mut items)?;
        items.skip_rest()?;
        Ok(value)
    }

    /// Skips `count` values with everything in them.
    fn skip(&mut self, count: usize) -> Result<(), Failed> {
        for _ in 0..count {
            self.count_value()?;
            let kind = self.form(|reader| reader.kind())?;
            if kind != Kind::Array && kind != Kind::Map {
                self.form(Reader::skip_single)?;
                continue;
            }
            self.enter()?;
            let inner = if kind == Kind::Array {
                self.form(Reader::array)?
            } else {
                2 * self.form(Reader::map)?
            };
            self.skip(inner)?;
            self.leave(0)?;
        }
        Ok(())
    }

    fn count_value(&mut self) -> Result<(), Failed> {
        let left = self.values_left.checked_sub(1);
        self.values_left = left.ok_or_else(|| self.wrong(DecodeError::expected("fewer values")))?;
        Ok(())
    }
}

impl Display for Failed {
    fn fmt(&self, out: &mut Formatter<'_>) -> std::fmt::Result {
        out.write_str("invalid value for its type")
    }
}

impl std::error::Error for Failed {}

// Messages are not kept, because `Failed` has no space for them.
impl Error for Failed {
    fn custom<T: Display>(_: T) -> Self {
        Self
    }
}

macro_rules! numbers {
    ($($deserialize:ident $visit:ident $read:ident;)*) => {
        $(
            fn $deserialize<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
                visitor.$visit(self.form(Reader::$read)?)
            }
        )*
    };
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Failed;

    // The visitor of a smaller type refuses numbers that are too large for it.
    numbers! {
        deserialize_u8 visit_u64 uint;
        deserialize_u16 visit_u64 uint;
        deserialize_u32 visit_u64 uint;
        deserialize_u64 visit_u64 uint;
        deserialize_i8 visit_i64 int;
        deserialize_i16 visit_i64 int;
        deserialize_i32 visit_i64 int;
        deserialize_i64 visit_i64 int;
        deserialize_bool visit_bool bool;
        deserialize_f32 visit_f32 f32;
        deserialize_f64 visit_f64 f64;
        deserialize_str visit_borrowed_str str;
        deserialize_string visit_borrowed_str str;
        deserialize_identifier visit_borrowed_str str;
        deserialize_char visit_borrowed_str str;
        deserialize_bytes visit_borrowed_bytes bin_slice;
        deserialize_byte_buf visit_borrowed_bytes bin_slice;
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        let bytes = self.form(Reader::bin_slice)?;
        let bytes = bytes.try_into().map_err(|_| self.wrong(DecodeError::expected("16 bytes")))?;
        visitor.visit_u128(u128::from_be_bytes(bytes))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        if self.form(|reader| reader.kind())? == Kind::Nil {
            self.form(Reader::nil)?;
            return visitor.visit_none();
        }
        visitor.visit_some(self)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        self.form(Reader::nil)?;
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Failed> {
        // `rmp-serde` writes a struct without fields as an empty array.
        let count = self.enter_array()?;
        self.leave(count)?;
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Failed> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        self.items(visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Failed> {
        self.items(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, Failed> {
        self.items(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Failed> {
        self.fields(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        self.enter()?;
        let left = self.form(Reader::map)?;
        let mut items = Items { decoder: self, left };
        let value = visitor.visit_map(&mut items)?;
        let left = items.left;
        self.leave(left)?;
        Ok(value)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Failed> {
        self.variant(visitor)
    }

    /// No message has values of unknown type.
    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Failed> {
        Err(self.wrong(DecodeError::expected("a known type")))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        self.deserialize_any(visitor)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// The unread items of an array or pairs of a map.
struct Items<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: usize,
}

impl Items<'_, '_> {
    /// Counts the next item as read. Returns whether there is one.
    #[inline]
    fn advance(&mut self) -> Result<bool, Failed> {
        if self.left == 0 {
            return Ok(false);
        }
        self.left -= 1;
        self.decoder.count_value()?;
        Ok(true)
    }

    /// Skips the unread items, and leaves the array.
    #[inline]
    fn skip_rest(&mut self) -> Result<(), Failed> {
        self.decoder.skip(self.left)?;
        self.decoder.leave(0)
    }
}

impl<'de> SeqAccess<'de> for Items<'_, 'de> {
    type Error = Failed;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Failed> {
        if self.advance()? { seed.deserialize(&mut *self.decoder).map(Some) } else { Ok(None) }
    }

    // The reader has checked that this is not more than the number of remaining bytes.
    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl<'de> MapAccess<'de> for Items<'_, 'de> {
    type Error = Failed;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Failed> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Failed> {
        seed.deserialize(&mut *self.decoder)
    }
}

/// An enum variant, before its name was read.
struct Variant<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    is_unit: bool,
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Failed;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Failed> {
        let name: StrDeserializer<'_, Failed> = self.decoder.form(Reader::str)?.into_deserializer();
        match seed.deserialize(name) {
            Ok(variant) => Ok((variant, self)),
            Err(Failed) => {
                self.decoder.why = Why::Variant;
                Err(Failed)
            }
        }
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Failed;

    fn unit_variant(self) -> Result<(), Failed> {
        if self.is_unit { Ok(()) } else { self.decoder.form(Reader::nil) }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(
        mut self,
        seed: T,
    ) -> Result<T::Value, Failed> {
        self.expect_content()?;
        seed.deserialize(self.decoder)
    }

    fn tuple_variant<V: Visitor<'de>>(mut self, _: usize, visitor: V) -> Result<V::Value, Failed> {
        self.expect_content()?;
        self.decoder.items(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        mut self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Failed> {
        self.expect_content()?;
        self.decoder.fields(visitor)
    }
}

impl<'de> Variant<'_, 'de> {
    /// Checks that the variant has content.
    fn expect_content(&mut self) -> Result<(), Failed> {
        if self.is_unit {
            return Err(self.decoder.wrong(DecodeError::expected("the content of the variant")));
        }
        Ok(())
    }
}
