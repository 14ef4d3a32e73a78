//! Remembers the last ack of each store of other nodes, to recognize an outdated copy of a data directory.
//!
//! A process that asks for the leases of a store must have every write that the store has ever acknowledged.
//! If it lacks one, its directory is an outdated copy. The list of processes in the directory does not show
//! this if the copy was made while the last process ran.
//! Shape: the position of each store's last ack in its change feed, by the incarnation of the node's home
//! store and the number of the cell. It is kept in memory only.
//! Invariant: a process is not compared with its own acks, because an ack that it sent after its claim can
//! arrive first.

use std::collections::BTreeMap;

use shoal_protocol::id::{Actor, Lsn};
use shoal_protocol::peer::{Applied, SyncedStores};

use super::Claim;

#[derive(Debug, Default)]
pub(crate) struct Acked {
    /// The process that sent the last ack, and the lsn in that ack.
    last: BTreeMap<(Actor, u8), (u64, Lsn)>,
}

impl Acked {
    /// Notes an ack of a process.
    pub(crate) fn note(&mut self, process: u64, applied: &Applied) {
        self.note_lsn((applied.store.incarnation, applied.cell), process, applied.lsn);
    }

    /// Notes the positions that a process has reported. They include the writes that it has coordinated itself, whose acks
    /// no other node gets.
    pub(super) fn note_synced(&mut self, synced: &SyncedStores) {
        for (cell, lsn) in (0..=u8::MAX).zip(&synced.held) {
            self.note_lsn((synced.incarnation, cell), synced.boot_nonce, *lsn);
        }
    }

    /// Moves the acks of `later` here.
    pub(super) fn take_over(&mut self, later: &mut Self) {
        for (store, (process, lsn)) in std::mem::take(&mut later.last) {
            self.note_lsn(store, process, lsn);
        }
    }

    fn note_lsn(&mut self, store: (Actor, u8), process: u64, lsn: Lsn) {
        if self.last.len() >= STORES_COUNT_MAX && !self.last.contains_key(&store) {
            self.last.clear();
        }
        let last = self.last.entry(store).or_insert((process, lsn));
        *last = if last.0 == process { (process, last.1.max(lsn)) } else { (process, lsn) };
    }

    /// Returns whether an earlier process has acknowledged a write that the claimant lacks.
    pub(super) fn is_beyond<T>(&self, claim: &Claim<T>) -> bool {
        (0..).zip(&claim.held).any(|(cell, held)| {
            let acks = claim.stores.iter().filter_map(|home| self.last.get(&(home.incarnation, cell)));
            acks.into_iter().any(|(process, lsn)| *process != claim.boot_nonce && lsn > held)
        })
    }
}

/// Most stores with a noted ack. Guess: four thousand nodes with sixteen stores each. Beyond that all notes
/// are dropped, and other nodes may still have theirs.
const STORES_COUNT_MAX: usize = 65_536;

#[cfg(test)]
mod tests {
    use shoal_protocol::id::{NodeId, RefillCount};
    use shoal_protocol::member::StoreLease;
    use shoal_protocol::peer::StoreGeneration;

    use super::*;

    const HOME: Actor = Actor(7);

    fn ack(cell: u8, lsn: u64) -> Applied {
        let store = StoreGeneration { generation: 0, incarnation: HOME, refill: RefillCount(0) };
        Applied { store, cell, lsn: Lsn(lsn), known: Vec::new() }
    }

    fn claim(process: u64, held: [u64; 2]) -> Claim<()> {
        Claim {
            tag: (),
            from: NodeId(1),
            stores: vec![StoreLease { incarnation: HOME, lease_end: 10 }],
            boot_nonce: process,
            earlier: vec![1],
            held: held.map(Lsn).into(),
        }
    }

    #[test]
    fn a_process_that_lacks_an_acknowledged_write_runs_on_an_outdated_copy() {
        let mut acked = Acked::default();
        [ack(0, 5), ack(1, 9), ack(1, 8)].iter().for_each(|ack| acked.note(1, ack));
        assert!(acked.is_beyond(&claim(2, [5, 8])), "its second store ends before that ack");
        assert!(!acked.is_beyond(&claim(2, [5, 9])), "it has all");
        assert!(!acked.is_beyond(&claim(1, [0, 0])), "its own acks may overtake its claim");
        // Process 2 continues the store, and the next claim can come from a copy made in its time.
        acked.note(2, &ack(0, 6));
        assert!(acked.is_beyond(&claim(3, [5, 9])));
    }
}
