//! What an operator sees of redundancy, of long and of failing repairs, and the rate limit of a
//! running cluster.

use shoal_protocol::healing::RateOverride;
use shoal_protocol::time::WallTime;
use shoal_sim::cluster::faults::Act::{Boot, Crash, Disk, Hear, Hush, Wipe};
use shoal_sim::cluster::faults::{DiskAct, Talk};
use shoal_sim::cluster::stage::{Stage, USUAL};

#[test]
fn the_time_of_the_last_backup_replaces_a_wrong_one_and_outlasts_a_lost_disk() {
    let mut stage = Stage::new(3);
    stage.record_backup(0, WallTime(u64::MAX)).unwrap();
    assert!(stage.sum("last_backup_timestamp_seconds") < u64::MAX / 1_000);
    stage.record_backup(2, WallTime(7_000)).unwrap();

    for act in [Crash(0), Crash(1), Wipe(2), Boot(0), Boot(1), Boot(2)] {
        stage.act(act);
    }
    stage.pause(30);
    assert_eq!(stage.sum("last_backup_timestamp_seconds"), 3 * 7);
}

#[test]
fn a_slow_rebuild_shows_its_progress_without_a_warning_and_follows_a_new_rate() {
    let mut stage = Stage::new(3);
    let app = stage.create_as("app", USUAL);
    stage.write(app, 0..300, None);
    let slow = RateOverride { bytes_per_s: Some(1 << 20), objects_per_s: Some(1) };
    let refused = stage.set_repair_rate(0, RateOverride { bytes_per_s: Some(0), ..slow });
    assert_eq!(refused.unwrap_err().code(), "bad_request");
    stage.set_repair_rate(0, slow).unwrap();

    for act in [Crash(0), Crash(1), Wipe(2), Boot(0), Boot(1), Boot(2)] {
        stage.act(act);
    }
    stage.pause(30);
    assert_eq!(
        stage.sum("repair_rate_limit_bytes"),
        3 << 20,
        "the rate outlasts restarts and a lost disk"
    );
    let early = stage.status(0).members.iter().find(|member| member.catching_up).unwrap().progress;
    stage.pause(100);
    let status = stage.status(2);
    let late = status.members[0].progress;
    assert_eq!(status.warnings, [""; 0]);

    let before = early.bytes_done + early.bytes_left;
    let after = late.bytes_done + late.bytes_left;
    assert!(
        before.abs_diff(after) < after / 10 && late.bytes_left < early.bytes_left,
        "{early:?} {late:?}"
    );
    assert!(late.is_transfer && (120..240).contains(&late.seconds_left.unwrap()), "{late:?}");

    stage.set_repair_rate(1, RateOverride::default()).unwrap();
    stage.pause(10);
    assert_eq!([stage.sum("repair_left_partitions"), stage.sum("live_rows")], [0, 900]);
}

#[test]
fn every_node_warns_of_a_stalled_repair_unless_the_peer_is_down() {
    let mut stage = Stage::new(3);
    stage.create_as("app", USUAL);
    stage.act(Hush(2, Talk::Repair));
    stage.pause(60);
    assert_eq!(stage.warnings(0), "");
    stage.pause(90);
    let warnings = stage.status(1).warnings.join("\n");
    let parts = [
        "node-0 has made no progress with node-2",
        "in partition 0 (",
        "node-2 does not respond in time",
    ];
    assert!(parts.iter().all(|part| warnings.contains(part)), "{warnings}");
    assert_eq!(stage.sum("repair_stalled_partitions"), 4 * 256);

    stage.act(Crash(1));
    stage.pause(30);
    assert_eq!(stage.sum("repair_stalled_partitions"), 2 * 256);
    stage.act(Hear(2));
    stage.pause(240);
    assert_eq!(stage.status(0).warnings, [""; 0]);
}

#[test]
fn all_nodes_count_the_partitions_of_a_holder_that_is_down_or_incomplete() {
    let mut stage = Stage::new(4);
    stage.create_as("app", USUAL);
    assert_eq!(stage.sum("partitions_under_replicated"), 0);

    stage.act(Wipe(3));
    let count = stage.status(0).under_replicated_partitions;
    assert!((150..=220).contains(&count), "a status does not wait for gossip: {count}");
    stage.pause(30);
    assert_eq!(stage.sum("partitions_under_replicated"), 3 * count);

    stage.act(Hush(3, Talk::Repair));
    stage.act(Boot(3));
    stage.pause(30);
    assert_eq!(stage.sum("partitions_under_replicated"), 4 * count);
    stage.act(Hear(3));
    stage.pause(240);
    assert_eq!(stage.sum("partitions_under_replicated"), 0);
}

#[test]
fn every_node_warns_of_a_failed_store_and_counts_its_partitions() {
    let mut stage = Stage::new(3);
    let app = stage.create_as("app", USUAL);
    // The disk fails at each attempt to reopen the store. Being slow, it makes at most one between
    // two writes.
    stage.act(Disk(2, DiskAct::Slow(1_000)));
    for key in 0..20 {
        stage.act(Disk(2, DiskAct::ErrorIn(1)));
        stage.write(app, key..key + 1, None);
        stage.pause(1);
    }
    assert!((0..3).all(|node| stage.warnings(node).contains("node-2 has a failed store")));
    assert_eq!(stage.sum("partitions_under_replicated"), 3 * 256);
}
