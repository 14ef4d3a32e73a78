//! Inspection of a store that is not running.
//!
//! Shape: `inspect` counts the content. `verify` reads every row, range and WAL record and checks
//! it. `export` lists the objects of a keyspace. None changes what the next start finds, except
//! that a file that was not closed properly is repaired, as the next start would do.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::id::{ClusterId, KeyspaceId, NodeId, Partition};
use shoal_protocol::object::Object;

use super::disk::{Disk, WalMode};
use super::meta::{Meta, MetaContent};
use super::open::{
    Doubt, META_FILE, OpenError, OpenOptions, WAL_FILES, damaged, exists, in_file, open_meta,
};
pub use super::rows::packed;
use super::rows::{RowsFiles, Snapshots};
use super::wal::{self, Damage, SegmentInfo};
use crate::effect::{ScanId, ScanRequest};
use crate::hint::{HintKey, is_hint_partition, keyspace_of};
use crate::key::{Extent, RowKey, RowRange, successor};
use crate::lease::StoreLeases;
use crate::progress::RowsAt;
use crate::rowset::VerifyReport;

/// A stopped store, opened for inspection.
#[derive(Debug)]
pub struct StoppedStore<'a, D: Disk> {
    disk: &'a D,
    rows: Snapshots,
    at: RowsAt,
    /// Content of the meta file.
    pub identity: IdentityReport,
    /// Named blobs: the cluster metadata and other data of the node.
    pub blobs: BTreeMap<String, Bytes>,
}

#[derive(Clone, Copy, Debug)]
pub struct IdentityReport {
    /// Version of the data directory's format.
    pub format: u32,
    /// Id that the store's files have in common.
    pub store_id: u64,
    pub node: NodeId,
    pub cluster: Option<ClusterId>,
    /// Incarnation and end of the lsns.
    pub leases: StoreLeases,
}

/// Content of a store, in numbers.
#[derive(Clone, Debug)]
pub struct Inspection {
    /// All files, by name.
    pub files: Vec<FileSize>,
    /// How the WAL would be written on this system.
    pub wal_mode: WalMode,
    pub segments: Vec<SegmentInfo>,
    /// WAL records that are not in the rows.
    pub wal_records_count: u64,
    pub at: RowsAt,
    /// Bytes of the keys and objects, before and after compression.
    pub plain_bytes: u64,
    pub stored_bytes: u64,
    /// Pieces of large values.
    pub pieces_count: u64,
    /// Compression dictionaries.
    pub dictionaries_count: u64,
    /// Partitions that have rows.
    pub partitions_count: u64,
    /// Rows, including those of deleted objects.
    pub rows_count: u64,
    /// Hints: writes kept for other nodes.
    pub hints_count: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileSize {
    pub name: String,
    /// The length of the file.
    pub bytes: u64,
    /// The space that it takes on the disk.
    pub allocated_bytes: u64,
}

/// Result of verifying a store.
#[derive(Clone, Debug, Default)]
pub struct Verification {
    /// Result for rows, ranges and change feeds.
    pub rows: VerifyReport,
    /// WAL records read.
    pub wal_records_count: u64,
    pub wal_damage: Vec<Damage>,
    /// WAL records that do not contain a valid object.
    pub wal_records_wrong: u64,
}

impl Verification {
    /// Returns a description of the first damage; `None` if there is none.
    #[must_use]
    pub fn first_damage(&self) -> Option<String> {
        let wal = self.wal_damage.first().map(|damage| {
            format!("{} is damaged at byte {}: {:?}", damage.segment, damage.offset, damage.what)
        });
        let record = (self.wal_records_wrong > 0)
            .then(|| "a write-ahead log record does not contain a valid object".to_owned());
        wal.or(record).or_else(|| self.rows.first_damage.clone())
    }
}

impl<'a, D: Disk> StoppedStore<'a, D> {
    /// Opens the store on `disk`.
    ///
    /// # Errors
    /// See `OpenError`. `Damaged` also if there is no store.
    pub fn open(disk: &'a D) -> Result<Self, OpenError> {
        Self::open_checked(disk, Doubt::Nothing)
    }

    /// Has redb check every page of the rows files, also those of its own tables, which `verify`
    /// does not read.
    ///
    /// # Errors
    /// As for `open`. `Damaged` names the first file that fails.
    pub fn check_pages(disk: &'a D) -> Result<(), OpenError> {
        Self::open_checked(disk, Doubt::Pages).map(drop)
    }

    fn open_checked(disk: &'a D, doubt: Doubt) -> Result<Self, OpenError> {
        let (meta, MetaContent { identity, leases, files, blobs, .. }) = read_meta(disk)?;
        let super::meta::StoreIdentity { format, store_id, node, cluster } = identity;
        // Only the size of the cache matters, because no row is written.
        let options = OpenOptions {
            node,
            cluster,
            incarnation: leases.incarnation,
            cache_bytes: CACHE_BYTES,
            wal: wal::WalOptions::default(),
            reserve_bytes: 0,
            compaction_bytes_min: 0,
            file_bytes_max: 0,
            fanout: crate::tree::Fanout::default(),
            doubt,
            feed_bytes_min: 0,
        };
        let files = RowsFiles::open(disk, &options, Arc::new(meta), store_id, files)?;
        let rows = files.reader().snapshots().map_err(OpenError::Disk)?;
        let at = files.at();
        Ok(Self {
            disk,
            rows,
            at,
            identity: IdentityReport { format, store_id, node, cluster, leases },
            blobs,
        })
    }

    /// Counts the content.
    ///
    /// # Errors
    /// A file is damaged, or the disk failed.
    pub fn inspect(&self) -> Result<Inspection, OpenError> {
        let names = self.disk.list().map_err(|error| OpenError::Disk(error.into()))?;
        let bytes = |name: String| {
            let bytes = self.disk.len(&name)?;
            Ok(FileSize { allocated_bytes: self.disk.allocated_bytes(&name)?, name, bytes })
        };
        let mut files = names.into_iter().map(bytes).collect::<std::io::Result<Vec<_>>>();
        if let Ok(files) = &mut files {
            files.sort();
        }

        let (segments, replayed) = in_file(WAL_FILES, || {
            wal::inspect(self.disk, self.identity.store_id, self.at.replay_from, &mut |_| {})
        })?;
        let mut inspection = Inspection {
            files: files.map_err(|error| OpenError::Disk(error.into()))?,
            wal_mode: self.disk.wal_mode(),
            segments,
            wal_records_count: replayed.records_count,
            at: self.at,
            plain_bytes: 0,
            stored_bytes: 0,
            pieces_count: 0,
            dictionaries_count: 0,
            partitions_count: 0,
            rows_count: 0,
            hints_count: 0,
        };

        for (partition, file) in self.partitions()? {
            let root = in_file(&file, || self.rows.of(partition).root(partition))?.range;
            if is_hint_partition(partition) {
                inspection.hints_count += root.rows_count;
                continue;
            }
            inspection.partitions_count += u64::from(root.rows_count > 0);
            inspection.rows_count += root.rows_count;
        }
        for (file, snapshot) in self.rows.iter() {
            in_file(&file, || snapshot.inspect_objects(&mut inspection))?;
        }
        Ok(inspection)
    }

    /// Reads and checks everything. Calls `each` after every partition, with the total number of
    /// partitions.
    ///
    /// # Errors
    /// A file is too damaged to be read to its end, or the disk failed.
    pub fn verify(
        &self,
        each: &mut dyn FnMut(Partition, usize),
    ) -> Result<Verification, OpenError> {
        let mut found = Verification::default();
        let (_, replayed) = in_file(WAL_FILES, || {
            wal::inspect(self.disk, self.identity.store_id, self.at.replay_from, &mut |record| {
                found.wal_records_wrong += u64::from(Object::decode(&record.delta).is_err());
            })
        })?;
        found.wal_records_count = replayed.records_count;
        found.wal_damage = replayed.damage;
        let partitions = self.partitions()?;
        for (partition, file) in &partitions {
            in_file(file, || self.rows.of(*partition).verify(*partition, &mut found.rows))?;
            each(*partition, partitions.len());
        }
        Ok(found)
    }

    /// Passes each row and each hint of a keyspace to `each`, joined with its records in the WAL.
    /// Returns whether all could be read; false also after a `Break`. A damaged page hides the rest
    /// of its partition.
    ///
    /// # Errors
    /// A file is too damaged to be read to its end, or the disk failed.
    pub fn export(
        &self,
        keyspace: KeyspaceId,
        each: &mut dyn FnMut(Place, Object) -> ControlFlow<()>,
    ) -> Result<bool, OpenError> {
        // First collect the deltas that are only in the WAL.
        let mut logged = BTreeMap::<RowKey, Object>::new();
        let mut is_whole = true;
        let (_, replayed) = in_file(WAL_FILES, || {
            wal::inspect(self.disk, self.identity.store_id, self.at.replay_from, &mut |record| {
                if keyspace_of(&record.key) == keyspace {
                    let delta = Object::decode(&record.delta);
                    is_whole &= delta.is_ok();
                    logged.entry(record.key).or_default().merge_into(&delta.unwrap_or_default());
                }
            })
        })?;
        let mut emit = |key: &RowKey, object: Object| {
            let hinted =
                is_hint_partition(key.partition()).then(|| HintKey::place_of(key)).flatten();
            each(hinted.unwrap_or_else(|| key.place()), object).is_continue()
        };

        // Then scan the rows page by page, and merge each with its deltas.
        for (partition, file) in self.partitions()? {
            let prefix =
                Extent { partition, keyspace: (!is_hint_partition(partition)).then_some(keyspace) }
                    .prefix();
            let to = successor(prefix.clone())
                .map_or(Bound::Unbounded, |end| Bound::Excluded(Bytes::from(end)));
            let mut next = Some(Bound::Included(Bytes::from(prefix)));
            while let Some(from) = next {
                let range = RowRange {
                    keyspace,
                    from,
                    to: to.clone(),
                    key_prefix: Bytes::new(),
                    subtree: None,
                };
                let request = ScanRequest {
                    id: ScanId(0),
                    range,
                    reverse: false,
                    rows_max: PAGE_ROWS,
                    bytes_max: PAGE_BYTES,
                };
                let page = match in_file(&file, || self.rows.of(partition).scan(&request)) {
                    Err(OpenError::Damaged { .. }) => {
                        is_whole = false;
                        break;
                    }
                    page => page?,
                };
                let last = page.rows.last().filter(|_| !page.finished);
                next = last.map(|row| Bound::Excluded(Bytes::copy_from_slice(row.key.as_bytes())));
                is_whole &= page.suspect.is_none();

                for row in page.rows.iter().filter(|row| keyspace_of(&row.key) == keyspace) {
                    let stored = row
                        .object
                        .as_ref()
                        .and_then(|(bytes, _)| Object::decode_shared(bytes).ok());
                    is_whole &= stored.is_some() && !row.damaged;
                    let mut object = stored.unwrap_or_default();
                    if let Some(delta) = logged.remove(&row.key) {
                        object.merge_into(&delta);
                    }
                    if !emit(&row.key, object) {
                        return Ok(false);
                    }
                }
            }
        }

        // The remaining keys were never flushed.
        Ok(logged.into_iter().all(|(key, object)| emit(&key, object))
            && is_whole
            && replayed.damage.is_empty())
    }

    /// Returns the partitions, each with the name of its file.
    fn partitions(&self) -> Result<Vec<(Partition, String)>, OpenError> {
        let mut found = Vec::new();
        for (file, snapshot) in self.rows.iter() {
            found.extend(
                in_file(&file, || snapshot.partitions())?
                    .into_iter()
                    .map(|one| (one, file.clone())),
            );
        }
        Ok(found)
    }
}

fn read_meta(disk: &impl Disk) -> Result<(Meta, MetaContent), OpenError> {
    if !exists(disk, META_FILE)? {
        let reason =
            "the file is missing: this is not a data directory, or its creation was interrupted";
        return Err(damaged(META_FILE, reason));
    }
    let meta = open_meta(disk, CACHE_BYTES)?;
    let content = in_file(META_FILE, || meta.read())?;
    if !super::open::is_readable(content.identity.format) {
        return Err(OpenError::OtherFormat { found: content.identity.format });
    }
    Ok((meta, content))
}

const PAGE_ROWS: usize = 1_024;
const PAGE_BYTES: usize = 4 << 20;
const CACHE_BYTES: usize = 64 << 20;
