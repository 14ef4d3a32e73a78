//! Expired values and dropped keyspaces give their space back on every node. All times are virtual.

use std::time::Duration;

use shoal_protocol::client::{KeyspaceKind, KeyspaceSpec};
use shoal_protocol::object::{Conflict, Object, Operation};
use shoal_sim::cluster::faults::Act;
use shoal_sim::cluster::stage::{Stage, USUAL};

const MINUTE: Option<Duration> = Some(Duration::from_secs(60));
/// Seconds in which a change is flushed and swept.
const SWEPT: u64 = 10;
const EXPIRING: KeyspaceSpec = KeyspaceSpec {
    kind: KeyspaceKind::Merging {
        conflict: Conflict::Lww,
        quorum: USUAL.quorum(),
        ttl_max_s: Some(120),
    },
    ..USUAL
};
/// Seconds after its last write in which a row of `EXPIRING` ends: `ttl_max`, a minute for the
/// clocks, and a slot.
const ENDED: u64 = 120 + 60 + 15 + SWEPT;

#[test]
fn expired_values_lose_their_bytes_on_every_replica_and_are_counted() {
    for (conflict, counted_as) in
        [(Conflict::Siblings, "tombstones"), (Conflict::Lww, "expired_rows")]
    {
        let mut stage = Stage::new(3);
        let keyspace = stage.create("sessions", conflict);
        stage.write(keyspace, 0..20, MINUTE);
        stage.write(keyspace, 20..25, None);
        stage.pause(SWEPT);
        assert_eq!((stage.sum("live_rows"), stage.copies_count(keyspace, 0)), (3 * 25, 3));

        stage.act(Act::Crash(2));
        stage.pause(60);
        assert_eq!(
            (stage.sum(counted_as), stage.copies_count(keyspace, 0)),
            (2 * 20, 0),
            "{conflict:?}"
        );

        stage.act(Act::Boot(2));
        stage.rest();
        stage.pause(SWEPT);
        assert_eq!(
            (stage.sum(counted_as), stage.sum("live_rows")),
            (3 * 20, 3 * 5),
            "{conflict:?}"
        );
        assert_eq!((stage.copies_count(keyspace, 0), stage.copies_count(keyspace, 20)), (0, 3));
    }
}

#[test]
fn a_node_that_starts_alone_with_a_clock_far_ahead_takes_no_bytes() {
    let mut stage = Stage::new(3);
    let keyspace = stage.create("sessions", Conflict::Lww);
    stage.write(keyspace, 0..1, Some(Duration::from_secs(3_600)));
    stage.pause(SWEPT);

    for node in 0..3 {
        stage.act(Act::Crash(node));
    }
    stage.act(Act::SetClock(2, Duration::from_secs(86_400)));
    for node in [2, 1, 0] {
        stage.act(Act::Boot(node));
        stage.pause(2 * SWEPT);
    }
    stage.rest();
    assert_eq!(stage.copies_count(keyspace, 0), 3);
}

#[test]
fn a_dropped_keyspace_leaves_no_row_and_no_hint_also_on_a_node_that_was_away() {
    let mut stage = Stage::new(5);
    let kept = stage.create("kept", Conflict::Siblings);
    let dropped = stage.create("dropped", Conflict::Siblings);
    stage.write(dropped, 0..40, None);
    stage.act(Act::Crash(4));
    stage.pause(30);
    stage.write(kept, 0..20, None);
    stage.pause(SWEPT);
    let kept_hints = stage.sum("hints_pending");
    stage.write(dropped, 40..80, None);
    stage.pause(SWEPT);
    assert!(kept_hints > 0 && stage.sum("hints_pending") > kept_hints);

    stage.drop_keyspace("dropped");
    stage.pause(SWEPT);
    assert_eq!((stage.sum("dropped_rows"), stage.sum("hints_pending")), (0, kept_hints));

    // A cluster is at rest only when every two holders have found each partition equal.
    stage.act(Act::Boot(4));
    stage.rest();
    stage.pause(SWEPT);
    assert_eq!((stage.sum("dropped_rows"), stage.sum("live_rows")), (0, 3 * 20));
    assert_eq!(
        stage.sum("pending_handoffs_lost"),
        0,
        "the change feeds of the other keyspace must stay complete"
    );
}

#[test]
fn an_expiring_keyspace_keeps_nothing_also_on_a_node_that_was_away() {
    let mut stage = Stage::new(3);
    let keyspace = stage.create_as("sessions", EXPIRING);
    stage.write(keyspace, 0..20, None);
    stage.act(Act::Crash(2));
    stage.write(keyspace, 10..30, MINUTE);
    stage.operate(0, keyspace, 0, Operation::Delete).unwrap();
    stage.pause(ENDED);
    assert_eq!(stage.sum("rows_bytes"), 0);

    stage.act(Act::Boot(2));
    stage.rest();
    stage.pause(SWEPT);
    assert_eq!((stage.sum("rows_bytes"), stage.sum("pending_handoffs_lost")), (0, 0));
    stage.write(keyspace, 0..1, None);
    assert_eq!(stage.copies_count(keyspace, 0), 3);
}

#[test]
fn a_watch_of_an_expiring_keyspace_sees_each_expiry_or_must_restart() {
    let mut stage = Stage::new(3);
    let expiring = stage.create_as("sessions", EXPIRING);
    let usual = stage.create("app", Conflict::Lww);
    stage.write(expiring, 0..1, MINUTE);
    stage.pause(1);
    let paused = stage.watch(expiring, 0, None).cursor;
    let other = stage.watch(usual, 0, None).cursor;

    let mut cursor = paused.clone();
    let mut seen = Vec::new();
    while stage.sum("rows_bytes") > 0 || seen.is_empty() {
        let changes =
            stage.watch(expiring, 0, Some(cursor.expect("a running watch keeps its position")));
        seen.extend(
            changes.rows.iter().map(|row| Object::decode(&row.object).unwrap().expiring().len()),
        );
        cursor = changes.cursor;
    }
    assert_eq!(seen.last(), Some(&0));
    assert!(stage.watch(expiring, 0, cursor).cursor.is_some());
    assert_eq!(stage.watch(expiring, 0, paused).cursor, None);
    assert!(stage.watch(usual, 0, other).cursor.is_some());
}

#[test]
fn a_delete_in_an_expiring_keyspace_hides_the_value_of_a_node_that_missed_it() {
    let mut stage = Stage::new(3);
    let keyspace = stage.create_as("sessions", EXPIRING);
    stage.write(keyspace, 0..1, None);
    stage.pause(1);
    stage.act(Act::Crash(2));
    stage.operate(0, keyspace, 0, Operation::Delete).unwrap();
    stage.pause(60);

    stage.act(Act::Boot(2));
    stage.rest();
    assert_eq!(stage.copies_count(keyspace, 0), 0);
    assert_eq!(
        stage.operate(0, keyspace, 1, Operation::Enable).map_err(|error| error.code()),
        Err("bad_request")
    );
}
