//! Read-ahead: a thread that has waited for the disk fetches the pages that it needs next, in parallel.
//!
//! Shape: after a slow read, the host calls `offer` on the same thread. A loop over rows looks for that offer, and names
//! the lookups that it is about to make. The host's readers make them first, which leaves their pages in redb's cache.
//! Source: docs/design/storage.md#read-ahead.
//! Invariants: read-ahead changes no result. Without an offer, as with cached data and in the simulator, there is none.

use std::cell::Cell;

use super::guarded;

/// Makes the lookup of this index. It does not panic.
pub type Lookup = Box<dyn Fn(usize) + Send + Sync>;
/// Calls a `Lookup` once for each index below the count, on any threads, and returns after dropping it.
pub type FetchAll = fn(usize, Lookup);

thread_local! {
    /// redb does not say which transaction a page is read for, so the thread stands for it.
    static OFFER: Cell<Option<FetchAll>> = const { Cell::new(None) };
}

/// Reports that the current thread has waited for the disk, and lets it read ahead once with `fetch_all`.
pub fn offer(fetch_all: FetchAll) {
    OFFER.set(Some(fetch_all));
}

/// Returns whether the current thread has waited for the disk since it last read ahead.
pub(super) fn is_offered() -> bool {
    OFFER.get().is_some()
}

/// Looks up all `items` in parallel if that is offered. Errors are left to the read that needs the page.
pub(super) fn fetch<T: Send + Sync + 'static>(items: Vec<T>, look_up: impl Fn(&T) + Send + Sync + 'static) {
    if let Some(fetch_all) = OFFER.get().filter(|_| items.len() > 1) {
        let count = items.len();
        fetch_all(count, Box::new(move |index| _ = guarded(|| Ok(items.get(index).map(&look_up)))));
    }
    OFFER.set(None);
}
