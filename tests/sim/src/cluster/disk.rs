//! A disk in memory that can lose power, tear writes, report errors, run full and flip bits. Its
//! random choices come from a seed.
//!
//! Shape: a file has its bytes on stable storage, and the changes since its last sync. Reads see
//! both. After a crash, the stable bytes are left, and those changes that `Survival` lets survive.
//! Writes can be torn at sectors of 512 bytes, the largest unit that disks write as a whole.
//! A machine has one disk with a directory for each store. Power, free space and faults are common
//! to all of them.
//! Models: a failed sync loses the changes that it should have made durable, and later syncs do not
//! bring them back (as on Linux). `rename` and `remove` are durable when they return, because the
//! host syncs the directory. A file that was never synced may be empty after a crash.
//! Units: an operation is one write, `set_len`, sync, rename or remove. Operations are counted from
//! 1, over all files of a disk.

mod file;
mod wal_file;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_storage::engine::{Disk, FileDoubts, WalMode};

pub use self::file::SimFile;
pub use self::wal_file::SimWalFile;

/// A directory on the disk of a simulated machine. Clones share their content.
#[derive(Clone, Debug, Default)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    /// Path of the directory, before the name of each file; empty for the top directory.
    prefix: String,
}

/// Which unsynced changes survive a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survival {
    Nothing,
    Everything,
    /// A random subset of the changes, in any combination.
    SomeWrites,
    /// A random subset of the changed sectors.
    SomeSectors,
}

impl Survival {
    pub const ALL: [Self; 4] =
        [Self::Nothing, Self::Everything, Self::SomeWrites, Self::SomeSectors];
}

/// Work that a disk has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    pub syncs: u64,
    /// Bytes written.
    pub bytes: u64,
}

/// How much space a disk has, and which call fails when it is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Space {
    /// Space never runs out.
    #[default]
    Enough,
    /// Limit on the length of all files together. `set_len` fails beyond it.
    Reserve(u64),
    /// Greatest offset that can be written in a file. `set_len` succeeds beyond it (sparse files),
    /// but writes fail.
    Write(u64),
}

#[derive(Debug, Default)]
struct State {
    files: BTreeMap<String, Content>,
    locked: BTreeSet<String>,
    /// The present name of each open file, by its number.
    open: BTreeMap<u64, String>,
    opened_count: u64,
    /// Files that are still open after they were removed or replaced, under names that no other
    /// file has.
    unlinked: BTreeMap<String, Content>,
    /// By directory. A crash ends them, because it empties the page cache.
    doubts: BTreeMap<String, FileDoubts>,
    operations: u64,
    barriers: Vec<u64>,
    usage: DiskUsage,
    reads: u64,
    read_bytes: u64,
    faults: Faults,
    dead: bool,
}

#[derive(Debug, Default)]
struct Faults {
    crash_at: Option<u64>,
    error_at: Option<u64>,
    read_error_at: Option<u64>,
    space: Space,
}

#[derive(Clone, Debug, Default)]
struct Content {
    durable: Vec<u8>,
    seen: Vec<u8>,
    unsynced: Vec<Change>,
}

#[derive(Clone, Debug)]
enum Change {
    Write { offset: u64, bytes: Vec<u8> },
    SetLen(u64),
}

impl SimDisk {
    /// Loses power during operation `n`. That operation may be partly done, and all later ones
    /// fail.
    pub fn crash_at(&self, n: u64) {
        self.state().faults.crash_at = Some(n);
    }

    /// Makes operation `n` fail once with an I/O error.
    pub fn error_at(&self, n: u64) {
        self.state().faults.error_at = Some(n);
    }

    /// Makes the `n`th read from now fail once with an I/O error.
    pub fn read_error_at(&self, n: u64) {
        let mut state = self.state();
        state.faults.read_error_at = Some(state.reads + n);
    }

    /// Cancels all planned faults.
    pub fn calm(&self) {
        let mut state = self.state();
        state.faults = Faults { space: state.faults.space, ..Faults::default() };
    }

    /// Changes the disk's space.
    pub fn set_space(&self, space: Space) {
        self.state().faults.space = space;
    }

    /// Returns the number of operations so far.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.state().operations
    }

    /// Returns the numbers of the syncs, renames and removals so far.
    #[must_use]
    pub fn barriers(&self) -> Vec<u64> {
        self.state().barriers.clone()
    }

    /// Returns the work done so far.
    #[must_use]
    pub fn usage(&self) -> DiskUsage {
        self.state().usage
    }

    /// Returns the bytes that were read so far, without those of the WAL.
    #[must_use]
    pub fn read_bytes(&self) -> u64 {
        self.state().read_bytes
    }

    /// Returns whether the disk has lost power.
    #[must_use]
    pub fn is_dead(&self) -> bool {
        self.state().dead
    }

    /// Loses power now. Returns the disk as a machine finds it after the restart, without planned
    /// faults. The old disk no longer works.
    #[must_use]
    pub fn crash(&self, survival: Survival, seed: u64) -> Self {
        self.state().dead = true;
        self.crash_copy(survival, seed)
    }

    /// Returns the disk as a crash at this moment would leave it. The old disk continues to work.
    #[must_use]
    pub fn crash_copy(&self, survival: Survival, seed: u64) -> Self {
        let state = self.state();
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let files = state
            .files
            .iter()
            .map(|(name, content)| (name.clone(), content.after_crash(survival, &mut random)));
        Self::of(files.collect())
    }

    /// Returns an independent copy of all files, as a copy of the data directory has them. All its
    /// bytes are durable.
    #[must_use]
    pub fn copy(&self) -> Self {
        let state = self.state();
        let files = state
            .files
            .iter()
            .map(|(name, content)| (name.clone(), Content::synced(content.seen.clone())));
        Self::of(files.collect())
    }

    /// Returns the files' names and lengths.
    #[must_use]
    pub fn files(&self) -> Vec<(String, usize)> {
        self.state()
            .files
            .iter()
            .map(|(name, content)| (name.clone(), content.seen.len()))
            .collect()
    }

    /// Returns the content of a file.
    #[must_use]
    pub fn bytes(&self, name: &str) -> Vec<u8> {
        self.state().files[name].seen.clone()
    }

    /// Writes a whole file, and replaces an existing one.
    pub fn put(&self, name: &str, bytes: Vec<u8>) {
        self.state().files.insert(name.into(), Content::synced(bytes));
    }

    /// Flips one bit of a stored file.
    pub fn flip(&self, name: &str, byte: usize, bit: u8) {
        let mut state = self.state();
        let content = state.files.get_mut(name).expect("the file exists");
        content.seen[byte] ^= 1 << bit;
        content.durable[byte] ^= 1 << bit;
    }

    fn of(files: BTreeMap<String, Content>) -> Self {
        Self {
            state: Arc::new(Mutex::new(State { files, ..State::default() })),
            prefix: String::new(),
        }
    }

    /// Returns a file's name together with its directory.
    fn full(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Even if a test panics while it holds the lock, later checks can use the disk.
        self.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Counts an operation that makes something durable.
    fn barrier(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.operate()?;
        let number = state.operations;
        state.barriers.push(number);
        Ok(state)
    }

    /// Counts an operation. Fails if the disk has no power or a planned error is due.
    fn operate(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.state();
        state.alive()?;
        state.operations += 1;
        if state.faults.error_at == Some(state.operations) {
            return Err(io::Error::other("simulated I/O error"));
        }
        Ok(state)
    }
}

impl State {
    fn alive(&self) -> io::Result<()> {
        if self.dead { Err(io::Error::other("no power")) } else { Ok(()) }
    }

    fn crashes_now(&self) -> bool {
        self.faults.crash_at == Some(self.operations)
    }

    /// Returns the content of an open file.
    fn opened(&mut self, number: u64) -> io::Result<&mut Content> {
        let name = &self.open[&number];
        let content = self.files.get_mut(name).or_else(|| self.unlinked.get_mut(name));
        content.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))
    }

    /// Gives the open files and the lock of one name another one.
    fn follow(&mut self, from: &str, to: &str) {
        for name in self.open.values_mut().filter(|name| *name == from) {
            to.clone_into(name);
        }
        if self.locked.remove(from) {
            self.locked.insert(to.to_owned());
        }
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let content =
            self.files.remove(from).ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
        self.unlink(to);
        self.files.insert(to.to_owned(), content);
        self.follow(from, to);
        Ok(())
    }

    /// Removes a name, if it exists. An open file keeps its content.
    fn unlink(&mut self, name: &str) {
        if let Some(content) = self.files.remove(name)
            && self.open.values().any(|open| open == name)
        {
            let hidden = format!("unlinked {}", self.operations);
            self.follow(name, &hidden);
            self.unlinked.insert(hidden, content);
        }
    }

    /// Returns the content of the file with this name.
    fn file(&mut self, name: &str) -> io::Result<&mut Content> {
        self.files.get_mut(name).ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))
    }
}

impl Content {
    fn synced(bytes: Vec<u8>) -> Self {
        Self { durable: bytes.clone(), seen: bytes, unsynced: Vec::new() }
    }

    fn change(&mut self, change: Change) {
        change.apply(&mut self.seen);
        self.unsynced.push(change);
    }

    fn after_crash(&self, survival: Survival, random: &mut ChaCha8Rng) -> Self {
        let mut bytes = self.durable.clone();
        for change in &self.unsynced {
            match survival {
                Survival::Nothing => {}
                Survival::Everything => change.apply(&mut bytes),
                Survival::SomeWrites => {
                    if coin(random) {
                        change.apply(&mut bytes);
                    }
                }
                Survival::SomeSectors => {
                    for s in change.sectors().filter(|_| coin(random)) {
                        s.apply(&mut bytes);
                    }
                }
            }
        }
        Self::synced(bytes)
    }
}

impl Change {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::SetLen(len) => set_len(bytes, index(*len)),
            Self::Write { offset, bytes: written } => {
                let from = index(*offset);
                let to = index(*offset) + written.len();
                if bytes.len() < to {
                    set_len(bytes, to);
                }
                bytes[from..to].copy_from_slice(written);
            }
        }
    }

    fn sectors(&self) -> Box<dyn Iterator<Item = Self> + '_> {
        match self {
            Self::SetLen(_) => Box::new(std::iter::once(self.clone())),
            Self::Write { offset, bytes } => {
                // The first piece ends at the end of its sector.
                let first = (SECTOR_BYTES - index(*offset) % SECTOR_BYTES).min(bytes.len());
                let starts = std::iter::once(0).chain((first..bytes.len()).step_by(SECTOR_BYTES));
                Box::new(starts.map(move |start| {
                    let end =
                        if start == 0 { first } else { (start + SECTOR_BYTES).min(bytes.len()) };
                    Self::Write { offset: offset + start as u64, bytes: bytes[start..end].to_vec() }
                }))
            }
        }
    }
}

impl Disk for SimDisk {
    type File = SimFile;
    type WalFile = SimWalFile;

    fn len(&self, name: &str) -> io::Result<u64> {
        let mut state = self.state();
        state.alive()?;
        Ok(state.file(&self.full(name))?.seen.len() as u64)
    }

    /// Counts a block as never written if it begins with zeros.
    fn allocated_bytes(&self, name: &str) -> io::Result<u64> {
        let mut state = self.state();
        let blocks = state.file(&self.full(name))?.seen.chunks(4096);
        Ok(blocks
            .filter(|block| !block.starts_with(&[0; 16]))
            .map(|block| block.len() as u64)
            .sum())
    }

    fn doubts(&self) -> FileDoubts {
        self.state().doubts.entry(self.prefix.clone()).or_default().clone()
    }

    fn exists(&self, name: &str) -> io::Result<bool> {
        let state = self.state();
        state.alive()?;
        Ok(state.files.contains_key(&self.full(name)))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let state = self.state();
        state.alive()?;
        let names = state.files.keys().filter_map(|name| name.strip_prefix(&self.prefix));
        Ok(names.filter(|name| !name.contains('/')).map(str::to_owned).collect())
    }

    fn open_wal(&self, name: &str) -> io::Result<SimWalFile> {
        Ok(SimWalFile(self.open(name)?))
    }

    fn wal_mode(&self) -> WalMode {
        WalMode::Synced
    }

    fn directory(&self, name: &str) -> io::Result<Self> {
        self.state().alive()?;
        let prefix = self.full(&format!("{name}/"));
        Ok(Self { state: Arc::clone(&self.state), prefix })
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let state = self.state();
        state.alive()?;
        let used: u64 = state.files.values().map(|content| content.seen.len() as u64).sum();
        Ok(match state.faults.space {
            Space::Reserve(bytes_max) => bytes_max.saturating_sub(used),
            // With `Space::Write` the disk reports free space until a write fails.
            Space::Enough | Space::Write(_) => u64::MAX,
        })
    }

    fn open(&self, name: &str) -> io::Result<SimFile> {
        let mut state = self.state();
        state.alive()?;
        let name = self.full(name);
        state.files.entry(name.clone()).or_default();
        state.opened_count += 1;
        let number = state.opened_count;
        state.open.insert(number, name);
        Ok(SimFile { disk: self.clone(), number })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.barrier()?;
        let crashes = state.crashes_now();
        // In a crash, the rename may have reached the disk or not. Half of the crashes have each
        // result.
        if !crashes || state.operations.is_multiple_of(2) {
            state.rename(&self.full(from), &self.full(to))?;
        }
        state.dead = crashes;
        state.alive()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.barrier()?;
        let crashes = state.crashes_now();
        if !crashes || state.operations.is_multiple_of(2) {
            state.file(&self.full(name))?;
            state.unlink(&self.full(name));
        }
        state.dead = crashes;
        state.alive()
    }
}

fn coin(random: &mut ChaCha8Rng) -> bool {
    random.next_u32() & 1 == 1
}

/// Truncates `bytes`, or appends zeros. `Vec::resize` writes them one by one in a dev build, which
/// took most of the time of storage tests.
fn set_len(bytes: &mut Vec<u8>, len: usize) {
    const ZEROS: &[u8] = &[0; 16 << 10];
    bytes.truncate(len);
    bytes.reserve(len - bytes.len());
    while bytes.len() < len {
        bytes.extend_from_slice(&ZEROS[..ZEROS.len().min(len - bytes.len())]);
    }
}

fn index(offset: u64) -> usize {
    usize::try_from(offset).expect("simulated files fit in memory")
}

const SECTOR_BYTES: usize = 512;

#[cfg(test)]
mod tests {
    use redb::StorageBackend;

    use super::*;

    fn written() -> (SimDisk, SimFile) {
        let disk = SimDisk::default();
        let file = disk.open("file").unwrap();
        file.set_len(4096).unwrap();
        file.write(0, &[1; 4096]).unwrap();
        file.sync_data().unwrap();
        file.write(100, &[2; 2000]).unwrap();
        (disk, file)
    }

    #[test]
    fn a_crash_keeps_synced_bytes_and_some_whole_sectors_of_the_others() {
        let (disk, _) = written();
        let seen = disk.bytes("file");
        assert_eq!(disk.crash(Survival::Nothing, 1).bytes("file"), [1; 4096]);
        assert_eq!(disk.crash(Survival::Everything, 1).bytes("file"), seen);
        let torn = disk.crash(Survival::SomeSectors, 1).bytes("file");
        assert_eq!(torn, disk.crash(Survival::SomeSectors, 1).bytes("file"));
        assert!(torn != seen && torn != [1; 4096]);
        for (sector, (torn, seen)) in torn.chunks(512).zip(seen.chunks(512)).enumerate() {
            assert!(torn == seen || torn == [1; 512], "sector {sector} is torn");
        }
    }

    #[test]
    fn later_syncs_do_not_restore_the_changes_of_a_failed_sync() {
        let (disk, file) = written();
        disk.error_at(disk.operations() + 1);
        assert!(file.sync_data().is_err());
        file.sync_data().unwrap();
        assert_eq!(disk.bytes("file")[100], 2);
        assert_eq!(disk.crash(Survival::Everything, 1).bytes("file"), [1; 4096]);
    }

    #[test]
    fn a_disk_without_power_refuses_every_call() {
        let (disk, file) = written();
        disk.crash_at(disk.operations() + 1);
        assert!(file.write(0, &[3]).is_err());
        assert!(
            file.read(0, &mut [0]).is_err()
                && file.sync_data().is_err()
                && disk.open("file").is_err()
        );
        assert_eq!(disk.crash(Survival::Everything, 1).bytes("file")[0], 3);
        assert_eq!(disk.crash(Survival::Nothing, 1).bytes("file")[0], 1);
    }

    #[test]
    fn a_full_disk_refuses_to_grow_but_accepts_writes_that_fit() {
        let (disk, file) = written();
        disk.set_space(Space::Reserve(5000));
        assert_eq!(
            io::Error::from(file.set_len(6000).unwrap_err()).kind(),
            io::ErrorKind::StorageFull
        );
        file.set_len(5000).unwrap();
        disk.set_space(Space::Write(4096));
        assert_eq!(
            io::Error::from(file.write(4000, &[1; 100]).unwrap_err()).kind(),
            io::ErrorKind::StorageFull
        );
        file.write(3000, &[1; 100]).unwrap();
    }
}
