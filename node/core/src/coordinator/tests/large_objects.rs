//! Reads of large objects from other nodes, under flow control.

use super::*;

/// Starts 40 reads of an object of 4 MB, which this node cannot read from its own replica.
fn flood() -> Scene {
    let mut scene = Scene::new();
    scene.replaced.insert(NodeId(1), store_generation(1));
    for _ in 0..40 {
        scene.now.instant = scene.now.instant + Duration::from_micros(1);
        scene.start(get(None));
        let too_long = PeerResponse::TooLong { key: "k".into(), bytes: 4_000_000, collection: Bytes::new() };
        [2, 3].into_iter().for_each(|node| scene.answer(node, too_long.clone()));
    }
    scene
}

#[test]
fn reads_of_a_long_object_count_with_its_size_and_hold_up_no_short_read() {
    let mut scene = flood();
    assert_eq!(scene.trace.matches("request 2 an object of up to 4500000 bytes").count(), 3, "the window has 16 MiB");
    assert_eq!(scene.coordinator.budget.held(), 40 * 4_500_000);

    scene.principal = "other";
    scene.start(get(None));
    [2, 3].into_iter().for_each(|node| scene.answer(node, scene.state(&put(1))));
    assert!(scene.trace.ends_with("response 9 got from 2\n"), "{}", scene.trace);
}

#[test]
fn waiting_reads_of_a_client_that_has_left_are_not_sent() {
    let mut scene = flood();
    scene.run(|coordinator, around, _| coordinator.forget(around.now.instant, |_| true));
    let state = scene.state(&put(1));
    for (ask, _) in std::mem::take(&mut scene.asks) {
        scene.run(|coordinator, around, out| coordinator.answered(around, ask, state.clone(), out));
    }
    assert_eq!(scene.asks, []);
}

#[test]
fn long_answers_wait_while_their_client_pauses() {
    let mut scene = flood();
    let principal = scene.coordinator.budget.account(scene.principal).id();
    scene.coordinator.pause(principal, scene.now.instant + Duration::from_millis(10));

    let mint = Mint { dot: Dot { actor: SESSION, n: 1 }, prev: 0, hlc: Hlc(1), total: None };
    let long = Operation::Put { value: Value::json("1".repeat(100_000)) };
    let state = scene.state(&bind(&long, &mint, &Object::default()).unwrap());
    for (ask, _) in std::mem::take(&mut scene.asks) {
        scene.run(|coordinator, around, out| coordinator.answered(around, ask, state.clone(), out));
    }
    scene.wait(9);
    assert!(scene.answered.is_none());

    // Each loop iteration handles one response, and a read needs two.
    (0..6).for_each(|_| scene.wait(1));
    assert_eq!(scene.trace.matches("response 9 got").count(), 3, "{}", scene.trace);
}

#[test]
fn short_answers_that_complete_the_reads_of_a_long_object_wait_while_their_client_pauses() {
    let mut scene = Scene::new();
    let mint = Mint { dot: Dot { actor: SESSION, n: 1 }, prev: 0, hlc: Hlc(1), total: None };
    let long = Operation::Put { value: Value::json("1".repeat(100_000)) };
    let state = scene.state(&bind(&long, &mint, &Object::default()).unwrap());
    for _ in 0..5 {
        scene.start(get(None));
        scene.answer(1, state.clone());
    }

    let principal = scene.coordinator.budget.account(scene.principal).id();
    scene.coordinator.pause(principal, scene.now.instant + Duration::from_millis(1));
    for (ask, _) in std::mem::take(&mut scene.asks) {
        scene.run(|coordinator, around, out| coordinator.answered(around, ask, PeerResponse::Same, out));
    }
    for answers_count in 0..5 {
        assert_eq!(scene.trace.matches("response 9 got").count(), answers_count, "{}", scene.trace);
        scene.wait(1);
    }
}

#[test]
fn reads_that_have_merged_long_objects_end_in_different_turns_at_their_deadline() {
    let mut scene = Scene::new();
    let states = [1, 2].map(|n| {
        let mint = Mint { dot: Dot { actor: SESSION, n }, prev: n - 1, hlc: Hlc(1), total: None };
        let long = Operation::AddSibling { value: Value::json("1".repeat(100_000)) };
        scene.state(&bind(&long, &mint, &Object::default()).unwrap())
    });
    for _ in 0..5 {
        scene.start(get(Some(3)));
        scene.answer(1, states[0].clone());
        scene.answer(2, states[1].clone());
    }

    scene.now.instant = scene.now.instant + scene.deadline;
    for open_count in (0..5).rev() {
        scene.run(Coordinator::tick);
        assert_eq!(scene.coordinator.in_flight(), open_count, "{}", scene.trace);
    }
}

#[test]
fn answered_reads_do_not_pile_up_for_a_slow_replica() {
    let mut scene = Scene::new();
    scene.replaced.insert(NodeId(1), store_generation(1));
    scene.deadline = Duration::from_secs(60);
    for _ in 0..2 * LATE_READS_MAX {
        scene.start(get(Some(1)));
        // After the hedge delay, two replicas are asked. One of them responds.
        while scene.asks.len() < 2 {
            scene.wait(1);
        }
        scene.answer(3, scene.state(&put(1)));
        assert!(scene.answered.take().unwrap().is_ok());
        scene.asks.clear();
    }
    assert_eq!(scene.coordinator.in_flight(), LATE_READS_MAX);
}
