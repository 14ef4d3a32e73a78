//! The requests of repair that have no response yet, each with its purpose and its deadline.

use std::collections::BTreeSet;

use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::PeerScan;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;
use shoal_storage::RowKey;

use super::CALL_MAX;
use super::anti_entropy::step::{ExchangeSide, Tag};

/// Requests without a response yet.
#[derive(Debug, Default)]
pub(super) struct RepairCalls {
    open: SortedMap<RequestId, RepairCall>,
    by_deadline: BTreeSet<(Instant, RequestId)>,
    next: u64,
}

#[derive(Debug)]
pub(super) struct RepairCall {
    pub(super) to: NodeId,
    pub(super) began: Instant,
    pub(super) deadline: Instant,
    pub(super) purpose: CallPurpose,
}

#[derive(Debug)]
pub(super) enum CallPurpose {
    /// A request of an exchange, to one of its two sides.
    Exchange { with: ExchangeId, side: ExchangeSide, tag: Tag },
    /// A page that is being written to the rows.
    Ingest { with: ExchangeId, tag: Tag },
    /// Another replica's object for a damaged row.
    Fetch(RowKey),
    /// Another replica's keys in a range that is in quarantine.
    List(Box<PeerScan>),
    /// The restored object, which is being written in place of a damaged row.
    Heal(RowKey),
    /// The sizes of a node's partitions, for the progress.
    Sizes,
}

impl CallPurpose {
    /// Returns whether the other side flushes its memtables before it responds.
    pub(super) const fn waits_for_flush(&self) -> bool {
        matches!(self, Self::Exchange { tag: Tag::Roots, .. })
    }
}

/// Names an exchange. Because of the number, responses to an earlier exchange with the same peer
/// are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ExchangeId {
    pub(super) peer: NodeId,
    pub(super) number: u64,
}

impl RepairCalls {
    pub(super) fn iter(&self) -> impl Iterator<Item = &RepairCall> {
        self.open.values()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(at, _)| *at)
    }

    /// Returns the number of selected peers that have owed their roots for `CALL_MAX` or more,
    /// while this node's own roots are ready.
    pub(super) fn long_waits_count(
        &self,
        now: Instant,
        is_meant: impl Fn(NodeId) -> bool,
    ) -> usize {
        let mut waits: SortedMap<NodeId, bool> = SortedMap::new();
        for call in self.open.values() {
            if let CallPurpose::Exchange { with, side, tag: Tag::Roots } = call.purpose
                && is_meant(with.peer)
            {
                *waits.or_insert_with(with.peer, || true) &=
                    side == ExchangeSide::There && now.since(call.began) >= CALL_MAX;
            }
        }
        waits.into_values().filter(|is_long| *is_long).count()
    }

    pub(super) const fn fresh_id(&mut self) -> RequestId {
        self.next += 1;
        RequestId(self.next)
    }

    pub(super) fn begin(&mut self, call: RepairCall) -> RequestId {
        let id = self.fresh_id();
        self.by_deadline.insert((call.deadline, id));
        self.open.insert(id, call);
        id
    }

    pub(super) fn finish(&mut self, id: RequestId) -> Option<RepairCall> {
        let call = self.open.remove(&id)?;
        self.by_deadline.remove(&(call.deadline, id));
        Some(call)
    }

    /// Lets a call last at least until `until`.
    pub(super) fn postpone(&mut self, id: RequestId, until: Instant) {
        if let Some(call) = self.open.get_mut(&id).filter(|call| call.deadline < until) {
            self.by_deadline.remove(&(call.deadline, id));
            self.by_deadline.insert((until, id));
            call.deadline = until;
        }
    }

    /// Removes and returns one call whose deadline has passed.
    pub(super) fn expired(&mut self, now: Instant) -> Option<RepairCall> {
        let (_, id) = *self.by_deadline.first().filter(|(at, _)| *at <= now)?;
        self.finish(id)
    }

    /// Removes and returns the selected calls. Later responses to them are ignored.
    pub(super) fn take(&mut self, which: impl Fn(&RepairCall) -> bool) -> Vec<RepairCall> {
        let ids: Vec<RequestId> =
            self.open.iter().filter(|(_, call)| which(call)).map(|(id, _)| *id).collect();
        ids.into_iter().filter_map(|id| self.finish(id)).collect()
    }
}
