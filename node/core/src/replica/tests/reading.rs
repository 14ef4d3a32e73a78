//! Reads of rows and pages: what they cost their tenant, and how long others wait behind them.

use shoal_protocol::conditional::{Ballot, VoteRequest};

use super::*;
use crate::admission::HEADS_MAX;
use crate::replica::scheduler::{Arrival, Gate};

#[test]
fn a_row_is_read_after_few_rows_of_a_principal_that_wants_many() {
    let mut bench = Bench::new();
    for key in 1..=1_000 {
        bench.get(HOG, key);
    }
    bench.get(OTHER, 0);
    let mut loaded = Vec::new();
    while bench.replica.waiting_count() > 0 {
        loaded.extend(bench.complete(&Object::default()));
        bench.now.instant = bench.now.instant + PAST;
    }
    assert_eq!(loaded.iter().position(|key| key.place() == place(0)), Some(128));
    assert_eq!(bench.responses(HOG).len(), 1_000);
}

#[test]
fn a_thousand_subjects_read_as_many_rows_and_pages_at_a_time_as_two() {
    let mut bench = Bench::new();
    for key in 1..=1_000 {
        let subject = HOG + (u64::from(key) << 32);
        bench.get(subject, key);
        bench.scan(subject);
    }
    assert_eq!((bench.replica.parked.len(), bench.replica.scans.len()), (256, 8));

    bench.get(OTHER, 0);
    bench.scan(OTHER);
    assert_eq!((bench.replica.parked.len(), bench.replica.scans.len()), (257, 9));
}

#[test]
fn a_principal_with_large_rows_reads_one_at_a_time_while_another_one_reads() {
    let mut bench = Bench::new();
    let large = large();
    for key in 1..=100 {
        bench.get(HOG, key);
    }
    bench.get(OTHER, 0);
    let mut loaded_count = bench.complete(&large).len();
    while bench.responses(OTHER).is_empty() {
        bench.now.instant = bench.now.instant + PAST;
        loaded_count += bench.complete(&large).len();
    }
    assert!(
        loaded_count <= 110,
        "each row is fetched once before the other tenant's: {loaded_count}"
    );

    bench.now.instant = bench.now.instant + PAST;
    bench.get(OTHER, 1_000);
    assert!(bench.complete(&large).len() <= 2);
}

#[test]
fn a_principal_has_few_pages_in_flight_and_each_joins_few_large_objects() {
    let mut bench = Bench::new();
    for key in 0..10 {
        bench.replica.store.apply(
            &RowKey::new(PARTITION, &place(key)),
            &large(),
            large().encode(),
            &mut Vec::new(),
        );
    }
    for _ in 0..36 {
        bench.scan(HOG);
    }
    assert_eq!(bench.replica.scheduler.len(), 32);
    bench.replica.quantum.begin(0);
    bench.complete(&Object::default());
    let (tenant, bytes) = bench.replica.quantum.spent()[0];
    assert_eq!((bytes / 750_000, tenant), (4 * 2, Tenant::of(HOG)));

    bench.grant_quantum(OTHER);
    bench.scan(OTHER);
    assert_eq!((bench.replica.scheduler.len(), bench.reads().len()), (32, 1));
}

#[test]
fn large_deltas_count_for_a_load_although_the_rows_have_removed_their_content() {
    let mut bench = Bench::new();
    let keys: Vec<RowKey> = (0..10).map(|key| RowKey::new(PARTITION, &place(key))).collect();
    for key in &keys {
        bench.replica.store.apply(key, &large(), large().encode(), &mut Vec::new());
        bench.replica.store.visible(key, &mut Vec::new());
    }

    let object = Object::of_context(large().context().clone()).encode();
    let row = Some(RowRead::Found(StoredRow { object, lsn: Lsn(0), digest: Digest(1) }));
    let rows = keys.iter().map(|key| LoadedRow { key: key.clone(), row: row.clone() }).collect();
    bench.replica.stored(
        bench.now,
        StoreDone::Loaded { rows, at: RowsAt::default() },
        &mut bench.out,
    );
    let is_ready = |key: &&RowKey| {
        matches!(bench.replica.store.visible(key, &mut Vec::new()), Visible::Ready(_))
    };
    assert_eq!(keys.iter().filter(is_ready).count(), 2);
}

#[test]
fn large_deltas_count_for_a_page_although_later_ones_have_removed_their_content() {
    let mut bench = Bench::new();
    let keys: Vec<RowKey> = (0..10).map(|key| RowKey::new(PARTITION, &place(key))).collect();
    for key in keys.iter() {
        _ = bench.replica.store.apply(key, &large(), large().encode(), &mut Vec::new());
    }
    bench.scan(HOG);
    let Some(ReadEffect::Scan(request)) = bench.reads().pop() else { panic!("no page is read") };

    let object = Some((Object::of_context(large().context().clone()).encode(), Lsn(0)));
    let rows = keys
        .into_iter()
        .map(|key| ScannedRow { key, object: object.clone(), examined: None, damaged: false })
        .collect();
    let read = ScannedRows {
        id: request.id,
        rows,
        suspect: None,
        finished: true,
        weight: 0,
        at: RowsAt::default(),
    };
    bench.replica.stored(bench.now, StoreDone::Scanned(read), &mut bench.out);
    let (_, bytes) = bench.replica.quantum.spent()[0];
    assert_eq!(bytes / 750_000, 2);
}

#[test]
fn the_vote_of_a_read_waits_for_its_own_row_and_for_no_quantum() {
    let mut bench = Bench::new();
    let read = |key| ReplicaRequest::Vote {
        place: place(key),
        request: VoteRequest::Read { have: Ballot(0) },
    };
    bench.get(OTHER, 0);
    bench.complete(&Object::default());
    bench.replica.quantum.begin(0);

    for key in 1..=1_000 {
        bench.request(HOG, read(key));
    }
    assert_eq!(bench.replica.parked.len(), 128);
    bench.request(HOG, read(0));
    assert!(matches!(bench.out.last(), Some(ReplicaEffect::Voted { to: HOG, .. })));
}

#[test]
fn a_watch_loads_no_row_without_a_quantum_and_holds_up_no_vote() {
    let mut bench = Bench::new();
    bench.replica.quantum.begin(0);

    bench.request(
        HOG,
        ReplicaRequest::Watch(WatchRequest::Show { place: place(0), bytes_max: None }),
    );
    for key in 1..=100 {
        bench.request(
            HOG,
            ReplicaRequest::Vote {
                place: place(key),
                request: VoteRequest::Read { have: Ballot(0) },
            },
        );
    }
    while !bench.complete(&Object::default()).is_empty() {}
    assert_eq!(bench.replica.scheduler.len(), 1);

    bench.grant_quantum(HOG);
    assert_eq!((bench.replica.scheduler.len(), bench.complete(&Object::default()).len()), (0, 1));
}

#[test]
fn requests_that_have_waited_for_their_row_twice_stay_before_the_later_ones_of_their_key() {
    let mut replica = Bench::new().replica;
    let tenant = Tenant::of(HOG);
    replica.quantum.begin(0);
    for (now, from) in [(1, 3), (1, 4), (2, 1), (2, 2)] {
        let request =
            ReplicaRequest::Get { place: place(0), have: None, bytes_max: None, footprint: None };
        let incoming = IncomingRequest::new(from, Instant(9), PARTITION, Some(tenant), request);
        let mut gate =
            Gate { now: Instant(now), quantum: &mut replica.quantum, lacks_row: &|_, _| false };
        assert!(replica.scheduler.admit(&mut gate, tenant, incoming, Arrival::Resumed).is_none());
    }
    assert_eq!(
        replica.scheduler.take_all().iter().map(|incoming| incoming.from).collect::<Vec<_>>(),
        [1, 2, 3, 4]
    );
}

#[test]
fn a_completion_wakes_few_subjects_of_a_credential_and_their_tickets_wake_the_rest() {
    let mut bench = Bench::new();
    for subject in 1..=1_000 {
        bench.get(HOG + (subject << 32), 0);
    }
    let rows =
        vec![LoadedRow { key: RowKey::new(PARTITION, &place(0)), row: Some(RowRead::Absent) }];
    bench.replica.stored(
        bench.now,
        StoreDone::Loaded { rows, at: RowsAt::default() },
        &mut bench.out,
    );
    assert_eq!(bench.replica.quantum.waiting.len(), HEADS_MAX);

    while let Some(tenant) = bench.replica.quantum.waiting.pop() {
        bench.replica.resume(bench.now, tenant, &mut bench.out);
    }
    assert_eq!((bench.out.len(), bench.replica.waiting_count()), (1_000, 0));
}
