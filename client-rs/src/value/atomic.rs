//! Finds the atomic values in an application's type: the variants of enums, and marked fields.
//!
//! Shape: a serializer without output, which follows structs and maps. It does not look into
//! arrays or atomic values, because each of those is one value anyway.

use std::borrow::Cow;

use serde::ser::{self, Serialize, Serializer};
use serde_json::{Error, Result};
use shoal_protocol::object::Path;

use crate::atomic::MARK;

/// Returns the paths of the atomic values in `value`, which is written at `start`.
pub(crate) fn atomic_paths<T: Serialize + ?Sized>(
    start: &[String],
    value: &T,
) -> Result<Vec<Path>> {
    let path = start.iter().cloned().map(Cow::Owned).collect();
    let mut finder = AtomicFinder { path, found: Vec::new() };
    value.serialize(&mut finder)?;
    Ok(finder.found)
}

struct AtomicFinder {
    /// The field that is being visited.
    path: Vec<Cow<'static, str>>,
    found: Vec<Path>,
}

impl AtomicFinder {
    fn note(&mut self) {
        self.found.push(self.path.iter().map(|name| name.to_string()).collect());
    }
}

/// Defines the methods for values without fields.
macro_rules! ignore {
    ($($method:ident($($argument:ty)?))*) => {
        $(fn $method(self $(, _: $argument)?) -> Result<()> {
            Ok(())
        })*
    };
}

impl Serializer for &mut AtomicFinder {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Unvisited;
    type SerializeTuple = Unvisited;
    type SerializeTupleStruct = Unvisited;
    type SerializeTupleVariant = Unvisited;
    type SerializeStructVariant = Unvisited;
    type SerializeMap = Self;
    type SerializeStruct = Self;

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &str, inner: &T) -> Result<()> {
        if name == MARK {
            self.note();
            return Ok(());
        }
        inner.serialize(self)
    }

    fn serialize_unit_variant(self, _: &str, _: u32, _: &str) -> Result<()> {
        self.note();
        Ok(())
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        _: &str,
        _: &T,
    ) -> Result<()> {
        self.note();
        Ok(())
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, _: &str, _: usize) -> Result<Unvisited> {
        self.note();
        Ok(Unvisited)
    }

    fn serialize_struct_variant(self, _: &str, _: u32, _: &str, _: usize) -> Result<Unvisited> {
        self.note();
        Ok(Unvisited)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, inner: &T) -> Result<()> {
        inner.serialize(self)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self> {
        Ok(self)
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Self> {
        Ok(self)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Unvisited> {
        Ok(Unvisited)
    }

    fn serialize_tuple(self, _: usize) -> Result<Unvisited> {
        Ok(Unvisited)
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Unvisited> {
        Ok(Unvisited)
    }

    /// The default would format the value.
    fn collect_str<T: std::fmt::Display + ?Sized>(self, _: &T) -> Result<()> {
        Ok(())
    }

    ignore! {
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_i128(i128) serialize_u128(u128) serialize_f32(f32) serialize_f64(f64)
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_none() serialize_unit() serialize_unit_struct(&str)
    }
}

impl ser::SerializeStruct for &mut AtomicFinder {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<()> {
        self.path.push(name.into());
        value.serialize(&mut **self)?;
        self.path.pop();
        Ok(())
    }

    fn end(self) -> Result<()> {
        Ok(())
    }
}

impl ser::SerializeMap for &mut AtomicFinder {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<()> {
        // JSON puts a key that is a number or a boolean in quotes.
        let json = serde_json::to_string(key)?;
        let name = if json.starts_with('"') { serde_json::from_str(&json)? } else { json };
        self.path.push(name.into());
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        value.serialize(&mut **self)?;
        self.path.pop();
        Ok(())
    }

    fn end(self) -> Result<()> {
        Ok(())
    }
}

/// The inside of an array or of a variant.
struct Unvisited;

/// Implements the serializers of compound values whose parts are not visited.
macro_rules! skip_parts {
    ($($compound:ident: $method:ident($($name:ty)?);)*) => {
        $(impl ser::$compound for Unvisited {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? _: &T) -> Result<()> {
                Ok(())
            }

            fn end(self) -> Result<()> {
                Ok(())
            }
        })*
    };
}

skip_parts! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeStructVariant: serialize_field(&str);
}
