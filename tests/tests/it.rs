//! The integration tests of the whole project. They are one binary, so that only one has to be linked.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "these tests write files and start processes; the worlds in src do not"
)]

use std::alloc::System;

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

/// Counts allocations, for `costs` and `client`.
#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

mod it {
    mod accidents;
    mod chaos;
    mod client;
    mod conditional;
    mod consistent;
    mod costs;
    mod crowds;
    mod e2e_cli;
    mod e2e_debian;
    mod forgetting;
    mod host;
    mod oracle;
    mod replay;
    mod sim;
    mod storage;
    mod stories;
    mod sweeps;
    mod traces;
}
