//! The keys and the manifest of a file, without I/O.
//!
//! Shape: the *stem* begins all keys of a file. Its id is the stem and a digest of the manifest.
//! Source: docs/formats/files.md.

use std::fmt::Write as _;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::Value;
use shoal_protocol::time::WallTime;

use super::FileInfo;
use crate::error::Error;

/// The value under the stem. Writing it commits the file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The version of the format.
    file: u32,
    name: String,
    #[serde(rename = "type")]
    media_type: String,
    pub(super) size: u64,
    chunk_bytes: u64,
    pub(super) upload: String,
    pub(super) sha256: Vec<String>,
}

impl Manifest {
    /// Returns the manifest of an upload without chunks.
    pub(super) fn new(name: String, media_type: String, upload: String) -> Result<Self, Error> {
        let sha256 = Vec::new();
        let manifest =
            Self { file: 1, name, media_type, size: 0, chunk_bytes: CHUNK_BYTES, upload, sha256 };
        if manifest.is_valid() {
            Ok(manifest)
        } else {
            Err(invalid("the name of a file has at most 1,024 bytes, and its type 256".into()))
        }
    }

    /// Reads a value; `None` if it is no manifest of this format.
    pub(super) fn decode(value: &Value) -> Option<Self> {
        serde_json::from_str(value.json_text()?).ok().filter(Self::is_valid)
    }

    fn is_valid(&self) -> bool {
        let is_described =
            self.file == 1 && self.name.len() <= 1_024 && self.media_type.len() <= 256;
        let is_sized = self.size <= FILE_BYTES_MAX && self.chunk_bytes == CHUNK_BYTES;
        let is_hashed = self.sha256.len() as u64 == self.size.div_ceil(CHUNK_BYTES)
            && self.sha256.iter().all(|hash| is_hex(hash, HASH_DIGITS));
        is_described && is_sized && is_hashed && is_hex(&self.upload, UPLOAD_DIGITS)
    }

    pub(super) fn info(&self, stem: &str) -> FileInfo {
        let mut words = vec![self.size.to_string(), hash(&self.name), hash(&self.media_type)];
        words.extend_from_slice(&self.sha256);
        FileInfo {
            id: format!("{stem}{}", hash(words.join(" "))),
            name: self.name.clone(),
            media_type: self.media_type.clone(),
            size: self.size,
        }
    }

    /// Returns whether `bytes` are the chunk with this index.
    pub(super) fn has_chunk(&self, index: u64, bytes: &[u8]) -> bool {
        let length = CHUNK_BYTES.min(self.size - index * CHUNK_BYTES);
        bytes.len() as u64 == length && hash(bytes) == self.sha256[index as usize]
    }
}

/// A key of this format.
pub(super) struct FileKey<'a> {
    pub(super) stem: &'a str,
    /// The upload of a chunk; `None` for a manifest.
    pub(super) upload: Option<&'a str>,
}

impl<'a> FileKey<'a> {
    /// Returns `None` for any other key.
    pub(super) fn parse(key: &'a [u8]) -> Option<Self> {
        let pieces: Vec<&str> = str::from_utf8(key).ok()?.split('~').collect();
        let (stem, upload) = match pieces[..] {
            [stem] => (stem, None),
            [stem, upload, index] if is_hex(upload, UPLOAD_DIGITS) && is_hex(index, 4) => {
                (stem, Some(upload))
            }
            _ => return None,
        };
        ends_with_hex(stem, STEM_DIGITS).then_some(Self { stem, upload })
    }
}

/// Returns what the keys of all chunks of an upload begin with.
pub(super) fn upload_prefix(stem: &str, upload: &str) -> String {
    format!("{stem}~{upload}~")
}

pub(super) fn chunk_key(stem: &str, upload: &str, index: u64) -> String {
    format!("{stem}~{upload}~{index:04x}")
}

pub(super) fn new_stem(prefix: &str, random: [u8; STEM_DIGITS / 2]) -> Result<String, Error> {
    check_prefix(prefix)?;
    Ok(format!("{prefix}{}", hex(&random)))
}

pub(super) fn new_upload(now: WallTime, random: [u8; 4]) -> String {
    format!("{:012x}{}", now.0, hex(&random))
}

pub(super) fn check_prefix(prefix: &str) -> Result<(), Error> {
    if prefix.len() > 256 || prefix.contains('~') {
        return Err(invalid("the prefix of a file has at most 256 bytes, and no `~`".into()));
    }
    Ok(())
}

pub(super) fn stem_of(id: &str) -> Result<&str, Error> {
    if id.contains('~') || !ends_with_hex(id, STEM_DIGITS + HASH_DIGITS) {
        return Err(invalid(format!("invalid file id `{id:.400}`")));
    }
    Ok(&id[..id.len() - HASH_DIGITS])
}

/// Returns whether the age of an upload lies within these hours. A wrong clock can make it
/// negative.
pub(super) fn is_aged(upload: &str, now: WallTime, hours: RangeInclusive<i64>) -> bool {
    let began = i64::from_str_radix(&upload[..12], 16).unwrap_or_default();
    let age_ms = now.0.cast_signed() - began;
    (hours.start() * HOUR_MS..=hours.end() * HOUR_MS).contains(&age_ms)
}

pub(super) fn hash(bytes: impl AsRef<[u8]>) -> String {
    hex(&Sha256::digest(bytes))
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for byte in bytes {
        _ = write!(text, "{byte:02x}");
    }
    text
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && ends_with_hex(text, digits)
}

fn ends_with_hex(text: &str, digits: usize) -> bool {
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    text.bytes().rev().take_while(is_digit).count() >= digits
}

pub(super) fn invalid(reason: String) -> Error {
    RequestError::BadRequest { reason }.into()
}

pub(super) const CHUNK_BYTES: u64 = 256 << 10;
pub(super) const FILE_BYTES_MAX: u64 = 4_096 * CHUNK_BYTES;
/// The ages at which an upload may be committed, and at which a sweep spares it. The second range
/// is much wider, so a sweep never deletes chunks that are about to be committed, even if clocks
/// differ. That needs no lock.
pub(super) const COMMIT_HOURS: RangeInclusive<i64> = -12..=3 * 24;
pub(super) const SPARED_HOURS: RangeInclusive<i64> = -24..=7 * 24;

const HOUR_MS: i64 = 3_600_000;
const HASH_DIGITS: usize = 64;
const STEM_DIGITS: usize = 32;
const UPLOAD_DIGITS: usize = 20;
