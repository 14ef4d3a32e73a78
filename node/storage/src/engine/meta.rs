//! The meta file: the store's identity, its leases, and named blobs such as the cluster metadata.
//!
//! Shape: one table, name -> sealed value. `identity` = format (4), store id (8), node (8), cluster
//! (8, 0 = not known yet);
//! `leases` = incarnation (8), lsns end (8); `wal` = an epoch that the write-ahead log has reached
//! (8); `blob/NAME` = bytes; `files` = the rows files (`FileList`). Big-endian.
//! Invariant: commits have two phases. If the last commit here were lost, an lsn could be used
//! twice, and a flipped bit was seen to roll back one-phase commits silently
//! (docs/design/storage.md#checksums).

use std::collections::BTreeMap;

use bytes::Bytes;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use shoal_protocol::id::{Actor, ClusterId, NodeId};

use crate::effect::StoreFailure;
use crate::lease::StoreLeases;
use crate::row::{SealedKind, seal, unseal};

use super::failed;
use super::rows::FileList;

const META: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("meta");
const IDENTITY: &str = "identity";
const LEASES: &str = "leases";
const WAL: &str = "wal";
const FILES: &str = "files";
const BLOB: &str = "blob/";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StoreIdentity {
    pub(super) format: u32,
    /// Drawn when the store was created; each rows file contains it, too.
    pub(super) store_id: u64,
    pub(super) node: NodeId,
    pub(super) cluster: Option<ClusterId>,
}

/// The content of the meta file.
#[derive(Debug)]
pub(super) struct MetaContent {
    pub(super) identity: StoreIdentity,
    pub(super) leases: StoreLeases,
    /// The WAL had a segment of this epoch, so a WAL that ends earlier has lost files. 0 before the
    /// first record.
    pub(super) wal_epoch: u64,
    pub(super) files: FileList,
    pub(super) blobs: BTreeMap<String, Bytes>,
}

/// The open meta file.
#[derive(Debug)]
pub(super) struct Meta {
    database: Database,
}

impl Meta {
    pub(super) fn new(database: Database) -> Self {
        Self { database }
    }

    /// Writes the initial content.
    pub(super) fn begin(
        &self,
        identity: StoreIdentity,
        leases: StoreLeases,
    ) -> Result<(), StoreFailure> {
        self.put(&[(IDENTITY, &encode_identity(identity)), (LEASES, &encode_leases(leases))])
    }

    pub(super) fn put_identity(&self, identity: StoreIdentity) -> Result<(), StoreFailure> {
        self.put(&[(IDENTITY, &encode_identity(identity))])
    }

    pub(super) fn put_leases(
        &self,
        leases: StoreLeases,
        wal_epoch: u64,
    ) -> Result<(), StoreFailure> {
        self.put(&[(LEASES, &encode_leases(leases)), (WAL, &wal_epoch.to_be_bytes())])
    }

    pub(super) fn put_files(&self, files: &FileList) -> Result<(), StoreFailure> {
        self.put(&[(FILES, &files.encode())])
    }

    pub(super) fn put_blob(&self, name: &str, bytes: &[u8]) -> Result<(), StoreFailure> {
        self.put(&[(&format!("{BLOB}{name}"), bytes)])
    }

    /// Reads only the identity. It names the format, on which all other entries depend.
    pub(super) fn identity(&self) -> Result<StoreIdentity, StoreFailure> {
        let transaction = self.database.begin_read().map_err(failed)?;
        let table = transaction.open_table(META).map_err(failed)?;
        let value = table.get(IDENTITY).map_err(failed)?;
        let body = value
            .as_ref()
            .and_then(|value| unseal(SealedKind::Meta, IDENTITY.as_bytes(), value.value()));
        body.and_then(decode_identity).ok_or_else(|| damaged(IDENTITY))
    }

    /// Reads and checks everything.
    pub(super) fn read(&self) -> Result<MetaContent, StoreFailure> {
        let transaction = self.database.begin_read().map_err(failed)?;
        let table = transaction.open_table(META).map_err(failed)?;
        let mut identity = None;
        let mut leases = None;
        let mut wal_epoch = 0;
        let mut files = FileList::default();
        let mut blobs = BTreeMap::new();
        for item in table.iter().map_err(failed)? {
            let (name, value) = item.map_err(failed)?;
            let name = name.value();
            let body = unseal(SealedKind::Meta, name.as_bytes(), value.value())
                .ok_or_else(|| damaged(name))?;
            match name {
                IDENTITY => identity = decode_identity(body),
                LEASES => leases = decode_leases(body),
                WAL => [wal_epoch] = numbers(body).ok_or_else(|| damaged(WAL))?,
                FILES => files = FileList::decode(body).ok_or_else(|| damaged(FILES))?,
                other => {
                    let blob = other.strip_prefix(BLOB).ok_or_else(|| damaged(other))?;
                    blobs.insert(blob.into(), Bytes::copy_from_slice(body));
                }
            }
        }
        let identity = identity.ok_or_else(|| damaged(IDENTITY))?;
        let leases = leases.ok_or_else(|| damaged(LEASES))?;
        Ok(MetaContent { identity, leases, wal_epoch, files, blobs })
    }

    fn put(&self, values: &[(&str, &[u8])]) -> Result<(), StoreFailure> {
        let mut transaction = self.database.begin_write().map_err(failed)?;
        transaction.set_two_phase_commit(true);
        {
            let mut table = transaction.open_table(META).map_err(failed)?;
            for (name, body) in values {
                table
                    .insert(*name, seal(SealedKind::Meta, name.as_bytes(), &[body]).as_slice())
                    .map_err(failed)?;
            }
        }
        transaction.commit().map_err(failed)
    }
}

fn damaged(name: &str) -> StoreFailure {
    StoreFailure::Damaged { reason: format!("the entry `{name}` of the meta file is unreadable") }
}

fn encode_identity(identity: StoreIdentity) -> Vec<u8> {
    let mut body = identity.format.to_be_bytes().to_vec();
    let cluster = identity.cluster.map_or(0, |cluster| cluster.0);
    for number in [identity.store_id, identity.node.0, cluster] {
        body.extend_from_slice(&number.to_be_bytes());
    }
    body
}

/// Decodes the identity. If this version does not read its format, only the number is read.
fn decode_identity(body: &[u8]) -> Option<StoreIdentity> {
    let (format, rest) = body.split_first_chunk::<4>()?;
    let format = u32::from_be_bytes(*format);
    if !super::open::is_readable(format) {
        return Some(StoreIdentity { format, store_id: 0, node: NodeId(0), cluster: None });
    }
    let [store_id, node, cluster] = numbers(rest)?;
    let cluster = (cluster != 0).then_some(ClusterId(cluster));
    Some(StoreIdentity { format, store_id, node: NodeId(node), cluster })
}

fn encode_leases(leases: StoreLeases) -> Vec<u8> {
    [leases.incarnation.0, leases.lsns_end].iter().flat_map(|number| number.to_be_bytes()).collect()
}

fn decode_leases(body: &[u8]) -> Option<StoreLeases> {
    let [incarnation, lsns_end] = numbers(body)?;
    Some(StoreLeases { incarnation: Actor(incarnation), lsns_end })
}

fn numbers<const COUNT: usize>(body: &[u8]) -> Option<[u64; COUNT]> {
    let (chunks, rest) = body.as_chunks::<8>();
    let numbers: Vec<u64> = chunks.iter().map(|chunk| u64::from_be_bytes(*chunk)).collect();
    rest.is_empty().then_some(())?;
    numbers.try_into().ok()
}
