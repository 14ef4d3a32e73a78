//! Writes that a primary does not acknowledge: their handoff, and the fallbacks that stand in for
//! it.

use super::*;

/// Creates a cluster of `count` nodes in one zone. Three of them hold each key, and the coordinator
/// is on node 1.
fn scene_of(count: u64, quorum: QuorumMode) -> Scene {
    let nodes = (1..=count).map(|n| (NodeId(n), NodeRole::active("z"))).collect();
    let stores =
        (1..=count).map(|n| (NodeId(n), StoreMark::first(Actor::incarnation(n)))).collect();
    let mut scene = Scene::new();
    scene.rings = Rings::new(&[Layout::new(Intent::of(nodes), stores)], None).unwrap();
    scene.alive = (1..=count).map(NodeId).collect();
    for info in scene.keyspaces.values_mut() {
        info.spec = info.spec.with_quorum(quorum);
    }
    scene
}

impl Scene {
    /// Returns the primaries of the key in the order in which they are asked to validate a write,
    /// and the fallbacks.
    fn preference(&self) -> (Vec<u64>, Vec<u64>) {
        let list = self.rings.target().preference(place().partition(CLASS));
        let numbers = |nodes: &[NodeId]| -> Vec<u64> { nodes.iter().map(|node| node.0).collect() };
        let mut primaries = numbers(&list.primaries);
        // The node's own replica is asked first.
        primaries.sort_by_key(|node| *node != 1);
        (primaries, numbers(&list.fallbacks))
    }

    fn handoffs_count(&self) -> usize {
        self.trace.matches("hands off to").count()
    }
}

#[test]
fn a_pending_handoff_is_delivered_by_one_primary_that_acknowledged_it() {
    let mut scene = Scene::new();
    scene.down(3);
    scene.start(write(None));
    scene.respond(1, PeerResponse::Validated);
    scene.respond(1, applied());
    scene.respond(2, applied());
    // The coordinator waits for a slow replica after it has responded to the client. The pending
    // handoff is noted at the deadline.
    scene.alive.insert(NodeId(3));
    scene.start(write(None));
    scene.respond(1, PeerResponse::Validated);
    scene.respond(1, applied());
    scene.respond(2, applied());
    assert_eq!(scene.coordinator.in_flight(), 0, "it has its response");
    scene.wait(1_000);
    insta::assert_snapshot!(scene.trace);
}

#[test]
fn if_no_ack_reaches_the_coordinator_the_replicas_run_anti_entropy() {
    let mut scene = Scene::new();
    scene.start(write(None));
    scene.wait(1_000);
    assert!(scene.trace.contains("unknown"), "{}", scene.trace);
    assert_eq!(
        scene.trace.matches("runs anti-entropy with").count(),
        3,
        "each pair of three replicas: {}",
        scene.trace
    );
    // No replica was asked, so there is nothing to compare.
    let mut scene = Scene::new();
    for node in [1, 2, 3] {
        scene.down(node);
    }
    scene.start(write(None));
    scene.wait(1_000);
    assert!(!scene.trace.contains("anti-entropy"), "{}", scene.trace);
}

#[test]
fn a_write_with_a_short_deadline_still_waits_for_its_acks() {
    let mut scene = Scene::new();
    scene.deadline = Duration::from_millis(2);
    scene.start(write(None));
    scene.wait(2);
    assert!(scene.trace.contains("unknown"), "{}", scene.trace);
    scene.respond(1, PeerResponse::Validated);
    for node in [1, 2, 3] {
        scene.respond(node, applied());
    }
    scene.wait(1_000);
    assert!(
        !scene.trace.contains("hands off") && !scene.trace.contains("anti-entropy"),
        "{}",
        scene.trace
    );
    assert!(scene.coordinator.ops.is_empty() && scene.coordinator.in_flight.is_empty());
}

#[test]
fn a_write_needs_no_handoff_if_all_primaries_acknowledge_it_before_its_deadline() {
    let mut scene = Scene::new();
    scene.start(write(None));
    scene.respond(1, PeerResponse::Validated);
    scene.respond(1, applied());
    scene.respond(2, applied());
    scene.wait(500);
    scene.respond(3, applied());
    scene.wait(1_000);
    assert_eq!(scene.handoffs_count(), 0, "{}", scene.trace);
    assert!(scene.coordinator.ops.is_empty() && scene.coordinator.in_flight.is_empty());
}

#[test]
fn a_sloppy_write_uses_one_fallback_for_each_primary_it_cannot_do_without() {
    let mut scene = scene_of(5, QuorumMode::Sloppy);
    let (primaries, fallbacks) = scene.preference();
    scene.down(primaries[1]);
    scene.down(primaries[2]);
    scene.start(write(None));
    scene.respond(primaries[0], PeerResponse::Validated);
    assert!(
        scene.trace.contains(&format!("request {} store hint for", fallbacks[0])),
        "{}",
        scene.trace
    );
    scene.respond(primaries[0], applied());
    scene.respond(fallbacks[0], applied());
    assert!(scene.trace.contains("written with 2, 1 by fallbacks"), "{}", scene.trace);
    // Two of three acks are enough, so only one missing primary gets a hint. The other one gets it
    // from a change feed.
    assert_eq!(
        (scene.trace.matches("store hint for").count(), scene.handoffs_count()),
        (1, 1),
        "{}",
        scene.trace
    );
}

/// Its ack as a primary would count for the hint, too.
#[test]
fn a_fallback_that_becomes_a_primary_during_a_write_gets_one_request() {
    for is_chosen_first in [false, true] {
        let mut scene = scene_of(4, QuorumMode::Sloppy);
        let (primaries, fallbacks) = scene.preference();
        scene.start(write(None));
        scene.respond(primaries[0], PeerResponse::Validated);
        for node in primaries[1..].iter().filter(|_| is_chosen_first) {
            scene.down(*node);
        }

        let old = scene.rings.target().layout().clone();
        let mut intent = old.intent().clone();
        intent.nodes.remove(&NodeId(primaries[2]));
        scene.rings = Rings::new(&[Layout::new(intent, old.stores().clone()), old], None).unwrap();
        scene.run(|coordinator, cluster, out| coordinator.view_changed(cluster, out));
        for node in &primaries[1..] {
            scene.down(*node);
        }
        assert_eq!(
            scene.trace.matches(&format!("request {} ", fallbacks[0])).count(),
            1,
            "{}",
            scene.trace
        );
    }
}

#[test]
fn if_no_primary_can_be_reached_fallbacks_take_writes_but_no_unbound_removal() {
    let mut scene = scene_of(6, QuorumMode::Strict);
    let (primaries, fallbacks) = scene.preference();
    for node in primaries.iter() {
        scene.down(*node);
    }
    let quorum = Some(QuorumMode::Sloppy);
    let delta = put(1).encode();
    let sloppy = DataRequest::Write(client::Write {
        place: place(),
        delta,
        contexts: Vec::new(),
        w: None,
        quorum,
        can_fall_back: false,
        is_restore: false,
        must_win: false,
        has_read: false,
        level: None,
        document_end: None,
        copy_check: None,
    });

    scene.start(write(None));
    assert!(scene.trace.contains("unavailable"), "{}", scene.trace);

    scene.start(sloppy.clone());
    for node in &fallbacks[..2] {
        scene.respond(*node, applied());
    }
    assert!(scene.trace.contains("written with 2, 2 by fallbacks"), "{}", scene.trace);

    scene.start(sloppy.clone());
    for node in fallbacks.iter() {
        scene.respond(*node, PeerResponse::Refused(Refusal::Full));
    }
    assert!(scene.trace.contains("hints_full"), "{}", scene.trace);

    let operate = client::Operate {
        place: place(),
        operation: Operation::Delete,
        context: None,
        w: None,
        quorum,
        level: None,
        is_lifetime_new: false,
    };
    scene.trace.clear();
    scene.start(DataRequest::Operate(operate));
    assert!(scene.trace.contains("unavailable"), "{}", scene.trace);
    assert!(scene.coordinator.ops.is_empty() && scene.coordinator.in_flight.is_empty());
}

#[test]
fn a_write_that_full_primaries_refuse_does_not_become_a_hint() {
    let mut scene = scene_of(6, QuorumMode::Sloppy);
    let (primaries, _) = scene.preference();
    scene.down(primaries[2]);
    scene.start(write(None));
    for node in &primaries[..2] {
        scene.respond(*node, PeerResponse::Refused(Refusal::Full));
    }
    assert!(
        scene.trace.contains("disk_full") && !scene.trace.contains("store hint for"),
        "{}",
        scene.trace
    );
}

#[test]
fn if_most_primaries_are_full_another_one_validates_no_write_for_them() {
    let mut scene = Scene::new();
    let refuse = |scene: &mut Scene| {
        [2, 3].map(|node| scene.respond(node, PeerResponse::Refused(Refusal::Full)))
    };
    scene.start(write(Some(1)));
    scene.respond(1, applied());
    refuse(&mut scene);

    scene.trace.clear();
    scene.start(write(Some(1)));
    refuse(&mut scene);
    assert!(
        scene.trace.contains("disk_full") && !scene.trace.contains("request 1"),
        "{}",
        scene.trace
    );

    scene.wait(600_000);
    scene.start(write(Some(1)));
    assert!(scene.trace.contains("request 1"), "{}", scene.trace);
}

#[test]
fn a_slow_primary_gets_a_fallback_after_the_hedge_delay_and_its_own_ack_still_counts() {
    let mut scene = scene_of(5, QuorumMode::Sloppy);
    let (primaries, fallbacks) = scene.preference();
    scene.start(write(None));
    scene.respond(primaries[0], PeerResponse::Validated);
    scene.respond(primaries[0], applied());
    assert!(!scene.trace.contains("store hint for"), "{}", scene.trace);
    scene.wait(50);
    assert_eq!(scene.trace.matches("store hint for").count(), 1, "{}", scene.trace);
    scene.respond(primaries[1], applied());
    assert!(scene.trace.contains("written with 2\n"), "{}", scene.trace);
    scene.respond(fallbacks[0], applied());
    scene.respond(primaries[2], applied());
    assert_eq!(scene.handoffs_count(), 0);
}

#[test]
fn a_delta_that_a_primary_has_checked_and_refused_is_not_given_to_fallbacks() {
    for refusal in [Refusal::Behind, Refusal::overloaded(Resource::Cpu)] {
        let mut scene = scene_of(5, QuorumMode::Sloppy);
        let (primaries, _) = scene.preference();
        scene.start(write(None));
        for node in primaries {
            scene.respond(node, PeerResponse::Refused(refusal.clone()));
        }
        assert!(
            !scene.trace.contains("store hint for") && scene.trace.contains("unavailable"),
            "{}",
            scene.trace
        );
    }
}

#[test]
fn a_fallback_whose_store_is_replaced_does_not_count() {
    let mut scene = scene_of(5, QuorumMode::Sloppy);
    let (primaries, fallbacks) = scene.preference();
    scene.down(primaries[1]);
    scene.down(primaries[2]);
    scene.replaced.insert(NodeId(fallbacks[0]), store_generation(2));
    scene.start(write(None));
    scene.respond(primaries[0], PeerResponse::Validated);
    scene.respond(primaries[0], applied());
    scene.respond(fallbacks[0], applied());
    assert!(!scene.trace.contains("written"), "{}", scene.trace);
    scene.respond(fallbacks[1], applied());
    assert!(scene.trace.contains("written with 2, 1 by fallbacks"), "{}", scene.trace);
}

#[test]
fn a_write_with_a_short_deadline_does_not_expire_at_its_replica() {
    let mut scene = Scene::new();
    scene.deadline = Duration::from_millis(1);
    let call = scene.call(write(None).into());
    scene.run(|coordinator, cluster, out| {
        coordinator.start(cluster, 9, call, out);
        assert_eq!(
            coordinator.poll_request().unwrap().deadline,
            cluster.now.instant + Duration::from_secs(1)
        );
    });
}

#[test]
fn a_short_deadline_causes_no_anti_entropy_while_too_many_writes_linger() {
    let mut scene = Scene::new();
    scene.deadline = Duration::from_millis(1);
    scene.start(write(None));
    scene.coordinator.lingering_count += LINGERING_MAX;
    scene.wait(1);
    scene.coordinator.lingering_count -= LINGERING_MAX;
    assert!(scene.coordinator.budget.held() >= OP_BYTES);

    scene.respond(1, applied());
    scene.wait(1_000);
    assert!(
        scene.trace.contains("1 hands off to 2") && !scene.trace.contains("anti-entropy"),
        "{}",
        scene.trace
    );
}
