//! Passes a read or write of a consistent keyspace to the key's proposer, and its response to the client.
//!
//! Shape: the proposer is the first replica that can be reached. If it is lost or silent, the next one is asked as well, and the
//! first response counts. The idempotency key of a write makes that safe.
//! Source: docs/design/conditional-writes.md#proposers.
//! Invariant: once a proposer may have applied a write, the response is its outcome or `unknown`.

use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::{ClientResponse, Get, Got};
use shoal_protocol::conditional::{Change, Proposal, order_proposers, proposer_patience};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::peer::{PeerResponse, Refusal, ReplicaRequest};
use shoal_protocol::sorted::SortedSet;
use shoal_protocol::time::Day;
use shoal_storage::rules::Rule;

use super::{ClusterView, OpContext, Scope, Step, VIEW_RETRY, validate};

#[derive(Debug)]
pub(crate) struct Proposing {
    proposal: Proposal,
    partition: Partition,
    /// The size of a majority.
    needed: u8,
    /// Replicas that were not asked yet, in the order in which they will be.
    candidates: Vec<NodeId>,
    waiting: SortedSet<NodeId>,
    /// Whether a proposer that will not respond may have applied the write.
    may_be_applied: bool,
    /// The refusal of a proposer, while the response of another one is awaited.
    refusal: Option<RequestError>,
    responded: bool,
}

impl Proposing {
    pub(crate) fn new(cluster: ClusterView<'_>, proposal: Proposal) -> Result<Self, RequestError> {
        let info = validate::keyspace(cluster, proposal.place.keyspace)?;
        if !info.spec.kind.has_versions() {
            let reason = format!(
                "keyspace `{}` is not consistent, so it has no versions, conditions or locks; use a \
                     keyspace created with `--consistent`",
                info.name
            );
            return Err(RequestError::BadRequest { reason });
        }
        let partition = validate::place(info, &proposal.place)?;
        if let Some(write) = &proposal.write {
            write.check()?;
            validate::time_known(cluster, info, || has_expiry(&write.change))?;
        }

        // The holders of the newest layout come first, in the order that clients use.
        let mut candidates = cluster.rings.owners(partition);
        let newest_count = cluster.rings.target().preference(partition).primaries.len();
        order_proposers(&proposal.place, &mut candidates[..newest_count]);
        cluster.prefer_first_region(partition, &mut candidates[..newest_count]);
        let has_memory = |node: &NodeId| !cluster.replaced.contains_key(node) || Rule::VotesNeedMemory.is_broken();
        candidates.retain(|node| cluster.alive.contains(node) && has_memory(node));
        candidates.sort_by_key(|node| (!proposal.is_failover || *node != cluster.me, cluster.suspects.contains(node)));

        let (majorities, _) = Scope::LOCAL.quorum(cluster, partition, None, |numbers| numbers.w)?;
        let (replied, needed) = majorities.reach(|node| candidates.contains(node));
        if replied < needed {
            return Err(RequestError::Unavailable { replied, needed, region: None });
        }

        let waiting = SortedSet::new();
        Ok(Self {
            proposal,
            partition,
            needed,
            candidates,
            waiting,
            may_be_applied: false,
            refusal: None,
            responded: false,
        })
    }

    /// Creates the read for an ordinary `Get`. Its response includes every context that a client can have.
    pub(crate) fn of_get(cluster: ClusterView<'_>, get: Get) -> Result<Self, RequestError> {
        validate::no_replies(get.r)?;
        Self::new(cluster, Proposal { place: get.place, write: None, is_failover: false })
    }

    /// Asks the next replica to propose.
    pub(crate) fn send_to_next(&mut self, cx: &mut OpContext<'_>) -> Step {
        if self.candidates.is_empty() {
            return if self.waiting.is_empty() { self.give_up() } else { Step::Pending };
        }

        let node = self.candidates.remove(0);
        self.waiting.insert(node);
        cx.send_request(node, ReplicaRequest::Propose(self.proposal.clone()));
        // This node's own proposer needs no time limit, because it cannot die alone.
        if node != cx.cluster.me {
            cx.wake_at(cx.cluster.now.instant + proposer_patience(cx.cluster.farthest(self.partition)));
        }
        Step::Pending
    }

    pub(crate) fn on_response(&mut self, cx: &mut OpContext<'_>, from: NodeId, response: PeerResponse) -> Step {
        self.waiting.remove(&from);
        if let PeerResponse::Decided(outcome) = response {
            return self.respond(Ok(ClientResponse::Decided(outcome)));
        }
        if let PeerResponse::Current { object } = &response
            && let Ok(context) = EncodedContext::seal_of(cx.cluster.context_keys, &self.proposal.place, object)
        {
            let got = Got { object: object.clone(), context, replies: self.needed, weak: false, horizon: Day::NONE };
            return self.respond(Ok(ClientResponse::Got(got)));
        }

        let PeerResponse::Refused(refusal) = response else { return self.lost(cx, from) };
        if refusal == Refusal::UnknownView {
            cx.exchange_metadata(from);
            self.candidates.insert(0, from);
            cx.wake_at(cx.cluster.now.instant + VIEW_RETRY);
            return Step::Pending;
        }

        // After a proposer's own refusal no other one is asked: two proposers of one key slow each other down. But one that cannot
        // reach a majority may be the only one that is cut off.
        if let Refusal::Request(error) = refusal {
            self.may_be_applied |= error.may_have_happened();
            if !matches!(error, RequestError::Unavailable { .. }) {
                self.candidates.clear();
            }
            self.refusal = Some(error);
        } else if refusal == Refusal::Full {
            self.refusal = Some(RequestError::DiskFull);
        }
        self.send_to_next(cx)
    }

    pub(crate) fn lost(&mut self, cx: &mut OpContext<'_>, node: NodeId) -> Step {
        self.waiting.remove(&node);
        self.may_be_applied = true;
        self.send_to_next(cx)
    }

    /// Ends the request without an outcome.
    pub(crate) fn give_up(&mut self) -> Step {
        let needed = self.needed;
        let error = if self.is_write() && (self.may_be_applied || !self.waiting.is_empty()) {
            RequestError::Unknown { acked: 0, needed }
        } else {
            self.refusal.take().unwrap_or(RequestError::Unavailable { replied: 0, needed, region: None })
        };
        self.respond(Err(error))
    }

    pub(crate) const fn is_write(&self) -> bool {
        self.proposal.write.is_some()
    }

    pub(crate) const fn is_finished(&self) -> bool {
        self.responded
    }

    fn respond(&mut self, result: Result<ClientResponse, RequestError>) -> Step {
        self.responded = true;
        Step::Respond(result)
    }
}

/// Returns whether a change names an expiry; `None` if it cannot get the keyspace's default either.
fn has_expiry(change: &Change) -> Option<bool> {
    let change = if let Change::Step(step) = change { step.action()?.change()? } else { change };
    let has_lifetime = change.can_expire() || matches!(change, Change::Add { .. });
    has_lifetime.then(|| change.value().is_some_and(|value| value.expires_at.is_some()))
}
