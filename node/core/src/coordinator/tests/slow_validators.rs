//! Writes whose first replica does not respond.

use shoal_protocol::client::Operate;
use shoal_protocol::object::Totals;

use super::*;

/// Creates a scene in which the node's own replica is asked last, because it is catching up. So
/// other replicas must validate the write, and they can be slow.
fn scene() -> Scene {
    let mut scene = Scene::new();
    scene.replaced.insert(NodeId(1), store_generation(1));
    scene
}

fn operate() -> DataRequest {
    let operation = Operation::CounterAdd { by: 1 };
    DataRequest::Operate(Operate {
        place: place(),
        operation,
        context: None,
        w: None,
        quorum: None,
        level: None,
        is_lifetime_new: false,
    })
}

#[test]
fn a_write_whose_first_replica_is_silent_enters_by_the_next_one() {
    let mut scene = scene();
    scene.start(write(None));
    scene.wait(200);
    scene.respond(3, PeerResponse::Validated);
    scene.respond(3, applied());
    scene.respond(1, applied_under(1, &[]));
    assert!(matches!(scene.response, Some(Ok(ClientResponse::Written(_)))), "{}", scene.trace);
    assert_eq!(scene.trace.matches("request 2").count(), 1, "{}", scene.trace);
}

#[test]
fn a_replica_that_was_too_slow_can_still_validate_the_write_after_another_one_has_refused_it() {
    let mut scene = scene();
    scene.start(write(None));
    scene.wait(200);
    scene.respond(3, PeerResponse::Refused(Refusal::Request(RequestError::ContextMismatch)));
    assert!(scene.response.is_none(), "node 2 may have let it in");
    scene.respond(2, PeerResponse::Validated);
    scene.respond(2, applied());
    scene.respond(3, applied());
    assert!(matches!(scene.response, Some(Ok(_))), "{}", scene.trace);

    scene.response = None;
    scene.start(write(None));
    scene.wait(200);
    for node in [3, 2] {
        scene.respond(node, PeerResponse::Refused(Refusal::Request(RequestError::ContextMismatch)));
    }
    assert_eq!(scene.response, Some(Err(RequestError::ContextMismatch)));
}

/// Returns the response of a replica that has bound the operation of `operate`.
fn bound(author: u64) -> PeerResponse {
    let author = Actor::incarnation(author);
    let mint = Mint {
        dot: Dot { actor: author, n: 7 },
        prev: 5,
        hlc: Hlc(1),
        total: Some(Totals { p: 1, n: 0 }),
    };
    let delta = bind(&Operation::CounterAdd { by: 1 }, &mint, &Object::default()).unwrap();
    PeerResponse::Bound { delta: delta.encode(), author }
}

#[test]
fn an_operation_that_a_silent_replica_was_to_bind_is_bound_by_the_next_one() {
    let mut scene = scene();
    scene.start(operate());
    scene.wait(200);
    scene.respond(3, bound(3));
    scene.respond(3, applied());
    assert!(scene.response.is_none(), "{}", scene.trace);
    scene.respond(1, applied_under(1, &[]));
    assert!(matches!(scene.response, Some(Ok(_))), "{}", scene.trace);
    assert_eq!(
        scene.trace.matches("apply").count(),
        2,
        "node 2 has not responded: {}",
        scene.trace
    );
    scene.respond(2, bound(2));
    assert_eq!(
        scene.trace.matches("apply").count(),
        4,
        "node 2 takes back its dot, and gets the write: {}",
        scene.trace
    );
}

#[test]
fn an_operation_that_was_never_bound_is_refused_and_not_unknown() {
    let mut scene = scene();
    scene.start(operate());
    scene.wait(1_000);
    assert_eq!(scene.response.take().unwrap().unwrap_err().code(), "unavailable");

    scene.start(operate());
    scene.wait(200);
    scene.respond(3, PeerResponse::Refused(Refusal::Request(RequestError::ContextMismatch)));
    assert_eq!(
        scene.response,
        Some(Err(RequestError::ContextMismatch)),
        "node 2 cannot have let it in"
    );
    scene.respond(2, bound(2));
    assert_eq!(scene.trace.matches("bound").count(), 1);
    assert_eq!(scene.trace.matches("apply").count(), 1, "{}", scene.trace);
    assert!(scene.trace.contains("apply (Unused)"), "node 2 takes back its dot: {}", scene.trace);
}

#[test]
fn the_own_replica_does_not_mint_while_a_slow_one_may_still_bind() {
    let mut scene = scene();
    scene.start(operate());
    scene.wait(200);
    scene.wait(200);
    assert_eq!(scene.trace.lines().last(), Some("request 1 bind"), "{}", scene.trace);
}

#[test]
fn a_slow_replica_that_is_retried_must_still_check_the_write() {
    let mut scene = scene();
    scene.start(write(None));
    scene.wait(200);
    scene.respond(2, PeerResponse::Refused(Refusal::UnknownView));
    scene.wait(25);
    assert_eq!(scene.trace.lines().last(), Some("request 2 validate"), "{}", scene.trace);
}
