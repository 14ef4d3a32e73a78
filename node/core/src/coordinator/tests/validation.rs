//! Requests that are refused before any replica is asked.

use super::*;

#[test]
fn bad_contexts_and_forged_deltas_fail_validation() {
    let scene = Scene::new();
    let seen = put(1).context().clone();
    let elsewhere = Place { key: "other".into(), ..place() };
    let foreign = EncodedContext::seal(&scene.keys, &elsewhere, &seen);
    let unknown_key = ContextKeys(vec![ContextKey { id: 9, key: [9; 32] }]);
    let made_up = EncodedContext::seal(&unknown_key, &place(), &seen);
    let reading = |context| {
        DataRequest::Get(Get { place: place(), r: None, min_ctx: Some(context), level: None })
    };
    assert_eq!(refused(reading(foreign)), "context_mismatch");
    assert_eq!(refused(reading(made_up)), "context_invalid");

    let other = Actor::session(20_000, 2);
    let covers_other = |contexts| {
        let mut context = Context::default();
        context.insert_range(other, 0, 7);
        let mint = Mint { dot: Dot { actor: SESSION, n: 1 }, prev: 0, hlc: Hlc(1), total: None };
        let delta = bind(&Operation::Delete, &mint, &Object::of_context(context)).unwrap().encode();
        DataRequest::Write(client::Write { contexts, ..bound(delta) })
    };
    assert_eq!(refused(covers_other(Vec::new())), "forged_context");
    let mint = Mint { dot: Dot { actor: other, n: 1 }, prev: 0, hlc: Hlc(1), total: None };
    let delta = bind(&Operation::Enable, &mint, &Object::default()).unwrap().encode();
    let write = |delta| DataRequest::Write(bound(delta));
    assert_eq!(refused(write(delta)), "foreign_session");
    let mint = Mint { dot: Dot { actor: SESSION, n: 1 }, prev: 0, hlc: Hlc(u64::MAX), total: None };
    let operation = Operation::AddSibling { value: Value::json("1") };
    let delta = bind(&operation, &mint, &Object::default()).unwrap().encode();
    assert_eq!(refused(write(delta)), "clock_skew");
    assert_eq!(refused(write("no delta".into())), "bad_request");
}
