//! Nodes without a majority take weak and sloppy writes, also after a restart. All times are
//! virtual.

use shoal_client::session::{Intent, Observed};
use shoal_core::rules::Rule;
use shoal_protocol::client::{
    ClientResponse, DataRequest, Get, KeyspaceKind, KeyspaceSpec, Operate, QuorumMode,
};
use shoal_protocol::conditional::Change;
use shoal_protocol::document::{Document, merge_patch, whole_write};
use shoal_protocol::id::{KeyspaceId, ReplicationClass};
use shoal_protocol::object::{Conflict, Element, Operation, Patch, SeenTotals, Value, View};
use shoal_protocol::time::WallTime;
use shoal_sim::cluster::faults::Act::{self, Boot, Crash, Mount, Snapshot};
use shoal_sim::cluster::stage::{CONSISTENT, Stage, USUAL};

const ADD: Operation = Operation::CounterAdd { by: 1 };
const RESTART: &[Act] = &[Crash(0), Boot(0)];

/// Performs the acts at once, and lets the cluster react.
fn after(stage: &mut Stage, acts: &[Act]) {
    for act in acts {
        stage.act(act.clone());
    }
    stage.pause(20);
}

/// Writes through node 0 with one ack.
fn write_weakly(stage: &mut Stage, keyspace: KeyspaceId, key: u32, operation: Operation) {
    let operate = Operate {
        place: Stage::place(keyspace, key),
        operation,
        context: None,
        w: Some(1),
        quorum: None,
        level: None,
        is_lifetime_new: false,
    };
    stage.send(0, DataRequest::Operate(operate)).unwrap();
}

fn shown(stage: &mut Stage, keyspace: KeyspaceId, key: u32) -> View {
    stage.read_through(1, keyspace, key).unwrap().view(Conflict::Siblings, WallTime(0))
}

#[test]
fn a_lone_node_writes_any_number_of_fields_before_and_after_a_restart() {
    let mut stage = Stage::new(3);
    let app = stage
        .create_as("app", KeyspaceSpec { kind: KeyspaceKind::merging(Conflict::Lww), ..USUAL });
    let one =
        stage.create_as("one", KeyspaceSpec { class: ReplicationClass::new(3, 1, 1), ..USUAL });
    let all =
        stage.create_as("all", KeyspaceSpec { class: ReplicationClass::new(3, 1, 3), ..USUAL });
    let put =
        |field: u32| (vec![format!("f{field}")], Operation::Put { value: Value::json("true") });
    let fields = Operation::Patch(Patch::new((0..250).map(put).collect()).unwrap());

    for (key, acts) in [(1, &[Crash(1), Crash(2)][..]), (2, RESTART)] {
        after(&mut stage, acts);
        for _ in 0..270 {
            write_weakly(&mut stage, app, key, fields.clone());
        }
        write_weakly(&mut stage, app, 0, ADD);
        stage.operate(0, one, 0, ADD).unwrap();
        stage.read_through(0, one, 0).unwrap();
        let operate = Operate {
            place: Stage::place(all, key),
            operation: ADD,
            context: None,
            w: Some(1),
            quorum: None,
            level: None,
            is_lifetime_new: false,
        };
        stage
            .send(
                0,
                DataRequest::Numbered { operate: Box::new(operate), number: 1, is_exact: false },
            )
            .unwrap();
        stage
            .send(
                0,
                DataRequest::Get(Get {
                    place: Stage::place(app, 0),
                    r: Some(1),
                    min_ctx: None,
                    level: None,
                }),
            )
            .unwrap();
    }
    let alone = stage.status(0);
    assert!(alone.serves_relaxed && alone.serving.is_err());

    after(&mut stage, &[Crash(0), Boot(0), Boot(1), Boot(2)]);
    stage.rest();
    assert_eq!(stage.status(0).incarnation, alone.incarnation);
    after(&mut stage, &[Crash(0)]);
    assert_eq!(
        [app, one].map(|keyspace| shown(&mut stage, keyspace, 0)),
        [View::Counter(2), View::Counter(2)]
    );
    assert!((1..=2).all(
        |key| matches!(shown(&mut stage, app, key), View::Map(fields) if fields.len() == 250)
    ));
}

/// Nodes 0 and 1 are a quorum of some keys, but no majority of the members.
#[test]
fn two_restarted_nodes_of_five_take_sloppy_writes_but_no_strict_ones_and_do_not_vote() {
    let mut stage = Stage::new(5);
    let sloppy = stage.create_as("sloppy", USUAL.with_quorum(QuorumMode::Sloppy));
    let app = stage.create_as("app", USUAL);
    let core = stage.create_as("core", CONSISTENT);
    after(&mut stage, &[Crash(0), Crash(1), Crash(2), Crash(3), Crash(4), Boot(0), Boot(1)]);

    for key in 0..20 {
        stage.operate(0, sloppy, key, ADD).unwrap();
    }

    let increment = Change::Add { by: 1, least: None, most: None };
    let serves = |stage: &mut Stage| {
        [
            (0..20).any(|key| stage.operate(0, app, key, ADD).is_ok()),
            (0..20).any(|key| stage.read_through(0, app, key).is_ok()),
            (0..20).any(|key| stage.decide(0, core, key, increment.clone()).is_ok()),
        ]
    };
    assert_eq!(serves(&mut stage), [false; 3]);
    Rule::break_only(Some(Rule::StrictNeedsConfirmation));
    assert_eq!(serves(&mut stage), [true; 3]);
    Rule::break_only(None);

    after(&mut stage, &[Boot(2), Boot(3), Boot(4)]);
    stage.rest();
    assert!((0..20).all(|key| shown(&mut stage, sloppy, key) == View::Counter(1)));
}

#[test]
fn sloppy_writes_without_a_session_or_a_primary_count_once_and_share_an_actor() {
    let mut stage = Stage::new(3);
    let spec = KeyspaceSpec { class: ReplicationClass::new(1, 1, 1), ..USUAL };
    let app = stage.create_as("app", spec.with_quorum(QuorumMode::Sloppy));
    for acts in [&[Crash(1), Crash(2)][..], RESTART] {
        after(&mut stage, acts);
        for key in (0..10).cycle().take(50) {
            stage.operate(0, app, key, ADD).unwrap();
        }
    }
    assert!(
        (10..20).any(|key| stage.operate(0, app, key, Operation::Delete).is_err()),
        "a delete needs a primary"
    );

    after(&mut stage, &[Boot(1), Boot(2)]);
    stage.rest();
    for key in 0..10 {
        assert_eq!(shown(&mut stage, app, key), View::Counter(10));
        assert_eq!(stage.read_through(1, app, key).unwrap().context().actors().count(), 2);
    }
}

#[test]
fn a_snapshot_that_has_written_alone_is_recognized_later_and_all_writes_count() {
    let history = || {
        let mut stage = Stage::new(3);
        let app = stage.create_as("app", USUAL);
        stage.act(Snapshot(0));
        stage.operate(0, app, 0, ADD).unwrap();
        stage.pause(10);
        let before = stage.status(0).incarnation;

        after(&mut stage, &[Crash(1), Crash(2), Mount(0), Boot(0)]);
        write_weakly(&mut stage, app, 0, ADD);
        after(&mut stage, RESTART);
        after(&mut stage, &[Boot(1), Boot(2)]);
        stage.pause(60);
        assert_ne!(stage.status(0).incarnation, before);
        shown(&mut stage, app, 0)
    };
    assert_eq!(history(), View::Counter(2));
    Rule::break_only(Some(Rule::ActorsAreNew));
    assert_eq!(history(), View::Counter(1));
    Rule::break_only(None);
}

#[test]
fn a_number_or_array_that_reaches_no_replica_gets_no_edits_from_before_the_last_write() {
    for conflict in [Conflict::Lww, Conflict::Siblings] {
        let expected = r#"{"stock":49,"tags":["b","y"]}"#;
        assert_eq!(after_unread_writes(conflict), [expected; 3]);

        Rule::break_only(Some(Rule::UnreadValuesEndOldEdits));
        assert_eq!(after_unread_writes(conflict), [r#"{"stock":46,"tags":["z","y"]}"#; 3]);
        Rule::break_only(None);
    }
}

/// Edits, writes and edits a document. Then writes it while its only replica is down: without a
/// session, numbered, and bound by its client. Returns what the three keys show in the end.
fn after_unread_writes(conflict: Conflict) -> Vec<String> {
    let mut stage = Stage::new(3);
    let spec = KeyspaceSpec {
        class: ReplicationClass::new(1, 1, 1),
        kind: KeyspaceKind::merging(conflict),
        ..USUAL
    };
    let spec = spec.with_quorum(QuorumMode::Sloppy);
    let app = stage.create_as("app", spec);

    let field = |name: &str, edit| (vec![name.to_owned()], edit);
    let sale = |by| field("stock", Operation::CounterAdd { by });
    let tag = |text: &str| field("tags", Operation::SetAdd { element: Element::Text(text.into()) });
    let untag = field("tags", Operation::SetRemove { element: Element::Text("b".into()) });
    let history = [
        whole_write(r#"{"stock":10,"tags":["a","b"]}"#).unwrap(),
        Operation::Patch(Patch::new(vec![sale(-3), tag("z"), untag]).unwrap()),
        whole_write(r#"{"stock":20,"tags":["a","z"]}"#).unwrap(),
        Operation::Patch(Patch::new(vec![sale(-1), tag("y")]).unwrap()),
    ];
    for key in 0..12 {
        for operation in &history {
            stage.operate(0, app, key, operation.clone()).unwrap();
        }
    }

    after(&mut stage, &[Crash(1), Crash(2)]);
    let mut keys: Vec<u32> = (0..12).collect();
    keys.retain(|key| stage.read_through(0, app, *key).is_err());
    keys.truncate(3);
    let fields = r#"{"stock":50,"tags":["b"]}"#;
    let patch = merge_patch(fields).unwrap();
    stage.operate(0, app, keys[0], whole_write(fields).unwrap()).unwrap();
    let operate = Operate {
        place: Stage::place(app, keys[1]),
        operation: patch,
        context: None,
        w: None,
        quorum: None,
        level: None,
        is_lifetime_new: false,
    };
    let numbered = DataRequest::Numbered { operate: Box::new(operate), number: 1, is_exact: true };
    stage.send(0, numbered).unwrap();
    let intent = Intent {
        place: &Stage::place(app, keys[2]),
        spec: &spec,
        operation: &whole_write(fields).unwrap(),
        observed: &Observed::default(),
        w: None,
        quorum: None,
        level: None,
    };
    stage.write_in_session(0, &intent).unwrap();

    after(&mut stage, &[Boot(1), Boot(2)]);
    stage.rest();
    let latest = |key| {
        let object = stage.read_through(0, app, key).unwrap();
        assert!(!object.has_unread_values());
        Document::of(&object.view(Conflict::Lww, WallTime(0))).unwrap().json
    };
    keys.into_iter().map(latest).collect()
}

#[test]
fn a_number_that_is_put_back_while_its_replica_is_down_gets_no_addition_twice() {
    let mut stage = Stage::new(3);
    let spec = KeyspaceSpec {
        class: ReplicationClass::new(1, 1, 1),
        kind: KeyspaceKind::merging(Conflict::Lww),
        ..USUAL
    };
    let app = stage.create_as("app", spec.with_quorum(QuorumMode::Sloppy));
    let sale = vec![(vec!["stock".to_owned()], Operation::CounterAdd { by: -3 })];
    let sale = Operation::Patch(Patch::new(sale).unwrap());

    let mut puts = Vec::new();
    for key in 0..12 {
        stage.operate(0, app, key, whole_write(r#"{"stock":10}"#).unwrap()).unwrap();
        stage.operate(0, app, key, sale.clone()).unwrap();
        let place = Stage::place(app, key);
        let get = Get { place: place.clone(), r: None, min_ctx: None, level: None };
        let Ok(ClientResponse::Got(got)) = stage.send(0, DataRequest::Get(get)) else { panic!() };
        let totals = SeenTotals::of(&stage.read_through(0, app, key).unwrap());
        let put = Operate {
            place,
            operation: whole_write(r#"{"stock":7}"#).unwrap(),
            context: Some(got.context.with_totals(&totals)),
            w: None,
            quorum: None,
            level: None,
            is_lifetime_new: false,
        };
        puts.push((key, put));
    }

    after(&mut stage, &[Crash(1), Crash(2)]);
    puts.retain(|(key, _)| stage.read_through(0, app, *key).is_err());
    let operation = merge_patch(r#"{"stock":7}"#).unwrap();
    let operate = Box::new(Operate { operation, ..puts[1].1.clone() });
    let numbered = DataRequest::Numbered { operate, number: 1, is_exact: true };
    let results = [DataRequest::Operate(puts[0].1.clone()), numbered].map(|put| stage.send(0, put));

    after(&mut stage, &[Boot(1), Boot(2)]);
    stage.rest();
    let shown = [puts[0].0, puts[1].0].map(|key| {
        let object = stage.read_through(0, app, key).unwrap();
        Document::of(&object.view(Conflict::Lww, WallTime(0))).unwrap().json
    });
    assert_eq!(shown, [r#"{"stock":7}"#; 2]);
    assert_eq!(results.map(|result| result.unwrap_err().code()), ["unavailable"; 2]);
}
