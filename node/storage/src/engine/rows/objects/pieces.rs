//! Pieces: the part of a long row that does not fit into a page.
//!
//! Shape: partition (5), hash of the row key (16), number (2) -> bytes. redb rounds a leaf up to a
//! power of two, so each piece exactly fills a leaf of 64, 32, 16, 8 or 4 KiB, the largest first. A
//! rest of under half a page stays in the row, and a larger one is the last piece.
//! Invariant: the key of a row alone names its pieces, so those of an unreadable row are removed
//! with it.

use std::borrow::Cow;

use xxhash_rust::xxh3::xxh3_64;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::engine::rows::transaction::Bytes;
use crate::key::PARTITION_BYTES;
use crate::row::Packed;

use super::ReadPairs;

/// Stores the beginning of `bytes` as the pieces of a row, and returns its length.
pub(super) fn put(table: &mut Bytes<'_>, row: &[u8], bytes: &[u8]) -> Result<usize, StoreFailure> {
    let mut rest = bytes;
    for key in keys(row) {
        if rest.len() <= TAIL_BYTES_MAX {
            break;
        }

        // Take the largest power of two that the rest fills, so that redb wastes no space by
        // rounding up.
        let leaf_bytes = (1usize << (rest.len() + OVERHEAD_BYTES).ilog2())
            .clamp(PAGE_BYTES, PIECE_LEAF_BYTES_MAX);
        let (piece, after) = rest.split_at(rest.len().min(leaf_bytes - OVERHEAD_BYTES));
        table.insert(key.as_slice(), piece).map_err(failed)?;
        rest = after;
    }
    Ok(bytes.len() - rest.len())
}

/// Returns the pieces of a row followed by its tail; `None` if a piece is missing or damaged.
pub(super) fn join<'a>(
    table: &impl ReadPairs,
    row: &[u8],
    packed: &Packed<'a>,
) -> Result<Option<Cow<'a, [u8]>>, StoreFailure> {
    if packed.pieces_bytes == 0 {
        return Ok(Some(Cow::Borrowed(packed.tail)));
    }
    let mut bytes = Vec::with_capacity(packed.pieces_bytes + packed.tail.len());
    for key in keys(row) {
        let Some(piece) = table.get(key.as_slice()).map_err(failed)? else { return Ok(None) };
        bytes.extend_from_slice(piece.value());
        if bytes.len() >= packed.pieces_bytes {
            break;
        }
    }
    let is_sound = xxh3_64(&bytes) == packed.pieces_sum;
    bytes.extend_from_slice(packed.tail);
    Ok(is_sound.then_some(Cow::Owned(bytes)))
}

/// Looks up the pieces of a row, which have `bytes` together, and keeps none.
pub(super) fn fetch(
    table: &impl ReadPairs,
    row: &[u8],
    mut bytes: usize,
) -> Result<(), StoreFailure> {
    for key in keys(row) {
        match table.get(key.as_slice()).map_err(failed)? {
            Some(piece) if piece.value().len() < bytes => bytes -= piece.value().len(),
            Some(_) | None => break,
        }
    }
    Ok(())
}

pub(super) fn remove(table: &mut Bytes<'_>, row: &[u8]) -> Result<(), StoreFailure> {
    for key in keys(row) {
        if table.remove(key.as_slice()).map_err(failed)?.is_none() {
            break;
        }
    }
    Ok(())
}

/// Returns the keys of a row's pieces, in order. The hash is BLAKE3, because clients choose row
/// keys.
fn keys(row: &[u8]) -> impl Iterator<Item = [u8; KEY_BYTES]> {
    let mut key = [0; KEY_BYTES];
    key.copy_from_slice(&blake3::hash(row).as_bytes()[..KEY_BYTES]);
    key[..PARTITION_BYTES].copy_from_slice(row.first_chunk().unwrap_or(&[0; PARTITION_BYTES]));
    (0..=u16::MAX).map(move |number| {
        key[KEY_BYTES - 2..].copy_from_slice(&number.to_be_bytes());
        key
    })
}

const KEY_BYTES: usize = PARTITION_BYTES + 16 + 2;
const PAGE_BYTES: usize = 4 << 10;
/// Bytes of one key and value that fill a page. redb adds a header and two offsets.
pub(super) const LEAF_BYTES: usize = PAGE_BYTES - 12;
const OVERHEAD_BYTES: usize = PAGE_BYTES - LEAF_BYTES + KEY_BYTES;
/// Largest leaf of a piece. The search for another piece can fetch it, and it needs contiguous free
/// space.
const PIECE_LEAF_BYTES_MAX: usize = 64 << 10;
/// Most bytes that a row keeps besides its pieces. Two such rows with usual keys share a page.
const TAIL_BYTES_MAX: usize = PAGE_BYTES / 2 - 128;
