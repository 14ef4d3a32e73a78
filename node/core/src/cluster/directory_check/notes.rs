//! The durable notes: the processes that used this data directory, and the last process of each
//! store of other nodes.
//!
//! Shape of the blob: a version byte, the processes that used the directory, the last noted process
//! of each store, sorted by store, and the positions of `acked`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::codec;
use shoal_protocol::id::{Actor, Lsn};
use shoal_protocol::member::EARLIER_MAX;
use shoal_protocol::peer::{EarlierProcess, PeerResponse};
use shoal_protocol::sorted::SortedMap;

use super::acked::Acked;
use crate::rules::Rule;

#[derive(Debug, Default)]
pub(super) struct WitnessNotes {
    /// The processes that used this data directory before this one, the latest last. Each has the
    /// position at which its writes end. A single position would not do: a process that wrote
    /// before it was confirmed could move it past the writes that the copy lacks.
    pub(super) earlier: Vec<EarlierProcess>,
    boot_nonce: u64,
    /// The boot nonce of the last process of each store.
    seen: SortedMap<Actor, u64>,
    pub(super) acked: Acked,
    /// Whether a process was noted since the last write began.
    pub(super) is_behind: bool,
}

/// The notes cannot be read, because they are damaged or a newer version wrote them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot read the record of the directory check: {reason}")]
pub struct NotesError {
    reason: String,
}

#[derive(Default, Serialize, Deserialize)]
struct StoredNotes {
    earlier: Vec<EarlierProcess>,
    last: Option<u64>,
    seen: Vec<(Actor, u64)>,
    acked: Acked,
}

impl WitnessNotes {
    /// Decodes the blob that a store has kept (`None`: there is none yet), and lists this process
    /// in it.
    pub(super) fn open(
        stored: Option<&[u8]>,
        boot_nonce: u64,
        held: Lsn,
    ) -> Result<Self, NotesError> {
        let damaged = |reason: String| NotesError { reason };
        let StoredNotes { mut earlier, last, seen, acked } = match stored.map(<[u8]>::split_first) {
            None => StoredNotes::default(),
            Some(None) => return Err(damaged("empty".into())),
            Some(Some((&VERSION, body))) => {
                codec::decode(body).map_err(|error| damaged(error.to_string()))?
            }
            Some(Some((version, _))) => {
                return Err(damaged(format!(
                    "unsupported version {version}; this build reads {VERSION}"
                )));
            }
        };

        // The process that wrote the blob is now an earlier one, and ends where the log ends.
        earlier.extend(last.map(|boot_nonce| EarlierProcess { boot_nonce, held }));
        earlier.drain(..earlier.len().saturating_sub(EARLIER_MAX));
        let seen = seen.into_iter().collect();
        let acked = if Rule::PositionsAreStored.is_broken() { Acked::default() } else { acked };
        Ok(Self { earlier, boot_nonce, seen, acked, is_behind: true })
    }

    pub(super) fn bytes(&self) -> Bytes {
        let mut bytes = vec![VERSION];
        let seen = self.seen.iter().map(|(store, process)| (*store, *process)).collect();
        let stored = StoredNotes {
            earlier: self.earlier.clone(),
            last: Some(self.boot_nonce),
            seen,
            acked: self.acked.clone(),
        };
        bytes.extend_from_slice(&codec::encode(&stored));
        bytes.into()
    }

    /// Notes the process that claims a store, if its directory lists the process that was noted
    /// before. Otherwise the old note stays, and the response with it is the objection. Returns
    /// `None` if the table is full.
    pub(super) fn note(
        &mut self,
        store: Actor,
        boot_nonce: u64,
        earlier: &[EarlierProcess],
    ) -> Option<()> {
        let continues = match self.seen.get(&store) {
            Some(noted) => earlier.iter().any(|process| process.boot_nonce == *noted),
            None if self.seen.len() >= SEEN_COUNT_MAX => return None,
            None => true,
        };
        if continues {
            self.seen.insert(store, boot_nonce);
            self.is_behind = true;
        }
        Some(())
    }

    /// Notes an earlier process, unless the store has a note already.
    pub(super) fn keep(&mut self, store: Actor, boot_nonce: u64) {
        self.seen.or_insert_with(store, || {
            self.is_behind = true;
            boot_nonce
        });
    }

    /// Returns the response to a claim: the process that is noted for the store.
    pub(super) fn seen(&self, store: Actor) -> PeerResponse {
        PeerResponse::Process { boot_nonce: self.seen.get(&store).copied() }
    }
}

/// Format version of the blob.
const VERSION: u8 = 4;
/// Most stores with notes, of all nodes and all times. It bounds the blob to about a megabyte.
pub(super) const SEEN_COUNT_MAX: usize = 65_536;

#[cfg(test)]
mod tests {
    use super::*;

    fn earlier(processes: &[u64]) -> Vec<EarlierProcess> {
        processes
            .iter()
            .map(|&boot_nonce| EarlierProcess { boot_nonce, held: Lsn(boot_nonce + 1) })
            .collect()
    }

    /// Processes 8 and 9 run on a directory that was restored from a time before process 7.
    #[test]
    fn a_noted_process_is_replaced_only_by_one_that_lists_it() {
        let mut notes = WitnessNotes::default();
        for (process, listed, noted) in [
            (7, vec![6], 7),
            (8, vec![6], 7),
            (9, vec![6, 8], 7),
            (10, vec![6, 7], 10),
            (7, vec![6], 10),
        ] {
            notes.note(Actor(1), process, &earlier(&listed)).unwrap();
            assert_eq!(notes.seen[&Actor(1)], noted);
            assert_eq!(std::mem::take(&mut notes.is_behind), process == noted);
        }
    }

    #[test]
    fn a_directory_lists_its_latest_processes_each_with_the_end_that_the_next_one_found() {
        let mut stored = None;
        for process in 0..300 {
            stored =
                Some(WitnessNotes::open(stored.as_deref(), process, Lsn(process)).unwrap().bytes());
        }
        let notes = WitnessNotes::open(stored.as_deref(), 300, Lsn(300)).unwrap();
        assert_eq!(notes.earlier, earlier(&Vec::from_iter(300 - EARLIER_MAX as u64..300)));
    }

    #[test]
    fn notes_survive_encoding_and_a_damaged_blob_is_refused() {
        let mut notes = WitnessNotes::default();
        notes.note(Actor(9), 7, &[]).unwrap();
        let bytes = notes.bytes();
        let again = WitnessNotes::open(Some(&bytes), 1, Lsn(0)).unwrap();
        assert_eq!(again.seen, notes.seen);
        assert!(WitnessNotes::open(None, 1, Lsn(0)).unwrap().seen.is_empty());
        for damaged in [&[][..], &[9], &bytes[..bytes.len() - 1], &[&bytes[..], &[0]].concat()] {
            WitnessNotes::open(Some(damaged), 1, Lsn(0)).unwrap_err();
        }
    }

    #[test]
    fn more_stores_than_the_limit_are_not_noted() {
        let mut notes = WitnessNotes::default();
        for n in 0..SEEN_COUNT_MAX as u64 {
            notes.note(Actor(n), 7, &[]).unwrap();
        }
        assert!(notes.note(Actor(u64::MAX), 7, &[]).is_none());
        // Stores that have notes already can still be claimed.
        notes.note(Actor(5), 8, &earlier(&[7])).unwrap();
    }
}
