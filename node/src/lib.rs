//! A node of a Shoal cluster: rooms without I/O, and the host that runs them.
//!
//! See `ARCHITECTURE.md` for the map. Data flows one way: host -> node -> coordinator -> replica -> storage.

pub mod budget;
#[cfg(feature = "cli")]
pub mod cli;
pub mod coordinator;
mod departure;
#[cfg(feature = "host")]
mod documents;
pub mod forgetting;
#[cfg(feature = "host")]
pub mod host;
mod leases;
pub mod node;
mod operator;
pub mod proposer;
pub mod repair;
pub mod replica;
pub mod ring;
pub mod rules;
pub mod storage;
pub mod system;
mod table;
#[cfg(feature = "testing")]
pub mod testing;
mod transition;

/// Lets unit tests count their allocations.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: &stats_alloc::StatsAlloc<std::alloc::System> = &stats_alloc::INSTRUMENTED_SYSTEM;
