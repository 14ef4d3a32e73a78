//! Read-ahead: a thread that has waited for the disk fetches the pages that it needs next, in
//! parallel.
//!
//! Shape: after a slow read, the host calls `offer` on the same thread. A loop over rows looks for
//! that offer, and names the lookups that it is about to make. The host's readers make them first,
//! which leaves their pages in redb's cache.
//! Source: docs/design/storage.md#read-ahead.
//! Invariants: read-ahead changes no result. Without an offer, as with cached data and in the
//! simulator, there is none.

use std::cell::Cell;

use super::guarded;

/// Makes the lookup of this index. It does not panic.
pub type Lookup = Box<dyn Fn(usize) + Send + Sync>;
/// Calls a `Lookup` once for each index below the count, on any threads, and returns after dropping
/// it.
pub type FetchAll = fn(usize, Lookup);

thread_local! {
    /// Set when this thread has waited for the disk. It is thread-local, because redb does not tell
    /// the file which transaction a page is read for.
    static OFFER: Cell<Option<FetchAll>> = const { Cell::new(None) };
}

/// Reports that the current thread has waited for the disk, and lets it read ahead once with
/// `fetch_all`.
pub fn offer(fetch_all: FetchAll) {
    OFFER.set(Some(fetch_all));
}

/// Returns whether the current thread has waited for the disk since it last read ahead.
pub(super) fn is_offered() -> bool {
    OFFER.get().is_some()
}

/// Looks up all `items` in parallel if that is offered. Errors are left to the read that needs the
/// page.
pub(super) fn fetch<T: Send + Sync + 'static>(
    items: Vec<T>,
    look_up: impl Fn(&T) + Send + Sync + 'static,
) {
    if let Some(fetch_all) = OFFER.get().filter(|_| items.len() > 1) {
        let count = items.len();
        fetch_all(count, Box::new(move |index| _ = guarded(|| Ok(items.get(index).map(&look_up)))));
    }
    decline();
}

/// Forgets that the current thread has waited.
pub(super) fn decline() {
    OFFER.set(None);
}

/// How far a loop reads ahead. The window grows while the loop waits again soon after its end.
#[derive(Clone, Copy, Default)]
pub(super) struct Window {
    count: usize,
    /// Steps since the window began.
    steps_count: usize,
}

impl Window {
    /// Counts a step of the loop. Returns how many items it should fetch now, from this step's on.
    pub(super) fn step(&mut self) -> Option<usize> {
        self.steps_count += 1;
        (is_offered() && self.steps_count >= self.count).then(|| {
            // If the loop had to wait again soon after the last window, its data is not cached.
            let is_cold = std::mem::take(&mut self.steps_count) < self.count + WINDOW_MIN / 2;
            self.count =
                if is_cold { (4 * self.count).clamp(WINDOW_MIN, WINDOW_MAX) } else { WINDOW_MIN };
            self.count
        })
    }
}

/// Items of the first window: two for each reader.
const WINDOW_MIN: usize = 64;
/// Items of the largest window. Their pages take a few MiB.
const WINDOW_MAX: usize = 1_024;
