//! One client's share of the coordinator's memory and time, and what is left for other clients.

use bytes::Bytes;
use shoal_protocol::client::{Scan, ScanScope};
use shoal_protocol::watch;

use super::*;
use crate::admission::watches::WATCH_BYTES;

impl Scene {
    /// Creates a coordinator with this much memory for clients.
    fn with_budget(bytes: usize) -> Self {
        Self {
            coordinator: Coordinator::new(0, Budget::new(bytes), Limits::default()),
            ..Self::new()
        }
    }

    fn request_as(&mut self, tenant: &'static str, request: impl Into<DataRequest>) {
        self.tenant = tenant;
        self.start(request);
    }

    /// Lets all work wait for the processor from now on.
    pub(super) fn occupy_processor(&mut self) {
        self.coordinator.quantum.begin(0);
    }

    /// Gives one quantum to the tenant of the last request.
    pub(super) fn resume(&mut self) {
        let tenant = self.coordinator.budget.account(self.tenant).tenant();
        self.coordinator.quantum.begin(crate::admission::QUANTUM_BYTES);
        self.run(|c, cluster, out| c.resume(cluster, tenant, out));
    }

    /// Grants quanta until every waiting request has started.
    fn start_all(&mut self) {
        while self.coordinator.queued.calls.len() > 0 {
            self.resume();
        }
    }

    fn held(&self) -> usize {
        self.coordinator.budget.held()
    }

    /// Returns the error code of the last response; empty if it was a success, or if there was
    /// none.
    fn refusal(&mut self) -> &'static str {
        self.response.take().and_then(Result::err).map_or("", |error| error.code())
    }
}

fn scan() -> DataRequest {
    let scope = ScanScope::Collection("c".into());
    let prefix = Bytes::new();
    let cursor = None;
    let reverse = false;
    let limit = 10;
    let values = true;
    DataRequest::Scan(Scan {
        keyspace: KeyspaceId(7),
        scope,
        prefix,
        cursor,
        reverse,
        limit,
        values,
        r: None,
        from: None,
        to: None,
        level: None,
    })
}

fn rows() -> PeerResponse {
    PeerResponse::Rows { rows: Vec::new(), finished: true }
}

fn value(length: usize) -> Object {
    let mint = Mint { dot: Dot { actor: SESSION, n: 1 }, prev: 0, hlc: Hlc(1), total: None };
    bind(
        &Operation::AddSibling { value: Value::json("1".repeat(length)) },
        &mint,
        &Object::default(),
    )
    .unwrap()
}

#[test]
fn a_small_client_gets_a_page_of_any_rows_while_another_one_holds_the_budget() {
    for (lengths, rows_count) in
        [(vec![(4 << 20) - 1_000, 4 << 20], 1), (vec![12 << 20], 1), (vec![1 << 20; 2], 2)]
    {
        let mut scene = Scene::new();
        let _all = scene.coordinator.budget.account("hog").reserve(256 << 20).unwrap();
        scene.request_as("backup", scan());
        let row = |(key, length)| ("c".into(), vec![key].into(), value(length).encode());
        let page =
            PeerResponse::Rows { rows: (0..).zip(lengths).map(row).collect(), finished: true };
        for (request_id, _) in std::mem::take(&mut scene.requests) {
            scene.run(|coordinator, cluster, out| {
                coordinator.on_response(cluster, request_id, page.clone(), out)
            });
        }
        assert!(
            scene.trace.ends_with(&format!("response 9 {rows_count} rows, complete true\n")),
            "{}",
            scene.trace
        );
    }
}

#[test]
fn a_client_that_left_holds_nothing_but_its_writes_go_on() {
    let mut scene = Scene::new();
    scene.start(scan());
    scene.start(get(None));
    scene.start_batch(vec![get(None), write(None)]);
    scene.start(write(None));
    assert!(scene.held() > 0 && scene.coordinator.in_flight() == 5);
    let now = scene.now.instant;
    scene.coordinator.forget(now, |caller| caller == 9);
    assert_eq!(scene.coordinator.in_flight(), 2);
    scene.trace.clear();
    scene.respond(1, applied());
    assert!(
        scene.trace.contains("request 2 apply") && !scene.trace.contains("response"),
        "{}",
        scene.trace
    );
    scene.wait(1_000);
    assert_eq!((scene.coordinator.in_flight(), scene.held()), (0, 0));
}

#[test]
fn a_removal_that_still_reads_its_key_ends_when_its_client_leaves() {
    let mut scene = Scene::new();
    let removal = client::Operate {
        place: place(),
        operation: Operation::Delete,
        context: None,
        w: None,
        quorum: None,
        level: None,
        is_lifetime_new: false,
    };
    scene.start(DataRequest::Operate(removal.clone()));
    scene.start_batch(vec![BatchItem::Operate(removal)]);
    scene.coordinator.forget(scene.now.instant, |_| true);
    assert_eq!((scene.coordinator.in_flight(), scene.held()), (0, 0));
}

#[test]
fn small_removals_count_with_the_context_that_they_have_read() {
    let context: Context = (1..2_000).map(|actor| Dot { actor: Actor(actor), n: 1 }).collect();
    let context_bytes = context.weight();
    let object = Object::of_context(context);
    let mut scene = Scene::with_budget(20 * context_bytes);
    let mut refusals = Vec::new();
    for _ in 0..40 {
        scene.now.instant = scene.now.instant + Duration::from_micros(1);
        let operation = Operation::Delete;
        scene.start(DataRequest::Operate(client::Operate {
            place: place(),
            operation,
            context: None,
            w: None,
            quorum: None,
            level: None,
            is_lifetime_new: false,
        }));
        while let Some((request_id, _)) =
            scene.requests.pop().filter(|_| !scene.trace.ends_with("actors\n"))
        {
            let state = scene.state(&object);
            scene.run(|coordinator, cluster, out| {
                coordinator.on_response(cluster, request_id, state, out)
            });
        }
        refusals.push(scene.refusal());
    }
    assert_eq!((refusals[0], refusals[39]), ("", "overloaded"), "{}", scene.trace);
    assert!((1..20).contains(&scene.trace.matches("mint").count()), "{}", scene.trace);
}

#[test]
fn scans_wait_for_capacity_and_the_client_that_holds_least_comes_first() {
    // Capacity for two pages.
    let mut scene = Scene::with_budget(256 << 10);
    for _ in 0..4 {
        scene.request_as("hog", scan());
    }
    scene.request_as("bob", scan());
    assert_eq!(scene.trace.matches("request 1 scan").count(), 2);
    let first: Vec<RequestId> =
        scene.requests.iter().take(2).map(|(request_id, _)| *request_id).collect();
    for request_id in first {
        scene.run(|coordinator, cluster, out| {
            coordinator.on_response(cluster, request_id, rows(), out)
        });
    }
    assert_eq!(scene.trace.matches("request 1 scan").count(), 3, "bob's has begun");
    scene.wait(1_000);
    assert_eq!(scene.trace.matches("response 9 overloaded").count(), 2, "{}", scene.trace);
    scene.wait(1_000);
    assert_eq!((scene.coordinator.in_flight(), scene.held()), (0, 0));
}

#[test]
fn a_scan_that_ends_while_it_waits_for_capacity_leaves_nothing_behind() {
    let mut scene = Scene::with_budget(256 << 10);
    let _taken = scene.coordinator.budget.account("hog").reserve(256 << 10).unwrap();
    scene.request_as("hog", scan());
    assert!(!scene.coordinator.waiting.is_empty());
    scene.coordinator.forget(scene.now.instant, |_| true);
    assert!(scene.coordinator.waiting.is_empty());
}

#[test]
fn the_pages_of_a_scan_that_has_timed_out_count_until_they_arrive() {
    let mut scene = Scene::new();
    scene.start(scan());
    let reserved = scene.held();
    scene.wait(1_000);
    assert_eq!(scene.refusal(), "unavailable");
    assert!((1..=reserved).contains(&scene.held()), "{} bytes of {reserved}", scene.held());

    for (request_id, _) in scene.requests.clone() {
        scene.run(|coordinator, cluster, out| {
            coordinator.on_response(cluster, request_id, rows(), out)
        });
    }
    assert_eq!(scene.held(), 0);
}

#[test]
fn a_large_object_is_refused_without_memory_for_it_and_small_ones_of_other_clients_are_not() {
    let mut scene = Scene::with_budget(1 << 20);
    let all = scene.coordinator.budget.account("hog").reserve((1 << 20) - 2_000).unwrap();
    let large = scene.state(&value(10_000));
    let small = scene.state(&value(10));
    scene.request_as("hog", get(Some(1)));
    scene.respond(1, large.clone());
    assert_eq!(scene.refusal(), "overloaded");
    scene.request_as("bob", get(Some(1)));
    scene.respond(1, small);
    assert_eq!(scene.refusal(), "");
    drop(all);
    scene.request_as("hog", get(Some(1)));
    scene.respond(1, large);
    assert_eq!((scene.refusal(), scene.held()), ("", 0));
}

#[test]
fn a_batch_reads_no_more_than_a_response_carries() {
    let mut scene = Scene::with_budget(4 << 20);
    let large = value(200_000);
    scene.start_batch(vec![get(Some(1)); 8]);
    for request_id in scene.requests.clone() {
        let shown = scene.state(&large);
        scene.run(|coordinator, cluster, out| {
            coordinator.on_response(cluster, request_id.0, shown, out)
        });
    }
    let Some(Ok(ClientResponse::Batch(results))) = scene.response.take() else {
        panic!("no batch")
    };
    let codes: Vec<_> =
        results.iter().map(|result| result.as_ref().err().map_or("", RequestError::code)).collect();
    assert_eq!(codes, ["", "limit", "limit", "limit", "limit", "limit", "limit", "limit"]);
    assert_eq!(scene.held(), 0);
}

#[test]
fn new_watches_are_refused_at_the_limit_while_old_ones_and_other_clients_go_on() {
    const WATCHES_MAX: usize = 2_000;
    let mut scene = Scene::with_budget(WATCHES_MAX * WATCH_BYTES);
    let cursor = scene.cursor();
    let mut refusal = |tenant, count, watch: &watch::Watch| {
        for _ in 0..count {
            scene.request_as(tenant, DataRequest::Watch(watch.clone()));
        }
        scene.start_all();
        scene.refusal()
    };
    let new = watch::Watch::new(Place { key: Bytes::new(), ..place() }, None);
    let old = watch::Watch { cursor, ..new.clone() };
    let place = Place { collection: Bytes::new(), ..new.place.clone() };

    assert_eq!(refusal("hog", WATCHES_MAX - 1, &old), "");
    assert_eq!(
        refusal("hog", 1, &watch::Watch { partition: Some(0), ..watch::Watch::new(place, None) }),
        "limit"
    );
    assert_eq!([refusal("hog", 1, &new), refusal("hog", 1, &new)], ["", "limit"]);
    assert_eq!([refusal("hog", WATCHES_MAX, &old), refusal("hog", 1, &old)], ["", "limit"]);
    assert_eq!([refusal("bob", 1, &new), refusal("bob", 1, &old)], ["", ""]);
}

#[test]
fn a_quantum_starts_a_part_of_the_waiting_requests_of_one_tenant() {
    let mut scene = Scene::new();
    scene.occupy_processor();
    scene.request_as("bob", write(None));
    scene.tenant = "hog";
    scene.start_batch(vec![get(Some(1)); 1_000]);
    assert_eq!(scene.requests, []);

    scene.resume();
    assert!(
        (16..=32).contains(&scene.requests.len()) && !scene.trace.contains("validate"),
        "{}",
        scene.trace
    );
    let hog = scene.coordinator.budget.account("hog");
    assert!(matches!(scene.coordinator.quantum.spent(), [(payer, _)] if *payer == hog.tenant()));

    scene.coordinator.forget(scene.now.instant, |_| true);
    assert_eq!((scene.coordinator.in_flight(), scene.held(), hog.requests_count()), (0, 0, 0));
}

#[test]
fn a_batch_whose_response_is_full_starts_no_more_reads_and_all_its_writes() {
    let mut scene = Scene::with_budget(64 << 20);
    let large = value(1_000_000);
    let items = [vec![get(Some(1)); 999], vec![write(None)]].concat();
    scene.occupy_processor();
    scene.start_batch(items);
    scene.resume();
    let first = std::mem::take(&mut scene.requests);
    for (request_id, _) in &first {
        let shown = scene.state(&large);
        scene.run(|coordinator, cluster, out| {
            coordinator.on_response(cluster, *request_id, shown, out)
        });
    }
    scene.trace.clear();
    scene.start_all();
    assert!(
        !scene.trace.contains("get") && scene.trace.contains("request 1 validate"),
        "{}",
        scene.trace
    );
}

#[test]
fn a_request_that_is_dequeued_too_late_is_refused_and_stores_nothing() {
    let mut scene = Scene::new();
    for _ in 0..1_000 {
        scene.start(get(Some(1)));
    }
    scene.occupy_processor();
    scene.request_as("bob", write(None));
    scene.trace.clear();
    scene.wait(1_000);
    assert!(!scene.trace.contains("apply") && !scene.trace.contains("validate"), "{}", scene.trace);
    assert_eq!((scene.coordinator.in_flight(), scene.held()), (0, 0));
}

#[test]
fn an_expired_batch_leaves_no_items_behind_an_older_request() {
    let mut scene = Scene::new();
    scene.occupy_processor();
    // The first request has the later deadline.
    scene.deadline = Duration::from_secs(30);
    scene.start(get(Some(1)));
    scene.deadline = Duration::from_secs(1);
    scene.start_batch(vec![get(Some(1)), write(None)]);

    scene.wait(2_000);
    let Some(Ok(ClientResponse::Batch(results))) = scene.response.take() else {
        panic!("{}", scene.trace)
    };
    assert_eq!(results, [const { Err(RequestError::overloaded(Resource::Cpu)) }; 2]);
    assert_eq!(scene.coordinator.queued.calls.len(), 1);
}

#[test]
fn a_collection_name_above_the_limit_is_not_remembered() {
    let mut scene = Scene::new();
    let place = Place { collection: vec![b'c'; 1 << 20].into(), ..place() };
    scene.start(DataRequest::Watch(watch::Watch::new(place, None)));
    assert_eq!(scene.refusal(), "limit");
    assert!(scene.coordinator.hottest().is_empty());
}

#[test]
fn a_write_with_too_many_contexts_is_refused_before_they_are_opened() {
    let BatchItem::Write(mut write) = write(None) else { unreachable!("made as a write") };
    write.contexts = vec![EncodedContext(Bytes::new()); 1_000];
    assert_eq!(refused(DataRequest::Write(write)), "limit");
}

#[test]
fn a_client_with_an_open_request_can_scan_while_another_one_holds_the_whole_budget() {
    let mut scene = Scene::with_budget(256 << 20);
    let _all = scene.coordinator.budget.account("hog").reserve(256 << 20).unwrap();
    let _request = scene.coordinator.budget.account("bob").reserve(100).unwrap();
    scene.request_as("bob", scan());
    assert!(scene.trace.contains("request 1 scan"), "{}", scene.trace);
}

#[test]
fn the_write_of_a_client_that_left_counts_with_its_content() {
    let mut scene = Scene::new();
    let BatchItem::Write(mut write) = write(None) else { unreachable!("made as a write") };
    write.delta = value(100_000).encode();
    scene.start(DataRequest::Write(write));
    scene.run(|coordinator, cluster, _| coordinator.forget(cluster.now.instant, |_| true));
    assert!(scene.held() > 100_000, "{}", scene.trace);
}

#[test]
fn a_write_that_goes_on_after_its_deadline_counts_with_its_content() {
    let mut scene = Scene::new();
    let BatchItem::Write(mut write) = write(None) else { unreachable!("made as a write") };
    write.delta = value(100_000).encode();
    let call = Call {
        deadline: scene.now.instant + Duration::from_millis(1),
        ..scene.call(DataRequest::Write(write))
    };
    scene.run(|coordinator, cluster, out| coordinator.start(cluster, 9, call, out));

    scene.wait(1);
    assert_eq!(scene.refusal(), "unknown");
    assert!(scene.held() > 100_000, "{}", scene.trace);
    scene.wait(1_000);
    assert_eq!(scene.held(), 0);
}

#[test]
fn completed_writes_do_not_pile_up_for_a_slow_replica_and_become_pending_handoffs() {
    let mut scene = Scene::new();
    let BatchItem::Write(small) = write(Some(1)) else { unreachable!() };
    let large = client::Write { delta: value(1 << 20).encode(), ..small };
    for _ in 0..100 {
        scene.start(DataRequest::Write(large.clone()));
        scene.start_all();
        scene.respond(1, applied());
    }
    let kept_count = scene.coordinator.lingering_count();
    assert!(kept_count < 40, "{kept_count} MiB are in flight or wait");
    assert_eq!(scene.trace.matches("1 hands off to 2").count(), 100 - kept_count);

    // The replica responds again, and gets only the writes that were kept.
    while let Some((request_id, _)) = scene.requests.pop() {
        scene.run(|coordinator, cluster, out| {
            coordinator.on_response(cluster, request_id, applied(), out)
        });
    }
    assert_eq!(scene.trace.matches("request 2 apply").count(), kept_count);
}
