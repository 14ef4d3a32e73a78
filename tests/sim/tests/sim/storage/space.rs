//! The free space that an engine reports, and the memory that it needs to open.

use shoal_protocol::causality::Context;
use shoal_protocol::id::{Actor, Lsn};
use shoal_protocol::object::Object;
use shoal_sim::cluster::disk::{SimDisk, Space};
use shoal_sim::storage::{Rig, key, options};
use shoal_storage::engine::{Engine, OpenOptions, StorageThread};
use shoal_storage::{DiskSpace, StoreDone, StoreEffect, WalEffect, WalRecord};

#[test]
fn space_is_scarce_before_a_flush_would_take_it() {
    let disk = SimDisk::default();
    let (mut engine, _) =
        Engine::open(&disk, &OpenOptions { reserve_bytes: 4 << 20, ..options() }).unwrap();
    let used: usize = disk.files().iter().map(|(_, bytes)| bytes).sum();
    disk.set_space(Space::Reserve(used as u64 + (18 << 20)));

    // The WAL takes 5 MiB, which leaves more than twice the reserve. The rows can take 10 MiB more.
    let record = WalRecord {
        lsn: Lsn(1),
        key: key(0),
        delta: vec![1; 5 << 20].into(),
        heals: false,
        index_bytes: 0,
    };
    let done = engine.perform(vec![StoreEffect::Wal(WalEffect::Append(record))]);
    assert!(
        matches!(done[..], [StoreDone::Synced { .. }, StoreDone::Space(DiskSpace::Scarce), ..]),
        "{done:?}"
    );

    engine.perform(vec![StoreEffect::Wal(WalEffect::Trim { replay_from: Lsn(1) })]);
    assert!(matches!(
        engine.into_io_threads().0.idle()[..],
        [StoreDone::Space(DiskSpace::Enough), ..]
    ));
}

#[test]
fn a_replay_keeps_nothing_of_deltas_that_their_row_covers() {
    let disk = SimDisk::default();
    let mut rig = Rig::open(&disk).unwrap();
    let apply = |rig: &mut Rig, ranges: &mut dyn Iterator<Item = (u64, u64)>| {
        let mut context = Context::default();
        for (lo, hi) in ranges {
            context.insert_range(Actor(1), lo, hi);
        }
        let delta = Object::of_context(context);
        rig.read(&key(0));
        rig.store.apply(&key(0), &delta, delta.encode(), &mut rig.out);
        rig.settle();
    };
    apply(&mut rig, &mut [(0, 1_000_000)].into_iter());
    rig.store.flush_all(&mut rig.out);
    rig.settle();
    for from in (0..10).map(|number| number * 1_000) {
        apply(&mut rig, &mut (from..from + 1_000).map(|n| (2 * n, 2 * n + 1)));
    }

    let in_memory = rig.store.memtables_bytes();
    drop(rig);
    let replayed = Rig::open(&disk).unwrap().store.memtables_bytes();
    assert!(0 < in_memory && replayed < 10 * in_memory, "{in_memory} bytes became {replayed}");
}

#[test]
fn a_store_that_has_used_up_its_last_space_can_be_opened_and_written_again() {
    let disk = SimDisk::default();
    let options = OpenOptions { reserve_bytes: 32 << 20, ..options() };
    let fill_disk = || {
        disk.set_space(Space::Reserve(disk.files().iter().map(|(_, bytes)| *bytes as u64).sum()))
    };
    let (mut wal, ..) = Engine::open(&disk, &options).unwrap().0.into_io_threads();
    fill_disk();
    assert!(matches!(wal.look_at_space()[..], [StoreDone::Space(DiskSpace::None), ..]));
    drop(wal);
    fill_disk();

    let (mut engine, _) = Engine::open(&disk, &options).unwrap();
    let record =
        WalRecord { lsn: Lsn(1), key: key(0), delta: vec![1].into(), heals: false, index_bytes: 0 };
    let done = engine.perform(vec![StoreEffect::Wal(WalEffect::Append(record))]);
    assert!(matches!(done[..], [StoreDone::Synced { .. }, ..]), "{done:?}");

    // Half of the reserve is enough to prepare for the next time.
    let used_bytes = || disk.files().iter().map(|(_, bytes)| *bytes as u64).sum::<u64>();
    disk.set_space(Space::Reserve(used_bytes() + options.reserve_bytes / 2));
    engine.into_io_threads().0.look_at_space();
    assert!(
        disk.files().iter().any(|(name, bytes)| name.ends_with("ballast") && *bytes == 1 << 20)
    );
}
