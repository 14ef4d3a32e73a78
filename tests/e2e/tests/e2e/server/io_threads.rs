//! Nodes with I/O threads.

use std::time::Duration;

use futures_util::future::join_all;
use shoal_client::{Client, Counter, Error};
use shoal_server::config::{ConfigError, ServerConfig};
use shoal_server::testing::Cluster;
use shoal_server::{Server, StartError};
use tokio::time::timeout;

use super::caller::{Caller, config, serving};
use super::cluster::SIBLINGS;
use super::web::page::fetch;

/// Lets each client add 1 to the counter of each collection, all at the same time. Returns the
/// counters.
async fn add_everywhere(clients: &[Client]) -> Vec<i64> {
    let counters = async |client: &Client| {
        let app = retried(|| client.keyspace("app")).await.unwrap();
        (0..COLLECTIONS_COUNT)
            .map(|n| app.collection(n.to_string()).unwrap().counter("hits").unwrap())
            .collect::<Vec<_>>()
    };
    let of_clients = join_all(clients.iter().map(counters)).await;
    let pairs = clients.iter().zip(&of_clients);
    join_all(pairs.flat_map(|(client, counters)| {
        counters.iter().map(move |counter| add_once(client, counter))
    }))
    .await;
    join_all(
        of_clients[0]
            .iter()
            .map(|counter| async move { retried(|| counter.read()).await.unwrap() }),
    )
    .await
}

/// Adds 1, and repeats the same operation while its outcome is unknown.
async fn add_once(client: &Client, counter: &Counter) {
    let Err(error) = retried(|| counter.add(1)).await else { return };
    assert!(error.operation().is_some(), "{error}");
    let repeats = async {
        while let Err(again) = client.repeat(error.operation().unwrap()).await {
            println!("{again}");
        }
    };
    println!("{error}");
    timeout(RETRIED_FOR, repeats).await.unwrap();
}

/// Makes a request again while it fails without an effect. On a busy machine, links time out, and
/// clients use up their retries.
async fn retried<T, F: Future<Output = Result<T, Error>>>(
    request: impl Fn() -> F,
) -> Result<T, Error> {
    let attempts = async {
        loop {
            match request().await {
                Err(error)
                    if matches!(
                        error.code(),
                        "timeout" | "connect" | "unavailable" | "not_serving" | "overloaded"
                    ) =>
                {
                    println!("{error}");
                }
                result => return result,
            }
        }
    };
    timeout(RETRIED_FOR, attempts).await.unwrap()
}

const COLLECTIONS_COUNT: usize = 24;
/// A request to a killed node waits for a fifth of this before its hedge.
const DEADLINE: Duration = Duration::from_secs(20);
const RETRIED_FOR: Duration = Duration::from_secs(120);

#[tokio::test]
async fn every_write_counts_once_while_nodes_with_io_threads_fail_stop_and_return() {
    let mut cluster = Cluster::start_with_io_threads(3, 3).await.unwrap();
    let url = cluster.url();
    let clients = join_all(
        (0..6).map(async |_| Client::builder().deadline(DEADLINE).connect(&url).await.unwrap()),
    )
    .await;
    clients[0].create_keyspace("app", SIBLINGS).await.unwrap();
    assert_eq!(add_everywhere(&clients).await, [6; COLLECTIONS_COUNT]);

    cluster.kill(0).await;
    cluster.settled().await.unwrap();
    assert_eq!(add_everywhere(&clients).await, [12; COLLECTIONS_COUNT]);

    cluster.restart(0).await.unwrap();
    cluster.settled().await.unwrap();
    cluster.stop(1).await.unwrap();
    assert_eq!(add_everywhere(&clients).await, [18; COLLECTIONS_COUNT]);

    cluster.restart(1).await.unwrap();
    cluster.cut(0, 2).await;
    cluster.settled().await.unwrap();
    assert_eq!(add_everywhere(&clients).await, [24; COLLECTIONS_COUNT]);
}

#[tokio::test]
async fn the_metrics_show_the_processor_time_of_each_thread() {
    let cluster = Cluster::start_with_io_threads(1, 2).await.unwrap();
    let metrics = String::from_utf8(fetch(cluster.address(0), "/metrics", &[]).await.body).unwrap();
    for thread in ["main", "io-0", "io-1"] {
        assert!(
            metrics.contains(&format!("shoal_thread_cpu_seconds_total{{thread=\"{thread}\"}}")),
            "{thread}"
        );
    }
}

#[tokio::test]
async fn a_second_node_cannot_share_the_port_of_a_node_with_io_threads() {
    let data = tempfile::tempdir().unwrap();
    let first =
        serving(ServerConfig { io_threads: 4, ..config(&data.path().join("a"), "a") }).await;
    let listen = first.facts().local_address;
    let second = Server::start(ServerConfig {
        io_threads: 4,
        listen,
        ..config(&data.path().join("b"), "b")
    })
    .await;
    assert!(matches!(second, Err(StartError::PortInUse { transport: "UDP", .. })), "{second:?}");

    // The kernel spreads these clients over the threads.
    let mut callers = join_all((0..16).map(|_| Caller::client(listen))).await;
    for caller in &mut callers {
        assert_eq!(caller.status().await.node, first.facts().node);
    }
    let (stopped, _) = tokio::join!(
        first.shutdown(),
        join_all(callers.into_iter().map(async |mut caller| caller.goodbye().await))
    );
    stopped.unwrap();
    serving(ServerConfig { io_threads: 0, listen, ..config(&data.path().join("a"), "a") }).await;
}

#[tokio::test]
async fn too_many_io_threads_are_refused() {
    let data = tempfile::tempdir().unwrap();
    let started = Server::start(ServerConfig { io_threads: 17, ..config(data.path(), "a") }).await;
    assert!(
        matches!(started, Err(StartError::Config(ConfigError::TooManyIoThreads))),
        "{started:?}"
    );
}
