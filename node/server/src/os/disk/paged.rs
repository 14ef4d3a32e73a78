//! A file of B-tree pages: tells the pool of readers when a read waits for the disk, and limits the
//! kernel's read-ahead.
//!
//! Shape: each read is timed. After a slow one, the next few are expected to be slow, too. The
//! kernel takes a read beside a cached page for a sequential one, and would fetch many pages that
//! belong to other keys. So its read-ahead is off, and is requested only for a thread that has read
//! many neighbouring pages.
//! Source: docs/design/storage.md#read-ahead. Units: bytes.
//! Invariant: no lock is held during a read.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::ops::{Bound, Range};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

use crate::os::readers;

/// A file for redb. Any number of threads can read it at once.
#[derive(Debug)]
pub struct PagedFile {
    backend: FileBackend,
    /// The same open file, for advice to the kernel.
    file: File,
    /// How many further reads are expected to wait for the disk.
    expected_waits: AtomicU32,
}

/// The latest reads of a thread.
#[derive(Clone, Copy, Default)]
struct SequentialReads {
    end: u64,
    /// Reads that began shortly after the one before. Any other read halves this, because branch
    /// pages interrupt a pass.
    count: u32,
    requested_end: u64,
}

thread_local! {
    static SEQUENTIAL: Cell<SequentialReads> = Cell::default();
}

impl PagedFile {
    pub(super) fn new(file: File) -> io::Result<Self> {
        advise(&file, None);
        let backend = FileBackend::new(file.try_clone()?);
        Ok(Self { backend, file, expected_waits: AtomicU32::new(0) })
    }
}

impl SequentialReads {
    /// Notes a read, and returns the bytes after it that are worth fetching.
    fn note(&mut self, offset: u64, len: u64) -> Option<Range<u64>> {
        let is_next = offset.checked_sub(self.end).is_some_and(|gap| gap <= len);
        self.count =
            if is_next { (self.count + 1).min(4 * SEQUENTIAL_COUNT) } else { self.count / 2 };
        self.end = offset.saturating_add(len);
        let window = self.end..self.end.saturating_add(WINDOW_BYTES);
        let is_due = is_next
            && self.count >= SEQUENTIAL_COUNT
            && !window.contains(&self.requested_end.wrapping_sub(1));
        is_due.then(|| {
            self.requested_end = window.end;
            window
        })
    }
}

impl StorageBackend for PagedFile {
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let expected_waits = self.expected_waits.load(Ordering::Relaxed);

        // This read will probably wait for the disk, so let another thread go on with the queue.
        if expected_waits > 0 {
            readers::hand_over();
        }
        let mut sequential = SEQUENTIAL.get();
        if let Some(window) = sequential.note(offset, out.len() as u64) {
            advise(&self.file, Some(window));
        }
        SEQUENTIAL.set(sequential);

        let began = Instant::now();
        self.backend.read(offset, out)?;
        if began.elapsed() > CACHED_READ_MAX + Duration::from_nanos(out.len() as u64) {
            self.expected_waits.store(EXPECTED_WAITS, Ordering::Relaxed);
            readers::offer_read_ahead();
        } else if expected_waits > 0 {
            self.expected_waits.store(expected_waits - 1, Ordering::Relaxed);
        }
        Ok(())
    }

    fn len(&self) -> Result<u64, BackendError> {
        self.backend.len()
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.backend.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.backend.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.backend.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.backend.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.backend.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.query_lock_range(start, end)
    }
}

/// Asks the kernel to fetch the `needed` bytes; with `None`, never to read ahead by itself. Advice
/// may be ignored.
#[cfg(target_os = "linux")]
fn advise(file: &File, needed: Option<Range<u64>>) {
    use rustix::fs::{Advice, fadvise};

    let _ = match needed {
        Some(Range { start, end }) => {
            fadvise(file, start, std::num::NonZero::new(end - start), Advice::WillNeed)
        }
        None => fadvise(file, 0, None, Advice::Random),
    };
}

#[cfg(not(target_os = "linux"))]
fn advise(_: &File, _: Option<Range<u64>>) {}

/// Longest read from the kernel's cache, beside a nanosecond for each byte. Guess: less than an SSD
/// takes, and more than waking a thread. If it is too short, cached reads wake threads in vain; if
/// too long, reads of a fast disk run one after another.
const CACHED_READ_MAX: Duration = Duration::from_micros(40);
/// Quick reads after which a file counts as cached again. Guess. With more, cached reads keep
/// waking other threads for longer; with fewer, more slow reads hold up the queue.
const EXPECTED_WAITS: u32 = 16;
/// Neighbouring reads that make a pass. Guess: more than the pages of a few ranges of the Merkle
/// tree. With fewer, short reads fetch pages that they do not need; with more, a scan reads ahead
/// later.
const SEQUENTIAL_COUNT: u32 = 32;
/// Bytes that are fetched ahead of a pass: no more than it has read.
const WINDOW_BYTES: u64 = SEQUENTIAL_COUNT as u64 * 4096;

#[cfg(test)]
mod tests {
    use super::*;

    fn requested_pages(pages: impl Iterator<Item = u64>) -> u64 {
        let mut reads = SequentialReads::default();
        pages
            .filter_map(|page| reads.note(page * 4096, 4096))
            .map(|window| (window.end - window.start) / 4096)
            .sum()
    }

    #[test]
    fn only_a_long_pass_makes_the_kernel_read_ahead() {
        assert_eq!(requested_pages((0..1_000).map(|read| read * 7_919 % 10_007)), 0);
        assert_eq!(requested_pages((0..1_000).map(|read| read / 10 * 500 + read % 10)), 0);
        assert_eq!(requested_pages(0..1_024), 1_024);
        let with_branches = (0..1_024).map(|page| if page % 100 == 99 { 1 << 20 } else { page });
        assert!((900..=1_024).contains(&requested_pages(with_branches)));
    }
}
