//! The walk over Merkle trees: what it proves, and what it costs.

use std::time::Duration;

use bytes::Bytes;
use shoal_core::repair::{RepairConfig, RepairInput};
use shoal_protocol::codec;
use shoal_protocol::id::NodeId;
use shoal_protocol::object::Object;
use shoal_protocol::peer::PeerResponse;
use shoal_protocol::repair::{PageContent, RepairResponse};
use shoal_protocol::time::Day;
use shoal_sim::cluster::dice::Dice;
use shoal_sim::cluster::faults::{Act, Talk};
use shoal_sim::cluster::stage::{Stage, USUAL};
use shoal_sim::storage::partition;
use shoal_sim::walks::history::{Incident, run};
use shoal_sim::walks::{KEYSPACES, Replicas, WalkSettings, keys, value};
use shoal_storage::{RowKey, unpack_rows};
use shoal_testkit::tier;

const VALUE_BYTES: usize = 128;

fn rows(numbers: impl IntoIterator<Item = u64>) -> Vec<RowKey> {
    keys(KEYSPACES[0], numbers)
}

/// Returns replicas with so many of the same rows. Their pages and cuts are small.
fn holding(counts: &[u64]) -> Replicas {
    let repair =
        RepairConfig { cut_ranges_max: 16, page_bytes_max: 16 << 10, ..RepairConfig::default() };
    let settings = WalkSettings { repair, ..WalkSettings::default() };
    let mut replicas = Replicas::new(counts.len(), vec![partition()], settings, Dice::new(0));
    for (side, count) in replicas.sides.iter_mut().zip(counts).filter(|(_, count)| **count > 0) {
        let mut dice = Dice::new(1);
        side.load(
            rows(0..*count)
                .into_iter()
                .map(|key| (key, value(&mut dice, Day(9), VALUE_BYTES).encode()))
                .collect(),
        );
    }
    replicas
}

fn pull(replicas: &mut Replicas) {
    let pulls =
        (1..replicas.sides.len()).map(|source| (partition(), NodeId(source as u64))).collect();
    replicas.sides[0].tell(RepairInput::Wanted { pulls });
    replicas.connect(0);
}

fn held_count(replicas: &Replicas, side: usize, count: u64) -> u64 {
    replicas.sides[side]
        .durable(&rows(0..count))
        .into_iter()
        .filter(|held| *held != Object::default())
        .count() as u64
}

/// Returns the objects that a side has received, whether it needed them or not.
fn received_count(replicas: &Replicas, side: usize) -> u64 {
    let metrics = replicas.sides[side].repair.metrics();
    let applied = replicas.sides[side].replica.repaired();
    metrics.ingested.objects + metrics.redundant.objects + applied.anti_entropy.keys
}

/// Runs for a minute. At each step all sides get a write, and now and then one of them flushes.
fn run_under_writes(replicas: &mut Replicas, count: u64) {
    let until = replicas.after(Duration::from_mins(1));
    let keys = rows(0..count);
    while replicas.step(until) && replicas.sides[0].equal.len() < replicas.sides.len() - 1 {
        let Replicas { sides, dice, .. } = replicas;
        if dice.percent(15) {
            let key = &keys[dice.index(keys.len())];
            let delta = value(dice, Day(9), 16);
            for side in sides.iter_mut() {
                side.write(key, &delta);
            }
        }
        for side in sides.iter_mut().filter(|_| dice.percent(2)) {
            side.flush();
        }
    }
}

#[test]
fn a_clean_walk_keeps_its_promise_whatever_happens_between_its_steps() {
    for seed in tier::seeds([11, 55, 330]) {
        let incident = Incident::ALL[seed as usize % Incident::ALL.len()];
        assert_eq!(run(seed, incident, None), Ok(()), "seed {seed}, {incident:?}");
    }
}

#[test]
fn the_bytes_that_a_walk_reads_and_sends_follow_the_differences() {
    const COUNT: u64 = 20_000;
    let mut replicas = holding(&[COUNT, COUNT]);
    for differences in [0, 5, 40] {
        for key in rows((0..differences).map(|number| number * COUNT / differences + 7)) {
            replicas.sides[1].write(&key, &value(&mut replicas.dice, Day(9), 16));
        }
        for side in 0..2 {
            replicas.sides[side].flush();
            replicas.sides[side].settle();
            replicas.restart(side, replicas.sides[side].disk.copy());
        }
        let read_before = replicas.sides[1].disk.read_bytes();
        replicas.connect(0);
        replicas.run();

        let read = replicas.sides[1].disk.read_bytes() - read_before;
        let sent = replicas.sides[0].repair.metrics().overhead_bytes;
        println!("{differences} differences: {read} bytes read, {sent} sent");
        assert_eq!((replicas.sides[0].equal.len(), received_count(&replicas, 0)), (1, differences));
        assert!(read <= 100_000 + 40_000 * differences && sent <= 100 + 2_100 * differences);
    }
}

#[test]
fn two_replicas_that_begin_at_once_repair_each_difference_once() {
    let mut replicas = holding(&[10_000, 10_000]);
    for key in rows((0..10_000).step_by(500)) {
        replicas.sides[1].write(&key, &value(&mut replicas.dice, Day(9), 16));
    }
    replicas.sides[1].settle();
    for (side, peer) in [(0, NodeId(1)), (1, NodeId(0))] {
        replicas.connect(side);
        replicas.sides[side].tell(RepairInput::AntiEntropy([(peer, [partition()].into())].into()));
    }
    replicas.run();
    let walked_count = replicas.sides.iter().filter(|side| side.pages_count > 0).count();
    assert_eq!((walked_count, received_count(&replicas, 0)), (1, 20));
    assert!(replicas.sides.iter().all(|side| side.repair.never_clean_count() == 0));
}

#[test]
fn writes_after_a_cut_are_no_differences_although_only_one_side_has_flushed_them() {
    let mut replicas = holding(&[1_999, 2_000]);
    replicas.connect(0);
    while replicas.sides[0].repair.walks().next().is_none() {
        replicas.step(replicas.after(Duration::from_mins(1)));
    }
    for key in rows((0..2_000).step_by(10)) {
        let delta = value(&mut replicas.dice, Day(9), 16);
        for side in replicas.sides.iter_mut() {
            side.write(&key, &delta);
        }
    }
    replicas.sides[1].flush();
    replicas.sides[1].settle();
    replicas.run();
    assert_eq!((replicas.sides[0].equal.len(), received_count(&replicas, 0)), (1, 1));
}

#[test]
fn a_wiped_replica_gets_each_row_once_from_two_sources_under_writes() {
    let mut replicas = holding(&[0, 4_000, 4_000]);
    pull(&mut replicas);
    run_under_writes(&mut replicas, 4_000);
    assert_eq!((replicas.sides[0].pulled.len(), held_count(&replicas, 0, 4_000)), (2, 4_000));
    let received = received_count(&replicas, 0);
    let ingested = replicas.sides[0].repair.metrics().ingested;
    assert!(received <= 4_040 && ingested.objects >= 3_800, "{received} rows, {ingested:?}");
    assert!(replicas.wire_bytes < ingested.bytes, "pages are compressed");
}

#[test]
fn a_lost_page_is_requested_again_and_a_restart_fetches_no_row_twice() {
    let mut replicas = holding(&[0, 2_000]);
    replicas.loss_percent = 10;
    pull(&mut replicas);
    let until = replicas.after(Duration::from_mins(9));
    while received_count(&replicas, 0) < 1_000 {
        assert!(replicas.step(until));
    }
    replicas.restart(0, replicas.sides[0].disk.copy());
    let lacking_count = 2_000 - held_count(&replicas, 0, 2_000);
    pull(&mut replicas);
    while replicas.step(until) {}
    assert_eq!((replicas.sides[0].pulled.len(), received_count(&replicas, 0)), (1, lacking_count));
}

#[test]
fn a_writer_does_not_stay_ahead_of_a_walk() {
    let mut replicas = holding(&[0, 200]);
    let mut count = 200;
    pull(&mut replicas);
    while replicas.sides[0].pulled.is_empty() {
        let pages_count = replicas.sides[1].pages_count;
        assert!(replicas.step(replicas.after(Duration::from_mins(1))) && pages_count < 30);
        if replicas.sides[1].pages_count > pages_count {
            let object = value(&mut replicas.dice, Day(9), VALUE_BYTES).encode();
            replicas.sides[1].load(
                rows(count..count + 300).into_iter().map(|key| (key, object.clone())).collect(),
            );
            count += 300;
        }
    }
}

#[test]
fn rows_that_a_replica_does_not_ingest_are_applied_and_a_refused_one_holds_up_no_other() {
    let mut replicas = holding(&[0, 300]);
    replicas.sides[0].conduct.refuses_ingests = true;
    replicas.sides[0].conduct.refused_key = Some(rows([3])[0].place());
    pull(&mut replicas);
    replicas.run();
    assert_eq!((held_count(&replicas, 0, 300), replicas.sides[0].pulled.len()), (299, 0));
}

#[test]
fn a_row_that_the_peer_refuses_ends_a_pull_but_no_handover() {
    let mut replicas = holding(&[20, 0]);
    replicas.sides[1].conduct.refused_key = Some(rows([3])[0].place());
    pull(&mut replicas);
    replicas.run();
    assert_eq!(
        (
            held_count(&replicas, 1, 20),
            replicas.sides[0].pulled.len(),
            replicas.sides[0].equal.len()
        ),
        (19, 1, 0)
    );
}

#[test]
fn a_pull_ends_without_an_object_that_is_too_large_but_its_partition_does_not_count_as_equal() {
    let mut replicas = holding(&[0, 300]);
    replicas.tamper = |response| {
        let PeerResponse::Repair(RepairResponse::Page(page)) = response else { return };
        let PageContent::Rows { packed, .. } = &mut page.content else { return };
        let mut rows = unpack_rows(packed).unwrap();
        for (_, object) in rows.iter_mut().filter(|(position, _)| position.ends_with(b"0003")) {
            *object = None;
        }
        *packed = Bytes::from([&[0; 4], &codec::encode(&rows)[..]].concat());
    };
    pull(&mut replicas);
    replicas.run();
    assert_eq!(
        (
            held_count(&replicas, 0, 300),
            replicas.sides[0].pulled.len(),
            replicas.sides[0].equal.len()
        ),
        (299, 1, 0)
    );
}

#[test]
fn a_peer_that_lacks_most_of_a_partition_copies_it_and_is_not_sent_single_objects() {
    let mut replicas = holding(&[200, 0]);
    for (side, count) in [(0, 0), (1, 200)] {
        replicas.connect(side);
        replicas.run();
        assert_eq!(received_count(&replicas, 1), count);
    }
    assert!(replicas.sides.iter().all(|side| side.repair.never_clean_count() == 0));
}

#[test]
fn a_past_owner_hands_its_rows_over_and_merges_none() {
    let mut replicas = holding(&[20, 2_000]);
    replicas.sides[0].write(&rows([2_000])[0], &value(&mut replicas.dice, Day(9), 16));
    replicas.hold(0, true);
    replicas.connect(0);
    replicas.run();
    assert_eq!(
        (replicas.sides[0].equal.len(), received_count(&replicas, 0), received_count(&replicas, 1)),
        (1, 0, 1)
    );
    assert!(replicas.wire_bytes < 500 * VALUE_BYTES as u64);
}

#[test]
fn no_exchange_holds_its_place_during_the_walk_of_another() {
    let mut replicas = holding(&[0, 1_000, 1_000, 1_000]);
    pull(&mut replicas);
    while received_count(&replicas, 0) < 500 {
        assert!(replicas.step(replicas.after(Duration::from_mins(1))));
    }
    assert!(replicas.sides[0].repair.metrics().exchanges_count >= 1);
    replicas.run();
    assert_eq!((replicas.sides[0].pulled.len(), received_count(&replicas, 0)), (3, 1_000));
}

#[test]
fn a_source_that_is_catching_up_is_retried_later_and_never_believed() {
    let mut replicas = holding(&[0, 50]);
    for (is_catching_up, expected) in [(true, (0, 0)), (false, (50, 1)), (false, (50, 1))] {
        replicas.sides[1].conduct.is_catching_up = is_catching_up;
        pull(&mut replicas);
        replicas.run();
        assert_eq!((received_count(&replicas, 0), replicas.sides[0].pulled.len()), expected);
    }
}

#[test]
fn periodic_exchanges_wait_up_to_an_hour_for_a_side_that_purges() {
    let mut replicas = holding(&[9, 10]);
    replicas.sides[1].conduct.is_purging = true;
    replicas.connect(0);
    replicas.run();
    replicas.sides[1].write(&rows([10])[0], &value(&mut replicas.dice, Day(9), 16));
    for (until, count) in [(55, 1), (75, 2)]
        .map(|(minutes, count)| (replicas.after(Duration::from_mins(minutes)), count))
    {
        while replicas.step(until) {}
        assert_eq!(received_count(&replicas, 0), count);
    }
}

#[test]
fn hinted_handoff_does_not_send_a_wiped_node_what_it_pulls() {
    let mut stage = Stage::new(3);
    let keyspace = stage.create_as("app", USUAL);
    stage.act(Act::Wipe(2));
    stage.write(keyspace, 0..100, None);
    // A large transfer would take longer than the handoff.
    stage.act(Act::Hush(2, Talk::Repair));
    stage.act(Act::Boot(2));
    stage.pause(10);
    stage.act(Act::Hear(2));
    stage.rest();
    let received = ["transfer", "anti_entropy", "hinted_handoff"]
        .map(|cause| stage.sum(&format!("repair_keys_{cause}")));
    assert!(received[0] >= 90 && received.iter().sum::<u64>() <= 110, "{received:?}");
}

/// Returns regions of `size` replicas that have just been connected. Each has so many rows that the
/// others lack.
fn after_split(size: usize, counts: &[u64]) -> Replicas {
    let mut replicas = Replicas::new(
        size * counts.len(),
        vec![partition()],
        WalkSettings::default(),
        Dice::new(0),
    );
    replicas.regions =
        (0..replicas.sides.len()).map(|side| ["eu", "us", "ap"][side / size]).collect();
    for side in 0..replicas.sides.len() {
        let first: u64 = counts[..side / size].iter().sum();
        let mut dice = Dice::new(first);
        let keys = rows(first..first + counts[side / size]);
        if !keys.is_empty() {
            replicas.sides[side].load(
                keys.into_iter()
                    .map(|key| (key, value(&mut dice, Day(9), 8_000).encode()))
                    .collect(),
            );
        }
        replicas.hold(side, false);
        replicas.connect(side);
    }
    replicas
}

#[test]
fn a_row_enters_a_region_once_after_a_split_and_when_the_region_is_new() {
    let far_bytes = |size: usize, counts: &[u64]| {
        let mut replicas = after_split(size, counts);
        replicas.run();
        assert!((0..replicas.sides.len()).all(|side| held_count(&replicas, side, 90) == 90));
        assert!(replicas.sides.iter().all(|side| side.repair.never_clean_count() == 0));
        replicas.far_bytes
    };
    let one_copy = far_bytes(1, &[90, 0]);
    for counts in [&[90, 0][..], &[30, 30, 30][..]] {
        let each = far_bytes(3, counts) / (counts.len() as u64 - 1);
        assert!(each < one_copy * 3 / 2, "{counts:?}: {each} bytes, and one copy has {one_copy}");
    }
}

#[test]
fn a_row_enters_a_wiped_region_once() {
    let far_bytes_with = |size: usize| {
        let mut replicas = after_split(size, &[90, 0]);
        for side in &mut replicas.sides {
            side.repair.note_replaced((size..2 * size).map(|index| NodeId(index as u64)));
        }
        replicas.run();
        assert!((size..2 * size).all(|side| held_count(&replicas, side, 90) == 90));
        replicas.far_bytes
    };
    let alone = far_bytes_with(1);
    let of_three = far_bytes_with(3);
    assert!(of_three < alone * 3 / 2, "{of_three} bytes, and one copy has {alone}");
}

#[test]
fn a_gateway_that_times_out_is_not_given_up_at_once() {
    let mut replicas = after_split(2, &[9, 0]);
    replicas.loss_percent = 100;
    let behind_counts = [85, 600].map(|seconds| {
        let until = replicas.after(Duration::from_secs(seconds));
        while replicas.step(until) {}
        replicas.sides[3].repair.behind().len()
    });
    assert_eq!(behind_counts, [1, 0]);
}

#[test]
fn a_region_does_not_wait_for_a_gateway_that_cannot_serve() {
    let mut replicas = after_split(2, &[9, 0]);
    replicas.sides[2].conduct.is_catching_up = true;
    replicas.sides[3].tell(RepairInput::Wanted { pulls: [(partition(), NodeId(0))].into() });
    replicas.run();
    assert_eq!(replicas.sides[3].pulled, [partition()]);
}

#[test]
fn a_missed_write_lags_until_it_has_crossed_and_reaches_all_holders_although_the_first_cannot_serve()
 {
    let mut replicas = after_split(3, &[1, 1]);
    assert_eq!(replicas.sides[0].repair.compared_age(replicas.after(Duration::ZERO), "us"), None);
    replicas.run();
    let now = replicas.after(Duration::ZERO);
    assert!(replicas.sides[0].repair.compared_age(now, "us").is_some());

    replicas.sides[3].conduct.is_catching_up = true;
    replicas.sides[0].write(&rows([2])[0], &value(&mut Dice::new(7), Day(9), 16));
    replicas.sides[0].settle();
    replicas.sides[0].tell(RepairInput::Lost { peer: NodeId(3), partitions: [partition()].into() });
    assert_eq!(replicas.sides[0].repair.oldest_backlog("us"), Some(now));
    replicas.run();
    assert_eq!(replicas.sides[0].repair.oldest_backlog("us"), None);
    assert_eq!([4, 5].map(|side| held_count(&replicas, side, 3)), [3, 3]);
}

#[test]
fn a_sync_counts_no_walk_that_began_before_it() {
    let mut replicas = after_split(2, &[1, 1]);
    replicas.run();
    replicas.sides[0].tell(RepairInput::FullAntiEntropy);
    replicas.sides[0].settle();
    replicas.sides[0].write(&rows([2])[0], &value(&mut Dice::new(7), Day(9), 16));
    replicas.sides[0].settle();

    replicas.sides[0].tell(RepairInput::SyncRegions(7));
    let until = replicas.after(Duration::from_mins(1));
    while replicas.sides[0].repair.unsynced_count(7, "us") > 0 {
        assert!(replicas.step(until));
    }
    assert_eq!([2, 3].map(|side| held_count(&replicas, side, 3)), [3, 3]);
}
