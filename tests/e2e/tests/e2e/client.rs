//! The native client against real nodes: all data types through different nodes, and guarantees
//! that hold while nodes are killed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use serde_json::{Value, json};
use shoal_client::{
    BatchResponse, Client, Conflict, Element, Error, Keyspace, KeyspaceKind, KeyspaceLayout,
    KeyspaceSpec, Operation, Patch, View, Watch, WatchEvent, WatchFrom,
};
use shoal_server::testing::Cluster;
use shoal_sim::cluster::stage::USUAL;

fn spec(layout: KeyspaceLayout, conflict: Conflict) -> KeyspaceSpec {
    KeyspaceSpec { layout, kind: KeyspaceKind::merging(conflict), ..USUAL }
}

/// Starts three nodes with the keyspaces `app` (siblings, collections) and `cache` (lww, keys), and
/// connects a client to all of them.
async fn start() -> (Cluster, Client) {
    let cluster = Cluster::start_with_io_threads(3, 2).await.unwrap();
    let client = cluster.client().await.unwrap();
    client
        .create_keyspace("app", spec(KeyspaceLayout::Collection, Conflict::Siblings))
        .await
        .unwrap();
    client.create_keyspace("cache", spec(KeyspaceLayout::Key, Conflict::Lww)).await.unwrap();
    (cluster, client)
}

async fn app(client: &Client) -> Keyspace {
    client.keyspace("app").await.unwrap()
}

#[tokio::test]
async fn values_of_every_type_are_the_same_through_another_node() {
    let (cluster, _) = start().await;
    let here = cluster.client_of(0).await.unwrap();
    let there = cluster.client_of(2).await.unwrap();
    let ours = app(&here).await.collection("c").unwrap();
    let theirs = app(&there).await.collection("c").unwrap();

    ours.register("topic").unwrap().update(|_: Vec<String>| "fish".into()).await.unwrap();
    let topic = theirs.register("topic").unwrap();
    assert_eq!(topic.read().await.unwrap().value::<String>().unwrap().as_deref(), Some("fish"));
    topic.delete().await.unwrap();
    assert!(ours.register("topic").unwrap().read().await.unwrap().is_absent());

    ours.counter("hits").unwrap().add(5).await.unwrap();
    theirs.counter("hits").unwrap().reset().await.unwrap();
    theirs.counter("hits").unwrap().add(-2).await.unwrap();
    assert_eq!(ours.counter("hits").unwrap().read().await.unwrap(), -2);

    for element in ["a", "b"] {
        ours.set("tags").unwrap().add(element).await.unwrap();
    }
    theirs.set("tags").unwrap().remove("a").await.unwrap();
    assert_eq!(ours.set("tags").unwrap().read().await.unwrap(), [Element::Text("b".into())].into());
    theirs.set("tags").unwrap().clear().await.unwrap();
    assert_eq!(ours.set("tags").unwrap().elements().await.unwrap(), BTreeSet::new());

    ours.flag("on").unwrap().enable().await.unwrap();
    assert!(theirs.flag("on").unwrap().read().await.unwrap());
    theirs.flag("on").unwrap().disable().await.unwrap();
    assert!(!ours.flag("on").unwrap().read().await.unwrap());

    let map = ours.map("user").unwrap();
    let same_map = theirs.map("user").unwrap();
    // Any replica may check a type, so all need the first write.
    map.w(3).register("name").update(|_: Vec<String>| "Ada".into()).await.unwrap();
    map.map("stats").counter("visits").add(3).await.unwrap();
    same_map.map("stats").counter("visits").add(4).await.unwrap();
    assert_eq!(map.map("stats").counter("visits").read().await.unwrap(), 7);
    same_map.remove("stats").await.unwrap();
    assert_eq!(map.read().await.unwrap().into_keys().collect::<Vec<_>>(), ["name"]);
    assert_eq!(ours.set("user").unwrap().add("x").await.unwrap_err().code(), "wrong_type");
}

#[tokio::test]
async fn a_counter_is_exact_while_nodes_are_killed_and_return() {
    let (mut cluster, client) = start().await;
    let hits = app(&client).await.collection("c").unwrap().counter("hits").unwrap();
    let mut added = 0;
    for round in 0..6 {
        let killed = round % 3;
        let (results, ()) =
            tokio::join!(join_all((0..20).map(|_| hits.add(1))), cluster.kill(killed));
        added += results.len();
        for error in results.into_iter().filter_map(Result::err) {
            let operation =
                error.operation().unwrap_or_else(|| panic!("two of three nodes serve: {error}"));
            client.repeat(operation).await.unwrap();
        }
        cluster.restart(killed).await.unwrap();
        cluster.settled().await.unwrap();
    }
    assert_eq!(usize::try_from(hits.read().await.unwrap()).unwrap(), added);
    let other = cluster.client().await.unwrap();
    let same = app(&other).await.collection("c").unwrap().counter("hits").unwrap();
    assert_eq!(usize::try_from(same.r(3).read().await.unwrap()).unwrap(), added);
}

#[tokio::test]
async fn a_write_without_a_quorum_fails_and_counts_once_when_repeated() {
    let (mut cluster, client) = start().await;
    let hits = app(&client).await.collection("c").unwrap().counter("hits").unwrap();
    hits.add(1).await.unwrap();
    cluster.kill(1).await;
    cluster.kill(2).await;
    let error = hits.deadline(Duration::from_millis(700)).add(10).await.unwrap_err();
    assert!(["unknown", "unavailable"].contains(&error.code()), "{error}");
    cluster.restart(1).await.unwrap();
    cluster.settled().await.unwrap();
    let expected = match error.operation() {
        Some(operation) => {
            client.repeat(operation).await.unwrap();
            client.repeat(operation).await.unwrap();
            11
        }
        None => 1,
    };
    assert_eq!(hits.read().await.unwrap(), expected);
}

#[tokio::test]
async fn a_scan_returns_every_row_once_and_a_collection_in_order() {
    let (_cluster, client) = start().await;
    let app = app(&client).await;
    let users = app.collection("users").unwrap();
    let key = |n: u32| format!("u{n:03}");
    let write = |n: u32| {
        let user = users.register(key(n)).unwrap();
        async move { user.add_sibling(&n).await }
    };
    assert!(join_all((0..120).map(write)).await.iter().all(Result::is_ok));
    app.collection("other").unwrap().flag("x").unwrap().enable().await.unwrap();

    let rows: Vec<_> = users.scan().page_rows(50).rows().map(Result::unwrap).collect().await;
    let read: Vec<(u32, String)> = rows
        .iter()
        .map(|row| (row.value().unwrap().unwrap(), String::from_utf8(row.key.to_vec()).unwrap()))
        .collect();
    assert_eq!(read, (0..120).map(|n| (n, key(n))).collect::<Vec<_>>());

    let first = users.scan().prefix("u1").reverse().limit(3).page().await.unwrap();
    assert_eq!(
        first.rows.iter().map(|row| row.key.clone()).collect::<Vec<_>>(),
        ["u119", "u118", "u117"]
    );
    let rest =
        users.scan().prefix("u1").reverse().cursor(first.cursor.unwrap()).count().await.unwrap();
    assert_eq!((rest.rows, rest.complete), (17, true));

    let all: Vec<_> = app.scan().rows().map(Result::unwrap).collect().await;
    assert_eq!(all.len(), 121);
    assert!(all.iter().any(|row| row.collection == "other" && row.view == Some(View::Flag(true))));
}

#[tokio::test]
async fn a_batch_returns_one_result_per_operation() {
    let (_cluster, client) = start().await;
    let users = app(&client).await.collection("users").unwrap();
    let hits = users.key("hits").unwrap();
    let name = users.key("name").unwrap();
    // Any replica may check a type, so all need the first write.
    name.register().w(3).add_sibling("Ada").await.unwrap();

    let mut batch = client.batch();
    batch.operate(&hits, Operation::CounterAdd { by: 1 });
    batch.operate(&hits, Operation::CounterAdd { by: 2 });
    batch.operate(&name, Operation::Enable);
    batch.operate(&name, Operation::Delete);
    batch.read(&name);
    let verdicts = batch.send().await.unwrap();

    assert!(
        matches!(&verdicts[..2], [Ok(BatchResponse::Written(_)), Ok(BatchResponse::Written(_))]),
        "{verdicts:?}"
    );
    assert_eq!(verdicts[2].as_ref().unwrap_err().code(), "wrong_type");
    assert!(matches!(&verdicts[3], Ok(BatchResponse::Written(_))));
    assert!(
        matches!(&verdicts[4], Ok(BatchResponse::Read(read)) if !read.is_absent()),
        "the batch reads before the deletion"
    );
    assert_eq!(hits.counter().read().await.unwrap(), 3);
    assert!(name.read().await.unwrap().is_absent());
}

#[tokio::test]
async fn operations_of_a_batch_share_the_object_that_they_are_based_on() {
    let (_cluster, client) = start().await;
    let key = app(&client).await.collection("users").unwrap().key("long").unwrap();
    let elements = (0..2_000).map(|number| Operation::SetAdd { element: Element::Int(number) });
    let mut batch = client.batch().deadline(Duration::from_secs(600));
    for operation in elements.clone() {
        batch.operate(&key, operation);
    }
    assert!(batch.send().await.unwrap().iter().all(Result::is_ok));

    let snapshot = key.read().await.unwrap();
    let mut batch = client.batch();
    let fill = || {
        for operation in elements {
            batch.operate_on(&key, &snapshot, operation);
        }
    };
    let allocated = allocation_counter::measure(fill).bytes_total as usize;
    assert!(allocated < 2_000 * 2_000 * size_of::<i64>(), "{allocated} bytes");
}

#[tokio::test]
async fn a_later_lww_write_wins_with_and_without_a_session() {
    let (cluster, client) = start().await;
    let page = client.keyspace("cache").await.unwrap().register("page").unwrap();
    let sessionless = Client::builder().sessionless().connect(&cluster.url()).await.unwrap();
    let same = sessionless.keyspace("cache").await.unwrap().register("page").unwrap();
    for n in 0..5 {
        let (writer, reader) = if n % 2 == 0 { (&page, &same) } else { (&same, &page) };
        // A write that has read the current value replaces it, whatever the clocks show.
        writer.read().await.unwrap();
        writer.put(&n).await.unwrap();
        assert_eq!(reader.read().await.unwrap().value::<i32>().unwrap(), Some(n));
    }
    same.delete().await.unwrap();
    assert!(page.read().await.unwrap().is_absent());
    let hits = app(&sessionless).await.collection("c").unwrap().counter("hits").unwrap();
    hits.add(2).await.unwrap();
    hits.reset().await.unwrap();
    hits.add(3).await.unwrap();
    assert_eq!(hits.read().await.unwrap(), 3);
}

#[tokio::test]
async fn a_stored_session_continues_in_the_next_process() {
    let (cluster, _) = start().await;
    let mut stored = None;
    for _ in 0..3 {
        let builder = Client::builder();
        let builder = match stored {
            Some(session) => builder.session(session),
            None => builder,
        };
        let client = builder.connect(&cluster.url()).await.unwrap();
        app(&client).await.collection("c").unwrap().counter("hits").unwrap().add(1).await.unwrap();
        stored = client.suspend();
    }
    let client = cluster.client().await.unwrap();
    let key = app(&client).await.collection("c").unwrap().key("hits").unwrap();
    assert_eq!(key.counter().read().await.unwrap(), 3);
}

#[tokio::test]
async fn clones_of_a_stored_session_that_run_at_once_lose_no_addition() {
    let (cluster, client) = start().await;
    let hits = app(&client).await.collection("c").unwrap().counter("hits").unwrap();
    hits.add(1).await.unwrap();
    let stored = client.suspend().unwrap();

    let url = cluster.url();
    let run_clone = async |by| {
        let clone = Client::builder().session(stored.clone()).connect(&url).await.unwrap();
        let hits = app(&clone).await.collection("c").unwrap().counter("hits").unwrap();
        hits.add(by).await.unwrap();
        clone.suspend().unwrap().grant() == stored.grant()
    };
    let continued: [bool; 3] = tokio::join!(run_clone(10), run_clone(100), run_clone(1_000)).into();
    assert_eq!(continued.iter().filter(|has_continued| **has_continued).count(), 1);
    assert_eq!(hits.read().await.unwrap(), 1_111);
}

#[tokio::test]
async fn each_kind_of_error_has_its_own_code() {
    let (cluster, client) = start().await;
    let other = Cluster::start_empty(1).await.unwrap();
    let foreign = cluster.url().replace(cluster.ca_pin(), other.ca_pin());
    assert_eq!(code(Client::connect(&foreign).await), "untrusted");
    let nobody = format!("shoal://127.0.0.1:1/?ca={}", cluster.ca_pin());
    let hurried = Client::builder().deadline(Duration::from_millis(300));
    assert_eq!(code(hurried.connect(&nobody).await), "connect");
    assert_eq!(code(Client::connect("shoal://here").await), "config");

    assert_eq!(code(client.keyspace("none").await), "unknown_keyspace");
    let taken = client.create_keyspace("app", spec(KeyspaceLayout::Key, Conflict::Lww)).await;
    assert_eq!(code(taken), "keyspace_exists");
    let users = app(&client).await.collection("users").unwrap();
    let one = users.key("one").unwrap();
    let two = users.key("two").unwrap();
    let written = one.register().add_sibling("x").await.unwrap();
    assert_eq!(code(two.consistent_with(&written.context).read().await), "context_mismatch");
    assert_eq!(code(one.r(4).read().await), "too_few_nodes");
    let large = "x".repeat((1 << 20) + 1);
    assert_eq!(code(one.register().add_sibling(&large).await), "limit");
    let huge = "x".repeat(17 << 20);
    let refusal = one.register().add_sibling(&huge).await.unwrap_err().to_string();
    assert!(refusal.contains("limit `value`"), "{refusal}");
    client.drop_keyspace("app").await.unwrap();
    assert_eq!(code(one.read().await), "keyspace_gone");
    // The drop does not wait long for a slow node, and any node may serve the next requests.
    for index in 0..3 {
        let client = cluster.client_of(index).await.unwrap();
        while client.list_keyspaces().await.unwrap().len() != 1 {}
    }
    assert_eq!(code(client.keyspace("app").await), "unknown_keyspace");
    let names: BTreeMap<_, _> = client
        .list_keyspaces()
        .await
        .unwrap()
        .into_iter()
        .map(|info| (info.name.to_string(), info.spec))
        .collect();
    assert_eq!(names, [("cache".to_owned(), spec(KeyspaceLayout::Key, Conflict::Lww))].into());
}

fn code<T>(result: Result<T, Error>) -> &'static str {
    result.map(|_| "ok").unwrap_or_else(|error| error.code())
}

/// Follows the watch until the last state of each of these keys is as wanted; `None` stands for a
/// deleted key.
async fn watch_until(watch: &mut Watch, wanted: &BTreeMap<String, Option<i64>>) {
    let mut seen = BTreeMap::new();
    while wanted.iter().any(|(key, value)| seen.get(key) != Some(value)) {
        let WatchEvent::Changed(row) = watch.next().await.expect("the watch does not end").unwrap()
        else {
            continue;
        };
        let key = String::from_utf8(row.key.to_vec()).unwrap();
        match row.view {
            Some(View::Counter(value)) => drop(seen.insert(key, Some(value))),
            Some(View::Absent) => drop(seen.insert(key, None)),
            other => panic!("expected a counter, found {other:?}"),
        }
    }
}

#[tokio::test]
async fn a_watch_continues_at_another_node_and_delivers_every_last_state() {
    let (mut cluster, client) = start().await;
    let scores = app(&client).await.collection("scores").unwrap();
    for key in ["a", "b", "gone"] {
        scores.counter(key).unwrap().add(1).await.unwrap();
    }

    let mut all = scores.watch(WatchFrom::Current).await.unwrap();
    let mut one = scores.key("b").unwrap().watch(WatchFrom::Now).await.unwrap();
    let values = |values: &[(&str, Option<i64>)]| {
        values.iter().map(|(key, value)| ((*key).to_owned(), *value)).collect()
    };
    watch_until(&mut all, &values(&[("a", Some(1)), ("b", Some(1)), ("gone", Some(1))])).await;
    let position = all.position().to_string();

    for round in 0..3 {
        cluster.kill(round).await;
        for _ in 0..5 {
            scores.counter("b").unwrap().add(1).await.unwrap();
        }
        scores.counter(format!("new-{round}")).unwrap().add(1).await.unwrap();
        cluster.restart(round).await.unwrap();
        cluster.settled().await.unwrap();
    }
    scores.key("gone").unwrap().delete().await.unwrap();
    let changed = [
        ("b", Some(16)),
        ("gone", None),
        ("new-0", Some(1)),
        ("new-1", Some(1)),
        ("new-2", Some(1)),
    ];
    watch_until(&mut one, &values(&changed[..1])).await;

    // Another client continues at the position from before these changes.
    let other = cluster.client_of(1).await.unwrap();
    let same = app(&other).await.collection("scores").unwrap();
    let mut later = same.watch(WatchFrom::Position(position.parse().unwrap())).await.unwrap();
    watch_until(&mut later, &values(&changed)).await;
    watch_until(&mut all, &values(&changed)).await;
}

#[tokio::test]
async fn a_batch_writes_documents_and_one_that_is_put_back_keeps_later_additions() {
    let (_cluster, client) = start().await;
    let cache = client.keyspace("cache").await.unwrap();
    let one = cache.document("a").unwrap();
    let other = cache.document("b").unwrap();
    let mut batch = client.batch();
    batch.put(&one, &json!({ "id": u64::MAX, "votes": 1 })).unwrap();
    batch
        .patch(&other, Patch::new().put("id", u64::MAX - 1).put("to", json!({ "city": "Turin" })))
        .unwrap();
    assert!(batch.patch(&other, Patch::new().add("a..b", 1).add("c", 1)).is_err());
    for response in batch.send().await.unwrap() {
        drop(response.unwrap());
    }
    other.patch(Patch::new().put("to.zip", 7)).await.unwrap();
    assert_eq!(
        other.get::<Value>().await.unwrap().unwrap()["to"],
        json!({ "city": "Turin", "zip": 7 })
    );

    one.patch(Patch::new().add("votes", 2)).await.unwrap();
    let read = one.key().read().await.unwrap();
    one.patch(Patch::new().add("votes", 4)).await.unwrap();
    read.put_document(&read.document::<Value>().unwrap()).await.unwrap();

    let found =
        cache.find().eq("id", u64::MAX).rows().map(|row| row.unwrap().document::<Value>().unwrap());
    assert_eq!(found.collect::<Vec<_>>().await, [json!({ "id": u64::MAX, "votes": 7 })]);
}

#[tokio::test]
async fn a_watch_continues_after_any_of_its_events_with_the_next_one() {
    let (_cluster, client) = start().await;
    let collection = app(&client).await.collection("jobs").unwrap();
    let mut from = WatchFrom::Current;
    // The first round reads the listing, and the second one a backlog of changes.
    for round in 0..2 {
        let keys: BTreeSet<_> = (0..9).map(|number| format!("{round}-{number}")).collect();
        for key in &keys {
            collection.counter(key.clone()).unwrap().add(1).await.unwrap();
        }

        // A replica that has a write late reports it again, but that cannot go on.
        let mut missing = keys;
        for _run in 0..50 {
            let mut watch = collection.watch(from).await.unwrap();
            if let WatchEvent::Changed(row) = watch.next().await.unwrap().unwrap() {
                missing.remove(&*String::from_utf8_lossy(&row.key));
            }
            from = WatchFrom::Position(watch.position().to_string().parse().unwrap());
            if missing.is_empty() {
                break;
            }
        }
        assert_eq!(missing, BTreeSet::new());
    }
}

#[tokio::test]
async fn a_patch_of_an_earlier_read_does_not_reach_the_next_document_of_its_key() {
    let (_cluster, client) = start().await;
    let docs = spec(KeyspaceLayout::Key, Conflict::DeleteWins);
    client.create_keyspace("docs", docs).await.unwrap();
    let room = client.keyspace("docs").await.unwrap().document("12").unwrap();
    room.put(&json!({ "guest": "Ada" })).await.unwrap();
    let ada = room.key().read().await.unwrap();
    let paid = || Patch::new().put("paid", true).into_operation().unwrap();

    room.delete().await.unwrap();
    for is_created_again in [false, true] {
        if is_created_again {
            room.put(&json!({ "guest": "Ben" })).await.unwrap();
        }
        assert_eq!(code(ada.operate(paid()).await), "not_found");
        let mut batch = client.batch();
        batch.operate_on(room.key(), &ada, paid());
        assert_eq!(code(batch.send().await.unwrap().remove(0)), "not_found");
    }

    room.key().read().await.unwrap().operate(paid()).await.unwrap();
    assert_eq!(room.get::<Value>().await.unwrap(), Some(json!({ "guest": "Ben", "paid": true })));
}

#[tokio::test]
async fn patched_fields_get_the_lifetime_of_their_document() {
    let (_cluster, client) = start().await;
    let session = client.keyspace("cache").await.unwrap().document("session").unwrap();
    session.expires_in(Duration::from_secs(3_600)).put(&json!({ "user": "ada" })).await.unwrap();

    session.patch(Patch::new().put("email", "a").add("visits", 1)).await.unwrap();
    session.key().map().counter("clicks").add(1).await.unwrap();
    let mut batch = client.batch();
    batch.patch(&session, Patch::new().put("theme", "dark")).unwrap();
    batch.send().await.unwrap().remove(0).unwrap();

    let read = session.key().read().await.unwrap();
    let lifetime = read.lifetime().unwrap();
    assert!(lifetime.expires_at.is_some() && lifetime.fields.is_empty(), "{lifetime:?}");
    let View::Map(fields) = read.view() else { panic!("{read:?}") };
    assert!(
        fields.values().flatten().all(|view| matches!(view, View::Register { .. })),
        "{read:?}"
    );
    assert_eq!(fields.len(), 5);
}

#[tokio::test]
async fn a_patch_of_an_earlier_read_gets_the_present_lifetime_of_its_document() {
    let (_cluster, client) = start().await;
    let session = client.keyspace("cache").await.unwrap().document("session").unwrap();
    let ada = json!({ "email": "old" });
    let new_email = || Patch::new().put("email", "new").add("visits", 1).into_operation().unwrap();

    for earlier_s in [None, Some(3_600)] {
        for is_batch in [false, true] {
            let expiring =
                earlier_s.map(|seconds| session.expires_in(Duration::from_secs(seconds)));
            expiring.unwrap_or_else(|| session.clone()).put(&ada).await.unwrap();
            let earlier = session.key().read().await.unwrap();
            session.expires_in(Duration::from_secs(7_200)).put(&ada).await.unwrap();
            let prolonged = session.key().read().await.unwrap();

            if is_batch {
                let mut batch = client.batch();
                batch.operate_on(session.key(), &earlier, new_email());
                batch.send().await.unwrap().remove(0).unwrap();
            } else {
                earlier.operate(new_email()).await.unwrap();
            }
            let read = session.key().read().await.unwrap();
            assert_eq!(read.lifetime(), prolonged.lifetime());
            assert_eq!(read.document::<Value>().unwrap().unwrap()["email"], "new");
        }
    }
}
