//! Reads of large objects from other nodes, under flow control.

use super::*;

/// Starts 40 reads of an object of 4 MB, which this node cannot read from its own replica.
fn flood() -> Scene {
    let mut scene = Scene::new();
    scene.replaced.insert(NodeId(1), store_generation(1));
    for _ in 0..40 {
        scene.now.instant = scene.now.instant + Duration::from_micros(1);
        scene.start(get(None));
        let too_large =
            PeerResponse::TooLarge { key: "k".into(), bytes: 4_000_000, collection: Bytes::new() };
        for node in [2, 3] {
            scene.respond(node, too_large.clone());
        }
    }
    scene
}

#[test]
fn reads_of_a_large_object_count_with_its_size_and_hold_up_no_small_read() {
    let mut scene = flood();
    assert_eq!(
        scene.trace.matches("request 2 an object of up to 4500000 bytes").count(),
        3,
        "the window has 16 MiB"
    );
    assert_eq!(scene.coordinator.budget.held(), 40 * 4_500_000);

    scene.tenant = "other";
    scene.start(get(None));
    for node in [2, 3] {
        scene.respond(node, scene.state(&put(1)));
    }
    assert!(scene.trace.ends_with("response 9 got from 2\n"), "{}", scene.trace);
}

#[test]
fn waiting_reads_of_a_client_that_has_left_are_not_sent() {
    let mut scene = flood();
    scene.run(|coordinator, cluster, _| coordinator.forget(cluster.now.instant, |_| true));
    let state = scene.state(&put(1));
    for (request_id, _) in std::mem::take(&mut scene.requests) {
        scene.run(|coordinator, cluster, out| {
            coordinator.on_response(cluster, request_id, state.clone(), out)
        });
    }
    assert_eq!(scene.requests, []);
}

#[test]
fn large_responses_wait_for_a_quantum() {
    let mut scene = flood();
    scene.occupy_processor();

    let mint = Mint { dot: Dot { actor: SESSION, n: 1 }, prev: 0, hlc: Hlc(1), total: None };
    let large = Operation::Put { value: Value::json("1".repeat(100_000)) };
    let state = scene.state(&bind(&large, &mint, &Object::default()).unwrap());
    for (request_id, _) in std::mem::take(&mut scene.requests) {
        scene.run(|coordinator, cluster, out| {
            coordinator.on_response(cluster, request_id, state.clone(), out)
        });
    }
    scene.wait(9);
    assert!(scene.response.is_none());

    // Each quantum handles one response, and a read needs two.
    for _ in 0..6 {
        scene.resume();
    }
    assert_eq!(scene.trace.matches("response 9 got").count(), 3, "{}", scene.trace);
}

#[test]
fn small_responses_that_complete_the_reads_of_a_large_object_wait_for_a_quantum() {
    let mut scene = Scene::new();
    let mint = Mint { dot: Dot { actor: SESSION, n: 1 }, prev: 0, hlc: Hlc(1), total: None };
    let large = Operation::Put { value: Value::json("1".repeat(100_000)) };
    let state = scene.state(&bind(&large, &mint, &Object::default()).unwrap());
    for _ in 0..5 {
        scene.start(get(None));
        scene.respond(1, state.clone());
    }

    scene.occupy_processor();
    for (request_id, _) in std::mem::take(&mut scene.requests) {
        scene.run(|coordinator, cluster, out| {
            coordinator.on_response(cluster, request_id, PeerResponse::Same, out)
        });
    }
    for responses_count in 0..5 {
        assert_eq!(
            scene.trace.matches("response 9 got").count(),
            responses_count,
            "{}",
            scene.trace
        );
        scene.resume();
    }
}

#[test]
fn reads_that_have_merged_large_objects_end_in_different_iterations_at_their_deadline() {
    let mut scene = Scene::new();
    let states = [1, 2].map(|n| {
        let mint = Mint { dot: Dot { actor: SESSION, n }, prev: n - 1, hlc: Hlc(1), total: None };
        let large = Operation::AddSibling { value: Value::json("1".repeat(100_000)) };
        scene.state(&bind(&large, &mint, &Object::default()).unwrap())
    });
    for _ in 0..5 {
        scene.start(get(Some(3)));
        scene.respond(1, states[0].clone());
        scene.respond(2, states[1].clone());
    }

    scene.now.instant = scene.now.instant + scene.deadline;
    for open_count in (0..5).rev() {
        scene.run(Coordinator::tick);
        assert_eq!(scene.coordinator.in_flight(), open_count, "{}", scene.trace);
    }
}

#[test]
fn completed_reads_do_not_pile_up_for_a_slow_replica() {
    let mut scene = Scene::new();
    scene.replaced.insert(NodeId(1), store_generation(1));
    scene.deadline = Duration::from_secs(60);
    for _ in 0..2 * LATE_READS_MAX {
        scene.start(get(Some(1)));
        // After the hedge delay, two replicas are asked. One of them responds.
        while scene.requests.len() < 2 {
            scene.wait(1);
        }
        scene.respond(3, scene.state(&put(1)));
        assert!(scene.response.take().unwrap().is_ok());
        scene.requests.clear();
    }
    assert_eq!(scene.coordinator.in_flight(), LATE_READS_MAX);
}
