//! Measures the write-ahead log of a store without the rest of the node. Each group has one record
//! for each writer, and is appended and synced as a whole.

use shoal_protocol::address::Place;
use shoal_protocol::id::{KeyspaceId, Lsn, Partition, ReplicationClass};
use shoal_server::os::disk::DirectoryDisk;
use shoal_storage::engine::Disk;
use shoal_storage::engine::wal::{Wal, WalOptions};
use shoal_storage::{RowKey, WalRecord};
use tempfile::TempDir;

use super::{Outcome, VALUE_BYTES};

pub(super) struct Syncing {
    wal: Wal<<DirectoryDisk as Disk>::WalFile>,
    last: u64,
    released: u64,
    disk: DirectoryDisk,
    _directory: TempDir,
}

impl Syncing {
    pub(super) fn open() -> Outcome<Self> {
        let directory = tempfile::tempdir()?;
        let disk = DirectoryDisk::open(directory.path())?;
        let (wal, _) = Wal::open(&disk, 1, Lsn(0), WalOptions::default(), &mut |_| {})?;
        Ok(Self { wal, last: 0, released: 0, disk, _directory: directory })
    }

    /// Writes `count` records by `at_once` writers. Each writer waits for the sync of its record
    /// before it writes the next one.
    pub(super) fn run(&mut self, at_once: u64, count: u64) -> Outcome<()> {
        let place =
            Place { keyspace: KeyspaceId(1), collection: "".into(), key: "key-00000000".into() };
        let key =
            RowKey::new(Partition { class: ReplicationClass::new(3, 0, 0), index: 0 }, &place);
        let end = self.last + count;
        while self.last < end {
            let group = self.last + 1..=end.min(self.last + at_once);
            self.last = *group.end();
            let record = |lsn| WalRecord {
                lsn: Lsn(lsn),
                key: key.clone(),
                delta: vec![0; VALUE_BYTES].into(),
                heals: false,
                index_bytes: 0,
            };
            self.wal.append(&self.disk, &group.map(record).collect::<Vec<_>>())?;
            if self.wal.position() - self.released >= WalOptions::default().segment_bytes {
                self.released = self.wal.position();
                self.wal.release(&self.disk, Lsn(self.last))?;
            }
        }
        Ok(())
    }
}
