//! Power loss at every write operation, once and twice.

use shoal_protocol::causality::Context;
use shoal_protocol::object::Object;
use shoal_protocol::time::Day;
use shoal_sim::cluster::disk::{SimDisk, Survival};
use shoal_sim::storage::{Rig, check, key, workload};
use shoal_storage::{StoreEffect, WalEffect};
use shoal_testkit::tier;

const ITERATIONS: usize = 20;

#[test]
fn a_crash_at_any_point_loses_nothing_synced() {
    let mut images = 0;
    let wanted = tier::count("crash images", [50, 200, 2_000]);
    for seed in 0.. {
        if images >= wanted {
            break;
        }
        let whole = SimDisk::default();
        let history = workload(&whole, seed, ITERATIONS);
        // Seeds with little work do not count.
        if history.synced_count <= 40 || history.blobs_persisted == 0 {
            continue;
        }

        for point in tier::sample("crash points", 20, 1..=whole.operations()) {
            for survival in Survival::ALL {
                let disk = SimDisk::default();
                disk.crash_at(point);
                let history = workload(&disk, seed, ITERATIONS);
                let image = disk.crash(survival, seed * 1_000_003 + point);
                check(&image, &history, &format!("seed {seed}, crash at {point}, {survival:?}"));
                images += 1;
            }
        }
    }
}

#[test]
fn a_second_crash_during_recovery_loses_nothing_synced() {
    let mut images = 0;
    let wanted = tier::count("crash images", [30, 100, 1_000]);
    for seed in 0.. {
        if images >= wanted {
            break;
        }
        let whole = SimDisk::default();
        workload(&whole, seed, ITERATIONS);

        let step = whole.operations() as usize / tier::count("first crash points of a seed", [2, 2, 12]);
        for point in (1..=whole.operations()).step_by(step | 1) {
            let disk = SimDisk::default();
            disk.crash_at(point);
            let history = workload(&disk, seed, ITERATIONS);
            let first = disk.crash(Survival::SomeSectors, seed + point);

            // Recovery opens the store, replays the WAL and flushes the replayed records.
            let recover = |disk: &SimDisk| {
                if let Ok(mut rig) = Rig::open(disk) {
                    rig.store.flush(&mut rig.out);
                    rig.settle();
                }
            };
            let unhindered = first.copy();
            recover(&unhindered);
            for second_point in 1..=unhindered.operations() {
                let again = first.copy();
                again.crash_at(second_point);
                recover(&again);
                let survival = Survival::ALL[usize::try_from(second_point).unwrap() % 4];
                let image = again.crash(survival, seed + second_point);
                check(&image, &history, &format!("seed {seed}, crashes at {point} and {second_point}, {survival:?}"));
                images += 1;
            }
        }
    }
}

#[test]
fn no_crash_keeps_a_drop_without_its_salvaged_line() {
    let floor = Object::of_context(Context::of_floor(Day(1)));
    let line = |number: u64| number.to_string().repeat(700);
    let drop_row = |rig: &mut Rig, number| {
        let lines = (line(number) + "\n").into();
        rig.out.push(StoreEffect::Wal(WalEffect::Salvage { name: "app".into(), lines }));
        rig.store.apply(&key(number), &floor, floor.encode(), &mut rig.out);
        rig.settle();
    };
    for (point, survival) in (1..20).flat_map(|point| Survival::ALL.map(|survival| (point, survival))) {
        let disk = SimDisk::default();
        let mut rig = Rig::open(&disk).unwrap();
        disk.crash_at(disk.operations() + point);
        (0..2).for_each(|number| drop_row(&mut rig, number));

        let image = disk.crash(survival, point);
        let mut rig = Rig::open(&image).unwrap();
        for number in 0..2 {
            if rig.read(&key(number)).as_ref() != Some(&floor) {
                drop_row(&mut rig, number);
            }
        }
        let text = String::from_utf8_lossy(&image.bytes("salvage-app.ndjson")).into_owned();
        assert!((0..2).all(|number| text.lines().any(|saved| saved == line(number))), "{point}, {survival:?}");
    }
}
