//! Reads the name of a record without parsing its content, for merging backups.
//!
//! Only for lines that `lines` and `deleted` have written: their members have a fixed order, and no
//! white space.

use bytes::Bytes;
use shoal_protocol::address::{COLLECTION_BYTES_MAX, KEY_BYTES_MAX};

use super::Name;

/// Returns whether a line, with its line end, is that of a deleted key.
#[must_use]
pub fn is_deleted(line: &[u8]) -> bool {
    line.ends_with(b",\"deleted\":true}\n")
}

/// Returns the collection and the key of a line. Its first `NAME_BYTES_MAX` bytes are enough.
#[must_use]
pub fn name_of(line: &[u8]) -> Option<(Bytes, Bytes)> {
    fn member<'a>(rest: &'a [u8], name: &str) -> Option<(Bytes, &'a [u8])> {
        let rest = rest.get(1..)?.strip_prefix(name.as_bytes())?;
        let mut values = serde_json::Deserializer::from_slice(rest).into_iter::<Name>();
        Some((values.next()?.ok()?.into_bytes().ok()?, &rest[values.byte_offset()..]))
    }
    let (collection, rest) = member(line, r#""collection":"#).unwrap_or((Bytes::new(), line));
    Some((collection, member(rest, r#""key":"#)?.0))
}

/// Bytes of a line up to the end of its key, if each byte of the names takes six.
pub const NAME_BYTES_MAX: u64 = 32 + 6 * (COLLECTION_BYTES_MAX + KEY_BYTES_MAX) as u64;
