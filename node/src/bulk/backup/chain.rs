//! Finds the data of one backup in its chain.
//!
//! A *run* is a sequence of records of one partition, in key order. A backup saves a partition
//! either whole, or as runs of changes since its parent. So a restore needs, for each partition,
//! all runs since it was last saved whole.
//!
//! Bound: one manifest is in memory at a time, and about a hundred bytes for each run.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use shoal_protocol::address::KeyspaceName;
use shoal_protocol::time::WallTime;
use shoal_server::json::reports::KeyspaceSettings;

use super::indexes::SavedIndex;
use super::manifest::{BackupId, Part, RecordFrame, SavedKeyspace};
use super::quotas::SavedQuotas;
use super::repository::Repository;
use crate::terminal::failure::{BACKUP, DAMAGED, Failure};
use crate::terminal::output::note;
use crate::terminal::progress;

pub(super) struct Chain {
    pub(super) began_at: WallTime,
    pub(super) policy: Option<String>,
    pub(super) keyspaces: Vec<KeyspaceContent>,
    /// The addresses of the keys that the backup lacks.
    pub(super) left_out: Vec<String>,
}

pub(super) struct KeyspaceContent {
    pub(super) name: KeyspaceName,
    pub(super) settings: KeyspaceSettings,
    pub(super) indexes: Vec<SavedIndex>,
    pub(super) quotas: SavedQuotas,
    /// The oldest run of each partition.
    pub(super) bases: Vec<StoredRun>,
    /// All other runs. Those of one partition are in the order of their age, the newest first.
    pub(super) changes: Vec<StoredRun>,
    /// Uncompressed size of all runs.
    pub(super) bytes: u64,
    /// Records in all runs, including those that a later run supersedes.
    pub(super) records: u64,
    id: String,
    /// The partitions that need an earlier backup.
    open: Vec<usize>,
}

/// The frames of a run, as ranges of parts.
pub(super) type StoredRun = Vec<(Arc<Part>, Range<u64>)>;

impl Chain {
    /// Finds the runs of these keyspaces, or of all if none is named.
    pub(super) async fn read(
        repository: &Repository,
        id: &BackupId,
        names: &[KeyspaceName],
    ) -> Result<Self, Failure> {
        let mut manifest = repository.manifest(id).await?;
        if let Some(name) =
            names.iter().find(|name| !manifest.keyspaces.iter().any(|saved| saved.name == **name))
        {
            return Err(Failure::new(BACKUP, format!("backup {id} does not contain `{name}`")));
        }
        if manifest.allows_partial_transactions {
            note(format_args!("warning: backup {id} was made with --allow-partial-transactions"));
        }
        manifest.keyspaces.retain(|saved| names.is_empty() || names.contains(&saved.name));
        let mut chain = Self {
            began_at: WallTime(manifest.began_at),
            policy: manifest.policy.take(),
            keyspaces: manifest.keyspaces.iter().map(KeyspaceContent::new).collect(),
            left_out: manifest.keyspaces.iter().flat_map(SavedKeyspace::left_out).collect(),
        };

        let broken = || {
            Failure::new(
                DAMAGED,
                format!("the backups before {id} lack a partition that it builds on"),
            )
        };

        // Walk back through the parents, until each partition has a run that is whole.
        loop {
            for content in chain.keyspaces.iter_mut().filter(|content| !content.open.is_empty()) {
                content.add(manifest.keyspace(&content.id).ok_or_else(broken)?);
            }
            if chain.keyspaces.iter().all(|content| content.open.is_empty()) {
                return Ok(chain);
            }
            manifest = repository.manifest(&manifest.parent.ok_or_else(broken)?).await?;
        }
    }

    /// Reads the parts that have any of the runs, and compares them with their digests.
    pub(super) async fn verify(&self, repository: &Repository) -> Result<(), Failure> {
        let runs =
            self.keyspaces.iter().flat_map(|content| content.bases.iter().chain(&content.changes));
        let parts: BTreeSet<&Part> = runs.flatten().map(|(part, _)| &**part).collect();
        let bar = progress::bytes(Some(parts.iter().map(|part| part.stored_bytes).sum()))
            .with_message("checking");
        let verified = repository.verify(parts, &bar).await;
        bar.finish_and_clear();
        verified
    }
}

impl KeyspaceContent {
    fn new(saved: &SavedKeyspace) -> Self {
        let name = saved.name.clone();
        let id = saved.id.clone();
        let open = (0..saved.partitions.len()).collect();
        let settings = saved.settings.clone();
        let indexes = saved.indexes.clone();
        let quotas = saved.quotas.clone();
        Self {
            name,
            settings,
            indexes,
            quotas,
            bases: Vec::new(),
            changes: Vec::new(),
            bytes: 0,
            records: 0,
            id,
            open,
        }
    }

    /// Returns a digest of the runs.
    pub(super) fn digest(&self) -> String {
        let mut hasher = blake3::Hasher::new();
        for (part, range) in self.bases.iter().chain(&self.changes).flatten() {
            hasher.update(part.blake3.as_bytes()).update(&range.start.to_be_bytes());
        }
        hasher.finalize().to_string()
    }

    /// Adds the runs of the next older backup.
    fn add(&mut self, saved: &SavedKeyspace) {
        let parts: Vec<_> = saved.parts.iter().cloned().map(Arc::new).collect();
        let range_of = |frame: &RecordFrame| {
            (Arc::clone(&parts[frame.part]), frame.offset..frame.offset + frame.stored_bytes)
        };

        for partition in self.open.iter().map(|index| &saved.partitions[*index]) {
            for frame in partition.runs.iter().flatten() {
                self.bytes += frame.counts.bytes;
                self.records += frame.counts.records;
            }
            let mut runs =
                partition.runs.iter().map(|run| run.iter().map(range_of).collect::<StoredRun>());
            if partition.is_whole {
                self.bases.extend(runs.next());
            }
            self.changes.extend(runs.rev());
        }
        self.open.retain(|index| !saved.partitions[*index].is_whole);
    }
}
