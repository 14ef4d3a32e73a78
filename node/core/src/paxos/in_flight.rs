//! The requests to replicas that have no response yet, also those of rounds that have ended.
//!
//! Invariant: the requests in flight to one node are limited in number and bytes. A replica that is
//! slower than the majority is left out, and gets the states by handoff. A client with few open
//! requests can exceed the limit by a reserve.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::id::{NodeId, RequestId, Tenant};
use shoal_protocol::time::Instant;
use shoal_storage::invariants::{Violation, ensure};

use crate::admission::{PEER_REQUEST_BYTES, Shares};
use crate::quorum::PendingHandoff;

#[derive(Debug)]
pub(super) struct OpenVotes {
    open: BTreeMap<RequestId, OpenVote>,
    deadlines: BTreeSet<(Instant, RequestId)>,
    /// The weight of the open requests to each node.
    loads: BTreeMap<NodeId, Shares>,
    last_id: u64,
}

/// The requests of one client to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct VoterShare {
    pub(super) to: NodeId,
    pub(super) tenant: Tenant,
}

#[derive(Debug)]
pub(super) struct OpenVote {
    pub(super) to: NodeId,
    pub(super) place: Place,
    /// What to note for handoff if the replica does not accept. It is known once a majority has.
    pub(super) handoff: Option<PendingHandoff>,
    tenant: Tenant,
    weight: usize,
    deadline: Instant,
}

impl OpenVotes {
    pub(super) const fn new(first_id: u64) -> Self {
        Self {
            open: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            loads: BTreeMap::new(),
            last_id: first_id,
        }
    }

    /// Notes a client's request of `bytes` to a node, and returns its id and deadline; `None` if
    /// too many to this node are open.
    pub(super) fn begin(
        &mut self,
        now: Instant,
        voter: VoterShare,
        place: &Place,
        bytes: usize,
    ) -> Option<(RequestId, Instant)> {
        let VoterShare { to, tenant } = voter;
        let weight = PEER_REQUEST_BYTES + bytes;
        let deadline = now + RESPONSE_TIMEOUT;
        let load = self.loads.entry(to).or_default();
        if load.total() >= LOAD_MAX && !load.admits(LOAD_MAX, tenant, weight) {
            return None;
        }

        load.add(tenant, weight);
        self.last_id += 1;
        self.open.insert(
            RequestId(self.last_id),
            OpenVote { to, place: place.clone(), handoff: None, tenant, weight, deadline },
        );
        self.deadlines.insert((deadline, RequestId(self.last_id)));
        Some((RequestId(self.last_id), deadline))
    }

    /// Begins the timeout of a request again, and returns the request.
    pub(super) fn postpone(&mut self, now: Instant, request_id: RequestId) -> Option<&OpenVote> {
        let sent = self.open.get_mut(&request_id)?;
        self.deadlines.remove(&(sent.deadline, request_id));
        sent.deadline = now + RESPONSE_TIMEOUT;
        self.deadlines.insert((sent.deadline, request_id));
        Some(sent)
    }

    pub(super) fn end(&mut self, request_id: RequestId) -> Option<OpenVote> {
        let sent = self.open.remove(&request_id)?;
        self.deadlines.remove(&(sent.deadline, request_id));
        self.loads.entry(sent.to).and_modify(|load| load.remove(sent.tenant, sent.weight));
        Some(sent)
    }

    /// Holds a pending handoff back until the response to `request_id` shows whether it is needed.
    /// Returns it if that request is not in flight.
    pub(super) fn keep(
        &mut self,
        request_id: Option<RequestId>,
        handoff: PendingHandoff,
    ) -> Option<PendingHandoff> {
        let Some(sent) = request_id.and_then(|request_id| self.open.get_mut(&request_id)) else {
            return Some(handoff);
        };
        sent.handoff = Some(handoff);
        None
    }

    pub(super) fn in_flight_to(&self, node: NodeId) -> Vec<RequestId> {
        self.open
            .iter()
            .filter(|(_, sent)| sent.to == node)
            .map(|(request_id, _)| *request_id)
            .collect()
    }

    /// Returns a request that is at its deadline.
    pub(super) fn overdue(&self, now: Instant) -> Option<RequestId> {
        self.deadlines.first().filter(|(at, _)| *at <= now).map(|(_, request_id)| *request_id)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    pub(super) fn is_in_flight(&self, id: RequestId, to: NodeId) -> bool {
        self.open.get(&id).is_some_and(|vote| vote.to == to)
    }

    pub(super) fn check_invariants(&self) -> Result<(), Violation> {
        let mut loads = BTreeMap::<NodeId, Shares>::new();
        for OpenVote { to, tenant, weight, .. } in self.open.values() {
            loads.entry(*to).or_default().add(*tenant, *weight);
        }
        ensure(
            "the loads of voters add up",
            self.loads.iter().filter(|(_, load)| load.total() > 0).eq(&loads),
        )?;
        let deadlines = self.open.iter().map(|(request_id, vote)| (vote.deadline, *request_id));
        ensure("each vote has a timer", self.deadlines == deadlines.collect())
    }
}

/// Most weight of the open requests to one node, in bytes: more than the largest states of all
/// rounds have.
const LOAD_MAX: usize = 32 << 20;
/// How long a replica may take to vote. Guess: far longer than a sync on the slowest disk that is
/// still useful. A shorter time would discard the votes of slow replicas; a longer one keeps the
/// requests to a hung replica in memory.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use shoal_protocol::id::KeyspaceId;

    use super::*;
    use crate::paxos::invariants::tests::broken;

    #[test]
    fn the_open_votes_of_one_client_leave_capacity_for_those_of_another_one() {
        let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::new() };
        let mut votes = OpenVotes::new(0);
        let voter = |tenant| VoterShare { to: NodeId(1), tenant: Tenant::of(tenant) };
        let mut begin = |tenant, bytes| votes.begin(Instant(0), voter(tenant), &place, bytes);
        let open: Vec<_> = std::iter::from_fn(|| begin(1, 1 << 20)).take(100).collect();
        assert_eq!(open.len(), LOAD_MAX >> 20);
        assert!(begin(1, 100).is_none());
        let other = begin(2, 100).expect("the other client is admitted");

        for (request_id, _) in open.into_iter().chain([other]) {
            _ = votes.end(request_id);
        }
        assert_eq!(votes.loads[&NodeId(1)], Shares::default());
    }

    #[test]
    fn corrupt_votes_in_flight_are_reported() {
        assert_eq!(broken(|proposer| proposer.votes.loads.clear()), "the loads of voters add up");
        assert_eq!(
            broken(|proposer| proposer.votes.open.values_mut().next_back().unwrap().deadline =
                Instant(0)),
            "each vote has a timer"
        );
    }
}
