//! Proposals that arrive late: some steps of transactions during faults, and those that a script
//! holds back.
//!
//! Shape: the sender soon asks another proposer, so a late step is often a repeated one, too.

use shoal_protocol::conditional::Proposal;
use shoal_protocol::peer::{PeerRequest, ReplicaRequest};

use super::{Event, Parcel, World};

/// The proposals of one node that a script holds back.
#[derive(Debug)]
pub(super) struct HeldProposals {
    from: usize,
    is_held: fn(&Proposal) -> bool,
    parcels: Vec<Parcel>,
}

impl World {
    /// Sends the proposals that were held so far, and holds back those of a node that match from
    /// now on.
    pub(in crate::cluster) fn hold_proposals(
        &mut self,
        from: usize,
        is_held: fn(&Proposal) -> bool,
    ) {
        let earlier =
            self.network.held.replace(HeldProposals { from, is_held, parcels: Vec::new() });
        for parcel in earlier.into_iter().flat_map(|held| held.parcels) {
            self.propagate(&parcel, 1);
        }
    }

    /// Takes a request that is to be late. Otherwise returns it.
    pub(super) fn unless_late(&mut self, parcel: Parcel, request: &PeerRequest) -> Option<Parcel> {
        let PeerRequest::Replica(ReplicaRequest::Propose(proposal)) = request else {
            return Some(parcel);
        };
        if let Some(held) = &mut self.network.held
            && held.from == parcel.from
            && (held.is_held)(proposal)
        {
            held.parcels.push(parcel);
        } else if !self.calm && proposal.step().is_some() && self.dice.percent(LATE_PERCENT) {
            self.count("late steps");
            let delay = self.dice.pick(&DELAYS_MS);
            let at = self.now + self.dice.millis(delay);
            self.agenda.plan(at, Event::Peer(Box::new(parcel)));
        } else {
            return Some(parcel);
        }
        None
    }
}

const LATE_PERCENT: u32 = 6;
/// Behind a few other steps, just behind the repetition at the next proposer, or behind the whole
/// transaction.
const DELAYS_MS: [(u64, u64); 3] = [(1, 50), (200, 250), (250, 2_000)];
