//! Small writes to heavy objects, whose flush takes long.

use shoal_storage::{RowsEffect, WalEffect};

use super::*;

impl Bench {
    /// Writes a small field into a map of 3 MB.
    fn touch(&mut self, tenant: u64, key: u32, large: &Object) {
        self.write(tenant, key, 1);
        self.complete(large);
        self.now.instant = self.now.instant + PAST;
    }

    fn refusals_count(&self, tenant: u64) -> usize {
        self.responses(tenant)
            .iter()
            .filter(|response| matches!(response, PeerResponse::Refused(_)))
            .count()
    }
}

#[test]
fn a_principal_cannot_queue_more_flush_debt_than_two_memtables_hold() {
    let mut bench = Bench::new();
    let large = large();
    let taken_count = (1..1_000).take_while(|key| {
        bench.touch(HOG, *key, &large);
        bench.replica.writes.len() == 0
    });
    // Three more come from the reserve.
    assert_eq!(taken_count.count(), 2 * StoreBudget::default().bytes.div_ceil(large.weight()) + 3);

    for key in 1_000..1_003 {
        bench.touch(OTHER, key, &large);
    }
    assert_eq!((bench.responses(OTHER).len(), bench.refusals_count(OTHER)), (3, 0));
}

#[test]
fn the_deltas_of_one_key_cannot_fill_a_memtable() {
    let mut bench = Bench::new();
    let mut is_taken = |tenant, key, n| {
        let delta = field(n, 1 << 20).encode();
        bench.request(
            tenant,
            ReplicaRequest::Apply { place: place(key), delta, cause: ApplyCause::Handoff },
        );
        bench.sync();
        bench.refusals_count(tenant) == 0
    };
    // The first six deltas begin a flush, which does not end here.
    assert_eq!((1..100).take_while(|n| is_taken(HOG, 1, *n)).count(), 12);
    assert!(is_taken(OTHER, 2, 1));
}

#[test]
fn an_object_counts_once_however_often_it_is_written() {
    let mut bench = Bench::new();
    let large = large();
    for _ in 0..1_000 {
        bench.touch(HOG, 1, &large);
    }
    assert!(
        bench.replica.store.flush_debt() <= large.weight() as u64 && bench.refusals_count(HOG) == 0
    );
}

#[test]
fn a_replica_that_reads_no_rows_flushes_heavy_objects_early_and_without_rest() {
    let mut bench = Bench::new();
    let leases = StoreLeases { incarnation: Actor(9), lsns_end: u64::MAX };
    bench.replica.stored(bench.now, StoreDone::Leased(leases), &mut bench.out);
    let weight = 1 << 20;
    let delta = field(1, 1).encode();
    for key in 1..=4 * (StoreBudget::default().bytes / weight) as u32 {
        bench.request(
            HOG,
            ReplicaRequest::Apply {
                place: place(key),
                delta: delta.clone(),
                cause: ApplyCause::Write,
            },
        );
        for effect in bench.replica.store_effects().collect::<Vec<_>>() {
            let done = match effect {
                StoreEffect::Reads(ReadEffect::Weigh { rows_count, .. }) => {
                    StoreDone::Weighed { weight: rows_count * weight }
                }
                StoreEffect::Wal(WalEffect::Append(record)) => {
                    StoreDone::Synced { through: record.lsn, wal_end: 0 }
                }
                StoreEffect::Rows(RowsEffect::Flush(flush)) => {
                    return assert!(flush.is_urgent && key > 64);
                }
                StoreEffect::Reads(_)
                | StoreEffect::Wal(_)
                | StoreEffect::Rows(_)
                | StoreEffect::Reopen => continue,
            };
            bench.replica.stored(bench.now, done, &mut bench.out);
        }
    }
    panic!("no flush has begun");
}
