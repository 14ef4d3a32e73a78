//! The manifest of a backup: its keyspaces with their settings, and the digest of every file.
//!
//! Shape: one line of JSON, then one with the digest of the first, so that a digest covers every byte. An
//! unfinished backup has `next`, the place where it continues; a complete one does not. Units: times in
//! milliseconds since 1970. Format: docs/formats/backup.md.
//! Invariant: no I/O here.

use std::io;

use serde::{Deserialize, Serialize};
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::KeyspaceInfo;
use shoal_protocol::time::WallTime;
use shoal_server::json::reports::KeyspaceSettings;

/// The content of `manifest.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Manifest {
    /// Version of the format.
    shoal_backup: u32,
    /// Version of the program that started the backup.
    software: String,
    /// The backup contains every write acknowledged before this time.
    began_at: u64,
    /// The backup contains no write made after this time.
    ended_at: u64,
    keyspaces: Vec<Saved>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next: Option<Next>,
}

/// A keyspace with the files saved so far.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Saved {
    pub(super) name: KeyspaceName,
    /// The keyspace's id in its cluster. A keyspace that is dropped and created again gets another id.
    pub(super) id: String,
    pub(super) settings: KeyspaceSettings,
    /// One entry per file, in order.
    pub(super) parts: Vec<Part>,
}

/// The size and digest of one file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Part {
    /// Number of lines.
    pub(super) records: u64,
    /// Keys with values of several types after concurrent writes; each type has its own record.
    pub(super) conflicts: u64,
    /// Keys that are missing, because their objects are too large to be read.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) left_out: u64,
    /// Uncompressed size.
    pub(super) bytes: u64,
    /// Compressed size.
    pub(super) stored_bytes: u64,
    /// Digest of the compressed file.
    pub(super) blake3: String,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// The place where an unfinished backup continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Next {
    /// Index into `keyspaces`.
    keyspace: usize,
    /// Cursor of the scan; `None` at the start of the keyspace.
    pub(super) cursor: Option<String>,
}

/// The reason why a manifest cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unreadable {
    /// At least one byte has changed.
    #[error("the file does not match its digest")]
    Damaged,
    /// A newer program wrote the manifest.
    #[error("the format has version {version}, but this program supports at most {}", VERSION)]
    Newer {
        /// Version of the format.
        version: u32,
    },
}

impl Manifest {
    /// Creates the manifest of a backup without any files.
    pub(super) fn new(keyspaces: &[KeyspaceInfo], now: WallTime) -> Self {
        let saved = |info: &KeyspaceInfo| Saved {
            name: info.name.clone(),
            id: info.id.to_string(),
            settings: info.spec.into(),
            parts: Vec::new(),
        };
        Self {
            shoal_backup: VERSION,
            software: env!("CARGO_PKG_VERSION").to_owned(),
            began_at: now.0,
            ended_at: now.0,
            keyspaces: keyspaces.iter().map(saved).collect(),
            next: (!keyspaces.is_empty()).then_some(Next { keyspace: 0, cursor: None }),
        }
    }

    pub(super) fn keyspaces(&self) -> &[Saved] {
        &self.keyspaces
    }

    /// Returns the time at which the last record was read.
    pub(super) const fn ended_at(&self) -> WallTime {
        WallTime(self.ended_at)
    }

    /// Returns the keyspace and cursor with which an unfinished backup continues; `None` if it is complete.
    pub(super) fn next(&self) -> Option<(&Saved, &Next)> {
        let next = self.next.as_ref()?;
        Some((self.keyspaces.get(next.keyspace)?, next))
    }

    /// Adds a finished file. `cursor` is the place where its keyspace continues; `None` at its end.
    pub(super) fn add(&mut self, part: Part, cursor: Option<String>, now: WallTime) {
        let Some(Next { keyspace, .. }) = self.next.take() else { return };
        self.keyspaces[keyspace].parts.push(part);
        self.ended_at = now.0;
        let keyspace = keyspace + usize::from(cursor.is_none());
        self.next = (keyspace < self.keyspaces.len()).then_some(Next { keyspace, cursor });
    }

    /// Removes the keyspace that is being saved, and continues with the next one.
    pub(super) fn leave_out(&mut self) {
        let Some(Next { keyspace, .. }) = self.next.take() else { return };
        self.keyspaces.remove(keyspace);
        self.next = (keyspace < self.keyspaces.len()).then_some(Next { keyspace, cursor: None });
    }

    /// Encodes the manifest as it is stored.
    pub(super) fn encode(&self) -> io::Result<Vec<u8>> {
        let mut bytes = serde_json::to_vec(self)?;
        let seal = seal(&bytes);
        bytes.extend_from_slice(seal.as_bytes());
        Ok(bytes)
    }

    /// Decodes the output of `encode`.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Unreadable> {
        #[derive(Deserialize)]
        struct Versioned {
            shoal_backup: u32,
        }
        let end = bytes.iter().position(|byte| *byte == b'\n').ok_or(Unreadable::Damaged)?;
        let (line, rest) = bytes.split_at(end);
        if rest != seal(line).as_bytes() {
            return Err(Unreadable::Damaged);
        }
        let Versioned { shoal_backup: version } = serde_json::from_slice(line).map_err(|_| Unreadable::Damaged)?;
        if version > VERSION {
            return Err(Unreadable::Newer { version });
        }
        let manifest: Self = serde_json::from_slice(line).map_err(|_| Unreadable::Damaged)?;
        let is_sound = manifest.next.as_ref().is_none_or(|next| next.keyspace < manifest.keyspaces.len());
        if is_sound { Ok(manifest) } else { Err(Unreadable::Damaged) }
    }
}

impl Saved {
    /// Returns the name of a file, with `part` counted from 0.
    pub(super) fn file(&self, part: usize) -> String {
        format!("{}.{:04}.ndjson.gz", self.name, part + 1)
    }

    /// Sums the counts of all files; the digest is empty.
    pub(super) fn total(&self) -> Part {
        self.parts.iter().fold(Part::default(), |all, part| Part {
            left_out: all.left_out + part.left_out,
            records: all.records + part.records,
            conflicts: all.conflicts + part.conflicts,
            bytes: all.bytes + part.bytes,
            stored_bytes: all.stored_bytes + part.stored_bytes,
            blake3: String::new(),
        })
    }
}

/// Returns the second line of a manifest.
fn seal(line: &[u8]) -> String {
    format!("\n{{\"blake3\":\"{}\"}}\n", blake3::hash(line))
}

const VERSION: u32 = 1;

#[cfg(test)]
mod tests {
    use shoal_protocol::client::{KeyspaceLayout, KeyspaceSpec, QuorumMode};
    use shoal_protocol::id::{KeyspaceId, ReplicationClass};
    use shoal_protocol::object::Conflict;

    use super::*;

    fn info(name: &str) -> KeyspaceInfo {
        let spec = KeyspaceSpec {
            class: ReplicationClass { n: 3, r: 0, w: 2 },
            layout: KeyspaceLayout::Key,
            conflict: Conflict::Lww,
            quorum: QuorumMode::Sloppy,
            ttl_s: Some(60),
            ttl_max_s: None,
            no_dictionary: false,
        };
        KeyspaceInfo { id: KeyspaceId(7), name: KeyspaceName::new(name).unwrap(), spec }
    }

    fn part(records: u64) -> Part {
        Part { records, ..Part::default() }
    }

    #[test]
    fn a_backup_is_complete_after_the_last_file_of_every_keyspace() {
        let mut manifest = Manifest::new(&[info("a"), info("b")], WallTime(1));
        let next = |manifest: &Manifest| {
            manifest.next().map(|(saved, next)| (saved.file(saved.parts.len()), next.cursor.clone()))
        };
        assert_eq!(next(&manifest), Some(("a.0001.ndjson.gz".into(), None)));
        manifest.add(part(1), Some("here".into()), WallTime(2));
        assert_eq!(next(&manifest), Some(("a.0002.ndjson.gz".into(), Some("here".into()))));
        manifest.add(part(2), None, WallTime(3));
        assert_eq!(next(&manifest), Some(("b.0001.ndjson.gz".into(), None)));
        manifest.add(part(0), None, WallTime(4));
        assert_eq!(next(&manifest), None);
        assert_eq!((manifest.ended_at(), manifest.keyspaces()[0].total().records), (WallTime(4), 3));
        assert!(Manifest::new(&[], WallTime(1)).next().is_none(), "a backup without keyspaces is complete");
    }

    #[test]
    fn a_manifest_survives_encoding_and_every_changed_byte_is_detected() {
        let mut manifest = Manifest::new(&[info("a")], WallTime(1));
        manifest.add(part(1), Some("here".into()), WallTime(2));
        let bytes = manifest.encode().unwrap();
        assert_eq!(Manifest::decode(&bytes), Ok(manifest.clone()));
        assert_eq!(KeyspaceInfo { spec: manifest.keyspaces()[0].settings.into(), ..info("a") }, info("a"));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(Manifest::decode(&damaged), Err(Unreadable::Damaged), "byte {at}");
            assert_eq!(Manifest::decode(&bytes[..at]), Err(Unreadable::Damaged), "{at} bytes");
        }
        let newer = Manifest { shoal_backup: 2, ..manifest }.encode().unwrap();
        assert_eq!(Manifest::decode(&newer), Err(Unreadable::Newer { version: 2 }));
    }
}
