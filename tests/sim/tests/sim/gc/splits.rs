//! Splits and absences of many days: the horizon waits until the node returns or is removed.

use shoal_protocol::client::{ClientResponse, DataRequest, Get, Operate};
use shoal_protocol::member::Presence;
use shoal_protocol::object::Value;

use super::*;

scripts! {
    the_horizon_waits_for_one_member_on_the_far_side_of_a_split: weak_writes_survive needs AllMembersSettle;
    a_context_from_the_far_side_drops_no_weak_write: a_later_floor_is_refused needs FloorsAreKnown;
    a_day_stays_open_until_a_past_owner_has_handed_its_rows_over: rows_of_a_leaver_stay needs LeftoversFirst;
}

/// Cuts `side` off from the other nodes, and waits until all have noticed. Returns the act that
/// ends the split.
fn split(stage: &mut Stage, nodes_count: usize, side: &[usize]) -> Act {
    let pairs = (0..nodes_count).flat_map(|one| (0..nodes_count).map(move |other| (one, other)));
    let links: Vec<_> =
        pairs.filter(|(one, other)| side.contains(one) != side.contains(other)).collect();
    stage.act(Act::Stop(links.clone()));
    stage.pause(6 * DAY_S);
    Act::Free(links)
}

fn weak(keyspace: KeyspaceId, key: u32) -> Operate {
    let operation = Operation::AddSibling { value: Value::json("1") };
    Operate {
        place: Stage::place(keyspace, key),
        operation,
        context: None,
        w: Some(1),
        quorum: None,
        level: None,
        is_lifetime_new: false,
    }
}

fn write_weakly(stage: &mut Stage, node: usize, keyspace: KeyspaceId, keys: Range<u32>) {
    for key in keys {
        _ = stage.send(node, DataRequest::Operate(weak(keyspace, key))).unwrap();
    }
}

/// Two nodes of one zone hold no partition together. Their clients ask for sloppy quorums in a
/// strict keyspace.
#[test]
fn the_horizon_waits_for_fallbacks_on_the_far_side_of_a_split() {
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
    assert_eq!(stage.gc(0).awaited.len(), 2);

    stage.act(heal);
    stage.purge(1);
    assert_eq!(shown_count(&mut stage, keyspace), KEYS.len());
}

fn weak_writes_survive() -> bool {
    let (mut stage, keyspace) = cluster(3, USUAL);
    stage.write(keyspace, 0..20, None);
    let heal = split(&mut stage, 3, &[2]);
    delete(&mut stage, keyspace, 0..20);
    write_weakly(&mut stage, 2, keyspace, 20..27);
    stage.pause(12 * DAY_S);

    stage.act(heal);
    stage.purge(1);
    shown_count(&mut stage, keyspace) == 7
}

/// A client reads on the side that purges, and writes on a node that does not know of its removal.
fn a_later_floor_is_refused() -> bool {
    let (mut stage, keyspace) = cluster(3, USUAL);
    split(&mut stage, 3, &[2]);
    write_weakly(&mut stage, 2, keyspace, 0..1);
    stage.remove(2, false).unwrap();
    for _ in 0..3 {
        stage.write(keyspace, 0..1, None);
        stage.pause(2 * DAY_S);
    }
    stage.pause(3 * DAY_S);
    let get = DataRequest::Get(Get {
        place: Stage::place(keyspace, 0),
        r: None,
        min_ctx: None,
        level: None,
    });
    let Ok(ClientResponse::Got(got)) = stage.send(0, get) else { panic!("no response") };
    let delete =
        Operate { operation: Operation::Delete, context: Some(got.context), ..weak(keyspace, 0) };
    stage.send(2, DataRequest::Operate(delete)).is_err()
}

/// Cuts the last of four nodes off, and lets it take writes alone. Returns their number, and the
/// end of the split.
fn write_alone(stage: &mut Stage, keyspace: KeyspaceId) -> (usize, Act) {
    let heal = split(stage, 4, &[3]);
    (
        KEYS.filter(|key| stage.send(3, DataRequest::Operate(weak(keyspace, *key))).is_ok())
            .count(),
        heal,
    )
}

fn rows_of_a_leaver_stay() -> bool {
    let (mut stage, keyspace) = cluster(4, USUAL);
    let (written_count, heal) = write_alone(&mut stage, keyspace);
    stage.begin_leave(3);
    stage.pause(12 * DAY_S);
    stage.act(heal);
    stage.purge(1);
    shown_count(&mut stage, keyspace) == written_count && stage.sum("set_aside_directories") == 0
}

#[test]
fn weak_writes_stay_if_their_partitions_move_away_during_a_split() {
    let (mut stage, keyspace) = cluster(4, USUAL);
    let (written_count, heal) = write_alone(&mut stage, keyspace);
    stage.set_zones(&["a", "b", "c", "c"]);
    stage.act(heal);
    stage.purge(1);
    assert_eq!(shown_count(&mut stage, keyspace), written_count);
}

#[test]
fn a_node_that_has_left_may_not_stop_while_only_its_memtables_have_a_write() {
    let mut stage = Stage::new(4);
    let keyspace = stage.create_as("app", USUAL);
    let heal = split(&mut stage, 4, &[3]);
    assert!(
        KEYS.into_iter()
            .any(|key| stage.send(3, DataRequest::Operate(weak(keyspace, key))).is_ok())
    );
    stage.begin_leave(3);
    stage.pause(20);
    stage.act(Act::Hush(3, Talk::Repair));
    stage.act(heal);
    stage.pause(40);
    let leaver = stage.id(3);
    let presence = |stage: &mut Stage| {
        stage
            .status(0)
            .members
            .iter()
            .find(|member| member.endpoint.node == leaver)
            .map(|member| member.presence)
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
    stage.purge(1);
    stage.act(Act::Crash(2));
    stage.act(Act::Wipe(1));
    stage.act(Act::Crash(0));
    act_on(&mut stage, Act::Boot, &[0, 1]);
    stage.pause(4 * DAY_S);

    for node in [0, 1] {
        let report = stage.gc(node);
        let warnings = stage.warnings(node);
        assert!(
            warnings.contains("node-1 has lost data and cannot catch up without node-2"),
            "{warnings}"
        );
        assert!(report.awaited.iter().any(|late| late.name == "node-2"), "{report:?}");
    }
    stage.remove(2, true).unwrap();
    stage.purge(1);
    assert_eq!(shown_count(&mut stage, keyspace), KEYS.len());
}
