//! Splits and absences of many days: the horizon waits, or the dropped rows are saved, and the status says which.

use shoal_protocol::causality::Dot;
use shoal_protocol::client::{ClientResponse, DataRequest, Get, Operate};
use shoal_protocol::member::Presence;
use shoal_protocol::object::{Mint, Object, Value, bind};
use shoal_protocol::peer::{ApplyCause, PeerRequest, PeerResponse, ReplicaRequest};
use shoal_protocol::time::Hlc;

use super::*;

scripts! {
    the_horizon_waits_for_fallbacks_on_the_far_side_of_a_split: sloppy_writes_survive needs EnoughFallbacks;
    weak_writes_are_saved_apart_from_values_that_were_deleted: weak_writes_are_saved needs Salvages;
    an_intact_node_that_recognizes_old_copies_keeps_its_rows: rows_of_the_intact_node_stay needs PositionsAreStored;
    an_intact_node_saves_what_old_copies_make_it_drop: rows_of_the_intact_node_are_saved needs Salvages;
    a_context_from_the_far_side_drops_no_weak_write: a_later_floor_is_refused needs FloorsAreKnown;
    a_take_over_does_not_wait_for_hinted_handoff: a_take_over_begins_at_once needs TakesOverAtOnce;
    a_day_stays_open_until_a_past_owner_has_handed_its_rows_over: rows_of_a_past_owner_stay needs LeftoversFirst;
    a_late_write_is_shared_and_saved_by_a_store_that_has_settled: a_late_write_is_saved needs SharesLateWrites, Salvages;
}

/// Cuts `side` off from the other nodes, and waits until all have noticed. Returns the act that ends the split.
fn split(stage: &mut Stage, nodes_count: usize, side: &[usize]) -> Act {
    let pairs = (0..nodes_count).flat_map(|one| (0..nodes_count).map(move |other| (one, other)));
    let links: Vec<_> = pairs.filter(|(one, other)| side.contains(one) != side.contains(other)).collect();
    stage.act(Act::Stop(links.clone()));
    stage.pause(6 * DAY_S);
    Act::Free(links)
}

fn weak(keyspace: KeyspaceId, key: u32) -> Operate {
    let operation = Operation::AddSibling { value: Value::json("1") };
    Operate { place: Stage::place(keyspace, key), operation, context: None, w: Some(1), quorum: None }
}

fn write_weakly(stage: &mut Stage, node: usize, keyspace: KeyspaceId, keys: Range<u32>) {
    keys.for_each(|key| _ = stage.send(node, DataRequest::Operate(weak(keyspace, key))).unwrap());
}

/// Two nodes of one zone hold no partition together. Their clients ask for sloppy quorums in a strict keyspace.
fn sloppy_writes_survive() -> bool {
    let mut stage = Stage::with_days(5, DAYS);
    stage.set_zones(&["a", "a", "b", "c", "c"]);
    let keyspace = stage.create_as("app", USUAL);
    stage.purge(0);
    let heal = split(&mut stage, 5, &[3, 4]);
    for key in KEYS {
        let sloppy = Operate { w: None, quorum: Some(QuorumMode::Sloppy), ..weak(keyspace, key) };
        stage.send(3, DataRequest::Operate(sloppy)).unwrap();
    }
    stage.pause(3 * DAY_S);
    let needed: Vec<_> = stage.gc(0).awaited.iter().filter(|late| late.is_needed).map(|late| late.node).collect();

    stage.act(heal);
    stage.purge(1);
    let is_kept = shown_count(&mut stage, keyspace) == KEYS.len();
    assert!(!is_kept || needed == [stage.id(3), stage.id(4)] && stage.salvaged_counts() == [0, 0]);
    is_kept
}

fn weak_writes_are_saved() -> bool {
    let (mut stage, keyspace) = cluster(3, USUAL);
    stage.write(keyspace, 0..10, None);
    (10..20).for_each(|key| stage.visit(keyspace, key, &weak(keyspace, key).operation));
    stage.purge(1);
    let heal = split(&mut stage, 3, &[2]);
    delete(&mut stage, keyspace, 0..20);
    write_weakly(&mut stage, 2, keyspace, 20..27);
    stage.pause(6 * DAY_S);
    assert_eq!([0, 2].map(|node| stage.warnings(node).contains("no majority for more than a day")), [false, true]);

    stage.act(heal);
    stage.purge(1);
    stage.act(Act::Crash(2));
    stage.act(Act::Boot(2));
    stage.pause(2);
    assert_eq!(shown_count(&mut stage, keyspace), 0);
    stage.salvaged_counts() == [7, 0] && stage.warnings(2).contains("salvage-*.ndjson")
}

/// Two nodes run from old copies for longer than the horizon waits for the third. After writes and a restart, it no longer
/// recognizes them.
fn after_old_copies(are_restarted: bool) -> (Stage, KeyspaceId) {
    let (mut stage, keyspace) = cluster(3, USUAL);
    act_on(&mut stage, Act::Snapshot, &[0, 1]);
    stage.write(keyspace, KEYS, None);
    stage.purge(2);
    stage.act(Act::Crash(2));
    act_on(&mut stage, Act::Mount, &[0, 1]);
    act_on(&mut stage, Act::Boot, &[0, 1]);
    stage.pause(12 * DAY_S);
    if are_restarted {
        (1_000..1_020).for_each(|key| stage.write_through(0, keyspace, key).unwrap());
        act_on(&mut stage, Act::Crash, &[0, 1]);
        act_on(&mut stage, Act::Boot, &[0, 1]);
    }

    stage.act(Act::Boot(2));
    stage.pause(6 * DAY_S);
    (stage, keyspace)
}

fn rows_of_the_intact_node_stay() -> bool {
    let (mut stage, keyspace) = after_old_copies(false);
    shown_count(&mut stage, keyspace) == KEYS.len()
}

fn rows_of_the_intact_node_are_saved() -> bool {
    let (stage, _) = after_old_copies(true);
    stage.salvaged_counts() == [0, KEYS.len()] && stage.warnings(2).contains("has saved them")
}

/// A client reads on the side that purges, and writes on the other one.
fn a_later_floor_is_refused() -> bool {
    let (mut stage, keyspace) = cluster(3, USUAL);
    let heal = split(&mut stage, 3, &[2]);
    write_weakly(&mut stage, 2, keyspace, 0..1);
    for _ in 0..3 {
        stage.write(keyspace, 0..1, None);
        stage.pause(2 * DAY_S);
    }
    stage.pause(3 * DAY_S);
    let get = Get { place: Stage::place(keyspace, 0), r: None, min_ctx: None };
    let Ok(ClientResponse::Got(got)) = stage.send(0, DataRequest::Get(get)) else { panic!("no response") };
    let delete = Operate { operation: Operation::Delete, context: Some(got.context), ..weak(keyspace, 0) };
    _ = stage.send(2, DataRequest::Operate(delete));

    stage.act(heal);
    stage.purge(1);
    stage.salvaged_counts() == [1, 0]
}

/// Both sides have pending handoffs, which cannot be delivered.
fn a_take_over_begins_at_once() -> bool {
    let (mut stage, keyspace) = cluster(3, USUAL);
    let heal = split(&mut stage, 3, &[2]);
    write_weakly(&mut stage, 2, keyspace, 0..1);
    stage.write(keyspace, 1..20, None);
    let horizon = stage.gc(0).horizon;
    stage.act(Act::Hush(2, Talk::Handoff));
    stage.act(heal);
    stage.pause(20);
    stage.gc(2).horizon >= horizon && stage.gc(2).behind_partitions == 0
}

/// A node takes writes alone while its partitions move away. The horizon waits for it.
fn rows_of_a_past_owner_stay() -> bool {
    let mut stage = Stage::with_days(4, GcConfig { away_days: 1_000, ..DAYS });
    let keyspace = stage.create_as("app", USUAL);
    stage.purge(0);
    let heal = split(&mut stage, 4, &[3]);
    let written_count = KEYS.filter(|key| stage.send(3, DataRequest::Operate(weak(keyspace, *key))).is_ok()).count();
    stage.set_zones(&["a", "b", "c", "c"]);
    stage.act(heal);
    stage.purge(1);
    shown_count(&mut stage, keyspace) == written_count && stage.salvaged_counts() == [0, 0]
}

/// Node 0 has settled a day. Node 1 has compared its partitions with it, and waits for node 2 when the write arrives.
fn a_late_write_is_saved() -> bool {
    let (mut stage, keyspace) = cluster(3, USUAL);
    let links = vec![(1, 2), (2, 1)];
    stage.act(Act::Stop(links.clone()));
    stage.pause(2 * DAY_S);
    let dot = Dot { actor: Actor::incarnation(1 << 32).until(stage.gc(1).horizon.plus(1)), n: 1 };
    let mint = Mint { dot, prev: 0, hlc: Hlc(1), total: None };
    let Operate { place, operation, .. } = weak(keyspace, 0);
    let delta = bind(&operation, &mint, &Object::default()).unwrap().encode();
    let apply = PeerRequest::Replica(ReplicaRequest::Apply { place, delta, cause: ApplyCause::Hint });
    assert!(matches!(stage.request_as(0, 1, apply), PeerResponse::Applied(_)));
    assert_eq!(stage.salvaged_counts(), [0, 0]);

    stage.act(Act::Free(links));
    stage.purge(1);
    stage.salvaged_counts() == [0, 1]
}

#[test]
fn a_node_that_has_left_may_not_stop_while_only_its_memtables_have_a_write() {
    let mut stage = Stage::new(4);
    let keyspace = stage.create_as("app", USUAL);
    let heal = split(&mut stage, 4, &[3]);
    assert!(KEYS.into_iter().any(|key| stage.send(3, DataRequest::Operate(weak(keyspace, key))).is_ok()));
    stage.begin_leave(3);
    stage.pause(20);
    stage.act(Act::Hush(3, Talk::Repair));
    stage.act(heal);
    stage.pause(40);
    let leaver = stage.id(3);
    let presence = |stage: &mut Stage| {
        stage.status(0).members.iter().find(|member| member.endpoint.node == leaver).map(|member| member.presence)
    };
    assert_eq!(presence(&mut stage), Some(Presence::Parting));

    stage.act(Act::Hear(3));
    stage.pause(120);
    assert_eq!(presence(&mut stage), Some(Presence::Parted));
}

#[test]
fn the_status_names_the_absent_node_that_a_wiped_one_waits_for_and_the_remedy_works() {
    let (mut stage, keyspace) = cluster(3, USUAL);
    stage.write(keyspace, KEYS, None);
    stage.act(Act::Crash(2));
    stage.purge(1);
    stage.act(Act::Wipe(1));
    stage.act(Act::Crash(0));
    act_on(&mut stage, Act::Boot, &[0, 1]);
    stage.pause(4 * DAY_S);

    for node in [0, 1] {
        let (report, warnings) = (stage.gc(node), stage.warnings(node));
        assert!(warnings.contains("node-1 has lost data and cannot catch up without node-2"), "{warnings}");
        assert!(report.awaited.iter().any(|late| late.node == stage.id(2) && late.is_needed), "{report:?}");
        assert_eq!(report.left_out, []);
    }
    stage.remove(2, true).unwrap();
    stage.purge(1);
    assert_eq!(shown_count(&mut stage, keyspace), KEYS.len());
}
