//! Short byte strings that share allocations, such as the keys and objects of a page.
//!
//! Invariant: a string keeps at most `CHUNK_BYTES_MAX` in memory, or only itself.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};

/// Makes `Bytes` that are dropped at about the same time. On its own, each would take two
/// allocations once it is cloned.
#[derive(Debug, Default)]
pub struct Arena {
    /// The unused end of the last chunk.
    free: BytesMut,
    used_bytes: usize,
}

impl Arena {
    /// Returns the same bytes. Short ones are copied into a shared chunk.
    pub fn alloc(&mut self, bytes: Cow<'_, [u8]>) -> Bytes {
        if bytes.is_empty() || bytes.len() > CHUNK_BYTES_MAX / 4 {
            return Bytes::from(bytes.into_owned());
        }
        self.used_bytes += bytes.len();
        if self.free.capacity() < bytes.len() {
            // Chunks begin small, because many pages have only a few rows.
            self.free = BytesMut::with_capacity((4 * self.used_bytes).min(CHUNK_BYTES_MAX));
        }
        self.free.extend_from_slice(&bytes);
        self.free.split().freeze()
    }
}

/// Copies the names of consecutive rows, which usually have the same collection.
#[derive(Debug, Default)]
pub struct RowNames {
    arena: Arena,
    /// The collection of the last row.
    collection: Bytes,
}

impl RowNames {
    /// Returns the same collection and key.
    pub fn alloc(&mut self, collection: &[u8], key: &[u8]) -> (Bytes, Bytes) {
        // Comparing empty slices is slow.
        if collection.is_empty() || self.collection != collection {
            self.collection = self.arena.alloc(Cow::Borrowed(collection));
        }
        (self.collection.clone(), self.arena.alloc(Cow::Borrowed(key)))
    }
}

/// The largest block that the allocator of releases caches for each thread.
const CHUNK_BYTES_MAX: usize = 2 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_keep_their_content_and_short_ones_share_chunks() {
        let mut arena = Arena::default();
        let strings: Vec<Vec<u8>> =
            (0..=u8::MAX).map(|byte| vec![byte; 3 * usize::from(byte)]).collect();
        let copies: Vec<Bytes> =
            strings.iter().map(|string| arena.alloc(Cow::Borrowed(string.as_slice()))).collect();
        assert_eq!(copies, strings);
        assert!(!copies[20].is_unique() && copies[255].is_unique());
    }
}
