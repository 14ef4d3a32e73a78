//! Each kind of write from a caller that may only create.

use shoal_protocol::client::{CopyCheck, OfflineTerms, Operate, OperateOnCopy};
use shoal_protocol::time::Day;

use super::*;

/// Returns a put that asks for the least that it can.
fn weak_put() -> Operate {
    let operation = Operation::AddSibling { value: Value::json("1") };
    Operate {
        place: place(),
        operation,
        context: None,
        w: Some(1),
        quorum: Some(QuorumMode::Sloppy),
        level: None,
        is_lifetime_new: false,
    }
}

pub(super) fn start(scene: &mut Scene, request: DataRequest) {
    let call = Call { rights: Rights::of(&["create:app".parse().unwrap()]), ..scene.call(request) };
    scene.run(|coordinator, cluster, out| coordinator.start(cluster, 9, call, out));
}

fn read(scene: &mut Scene, held: &Object) {
    scene.respond(1, scene.state(held));
    scene.respond(2, scene.state(held));
}

fn refusal(scene: &Scene) -> Option<&'static str> {
    scene.response.as_ref()?.as_ref().err().map(RequestError::code)
}

/// Returns the value of another session, at a key that tombstone GC has visited.
fn existing() -> Object {
    let mint = Mint {
        dot: Dot { actor: Actor::session(20_000, 2), n: 1 },
        prev: 0,
        hlc: Hlc(1),
        total: None,
    };
    let mut object = bind(&weak_put().operation, &mint, &Object::default()).unwrap();
    object.merge_into(&Object::of_context(Context::of_floor(Day(100))));
    object
}

#[test]
fn every_form_of_a_create_needs_a_quorum_that_lacks_the_key() {
    let on_copy = |offline| {
        let Operate { place, operation, .. } = weak_put();
        DataRequest::OperateOnCopy(OperateOnCopy {
            place,
            operation,
            seen: None,
            contexts: Vec::new(),
            offline,
            level: None,
            addition: None,
        })
    };
    let offline = Box::new(OfflineTerms { date: Hlc(1), removal: Object::default().encode() });
    for request in [
        write(Some(1)).into(),
        DataRequest::Operate(weak_put()),
        on_copy(None),
        on_copy(Some(offline)),
    ] {
        for (held, expected) in [(Object::default(), None), (existing(), Some("forbidden"))] {
            let mut scene = Scene::new();
            start(&mut scene, DataRequest::clone(&request));
            read(&mut scene, &held);
            let has_begun = scene.trace.contains("1 mint") || scene.trace.contains("1 validate");
            assert_eq!(
                (refusal(&scene), has_begun),
                (expected, expected.is_none()),
                "{}",
                scene.trace
            );
        }

        let mut alone = Scene { alive: [NodeId(1)].into(), ..Scene::new() };
        start(&mut alone, request);
        assert_eq!(refusal(&alone), Some("unavailable"));
    }
}

#[test]
fn a_create_cannot_remove_the_write_of_a_gap() {
    let event = |n| Context::from_iter([Dot { actor: Actor::session(20_000, 2), n }]);
    let mut scene = Scene::new();
    let mut delta = put(1);
    let held = Object::of_context(event(2));
    delta.merge_into(&Object::of_context(event(1)));
    let contexts = vec![EncodedContext::seal(&scene.keys, &place(), held.context())];
    start(&mut scene, DataRequest::Write(client::Write { contexts, ..bound(delta.encode()) }));
    read(&mut scene, &held);
    scene.respond(3, scene.state(&held));
    assert_eq!(refusal(&scene), Some("forbidden"), "{}", scene.trace);
}

#[test]
fn a_create_is_pinned_to_the_context_of_its_trial() {
    let deleted =
        Object::of_context(Context::from_iter([Dot { actor: Actor::session(20_000, 2), n: 1 }]));
    for (held, mint) in
        [(Object::default(), "1 mint over 0 actors"), (deleted, "1 mint over 1 actors")]
    {
        let mut scene = Scene::new();
        let operation = Operation::Put { value: Value::json("1") };
        start(&mut scene, DataRequest::Operate(Operate { operation, ..weak_put() }));
        read(&mut scene, &held);
        assert!(scene.trace.contains(mint), "{}", scene.trace);
    }
}

#[test]
fn replicas_get_no_value_under_a_removed_dot() {
    let mut scene = Scene::new();
    let removed = Object::of_context(put(1).context().clone());
    let mut held = put(2);
    held.merge_into(&removed);
    start(&mut scene, write(None).into());
    read(&mut scene, &held);
    let Some(ReplicaRequest::Validate { delta, .. }) = &scene.last_request else {
        panic!("{}", scene.trace)
    };
    assert_eq!(*delta, removed.encode());
}

#[test]
fn a_create_waits_for_the_quorum_of_its_keyspace() {
    let mut scene = Scene::new();
    start(&mut scene, write(Some(1)).into());
    read(&mut scene, &Object::default());
    scene.respond(1, PeerResponse::Validated);
    scene.respond(1, applied());
    assert!(scene.response.is_none(), "{}", scene.trace);
    scene.respond(2, applied());
    assert!(matches!(scene.response, Some(Ok(_))), "{}", scene.trace);
}

#[test]
fn the_fallback_of_a_numbered_create_is_tried_again() {
    let mut scene = Scene::new();
    start(
        &mut scene,
        DataRequest::Numbered { operate: Box::new(weak_put()), number: 1, is_exact: false },
    );
    read(&mut scene, &Object::default());
    read(&mut scene, &Object::default());
    scene.respond(1, PeerResponse::Refused(Refusal::Request(RequestError::Crowded)));
    assert_eq!(refusal(&scene), None, "{}", scene.trace);
    read(&mut scene, &existing());
    assert_eq!(refusal(&scene), Some("forbidden"), "{}", scene.trace);
}

#[test]
fn a_create_is_neither_a_restore_nor_the_delete_of_an_expiring_keyspace() {
    let mut scene = Scene::new();
    start(
        &mut scene,
        DataRequest::Write(client::Write { is_restore: true, ..bound(put(1).encode()) }),
    );
    assert_eq!(refusal(&scene), Some("forbidden"));

    for held in [Object::default(), existing()] {
        let mut scene = Scene::new();
        let kind = KeyspaceKind::Merging {
            conflict: Conflict::Lww,
            quorum: QuorumMode::Strict,
            ttl_max_s: Some(900),
        };
        scene.keyspaces.get_mut(&place().keyspace).unwrap().spec.kind = kind;
        start(
            &mut scene,
            DataRequest::Operate(Operate { operation: Operation::Delete, ..weak_put() }),
        );
        read(&mut scene, &held);
        assert_eq!(refusal(&scene), Some("forbidden"), "{}", scene.trace);
    }
}

fn checked_write(minted: Vec<Dot>) -> DataRequest {
    let copy_check = Some(Box::new(CopyCheck { minted, ..CopyCheck::default() }));
    DataRequest::Write(client::Write { copy_check, ..bound(put(1).encode()) })
}

#[test]
fn a_copy_check_tells_a_creator_only_of_its_own_family() {
    for (family, expected) in [(SESSION.0, "conflict"), (!SESSION.0, "forbidden")] {
        let dot = Dot { actor: Actor::in_family(20_000, family, 77), n: 1 };
        let mint = Mint { dot, prev: 0, hlc: Hlc(1), total: None };
        let held = bind(&weak_put().operation, &mint, &Object::default()).unwrap();

        let mut scene = Scene::new();
        start(&mut scene, checked_write(vec![Dot { n: 0, ..dot }]));
        read(&mut scene, &held);
        assert_eq!(refusal(&scene), Some(expected), "{}", scene.trace);
    }
}

#[test]
fn a_copy_check_with_too_many_sessions_is_refused() {
    let max = CopyCheck::SESSIONS_MAX;
    for (count, expected) in [(max, None), (max + 1, Some("bad_request"))] {
        let mut scene = Scene::new();
        scene.start(checked_write(vec![Dot { actor: SESSION, n: 1 }; count]));
        assert_eq!(refusal(&scene), expected, "{}", scene.trace);
    }
}
