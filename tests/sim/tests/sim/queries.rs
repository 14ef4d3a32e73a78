//! Queries while replicas differ. Each script needs one rule of docs/design/queries.md. All times
//! are virtual.
//!
//! Random histories: `cargo run -p shoal-sim --bin sim -- 0 --count 100 --documents`.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_core::rules::Rule;
use shoal_protocol::address::Place;
use shoal_protocol::causality::Dot;
use shoal_protocol::client::{
    BatchItem, ClientRequest, ClientResponse, DataRequest, Find, Get, KeyspaceKind, KeyspaceLayout,
    KeyspaceSpec, Operate, OperateOnCopy, QuorumMode, Scan, ScanScope,
};
use shoal_protocol::id::{Actor, KeyspaceId};
use shoal_protocol::index::{IndexSpec, LOOKUP_BYTES_MAX};
use shoal_protocol::object::{Conflict, Element, Mint, Object, Operation, Value, bind};
use shoal_protocol::peer::{ApplyCause, PeerRequest, PeerResponse, ReplicaRequest};
use shoal_protocol::query::QueryForm;
use shoal_protocol::region::Level;
use shoal_protocol::time::Hlc;
use shoal_sim::cluster::faults::{Act, Talk};
use shoal_sim::cluster::stage::{Stage, USUAL};

use crate::gc::scripts;

/// Three replicas of a collection with an index on `a`, without anti-entropy. Node 0 coordinates,
/// and prefers to ask itself and node 1. Each write reaches a quorum.
struct Replicas {
    stage: Stage,
    keyspace: KeyspaceId,
    writes_count: u64,
    /// What `replace` has written to each key.
    replaced: BTreeMap<String, Object>,
}

const ALL: &[usize] = &[0, 1, 2];
const WITHOUT_0: &[usize] = &[1, 2];
const WITHOUT_1: &[usize] = &[0, 2];
const BY_A: &str = r#"{"order": "a"}"#;

fn index(paths: &[&str]) -> IndexSpec {
    IndexSpec {
        collection: "room".into(),
        paths: paths.iter().map(|path| path.parse().unwrap()).collect(),
        across: false,
    }
}

impl Replicas {
    fn new() -> Self {
        Self::indexed(&["a"])
    }

    fn indexed(paths: &[&str]) -> Self {
        Self::on(Stage::new(3), &[paths])
    }

    fn on(mut stage: Stage, indexes: &[&[&str]]) -> Self {
        let spec = KeyspaceSpec {
            layout: KeyspaceLayout::Collection,
            kind: KeyspaceKind::merging(Conflict::Lww),
            ..USUAL
        };
        let keyspace = stage.create_as("app", spec);
        for paths in indexes {
            stage.create_index("app", index(paths));
            if paths.len() > 1 {
                stage.pause(30);
            }
        }
        for node in ALL.iter() {
            stage.act(Act::Hush(*node, Talk::Repair));
        }
        Self { stage, keyspace, writes_count: 0, replaced: BTreeMap::new() }
    }

    /// Names the next write. It has an actor of its own, and the latest date.
    fn mint(&mut self) -> Mint {
        self.writes_count += 1;
        let dot = Dot { actor: Actor(self.writes_count), n: 1 };
        Mint { dot, prev: 0, hlc: Hlc(self.writes_count), total: None }
    }

    fn deliver(&mut self, node: usize, key: &str, delta: &Object) {
        let key = key.to_owned().into();
        let place = Place { keyspace: self.keyspace, collection: "room".into(), key };
        let apply =
            ReplicaRequest::Apply { place, delta: delta.encode(), cause: ApplyCause::Write };
        let response = self.stage.request_as((node + 1) % 3, node, PeerRequest::Replica(apply));
        assert!(matches!(response, PeerResponse::Applied(_)), "{response:?}");
    }

    /// Lets a write to `KEY.FIELD` arrive at these nodes.
    fn write(&mut self, nodes: &[usize], at: &'static str, operation: Operation) -> &mut Self {
        let is_addition = matches!(operation, Operation::CounterAdd { .. });
        let (key, field) = at.split_once('.').unwrap();
        let operation =
            Operation::MapUpdate { field: field.into(), operation: Box::new(operation) };
        let delta = bind(&operation, &self.mint(), &Object::default()).unwrap();
        for &node in nodes {
            self.deliver(node, key, &delta);
            if is_addition {
                // The first addition changes the view.
                self.stage.pause(5);
            }
        }
        self
    }

    /// Lets a whole value arrive at these nodes. It removes the earlier ones, and their entries.
    fn replace(&mut self, nodes: &[usize], key: &str, json: &str) -> &mut Self {
        let mint = self.mint();
        let seen = self.replaced.entry(key.to_owned()).or_default();
        let operation = Operation::Replace { value: Value::json(json.to_owned()) };
        let delta = bind(&operation, &mint, seen).unwrap();
        seen.merge_into(&delta);
        for &node in nodes {
            self.deliver(node, key, &delta);
        }
        self
    }

    fn put(&mut self, nodes: &[usize], at: &'static str, json: &str) -> &mut Self {
        self.write(nodes, at, Operation::Put { value: Value::json(json.to_owned()) })
    }

    /// Returns the keys of all pages, which have one row each.
    fn find(&mut self, json: &str) -> String {
        self.find_during(json, |_| ())
    }

    /// Does the same, and calls `meanwhile` just after each page has begun.
    fn find_during(&mut self, json: &str, meanwhile: impl Fn(&mut Self)) -> String {
        let scan = Scan::new(self.keyspace, ScanScope::Collection("room".into()), 1);
        let mut find = Find { scan, query: QueryForm::parse(json).unwrap().query, count: false };
        let mut keys = String::new();
        loop {
            let attempt = self.stage.begin(0, DataRequest::Find(Box::new(find.clone())));
            meanwhile(self);
            let ClientResponse::Page(page) = self.stage.finish(attempt) else { panic!("no page") };
            assert!(page.complete && page.index.is_some() == json.contains(r#""a""#), "{page:?}");
            keys.extend(page.rows.iter().map(|row| String::from_utf8_lossy(&row.key)));
            find.scan.cursor = page.cursor;
            if find.scan.cursor.is_none() {
                return keys;
            }
        }
    }
}

fn a_missed_write_is_found() -> bool {
    Replicas::new().put(WITHOUT_0, "x.a", "1").find(BY_A) == "x"
}

fn a_write_is_found_beside_a_wiped_replica() -> bool {
    let mut replicas = Replicas::new();
    replicas.put(WITHOUT_0, "x.a", "1");
    replicas.stage.act(Act::Wipe(1));
    replicas.stage.act(Act::Boot(1));
    replicas.stage.pause(10);
    // The coordinator looks for another replica when this one is slow.
    replicas.stage.act(Act::SlowNode(2, 600));
    replicas.find(BY_A) == "x"
}

fn a_missed_write_to_a_named_row_is_seen() -> bool {
    let mut replicas = Replicas::new();
    replicas.put(ALL, "x.a", "1").put(WITHOUT_0, "x.b", "2");
    replicas.find(r#"{"where": {"a": 1, "b": 2}}"#) == "x"
}

/// Returns whether a batch of gets shows what `replace` has written to `keys`.
fn batch_shows_replaced(
    stage: &mut Stage,
    keyspace: KeyspaceId,
    replaced: &BTreeMap<String, Object>,
    keys: &[String],
) -> bool {
    let get = |key: &String| {
        let place = Place { keyspace, collection: "room".into(), key: key.clone().into() };
        BatchItem::Get(Get { place, r: None, min_ctx: None, level: None })
    };
    let batch = ClientRequest::Batch(keys.iter().map(get).collect());
    let ClientResponse::Batch(results) = stage.demand(&batch) else { panic!("no batch") };
    assert_eq!(results.len(), keys.len());
    keys.iter().zip(results).all(|(key, result)| {
        let expected = replaced.get(key).cloned().unwrap_or_default().encode();
        matches!(result, Ok(ClientResponse::Got(got)) if got.object == expected)
    })
}

fn a_batch_of_gets_sees_what_its_replica_has_missed() -> bool {
    let mut replicas = Replicas::new();
    let keys = Vec::from_iter((0..20).map(|number| format!("k{number}")));
    for key in &keys[1..] {
        replicas.replace(ALL, key, "1");
    }
    replicas.replace(WITHOUT_0, "k7", "2");
    batch_shows_replaced(&mut replicas.stage, replicas.keyspace, &replicas.replaced, &keys)
}

#[test]
fn a_batch_of_gets_takes_few_messages_between_equal_replicas() {
    let mut replicas = Replicas::new();
    let keys = Vec::from_iter((0..200).map(|number| format!("k{number}")));
    for key in &keys {
        replicas.replace(ALL, key, "1");
    }

    let Replicas { stage, keyspace, replaced, .. } = &mut replicas;
    let [_, idle_count, _] = stage.traffic(|_| ());
    let [_, messages_count, _] =
        stage.traffic(|stage| assert!(batch_shows_replaced(stage, *keyspace, replaced, &keys)));
    assert!(messages_count < idle_count + 30, "{messages_count} messages, {idle_count} if idle");
}

fn a_replaced_value_is_not_found() -> bool {
    Replicas::new()
        .put(ALL, "x.a", "1")
        .put(WITHOUT_0, "x.a", "2")
        .find(r#"{"where": {"a": 1}}"#)
        .is_empty()
}

/// The first query uses the index, and the second one scans.
fn fields_of_two_replicas_match_together() -> bool {
    let mut replicas = Replicas::new();
    replicas
        .put(WITHOUT_0, "x.a", "1")
        .put(WITHOUT_1, "x.b", "1")
        .find(r#"{"where": {"a": 1, "b": 1}}"#)
        == "x"
        && replicas
            .put(WITHOUT_0, "y.c", "1")
            .put(WITHOUT_1, "y.b", "1")
            .find(r#"{"where": {"b": 1, "c": 1}}"#)
            == "y"
}

/// The first response of node 0 names only `x`. Before its second one, a long array takes the entry
/// of `y` away.
fn a_row_that_becomes_wild_is_found() -> bool {
    let mut replicas = Replicas::new();
    replicas.put(ALL, "x.a", "1").put(ALL, "y.b", "1");
    replicas.write(WITHOUT_1, "y.a", Operation::SetAdd { element: Element::Int(2) });
    replicas.stage.act(Act::Freeze(1, Duration::from_millis(300)));
    let grow = |replicas: &mut Replicas| {
        _ = replicas.put(WITHOUT_1, "y.a", &format!("{:?}", Vec::from_iter(3..300)))
    };
    replicas.find_during(r#"{"where": {"b": 1}, "order": "a"}"#, grow) == "y"
}

/// Node 1 lacks `y`, and holds up the query after the first response of node 0. A write then
/// replaces `y` by `json`. Returns whether the query finds `y`.
fn finds_a_row_that_moves(mut replicas: Replicas, query: &str, json: &str) -> bool {
    replicas.stage.act(Act::Freeze(1, Duration::from_millis(300)));
    replicas.find_during(query, |replicas| _ = replicas.replace(WITHOUT_1, "y", json)) == "y"
}

/// The first response ends at `x`, which does not match. By then `b` has no entry, and afterwards
/// `a` has none for `y`. The indexes have the order of the result: that of the keys, or of `at`.
fn a_row_that_changes_its_branch_is_found() -> bool {
    let by_key: (&[&[&str]], &str) = (&[&["a"], &["b"]], "null");
    let by_field: (&[&[&str]], &str) = (&[&["a", "at"], &["b", "at"]], r#""at""#);
    let found = [by_key, by_field].map(|(indexes, order)| {
        let mut replicas = Replicas::on(Stage::new(3), indexes);
        replicas.replace(ALL, "x", r#"{"a": 1, "at": 1}"#);
        replicas.replace(WITHOUT_1, "y", r#"{"a": 1, "at": 2, "c": 1}"#);
        let query =
            format!(r#"{{"where": {{"c": 1, "or": [{{"a": 1}}, {{"b": 1}}]}}, "order": {order}}}"#);
        finds_a_row_that_moves(replicas, &query, r#"{"b": 1, "at": 2, "c": 1}"#)
    });
    assert_eq!(found[0], found[1]);
    found[0]
}

/// Long terms fill the first response. `y` has the last entry of the range, and gets the first one.
fn a_row_that_moves_within_a_range_is_found() -> bool {
    let mut replicas = Replicas::new();
    let filler = format!(r#"{{"a": "{}"}}"#, "m".repeat(1_000));
    for key in 0..LOOKUP_BYTES_MAX / 1_000 {
        replicas.replace(WITHOUT_1, &key.to_string(), &filler);
    }
    replicas.replace(WITHOUT_1, "y", r#"{"a": "z", "at": 1}"#);
    let query = r#"{"where": {"a": {"gt": ""}}, "order": "at"}"#;
    finds_a_row_that_moves(replicas, query, r#"{"a": "b", "at": 1}"#)
}

fn a_row_with_several_entries_comes_once() -> bool {
    Replicas::new()
        .put(ALL, "x.a", "[1, 3]")
        .put(ALL, "y.a", "0")
        .put(WITHOUT_0, "y.a", "2")
        .find(BY_A)
        == "xy"
}

/// An old entry of `z` fills the first response of node 0, while that of node 1 lies beyond `x`.
fn a_row_behind_old_entries_is_found() -> bool {
    let mut replicas = Replicas::new();
    replicas.put(WITHOUT_1, "z.a", "0").put(WITHOUT_0, "z.a", "3");
    replicas.put(WITHOUT_1, "x.a", "1").put(ALL, "y.a", "2").find(BY_A) == "xyz"
}

fn rows_with_equal_terms_are_all_found() -> bool {
    Replicas::new().put(ALL, "x.a", "1").put(ALL, "y.a", "1").find(BY_A) == "xy"
}

/// Node 0 misses one field, and node 1 the other. A text is written without a read before it.
fn a_combination_of_two_writes_is_found() -> bool {
    let mut replicas = Replicas::indexed(&["b", "a"]);
    replicas.put(WITHOUT_0, "x.b", "1");
    // The coordinator keeps its hint. This replaces its earlier `Hush`, so the other two keep
    // anti-entropy off.
    replicas.stage.act(Act::Hush(0, Talk::Handoff));
    replicas.stage.act(Act::Crash(1));
    replicas.stage.pause(30);
    let put = Operation::Put { value: Value::json(r#""text""#.to_owned()) };
    let operation = Operation::MapUpdate { field: "a".into(), operation: Box::new(put) };
    let place = Place { keyspace: replicas.keyspace, collection: "room".into(), key: "x".into() };
    let operate = Operate {
        place,
        operation,
        context: None,
        w: None,
        quorum: None,
        level: None,
        is_lifetime_new: false,
    };
    replicas.stage.send(0, DataRequest::Operate(operate)).unwrap();
    replicas.stage.act(Act::Boot(1));
    replicas.stage.pause(30);
    replicas.stage.act(Act::Crash(2));
    replicas.stage.pause(30);
    replicas.find(r#"{"where": {"b": 1}, "order": "a"}"#) == "x"
}

/// The same, but the second write comes from another region.
fn a_combination_with_a_relayed_write_is_found() -> bool {
    let mut replicas = Replicas::on(Stage::in_regions(&[("eu", 3), ("us", 1)]), &[&["b", "a"]]);
    replicas.put(WITHOUT_0, "x.b", "1").stage.act(Act::Crash(1));
    replicas.stage.pause(30);
    let put = Operation::Put { value: Value::json(r#""text""#.to_owned()) };
    let operation = Operation::MapUpdate { field: "a".into(), operation: Box::new(put) };
    let place = Place { keyspace: replicas.keyspace, collection: "room".into(), key: "x".into() };
    let operate = Operate {
        place,
        operation,
        context: None,
        w: None,
        quorum: None,
        level: None,
        is_lifetime_new: false,
    };
    replicas.stage.send(3, DataRequest::Operate(operate)).unwrap();
    replicas.stage.pause(1);

    for act in
        [Act::Hush(1, Talk::Handoff), Act::Hush(3, Talk::FarCopies), Act::Crash(2), Act::Boot(1)]
    {
        replicas.stage.act(act);
    }
    replicas.stage.pause(30);
    replicas.find(r#"{"where": {"b": 1}, "order": "a"}"#) == "x"
}

/// Each of two regions acknowledges an addition of 1 to one of `fields`, and neither write crosses.
/// Only their merge matches.
fn a_merge_of_two_regions_is_found(
    paths: &[&str],
    fields: [&'static str; 2],
    json: &str,
    level: Level,
) -> bool {
    let mut stage = Stage::in_regions(&[("eu", 2), ("us", 1)]);
    let keyspace =
        stage.create_as("app", KeyspaceSpec { layout: KeyspaceLayout::Collection, ..USUAL });
    let place = |key: &'static str| Place { keyspace, collection: "room".into(), key: key.into() };
    stage.create_index("app", index(paths));
    stage.create_index("app", index(&["plain"]));
    // After the first addition and its repair, sums are no longer wild.
    stage.send(0, DataRequest::Operate(addition(place("first")))).unwrap();
    stage.pause(60);

    stage.act(Act::Hush(2, Talk::FarCopies));
    for (node, field) in [0, 2].into_iter().zip(fields) {
        let operation = Operation::MapUpdate {
            field: field.into(),
            operation: Operation::CounterAdd { by: 1 }.into(),
        };
        stage
            .send(node, DataRequest::Operate(Operate { operation, ..addition(place("x")) }))
            .unwrap();
    }
    stage.pause(1);

    let mut find = |json: &str, level| {
        let scan = Scan {
            level: Some(level),
            ..Scan::new(keyspace, ScanScope::Collection("room".into()), 10)
        };
        let request = Find { scan, query: QueryForm::parse(json).unwrap().query, count: false };
        let response = stage.send(0, DataRequest::Find(Box::new(request)));
        let Ok(ClientResponse::Page(page)) = response else { panic!("{response:?}") };
        (page.count, page.index)
    };
    assert_eq!(find(json, Level::Local), (0, Some(paths.join("-"))));
    assert_eq!(find(r#"{"order": "plain"}"#, level), (0, Some("plain".to_owned())));
    find(json, level).0 == 1
}

fn a_combination_of_two_regions_is_found() -> bool {
    a_merge_of_two_regions_is_found(
        &["b", "a"],
        ["b", "a"],
        r#"{"where": {"b": 1}, "order": "a"}"#,
        Level::Each,
    )
}

fn a_sum_of_two_regions_is_found() -> bool {
    a_merge_of_two_regions_is_found(&["a"], ["a", "a"], r#"{"where": {"a": 2}}"#, Level::Global)
}

/// The index has the entries 3 and 4, and anti-entropy cannot run.
fn a_sum_from_before_the_repair_is_found() -> bool {
    let mut replicas = Replicas::new();
    replicas.write(WITHOUT_0, "x.a", Operation::CounterAdd { by: 3 });
    replicas.write(WITHOUT_1, "x.a", Operation::CounterAdd { by: 4 });
    replicas.stage.pause(10);
    replicas.find(r#"{"where": {"a": 7}}"#) == "x"
}

/// Node 0 applies the filter. It lacks the match `x`, and has the outdated match `y`.
fn a_filter_sees_what_its_replica_has_missed() -> bool {
    let mut replicas = Replicas::new();
    replicas.put(ALL, "x.b", "0").put(ALL, "y.b", "1").put(ALL, "z.b", "1");
    replicas.put(WITHOUT_0, "x.b", "1").put(WITHOUT_0, "y.b", "0").find(r#"{"where": {"b": 1}}"#)
        == "xz"
}

/// No two of the six nodes hold all partitions.
fn an_index_of_a_keyspace_names_the_rows_of_all_nodes() -> bool {
    let mut stage = Stage::new(6);
    let keyspace = stage.create_as("app", USUAL);
    stage.create_index("app", IndexSpec { collection: "".into(), across: true, ..index(&["a"]) });
    for key in 0..48 {
        let value = Value::json(format!(r#"{{"a":{}}}"#, key % 6));
        stage.operate(0, keyspace, key, Operation::AddSibling { value }).unwrap();
    }
    let query = QueryForm::parse(r#"{"where": {"a": {"in": [0, 1, 2, 4, 5]}}}"#).unwrap().query;
    let find = Find { scan: Scan::new(keyspace, ScanScope::Keyspace, 100), query, count: false };
    let response = stage.send(0, DataRequest::Find(Box::new(find)));
    let Ok(ClientResponse::Page(page)) = response else { panic!("{response:?}") };
    assert!(page.index.is_some() && page.examined == page.count, "{page:?}");
    page.count == 40
}

/// One of six nodes has missed all writes. It coordinates, and so lists all of its partitions.
fn an_index_of_a_keyspace_names_the_rows_that_one_node_lacks() -> bool {
    let mut stage = Stage::new(6);
    let keyspace = stage.create_as("app", USUAL);
    stage.create_index("app", IndexSpec { collection: "".into(), across: true, ..index(&["a"]) });
    for node in 0..6 {
        stage.act(Act::Hush(node, Talk::Repair));
    }
    let outdated = (0..6).min_by_key(|node| stage.id(*node)).unwrap();
    let mint = Mint { dot: Dot { actor: Actor(1), n: 1 }, prev: 0, hlc: Hlc(1), total: None };
    let operation = Operation::AddSibling { value: Value::json(r#"{"a":1}"#) };
    let delta = bind(&operation, &mint, &Object::default()).unwrap().encode();
    for key in 0..24 {
        // The nodes that are not replicas of the key refuse it.
        for node in (0..6).filter(|node| *node != outdated) {
            let place = Stage::place(keyspace, key);
            let apply =
                ReplicaRequest::Apply { place, delta: delta.clone(), cause: ApplyCause::Write };
            stage.request_as(outdated, node, PeerRequest::Replica(apply));
        }
    }

    let query = QueryForm::parse(r#"{"where": {"a": 1}}"#).unwrap().query;
    let find = Find { scan: Scan::new(keyspace, ScanScope::Keyspace, 100), query, count: false };
    let response = stage.send(outdated, DataRequest::Find(Box::new(find)));
    let Ok(ClientResponse::Page(page)) = response else { panic!("{response:?}") };
    page.count == 24
}

scripts! {
    a_filter_counts_only_where_digests_are_equal: a_filter_sees_what_its_replica_has_missed needs RangesAreCompared;
    each_partition_of_a_lookup_has_its_quorum: an_index_of_a_keyspace_names_the_rows_of_all_nodes needs EachPartitionHasQuorum;
    a_quorum_of_nodes_lists_each_partition: an_index_of_a_keyspace_names_the_rows_that_one_node_lacks needs QuorumOfNodesListsEachPartition;
    a_write_ends_with_a_blocking_read_repair: a_combination_of_two_writes_is_found needs WritesEndWithRepair;
    a_relay_repairs_its_region: a_combination_with_a_relayed_write_is_found needs RelaysEndWithRepair;
    a_query_across_regions_uses_no_compound_index: a_combination_of_two_regions_is_found needs MergedIndexesServeOneRegion;
    a_query_across_regions_uses_no_index_of_sums: a_sum_of_two_regions_is_found needs MergedIndexesServeOneRegion;
    sums_are_wild_until_earlier_writes_are_repaired: a_sum_from_before_the_repair_is_found needs EarlierWritesAreRepaired;
    a_quorum_of_replicas_names_the_keys: a_missed_write_is_found needs QuorumNamesKeys;
    a_replica_that_catches_up_names_no_keys: a_write_is_found_beside_a_wiped_replica needs CaughtUpNamesKeys;
    a_named_key_is_read_from_a_quorum: a_replaced_value_is_not_found needs NamedKeysAreRead;
    a_named_row_counts_only_where_digests_are_equal: a_missed_write_to_a_named_row_is_seen needs NamedRowsAreCompared;
    a_gathered_copy_counts_only_where_digests_are_equal: a_batch_of_gets_sees_what_its_replica_has_missed needs GatheredCopiesAreCompared;
    conditions_are_checked_on_the_merged_row: fields_of_two_replicas_match_together needs OneFieldAtReplicas;
    the_wild_keys_of_every_response_are_read: a_row_that_becomes_wild_is_found needs WildKeysEveryResponse;
    one_lookup_reads_all_indexes_of_an_or: a_row_that_changes_its_branch_is_found needs UnionsAreOneList;
    an_index_without_the_order_is_listed_by_key: a_row_that_moves_within_a_range_is_found needs UnorderedIndexesGoByKey;
    a_document_comes_only_at_its_own_position: a_row_with_several_entries_comes_once needs OwnPositionOnly;
    a_page_goes_no_further_than_all_replicas_have_come: a_row_behind_old_entries_is_found needs PageWaitsForAllLists;
    a_cursor_continues_among_equal_terms: rows_with_equal_terms_are_all_found needs CursorHasKey;
}

#[test]
fn an_index_finds_a_sum_that_neither_replica_has_and_the_last_element_of_a_long_array() {
    let mut replicas = Replicas::new();
    replicas.write(WITHOUT_0, "x.a", Operation::CounterAdd { by: 3 });
    replicas.write(WITHOUT_1, "x.a", Operation::CounterAdd { by: 4 });
    replicas.put(ALL, "y.a", &format!("{:?}", Vec::from_iter(-300..=7)));
    assert_eq!(replicas.find(r#"{"where": {"a": 7}}"#), "xy");
}

/// Returns a keyspace with a compound index, in which writes have a quorum and reads have none.
fn without_read_quorum(mode: QuorumMode) -> (Stage, KeyspaceId) {
    let mut stage = Stage::new(3);
    let mut spec = KeyspaceSpec { layout: KeyspaceLayout::Collection, ..USUAL }.with_quorum(mode);
    spec.class.r = 3;
    let keyspace = stage.create_as("app", spec);
    stage.create_index("app", index(&["b", "a"]));
    stage.pause(30);
    stage.act(Act::Crash(2));
    stage.pause(30);
    (stage, keyspace)
}

fn addition(place: Place) -> Operate {
    let operation = Operation::MapUpdate {
        field: "a".into(),
        operation: Operation::CounterAdd { by: 1 }.into(),
    };
    Operate {
        place,
        operation,
        context: None,
        w: None,
        quorum: None,
        level: None,
        is_lifetime_new: false,
    }
}

#[test]
fn a_compound_index_refuses_no_weak_or_sloppy_write_that_lacks_a_read_quorum() {
    let (mut stage, keyspace) = without_read_quorum(QuorumMode::Strict);
    for (w, quorum) in [(Some(1), None), (None, Some(QuorumMode::Sloppy))] {
        let place = Place { keyspace, collection: "room".into(), key: "x".into() };
        let response =
            stage.send(0, DataRequest::Operate(Operate { w, quorum, ..addition(place) }));
        assert!(
            matches!(&response, Ok(ClientResponse::Written(written)) if written.weak),
            "{response:?}"
        );
    }
}

/// No read has a quorum here, so `weak` shows that a sloppy write has tried one.
#[test]
fn each_kind_of_write_and_its_repetition_end_with_a_read_only_in_the_scope_of_the_index() {
    let (mut stage, keyspace) = without_read_quorum(QuorumMode::Sloppy);
    for collection in ["room", "hall"] {
        let operate = |key| addition(Place { keyspace, collection: collection.into(), key });
        let Operate { place, operation, .. } = operate("copy".into());
        let on_copy = OperateOnCopy {
            place,
            operation,
            seen: None,
            contexts: Vec::new(),
            offline: None,
            level: None,
            addition: None,
        };
        // The node turns this into a bound write, as sessions and browsers send them.
        let numbered = DataRequest::Numbered {
            operate: Box::new(operate("numbered".into())),
            number: 1,
            is_exact: false,
        };
        for request in [
            ClientRequest::Data(DataRequest::Operate(operate("plain".into()))),
            ClientRequest::Data(DataRequest::OperateOnCopy(on_copy)),
            ClientRequest::Data(numbered.clone()),
            ClientRequest::Data(numbered),
            ClientRequest::Batch(vec![BatchItem::Operate(operate("batch".into()))]),
        ] {
            let response = stage.demand(&request);
            let response = if let ClientResponse::Batch(mut all) = response {
                all.remove(0).unwrap()
            } else {
                response
            };
            let ClientResponse::Written(written) = response else { panic!("{response:?}") };
            assert_eq!(written.weak, collection == "room", "{request:?}");
        }
    }
}
