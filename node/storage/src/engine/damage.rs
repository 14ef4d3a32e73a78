//! Damage that a store cannot repair row by row: files that do not open, and files on which redb
//! would abort.
//!
//! Shape: an empty *marker* `NAME.check` beside a rows file makes every opening check all its
//! pages, until a check passes. A node that starts with an unusable store leaves it closed
//! (`closed_store`), and only asks whether others have its data.
//! Source: docs/design/storage.md#damaged-stores.
//! Invariant: a marker only asks for a check; whether the file is damaged is for that check to say.
//! A process that is merely killed leaves no marker.

use std::cell::Cell;

use redb::StorageBackend;
use shoal_protocol::id::Lsn;

use super::meta::MetaContent;
use super::open::{in_file, open_meta};
use super::rows::{file_name, file_number};
use super::{Disk, Doubt, META_FILE, OpenError, OpenOptions};
use crate::effect::{DiskSpace, Recovered, StoreFailure};
use crate::memtable::Memtable;
use crate::progress::RowsAt;

/// A panic that will abort the process, because redb is already unwinding.
#[derive(Debug, PartialEq, Eq)]
pub struct Abort {
    /// The rows file that the thread has used last, relative to the data directory.
    pub file: Option<String>,
}

/// Decides whether an error in opening a store is permanent. If so, returns
/// `StoreFailure::Unusable`, and leaves a marker so that a restart finds the damage again. An I/O
/// error may be temporary, and a store without a meta file may only be unmounted; both give `None`.
pub fn give_up(disk: &impl Disk, error: &OpenError) -> Option<StoreFailure> {
    let OpenError::Damaged { file, reason } = error else { return None };
    if !disk.exists(META_FILE).ok()? {
        return None;
    }
    if file_number(file).is_some() {
        // Without a marker, the next process finds the damage when it reads that page.
        let _ = disk.open(&marker(file)).and_then(|marker| Ok(marker.sync_data()?));
    }
    Some(StoreFailure::Unusable { file: file.clone(), reason: reason.clone() })
}

/// Reads the meta file of a store that has refused to open with `error`. The host creates its node
/// from the result, reports the failure at once, and performs no effect of the store.
///
/// # Errors
/// `error`, unless it shows damage and the meta file exists; or that of an unreadable meta file.
pub fn closed_store<D: Disk>(
    disk: &D,
    options: &OpenOptions,
    error: OpenError,
) -> Result<(Recovered, StoreFailure), OpenError> {
    let Some(failure) = give_up(disk, &error) else { return Err(error) };
    let meta = open_meta(disk, options.cache_bytes)?;
    let MetaContent { identity, leases, blobs, .. } = in_file(META_FILE, || meta.read())?;
    let recovered = Recovered {
        created: false,
        cluster: identity.cluster,
        leases,
        memtable: Memtable::default(),
        free_space: DiskSpace::Enough,
        // The rows cannot be read, so report the highest lsn that they may have. With a lower one,
        // the node would conclude that its directory was restored from an old copy.
        rows: RowsAt { replay_from: Lsn(leases.lsns_end.saturating_sub(1)), ..RowsAt::default() },
        blobs,
        damaged_records: 0,
    };
    Ok((recovered, failure))
}

/// Returns whether a panic of this thread would now be caught, and returned as an error of the
/// store.
#[must_use]
pub fn is_guarded() -> bool {
    HAS_PANICKED.get().is_some()
}

/// Counts a panic of this thread. Call it from the panic hook. After `Some`, create the file's
/// `marker` and exit.
#[must_use]
pub fn note_panic() -> Option<Abort> {
    let is_second = HAS_PANICKED.get()?;
    HAS_PANICKED.set(Some(true));
    is_second.then(|| Abort { file: LAST_FILE.get().map(file_name) })
}

/// Returns the name of the marker of a rows file.
#[must_use]
pub fn marker(file: &str) -> String {
    format!("{file}{MARKER_SUFFIX}")
}

/// Requests a check of all pages for each file that has a marker. Returns the markers.
pub(super) fn doubt_marked(disk: &impl Disk) -> Result<Vec<String>, OpenError> {
    let mut markers = disk.list().map_err(|error| OpenError::Disk(error.into()))?;
    markers.retain(|name| name.strip_suffix(MARKER_SUFFIX).and_then(file_number).is_some());
    for marker in &markers {
        let file = marker.trim_end_matches(MARKER_SUFFIX);
        tracing::warn!(
            file,
            "checking all pages of a file that may be damaged; this reads the whole file"
        );
        disk.doubts().raise(file, Doubt::Pages);
    }
    Ok(markers)
}

thread_local! {
    /// Whether the innermost call of `guarded` has had a panic; `None` outside of it.
    pub(super) static HAS_PANICKED: Cell<Option<bool>> = const { Cell::new(None) };
    /// The number of the rows file that this thread has used last.
    pub(super) static LAST_FILE: Cell<Option<u64>> = const { Cell::new(None) };
}

const MARKER_SUFFIX: &str = ".check";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::guarded;

    #[test]
    fn only_a_second_panic_within_one_call_of_redb_is_an_abort() {
        LAST_FILE.set(Some(0));
        let abort = Abort { file: Some("rows.redb".into()) };
        assert_eq!(guarded(|| Ok([note_panic(), note_panic()])), Ok([None, Some(abort)]));
        assert_eq!(guarded(|| Ok([guarded(|| Ok(note_panic()))?, note_panic()])), Ok([None, None]));
        assert_eq!([note_panic(), note_panic()], [None, None]);
    }
}
