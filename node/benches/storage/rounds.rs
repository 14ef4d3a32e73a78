//! The alternating run: puts and reads of all systems in turn.
//!
//! Shape: four systems hold the same keys: the WAL alone, redb alone, Shoal with a node's memory,
//! and Shoal with a quarter of the data's size. Each measurement begins and ends without background
//! work. Later flushes, and the bytes and CPU time of the rows, count for the whole run (`Totals`).
//! Units: as in `closed_loop`.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use shoal_storage::WriteVolume;

use crate::closed_loop::{End, Measured, System, key_making, puts};
use crate::counted_disk::WrittenBytes;
use crate::group_commit::{GroupCommit, RedbAlone, raw_wal};
use crate::keys::Keys;
use crate::meter::Usage;
use crate::shoal::{Memory, Reads, ShoalStore};
use crate::{Options, Outcome, disk};

/// A measured system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SystemKind {
    /// The WAL alone.
    RawWal,
    /// redb alone.
    Redb,
    /// Shoal with a node's memory.
    Shoal,
    /// Shoal with a quarter of the data's size.
    ShoalSmall,
}

/// The measurements of the run.
pub(crate) struct Rounds {
    /// Measurements by system and number of writers, in the order of the rounds.
    pub(crate) puts: BTreeMap<(SystemKind, usize), Vec<Measured>>,
    pub(crate) reads: BTreeMap<SystemKind, Vec<Reads>>,
    pub(crate) totals: BTreeMap<SystemKind, Totals>,
    /// The cost of creating one put, without any system.
    pub(crate) key_making: Usage,
    /// Size of one key and value for a user.
    pub(crate) pair_bytes: u64,
    pub(crate) readers: usize,
}

/// The sum of all measurements of one system, including the flush at the end.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) puts: u64,
    pub(crate) rows_cpu_ns: u64,
    pub(crate) written: WrittenBytes,
    /// Bytes that flushes wrote, before redb turns them into pages.
    pub(crate) flushed: WriteVolume,
}

struct Systems {
    raw_wal: (GroupCommit, Keys),
    redb: (RedbAlone, Keys),
    shoal: (ShoalStore, Keys),
    small: (ShoalStore, Keys),
}

pub(crate) fn run(directory: &Path, options: &Options) -> Outcome<Rounds> {
    let mut systems = Systems::load(directory, options)?;
    let mut rounds = Rounds {
        puts: BTreeMap::new(),
        reads: BTreeMap::new(),
        totals: BTreeMap::new(),
        key_making: key_making(&mut systems.raw_wal.1)?,
        pair_bytes: systems.shoal.1.pair_bytes(),
        readers: options.readers,
    };
    for kind in ALL {
        // The warm-up creates and fills the first segment of each WAL.
        let (system, keys) = systems.select(kind);
        puts(system, WARM_UP_WRITERS, End::Count(WARM_UP_COUNT), || Some(keys.random_put()))?;
    }

    let time = Duration::from_secs_f64(options.seconds);
    for round in 0..options.rounds {
        for writers in &options.writers {
            for run in 0..ALL.len() {
                // The system after redb competes with redb's unfinished disk writes, so the order
                // changes in each round.
                let kind = ALL[(run + round) % ALL.len()];
                let (system, keys) = systems.select(kind);
                let measured =
                    puts(system, *writers, End::After(time), || Some(keys.random_put()))?;
                rounds.note(kind, *writers, measured);
            }
        }
        for kind in [SystemKind::Redb, SystemKind::Shoal, SystemKind::ShoalSmall] {
            let reads = systems.reads(kind, options.readers, time)?;
            println!(
                "round {} reads {}: {:.0}/s",
                round + 1,
                kind.name(),
                per_second(reads.count, reads.time)
            );
            rounds.reads.entry(kind).or_default().push(reads);
        }
    }

    for (kind, (store, _)) in
        [(SystemKind::Shoal, &mut systems.shoal), (SystemKind::ShoalSmall, &mut systems.small)]
    {
        let usage = Usage::now();
        let written = store.written();
        store.flush()?;
        let totals = rounds.totals.entry(kind).or_default();
        totals.rows_cpu_ns += Usage::now().since(usage).rows_cpu_ns;
        totals.written.add(store.written().since(written));
        totals.flushed = store.flushed;
    }
    Ok(rounds)
}

impl SystemKind {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::RawWal => "WAL alone",
            Self::Redb => "redb alone",
            Self::Shoal => "shoal",
            Self::ShoalSmall => "shoal, data = 4 x memory",
        }
    }
}

impl Rounds {
    fn note(&mut self, kind: SystemKind, writers: usize, measured: Measured) {
        let runs = self.puts.entry((kind, writers)).or_default();
        println!(
            "round {} puts {writers:>3} writers {}: {:.0}/s, {:.1} us CPU, {} B written, longest {} us",
            runs.len() + 1,
            kind.name(),
            per_second(measured.count, measured.time),
            measured.usage.cpu_ns as f64 / 1e3 / measured.count.max(1) as f64,
            measured.written.all() / measured.count.max(1),
            measured.latency.max(),
        );
        let totals = self.totals.entry(kind).or_default();
        totals.puts += measured.count;
        totals.rows_cpu_ns += measured.usage.rows_cpu_ns;
        totals.written.add(measured.written);
        runs.push(measured);
    }
}

impl Systems {
    fn load(directory: &Path, options: &Options) -> Outcome<Self> {
        let new_keys = || Keys::new(options.keys, options.value_bytes, 0);
        let bytes = options.keys * usize::try_from(new_keys().pair_bytes())?;
        let node = Memory::of_a_node();

        let raw_wal = (raw_wal(&disk(&directory.join("raw-wal"))?)?, new_keys());
        let mut keys = new_keys();
        let redb = RedbAlone::load(&disk(&directory.join("redb"))?, &mut keys, node.bytes())?;
        let shoal = |name: &str, memory: Memory| -> Outcome<_> {
            let mut keys = new_keys();
            let mut store = ShoalStore::open(&disk(&directory.join(name))?, memory)?;
            let order = keys.in_row_order(0);
            store.load(&mut keys, &order)?;
            Ok((store, keys))
        };

        let small = Memory::of_bytes(bytes / 4);
        println!(
            "memory: redb alone {} MiB, shoal {} MiB, shoal small {} MiB; keys and values {} MiB",
            node.bytes() >> 20,
            node.bytes() >> 20,
            small.bytes() >> 20,
            bytes >> 20
        );
        Ok(Self {
            raw_wal,
            redb: (redb, keys),
            shoal: shoal("shoal", node)?,
            small: shoal("small", small)?,
        })
    }

    fn select(&mut self, kind: SystemKind) -> (&mut dyn System, &mut Keys) {
        match kind {
            SystemKind::RawWal => (&mut self.raw_wal.0, &mut self.raw_wal.1),
            SystemKind::Redb => (&mut self.redb.0.commits, &mut self.redb.1),
            SystemKind::Shoal => (&mut self.shoal.0, &mut self.shoal.1),
            SystemKind::ShoalSmall => (&mut self.small.0, &mut self.small.1),
        }
    }

    fn reads(&mut self, kind: SystemKind, readers: usize, time: Duration) -> Outcome<Reads> {
        let (store, keys) = match kind {
            SystemKind::RawWal => return Err("the WAL alone cannot be read".into()),
            SystemKind::Redb => return self.redb.0.reads(&mut self.redb.1, readers, time),
            SystemKind::Shoal => (&mut self.shoal.0, &mut self.shoal.1),
            SystemKind::ShoalSmall => (&mut self.small.0, &mut self.small.1),
        };
        store.reads(keys, readers, time)
    }
}

pub(crate) fn per_second(count: u64, time: Duration) -> f64 {
    count as f64 / time.as_secs_f64()
}

const ALL: [SystemKind; 4] =
    [SystemKind::RawWal, SystemKind::Redb, SystemKind::Shoal, SystemKind::ShoalSmall];
const WARM_UP_WRITERS: usize = 16;
const WARM_UP_COUNT: u64 = 1_000;
