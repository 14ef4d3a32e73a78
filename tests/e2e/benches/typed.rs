//! The client's CPU time for gets and puts of `Documents<T>`, beside the same calls without a type.
//!
//!     cargo bench -p shoal-e2e --bench typed
//!
//! Shape: the node runs on threads of its own, so the time of this thread is the client's. Untyped
//! calls use a `Document` and `serde_json::Value`. Both kinds take turns, and the median ratio of
//! the rounds counts.

use std::time::Duration;

use futures_util::future::try_join_all;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use shoal_client::Error;
use shoal_e2e::requests::Outcome;
use shoal_server::testing::Cluster;

#[derive(Serialize, Deserialize)]
struct Order {
    customer: String,
    cents: u32,
    tags: Vec<String>,
    state: State,
}

#[derive(Serialize, Deserialize)]
enum State {
    Open { until: u64 },
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let cluster = Cluster::start(1).await?;
    let docs = cluster.client().await?.keyspace("docs").await?;
    let typed = docs.collection("typed")?.documents::<Order>();
    let untyped = docs.collection("untyped")?;
    let state = State::Open { until: 1_798_804_800_000 };
    let order = Order { customer: "ada".into(), cents: 1_999, tags: vec!["gift".into()], state };
    let json = serde_json::to_value(&order)?;

    let mut puts = Vec::new();
    let mut gets = Vec::new();
    for _ in 0..ROUNDS_COUNT {
        let with_type = cpu_time(async |key| typed.put(key, &order).await).await?;
        let without = cpu_time(async |key| untyped.document(key)?.put(&json).await).await?;
        puts.push(with_type.div_duration_f64(without));

        let with_type = cpu_time(async |key| typed.get(key).await).await?;
        let without = cpu_time(async |key| untyped.document(key)?.get::<Value>().await).await?;
        gets.push(with_type.div_duration_f64(without));
    }
    for (name, mut ratios) in [("put", puts), ("get", gets)] {
        ratios.sort_by(f64::total_cmp);
        println!("{name}: typed / untyped {:.2}", ratios[ROUNDS_COUNT / 2]);
    }
    Ok(())
}

/// Returns the time of this thread for calls on some keys, which are in flight together.
async fn cpu_time<T>(call: impl AsyncFn(String) -> Result<T, Error>) -> Outcome<Duration> {
    let began = clock_gettime(ClockId::ThreadCPUTime);
    for _ in 0..CALLS_PER_KEY {
        try_join_all((0..KEYS_COUNT).map(|key| call(key.to_string()))).await?;
    }
    Ok((clock_gettime(ClockId::ThreadCPUTime) - began).try_into()?)
}

const ROUNDS_COUNT: usize = 15;
const KEYS_COUNT: usize = 64;
const CALLS_PER_KEY: usize = 20;
