//! Tests of what applications do with handles: typed reads and writes, batches and scans.

use super::*;

#[tokio::test(start_paused = true)]
async fn reads_through_a_handle_include_its_writes_and_other_handles_can_do_so() {
    let cluster = FakeCluster::start(1);
    let client = connect(&cluster).await;
    let chat = client.keyspace("app").await.unwrap().collection("c").unwrap();
    let flag = chat.flag("k").unwrap();
    let written = flag.enable().await.unwrap();
    assert!(flag.read().await.unwrap());
    assert!(chat.flag("k").unwrap().consistent_with(&written.context).read().await.unwrap());
    assert!(chat.flag("k").unwrap().read().await.unwrap());
    let requested = |(_, request)| {
        if let Data(DataRequest::Get(get)) = request { Some(get.min_ctx) } else { None }
    };
    let requested: Vec<_> = cluster.log().into_iter().filter_map(requested).collect();
    assert_eq!(requested, [Some(written.context.clone()), Some(written.context), None]);
}

#[tokio::test(start_paused = true)]
async fn an_entry_replaces_only_the_values_that_it_has_read() {
    let cluster = FakeCluster::start(1);
    let chat = connect(&cluster).await.keyspace("app").await.unwrap().collection("c").unwrap();
    let topic = chat.register("topic").unwrap();
    let absent = topic.read().await.unwrap();
    assert!(absent.is_absent());
    absent.replace("birds").await.unwrap();
    let read = topic.read().await.unwrap();
    topic.add_sibling("fish").await.unwrap();
    read.replace("cats").await.unwrap();
    let entry = topic.read().await.unwrap();
    assert_eq!(entry.siblings::<String>().unwrap(), ["fish", "cats"]);
    assert!(matches!(entry.value::<String>(), Err(Error::Siblings { count: 2 })));
    topic.update(|siblings: Vec<String>| siblings.join(" and ")).await.unwrap();
    assert_eq!(
        topic.read().await.unwrap().value::<String>().unwrap().as_deref(),
        Some("fish and cats")
    );
    topic.delete().await.unwrap();
    assert_eq!(topic.read().await.unwrap().value::<String>().unwrap(), None);
    assert_eq!(topic.put("blind").await.unwrap_err().code(), "bad_request");
}

#[tokio::test(start_paused = true)]
async fn typed_handles_also_work_inside_maps() {
    let cluster = FakeCluster::start(1);
    let chat = connect(&cluster).await.keyspace("app").await.unwrap().collection("c").unwrap();
    let profile = chat.map("ada").unwrap();

    profile.register("name").update(|_: Vec<String>| "Ada".into()).await.unwrap();
    profile.counter("visits").add(3).await.unwrap();
    profile.counter("visits").reset().await.unwrap();
    profile.counter("visits").add(4).await.unwrap();
    profile.map("deep").set("tags").add("x").await.unwrap();
    profile.map("deep").set("tags").add(7).await.unwrap();
    profile.map("deep").set("tags").remove("x").await.unwrap();
    profile.flag("on").enable().await.unwrap();
    profile.flag("on").disable().await.unwrap();

    assert_eq!(profile.counter("visits").read().await.unwrap(), 4);
    assert!(!profile.flag("on").read().await.unwrap());
    assert!(profile.map("deep").set("tags").contains(7).await.unwrap());
    assert_eq!(profile.map("deep").set("tags").read().await.unwrap(), [Element::Int(7)].into());

    profile.remove("deep").await.unwrap();
    let fields = profile.read().await.unwrap();
    assert_eq!(fields.keys().collect::<Vec<_>>(), ["name", "visits"]);
    assert_eq!(chat.set("ada").unwrap().elements().await.unwrap_err().code(), "wrong_type");

    profile.delete().await.unwrap();
    assert_eq!(profile.read().await.unwrap(), BTreeMap::new());
}

#[tokio::test(start_paused = true)]
async fn an_lww_put_does_not_read_and_keys_must_fit_the_layout() {
    let cluster = FakeCluster::start(1);
    let client = connect(&cluster).await;
    let cache = client.keyspace("cache").await.unwrap();
    let page = cache.register("page").unwrap();
    page.put(&1).await.unwrap();
    page.put(&2).await.unwrap();
    assert_eq!(page.read().await.unwrap().value::<i32>().unwrap(), Some(2));
    assert_eq!(writes(&cluster).len(), cluster.log().len() - 1, "puts read nothing");
    assert_eq!(cache.collection("c").unwrap_err().code(), "config");
    let address = Address::parse("app/c/k").unwrap();
    assert_eq!(client.key(&address).await.unwrap().address(), &address);
    assert_eq!(client.keyspace("app").await.unwrap().key("k").unwrap_err().code(), "config");
    assert_eq!(client.keyspace("none").await.unwrap_err().code(), "unknown_keyspace");
}

#[tokio::test(start_paused = true)]
async fn a_value_expires_after_the_lifetime_of_its_handle() {
    let cluster = FakeCluster::start(1);
    let cache = connect(&cluster).await.keyspace("cache").await.unwrap();
    let page = cache.register("page").unwrap();
    page.expires_in(Duration::from_secs(3_600)).put("kept").await.unwrap();
    assert_eq!(page.read().await.unwrap().value::<String>().unwrap().as_deref(), Some("kept"));
    page.expires_in(Duration::ZERO).put("gone").await.unwrap();
    assert!(page.read().await.unwrap().is_absent());
}

#[tokio::test(start_paused = true)]
async fn an_update_keeps_the_latest_expiry_unless_its_handle_has_a_lifetime() {
    let cluster = FakeCluster::start(1);
    let app = connect(&cluster).await.keyspace("app").await.unwrap();
    let visits = app.collection("sessions").unwrap().register("ada").unwrap();
    let for_hours = |hours: u64| visits.expires_in(Duration::from_secs(hours * 3_600));
    let expiry = async || visits.read().await.unwrap().expires_at();
    let sum = |counts: Vec<u32>| counts.iter().sum();

    for_hours(2).add_sibling(&1).await.unwrap();
    let latest = expiry().await.unwrap();
    for_hours(1).add_sibling(&1).await.unwrap();
    visits.update(sum).await.unwrap();
    assert_eq!(expiry().await, Some(latest));

    for_hours(3).update(sum).await.unwrap();
    assert!(expiry().await > Some(latest));

    visits.add_sibling(&1).await.unwrap();
    visits.update(sum).await.unwrap();
    assert_eq!(expiry().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_batch_has_a_result_for_each_operation_and_orders_counter_operations() {
    let cluster = FakeCluster::start(2);
    let client = connect(&cluster).await;
    let chat = client.keyspace("app").await.unwrap().collection("c").unwrap();
    let count = chat.key("count").unwrap();
    let set = chat.key("set").unwrap();
    set.set().add("x").await.unwrap();
    cluster.script("a", &[Act::Respond, Act::ApplyThenDrop]);
    let mut batch = client.batch();
    batch.operate(&count, Operation::CounterAdd { by: 1 });
    batch.operate(&set, Operation::SetClear);
    batch.operate(&count, Operation::CounterAdd { by: 2 });
    batch.read(&count);
    batch.operate(&set, Operation::SetAdd { element: Element::Int(1) });
    let verdicts = batch.send().await.unwrap();
    assert_eq!(verdicts.len(), 5);
    assert!(matches!(&verdicts[3], Ok(BatchResponse::Read(read)) if *read.view() == View::Absent));
    assert!(
        verdicts
            .iter()
            .enumerate()
            .all(|(at, v)| at == 3 || matches!(v, Ok(BatchResponse::Written(_))))
    );
    assert_eq!(count.counter().read().await.unwrap(), 3);
    assert_eq!(set.set().read().await.unwrap(), [Element::Int(1)].into());
}

#[tokio::test(start_paused = true)]
async fn a_batch_without_a_response_leaves_every_operation_repeatable() {
    let cluster = FakeCluster::start(1);
    let client = connect(&cluster).await;
    let key = counter(&client).await.key().clone();
    let mut batch = client.batch();
    batch.operate(&key, Operation::CounterAdd { by: 1 });
    cluster.script("a", &[Act::ApplyThenDrop]);
    cluster.set_up("a", false);
    let verdicts = batch.send().await.unwrap();
    let error = verdicts[0].as_ref().unwrap_err();
    cluster.set_up("a", true);
    client.repeat(error.operation().unwrap()).await.unwrap();
    assert_eq!(key.counter().read().await.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn scans_page_resume_and_count() {
    let cluster = FakeCluster::start(1);
    let chat = connect(&cluster).await.keyspace("app").await.unwrap().collection("c").unwrap();
    for n in 0..7 {
        chat.register(format!("k{n}")).unwrap().add_sibling(&n).await.unwrap();
    }
    let rows: Vec<_> = chat.scan().page_rows(3).rows().collect().await;
    let values: Vec<i32> =
        rows.iter().map(|row| row.as_ref().unwrap().value().unwrap().unwrap()).collect();
    assert_eq!(values, [0, 1, 2, 3, 4, 5, 6]);
    let page = chat.scan().limit(2).page().await.unwrap();
    let cursor: crate::Cursor = page.cursor.unwrap().to_string().parse().unwrap();
    let rest: Vec<_> =
        chat.scan().keys_only().page_rows(2).limit(3).cursor(cursor).rows().collect().await;
    let keys: Vec<_> = rest.into_iter().map(|row| row.unwrap().key).collect();
    assert_eq!(keys, ["k2", "k3", "k4"]);
    let count = chat.scan().count().await.unwrap();
    assert_eq!((count.rows, count.complete), (7, true));
}

#[tokio::test(start_paused = true)]
async fn the_futures_of_calls_are_small() {
    let cluster = FakeCluster::start(1);
    let client = connect(&cluster).await;
    let chat = client.keyspace("app").await.unwrap().collection("chat").unwrap();
    let documents = chat.documents::<serde_json::Value>();
    let files = chat.files();
    let null = serde_json::Value::Null;
    let sizes = [
        ("get", size_of_val(&documents.get("k"))),
        ("put", size_of_val(&documents.put("k", &null))),
        ("page", size_of_val(&documents.find().page())),
        ("watch", size_of_val(&documents.watch(crate::WatchFrom::Now))),
        ("keyspace", size_of_val(&client.keyspace("app"))),
        ("commit", size_of_val(&client.commit([]))),
        ("transaction", size_of_val(&client.transaction(async |_| Ok(())))),
        ("batch", size_of_val(&client.batch().send())),
        ("file", size_of_val(&files.put(crate::NewFile::new(""), ""))),
    ];
    assert!(sizes.iter().all(|(_, bytes)| *bytes <= 4 << 10), "{sizes:?}");
}
