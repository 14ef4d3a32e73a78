//! The actor table of an encoded object or context: every actor once, in order. Dots refer to an
//! actor by its index in the table, which takes one byte instead of nine.

use std::collections::BinaryHeap;

use crate::id::Actor;
use crate::msgpack::{DecodeError, Reader, write_array, write_uint};

/// Unique actors in ascending order.
#[derive(Debug)]
pub(crate) struct ActorTable(Vec<Actor>);

impl ActorTable {
    /// Creates the table from actors in any order.
    pub(crate) fn new(actors: impl Iterator<Item = Actor>) -> Self {
        let mut actors: Vec<Actor> = actors.collect();
        if !actors.is_sorted() {
            actors = BinaryHeap::from(actors).into_sorted_vec();
        }
        actors.dedup();
        Self(actors)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Actor> {
        self.0.iter().copied()
    }

    pub(crate) fn contains(&self, actor: Actor) -> bool {
        self.0.binary_search(&actor).is_ok()
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        write_array(out, self.0.len());
        for actor in &self.0 {
            write_uint(out, actor.0);
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let count = reader.array()?;
        // The count is not checked yet, so only the usual few actors get their memory in advance.
        let mut actors = Vec::with_capacity(count.min(64));
        for _ in 0..count {
            let actor = Actor(reader.uint()?);
            if actors.last().is_some_and(|last| *last >= actor) {
                return Err(DecodeError::not_canonical("actors must be in ascending order"));
            }
            actors.push(actor);
        }
        Ok(Self(actors))
    }

    /// Writes the index of `actor`, which must be in the table.
    pub(crate) fn write_index(&self, out: &mut Vec<u8>, actor: Actor) {
        let index = self
            .0
            .binary_search(&actor)
            .expect("the table has every actor of the object that is written");
        write_uint(out, index as u64);
    }

    pub(crate) fn read_index(&self, reader: &mut Reader<'_>) -> Result<Actor, DecodeError> {
        let index = usize::try_from(reader.uint()?).ok().and_then(|index| self.0.get(index));
        index.copied().ok_or(DecodeError::expected("an index into the actor table"))
    }
}
