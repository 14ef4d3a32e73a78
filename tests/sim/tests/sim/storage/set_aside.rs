//! Setting the files of a store aside, and reading them afterwards.

use std::ops::ControlFlow;

use shoal_protocol::id::Actor;
use shoal_protocol::object::Operation;
use shoal_sim::cluster::disk::{SimDisk, Space, Survival};
use shoal_sim::storage::{History, Rig, key, options};
use shoal_storage::engine::inspect::StoppedStore;
use shoal_storage::engine::{Disk, Engine, OpenError, OpenOptions, damage, set_aside};
use shoal_storage::{StoreDone, StoreEffect, StoreFailure};

/// Opens the store, and returns its incarnation. A new store gets `fresh`.
fn start(disk: &SimDisk, fresh: u64) -> Result<Actor, OpenError> {
    let (_, recovered) =
        Engine::open(disk, &OpenOptions { incarnation: Actor(fresh), ..options() })?;
    Ok(recovered.leases.incarnation)
}

#[test]
fn after_a_crash_all_files_are_set_aside_or_none() {
    let original = SimDisk::default();
    start(&original, 1).unwrap();
    let files: Vec<_> = original
        .files()
        .into_iter()
        .filter(|(name, _)| name.contains(".redb") || name.contains("wal-"))
        .collect();

    let mut has_moved = false;
    for point in 1..files.len() as u64 + 8 {
        let disk = original.copy();
        disk.crash_at(disk.operations() + point);
        let is_decided = set_aside::begin(&disk, None).is_ok();
        _ = start(&disk, 2);

        let disk = disk.crash(Survival::Nothing, point);
        let store = start(&disk, 2).unwrap();
        has_moved = is_decided || store == Actor(2);
        assert_eq!(store, Actor(1 + u64::from(has_moved)), "power loss at {point}");
        for (name, _) in files.iter().filter(|_| has_moved) {
            assert!(
                disk.bytes(&format!("set-aside-1/{name}")) == original.bytes(name),
                "{name} at {point}"
            );
        }
    }
    assert!(has_moved);
}

#[test]
fn files_are_set_aside_only_with_room_for_a_second_copy_and_never_over_earlier_ones() {
    let disk = SimDisk::default();
    start(&disk, 1).unwrap();
    disk.set_space(Space::Reserve(0));
    assert!(matches!(set_aside::begin(&disk, Some(0)), Err(OpenError::NoRoom { .. })));
    disk.set_space(Space::Enough);
    assert_eq!(start(&disk, 2).unwrap(), Actor(1));

    for fresh in [2, 3] {
        set_aside::begin(&disk, Some(0)).unwrap();
        assert_eq!(start(&disk, fresh).unwrap(), Actor(fresh));
    }
    assert_eq!(set_aside::numbers(&disk).unwrap(), [1, 2]);
}

#[test]
fn an_export_joins_the_rows_with_the_write_ahead_log() {
    let disk = SimDisk::default();
    let mut history = History::default();
    let mut rig = Rig::open(&disk).unwrap();
    for numbers in [[0, 1], [1, 2]] {
        rig.store.flush_all(&mut rig.out);
        rig.settle();
        for key in numbers.map(key) {
            let delta = history.delta(&key, Operation::Enable);
            history.apply(&mut rig, key, delta);
        }
        rig.settle();
    }
    let written = [0, 1, 2].map(key).map(|key| (key.place(), rig.read(&key).unwrap()));

    let disk = disk.copy();
    set_aside::begin(&disk, None).unwrap();
    start(&disk, 2).unwrap();
    let files = disk.directory(&set_aside::name(1)).unwrap();
    let store = StoppedStore::open(&files).unwrap();
    for (place, object) in written {
        let mut found = Vec::new();
        let is_whole = store.export(place.keyspace, &mut |at, exported| {
            found.extend((at == place).then_some(exported));
            ControlFlow::Continue(())
        });
        assert_eq!((is_whole.unwrap(), found), (true, vec![object]));
    }
}

#[test]
fn a_marker_has_all_pages_checked_until_the_file_is_sound() {
    let disk = SimDisk::default();
    let mut history = History::default();
    let mut rig = Rig::open(&disk).unwrap();
    let delta = history.delta(&key(0), Operation::Enable);
    history.apply(&mut rig, key(0), delta);
    rig.settle();
    rig.store.flush_all(&mut rig.out);
    rig.settle();
    drop(rig);

    let sound = disk.bytes("rows.redb");
    let marker = damage::marker("rows.redb");
    for at in (0..sound.len()).filter(|at| sound[*at..].starts_with(b"key-00")) {
        disk.flip("rows.redb", at, 0);
    }
    assert!(Rig::open(&disk.copy()).is_ok());
    let error = StoppedStore::check_pages(&disk).unwrap_err();
    assert!(damage::give_up(&disk, &error).is_some());
    assert!(matches!(Rig::open(&disk.copy()).err(), Some(OpenError::Damaged { .. })));

    disk.put("rows.redb", sound);
    assert!(Rig::open(&disk).is_ok() && !disk.exists(&marker).unwrap());
}

#[test]
fn a_store_gives_up_after_recurring_damage_and_after_no_other_failure() {
    let reopenings_count = |failure: StoreFailure| {
        let mut rig = Rig::open(&SimDisk::default()).unwrap();
        for _ in 0..3 {
            rig.take_in(StoreDone::Failed(failure.clone()));
            rig.take_in(StoreDone::Reopened(Box::new(rig.recovered.clone())));
        }
        rig.out.iter().filter(|effect| matches!(effect, StoreEffect::Reopen)).count()
    };
    assert_eq!(reopenings_count(StoreFailure::Damaged { reason: String::new() }), 2);
    assert_eq!(reopenings_count(StoreFailure::Panicked { reason: String::new() }), 3);
    assert_eq!(reopenings_count(StoreFailure::Io { reason: String::new() }), 3);
}
