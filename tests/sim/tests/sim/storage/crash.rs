//! Power loss at every write operation, once and twice.

use shoal_sim::cluster::disk::{SimDisk, Survival};
use shoal_sim::storage::{Rig, check, workload};
use shoal_testkit::tier;

const ITERATIONS: usize = 20;

#[test]
fn a_crash_at_any_point_loses_nothing_synced() {
    let mut images = 0;
    let wanted = tier::count("crash images", [50, 200, 1_000]);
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

        let step =
            whole.operations() as usize / tier::count("first crash points of a seed", [2, 2, 12]);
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
                check(
                    &image,
                    &history,
                    &format!("seed {seed}, crashes at {point} and {second_point}, {survival:?}"),
                );
                images += 1;
            }
        }
    }
}
