//! The hostile workloads: one for each way in which a client can use up a resource of a node.
//!
//! Invariant: a workload is never weakened. Its figures (docs/design/testing.md#fairness) must
//! stay comparable between commits.

use std::time::Duration;

use super::requests::RequestKind::{self, *};

/// A hostile load, and the busy honest tenant that competes with it.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    pub name: &'static str,
    pub(super) hostile: Load,
    pub(super) honest: Load,
    /// The length of each measurement.
    pub(super) period: Duration,
}

/// The clients of one credential. Each *task* sends its next request when the last one has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Load {
    /// The number of tasks for each kind of request.
    pub(super) tasks: &'static [(usize, RequestKind)],
    pub(super) subjects_count: usize,
    /// The tasks are spread over so many coordinators.
    pub(super) nodes_count: usize,
    pub(super) deadline_ms: u32,
    /// The pause after a success.
    pub(super) pause: Duration,
    /// The time after a request at which its connection is closed.
    pub(super) hangs_up_after: Option<Duration>,
}

pub static WORKLOADS: [Workload; 20] = [
    workload("small-reads", load(&[(2_000, SmallRead)])),
    workload("small-writes", load(&[(1_000, SmallWrite)])),
    workload("subjects", Load { subjects_count: 1_000, ..load(&[(2_000, SmallRead)]) }),
    workload("batches", load(&[(16, Batch)])),
    workload("large-reads", load(&[(32, SetRead)])),
    Workload {
        period: MANY_LONG_STEPS,
        ..workload("merges", Load { nodes_count: 3, ..load(&[(24, SetRead), (3, SetAdd)]) })
    },
    workload("scans", load(&[(16, Scan)])),
    workload("queries", Load { nodes_count: 3, ..load(&[(24, Query)]) }),
    workload("medium-writes", load(&[(256, MediumWrite)])),
    Workload { period: FLUSHES, ..workload("large-writes", LARGE_WRITES) },
    Workload {
        period: FLUSHES,
        honest: load(&[(16, LargeWrite)]),
        ..workload("two-writers", LARGE_WRITES)
    },
    workload("amplified-deletes", load(&[(32, CountersDelete)])),
    workload("cold-patches", load(&[(64, ColdPatch)])),
    workload("remote-reads", load(&[(128, RemoteRead)])),
    Workload {
        honest: load(&[(16, RemoteRead)]),
        ..workload("two-readers", load(&[(128, RemoteRead)]))
    },
    workload("hang-ups", Load { hangs_up_after: Some(Duration::from_millis(10)), ..ABANDONED }),
    workload("short-deadlines", Load { deadline_ms: 10, ..ABANDONED }),
    workload("watches", load(&[(500, Watch), (4, WatchedWrite)])),
    workload("reports", load(&[(256, Report)])),
    workload("conditional", load(&[(448, ConditionalAdd), (64, ConditionalPut)])),
];

/// A client that sends one small request at a time, and pauses in between.
pub(super) const LIGHT: Load = Load { pause: Duration::from_millis(20), ..load(&[(1, Usual)]) };
const LARGE_WRITES: Load = Load { nodes_count: 3, ..load(&[(128, LargeWrite)]) };
const ABANDONED: Load = load(&[(64, RemoteRead), (32, Scan), (16, LargeWrite)]);
/// A period that covers several flushes.
const FLUSHES: Duration = Duration::from_secs(4);
/// A period in which each task makes about twenty slow requests. With a few, the idle time depends
/// on which node happens to get them.
const MANY_LONG_STEPS: Duration = Duration::from_secs(6);

const fn workload(name: &'static str, hostile: Load) -> Workload {
    Workload { name, hostile, honest: load(&[(256, Usual)]), period: Duration::from_millis(1_500) }
}

const fn load(tasks: &'static [(usize, RequestKind)]) -> Load {
    Load {
        tasks,
        subjects_count: 1,
        nodes_count: 1,
        deadline_ms: 5_000,
        pause: Duration::ZERO,
        hangs_up_after: None,
    }
}
