//! The write-ahead log: replaying any files, and appending to them.
//!
//! Input: blocks, of which `SEGMENT_BLOCKS` make a file. A block comes without its checksum and its
//! trailing zeros. The target adds both (docs/formats/wal.md), so that the fuzzer reaches the
//! fields behind the checksum.

mod disk;

use bytes::Bytes;
use shoal_protocol::id::Lsn;
use shoal_storage::engine::wal::{BLOCK_BYTES, Wal, WalOptions, inspect};
use shoal_storage::{RowKey, WalRecord};

use self::disk::MemoryDisk;
use crate::{CLASS, PLACE, joined, parts};

pub fn check(input: &[u8]) -> bool {
    let disk = MemoryDisk::default();
    for (blocks, number) in parts(input).chunks(SEGMENT_BLOCKS).zip(1..=SEGMENTS_COUNT_MAX) {
        disk.insert(&format!("wal-{number:06}"), segment(blocks));
    }

    let mut records = Vec::new();
    let opened = Wal::open(&disk, STORE_ID, FLUSHED, OPTIONS, &mut |record| records.push(record));
    let Ok((mut wal, replayed)) = opened else { return false };
    for record in &records {
        assert!(FLUSHED < record.lsn && record.lsn <= replayed.last);
        assert_eq!(
            RowKey::new(record.key.partition(), &record.key.place()),
            record.key,
            "a key has two encodings"
        );
    }

    let appended = [record(replayed.last.max(FLUSHED).0 + 1)];
    wal.append(&disk, &appended).and_then(|()| wal.seal(&disk)).expect("memory does not fail");
    let mut found = Vec::new();
    inspect(&disk, STORE_ID, FLUSHED, &mut |record| found.push(record))
        .expect("the WAL was readable before");
    // The old records cannot be checked, because a forged header can claim that they are in the
    // rows. Forged records can follow the new one, because the fuzzer knows the next epoch, which a
    // node keeps secret.
    assert!(found.contains(&appended[0]), "a restart loses the new record");
    !records.is_empty()
}

pub fn seeds() -> Vec<Vec<u8>> {
    let disk = MemoryDisk::default();
    let (mut wal, _) =
        Wal::open(&disk, STORE_ID, Lsn(0), OPTIONS, &mut drop).expect("the disk is empty");
    let bare = |block: &[u8]| {
        let fields = &block[CHECKSUM_BYTES..];
        fields[..fields.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)].to_vec()
    };
    let after_append = |lsn| {
        wal.append(&disk, &[record(lsn), record(lsn + 1)])
            .and_then(|()| wal.seal(&disk))
            .expect("memory does not fail");
        joined(&disk.content().chunks(BLOCK_BYTES).map(bare).collect::<Vec<_>>())
    };
    [1, 3, 5].map(after_append).into()
}

fn segment(blocks: &[&[u8]]) -> Vec<u8> {
    let mut file = vec![0; blocks.len() * BLOCK_BYTES];
    for (index, (block, given)) in file.chunks_mut(BLOCK_BYTES).zip(blocks).enumerate() {
        let (checksum, fields) = block.split_at_mut(CHECKSUM_BYTES);
        let bytes = given.len().min(fields.len());
        fields[..bytes].copy_from_slice(&given[..bytes]);

        let mut hasher = blake3::Hasher::new();
        if index > 0 {
            hasher
                .update(&STORE_ID.to_be_bytes())
                .update(&((index * BLOCK_BYTES) as u64).to_be_bytes());
        }
        hasher.update(fields).finalize_xof().fill(checksum);
    }
    file
}

fn record(lsn: u64) -> WalRecord {
    let key = RowKey::new(PLACE.partition(CLASS), &PLACE);
    WalRecord {
        lsn: Lsn(lsn),
        key,
        delta: Bytes::from_static(b"delta"),
        heals: false,
        index_bytes: 0,
    }
}

const STORE_ID: u64 = 7;
/// The last record that is in the rows already.
const FLUSHED: Lsn = Lsn(1);
const CHECKSUM_BYTES: usize = 16;
const SEGMENT_BLOCKS: usize = 4;
/// More files would only slow the fuzzer down.
const SEGMENTS_COUNT_MAX: usize = 4;
const OPTIONS: WalOptions =
    WalOptions { segment_bytes: (SEGMENT_BLOCKS * BLOCK_BYTES) as u64, secret: 0 };
