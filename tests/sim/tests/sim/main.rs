//! Simulated histories, crash images, models and golden traces. They are one program, so that only one has to be linked.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "these tests read and write files; the worlds in src do not"
)]

use std::alloc::System;

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

/// Counts allocations, for `costs`.
#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

mod accidents;
mod conditional;
mod costs;
mod crowds;
mod gc;
mod histories;
mod oracle;
mod replay;
mod storage;
mod stories;
mod sweeps;
mod traces;
