//! Watches: which replicas are asked, when the client gets a response, and what its cursor contains.

use bytes::Bytes;
use shoal_protocol::client::Row;
use shoal_protocol::codec;
use shoal_protocol::object::merge;
use shoal_protocol::watch::{self, Changes, Mark};

use super::*;

impl Scene {
    /// Asks for the changes after a cursor.
    fn watch(&mut self, cursor: Option<Bytes>) {
        let place = Place { key: Bytes::new(), ..place() };
        self.start(DataRequest::Watch(watch::Watch { place, cursor, partition: None }));
    }

    /// Returns a cursor with the mark 10 for every replica.
    pub(super) fn cursor(&mut self) -> Option<Bytes> {
        self.watch(None);
        (1..=3).for_each(|node| self.respond(node, changed(&[], 10, true)));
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

    /// Gives `node`'s response to all open replica requests to it. Returns the rows that watches got.
    fn respond_to_all(&mut self, node: u64, response: &PeerResponse) -> Vec<Row> {
        let (requests, others) = self.requests.drain(..).partition::<Vec<_>, _>(|(_, to)| to.0 == node);
        self.requests = others;
        let mut rows = Vec::new();
        for (request_id, _) in requests {
            self.run(|coordinator, around, out| {
                coordinator.on_response(around, request_id, response.clone(), out);
                for effect in out {
                    if let Effect::Respond { result: Ok(ClientResponse::Changes(changes)), .. } = effect {
                        rows.extend_from_slice(&changes.rows);
                    }
                }
            });
        }
        rows
    }

    /// Lets ten watches read a key that replica 1 has reported. Returns the number of requests for it.
    fn watch_tenfold(&mut self) -> usize {
        self.deadline = Duration::from_secs(20);
        let cursor = self.cursor();
        self.requests.clear();
        (0..10).for_each(|_| self.watch(cursor.clone()));
        self.respond_to_all(1, &changed(&[("k", 11)], 11, false));
        self.requests.clear();
        self.wait(5);
        self.requests.len()
    }
}

/// Returns a replica's report of changed keys. It has reported everything up to `through`.
fn changed(keys: &[(&'static str, u64)], through: u64, is_gap: bool) -> PeerResponse {
    let keys = keys.iter().map(|(key, lsn)| ((*key).into(), Lsn(*lsn))).collect();
    PeerResponse::Watch(WatchResponse::Changed { keys, through: mark(through), is_gap, collections: Vec::new() })
}

fn shown(object: &Object, lsn: u64) -> PeerResponse {
    PeerResponse::Watch(WatchResponse::Shown {
        key: "k".into(),
        object: object.encode(),
        at: mark(lsn),
        collection: Bytes::new(),
    })
}

fn mark(lsn: u64) -> Mark {
    Mark { store: Actor::incarnation(1), lsn: Lsn(lsn) }
}

#[test]
fn a_key_that_one_replica_reports_is_read_from_all() {
    let mut scene = Scene::new();
    let cursor = scene.cursor();
    scene.watch(cursor);
    scene.respond(1, changed(&[("k", 11)], 11, false));
    scene.wait(5);
    scene.respond(1, shown(&put(1), 11));
    scene.respond(2, shown(&Object::default(), 0));
    let Changes { rows, cursor, .. } = scene.changes();
    assert_eq!(rows.iter().map(|row| Object::decode(&row.object).unwrap()).collect::<Vec<_>>(), [put(1)]);
    assert!(cursor.is_some());
}

#[test]
fn a_watch_that_too_many_replicas_refuse_ends_at_once() {
    let mut scene = Scene::new();
    let cursor = scene.cursor();
    scene.watch(cursor);
    scene.respond(2, PeerResponse::Refused(Refusal::overloaded(Resource::Watches)));
    assert_eq!(scene.response, None);
    scene.respond(3, PeerResponse::Refused(Refusal::overloaded(Resource::Watches)));
    assert!(matches!(scene.response, Some(Err(RequestError::Overloaded { .. }))), "{:?}", scene.response);
}

#[test]
fn a_waiting_watch_fails_as_soon_as_its_node_is_cut_off() {
    let mut scene = Scene::new();
    let cursor = scene.cursor();
    scene.watch(cursor);
    scene.down(2);
    assert_eq!(scene.response, None);
    scene.down(3);
    assert_eq!(scene.response, Some(Err(RequestError::Unavailable { replied: 1, needed: 2 })));
}

#[test]
fn a_watch_that_cannot_read_a_changed_key_does_not_say_that_nothing_has_changed() {
    let mut scene = Scene::new();
    let cursor = scene.cursor();
    scene.watch(cursor);
    (1..=3).for_each(|node| scene.respond(node, changed(&[("k", 11)], 11, false)));
    scene.wait(1_000);
    assert!(matches!(scene.response, Some(Err(RequestError::Unavailable { .. }))), "{:?}", scene.response);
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
    (1..=3).for_each(|node| scene.respond(node, changed(&[("k", 11)], 11, false)));
    scene.wait(5);
    scene.respond(1, PeerResponse::Refused(Refusal::overloaded(Resource::Watches)));
    assert!(matches!(scene.response, Some(Err(RequestError::Overloaded { .. }))), "{:?}", scene.response);
}

/// Returns the number of buffers that the objects of these rows take.
fn buffers_count(rows: &[Row]) -> usize {
    rows.iter().map(|row| row.object.as_ptr()).collect::<BTreeSet<_>>().len()
}

#[test]
fn a_changed_key_is_fetched_and_merged_once_for_all_its_watches() {
    let mut scene = Scene::new();
    assert_eq!(scene.watch_tenfold(), 3, "one request to each replica");
    assert_eq!(scene.respond_to_all(1, &shown(&put(1), 11)), []);
    let rows = scene.respond_to_all(2, &shown(&put(2), 7));
    assert_eq!(Object::decode(&rows[0].object).unwrap(), merge(&put(1), &put(2)));
    assert_eq!((rows.len(), buffers_count(&rows)), (10, 1));
}

/// Starts five watches to which replica 1 shows different large objects. They share the one open request, to replica 2.
fn show_different_large_objects(scene: &mut Scene) {
    scene.deadline = Duration::from_secs(20);
    let cursor = scene.cursor();
    let mut shared_request = None;
    for n in 2..7 {
        scene.watch(cursor.clone());
        scene.respond(1, changed(&[("k", 11)], 11, false));
        scene.requests.clear();
        scene.wait(5);
        shared_request = shared_request.or(scene
            .requests
            .iter()
            .find(|(_, to)| *to == NodeId(2))
            .map(|(request_id, _)| *request_id));
        let mint = Mint { dot: Dot { actor: SESSION, n }, prev: n - 1, hlc: Hlc(1), total: None };
        let large = Operation::AddSibling { value: Value::json("1".repeat(50_000)) };
        scene.respond(1, shown(&bind(&large, &mint, &Object::default()).unwrap(), 11));
    }
    scene.requests = vec![(shared_request.unwrap(), NodeId(2))];
}

#[test]
fn watches_that_share_no_row_merge_their_large_objects_in_different_iterations() {
    let mut scene = Scene::new();
    show_different_large_objects(&mut scene);
    scene.respond(2, shown(&put(1), 11));
    for responses_count in 2..=5 {
        assert_eq!(scene.trace.matches("response 9").count(), responses_count, "{}", scene.trace);
        scene.wait(1);
    }
}

#[test]
fn an_object_that_all_replicas_show_is_passed_on_as_it_is() {
    let mut scene = Scene::new();
    scene.watch_tenfold();
    let first = shown(&put(1), 11);
    scene.respond_to_all(1, &first);
    let rows = scene.respond_to_all(2, &shown(&put(1), 7));
    let PeerResponse::Watch(WatchResponse::Shown { object, .. }) = first else { unreachable!("made above") };
    assert_eq!((rows.len(), buffers_count(&rows), rows[0].object.as_ptr()), (10, 1, object.as_ptr()));
}

#[test]
fn a_watch_goes_on_without_one_replica_and_restarts_without_two() {
    let mut scene = Scene::new();
    let cursor = scene.cursor();
    scene.watch(cursor.clone());
    // Replicas 3 and 2 report gaps, because their stores were replaced. Too few are left that were followed
    // without a gap.
    scene.respond(3, changed(&[], 1, true));
    scene.respond(2, changed(&[], 1, true));
    assert_eq!(scene.changes(), Changes { rows: Vec::new(), cursor: None, horizon: Day::NONE });
    scene.watch(cursor.clone());
    scene.down(3);
    scene.wait(1_000);
    assert!(scene.changes().cursor.is_some(), "nothing has changed, and that is a response");
    scene.down(2);
    scene.watch(cursor);
    assert!(matches!(scene.response, Some(Err(RequestError::Unavailable { replied: 1, needed: 2 }))));
}

#[test]
fn a_cursor_of_another_place_and_damaged_ones_are_refused() {
    let cursor = Scene::new().cursor();
    let elsewhere = Place { collection: "other".into(), key: Bytes::new(), ..place() };
    for (place, cursor) in [(elsewhere, cursor), (place(), Some(Bytes::from_static(b"x")))] {
        assert_eq!(refused(DataRequest::Watch(watch::Watch { place, cursor, partition: None })), "bad_request");
    }
}

#[test]
fn the_open_requests_of_a_watch_are_cancelled_when_its_client_leaves() {
    let mut scene = Scene::new();
    let cursor = scene.cursor();
    scene.requests.clear();
    scene.watch(cursor);
    let expected: Vec<_> =
        scene.requests.iter().map(|(request_id, to)| format!("request {} cancel {}", to.0, request_id.0)).collect();
    assert_eq!(expected.len(), 3);

    scene.trace.clear();
    scene.run(|coordinator, around, _| coordinator.forget(around.now.instant, |_| true));
    assert_eq!(scene.trace.lines().collect::<Vec<_>>(), expected);
}

#[test]
fn a_large_object_is_requested_again_once_for_all_its_watches() {
    let mut scene = Scene::new();
    scene.watch_tenfold();
    scene.respond_to_all(1, &shown(&put(1), 11));
    scene.respond_to_all(2, &PeerResponse::TooLarge { key: "k".into(), bytes: 800_000, collection: Bytes::new() });
    assert_eq!(scene.trace.matches("request 2 an object of up to 900000 bytes").count(), 1);
    assert_eq!(scene.respond_to_all(2, &shown(&put(1), 11)).len(), 10);
}

#[test]
fn a_response_has_the_first_of_many_large_objects_and_leaves_the_others_to_the_next_request() {
    let mut scene = Scene::new();
    let cursor = scene.cursor();
    scene.watch(cursor.clone());
    (1..=3).for_each(|node| scene.respond(node, changed(&[("k", 11)], 11, false)));
    (1..=3).for_each(|node| scene.respond(node, shown(&put(1), 11)));
    let only_first = scene.changes();

    scene.watch(cursor);
    let keys = [("k", 11), ("l", 12), ("m", 13)];
    (1..=3).for_each(|node| scene.respond(node, changed(&keys, 13, false)));
    let requests = std::mem::take(&mut scene.requests);
    for ((key, _), requests) in keys.into_iter().rev().zip(requests.rchunks(3)) {
        scene.requests = requests.to_vec();
        scene.respond(2, PeerResponse::TooLarge { key: key.into(), bytes: 4_000_000, collection: Bytes::new() });
    }
    assert_eq!(scene.trace.matches("an object of up to 4500000 bytes").count(), 1, "{}", scene.trace);

    (1..=3).for_each(|node| scene.respond(node, shown(&put(1), 13)));
    assert_eq!(scene.changes(), only_first);
}

#[test]
fn a_watch_sends_its_own_request_if_the_principal_that_it_follows_is_refused_for_its_load() {
    let mut scene = Scene::new();
    scene.deadline = Duration::from_secs(20);
    let cursor = scene.cursor();
    scene.requests.clear();
    for tenant in ["costly", "costly", "modest"] {
        scene.tenant = tenant;
        scene.watch(cursor.clone());
    }
    scene.respond_to_all(1, &changed(&[("k", 11)], 11, false));
    scene.requests.clear();
    scene.wait(5);

    for node in [1, 2] {
        scene.respond_to_all(node, &PeerResponse::Refused(Refusal::overloaded(Resource::Watches)));
    }
    assert_eq!([1, 2].map(|node| scene.respond_to_all(node, &shown(&put(1), 11)).len()), [0, 1], "{}", scene.trace);
}

#[test]
fn a_watch_of_a_partition_keeps_equal_keys_of_two_collections_apart() {
    let mut scene = Scene::new();
    let watch = |cursor| {
        let place = Place { collection: Bytes::new(), key: Bytes::new(), ..place() };
        DataRequest::Watch(watch::Watch { place, cursor, partition: Some(7) })
    };
    scene.start(watch(None));
    (1..=3).for_each(|node| scene.respond(node, changed(&[], 10, true)));
    let cursor = scene.changes().cursor;

    scene.start(watch(cursor));
    let (keys, collections) = (vec![("k".into(), Lsn(11)), ("k".into(), Lsn(12))], vec!["z".into(), "a".into()]);
    let report = PeerResponse::Watch(WatchResponse::Changed { keys, through: mark(12), is_gap: false, collections });
    (1..=3).for_each(|node| scene.respond(node, report.clone()));
    let requests = std::mem::take(&mut scene.requests);
    let shows = &requests[requests.len() - 6..];
    for (collection, requests) in ["z", "a"].into_iter().zip(shows.chunks(3)) {
        scene.requests = requests.to_vec();
        let object = put(1).encode();
        let shown = WatchResponse::Shown { key: "k".into(), object, at: mark(12), collection: collection.into() };
        (1..=3).for_each(|node| scene.respond(node, PeerResponse::Watch(shown.clone())));
    }
    let collections: Vec<Bytes> = scene.changes().rows.into_iter().map(|row| row.collection).collect();
    assert_eq!(collections, ["z", "a"]);
}

#[test]
fn a_thousand_watches_of_one_key_get_its_object_over_several_iterations() {
    let mut scene = Scene::new();
    scene.deadline = Duration::from_secs(20);
    let cursor = scene.cursor();
    scene.requests.clear();
    for _ in 0..1_000 {
        scene.watch(cursor.clone());
        scene.wait(1);
    }
    scene.respond_to_all(1, &changed(&[("k", 11)], 11, false));
    scene.requests.clear();
    scene.wait(5);

    (1..=3).for_each(|node| _ = scene.respond_to_all(node, &shown(&put(1), 11)));
    let responses_count = |scene: &Scene| scene.trace.matches("response 9").count();
    assert!(responses_count(&scene) <= 256 && scene.coordinator.has_backlog());
    while scene.coordinator.has_backlog() {
        scene.wait(1);
    }
    assert_eq!(responses_count(&scene), 1_000);
}

#[test]
fn the_waiting_requests_of_watches_that_have_ended_are_not_sent() {
    let mut scene = Scene::new();
    scene.deadline = Duration::from_secs(20);
    let cursor = scene.cursor();
    let is_sent = |scene: &Scene| scene.requests.iter().any(|(_, to)| *to == NodeId(2));
    // Each watch reads another key, until the window of the link is full.
    for number in 0.. {
        scene.watch(cursor.clone());
        let keys = vec![(number.to_string().into(), Lsn(11))];
        let report = WatchResponse::Changed { keys, through: mark(11), is_gap: false, collections: Vec::new() };
        scene.respond(1, PeerResponse::Watch(report));
        scene.requests.clear();
        scene.now.instant = scene.now.instant + Duration::from_millis(5);
        scene.run(Coordinator::tick);
        if !is_sent(&scene) {
            break;
        }
    }
    assert!(scene.coordinator.flow.next_deadline().is_some(), "a request waits");

    scene.run(|coordinator, around, _| coordinator.forget(around.now.instant, |_| true));
    scene.wait(100);
    assert_eq!(scene.coordinator.flow.next_deadline(), None);
}

#[test]
fn the_marks_of_a_cursor_count_in_the_budget() {
    let mut scene = Scene::new();
    let cursor = scene.cursor().unwrap();
    let (version, place_hash, mut marks): (u8, u64, BTreeMap<NodeId, (Mark, bool)>) = codec::decode(&cursor).unwrap();
    marks.extend((4..300).map(|node| (NodeId(node), (mark(1), true))));
    scene.watch(Some(codec::encode(&(version, place_hash, &marks)).freeze()));
    assert!(scene.coordinator.budget.held() > 2 * marks.len() * size_of::<(NodeId, Mark)>(), "{}", scene.trace);
}
