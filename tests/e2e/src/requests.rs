//! The costs of requests to real nodes, compared with the limits of the machine: an echo over plain
//! QUIC, and a write-ahead log that is synced.
//!
//! Shape: everything runs in this process: three nodes (N = 3, R = W = 2, with TLS and disk), the
//! echo server, and the clients with a fixed number of concurrent requests. The systems are
//! measured alternately, so that a slow moment of the machine affects all of them.
//! Units: CPU time is that of the whole process, including clients and kernel.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this code measures time")]

mod echo;
mod wal;

use std::error::Error;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use rustix::time::{ClockId, clock_gettime};
use shoal_client::{Conflict, Key, KeyspaceKind, KeyspaceSpec, value};
use shoal_protocol::object::Operation;
use shoal_server::config::limits::ServerLimits;
use shoal_server::testing::Cluster;
use shoal_sim::cluster::stage::USUAL;

use echo::Echo;
use wal::Syncing;

/// Any error ends the measurement.
pub type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The operation to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Durable puts.
    Put,
    /// Gets from two replicas.
    Get,
    /// The same number of bytes, returned by a plain QUIC server.
    Echo,
    /// The same number of bytes, appended to the WAL of one process and synced together; this is
    /// the limit of group commit.
    Sync,
}

/// The time that a number of operations took.
#[derive(Clone, Copy, Debug)]
pub struct Spent {
    count: u64,
    time: Duration,
    cpu: Duration,
}

impl Spent {
    /// Returns operations per second.
    #[must_use]
    pub fn per_second(&self) -> f64 {
        self.count as f64 / self.time.as_secs_f64()
    }

    /// Returns CPU time per operation in microseconds.
    #[must_use]
    pub fn cpu_us(&self) -> f64 {
        self.cpu.as_secs_f64() * 1e6 / self.count as f64
    }
}

/// A cluster with some keys, and the systems for comparison.
pub struct Requests {
    keys: Vec<Key>,
    echo: Echo,
    wal: Syncing,
    _cluster: Cluster,
}

impl Requests {
    /// Starts the cluster and the other systems, and writes `keys_count` keys.
    ///
    /// # Errors
    /// A system does not start, or a key cannot be written.
    pub async fn start(keys_count: u64) -> Outcome<Self> {
        let cluster = Cluster::start_with(3, ServerLimits::default()).await?;
        let client = cluster.client().await?;
        client.create_keyspace("requests", KEYSPACE).await?;
        let keyspace = client.keyspace("requests").await?;
        let keys = (0..keys_count)
            .map(|number| keyspace.key(format!("key-{number:08}")))
            .collect::<Result<_, _>>()?;
        let mut requests =
            Self { keys, echo: Echo::start().await?, wal: Syncing::open()?, _cluster: cluster };
        requests.take(Workload::Put, 64, keys_count).await?;
        Ok(requests)
    }

    /// Performs `count` operations, `in_flight` of them concurrently.
    ///
    /// # Errors
    /// An operation failed.
    pub async fn take(&mut self, workload: Workload, in_flight: u64, count: u64) -> Outcome<Spent> {
        let start = Instant::now();
        let cpu = process_cpu();
        match workload {
            Workload::Put | Workload::Get => self.request(workload, in_flight, count).await?,
            Workload::Echo => self.echo.run(in_flight, count).await?,
            Workload::Sync => self.wal.run(in_flight, count)?,
        }
        Ok(Spent { count, time: start.elapsed(), cpu: process_cpu() - cpu })
    }

    async fn request(
        &self,
        workload: Workload,
        in_flight: u64,
        count: u64,
    ) -> Result<(), shoal_client::Error> {
        let one_after_the_other = async |first: u64| {
            for number in (first..count).step_by(in_flight as usize) {
                let key = &self.keys[number as usize % self.keys.len()];
                if workload == Workload::Put {
                    key.operate(Operation::Put { value: value::bytes(vec![0; VALUE_BYTES]) })
                        .await?;
                } else {
                    key.read().await?;
                }
            }
            Ok(())
        };
        try_join_all((0..in_flight).map(one_after_the_other)).await.map(drop)
    }
}

fn process_cpu() -> Duration {
    let used = clock_gettime(ClockId::ProcessCPUTime);
    Duration::from_secs(used.tv_sec.unsigned_abs())
        + Duration::from_nanos(used.tv_nsec.unsigned_abs())
}

/// Returns the middle of an odd number of values.
#[must_use]
pub fn median(metrics: impl Iterator<Item = f64>) -> f64 {
    let mut metrics: Vec<f64> = metrics.collect();
    metrics.sort_by(f64::total_cmp);
    metrics.get(metrics.len() / 2).copied().unwrap_or(f64::NAN)
}

const KEYSPACE: KeyspaceSpec = KeyspaceSpec { kind: KeyspaceKind::merging(Conflict::Lww), ..USUAL };
const VALUE_BYTES: usize = 256;
