//! Puts and removals without a session and without a context, and the reads before them.

use shoal_protocol::object::Patch;

use super::*;

fn blind_put() -> DataRequest {
    let operation = Operation::Put { value: Value::json("2") };
    DataRequest::Operate(client::Operate {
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
fn while_clocks_agree_a_put_reads_nothing() {
    let mut scene = Scene::new();
    scene.start(blind_put());
    assert_eq!(scene.trace, "request 1 mint\n");
}

#[test]
fn while_clocks_differ_a_put_is_dated_after_a_value_that_only_other_replicas_hold() {
    let mut scene = Scene { clocks_differ: true, ..Scene::new() };
    scene.start(blind_put());
    scene.respond(1, scene.state(&Object::default()));
    let (_, other) = *scene.requests.last().unwrap();
    scene.respond(other.0, scene.state(&put(1)));
    assert!(scene.trace.ends_with("request 1 mint after 1\n"), "{}", scene.trace);
}

#[test]
fn a_put_goes_on_when_the_read_before_it_fails() {
    let mut scene = Scene { clocks_differ: true, ..Scene::new() };
    scene.start(blind_put());
    scene.wait(500);
    assert!(scene.trace.ends_with("request 1 mint\n"), "{}", scene.trace);
}

#[test]
fn a_whole_write_ends_when_the_read_before_it_fails() {
    let mut scene = Scene::new();
    let operation = Operation::Patch(Patch::whole(Vec::new()).unwrap());
    scene.start(DataRequest::Operate(client::Operate {
        place: place(),
        operation,
        context: None,
        w: None,
        quorum: None,
        level: None,
        is_lifetime_new: false,
    }));
    scene.wait(500);
    assert!(!scene.trace.contains("mint"), "{}", scene.trace);
}

#[test]
fn a_removal_takes_content_that_only_other_replicas_hold() {
    for operation in [Operation::Delete, Operation::SetClear] {
        let mut scene = Scene::new();
        let operate = client::Operate {
            place: place(),
            operation,
            context: None,
            w: None,
            quorum: None,
            level: None,
            is_lifetime_new: false,
        };
        scene.start(DataRequest::Operate(operate));
        scene.respond(1, scene.state(&Object::default()));
        let (_, other) = *scene.requests.last().unwrap();
        scene.respond(other.0, scene.state(&put(1)));
        assert!(scene.trace.ends_with("request 1 mint over 1 actors\n"), "{}", scene.trace);
    }
}
