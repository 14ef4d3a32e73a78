//! The limits of the files that a grant with `files=NAME` may upload.
//!
//! A file is a manifest and its chunks, each under a key of its own (docs/formats/files.md). The
//! key of a chunk has its index, which tells where in the file the chunk ends. So each write shows
//! by itself whether it keeps to the size, and no stored value is needed.
//! Source: docs/guides/files.md#limit-uploads.

use serde::{Deserialize, Serialize};

use crate::access::WriteRefusal;
use crate::object::Value;

/// A table `[files.NAME]` of a policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileRule {
    /// Most bytes of one file.
    pub max_bytes: u64,
    /// The media types that a file may declare; `None` for all. Nodes do not look at its content.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub types: Option<Vec<String>>,
}

/// The members of a manifest that a rule concerns.
#[derive(Deserialize)]
struct Manifest {
    size: u64,
    #[serde(rename = "type")]
    media_type: String,
}

impl FileRule {
    /// Checks a value that is put at a key.
    pub(crate) fn check(&self, key: &[u8], value: &Value) -> Result<(), WriteRefusal> {
        match key.iter().rposition(|byte| *byte == b'~') {
            Some(at) => self.check_chunk(&key[at + 1..], value),
            None => self.check_manifest(value),
        }
    }

    fn check_chunk(&self, index: &[u8], value: &Value) -> Result<(), WriteRefusal> {
        let index = str::from_utf8(index).ok().and_then(|hex| u16::from_str_radix(hex, 16).ok());
        let bytes = value.bytes.len() as u64;
        let index = index.filter(|_| bytes <= CHUNK_BYTES).ok_or(WriteRefusal::NoFile)?;
        self.check_size(u64::from(index) * CHUNK_BYTES + bytes)
    }

    fn check_manifest(&self, value: &Value) -> Result<(), WriteRefusal> {
        let text = value.json_text().ok_or(WriteRefusal::NoFile)?;
        let manifest: Manifest = serde_json::from_str(text).map_err(|_| WriteRefusal::NoFile)?;
        self.check_size(manifest.size)?;

        // Otherwise the manifest itself could carry any amount of data.
        let bytes_max = MANIFEST_HEAD_BYTES + manifest.size.div_ceil(CHUNK_BYTES) * HASH_BYTES;
        if text.len() as u64 > bytes_max {
            return Err(WriteRefusal::NoFile);
        }
        match &self.types {
            Some(types) if !types.contains(&manifest.media_type) => {
                Err(WriteRefusal::FileType { types: types.join(", ") })
            }
            Some(_) | None => Ok(()),
        }
    }

    fn check_size(&self, bytes: u64) -> Result<(), WriteRefusal> {
        if bytes <= self.max_bytes {
            Ok(())
        } else {
            Err(WriteRefusal::FileSize { max_bytes: self.max_bytes })
        }
    }
}

const CHUNK_BYTES: u64 = 256 << 10;
/// Most bytes of a manifest without its hashes: its name and its type, with each byte escaped.
const MANIFEST_HEAD_BYTES: u64 = 8 << 10;
/// One hash in a manifest, with its quotes and its separator.
const HASH_BYTES: u64 = 68;
