//! Watches that catch up by themselves: which replicas are asked, when the client gets a response,
//! and what its cursor contains.

use bytes::Bytes;
use shoal_protocol::codec;
use shoal_protocol::object::Digest;
use shoal_protocol::watch::{self, Changes, Mark, ShownRow};

use super::*;

impl Scene {
    /// Asks for the changes after a cursor.
    pub(super) fn watch(&mut self, cursor: Option<Bytes>) {
        let place = Place { key: Bytes::new(), ..place() };
        self.start(DataRequest::Watch(watch::Watch::new(place, cursor)));
    }

    /// Returns a cursor with the mark 10 for every replica.
    pub(super) fn cursor(&mut self) -> Option<Bytes> {
        self.watch(None);
        for node in 1..=3 {
            self.respond(node, changed(&[], 10, true));
        }
        let cursor = self.changes().cursor;
        self.trace.clear();
        cursor
    }

    fn changes(&mut self) -> Changes {
        match self.response.take() {
            Some(Ok(ClientResponse::Changes(changes))) => changes,
            other => panic!("{other:?} is not a response to a watch"),
        }
    }
}

/// Returns a replica's report of changed keys. It has reported everything up to `through`, and has
/// more.
fn changed(keys: &[(&'static str, u64)], through: u64, is_gap: bool) -> PeerResponse {
    let keys = keys.iter().map(|(key, lsn)| ((*key).into(), Lsn(*lsn))).collect();
    let collections = Vec::new();
    PeerResponse::Watch(WatchResponse::Changed {
        keys,
        through: mark(through),
        is_gap,
        collections,
        has_more: true,
    })
}

fn shown(object: &Object, lsn: u64) -> PeerResponse {
    showing(row_of(place(), object.encode(), lsn))
}

pub(super) fn showing(row: ShownRow) -> PeerResponse {
    PeerResponse::Watch(WatchResponse::Shown(Box::new(row)))
}

pub(super) fn row_of(place: Place, object: Bytes, lsn: u64) -> ShownRow {
    let digest = Digest::of_encoded(&DigestKey([2; 32]), &place, &object);
    let bytes = object.len() as u32;
    ShownRow {
        collection: place.collection,
        key: place.key,
        object: Some(object),
        digest,
        bytes,
        at: mark(lsn),
    }
}

pub(super) fn mark(lsn: u64) -> Mark {
    Mark { store: Actor::incarnation(1), lsn: Lsn(lsn) }
}

#[test]
fn a_key_that_one_replica_reports_is_read_from_all() {
    let mut scene = Scene::new();
    let cursor = scene.cursor();
    scene.watch(cursor);
    scene.respond(1, changed(&[("k", 11)], 11, false));
    scene.requests.clear();
    scene.wait(5);
    assert_eq!(scene.requests, [], "in a backlog, the others get more than a moment to report");
    scene.wait(95);
    scene.respond(1, shown(&put(1), 11));
    scene.respond(2, shown(&Object::default(), 0));
    let Changes { rows, cursor, .. } = scene.changes();
    assert_eq!(
        rows.iter().map(|row| Object::decode(&row.object).unwrap()).collect::<Vec<_>>(),
        [put(1)]
    );
    assert!(cursor.is_some());
}

#[test]
fn changes_outside_of_a_range_are_left_out_but_count_as_a_backlog() {
    let mint = Mint { dot: Dot { actor: Actor(7), n: 1 }, prev: 0, hlc: Hlc(1), total: None };
    let value = Value::json(format!("{:?}", "x".repeat(8 << 10)));
    let large = bind(&Operation::Replace { value }, &mint, &Object::default()).unwrap();
    for (object, has_more) in [(put(1), false), (large, true)] {
        let mut scene = Scene::new();
        let all = watch::Watch::new(Place { key: Bytes::new(), ..place() }, scene.cursor());
        scene.start(DataRequest::Watch(watch::Watch { from: Some("l".into()), ..all }));
        scene.respond(1, changed(&[("k", 11)], 11, false));
        scene.wait(100);
        scene.respond(1, shown(&object, 11));
        scene.respond(2, shown(&Object::default(), 0));
        let changes = scene.changes();
        assert_eq!((changes.rows.len(), changes.has_more), (0, has_more));
    }
}

#[test]
fn a_watch_that_too_many_replicas_refuse_ends_at_once() {
    let mut scene = Scene::new();
    let cursor = scene.cursor();
    scene.watch(cursor);
    scene.respond(2, PeerResponse::Refused(Refusal::overloaded(Resource::Watches)));
    assert_eq!(scene.response, None);
    scene.respond(3, PeerResponse::Refused(Refusal::overloaded(Resource::Watches)));
    assert!(
        matches!(scene.response, Some(Err(RequestError::Overloaded { .. }))),
        "{:?}",
        scene.response
    );
}

#[test]
fn a_waiting_watch_fails_as_soon_as_its_node_is_cut_off() {
    let mut scene = Scene::new();
    let cursor = scene.cursor();
    scene.watch(cursor);
    scene.down(2);
    assert_eq!(scene.response, None);
    scene.down(3);
    assert_eq!(
        scene.response,
        Some(Err(RequestError::Unavailable { replied: 1, needed: 2, region: None }))
    );
}

#[test]
fn a_watch_that_cannot_read_a_changed_key_does_not_say_that_nothing_has_changed() {
    let mut scene = Scene::new();
    let cursor = scene.cursor();
    scene.watch(cursor);
    for node in 1..=3 {
        scene.respond(node, changed(&[("k", 11)], 11, false));
    }
    scene.wait(1_000);
    assert!(
        matches!(scene.response, Some(Err(RequestError::Unavailable { .. }))),
        "{:?}",
        scene.response
    );
}

#[test]
fn a_waiting_watch_fails_as_soon_as_its_keyspace_is_dropped() {
    let mut scene = Scene::new();
    let cursor = scene.cursor();
    scene.watch(cursor);
    scene.run(Coordinator::keyspaces_changed);
    assert_eq!(scene.response, None);
    scene.keyspaces.clear();
    scene.run(Coordinator::keyspaces_changed);
    assert_eq!(scene.response, Some(Err(RequestError::KeyspaceGone { id: place().keyspace })));
}

#[test]
fn a_watch_is_overloaded_if_too_many_replicas_refuse_to_show_a_key() {
    let mut scene = Scene::new();
    let cursor = scene.cursor();
    scene.watch(cursor);
    for node in 1..=3 {
        scene.respond(node, changed(&[("k", 11)], 11, false));
    }
    scene.wait(5);
    scene.respond(1, PeerResponse::Refused(Refusal::overloaded(Resource::Watches)));
    assert!(
        matches!(scene.response, Some(Err(RequestError::Overloaded { .. }))),
        "{:?}",
        scene.response
    );
}

#[test]
fn a_watch_goes_on_without_one_replica_and_restarts_without_two() {
    let mut scene = Scene::new();
    let cursor = scene.cursor();
    scene.watch(cursor.clone());
    // Replicas 3 and 2 report gaps, because their stores were replaced. Too few are left that were
    // followed without a gap.
    scene.respond(3, changed(&[], 1, true));
    scene.respond(2, changed(&[], 1, true));
    assert_eq!(
        scene.changes(),
        Changes { rows: Vec::new(), cursor: None, horizon: Day::NONE, has_more: false }
    );
    scene.watch(cursor.clone());
    scene.down(3);
    scene.wait(1_000);
    assert!(scene.changes().cursor.is_some(), "nothing has changed, and that is a response");
    scene.down(2);
    scene.watch(cursor);
    assert!(matches!(
        scene.response,
        Some(Err(RequestError::Unavailable { replied: 1, needed: 2, region: None }))
    ));
}

#[test]
fn a_cursor_of_another_place_and_damaged_ones_are_refused() {
    let cursor = Scene::new().cursor();
    let elsewhere = Place { collection: "other".into(), key: Bytes::new(), ..place() };
    for (place, cursor) in [(elsewhere, cursor), (place(), Some(Bytes::from_static(b"x")))] {
        assert_eq!(refused(DataRequest::Watch(watch::Watch::new(place, cursor))), "bad_request");
    }
}

#[test]
fn the_open_requests_of_a_watch_are_cancelled_when_its_client_leaves() {
    let mut scene = Scene::new();
    let cursor = scene.cursor();
    scene.requests.clear();
    scene.watch(cursor);
    let expected: Vec<_> = scene
        .requests
        .iter()
        .map(|(request_id, to)| format!("request {} cancel {}", to.0, request_id.0))
        .collect();
    assert_eq!(expected.len(), 3);

    scene.trace.clear();
    scene.run(|coordinator, cluster, _| coordinator.forget(cluster.now.instant, |_| true));
    assert_eq!(scene.trace.lines().collect::<Vec<_>>(), expected);
}

#[test]
fn a_response_has_the_first_of_many_large_objects_and_leaves_the_others_to_the_next_request() {
    let mut scene = Scene::new();
    let cursor = scene.cursor();
    scene.watch(cursor.clone());
    for node in 1..=3 {
        scene.respond(node, changed(&[("k", 11)], 11, false));
    }
    for node in 1..=3 {
        scene.respond(node, shown(&put(1), 11));
    }
    let only_first = scene.changes();

    scene.watch(cursor);
    let keys = [("k", 11), ("l", 12), ("m", 13)];
    for node in 1..=3 {
        scene.respond(node, changed(&keys, 13, false));
    }
    let requests = std::mem::take(&mut scene.requests);
    for ((key, _), requests) in keys.into_iter().rev().zip(requests.rchunks(3)) {
        scene.requests = requests.to_vec();
        let row = ShownRow {
            key: key.into(),
            object: None,
            bytes: 5_000_000,
            ..row_of(place(), Bytes::new(), 13)
        };
        scene.respond(2, showing(row));
    }
    scene.respond(1, shown(&put(1), 13));
    assert_eq!(scene.trace.matches("an object of up to ").count(), 1, "{}", scene.trace);

    for node in 2..=3 {
        scene.respond(node, shown(&put(1), 13));
    }
    assert_eq!(scene.changes(), only_first);
}

#[test]
fn a_watch_of_a_partition_keeps_equal_keys_of_two_collections_apart() {
    let mut scene = Scene::new();
    let watch = |cursor| {
        let place = Place { collection: Bytes::new(), key: Bytes::new(), ..place() };
        DataRequest::Watch(watch::Watch { partition: Some(7), ..watch::Watch::new(place, cursor) })
    };
    scene.start(watch(None));
    for node in 1..=3 {
        scene.respond(node, changed(&[], 10, true));
    }
    let cursor = scene.changes().cursor;

    scene.start(watch(cursor));
    let keys = vec![("k".into(), Lsn(11)), ("k".into(), Lsn(12))];
    let collections = vec!["z".into(), "a".into()];
    let report = PeerResponse::Watch(WatchResponse::Changed {
        keys,
        through: mark(12),
        is_gap: false,
        collections,
        has_more: true,
    });
    for node in 1..=3 {
        scene.respond(node, report.clone());
    }
    let requests = std::mem::take(&mut scene.requests);
    let shows = &requests[requests.len() - 6..];
    for (collection, requests) in ["z", "a"].into_iter().zip(shows.chunks(3)) {
        scene.requests = requests.to_vec();
        let shown = showing(row_of(
            Place { collection: collection.into(), ..place() },
            put(1).encode(),
            12,
        ));
        for node in 1..=3 {
            scene.respond(node, shown.clone());
        }
    }
    let collections: Vec<Bytes> =
        scene.changes().rows.into_iter().map(|row| row.collection).collect();
    assert_eq!(collections, ["z", "a"]);
}

#[test]
fn the_waiting_requests_of_watches_that_have_ended_are_not_sent() {
    let mut scene = Scene::new();
    scene.deadline = Duration::from_secs(60);
    let cursor = scene.cursor();
    let is_sent = |scene: &Scene| scene.requests.iter().any(|(_, to)| *to == NodeId(2));
    // Each watch reads another key, until the window of the link is full.
    for number in 0..5_000 {
        scene.watch(cursor.clone());
        let keys = vec![(number.to_string().into(), Lsn(11))];
        let report = WatchResponse::Changed {
            keys,
            through: mark(11),
            is_gap: false,
            collections: Vec::new(),
            has_more: true,
        };
        scene.respond(1, PeerResponse::Watch(report));
        scene.respond(2, changed(&[], 10, false));
        scene.requests.retain(|(_, to)| *to == NodeId(3));
        scene.respond(3, changed(&[], 10, false));
        scene.now.instant = scene.now.instant + Duration::from_millis(5);
        scene.run(Coordinator::tick);
        if !is_sent(&scene) {
            break;
        }
    }
    assert!(scene.coordinator.flow.next_deadline().is_some(), "a request waits");

    scene.run(|coordinator, cluster, _| coordinator.forget(cluster.now.instant, |_| true));
    scene.wait(100);
    assert_eq!(scene.coordinator.flow.next_deadline(), None);
}

#[test]
fn the_marks_of_a_cursor_count_in_the_budget() {
    let mut scene = Scene::new();
    let cursor = scene.cursor().unwrap();
    let (version, place_hash, mut marks): (u8, u64, BTreeMap<NodeId, (Mark, bool)>) =
        codec::decode(&cursor).unwrap();
    marks.extend((4..300).map(|node| (NodeId(node), (mark(1), true))));
    scene.watch(Some(codec::encode(&(version, place_hash, &marks)).freeze()));
    assert!(
        scene.coordinator.budget.held() > 2 * marks.len() * size_of::<(NodeId, Mark)>(),
        "{}",
        scene.trace
    );
}
