//! Remembers how far each other node has acknowledged writes, to recognize an old copy of its data
//! directory.
//!
//! The list of processes does not expose a copy that was made while the last process was still
//! running: the copy lists that process, too. But such a copy ends earlier than the log that the
//! process went on to write. So a witness remembers the highest *position* (log sequence number)
//! that it has seen from each store and process, and compares it with the end that a claim reports.
//!
//! Invariant: the positions of a process stay until a later process has shown that it has them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shoal_protocol::id::{Actor, Lsn};
use shoal_protocol::peer::{Applied, SyncedStore};

use super::Claim;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Acked {
    last: BTreeMap<Sender, Lsn>,
    /// Whether a position has advanced since they were last stored.
    #[serde(skip)]
    pub(super) has_advanced: bool,
}

/// A store in the time of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Sender {
    store: Actor,
    process: u64,
}

impl Sender {
    /// Returns the position up to which the claimant's directory has the writes of this store and
    /// process; `None` if the claim does not list them.
    fn end_in<T>(&self, claim: &Claim<T>) -> Option<Lsn> {
        if claim.store != Some(self.store) {
            return None;
        }
        let process = claim.earlier.iter().find(|process| process.boot_nonce == self.process)?;
        Some(process.held)
    }
}

impl Acked {
    /// Notes an ack of a process.
    pub(super) fn note(&mut self, process: u64, applied: &Applied) {
        self.note_lsn(Sender { store: applied.store.incarnation, process }, applied.lsn);
    }

    /// Notes the position that a process has reported. It includes the writes that the process has
    /// coordinated itself, whose acks no other node gets.
    pub(super) fn note_synced(&mut self, synced: &SyncedStore) {
        self.note_lsn(
            Sender { store: synced.incarnation, process: synced.boot_nonce },
            synced.held,
        );
    }

    fn note_lsn(&mut self, sender: Sender, lsn: Lsn) {
        if self.last.len() >= STORES_COUNT_MAX && !self.last.contains_key(&sender) {
            self.last.clear();
        }
        let last = self.last.entry(sender).or_default();
        self.has_advanced |= lsn > *last;
        *last = lsn.max(*last);
    }

    /// Returns whether an earlier process has acknowledged a write that the claimant lacks.
    pub(super) fn is_beyond<T>(&self, claim: &Claim<T>) -> bool {
        self.last.iter().any(|(sender, lsn)| sender.end_in(claim).is_some_and(|end| *lsn > end))
    }

    /// Drops the positions of the claimant's earlier processes. The note on its store now exposes
    /// a copy from their time.
    pub(super) fn forget_earlier<T>(&mut self, claim: &Claim<T>) {
        self.last.retain(|sender, _| sender.end_in(claim).is_none());
    }
}

/// Most stores with a noted ack. Far more than a cluster has. Beyond that
/// all notes are dropped, and other nodes may still have theirs.
const STORES_COUNT_MAX: usize = 65_536;

#[cfg(test)]
mod tests {
    use shoal_protocol::id::{NodeId, RefillCount};
    use shoal_protocol::peer::{EarlierProcess, StoreGeneration};

    use super::*;

    const STORE: Actor = Actor(7);

    fn ack(lsn: u64) -> Applied {
        let store = StoreGeneration { generation: 0, incarnation: STORE, refill: RefillCount(0) };
        Applied { store, lsn: Lsn(lsn), known: Vec::new() }
    }

    fn claim(process: u64, held: u64) -> Claim<()> {
        Claim {
            tag: (),
            from: NodeId(1),
            store: Some(STORE),
            boot_nonce: process,
            earlier: (1..process)
                .map(|boot_nonce| EarlierProcess { boot_nonce, held: Lsn(held) })
                .collect(),
        }
    }

    #[test]
    fn a_process_that_lacks_an_acknowledged_write_runs_on_an_outdated_copy() {
        let mut acked = Acked::default();
        for ack in &[ack(9), ack(8)] {
            acked.note(1, ack);
        }
        assert!(acked.is_beyond(&claim(2, 8)), "its store ends before that ack");
        assert!(!acked.is_beyond(&claim(2, 9)), "it has all");
        assert!(!acked.is_beyond(&claim(1, 0)), "its own acks may overtake its claim");
        // Process 2 continues the store, and the next claim can come from a copy made in its time.
        acked.note(2, &ack(10));
        assert!(acked.is_beyond(&claim(3, 9)));
    }

    #[test]
    fn the_writes_of_an_unconfirmed_process_hide_no_gap_before_it() {
        let mut acked = Acked::default();
        acked.note(1, &ack(9));
        acked.note(2, &ack(500));
        let verdicts = [8, 9].map(|end| {
            let mut claim = claim(3, 500);
            claim.earlier[0].held = Lsn(end);
            acked.is_beyond(&claim)
        });
        assert_eq!(verdicts, [true, false]);
    }

    #[test]
    fn a_copy_that_reports_its_position_before_its_claim_is_recognized() {
        let mut acked = Acked::default();
        acked.note(1, &ack(9));
        acked.note_synced(&SyncedStore { boot_nonce: 2, incarnation: STORE, held: Lsn(5) });
        assert!(acked.is_beyond(&claim(2, 5)));
    }
}
