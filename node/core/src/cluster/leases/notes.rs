//! The durable notes: the processes that used this data directory, and the last lease of each store of other nodes.
//!
//! Shape of the blob: a version byte, the processes that used the directory, the last noted lease of each
//! store with its process, sorted by store, and the positions of `acked`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::codec;
use shoal_protocol::id::Actor;
use shoal_protocol::member::{EARLIER_MAX, StoreLease};
use shoal_protocol::peer::{LeaseSeen, PeerResponse};
use shoal_protocol::sorted::SortedMap;
use shoal_storage::rules::Rule;

use super::acked::Acked;

#[derive(Debug, Default)]
pub(super) struct LeaseNotes {
    /// The processes that used this data directory, this one last.
    pub(super) processes: Vec<u64>,
    seen: SortedMap<Actor, LeaseSeen>,
    pub(super) acked: Acked,
    /// Whether a lease was noted since the last write began.
    pub(super) is_behind: bool,
}

/// The noted leases cannot be read, because they are damaged or a newer version wrote them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("leases seen: {reason}")]
pub struct LeasesError {
    reason: String,
}

#[derive(Default, Serialize, Deserialize)]
struct StoredNotes {
    processes: Vec<u64>,
    seen: Vec<LeaseSeen>,
    acked: Acked,
}

impl LeaseNotes {
    /// Decodes the blob that a store has kept (`None`: there is none yet), and lists this process in it.
    pub(super) fn open(stored: Option<&[u8]>, boot_nonce: u64) -> Result<Self, LeasesError> {
        let damaged = |reason: String| LeasesError { reason };
        let StoredNotes { mut processes, seen, acked } = match stored.map(<[u8]>::split_first) {
            None => StoredNotes::default(),
            Some(None) => return Err(damaged("empty".into())),
            Some(Some((&VERSION, body))) => codec::decode(body).map_err(|error| damaged(error.to_string()))?,
            Some(Some((version, _))) => {
                return Err(damaged(format!("version {version}; this build knows {VERSION}")));
            }
        };
        processes.push(boot_nonce);
        processes.drain(..processes.len().saturating_sub(1 + EARLIER_MAX));
        let seen = seen.into_iter().map(|seen| (seen.store.incarnation, seen)).collect();
        let acked = if Rule::PositionsAreStored.is_broken() { Acked::default() } else { acked };
        Ok(Self { processes, seen, acked, is_behind: true })
    }

    pub(super) fn bytes(&self) -> Bytes {
        let mut bytes = vec![VERSION];
        let seen = self.seen.values().copied().collect();
        let stored = StoredNotes { processes: self.processes.clone(), seen, acked: self.acked.clone() };
        bytes.extend_from_slice(&codec::encode(&stored));
        bytes.into()
    }

    /// Notes leases of a process that used its directory after the processes in `earlier`. Returns `None` if
    /// there is no capacity.
    pub(super) fn note(&mut self, stores: &[StoreLease], boot_nonce: u64, earlier: &[u64]) -> Option<()> {
        let new = stores.iter().filter(|store| !self.seen.contains_key(&store.incarnation)).count();
        if self.seen.len() + new > SEEN_COUNT_MAX {
            return None;
        }
        for &store in stores {
            let goes_on = |seen: &LeaseSeen| {
                let is_known = seen.boot_nonce == boot_nonce || earlier.contains(&seen.boot_nonce);
                is_known && seen.store.lease_end < store.lease_end
            };
            if self.seen.get(&store.incarnation).is_none_or(goes_on) {
                self.seen.insert(store.incarnation, LeaseSeen { store, boot_nonce });
                self.is_behind = true;
            }
        }
        Some(())
    }

    /// Notes leases under an earlier process, unless the stores have notes already.
    pub(super) fn keep(&mut self, stores: &[StoreLease], boot_nonce: u64) {
        for &store in stores {
            self.seen.or_insert_with(store.incarnation, || {
                self.is_behind = true;
                LeaseSeen { store, boot_nonce }
            });
        }
    }

    pub(super) fn seen(&self, stores: &[Actor]) -> PeerResponse {
        PeerResponse::Leases { seen: stores.iter().filter_map(|store| self.seen.get(store)).copied().collect() }
    }
}

/// Format version of the blob.
const VERSION: u8 = 3;
/// Most stores with notes, of all nodes and all times. Guess: more than a thousand nodes with sixteen stores
/// that were replaced four times.
pub(super) const SEEN_COUNT_MAX: usize = 65_536;

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(incarnation: u64, lease_end: u64) -> StoreLease {
        StoreLease { incarnation: Actor(incarnation), lease_end }
    }

    fn seen(leases: &LeaseNotes, incarnation: u64) -> LeaseSeen {
        leases.seen[&Actor(incarnation)]
    }

    #[test]
    fn the_furthest_lease_is_kept_and_of_equals_the_first() {
        let mut leases = LeaseNotes::default();
        leases.note(&[lease(1, 100), lease(2, 50)], 7, &[]).unwrap();
        assert!(std::mem::take(&mut leases.is_behind));
        leases.note(&[lease(1, 100), lease(2, 40)], 8, &[7]).unwrap();
        assert!(!leases.is_behind, "nothing new");
        assert_eq!(seen(&leases, 1), LeaseSeen { store: lease(1, 100), boot_nonce: 7 });
        assert_eq!(seen(&leases, 2), LeaseSeen { store: lease(2, 50), boot_nonce: 7 });
        leases.note(&[lease(1, 200)], 8, &[7]).unwrap();
        assert_eq!(seen(&leases, 1), LeaseSeen { store: lease(1, 200), boot_nonce: 8 });
        assert!(leases.is_behind);
    }

    /// The directory was restored from a time before process 7. Several starts have since raised its lease
    /// end above the noted one.
    #[test]
    fn a_directory_that_does_not_list_a_process_never_replaces_its_lease() {
        let mut leases = LeaseNotes::default();
        leases.note(&[lease(1, 100)], 7, &[6]).unwrap();
        for (end, process, earlier) in [(200, 8, &[6][..]), (300, 9, &[6, 8])] {
            leases.note(&[lease(1, end)], process, earlier).unwrap();
            assert_eq!(seen(&leases, 1), LeaseSeen { store: lease(1, 100), boot_nonce: 7 });
        }
    }

    #[test]
    fn a_directory_lists_the_processes_that_used_it_the_latest_last() {
        let mut stored = None;
        for process in 0..300 {
            stored = Some(LeaseNotes::open(stored.as_deref(), process).unwrap().bytes());
        }
        let leases = LeaseNotes::open(stored.as_deref(), 300).unwrap();
        assert_eq!(leases.processes, (300 - EARLIER_MAX as u64..=300).collect::<Vec<_>>());
    }

    #[test]
    fn notes_survive_encoding_and_a_damaged_blob_is_refused() {
        let mut leases = LeaseNotes::default();
        leases.note(&[lease(9, 100), lease(2, 50)], 7, &[]).unwrap();
        let bytes = leases.bytes();
        let again = LeaseNotes::open(Some(&bytes), 1).unwrap();
        assert_eq!(again.seen, leases.seen);
        assert!(LeaseNotes::open(None, 1).unwrap().seen.is_empty());
        for damaged in [&[][..], &[9], &bytes[..bytes.len() - 1], &[&bytes[..], &[0]].concat()] {
            LeaseNotes::open(Some(damaged), 1).unwrap_err();
        }
    }

    #[test]
    fn more_stores_than_the_limit_are_not_noted() {
        let mut leases = LeaseNotes::default();
        for n in 0..SEEN_COUNT_MAX as u64 {
            leases.note(&[lease(n, 1)], 7, &[]).unwrap();
        }
        assert!(leases.note(&[lease(u64::MAX, 1)], 7, &[]).is_none());
        // Stores that have notes already can still extend their leases.
        leases.note(&[lease(5, 2)], 7, &[]).unwrap();
    }
}
