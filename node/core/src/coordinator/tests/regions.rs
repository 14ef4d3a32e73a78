//! Levels and relays. Nodes 1 to 3 are in eu, 4 to 6 in us, and 7 to 9 in ap.

use shoal_protocol::object::Footprint;
use shoal_protocol::peer::{ApplyCause, RelayedAck};
use shoal_protocol::region::Level;

use super::*;

fn world() -> Scene {
    world_of(9)
}

/// Creates a cluster whose nodes from 10 on are in eu, too.
fn world_of(count: u64) -> Scene {
    let region = |n: u64| [("eu", 0), ("us", 80), ("ap", 220)][(n as usize - 1) / 3 % 3];
    let nodes = (1..=count)
        .map(|n| (NodeId(n), NodeRole { region: region(n).0.into(), ..NodeRole::active("z") }));
    let stores =
        (1..=count).map(|n| (NodeId(n), StoreMark::first(Actor::incarnation(n)))).collect();
    Scene {
        rings: Rings::new(&[Layout::new(Intent::first(nodes.collect()), stores)], None).unwrap(),
        alive: (1..=count).map(NodeId).collect(),
        far: (4..=9)
            .map(|n| (NodeId(n), Distance::of(Duration::from_millis(region(n).1))))
            .collect(),
        ..Scene::new()
    }
}

/// Starts a write, which all of eu acknowledges.
fn written_in_eu(level: Level) -> Scene {
    let mut scene = world();
    scene.start(DataRequest::Write(client::Write { level: Some(level), ..bound(put(1).encode()) }));
    assert_eq!(scene.trace, "request 1 validate\n");
    for node in 1..=3 {
        scene.respond(node, applied());
    }
    scene
}

/// Returns the receivers of all requests to a region.
fn asked(scene: &Scene, region: &str) -> Vec<u64> {
    scene
        .requests
        .iter()
        .filter(|(_, to)| scene.rings.region_of(*to) == region)
        .map(|(_, to)| to.0)
        .collect()
}

/// Lets the last relay in a region respond with the acks of these nodes.
fn relay(scene: &mut Scene, region: &str, nodes: &[u64]) {
    let PeerResponse::Applied(applied) = applied() else { unreachable!() };
    let acks = nodes.iter().map(|node| RelayedAck {
        node: NodeId(*node),
        kept_for: None,
        applied: applied.clone(),
    });
    let last = asked(scene, region).pop().unwrap();
    scene.respond(last, PeerResponse::Relayed(acks.collect()));
}

fn read_at(level: Level) -> DataRequest {
    DataRequest::Get(Get { place: place(), r: None, min_ctx: None, level: Some(level) })
}

fn scan_at(level: Level) -> DataRequest {
    let DataRequest::Scan(scan) = scanning::keys(10) else { unreachable!() };
    DataRequest::Scan(client::Scan { level: Some(level), ..scan })
}

fn lacks(region: &str, replied: u8) -> RequestError {
    RequestError::Unavailable { replied, needed: 2, region: Some(region.into()) }
}

#[test]
fn a_local_write_crosses_once_and_a_silent_region_gets_one_handoff() {
    let mut scene = written_in_eu(Level::Local);
    assert!(matches!(scene.response, Some(Ok(_))));
    relay(&mut scene, "us", &[4, 5]);
    scene.wait(1_000);
    assert_eq!(["us", "ap"].map(|region| asked(&scene, region).len()), [1, 1]);
    assert_eq!(scene.trace.matches("hands off").count(), 1);
    assert!(
        scene.trace.ends_with(&format!("hands off to {}\n", asked(&scene, "ap")[0])),
        "{}",
        scene.trace
    );
}

#[test]
fn a_global_write_needs_a_quorum_in_one_more_region() {
    let mut scene = written_in_eu(Level::Global);
    relay(&mut scene, "us", &[4]);
    relay(&mut scene, "ap", &[7]);
    assert!(scene.response.is_none());
    relay(&mut scene, "ap", &[8]);
    assert!(matches!(scene.response, Some(Ok(_))));
}

#[test]
fn a_silent_relay_is_passed_over_after_its_round_trip() {
    let mut scene = written_in_eu(Level::Each);
    relay(&mut scene, "us", &[4, 5]);
    for (ms, asked_count) in [(400, 1), (100, 2)] {
        scene.wait(ms);
        assert_eq!(["us", "ap"].map(|region| asked(&scene, region).len()), [1, asked_count]);
    }
    assert!(scene.response.is_none());
    relay(&mut scene, "ap", &[8, 9]);
    assert!(matches!(scene.response, Some(Ok(_))));
}

#[test]
fn a_lost_region_makes_an_open_write_unknown_and_is_named_to_later_requests() {
    let mut scene = written_in_eu(Level::Each);
    for node in 7..=9 {
        scene.down(node);
    }
    assert!(matches!(scene.response, Some(Err(RequestError::Unknown { .. }))));
    scene.start(read_at(Level::Each));
    assert_eq!(scene.response, Some(Err(lacks("ap", 0))));
}

#[test]
fn a_relay_without_a_quorum_stores_the_write_and_notes_the_handoffs_of_its_region() {
    let mut scene = world();
    scene.down(2);
    scene.down(3);
    let delta = put(1).encode();
    let cause = ApplyCause::Write;
    let quorum = QuorumMode::Strict;
    let call = scene.call(ReplicaRequest::Relay { place: place(), delta, cause, w: None, quorum });
    scene.run(|coordinator, cluster, out| coordinator.start_relay(cluster, 0, call, out));
    scene.respond(1, applied());
    assert_eq!((scene.requests.len(), scene.trace.matches("hands off").count()), (1, 2));
    assert!(scene.trace.ends_with("response relayed to 1\n"), "{}", scene.trace);
}

#[test]
fn a_full_window_to_another_region_turns_relays_into_handoffs_at_once() {
    let mut scene = world();
    let value = Value::json(format!("\"{}\"", "x".repeat(900_000)));
    let mint = Mint { dot: Dot { actor: SESSION, n: 1 }, prev: 0, hlc: Hlc(1), total: None };
    let delta = bind(&Operation::AddSibling { value }, &mint, &Object::default()).unwrap().encode();
    for _ in 0..24 {
        scene.start(DataRequest::Write(bound(delta.clone())));
        for node in 1..=3 {
            scene.respond(node, applied());
        }
        assert!(matches!(scene.response.take(), Some(Ok(_))));
    }
    let shed_count = 24 - asked(&scene, "us").len();
    assert!(shed_count > 0);
    assert_eq!(scene.trace.matches("hands off").count(), 2 * shed_count);
}

#[test]
fn a_read_asks_only_the_nearest_regions_that_its_level_needs() {
    for (level, counts) in
        [(Level::Local, [3, 0, 0]), (Level::Global, [2, 2, 0]), (Level::Each, [2, 2, 2])]
    {
        let mut scene = world();
        scene.start(read_at(level));
        scene.respond(1, scene.state(&put(1)));
        scene.wait(60);
        scene.wait(60);
        assert_eq!(["eu", "us", "ap"].map(|region| asked(&scene, region).len()), counts, "{level}");
    }
}

#[test]
fn scans_and_watches_name_the_region_that_lacks_its_quorum() {
    let mut scene = world();
    scene.down(4);
    scene.down(5);
    scene.start(scan_at(Level::Each));
    assert_eq!(scene.response, Some(Err(lacks("us", 1))));
    scene.down(2);
    scene.down(3);
    scene.watch(None);
    assert_eq!(scene.response, Some(Err(lacks("eu", 1))));
}

#[test]
fn the_read_before_a_write_takes_whole_objects_if_only_another_region_could_bind_it() {
    for (ahead, reads_again) in [(2, false), (4, true)] {
        let mut scene = world();
        let DataRequest::Get(get) = read_at(Level::Global) else { unreachable!() };
        let footprint = Footprint::of(&Operation::MapRemove { field: "f".into() }).unwrap();
        scene.start(DataRequest::GetPart(Box::new(get), footprint));
        for node in [1, 2, 4, 5] {
            let context = if node == ahead { put(1).context().clone() } else { Context::default() };
            scene.respond(node, scene.state(&Object::of_context(context)));
        }
        assert_eq!(
            (scene.response.is_none(), scene.requests.len() > 4),
            (reads_again, reads_again)
        );
    }
}

#[test]
fn fallbacks_at_home_do_not_admit_a_sloppy_write_that_needs_a_lost_region() {
    let mut scene = world_of(11);
    for node in 7..=9 {
        scene.down(node);
    }
    let level = Some(Level::Each);
    let quorum = Some(QuorumMode::Sloppy);
    scene.start(DataRequest::Write(client::Write { level, quorum, ..bound(put(1).encode()) }));
    assert_eq!((scene.requests.len(), scene.response), (0, Some(Err(lacks("ap", 0)))));
}

#[test]
fn a_relay_whose_view_has_changed_passes_no_acks_on() {
    let mut scene = world();
    let delta = put(1).encode();
    let cause = ApplyCause::Write;
    let quorum = QuorumMode::Strict;
    let call = scene.call(ReplicaRequest::Relay { place: place(), delta, cause, w: None, quorum });
    scene.run(|c, cluster, out| {
        c.start_relay(ClusterView { view: ViewId(1), ..cluster }, 0, call, out)
    });
    scene.respond(1, applied());
    scene.respond(2, applied());
    let refusal = said(&PeerResponse::Refused(Refusal::UnknownView));
    assert!(scene.trace.ends_with(&format!("response {refusal}\n")), "{}", scene.trace);
}

#[test]
fn a_read_is_hedged_in_the_region_that_is_slow() {
    let mut scene = world();
    scene.start(read_at(Level::Global));
    for node in [1, 2, 4] {
        scene.respond(node, scene.state(&put(1)));
    }
    scene.wait(200);
    assert_eq!(["eu", "us", "ap"].map(|region| asked(&scene, region).len()), [2, 3, 0]);
}

#[test]
fn a_restricted_write_is_tried_and_made_at_the_level_of_its_keyspace() {
    let mut scene = world();
    scene.keyspaces.get_mut(&place().keyspace).unwrap().spec.level = Level::Global;
    let local = client::Write { level: Some(Level::Local), ..bound(put(1).encode()) };
    restricted::start(&mut scene, DataRequest::Write(local));
    for node in [1, 2, 4, 5] {
        assert!(!scene.trace.contains("validate"), "{}", scene.trace);
        scene.respond(node, scene.state(&Object::default()));
    }

    for node in 1..=3 {
        scene.respond(node, applied());
    }
    assert!(scene.response.is_none(), "{}", scene.trace);
    relay(&mut scene, "us", &[4, 5]);
    assert!(matches!(scene.response, Some(Ok(_))), "{}", scene.trace);
}
