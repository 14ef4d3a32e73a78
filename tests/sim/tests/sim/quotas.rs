//! Storage quotas in a cluster in which no node has all partitions.

use shoal_protocol::address::Place;
use shoal_protocol::client::{
    DataRequest, KeyspaceKind, KeyspaceLayout, KeyspaceSpec, Operate, QuorumMode,
};
use shoal_protocol::conditional::{Change, Condition};
use shoal_protocol::error::{Quota, RequestError};
use shoal_protocol::id::{KeyspaceId, ReplicationClass};
use shoal_protocol::object::{Conflict, Element, Operation, Value};
use shoal_protocol::quota::QuotaRequest;
use shoal_sim::cluster::faults::Act;
use shoal_sim::cluster::stage::{CONSISTENT, Stage, USUAL};

fn value() -> Value {
    Value::json("1".repeat(1_000))
}

fn set(stage: &mut Stage, node: usize, scope: &str, bytes: Option<u64>) {
    stage.quotas(node, QuotaRequest::Set { scope: scope.parse().unwrap(), bytes });
}

fn exceeded<T>(scope: &str, limit: u64) -> Result<T, RequestError> {
    Err(RequestError::QuotaExceeded { quota: Quota::StoredBytes, scope: scope.into(), limit })
}

/// Waits until these nodes show a use of so many whole kilobytes for the first quota.
#[track_caller]
fn await_use(stage: &mut Stage, nodes: &[usize], kilobytes: u64) {
    for waited_s in 0.. {
        let used: Vec<_> = nodes
            .iter()
            .map(|node| stage.quotas(*node, QuotaRequest::List)[0].used_bytes)
            .collect();
        if used.iter().all(|bytes| bytes.is_some_and(|bytes| bytes / 1_000 == kilobytes)) {
            return;
        }
        assert!(waited_s < 60, "{used:?}");
        stage.pause(1);
    }
}

fn list(keyspace: KeyspaceId, user: &str, number: usize) -> Place {
    Place { keyspace, collection: format!("user:{user}:list{number}").into(), key: "k".into() }
}

fn operate(
    stage: &mut Stage,
    node: usize,
    place: Place,
    operation: Operation,
) -> Result<(), RequestError> {
    stage
        .send(
            node,
            DataRequest::Operate(Operate {
                place,
                operation,
                context: None,
                w: None,
                quorum: None,
                level: None,
                is_lifetime_new: false,
            }),
        )
        .map(drop)
}

#[test]
fn a_pattern_limits_each_user_across_nodes_and_restarts_until_deletes_make_room() {
    let mut stage = Stage::new(4);
    let all = [0, 1, 2, 3];
    let app = stage.create_as("app", KeyspaceSpec { layout: KeyspaceLayout::Collection, ..USUAL });
    for number in 0..6 {
        operate(&mut stage, 0, list(app, "ada", number), Operation::Put { value: value() })
            .unwrap();
    }
    set(&mut stage, 1, "app/user:*", Some(5_000));
    await_use(&mut stage, &all, 6);

    for node in all.iter() {
        stage.act(Act::Lose(*node));
    }
    for node in all.iter() {
        stage.act(Act::Return(*node));
    }
    stage.rest();
    await_use(&mut stage, &all, 6);
    assert_eq!(stage.quotas(2, QuotaRequest::List)[0].fullest, "app/user:ada".parse().ok());
    for node in all {
        assert_eq!(
            operate(&mut stage, node, list(app, "ada", 9), Operation::Enable),
            exceeded("app/user:ada", 5_000)
        );
        assert_eq!(stage.put(node, &list(app, "ada", 9), 1, 0), exceeded("app/user:ada", 5_000));
        operate(&mut stage, node, list(app, "adam", 9), Operation::Enable).unwrap();
    }

    stage.act(Act::Lose(3));
    for number in 0..3 {
        operate(&mut stage, number, list(app, "ada", number), Operation::Delete).unwrap();
    }
    await_use(&mut stage, &all[..3], 3);
    for node in 0..3 {
        operate(&mut stage, node, list(app, "ada", 9), Operation::Enable).unwrap();
    }
}

#[test]
fn a_full_keyspace_is_repaired_and_moved_and_keeps_its_use() {
    let mut stage = Stage::new(4);
    let app = stage.create_as("app", USUAL);
    stage.act(Act::Lose(2));
    for key in 0..8 {
        stage.operate(0, app, key, Operation::Put { value: value() }).unwrap();
    }
    set(&mut stage, 0, "app", Some(1));
    stage.act(Act::Return(2));
    stage.rest();
    await_use(&mut stage, &[0, 1, 2, 3], 8);

    stage.let_leave(3);
    stage.act(Act::Lose(3));
    assert_eq!(stage.write_through(2, app, 9), exceeded("app", 1));
    stage.pause(15);
    await_use(&mut stage, &[0, 1, 2], 8);
    assert_eq!(["live_rows", "quotas_exceeded"].map(|metric| stage.sum(metric)), [24, 3]);

    set(&mut stage, 1, "app", None);
    for node in 0..3 {
        stage.write_through(node, app, 9).unwrap();
    }
}

#[test]
fn expiry_frees_a_quota() {
    let mut stage = Stage::new(3);
    let cache = stage.create_as(
        "cache",
        KeyspaceSpec { kind: KeyspaceKind::merging(Conflict::Lww), ..USUAL }.with_ttl(Some(20)),
    );
    set(&mut stage, 0, "cache", Some(1_500));
    for key in 0..2 {
        stage.operate(0, cache, key, Operation::Put { value: value() }).unwrap();
    }
    assert_eq!(stage.write_through(0, cache, 9), exceeded("cache", 1_500));
    await_use(&mut stage, &[0, 1, 2], 2);
    await_use(&mut stage, &[0, 1, 2], 0);
    stage.write_through(0, cache, 9).unwrap();
}

#[test]
fn conditional_and_sloppy_writes_do_not_pass_a_full_quota() {
    let mut stage = Stage::new(3);
    let core = stage.create_as("core", CONSISTENT);
    let put = || Change::Put { value: value(), condition: Condition::Always };
    stage.decide(0, core, 0, put()).unwrap().unwrap();
    set(&mut stage, 0, "core", Some(0));
    for key in 0..2 {
        assert_eq!(stage.decide(1, core, key, put()), exceeded("core", 0));
    }
    stage.decide(2, core, 0, Change::Delete { condition: Condition::Present }).unwrap().unwrap();

    // Some of these keys have no primary left that could check them.
    let class = ReplicationClass::new(1, 1, 1);
    let app =
        stage.create_as("app", KeyspaceSpec { class, ..USUAL }.with_quorum(QuorumMode::Sloppy));
    set(&mut stage, 0, "app", Some(0));
    stage.act(Act::Lose(2));
    stage.pause(20);
    for key in 0..20 {
        assert_eq!(stage.put(0, &Stage::place(app, key), 1, 0), exceeded("app", 0));
    }
}

#[test]
fn deleted_and_expired_keys_use_no_quota_in_any_kind_of_keyspace() {
    let mut stage = Stage::new(3);
    let mut keyspaces = Vec::new();
    for (name, conflict) in
        [("app", Conflict::Siblings), ("last", Conflict::Lww), ("docs", Conflict::DeleteWins)]
    {
        let keyspace =
            stage.create_as(name, KeyspaceSpec { kind: KeyspaceKind::merging(conflict), ..USUAL });
        for (key, operation) in
            [(0, Operation::Put { value: value() }), (1, Operation::CounterAdd { by: 1 })]
        {
            stage.operate(0, keyspace, key, operation).unwrap();
            stage.operate(0, keyspace, key, Operation::Delete).unwrap();
        }
        keyspaces.push(keyspace);
    }
    let cache = stage.create_as(
        "cache",
        KeyspaceSpec { kind: KeyspaceKind::merging(Conflict::Lww), ..USUAL }.with_ttl(Some(2)),
    );
    stage.operate(0, cache, 0, Operation::Put { value: value() }).unwrap();
    keyspaces.push(cache);
    let core = stage.create_as("core", CONSISTENT);
    let put = || Change::Put { value: value(), condition: Condition::Always };
    stage.decide(0, core, 0, put()).unwrap().unwrap();
    stage.decide(0, core, 0, Change::Delete { condition: Condition::Present }).unwrap().unwrap();

    for name in ["app", "last", "docs", "cache", "core"] {
        set(&mut stage, 0, name, Some(1));
    }
    stage.pause(60);
    for info in stage.quotas(0, QuotaRequest::List) {
        assert!(info.used_bytes == Some(0) && info.deleted_bytes > 0, "{info:?}");
    }
    for keyspace in keyspaces {
        stage.operate(0, keyspace, 9, Operation::Put { value: value() }).unwrap();
    }
    stage.decide(0, core, 9, put()).unwrap().unwrap();
}

#[test]
fn removed_elements_marks_and_reset_counters_of_a_live_document_use_no_quota() {
    let mut stage = Stage::new(3);
    let app = stage.create_as("app", USUAL);
    let edit = |stage: &mut Stage, field: &str, operation| {
        stage
            .operate(
                0,
                app,
                0,
                Operation::MapUpdate { field: field.into(), operation: Box::new(operation) },
            )
            .unwrap();
    };
    let names: Vec<String> = (0..30).map(|n| format!("{n:097}")).collect();
    edit(&mut stage, "list", Operation::Put { value: Value::json(format!("{:?}", &names[..20])) });
    for name in &names[..10] {
        edit(&mut stage, name, Operation::CounterAdd { by: 1 });
    }
    set(&mut stage, 0, "app", Some(2_000));
    await_use(&mut stage, &[0, 1, 2], 3);

    // Ten of these hide an element, and ten marks are idle.
    for name in &names[10..] {
        edit(
            &mut stage,
            "list",
            Operation::SetRemove { element: Element::Text(name.as_str().into()) },
        );
    }
    await_use(&mut stage, &[0, 1, 2], 2);
    for name in &names[..10] {
        edit(&mut stage, name, Operation::CounterReset);
    }
    await_use(&mut stage, &[0, 1, 2], 1);
    stage.pause(60);
    assert!(stage.quotas(0, QuotaRequest::List)[0].deleted_bytes > 4_000);
    edit(&mut stage, "more", Operation::Put { value: value() });
}
