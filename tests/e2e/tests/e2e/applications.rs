//! The Rust client as applications use it: their own types, long-lived handles, several runtimes,
//! and files.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shoal_client::{
    Action, Client, Error, Filter, IndexSpec, NewFile, Patch, StreamExt, TryStreamExt, WatchFrom,
};
use shoal_server::testing::Cluster;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum State {
    Open { until: u32 },
    Cancelled { reason: String },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    state: State,
    edits: i64,
    tags: Vec<String>,
}

fn open() -> Order {
    Order { state: State::Open { until: 9 }, edits: 0, tags: Vec::new() }
}

fn cancelled() -> State {
    State::Cancelled { reason: "rain".into() }
}

/// Connects with a deadline that a busy machine keeps.
async fn connect(cluster: &Cluster) -> Client {
    Client::builder().deadline(Duration::from_secs(30)).connect(&cluster.url()).await.unwrap()
}

#[tokio::test]
async fn one_patch_has_one_result_in_every_kind_of_keyspace() {
    let cluster = Cluster::start(1).await.unwrap();
    let client = connect(&cluster).await;
    for path in ["docs/orders", "app/orders", "core/orders", "cache"] {
        let orders = client.documents::<Order>(path).await.unwrap();
        orders.put("1", &open()).await.unwrap();
        let patch = Patch::new().put("state", cancelled()).add("edits", 2).set_add("tags", "late");
        orders.patch("1", patch).await.unwrap();

        let wanted = Order { state: cancelled(), edits: 2, tags: vec!["late".into()] };
        let found = orders.find().eq("state.Cancelled.reason", "rain").first().await.unwrap();
        assert_eq!(found.map(|row| row.value), Some(wanted), "{path}");
    }

    let orders = client.documents::<Order>("core/orders").await.unwrap();
    let is_open = Filter::new().exists("state.Open", true);
    let refused = orders.patch_if("1", Patch::new().add("edits", 1), &is_open).await;
    assert_eq!(refused.unwrap_err().code(), "unmatched");
    let absent = orders.patch("2", Patch::new().add("edits", 1)).await;
    assert_eq!(absent.unwrap_err().code(), "not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_keeps_an_addition_that_comes_between_its_read_and_its_write() {
    let cluster = Cluster::start(1).await.unwrap();
    let client = connect(&cluster).await;
    for path in ["docs/orders", "core/orders"] {
        let orders = client.documents::<Order>(path).await.unwrap();
        assert_eq!(orders.update("1", |_| ()).await.unwrap_err().code(), "not_found");
        orders.put("1", &open()).await.unwrap();

        let other = connect(&cluster).await.documents::<Order>(path).await.unwrap();
        let mut addition =
            Some(async move { other.patch("1", Patch::new().add("edits", 1)).await });
        let cancel = |order: &mut Order| {
            if let Some(addition) = addition.take() {
                let runtime = tokio::runtime::Handle::current();
                tokio::task::block_in_place(|| runtime.block_on(addition)).unwrap();
            }
            order.state = cancelled();
        };
        orders.update("1", cancel).await.unwrap();
        let wanted = Order { state: cancelled(), edits: 1, ..open() };
        assert_eq!(orders.get("1").await.unwrap(), Some(wanted), "{path}");
    }
}

#[tokio::test]
async fn a_variant_stays_whole_through_puts_without_marks_and_an_index_sees_inside_it() {
    let cluster = Cluster::start(1).await.unwrap();
    let client = connect(&cluster).await;
    let docs = client.keyspace("docs").await.unwrap();
    let paths = vec![shoal_client::FieldPath::parse("state.Cancelled.reason").unwrap()];
    let spec = IndexSpec { paths, collection: "orders".into(), across: false };
    docs.create_index("reason", spec).await.unwrap();
    let orders = client.documents::<Order>("docs/orders").await.unwrap();
    orders.put("1", &open()).await.unwrap();

    // Both replace the same read, as two programs in other languages would.
    let read = orders.document("1").unwrap().key().read().await.unwrap();
    read.put_document(&json!(open())).await.unwrap();
    let later = Order { state: cancelled(), ..open() };
    read.put_document(&json!(later)).await.unwrap();
    assert_eq!(orders.get("1").await.unwrap().as_ref(), Some(&later));

    let query = orders.find().eq("state.Cancelled.reason", "rain");
    loop {
        let page = query.clone().page().await.unwrap();
        assert_eq!(page.rows.len(), 1);
        if page.index.is_some() {
            break;
        }
    }
}

#[tokio::test]
async fn a_listing_names_a_document_of_another_type_and_goes_on() {
    let cluster = Cluster::start(1).await.unwrap();
    let client = connect(&cluster).await;
    let untyped = client.documents::<Value>("docs/orders").await.unwrap();
    let mixed = json!({ "state": { "Open": { "until": "never" } }, "edits": 0, "tags": [] });
    untyped.put("1", &mixed).await.unwrap();
    untyped.put("2", &json!(open())).await.unwrap();

    let orders = client.documents::<Order>("docs/orders").await.unwrap();
    let rows: Vec<_> = orders.find().rows().collect().await;
    let [Err(error), Ok(second)] = &rows[..] else { panic!("{rows:?}") };
    assert_eq!(second.value, open());
    let message = error.to_string();
    assert!(message.starts_with("cannot decode `orders/1` at `state.Open.until`"), "{message}");
    assert_eq!(orders.get("1").await.unwrap_err().to_string(), message);
}

async fn recreate(client: &Client, name: &str) {
    let dropped = client.drop_keyspace(name).await.unwrap();
    client.create_keyspace(name, dropped.spec).await.unwrap();
}

#[tokio::test]
async fn new_calls_follow_the_name_of_a_keyspace_and_old_reads_do_not() {
    let cluster = Cluster::start(1).await.unwrap();
    let client = connect(&cluster).await;
    let operator = connect(&cluster).await;
    let orders = client.documents::<Order>("docs/orders").await.unwrap();
    let first = orders.document("1").unwrap();
    let context = first.put(&open()).await.unwrap().context;
    let read = first.key().read().await.unwrap();
    let position = orders.watch(WatchFrom::Now).await.unwrap().position();

    // Each kind of call is once the first to meet the drop.
    recreate(&operator, "docs").await;
    assert_eq!(first.get::<Order>().await.unwrap(), None);
    recreate(&operator, "docs").await;
    first.put(&open()).await.unwrap();
    recreate(&operator, "docs").await;
    assert_eq!(orders.find().count().await.unwrap(), 0);
    recreate(&operator, "docs").await;
    orders.watch(WatchFrom::Now).await.unwrap();
    recreate(&operator, "docs").await;
    let mut batch = client.batch();
    batch.put(&first, &open()).unwrap();
    batch.send().await.unwrap().remove(0).unwrap();

    let mut batch = client.batch();
    batch.operate_on(first.key(), &read, shoal_client::Operation::Delete);
    let errors = [
        batch.send().await.unwrap().remove(0).unwrap_err(),
        read.delete().await.unwrap_err(),
        first.consistent_with(&context).get::<Order>().await.unwrap_err(),
        orders.watch(WatchFrom::Position(position)).await.unwrap_err(),
    ];
    assert_eq!(errors.each_ref().map(Error::code), ["keyspace_gone"; 4]);
    assert_eq!(orders.get("1").await.unwrap(), Some(open()));

    operator.drop_keyspace("docs").await.unwrap();
    assert_eq!(orders.get("1").await.unwrap_err().code(), "keyspace_gone");
}

#[tokio::test]
async fn transactions_follow_the_name_of_a_keyspace_and_leases_do_not() {
    let cluster = Cluster::start(1).await.unwrap();
    let client = connect(&cluster).await;
    let operator = connect(&cluster).await;
    let numbers = client.keyspace("core").await.unwrap().collection("numbers").unwrap();
    let last = numbers.versioned("last").unwrap();
    let lock = numbers.lock("lock").unwrap().hold_for(Duration::from_secs(600));
    let lease = lock.try_acquire().await.unwrap();
    let current = last.read().await.unwrap();
    let idempotency_key = client.idempotency_key();

    recreate(&operator, "core").await;
    let next = client.transaction(async |tx| {
        let next = tx.get::<i64>(&last).await?.unwrap_or(0) + 1;
        tx.put(&last, &next)?;
        Ok(next)
    });
    assert_eq!(next.await.unwrap(), 1);
    recreate(&operator, "core").await;
    client.commit([Action::add(&last, 5, ..)]).await.unwrap();
    recreate(&operator, "core").await;
    let successor = lock.try_acquire().await.unwrap();

    let errors = [
        lease.release().await.unwrap_err(),
        current.replace(&7).await.unwrap_err(),
        client.commit_once(idempotency_key, [Action::add(&last, 1, ..)]).await.unwrap_err(),
    ];
    assert_eq!(errors.each_ref().map(Error::code), ["keyspace_gone"; 3]);
    successor.release().await.unwrap();
}

#[test]
fn a_client_outlives_its_first_runtime_and_ends_with_close() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let cluster = runtime().block_on(Cluster::start(1)).unwrap();
    let client = runtime().block_on(connect(&cluster));
    let orders = runtime().block_on(client.documents::<Order>("docs/orders")).unwrap();
    runtime().block_on(orders.put("1", &open())).unwrap();

    runtime().block_on(async {
        assert_eq!(orders.get("1").await.unwrap(), Some(open()));
        client.close().await;
        for error in [orders.get("1").await.unwrap_err(), orders.delete("1").await.unwrap_err()] {
            assert_eq!((error.code(), error.is_retryable()), ("closed", false));
        }
    });
}

#[tokio::test]
async fn files_are_listed_read_in_ranges_verified_and_swept() {
    const CHUNK: usize = 256 << 10;
    let cluster = Cluster::start(1).await.unwrap();
    let client = connect(&cluster).await;
    let keys = client.keyspace("docs").await.unwrap().collection("files").unwrap();
    let files = keys.files();
    let content: Vec<u8> = (0..2 * CHUNK + 5).map(|at| (at % 251) as u8).collect();
    let large = files.put_reader(NewFile::new("large").prefix("a"), &content[..]).await.unwrap();
    let empty = files.put(NewFile::new("empty").prefix("c"), "").await.unwrap();

    // An upload from 1970 that was never committed, with more chunks than a page of the walk.
    for index in 0..20 {
        let key = format!("b{}~{}~{index:04x}", "0".repeat(32), "0".repeat(20));
        keys.register(key).unwrap().put(&index).await.unwrap();
    }
    let mistyped = format!("{}{}", &large.id[..large.id.len() - 64], "0".repeat(64));
    assert_eq!(files.delete(&mistyped).await.unwrap_err().code(), "wrong_type");
    let listed: Vec<_> = files.list("").try_collect().await.unwrap();
    assert_eq!(listed, [large.clone(), empty.clone()]);
    assert_eq!(files.sweep("").await.unwrap(), 20);

    let read = async |start: usize, end: usize| {
        let pieces = files.stream(&large.id, start as u64..end as u64).await?;
        pieces.try_collect::<Vec<_>>().await.map(|pieces| pieces.concat())
    };
    for (start, end) in
        [(0, usize::MAX), (7, 9), (CHUNK - 1, 2 * CHUNK + 1), (9, 9), (1 << 30, 1 << 31)]
    {
        let wanted = &content[start.min(content.len())..end.min(content.len())];
        assert!(read(start, end).await.unwrap() == wanted, "{start}..{end}");
    }
    assert_eq!(files.get(&empty.id).await.unwrap(), "");

    // Only a range that needs the damaged chunk notices it.
    let stored: Vec<_> = keys.scan().prefix("a").keys_only().rows().try_collect().await.unwrap();
    keys.register(&stored[1].key).unwrap().put("damaged").await.unwrap();
    assert_eq!(read(0, 1).await.unwrap_err().code(), "incomplete");
    assert_eq!(read(CHUNK, CHUNK + 1).await.unwrap(), [content[CHUNK]]);

    files.delete(&large.id).await.unwrap();
    assert_eq!(files.get(&large.id).await.unwrap_err().code(), "not_found");
    let broken = futures_util::stream::iter([Ok(content.into()), Err("the cable was cut")]);
    assert_eq!(files.put_stream(NewFile::new("half"), broken).await.unwrap_err().code(), "value");
    assert_eq!(keys.scan().count().await.unwrap().rows, 1, "only the empty file is left");
}

#[tokio::test]
async fn a_burst_of_invoices_from_several_clients_has_no_failure_and_few_repeated_runs() {
    const EACH: usize = 20;
    let cluster = Cluster::start(3).await.unwrap();
    let runs_count = &std::sync::atomic::AtomicUsize::new(0);
    let mut calls = Vec::new();
    for _ in 0..3 {
        let client = connect(&cluster).await;
        let last = client
            .keyspace("core")
            .await
            .unwrap()
            .collection("invoices")
            .unwrap()
            .versioned("last")
            .unwrap();
        for _ in 0..EACH {
            let client = client.clone();
            let last = last.clone();
            calls.push(async move {
                let next_number = async |tx: shoal_client::Transaction| {
                    runs_count.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                    let number = tx.get::<usize>(&last).await?.unwrap_or(0) + 1;
                    tx.put(&last, &number)?;
                    Ok(number)
                };
                client.transaction(next_number).await
            });
        }
    }

    let mut numbers = futures_util::future::try_join_all(calls).await.unwrap();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(1..=3 * EACH));
    // A call loses in its own client, then at a node, and then has its turn.
    let runs_count = runs_count.load(std::sync::atomic::Ordering::Relaxed);
    assert!(runs_count <= 4 * 3 * EACH, "{runs_count} runs");
}
