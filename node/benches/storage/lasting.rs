//! Long-term costs: loading, overwriting, restarting, memory.
//!
//! Shape: one store is loaded in row order, bypassing the WAL, another by random puts until all
//! data is in the rows. The first is overwritten in random order, killed with an empty and then
//! with a full WAL, and reopened each time. Then it grows to twice the number of keys, and a
//! separate process measures the memory use before and after. Units: as named.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use shoal_storage::WriteVolume;

use crate::child::Child;
use crate::closed_loop::{End, Measured, System, puts};
use crate::counted_disk::WrittenBytes;
use crate::keys::Keys;
use crate::meter::Usage;
use crate::rounds::per_second;
use crate::shoal::{Memory, ShoalStore};
use crate::{Options, Outcome, disk};

/// The measurements of all parts.
pub(crate) struct Lasting {
    pub(crate) keys: usize,
    pub(crate) pair_bytes: u64,
    pub(crate) load: Load,
    pub(crate) overwrites: Overwrites,
    pub(crate) restart: Restart,
    pub(crate) memory: MemoryGrowth,
}

/// Loading every key into an empty store.
pub(crate) struct Load {
    /// Keys per second, in row order and bypassing the WAL.
    pub(crate) sorted_per_second: f64,
    pub(crate) sorted_written: WrittenBytes,
    /// Keys per second with puts in random order, until all are in the rows.
    pub(crate) random_per_second: f64,
    pub(crate) random_written: WrittenBytes,
    /// Size of the rows file.
    pub(crate) sorted_file_bytes: u64,
    pub(crate) random_file_bytes: u64,
}

/// Overwriting every key several times.
pub(crate) struct Overwrites {
    pub(crate) times: usize,
    pub(crate) measured: Measured,
    /// Includes the flush at the end.
    pub(crate) written: WrittenBytes,
    pub(crate) flushed: WriteVolume,
    pub(crate) file_bytes: u64,
    /// Disk space of the file, without the holes that redb leaves at its end.
    pub(crate) allocated_bytes: u64,
}

/// Opening a store after a kill.
pub(crate) struct Restart {
    pub(crate) wal_records: usize,
    /// With all records already in the rows.
    pub(crate) empty: Opening,
    pub(crate) full: Opening,
}

/// The duration of a start.
pub(crate) struct Opening {
    /// Time until the store responded.
    pub(crate) open: Duration,
    /// Time until the first put was durable, from the same start.
    pub(crate) first_put: Duration,
    /// CPU time until the store responded.
    pub(crate) cpu: Duration,
}

/// Memory use of a process that has read and written everywhere.
pub(crate) struct MemoryGrowth {
    pub(crate) memory: Memory,
    pub(crate) before_bytes: u64,
    pub(crate) after_bytes: u64,
}

pub(crate) fn run(directory: &Path, options: &Options) -> Outcome<Lasting> {
    let path = directory.join("lasting");
    let mut keys = Keys::new(options.keys, options.value_bytes, 0);
    let load = load(directory, &path, &mut keys, options)?;
    println!(
        "loaded: {:.0} keys/s sorted, {:.0} by random puts",
        load.sorted_per_second, load.random_per_second
    );
    let overwrites = overwrite(&path, &mut keys, options)?;
    println!(
        "overwritten: {:.0}/s",
        per_second(overwrites.measured.count, overwrites.measured.time)
    );
    let restart = restart(&path, options)?;
    println!(
        "restarted: {:?} with nothing to replay, {:?} with",
        restart.empty.open, restart.full.open
    );
    let memory = grow(&path, options)?;
    Ok(Lasting {
        keys: options.keys,
        pair_bytes: keys.pair_bytes(),
        load,
        overwrites,
        restart,
        memory,
    })
}

fn load(directory: &Path, path: &Path, keys: &mut Keys, options: &Options) -> Outcome<Load> {
    let order = keys.in_row_order(0);
    let mut store = ShoalStore::open(&disk(path)?, Memory::of_a_node())?;
    let before = store.written();
    let start = Instant::now();
    store.load(keys, &order)?;
    let sorted_time = start.elapsed();
    let sorted_written = store.written().since(before);
    drop(store);

    let random_path = directory.join("random");
    let mut random_keys = Keys::new(options.keys, options.value_bytes, 0);
    let mut order = random_keys.shuffled().into_iter();
    let mut store = ShoalStore::open(&disk(&random_path)?, Memory::of_a_node())?;
    let before = store.written();
    let start = Instant::now();
    puts(&mut store, BUSY_WRITERS, End::Count(options.keys as u64), || {
        Some(random_keys.put(order.next()?))
    })?;
    store.flush()?;
    let random_time = start.elapsed();
    let load = Load {
        sorted_per_second: per_second(options.keys as u64, sorted_time),
        sorted_written,
        random_per_second: per_second(options.keys as u64, random_time),
        random_written: store.written().since(before),
        sorted_file_bytes: rows_bytes(path)?,
        random_file_bytes: rows_bytes(&random_path)?,
    };
    drop(store);
    fs::remove_dir_all(random_path)?;
    Ok(load)
}

fn overwrite(path: &Path, keys: &mut Keys, options: &Options) -> Outcome<Overwrites> {
    let mut store = ShoalStore::open(&disk(path)?, Memory::of_a_node())?;
    let before = store.written();
    let count = options.keys * options.overwrites;
    let mut order = Vec::new();
    let measured = puts(&mut store, BUSY_WRITERS, End::Count(count as u64), || {
        let index = match order.pop() {
            Some(index) => index,
            None => {
                order = keys.shuffled();
                order.pop()?
            }
        };
        Some(keys.put(index))
    })?;
    store.flush()?;
    let written = store.written().since(before);
    let flushed = store.flushed;
    drop(store);
    let file_bytes = rows_bytes(path)?;
    let allocated_bytes = allocated_bytes(path)?;
    Ok(Overwrites {
        times: options.overwrites,
        measured,
        written,
        flushed,
        file_bytes,
        allocated_bytes,
    })
}

fn restart(path: &Path, options: &Options) -> Outcome<Restart> {
    let of = |generation, wal_records| Options { generation, wal_records, ..options.clone() };
    Child::start("write", path, &of(1, 0))?.kill()?;
    let empty = open(path, &of(2, 0))?;
    Child::start("write", path, &of(3, options.wal_records))?.kill()?;
    let full = open(path, &of(4, 0))?;
    Ok(Restart { wal_records: options.wal_records, empty, full })
}

/// Opens a store after a kill, puts once, and flushes the WAL.
fn open(path: &Path, options: &Options) -> Outcome<Opening> {
    let mut keys = Keys::new(options.keys, options.value_bytes, options.generation);
    let usage = Usage::now();
    let start = Instant::now();
    let mut store = ShoalStore::open(&disk(path)?, Memory::of_a_node())?;
    let open = start.elapsed();
    let cpu = Duration::from_nanos(Usage::now().since(usage).cpu_ns);
    let sequence = store.put(keys.random_put()?)?.sequence;
    store.submit();
    while store.durable(None)? < sequence {
        store.submit();
    }
    let first_put = start.elapsed();
    store.flush()?;
    Ok(Opening { open, first_put, cpu })
}

fn grow(path: &Path, options: &Options) -> Outcome<MemoryGrowth> {
    let once = Options { generation: 5, ..options.clone() };
    let twice = Options { keys: options.keys * 2, generation: 7, ..options.clone() };
    let before_bytes = Child::start("touch", path, &once)?.resident_bytes()?;
    let mut keys = Keys::new(twice.keys, options.value_bytes, 6);
    let order = keys.in_row_order(options.keys);
    let mut store = ShoalStore::open(&disk(path)?, Memory::of_a_node())?;
    store.load(&mut keys, &order)?;
    drop(store);
    let after_bytes = Child::start("touch", path, &twice)?.resident_bytes()?;
    Ok(MemoryGrowth { memory: crate::child::TOUCH_MEMORY, before_bytes, after_bytes })
}

fn rows_bytes(path: &Path) -> Outcome<u64> {
    Ok(fs::metadata(path.join("rows.redb"))?.len())
}

fn allocated_bytes(path: &Path) -> Outcome<u64> {
    Ok(fs::metadata(path.join("rows.redb"))?.blocks() * STAT_BLOCK_BYTES)
}

/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;
const BUSY_WRITERS: usize = 256;
