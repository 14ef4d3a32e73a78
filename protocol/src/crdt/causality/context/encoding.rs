//! The bytes of a context, in MessagePack.
//!
//! Shape: a table of the actors, one entry for each of them, and the floor if there is one. The
//! context with the dots 1 to 3, 5 and 6 of actor A, and dot 1 of actor B, is
//! `[[A, B], [[0, 3, 4, 6], 1]]`. Source: docs/formats/object.md.
//! Invariant: a context has exactly one encoding, and the decoder refuses all others. Replicas
//! compare hashes of these bytes, so two encodings of one context would look like a difference.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::causality::{ActorTable, Context, Dot};
use crate::id::Actor;
use crate::msgpack::{DecodeError, Kind, Reader, write_array, write_uint};
use crate::time::Day;

impl Context {
    /// Returns the canonical bytes: `[actors, ranges]` or `[actors, ranges, floor]`, as in
    /// `docs/formats/object.md`.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.write_with_actors(&mut out);
        out
    }

    /// Decodes the bytes from `encode`.
    ///
    /// # Errors
    /// The input is not exactly one canonical context.
    pub fn decode(input: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(input);
        let context = Self::read_with_actors(&mut reader)?;
        reader.finish()?;
        Ok(context)
    }

    /// Writes a context that stands alone, and so needs its own table of actors.
    pub(crate) fn write_with_actors(&self, out: &mut Vec<u8>) {
        let actors = ActorTable::new(self.actors());
        write_array(out, 2 + usize::from(!self.floor.is_none()));
        actors.write(out);
        self.write(out, &actors);
    }

    pub(crate) fn read_with_actors(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let parts = reader.array()?;
        if parts != 2 && parts != 3 {
            return Err(DecodeError::expected("[actors, ranges]"));
        }
        let actors = ActorTable::read(reader)?;
        let context = Self::read(reader, &actors, parts == 3)?;
        if !actors.iter().eq(context.actors()) {
            return Err(DecodeError::not_canonical(
                "the actor table must have exactly the actors used",
            ));
        }
        Ok(context)
    }

    /// Writes one entry for each actor of the table: `n` for a plain vector entry (0 = none),
    /// otherwise the bounds `[lo, hi, lo, hi, ...]`. The floor follows, if there is one.
    pub(crate) fn write(&self, out: &mut Vec<u8>, actors: &ActorTable) {
        write_array(out, actors.len());
        for actor in actors.iter() {
            self.write_entry(out, actor);
        }
        self.write_floor(out);
    }

    pub(crate) fn write_entry(&self, out: &mut Vec<u8>, actor: Actor) {
        let vector_end = self.vector_entry(actor);
        let gapped = self.early_from(actor, 0);
        let count = gapped.clone().count();
        if count == 0 {
            write_uint(out, vector_end);
            return;
        }

        // With a gap, the vector entry becomes the first pair of bounds.
        write_array(out, 2 * (count + usize::from(vector_end > 0)));
        if vector_end > 0 {
            write_uint(out, 0);
            write_uint(out, vector_end);
        }
        for (end, lo) in gapped {
            write_uint(out, lo);
            write_uint(out, end.n);
        }
    }

    pub(crate) fn write_floor(&self, out: &mut Vec<u8>) {
        if !self.floor.is_none() {
            write_uint(out, self.floor.0.into());
        }
    }

    /// Reads what `write` has written.
    pub(crate) fn read(
        reader: &mut Reader<'_>,
        actors: &ActorTable,
        has_floor: bool,
    ) -> Result<Self, DecodeError> {
        let mut context = Self::default();
        if reader.array()? != actors.len() {
            return Err(DecodeError::not_canonical("one context entry for each actor"));
        }
        for actor in actors.iter() {
            context.read_entry(reader, actor)?;
        }
        if has_floor {
            context.floor = Day(u16::try_from(reader.uint()?).unwrap_or(0));
            if context.floor.is_none()
                || context.actors().any(|actor| actor.has_ended_by(context.floor))
            {
                return Err(DecodeError::not_canonical(
                    "a floor is a day, and its actors have no entries",
                ));
            }
        }
        Ok(context)
    }

    /// Adds the entry of an actor that this context does not have yet.
    pub(crate) fn read_entry(
        &mut self,
        reader: &mut Reader<'_>,
        actor: Actor,
    ) -> Result<(), DecodeError> {
        if reader.kind()? != Kind::Unsigned {
            return self.read_bounds(reader, actor);
        }
        let n = reader.uint()?;
        if n > 0 {
            self.vector.insert(actor, n);
        }
        Ok(())
    }

    /// Passes over the entry of an actor. Returns whether it has dots.
    pub(crate) fn skip_entry(reader: &mut Reader<'_>) -> Result<bool, DecodeError> {
        if reader.kind()? == Kind::Unsigned {
            return Ok(reader.uint()? > 0);
        }
        (0..reader.array()?).try_for_each(|_| reader.uint().map(drop))?;
        Ok(true)
    }

    /// Reads the entry of an actor that has a gap: `[lo, hi, lo, hi, ...]`.
    fn read_bounds(&mut self, reader: &mut Reader<'_>, actor: Actor) -> Result<(), DecodeError> {
        let count = reader.array()?;
        let mut previous_hi = None;
        for _ in 0..count / 2 {
            let lo = reader.uint()?;
            let hi = reader.uint()?;
            if hi <= lo || previous_hi.is_some_and(|previous_hi| lo <= previous_hi) {
                return Err(DecodeError::not_canonical(
                    "ranges must be in ascending order and not touch",
                ));
            }
            previous_hi = Some(hi);
            if lo == 0 {
                self.vector.insert(actor, hi);
            } else {
                self.early.insert(Dot { actor, n: hi }, lo);
            }
        }
        // Without a gap, the only canonical form is the plain number.
        if count % 2 == 1 || self.gaps_count(actor) == 0 {
            return Err(DecodeError::not_canonical(
                "bounds must be in pairs, and only for actors with a gap",
            ));
        }
        Ok(())
    }
}

impl Serialize for Context {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.encode())
    }
}

impl<'de> Deserialize<'de> for Context {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = serde_bytes::ByteBuf::deserialize(deserializer)?;
        Self::decode(&bytes).map_err(serde::de::Error::custom)
    }
}
