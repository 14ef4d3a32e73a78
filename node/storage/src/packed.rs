//! Rows as they travel in a page of anti-entropy.
//!
//! Shape: 4 bytes (big-endian) with the plain length, then the MessagePack of the rows, compressed
//! as a whole by zstd. With the length 0 they follow as they are.

use bytes::Bytes;
use shoal_protocol::codec;
use shoal_protocol::frame::PEER_FRAME_BYTES_MAX;

/// The position of a row, and its canonical object; `None` if that is too large for a frame.
pub type PackedRow = (Bytes, Option<Bytes>);

pub(crate) fn pack_rows(rows: &Vec<PackedRow>) -> Bytes {
    let plain = codec::encode(rows);
    let compressed = (plain.len() >= COMPRESSED_BYTES_MIN)
        .then(|| zstd::bulk::compress(&plain, LEVEL).ok())
        .flatten();
    match compressed
        .filter(|compressed| compressed.len() < plain.len())
        .zip(u32::try_from(plain.len()).ok())
    {
        Some((compressed, length)) => [&length.to_be_bytes()[..], &compressed[..]].concat().into(),
        None => [&[0; 4][..], &plain[..]].concat().into(),
    }
}

/// Reads the rows of a page. Returns `None` if the bytes are malformed, or would unpack to more
/// than a frame.
#[must_use]
pub fn unpack_rows(packed: &[u8]) -> Option<Vec<PackedRow>> {
    let (length, body) = packed.split_first_chunk()?;
    match u32::from_be_bytes(*length) {
        0 => codec::decode(body).ok(),
        length @ 1..=PEER_FRAME_BYTES_MAX => {
            codec::decode(&zstd::bulk::decompress(body, length as usize).ok()?).ok()
        }
        _ => None,
    }
}

/// Less than a packet is not worth compressing.
const COMPRESSED_BYTES_MIN: usize = 1 << 10;
/// The quickest of the ordinary levels, because each page is compressed anew.
const LEVEL: i32 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_compressed_together_and_unpack_to_no_more_than_they_announce() {
        let row =
            |number: u8| (Bytes::from(vec![number]), (number > 0).then(|| (0..200).collect()));
        let rows: Vec<PackedRow> = (0..100).map(row).collect();
        let mut packed = pack_rows(&rows).to_vec();
        assert!(packed.len() < 2_000 && unpack_rows(&packed) == Some(rows));
        for length in [9, u32::MAX] {
            packed[..4].copy_from_slice(&length.to_be_bytes());
            assert_eq!(unpack_rows(&packed), None);
        }
    }
}
