//! The last hour of this node, for the charts of the console: requests, their durations, and the
//! disk.
//!
//! Shape: one sample every `SAMPLE_EVERY`, in memory only, so a restart begins with none. Requests
//! are the reads and writes of single keys that this node has coordinated, and the queries and
//! transactions that clients have sent to it. Each page of a query is a request.
//! Units: a duration is the upper bound of its bucket in `quorum_duration_seconds` or
//! `request_duration_seconds`, in milliseconds.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Json;
use serde::Serialize;
use serde_json::{Value, json};
use shoal_core::coordinator::Times;
use shoal_protocol::access::Right;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::caller::HttpCaller;
use super::problem::Problem;
use super::routes::RouteState;
use crate::limits::connection_limit::ClientKey;
use crate::os::disk;
use crate::telemetry::request_times::RequestTimes;
use crate::telemetry::warnings::WarningLog;

/// The samples, oldest first.
#[derive(Default)]
pub(super) struct RecentSamples(Mutex<VecDeque<NodeSample>>);

#[derive(Serialize)]
struct NodeSample {
    /// The end of the interval, in milliseconds since 1970.
    at: u64,
    reads: Traffic,
    writes: Traffic,
    queries: Traffic,
    transactions: Traffic,
    /// The size of the files in the data directory.
    disk_used_bytes: u64,
    disk_free_bytes: Option<u64>,
}

/// The requests of one kind in one interval. Without a request there are no durations.
#[derive(Debug, PartialEq, Serialize)]
struct Traffic {
    per_second: f64,
    median_ms: Option<f64>,
    p99_ms: Option<f64>,
}

impl RecentSamples {
    fn lock(&self) -> MutexGuard<'_, VecDeque<NodeSample>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Responds to `GET /v1/history`.
pub(super) async fn show(caller: HttpCaller) -> Result<Json<Value>, Problem> {
    caller.authorize(Some(Right::Read)).await?;
    Ok(Json(json!({ "now": caller.now().0, "samples": *caller.site.history.lock() })))
}

/// Takes samples until the node ends, and logs the changes of its warnings.
pub(super) async fn record(site: Arc<RouteState>, times: RequestTimes, data_dir: PathBuf) {
    let mut reads = Times::default();
    let mut writes = Times::default();
    let mut since = Instant::now();
    let mut warnings = WarningLog::default();
    loop {
        sleep(SAMPLE_EVERY).await;
        let Some(metrics) = site.metrics(ClientKey::Unauthenticated(None, 0)).await else { return };
        warnings.follow(&metrics.status);
        let elapsed = std::mem::replace(&mut since, Instant::now()).elapsed();
        let charted = times.take_charted();
        let path = data_dir.clone();
        let space = spawn_blocking(move || (used_bytes(&path), disk::free_bytes(&path).ok()));
        let Ok((disk_used_bytes, disk_free_bytes)) = space.await else { return };

        let now = metrics.requests;
        let mut samples = site.history.lock();
        if samples.len() == SAMPLES_COUNT_MAX {
            samples.pop_front();
        }
        samples.push_back(NodeSample {
            at: site.web.time.now().0,
            reads: Traffic::of(&added(&reads, &now.reads), elapsed),
            writes: Traffic::of(&added(&writes, &now.writes), elapsed),
            queries: Traffic::of(&charted.queries.buckets(), elapsed),
            transactions: Traffic::of(&charted.transactions.buckets(), elapsed),
            disk_used_bytes,
            disk_free_bytes,
        });
        reads = now.reads;
        writes = now.writes;
    }
}

/// Returns each bucket's bound, and how many durations it has gained.
fn added(before: &Times, now: &Times) -> Vec<(Option<Duration>, u64)> {
    now.buckets()
        .zip(before.buckets())
        .map(|((bound, now), (_, before))| (bound, now.saturating_sub(before)))
        .collect()
}

impl Traffic {
    /// Sums up a histogram. Durations beyond the last bound count as that bound.
    fn of(buckets: &[(Option<Duration>, u64)], elapsed: Duration) -> Self {
        let count: u64 = buckets.iter().map(|(_, count)| count).sum();

        // Returns the bound of the bucket in which the percentile lies.
        let within_ms = |percent: u64| {
            let mut so_far = 0;
            let mut last = None;
            for (bound, added) in buckets {
                if so_far * 100 < count * percent {
                    so_far += added;
                    last = bound.or(last);
                }
            }
            last.map(|bound: Duration| bound.as_micros() as f64 / 1_000.0)
        };
        Self {
            per_second: count as f64 / elapsed.as_secs_f64(),
            median_ms: within_ms(50),
            p99_ms: within_ms(99),
        }
    }
}

/// Adds up the files below a directory. A file that is deleted meanwhile counts as empty.
fn used_bytes(directory: &Path) -> u64 {
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => used_bytes(&entry.path()),
        Ok(found) => found.len(),
        Err(_) => 0,
    };
    std::fs::read_dir(directory).into_iter().flatten().flatten().map(size).sum()
}

const SAMPLE_EVERY: Duration = Duration::from_secs(10);
/// One hour.
const SAMPLES_COUNT_MAX: usize = 360;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_the_first_bound_that_covers_its_share_of_the_requests() {
        let of = |fast, slow, endless| {
            let ms = |ms| Some(Duration::from_millis(ms));
            Traffic::of(&[(ms(1), fast), (ms(2), slow), (ms(4), 0), (None, endless)], SAMPLE_EVERY)
        };
        assert_eq!(of(0, 0, 0), Traffic { per_second: 0.0, median_ms: None, p99_ms: None });
        assert_eq!(
            of(50, 49, 1),
            Traffic { per_second: 10.0, median_ms: Some(1.0), p99_ms: Some(2.0) }
        );
        assert_eq!(
            of(0, 98, 2),
            Traffic { per_second: 10.0, median_ms: Some(2.0), p99_ms: Some(4.0) }
        );
    }
}
