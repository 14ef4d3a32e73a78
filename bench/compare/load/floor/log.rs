//! The write-ahead log of the floor.
//!
//! Shape: a thread writes all records that wait as one group, with O_DIRECT and O_DSYNC, into a
//! file that was filled with zeros before, as Shoal does. At the end of the file it begins again.

use std::cell::Cell;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc;
use std::{io, thread};

use tokio::sync::watch;

use crate::Outcome;

/// A log that is appended to from one thread.
pub struct Log {
    records: mpsc::Sender<Vec<u8>>,
    appended_count: Cell<u64>,
    synced_count: watch::Receiver<u64>,
}

impl Log {
    /// Creates the file, and starts the thread that writes it.
    pub fn create(path: &Path) -> io::Result<Self> {
        fs::write(path, vec![0; FILE_BYTES])?;
        File::open(path)?.sync_all()?;
        let flags = libc::O_DIRECT | libc::O_DSYNC;
        let file = File::options().write(true).custom_flags(flags).open(path)?;

        let (records, waiting) = mpsc::channel();
        let (synced, synced_count) = watch::channel(0);
        thread::spawn(move || write_groups(&file, &waiting, &synced).expect("the disk works"));
        Ok(Self { records, appended_count: Cell::new(0), synced_count })
    }

    /// Appends a record, and returns when it is on the disk.
    pub async fn append(&self, record: Vec<u8>) -> Outcome<()> {
        self.records.send(record)?;
        let number = self.appended_count.get() + 1;
        self.appended_count.set(number);
        self.synced_count.clone().wait_for(|&count| count >= number).await?;
        Ok(())
    }
}

fn write_groups(
    file: &File,
    waiting: &mpsc::Receiver<Vec<u8>>,
    synced: &watch::Sender<u64>,
) -> io::Result<()> {
    let mut offset = 0;
    let mut buffer = vec![0_u8; FILE_BYTES + BLOCK_BYTES];
    // O_DIRECT needs memory that begins at a multiple of the block size.
    let padding = buffer.as_ptr().align_offset(BLOCK_BYTES);
    let group = &mut buffer[padding..];

    while let Ok(first) = waiting.recv() {
        let mut length = CHECKSUM_BYTES;
        let mut count = 0;
        for record in [first].into_iter().chain(waiting.try_iter()) {
            group[length..length + record.len()].copy_from_slice(&record);
            length += record.len();
            count += 1;
        }
        let checksum = xxhash_rust::xxh3::xxh3_64(&group[CHECKSUM_BYTES..length]);
        group[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());

        let blocks = &group[..length.next_multiple_of(BLOCK_BYTES)];
        if offset + blocks.len() > FILE_BYTES {
            offset = 0;
        }
        file.write_all_at(blocks, offset as u64)?;
        offset += blocks.len();
        synced.send_modify(|synced_count| *synced_count += count);
    }
    Ok(())
}

/// The size of the file, and of the largest group.
const FILE_BYTES: usize = 16 << 20;
const BLOCK_BYTES: usize = 4096;
const CHECKSUM_BYTES: usize = 8;
