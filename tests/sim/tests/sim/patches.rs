//! Patches that nodes bind, and the fragments of deleted documents.

use shoal_core::gc::GcConfig;
use shoal_protocol::client::{KeyspaceKind, KeyspaceSpec};
use shoal_protocol::document::Document;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::ReplicationClass;
use shoal_protocol::id::{Actor, KeyspaceId};
use shoal_protocol::object::{Conflict, Operation, Patch, Path, Value};
use shoal_protocol::time::WallTime;
use shoal_sim::cluster::faults::Act;
use shoal_sim::cluster::stage::{Stage, USUAL};

fn put(path: &[&str], json: &str) -> (Path, Operation) {
    (
        path.iter().map(|field| (*field).to_owned()).collect(),
        Operation::Put { value: Value::json(json.to_owned()) },
    )
}

fn creation() -> Operation {
    Operation::Patch(Patch::whole(vec![put(&["last"], "null"), put(&["votes"], "10")]).unwrap())
}

fn vote(voter: usize) -> Operation {
    let addition = (vec!["votes".into()], Operation::CounterAdd { by: 1 });
    Operation::Patch(Patch::new(vec![put(&["last", "id"], &voter.to_string()), addition]).unwrap())
}

fn shown(stage: &mut Stage, keyspace: KeyspaceId, conflict: Conflict) -> Option<String> {
    let document =
        Document::of(&stage.read_through(0, keyspace, 0).unwrap().view(conflict, WallTime(0)))?;
    assert!(document.conflicts.is_empty(), "{:?}", document.conflicts);
    Some(document.json)
}

/// Three of the nodes mint the patch, and the fourth lets a replica bind it.
#[test]
fn every_node_patches_and_replaces_a_document_without_a_context() {
    let mut stage = Stage::new(4);
    for (name, conflict) in
        [("app", Conflict::Siblings), ("cache", Conflict::Lww), ("docs", Conflict::DeleteWins)]
    {
        let keyspace =
            stage.create_as(name, KeyspaceSpec { kind: KeyspaceKind::merging(conflict), ..USUAL });
        for writer in 0..4 {
            stage.operate(writer, keyspace, 0, creation()).unwrap();
            stage.pause(1);
            for voter in 0..8 {
                stage.operate(voter / 2, keyspace, 0, vote(voter)).unwrap();
            }
            assert_eq!(
                shown(&mut stage, keyspace, conflict).unwrap(),
                r#"{"last":{"id":7},"votes":18}"#,
                "{name}"
            );
        }
    }
}

#[test]
fn a_delete_or_whole_write_is_refused_if_too_few_replicas_are_alive_for_its_read() {
    let mut stage = Stage::new(3);
    let keyspace =
        stage.create_as("app", KeyspaceSpec { class: ReplicationClass::new(3, 3, 2), ..USUAL });
    let one =
        stage.create_as("one", KeyspaceSpec { class: ReplicationClass::new(3, 3, 1), ..USUAL });
    stage.act(Act::Lose(2));
    stage.pause(30);

    for operation in [Operation::Delete, creation()] {
        stage.operate(0, one, 0, operation.clone()).unwrap();
        assert_eq!(
            stage.operate(0, keyspace, 0, operation),
            Err(RequestError::Unavailable { replied: 2, needed: 3, region: None })
        );
    }
    assert_eq!(stage.write_through(0, keyspace, 1), Ok(()));
}

#[test]
fn a_late_patch_of_a_deleted_document_is_hidden_and_leaves_every_node_when_its_writer_has_ended() {
    let mut stage = Stage::with_days(3, GcConfig { day_ms: 5_000 });
    let docs = stage.create_as(
        "docs",
        KeyspaceSpec { kind: KeyspaceKind::merging(Conflict::DeleteWins), ..USUAL },
    );
    stage.purge(0);
    for key in 0..2 {
        stage.operate(0, docs, key, creation()).unwrap();
    }
    stage.operate(1, docs, 0, Operation::Delete).unwrap();
    assert_eq!(stage.operate(2, docs, 0, vote(1)), Err(RequestError::NoDocument));
    for key in 0..2 {
        stage.visit(docs, key, &vote(1));
    }

    stage.purge(1);
    assert!(shown(&mut stage, docs, Conflict::Lww).is_some());
    assert_eq!(shown(&mut stage, docs, Conflict::DeleteWins), None);
    assert_eq!((stage.sum("tombstones"), stage.sum("live_rows")), (3, 3));

    stage.purge(Actor::BIND_DAYS + Actor::REPEAT_DAYS);
    assert_eq!(
        ["tombstones", "live_rows", "gc_purged_rows"].map(|metric| stage.sum(metric)),
        [0, 3, 3]
    );
}

#[test]
fn additions_expire_with_their_number() {
    let mut stage = Stage::new(4);
    for (name, conflict) in
        [("app", Conflict::Siblings), ("cache", Conflict::Lww), ("docs", Conflict::DeleteWins)]
    {
        let keyspace = stage.create_as(
            name,
            KeyspaceSpec { kind: KeyspaceKind::merging(conflict), ..USUAL }.with_ttl(Some(3_600)),
        );
        stage.operate(0, keyspace, 0, creation()).unwrap();
        stage.pause(1);
        for voter in 0..4 {
            stage.operate(voter, keyspace, 0, vote(voter)).unwrap();
        }
        assert_eq!(
            shown(&mut stage, keyspace, conflict).unwrap(),
            r#"{"last":{"id":3},"votes":14}"#,
            "{name}"
        );
        assert!(
            stage.read_through(0, keyspace, 0).unwrap().is_absent(conflict, WallTime(u64::MAX)),
            "{name}"
        );
    }
}
