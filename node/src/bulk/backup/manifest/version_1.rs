//! Reads the manifest of version 1, whose directory holds one full backup.
//!
//! Shape: the gzip files of a keyspace become one run. It is not in key order, and is never merged with another one.

use serde::Deserialize;
use serde::de::IgnoredAny;
use shoal_protocol::address::KeyspaceName;
use shoal_server::json::reports::KeyspaceSettings;

use super::{BackupId, Manifest, Part, RecordCounts, RecordFrame, Saved, SavedPartition};

#[derive(Deserialize)]
struct OldManifest {
    software: String,
    began_at: u64,
    ended_at: u64,
    keyspaces: Vec<OldKeyspace>,
    /// Only an unfinished backup has this.
    next: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct OldKeyspace {
    name: KeyspaceName,
    id: String,
    settings: KeyspaceSettings,
    parts: Vec<OldPart>,
}

#[derive(Deserialize)]
struct OldPart {
    records: u64,
    #[serde(default)]
    left_out: u16,
    bytes: u64,
    stored_bytes: u64,
    blake3: String,
}

/// Returns `None` unless the line describes a finished backup.
pub(super) fn decode(line: &[u8]) -> Option<Manifest> {
    let OldManifest { software, began_at, ended_at, keyspaces, next } = serde_json::from_slice(line).ok()?;
    next.is_none().then(|| Manifest {
        shoal_backup: 1,
        software,
        cluster: String::new(),
        id: BackupId::default(),
        parent: None,
        began_at,
        ended_at,
        policy: None,
        keyspaces: keyspaces.into_iter().map(convert).collect(),
        stored_bytes: 0,
    })
}

fn convert(OldKeyspace { name, id, settings, parts: old_parts }: OldKeyspace) -> Saved {
    let (mut parts, mut run) = (Vec::new(), Vec::new());
    let mut all = SavedPartition { is_whole: true, ..SavedPartition::default() };
    for (part, OldPart { records, left_out, bytes, stored_bytes, blake3 }) in old_parts.into_iter().enumerate() {
        parts.push(Part { path: format!("{name}.{:04}.ndjson.gz", part + 1), stored_bytes, blake3 });
        run.push(RecordFrame { part, offset: 0, stored_bytes, counts: RecordCounts { records, deleted: 0, bytes } });
        all.left_out.extend((0..left_out).map(|_| "?".to_owned()));
    }
    all.runs.push(run);
    Saved { name, id, settings, indexes: Vec::new(), quotas: [].into(), parts, partitions: vec![all] }
}
