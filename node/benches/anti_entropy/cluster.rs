//! Clients of a cluster in this process, which put and get in closed loops.
//!
//! Shape: each loop sends a request for a random key, waits for the response and continues until it
//! is told to stop. Units: latencies in µs.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures_util::future::{join, join_all};
use hdrhistogram::Histogram;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_client::{Conflict, Key, KeyspaceKind, KeyspaceLayout, KeyspaceSpec, value};
use shoal_protocol::client::Status;
use shoal_protocol::object::Operation;
use shoal_server::testing::Cluster;

use crate::meter::cpu;
use crate::{Options, Outcome};

/// The keys of a cluster, each written at least once.
pub(crate) struct Keys {
    keys: Vec<Key>,
    value_bytes: usize,
}

/// The operation of a loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Put,
    Get,
}

/// The measurements of all loops of one kind.
pub(crate) struct Measured {
    pub(crate) latency: Histogram<u64>,
    pub(crate) errors: u64,
    pub(crate) time: Duration,
    /// CPU time of all nodes together.
    pub(crate) cpu: Duration,
}

impl Keys {
    /// Writes all keys into a new keyspace.
    pub(crate) async fn write(cluster: &Cluster, options: &Options) -> Outcome<Self> {
        let client = cluster.client().await?;
        client.create_keyspace("bench", KEYSPACE).await?;
        let keyspace = client.keyspace("bench").await?;
        let keys = (0..options.cluster_keys).map(|number| keyspace.key(format!("key-{number:08}")));
        let keys = Self { keys: keys.collect::<Result<_, _>>()?, value_bytes: options.value_bytes };
        let tasks = keys.keys.chunks(keys.keys.len().div_ceil(CONCURRENCY)).map(async |chunk| {
            for key in chunk {
                key.operate(Operation::Put { value: value::bytes(vec![0; keys.value_bytes]) })
                    .await?;
            }
            Ok::<(), shoal_client::Error>(())
        });
        join_all(tasks).await.into_iter().collect::<Result<(), _>>()?;
        Ok(keys)
    }

    /// Runs the given number of loops of each kind until `end` completes.
    pub(crate) async fn loops<const K: usize, T>(
        &self,
        kinds: [(Kind, u32); K],
        end: impl Future<Output = T>,
    ) -> Outcome<([Measured; K], T)> {
        let is_over = Cell::new(false);
        let start = Instant::now();
        let cpu_before = cpu().others;
        let all =
            join_all(kinds.map(|(kind, count)| {
                join_all((0..count).map(|_| self.closed_loop(kind, &is_over)))
            }));
        let end = async {
            let end = end.await;
            is_over.set(true);
            end
        };
        let (done, end) = join(all, end).await;
        let time = start.elapsed();
        let cpu = cpu().others - cpu_before;

        let mut measured = Vec::new();
        for loops in done {
            let latency = Histogram::new_with_bounds(1, LATENCY_MICROS_MAX, 3)?;
            let mut of_kind = Measured { latency, errors: 0, time, cpu };
            for (latencies, errors) in loops {
                for micros in latencies {
                    of_kind.latency.saturating_record(micros);
                }
                of_kind.errors += errors;
            }
            measured.push(of_kind);
        }
        Ok((measured.try_into().map_err(|_| "there is one result per kind")?, end))
    }

    async fn closed_loop(&self, kind: Kind, is_over: &Cell<bool>) -> (Vec<u64>, u64) {
        let mut rng = ChaCha8Rng::seed_from_u64(cpu().all.as_nanos() as u64);
        let mut bytes = vec![0; self.value_bytes.max(8)];
        rng.fill_bytes(&mut bytes);

        let mut latencies = Vec::new();
        let mut errors = 0;
        while !is_over.get() {
            let key = &self.keys[rng.next_u64() as usize % self.keys.len()];
            let start = Instant::now();
            let done = match kind {
                Kind::Put => {
                    bytes[..8].copy_from_slice(&rng.next_u64().to_be_bytes());
                    key.operate(Operation::Put { value: value::bytes(bytes.clone()) })
                        .await
                        .map(drop)
                }
                Kind::Get => key.read().await.map(drop),
            };
            match done {
                Ok(()) => latencies.push(start.elapsed().as_micros() as u64),
                Err(_) => errors += 1,
            }
        }
        (latencies, errors)
    }
}

impl Measured {
    pub(crate) fn per_second(&self) -> f64 {
        self.latency.len() as f64 / self.time.as_secs_f64()
    }

    pub(crate) fn cpu_us(&self) -> f64 {
        self.cpu.as_secs_f64() * 1e6 / self.latency.len().max(1) as f64
    }

    pub(crate) fn at(&self, quantile: f64) -> f64 {
        self.latency.value_at_quantile(quantile) as f64
    }
}

/// Returns the status of a node.
pub(crate) async fn status(cluster: &Cluster, index: usize) -> Outcome<Status> {
    let running = cluster.running(index).ok_or("the node does not run")?;
    Ok(running.status().await.ok_or("a node has ended")?)
}

/// Returns one of the metrics in a status.
pub(crate) fn metric(status: &Status, name: &str) -> Outcome<u64> {
    let found = status.metrics.iter().find(|(of, _)| of == name);
    Ok(found.ok_or_else(|| format!("metric `{name}` not found"))?.1)
}

const KEYSPACE: KeyspaceSpec =
    KeyspaceSpec::new(KeyspaceLayout::Key, KeyspaceKind::merging(Conflict::Lww));
/// Concurrent requests while the keys are first written.
const CONCURRENCY: usize = 64;
/// One minute; no request takes longer.
const LATENCY_MICROS_MAX: u64 = 60_000_000;
