//! The free space that an engine reports.

use shoal_node::storage::engine::{Engine, Lane, OpenOptions};
use shoal_node::storage::{DiskSpace, LogEffect, LogRecord, StoreDone, StoreEffect};
use shoal_protocol::id::Lsn;
use shoal_tests::sim::disk::{SimDisk, Space};

use super::rig::{key, options};

#[test]
fn space_is_scarce_before_a_flush_would_take_it() {
    let disk = SimDisk::default();
    let (mut engine, _) = Engine::open(&disk, &OpenOptions { reserve_bytes: 4 << 20, ..options() }).unwrap();
    let used: usize = disk.files().iter().map(|(_, bytes)| bytes).sum();
    disk.set_space(Space::Reserve(used as u64 + (18 << 20)));

    // The log takes 5 MiB, which leaves more than twice the reserve. The rows can take 10 MiB more.
    let record = LogRecord { lsn: Lsn(1), key: key(0), delta: vec![1; 5 << 20].into(), heals: false };
    let done = engine.perform(vec![StoreEffect::Log(LogEffect::Append(record))]);
    assert!(matches!(done[..], [StoreDone::Synced { .. }, StoreDone::Space(DiskSpace::Scarce), ..]), "{done:?}");

    engine.perform(vec![StoreEffect::Log(LogEffect::Trim { replay_from: Lsn(1) })]);
    assert!(matches!(engine.into_lanes().0.idle()[..], [StoreDone::Space(DiskSpace::Enough), ..]));
}
