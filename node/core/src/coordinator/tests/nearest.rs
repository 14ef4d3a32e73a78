//! The choice of the replica that a read asks.

use super::*;

/// Reads a key until the own replica has responded. Returns the other replicas that were asked.
fn read(scene: &mut Scene) -> Vec<u64> {
    scene.start(get(None));
    let fresh = scene.state(&put(1));
    scene.respond(1, fresh);
    scene.requests.iter().map(|(_, node)| node.0).filter(|node| *node != 1).collect()
}

#[test]
fn a_read_goes_to_the_nearest_replica_and_hedges_to_the_far_one() {
    for (near, far) in [(2, 3), (3, 2)] {
        let mut scene = Scene::new();
        scene.far = [(near, 20), (far, 80)]
            .map(|(n, ms)| (NodeId(n), Distance::of(Duration::from_millis(ms))))
            .into();
        scene.in_other_zones.insert(NodeId(near));
        assert_eq!(read(&mut scene), [near]);
        scene.wait(50);
        assert_eq!(scene.requests.last().map(|(_, node)| *node), Some(NodeId(far)));
    }
}

#[test]
fn of_equally_near_replicas_a_read_goes_to_the_one_in_its_own_zone() {
    for (inside, outside) in [(2, 3), (3, 2)] {
        let mut scene = Scene::new();
        scene.in_other_zones.insert(NodeId(outside));
        assert_eq!(read(&mut scene), [inside]);
    }
}

#[test]
fn reads_of_all_keys_go_to_the_same_one_of_equal_replicas() {
    for key in ["a", "b", "c", "d"] {
        let mut scene = Scene::new();
        scene.start(BatchItem::Get(Get {
            place: Place { key: key.into(), ..place() },
            r: None,
            min_ctx: None,
            level: None,
        }));
        scene.respond(1, scene.state(&put(1)));
        assert_eq!(scene.requests.last().map(|(_, node)| *node), Some(NodeId(2)), "{key}");
    }
}

#[test]
fn only_a_proposer_that_cannot_reach_a_majority_is_followed_by_the_next_one() {
    for (error, requests_count) in [
        (RequestError::Unavailable { replied: 1, needed: 2, region: None }, 2),
        (RequestError::DiskFull, 1),
    ] {
        let mut scene = Scene::new();
        for info in scene.keyspaces.values_mut() {
            info.spec.kind = KeyspaceKind::Consistent;
        }
        scene.start(get(None));
        scene.respond(scene.requests[0].1.0, PeerResponse::Refused(Refusal::Request(error)));
        assert_eq!(scene.requests.len(), requests_count, "{}", scene.trace);
    }
}

#[test]
fn a_replaced_store_is_readable_once_the_target_layout_names_it() {
    for (generation, is_named) in [(1, false), (0, true)] {
        let mut scene = Scene::new();
        scene.replaced.insert(NodeId(1), store_generation(generation));
        scene.run(|_, cluster, _| assert_eq!(cluster.is_catching_up(NodeId(1)), !is_named));
    }
}
