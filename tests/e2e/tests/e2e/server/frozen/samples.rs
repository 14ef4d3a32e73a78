//! Samples of every struct and every variant that a message can contain.
//!
//! Shape: `Sampler` is a `serde` deserializer without input, which a type asks for its fields and
//! variants. So the samples follow the definitions of the types, and no list of messages is kept.
//! An enum, an option and a list are *choices*. A sample takes the first alternative of each: the
//! first variant, `None`, or no items. When a type of choice is met for the first time, a further
//! sample is planned for each of its other alternatives.
//! The sampler writes the bytes of each sample twice: as they are, and as a later version would
//! send them, with a further last field in every struct.

use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use bytes::Bytes;
use serde::Serialize;
use serde::de::value::{Error, StrDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};
use shoal_protocol::causality::Context;
use shoal_protocol::codec;
use shoal_protocol::object::Object;

/// One message.
#[derive(Debug, Default)]
pub(super) struct Sample {
    /// Its bytes, with all fields of all structs.
    pub(super) whole: Vec<u8>,
    /// Its bytes with a further last field in every struct.
    pub(super) grown: Vec<u8>,
    /// The name of each struct in it, by its offset in `whole`.
    pub(super) structs: BTreeMap<usize, String>,
}

/// Returns samples of `T`, among which each of its structs and variants occurs.
pub(super) fn samples_of<T: DeserializeOwned>() -> Vec<Sample> {
    let mut sampler = Sampler { plans: vec![Vec::new()], ..Sampler::default() };
    let mut samples = Vec::new();
    while let Some(plan) = sampler.plans.pop() {
        let sample = (0..ATTEMPTS_MAX).find_map(|_| sampler.attempt::<T>(&plan));
        samples.push(sample.unwrap_or_else(|| {
            panic!("{} accepts none of `STRINGS` and `BINARIES`", sampler.item_type)
        }));
    }
    samples
}

#[derive(Default)]
struct Sampler {
    /// The first choices of each sample that is still to be made.
    plans: Vec<Vec<usize>>,
    /// The types of the choices that were met.
    met: BTreeSet<&'static str>,
    /// For each type, the number of values that it has refused. It gets the next candidate.
    refusals: BTreeMap<&'static str, usize>,

    // The sample that is being made.
    sample: Sample,
    /// Its choices. Those from `chosen_count` on are planned.
    choices: Vec<usize>,
    chosen_count: usize,
    /// The type of its latest field or item.
    item_type: &'static str,
}

impl Sampler {
    /// Makes a sample; `None` if a type refuses its value.
    fn attempt<T: DeserializeOwned>(&mut self, plan: &[usize]) -> Option<Sample> {
        self.choices = plan.to_vec();
        self.chosen_count = 0;
        let is_valid = T::deserialize(&mut *self).is_ok();
        if !is_valid {
            *self.refusals.entry(self.item_type).or_default() += 1;
        }
        let sample = std::mem::take(&mut self.sample);
        is_valid.then_some(sample)
    }

    /// Chooses one of `count` alternatives for the type that the visitor `V` makes.
    fn choose<V>(&mut self, count: usize) -> usize {
        if self.chosen_count == self.choices.len() {
            if self.met.insert(type_name::<V>()) {
                for other in 1..count {
                    self.plans.push([&self.choices[..], &[other]].concat());
                }
            }
            self.choices.push(0);
        }
        self.chosen_count += 1;
        self.choices[self.chosen_count - 1]
    }

    fn write(&mut self, bytes: &[u8]) {
        self.sample.whole.extend_from_slice(bytes);
        self.sample.grown.extend_from_slice(bytes);
    }

    fn written<T: Serialize>(&mut self, value: T) -> T {
        self.write(&codec::encode(&value));
        value
    }

    fn candidate<T: Clone>(&self, candidates: &[T]) -> T {
        let refusals = self.refusals.get(self.item_type).copied().unwrap_or(0);
        candidates[refusals % candidates.len()].clone()
    }

    fn item<'de, T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Error> {
        self.item_type = type_name::<T>();
        seed.deserialize(self)
    }

    fn list<'de, V: Visitor<'de>>(&mut self, count: usize, visitor: V) -> Result<V::Value, Error> {
        self.write(&array_header(count));
        visitor.visit_seq(Items { sampler: self, left: count })
    }

    fn fields<'de, V: Visitor<'de>>(
        &mut self,
        name: String,
        count: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.sample.structs.insert(self.sample.whole.len(), name);
        self.sample.whole.extend(array_header(count));
        self.sample.grown.extend(array_header(count + 1));
        let value = visitor.visit_seq(Items { sampler: self, left: count })?;
        self.sample.grown.extend(codec::encode(&("a later field", [Some(1), None])));
        Ok(value)
    }
}

fn array_header(count: usize) -> Vec<u8> {
    let count = u8::try_from(count).unwrap();
    if count < 16 { vec![0x90 | count] } else { vec![0xdc, 0, count] }
}

// The first candidates are zero, `false` and empty, because those are what a struct may omit.
macro_rules! numbers {
    ($($deserialize:ident $visit:ident $type:ty;)*) => {
        $(
            fn $deserialize<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
                let number = <$type>::from(self.candidate(&[false, true]));
                visitor.$visit(self.written(number))
            }
        )*
    };
}

impl<'de> Deserializer<'de> for &mut Sampler {
    type Error = Error;

    numbers! {
        deserialize_bool visit_bool bool;
        deserialize_u8 visit_u8 u8;
        deserialize_u16 visit_u16 u16;
        deserialize_u32 visit_u32 u32;
        deserialize_u64 visit_u64 u64;
        deserialize_u128 visit_u128 u128;
        deserialize_i8 visit_i8 i8;
        deserialize_i16 visit_i16 i16;
        deserialize_i32 visit_i32 i32;
        deserialize_i64 visit_i64 i64;
        deserialize_f32 visit_f32 f32;
        deserialize_f64 visit_f64 f64;
    }

    serde::forward_to_deserialize_any! { char identifier ignored_any unit_struct }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        panic!("the sampler cannot make a {}", self.item_type)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let string = self.candidate(&STRINGS);
        visitor.visit_borrowed_str(self.written(string))
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let bytes = self.candidate(&BINARIES[..]);
        self.written(Bytes::from_static(bytes));
        visitor.visit_borrowed_bytes(bytes)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.choose::<V>(2) == 1 {
            return visitor.visit_some(self);
        }
        self.written(());
        visitor.visit_none()
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.written(());
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let count = self.choose::<V>(2);
        self.list(count, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        count: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.list(count, visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        count: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.list(count, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let count = self.choose::<V>(2);
        self.write(&[0x80 | u8::try_from(count).unwrap()]);
        visitor.visit_map(Items { sampler: self, left: count })
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.fields(name.to_owned(), fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let variant = variants[self.choose::<V>(variants.len())];
        visitor.visit_enum(Variant { sampler: self, name, variant })
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// The items of an array or the pairs of a map that are still to be made.
struct Items<'a> {
    sampler: &'a mut Sampler,
    left: usize,
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        self.sampler.item(seed).map(Some)
    }
}

impl<'de> MapAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        self.sampler.item(seed)
    }
}

/// The chosen variant of an enum.
struct Variant<'a> {
    sampler: &'a mut Sampler,
    name: &'static str,
    variant: &'static str,
}

impl Variant<'_> {
    /// Begins a variant with content, which is a map from its name to that content.
    fn begin(&mut self) {
        self.sampler.write(&[0x81]);
        self.sampler.written(self.variant);
    }
}

impl<'de> EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        Ok((seed.deserialize(StrDeserializer::new(self.variant))?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.sampler.written(self.variant);
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(mut self, seed: T) -> Result<T::Value, Error> {
        self.begin();
        self.sampler.item(seed)
    }

    fn tuple_variant<V: Visitor<'de>>(
        mut self,
        count: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.begin();
        self.sampler.list(count, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        mut self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.begin();
        self.sampler.fields(format!("{}::{}", self.name, self.variant), fields.len(), visitor)
    }
}

/// Every type that is sent as a string accepts one of these.
const STRINGS: [&str; 4] = ["", "a", "read:a", "text/plain"];
/// Every type that is sent as a binary accepts one of these.
static BINARIES: LazyLock<[&[u8]; 4]> = LazyLock::new(|| {
    let object = Object::default().encode().to_vec();
    [&[], &[0; 16], Context::default().encode().leak(), object.leak()]
});
/// Attempts at one sample. Each of its types may refuse all candidates but the last.
const ATTEMPTS_MAX: usize = 100;
