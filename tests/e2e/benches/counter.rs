//! 64 tasks of one client add to one counter, on each runtime of tokio.
//!
//!     cargo bench -p shoal-e2e --bench counter
//!
//! Shape: three nodes run on threads of their own in this process. Each task begins its next
//! addition after the response to its last.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this code measures time")]

use std::time::{Duration, Instant};

use shoal_client::{Counter, KeyspaceLayout, KeyspaceSpec};
use shoal_e2e::requests::Outcome;
use shoal_server::config::limits::ServerLimits;
use shoal_server::testing::Cluster;
use shoal_sim::cluster::stage::USUAL;
use tokio::runtime::Builder;

fn main() -> Outcome<()> {
    println!(
        "{:<16}{:>10}{:>10}{:>10}{:>12}",
        "RUNTIME", "ADDS/s", "P50 us", "P99 us", "LONGEST us"
    );
    let runtimes = [
        ("current_thread", Builder::new_current_thread()),
        ("multi_thread", Builder::new_multi_thread()),
    ];
    for (name, mut runtime) in runtimes {
        runtime.enable_all().build()?.block_on(measure(name))?;
    }
    Ok(())
}

async fn measure(name: &str) -> Outcome<()> {
    let cluster = Cluster::start_with(3, ServerLimits::default()).await?;
    let client = cluster.client().await?;
    client.create_keyspace("bench", KEYSPACE).await?;
    let counter = client.keyspace("bench").await?.collection("stats")?.counter("hits")?;

    let began = Instant::now();
    let tasks: Vec<_> = (0..TASKS_COUNT)
        .map(|_| tokio::spawn(add_until(counter.clone(), began + DURATION)))
        .collect();
    let mut waits = Vec::new();
    for task in tasks {
        waits.extend(task.await??);
    }
    let rate = waits.len() as f64 / began.elapsed().as_secs_f64();
    assert_eq!(counter.read().await?, i64::try_from(waits.len())?, "every addition counts once");

    waits.sort();
    let median = waits[(waits.len() - 1) * 50 / 100].as_micros();
    let p99 = waits[(waits.len() - 1) * 99 / 100].as_micros();
    let longest = waits[(waits.len() - 1) * 100 / 100].as_micros();
    println!("{name:<16}{rate:>10.0}{median:>10}{p99:>10}{longest:>12}");
    Ok(())
}

/// Returns how long each addition has taken.
async fn add_until(counter: Counter, end: Instant) -> Outcome<Vec<Duration>> {
    let mut waits = Vec::new();
    while Instant::now() < end {
        let began = Instant::now();
        counter.add(1).await?;
        waits.push(began.elapsed());
    }
    Ok(waits)
}

const KEYSPACE: KeyspaceSpec = KeyspaceSpec { layout: KeyspaceLayout::Collection, ..USUAL };
const TASKS_COUNT: usize = 64;
const DURATION: Duration = Duration::from_secs(5);
