//! A WAL and the history of the operations on it.
//!
//! `History` outlives the WAL: it knows the appended records, how many of them are synced, and
//! which are in the rows.

use crate::cluster::disk::{SimDisk, SimWalFile};
use rand_chacha::ChaCha8Rng;
use shoal_protocol::address::Place;
use shoal_protocol::id::{KeyspaceId, Lsn};
use shoal_storage::engine::Disk;
use shoal_storage::engine::wal::{Replayed, Wal, WalOptions};
use shoal_storage::{RowKey, StoreFailure, WalRecord};

use super::{below, partition};

pub const STORE_ID: u64 = 0x0123_4567_89ab_cdef;

/// Eight blocks: a header and space for a few groups.
pub const OPTIONS: WalOptions = WalOptions { segment_bytes: 8 * 4096, secret: 0 };

pub type SimWal = Wal<SimWalFile>;

/// Creates a record with `bytes` of content derived from its lsn.
pub fn record(lsn: u64, bytes: usize) -> WalRecord {
    let place = Place {
        keyspace: KeyspaceId(lsn % 3),
        collection: "rooms".into(),
        key: format!("key-{lsn}").into(),
    };
    let delta = (0..bytes).map(|index| (lsn as usize * 31 + index * 7) as u8).collect::<Vec<_>>();
    let key = RowKey::new(partition(), &place);
    WalRecord {
        lsn: Lsn(lsn),
        key,
        delta: delta.into(),
        heals: lsn.is_multiple_of(5),
        index_bytes: 0,
    }
}

/// An opened WAL, the records that it returned, and its report.
pub type Opened<F> = (Wal<F>, Vec<WalRecord>, Replayed);

pub fn open<D: Disk>(disk: &D, replay_from: u64) -> Result<Opened<D::WalFile>, StoreFailure> {
    let mut visited = Vec::new();
    let (wal, replayed) =
        Wal::open(disk, STORE_ID, Lsn(replay_from), OPTIONS, &mut |record| visited.push(record))?;
    Ok((wal, visited, replayed))
}

/// Opens a WAL that must be undamaged.
pub fn open_whole<D: Disk>(
    disk: &D,
    replay_from: u64,
    what: &str,
) -> (Wal<D::WalFile>, Vec<WalRecord>) {
    let opened =
        open(disk, replay_from).unwrap_or_else(|error| panic!("{what}: does not open: {error}"));
    let (wal, visited, replayed) = opened;
    assert_eq!(replayed.damage, [], "{what}");
    assert_eq!(replayed.records_count, visited.len() as u64, "{what}");
    (wal, visited)
}

/// The operations on a WAL, across crashes and reopenings.
#[derive(Clone, Default)]
pub struct History {
    /// The records above `replay_from`, in order.
    pub records: Vec<WalRecord>,
    /// How many of `records` are synced or were returned when the WAL was opened.
    pub synced_count: usize,
    /// The rows contain the records up to this lsn.
    pub replay_from: u64,
    pub last: u64,
    /// Number of times that the WAL was opened.
    pub openings_count: usize,
}

impl History {
    /// Opens the WAL and performs random operations until `steps` are done or the disk fails.
    pub fn work(
        &mut self,
        disk: &SimDisk,
        random: &mut ChaCha8Rng,
        steps: usize,
    ) -> Result<(), StoreFailure> {
        let mut wal = self.open(disk)?;
        for _ in 0..steps {
            match below(random, 15) {
                0 => wal = self.open(disk)?,
                1 => wal.seal(disk)?,
                2 => wal.prepare(disk)?,
                3 | 4 => wal.keep_ahead(disk)?,
                5 | 6 => self.release(disk, &mut wal, random)?,
                7 => _ = wal.shrink(disk)?,
                _ => self.append(disk, &mut wal, random)?,
            }
        }
        Ok(())
    }

    /// Opens the WAL. The returned records count as synced from then on.
    pub fn open(&mut self, disk: &SimDisk) -> Result<SimWal, StoreFailure> {
        let (wal, visited, replayed) = open(disk, self.replay_from)?;
        assert_eq!(replayed.damage, []);
        self.check(&visited, "opening");
        self.records = visited;
        self.synced_count = self.records.len();
        self.openings_count += 1;
        // A new lease skips lsns.
        self.last += 100;
        Ok(wal)
    }

    /// Checks that `visited` contains all synced records, and otherwise only a prefix of the rest.
    pub fn check(&self, visited: &[WalRecord], what: &str) {
        let synced = self.synced_count;
        let all = self.records.len();
        assert!(
            (synced..=all).contains(&visited.len()),
            "{what}: {} of {synced}..={all} records",
            visited.len()
        );
        assert!(
            visited == &self.records[..visited.len()],
            "{what}: other records than were appended"
        );
    }

    fn append(
        &mut self,
        disk: &SimDisk,
        wal: &mut SimWal,
        random: &mut ChaCha8Rng,
    ) -> Result<(), StoreFailure> {
        let records: Vec<_> = (0..=below(random, 4))
            .map(|_| {
                self.last += 1 + below(random, 3);
                let bytes = match below(random, 40) {
                    0 => 40_000, // larger than a segment
                    1..10 => 3_000 + below(random, 6_000),
                    _ => below(random, 300),
                };
                record(self.last, usize::try_from(bytes).unwrap())
            })
            .collect();
        self.records.extend(records.iter().cloned());
        wal.append(disk, &records)?;
        self.synced_count = self.records.len();
        Ok(())
    }

    /// Moves some of the records into the rows.
    fn release(
        &mut self,
        disk: &SimDisk,
        wal: &mut SimWal,
        random: &mut ChaCha8Rng,
    ) -> Result<(), StoreFailure> {
        let count = usize::try_from(below(random, 1 + self.synced_count as u64)).unwrap();
        if let Some(last) = self.records.drain(..count).next_back() {
            self.replay_from = last.lsn.0;
        }
        self.synced_count -= count;
        wal.release(disk, Lsn(self.replay_from))
    }
}
