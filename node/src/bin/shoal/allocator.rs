//! The allocator of releases: jemalloc.
//!
//! Source: ARCHITECTURE.md#libraries.

use tikv_jemalloc_ctl::{Access, AsName, epoch};
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// Returns how many allocations the process has made. A thread reports its latest ones a little
/// later.
pub(crate) fn allocations_count() -> u64 {
    // Arena 4096 stands for all arenas.
    let names = ["stats.arenas.4096.small.nrequests\0", "stats.arenas.4096.large.nrequests\0"];
    let count =
        |name: &str| epoch::advance().and_then(|_| Access::<u64>::read(name.name())).unwrap_or(0);
    names.into_iter().map(count).sum()
}
