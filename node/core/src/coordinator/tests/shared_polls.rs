//! Watches that share a poll, against three replicas of one key.

use shoal_protocol::id::Tenant;
use shoal_protocol::watch::{Changes, ShownRow, without_receipt};

use super::watching::{mark, row_of, showing};
use super::*;

/// The messages of watches, and the replicas that respond to them.
#[derive(Default)]
pub(super) struct WatchTraffic {
    open: BTreeMap<RequestId, (NodeId, Option<Tenant>, WatchRequest)>,
    pub(super) results: Vec<Result<ClientResponse, RequestError>>,
    /// The object of each replica that has one, and its lsn. Feeds begin at 10.
    stored: BTreeMap<NodeId, (Bytes, u64)>,
    requests_count: usize,
    /// The objects that other nodes have sent.
    copies_count: usize,
}

impl WatchTraffic {
    pub(super) fn note_request(&mut self, outgoing: &OutgoingRequest<u8>) {
        let ReplicaRequest::Watch(request) = &outgoing.request else { return };
        self.requests_count += 1;
        if let WatchRequest::Cancel { watch_number, .. } = request {
            self.open.remove(&RequestId(*watch_number));
        } else {
            self.open.insert(outgoing.request_id, (outgoing.to, outgoing.tenant, request.clone()));
        }
    }

    /// Returns the response to a request, unless the replica waits.
    fn respond(&mut self, id: RequestId) -> Option<PeerResponse> {
        let (node, _, request) = self.open.get(&id)?;
        let (object, lsn) =
            self.stored.get(node).cloned().unwrap_or((Object::default().encode(), 10));
        let response = if let WatchRequest::Show { bytes_max, .. } = request {
            let row = row_of(place(), object, lsn);
            let fits = bytes_max.is_none_or(|max| row.bytes <= max);
            self.copies_count += usize::from(fits && node.0 != 1);
            showing(ShownRow { object: row.object.filter(|_| fits), ..row })
        } else {
            let WatchRequest::Changes { after, wait_ms, .. } = request else { return None };
            let after = after.as_ref()?.lsn.0;
            if after == lsn && *wait_ms > 0 {
                return None;
            }
            let keys = (after < lsn).then(|| (place().key, Lsn(lsn))).into_iter().collect();
            let collections = Vec::new();
            let through = mark(lsn);
            let is_gap = after > lsn;
            PeerResponse::Watch(WatchResponse::Changed {
                keys,
                through,
                is_gap,
                collections,
                has_more: false,
            })
        };
        self.open.remove(&id);
        Some(response)
    }
}

impl Scene {
    /// Returns a scene in which `count` watches wait, and their cursor.
    fn watched(count: usize) -> (Self, Option<Bytes>) {
        let mut scene = Self { deadline: Duration::from_secs(20), ..Self::new() };
        let cursor = scene.cursor();
        scene.watches = WatchTraffic::default();
        for _ in 0..count {
            scene.watch(cursor.clone());
        }
        assert_eq!(scene.exchange(), []);
        (scene, cursor)
    }

    /// Lets the replicas respond for 100 ms. Returns what the watches have got.
    fn exchange(&mut self) -> Vec<Changes> {
        for _ in 0..20 {
            for id in self.watches.open.keys().copied().collect::<Vec<_>>() {
                if let Some(response) = self.watches.respond(id) {
                    self.run(|coordinator, cluster, out| {
                        coordinator.on_response(cluster, id, response, out)
                    });
                }
            }
            self.wait(5);
            self.coordinator.check_invariants().unwrap();
        }
        let changes = |result| {
            if let Ok(ClientResponse::Changes(changes)) = result { changes } else { panic!() }
        };
        self.watches.results.drain(..).map(changes).collect()
    }

    fn store(&mut self, nodes: &[u64], object: &Object) -> &mut Self {
        for node in nodes {
            let stored = self.watches.stored.entry(NodeId(*node)).or_insert((Bytes::new(), 10));
            *stored = (object.encode(), stored.1 + 1);
        }
        self
    }

    fn continue_at(&mut self, cursor: Option<Bytes>) -> Vec<Changes> {
        self.watch(cursor);
        self.exchange()
    }
}

fn objects(all: &[Changes]) -> Vec<Object> {
    all.iter()
        .flat_map(|changes| &changes.rows)
        .map(|row| Object::decode(&row.object).unwrap())
        .collect()
}

#[test]
fn a_changed_key_is_fetched_and_merged_once_for_all_its_watches() {
    let (mut scene, _) = Scene::watched(50);
    assert_eq!(scene.watches.open.len(), 3);
    scene.watches.requests_count = 0;

    let all = scene.store(&[1, 2, 3], &put(1)).exchange();
    let buffers: BTreeSet<_> = all.iter().map(|changes| changes.rows[0].object.as_ptr()).collect();
    assert_eq!((all.len(), buffers.len()), (50, 1));
    for changes in all {
        scene.watch(changes.cursor);
    }
    assert_eq!((scene.exchange(), scene.watches.requests_count), (Vec::new(), 6));
}

#[test]
fn a_state_that_a_late_replica_reports_goes_only_to_watches_without_a_receipt_for_it() {
    let (mut scene, _) = Scene::watched(1);
    let cursor = scene.store(&[1], &put(1)).exchange().remove(0).cursor;
    assert_eq!(scene.store(&[2], &put(1)).continue_at(cursor.clone()), []);
    assert_eq!(objects(&scene.continue_at(cursor.as_ref().map(without_receipt))), [put(1)]);
    assert_eq!(scene.store(&[3], &put(1)).exchange(), []);
    assert_eq!(objects(&scene.store(&[1, 2, 3], &put(2)).exchange()), [put(2)]);
}

#[test]
fn watches_of_ranges_share_a_poll_and_only_their_own_keys_wake_them() {
    let (mut scene, cursor) = Scene::watched(1);
    let all = shoal_protocol::watch::Watch::new(Place { key: Bytes::new(), ..place() }, cursor);
    for (from, to) in [(Some(place().key), None), (None, Some(place().key))] {
        scene.start(DataRequest::Watch(shoal_protocol::watch::Watch { from, to, ..all.clone() }));
    }
    assert_eq!((scene.exchange(), scene.watches.open.len()), (Vec::new(), 3));

    let woken = scene.store(&[1, 2, 3], &put(1)).exchange();
    assert_eq!((woken.len(), objects(&woken)), (2, vec![put(1), put(1)]));
}

#[test]
fn a_slow_watch_gets_the_newest_state_from_memory() {
    let (mut scene, _) = Scene::watched(1);
    let cursor = scene.store(&[1, 2, 3], &put(1)).exchange().remove(0).cursor;
    for n in 2..5 {
        _ = scene.store(&[1, 2, 3], &put(n)).exchange();
    }
    scene.watches.requests_count = 0;
    assert_eq!(
        (objects(&scene.continue_at(cursor)), scene.watches.requests_count),
        (vec![put(4)], 0)
    );
}

#[test]
fn a_watch_that_is_behind_the_memory_catches_up_by_itself_and_then_joins() {
    let (mut scene, old) = Scene::watched(1);
    let cursor = scene.store(&[1, 2, 3], &put(1)).exchange().remove(0).cursor;
    scene.watch(cursor);
    scene.wait(6_000);

    let own = scene.continue_at(old);
    assert_eq!(objects(&own), [put(1)]);
    assert_eq!(
        (scene.continue_at(own[0].cursor.clone()), scene.watches.open.len()),
        (Vec::new(), 3)
    );
    assert_eq!(objects(&scene.store(&[1, 2, 3], &put(2)).exchange()), [put(2), put(2)]);
}

#[test]
fn a_watch_that_joins_gets_no_older_state_than_the_replicas_have() {
    for is_stuck in [false, true] {
        let (mut scene, old) = Scene::watched(1);
        scene.store(&[1, 2, 3], &put(1)).exchange();
        let held_back = std::mem::take(&mut scene.watches.open);
        assert_eq!(scene.store(&[1, 2, 3], &put(2)).continue_at(old), []);
        if is_stuck {
            scene.wait(250)
        } else {
            scene.watches.open = held_back
        }
        assert_eq!(objects(&scene.exchange()), [put(2)]);
    }
}

#[test]
fn the_poll_of_two_subjects_counts_for_neither_and_ends_after_its_last_watch() {
    let (mut scene, cursor) = Scene::watched(1);
    let users = ["ada", "bob"].map(|subject| Tenant::named("app", Some(subject)));
    for user in users {
        let place = Place { key: Bytes::new(), ..place() };
        let watch = DataRequest::Watch(shoal_protocol::watch::Watch::new(place, cursor.clone()));
        let call = Call { account: scene.coordinator.budget.account(user), ..scene.call(watch) };
        scene.run(|coordinator, cluster, out| coordinator.start(cluster, 9, call, out));
        scene.exchange();
    }
    let payers: Vec<_> = scene.watches.open.values().filter_map(|open| open.1).collect();
    assert_eq!(payers, [[Tenant::from(""); 3], [payers[3]; 3]].concat());
    assert!(payers[3].credential == users[0].credential && !users.contains(&payers[3]));

    scene.run(|coordinator, cluster, _| {
        coordinator.forget(cluster.now.instant, |caller| caller == 9)
    });
    scene.wait(5_000);
    assert_eq!((scene.watches.open.len(), scene.coordinator.budget.held()), (0, 0));
}

#[test]
fn each_watch_is_woken_in_a_quantum_of_its_own_tenant() {
    let (mut scene, cursor) = Scene::watched(20);
    scene.tenant = "modest";
    scene.continue_at(cursor);
    scene.occupy_processor();
    assert_eq!(scene.store(&[1, 2, 3], &put(1)).exchange(), []);
    scene.resume();
    assert_eq!(scene.watches.results.len(), 1);
}

#[test]
fn a_receipt_of_another_collection_shows_none_of_its_rows() {
    let (mut scene, _) = Scene::watched(1);
    let stolen = scene.store(&[1, 2, 3], &put(1)).exchange().remove(0).cursor.unwrap();
    let place = Place { collection: "own".into(), key: Bytes::new(), ..place() };
    let marks: BTreeMap<_, _> = (1..=3).map(|node| (NodeId(node), (mark(10), true))).collect();
    let own = shoal_protocol::codec::encode(&(1, place.row_hash(), marks));
    let cursor = Some([&stolen[..shoal_protocol::watch::RECEIPT_BYTES], &own[..]].concat().into());
    scene.start(DataRequest::Watch(shoal_protocol::watch::Watch::new(place, cursor)));
    assert_eq!(scene.watches.results, []);
}

#[test]
fn all_watches_of_a_poll_hear_of_a_gap_and_of_a_node_that_is_cut_off() {
    let (mut scene, _) = Scene::watched(2);
    scene.watches.stored = [2, 3].map(|node| (NodeId(node), (Bytes::new(), 1))).into();
    assert_eq!(
        scene.exchange().into_iter().map(|changes| changes.cursor).collect::<Vec<_>>(),
        [None, None]
    );

    let (mut scene, _) = Scene::watched(2);
    scene.down(2);
    scene.alive.insert(NodeId(2));
    scene.down(3);
    assert_eq!(scene.exchange(), []);
    scene.down(2);
    scene.wait(1);
    assert_eq!(
        scene.watches.results,
        vec![Err(RequestError::Unavailable { replied: 1, needed: 2, region: None }); 2]
    );
}

#[test]
fn a_change_of_the_view_leaves_no_earlier_request_at_a_replica() {
    let (mut scene, _) = Scene::watched(1);
    let earlier: Vec<_> = scene.watches.open.keys().copied().collect();
    assert!(!earlier.is_empty());

    scene.run(|coordinator, cluster, out| {
        coordinator.view_changed(ClusterView { view: ViewId(1), ..cluster }, out)
    });
    assert!(earlier.iter().all(|id| !scene.watches.open.contains_key(id)), "{}", scene.trace);
}

#[test]
fn refusals_from_before_a_change_of_the_view_end_no_watch() {
    let (mut scene, _) = Scene::watched(1);
    let earlier = std::mem::take(&mut scene.watches.open);
    scene.run(|coordinator, cluster, out| {
        let cluster = ClusterView { view: ViewId(1), ..cluster };
        coordinator.view_changed(cluster, out);
        coordinator.tick(cluster, out);
        for id in earlier.into_keys() {
            coordinator.on_response(cluster, id, PeerResponse::Refused(Refusal::UnknownView), out);
        }
    });
    assert_eq!((scene.watches.open.len(), scene.watches.results), (3, Vec::new()));
}

#[test]
fn a_large_object_is_sent_once_and_not_at_all_if_the_node_has_it() {
    let mint = Mint { dot: Dot { actor: SESSION, n: 1 }, prev: 0, hlc: Hlc(1), total: None };
    let large =
        bind(&Operation::Put { value: Value::json("1".repeat(50_000)) }, &mint, &Object::default())
            .unwrap();
    for (holders, copies_count) in [(&[1, 2, 3][..], 0), (&[2, 3], 1)] {
        let (mut scene, _) = Scene::watched(1);
        assert_eq!(objects(&scene.store(holders, &large).exchange()), std::slice::from_ref(&large));
        scene.store(&[3], &large).exchange();
        assert_eq!(scene.watches.copies_count, copies_count);
    }
}

#[test]
fn watches_that_have_ended_leave_no_more_polls_than_their_quota() {
    let (mut scene, _) = Scene::watched(0);
    let limits = shoal_protocol::access::TenantLimits { watches: Some(2), ..Default::default() };
    scene.coordinator.budget.set_limits([("app".to_owned(), limits)].into());
    let account = scene.coordinator.budget.account(Tenant::named("app", None));
    let marks: BTreeMap<_, _> = (1..=3).map(|node| (NodeId(node), (mark(10), true))).collect();

    for _ in 0..2 {
        for number in 0..5 {
            let place =
                Place { collection: format!("c{number}").into(), key: Bytes::new(), ..place() };
            let cursor =
                Some(shoal_protocol::codec::encode(&(1, place.row_hash(), &marks)).freeze());
            let watch = DataRequest::Watch(shoal_protocol::watch::Watch::new(place, cursor));
            let call = Call { account: account.clone(), ..scene.call(watch) };
            scene.run(|coordinator, cluster, out| coordinator.start(cluster, 9, call, out));
            assert_eq!(scene.exchange(), []);
            scene.run(|coordinator, cluster, _| {
                coordinator.forget(cluster.now.instant, |caller| caller == 9)
            });
        }
        assert_eq!(scene.watches.open.len(), 2 * 3);
        scene.wait(5_000);
    }
}

#[test]
fn an_idle_poll_is_renewed_less_and_less_often_until_the_replicas_take_many_writes() {
    let (mut scene, _) = Scene::watched(1);
    let waits_s = [10, 10, 10, 100_000].map(|lsn| {
        let (keys, collections) = Default::default();
        let idle = WatchResponse::Changed {
            keys,
            through: mark(lsn),
            is_gap: false,
            collections,
            has_more: true,
        };
        for id in std::mem::take(&mut scene.watches.open).into_keys() {
            scene.run(|c, cluster, out| {
                c.on_response(cluster, id, PeerResponse::Watch(idle.clone()), out)
            });
        }
        let Some((.., WatchRequest::Changes { wait_ms, .. })) = scene.watches.open.values().next()
        else {
            panic!()
        };
        wait_ms / 1_000
    });
    assert_eq!(waits_s, [60, 240, 240, 15]);
}
