//! Connects `crate::proposer` with coordinators and replicas, on this node and on others.
//!
//! Invariant: only the worker with a key's cell proposes for the key, because two proposers of one node could use the same ballot.

use shoal_protocol::conditional::Proposal;
use shoal_protocol::id::{Partition, PrincipalId};
use shoal_protocol::peer::{PeerCall, PeerRequest};
use shoal_protocol::time::Instant;

use super::{WorkerRun, WorkerWork};
use crate::node::calls::{CallId, Owner};
use crate::node::work::{PassedWork, Turn, Work};
use crate::node::{Asker, Effect};
use crate::proposer::{ProposalRequest, ProposerEffect, ProposerInput, VoteQuestion};
use crate::replica::Question;

impl WorkerRun<'_> {
    /// Passes an input to the proposer, and adds the effects to the turn's queue.
    pub(in crate::node) fn run_proposer(&mut self, turn: &mut Turn<'_>, input: ProposerInput<Asker>) {
        let Some(view) = self.node.cluster.view(self.node.config.node, turn.now) else { return };
        let mut effects = Vec::new();
        self.state.proposer.handle(view, input, &mut effects);
        turn.work.extend(effects.into_iter().map(|effect| Work::Worker(self.id, WorkerWork::Proposer(effect))));
    }

    pub(super) fn route_proposer(&mut self, turn: &mut Turn<'_>, effect: ProposerEffect<Asker>) {
        match effect {
            ProposerEffect::Ask(question) => self.ask_for_vote(turn, question),
            ProposerEffect::Answer { to, response } => self.answer_asker(turn, to, response),
            ProposerEffect::MissedWrite(missed) => self.write_missed(turn, missed),
            ProposerEffect::Exchange { with } => turn.pass_now(PassedWork::Differs(with)),
        }
    }

    fn ask_for_vote(&mut self, turn: &mut Turn<'_>, question: VoteQuestion) {
        let VoteQuestion { to, ask, deadline, partition, principal, request } = question;
        if to == self.node.config.node {
            self.count_own_write(principal, &request);
            let from = Asker::Proposer { ask, principal };
            self.serve_partition(turn, Question { from, deadline, partition, principal, request });
        } else {
            let call = self.node.with_view(deadline.since(turn.now.instant), PeerRequest::Replica(request));
            let request = CallId { owner: Owner::Proposer, number: ask.0 }.into();
            turn.out.push(Effect::Call { to, request, call: PeerCall { principal, ..call } });
        }
    }

    /// Returns the input for a coordinator's request.
    pub(super) fn proposed(
        &self,
        from: Asker,
        deadline: Instant,
        partition: Partition,
        proposal: Proposal,
    ) -> ProposerInput<Asker> {
        let principal = from.principal().unwrap_or(PrincipalId(0));
        let may_only_remove =
            proposal.write.is_some() && self.state.writers.may_only_remove(principal, self.write_space());
        ProposerInput::Proposed(ProposalRequest { from, deadline, partition, principal, may_only_remove, proposal })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use shoal_protocol::address::Place;
    use shoal_protocol::causality::{ContextKey, ContextKeys};
    use shoal_protocol::client::{ClientRequest, ClientResponse, DataRequest};
    use shoal_protocol::conditional::{
        Ballot, Change, Condition, ConditionalWrite, Epoch, Outcome, Stamp, Standing, Ticket, VERSIONED_BYTES_MAX,
        Vote, VoteAsk, Voted,
    };
    use shoal_protocol::error::RequestError;
    use shoal_protocol::id::{Actor, Class, KeyspaceId, Lsn, NodeId, Partition, PrincipalId, RefillCount, ViewId};
    use shoal_protocol::layout::{Intent, Layout, NodeRole, StoreMark};
    use shoal_protocol::object::{DigestKey, Value, Versioned};
    use shoal_protocol::peer::{Applied, PeerResponse, ReplicaRequest, StoreGeneration};
    use shoal_protocol::time::{Calendar, Instant, Now, WallTime};

    use super::*;
    use crate::coordinator::ClusterView;
    use crate::node::rig::{Rig, now};
    use crate::proposer::{Proposer, ReceiptLimits};
    use crate::ring::Rings;
    use crate::storage::{DiskSpace, StoreDone};

    fn decide(rig: &mut Rig, keyspace: KeyspaceId, key: &'static str, change: Change) -> Result<Outcome, RequestError> {
        let ticket = Ticket { lane: 1, stamp: Stamp(Stamp::of(now().wall).0 + rig.appended_count) };
        let place = Place { keyspace, collection: "".into(), key: key.into() };
        let write = Some(Box::new(ConditionalWrite { change, fence: None, ticket }));
        let answer =
            rig.ask(ClientRequest::Data(DataRequest::Propose(Proposal { place, write, is_failover: false })))?;
        let ClientResponse::Decided(outcome) = answer else { panic!("{answer:?}") };
        Ok(outcome)
    }

    #[test]
    fn refused_writes_count_with_the_stored_value_and_a_stopped_writer_creates_no_row() {
        let mut rig = Rig::start(1);
        rig.is_storing = true;
        let core = rig.consistent_keyspace();
        let delete = |condition| Change::Delete { condition };

        let value = Value::json("1".repeat(VERSIONED_BYTES_MAX));
        decide(&mut rig, core, "long", Change::Put { value, condition: Condition::Always }).unwrap().unwrap();
        for _ in 0..260 {
            decide(&mut rig, core, "long", delete(Condition::Absent)).unwrap().unwrap_err();
        }

        rig.stored(0, StoreDone::Space(DiskSpace::Scarce));
        let appended_count = rig.appended_count;
        for change in
            [delete(Condition::Always), delete(Condition::Present), Change::Add { by: 1, least: None, most: None }]
        {
            assert_eq!(decide(&mut rig, core, "new", change), Err(RequestError::DiskFull));
        }
        assert_eq!(rig.appended_count, appended_count);
        decide(&mut rig, core, "long", delete(Condition::Always)).unwrap().unwrap();
    }

    /// Returns the answer of a replica that has promised a later epoch than that of its state. A read cannot rely on it.
    fn outdated_vote() -> PeerResponse {
        let state = Versioned { ballot: Ballot(Epoch(1).start().0 + 1), ..Versioned::default() };
        let standing = Standing { accepted: state.ballot, promised: Epoch(2) };
        let vote = Vote { is_granted: true, standing, object: Some(state.object().encode()) };
        let store =
            StoreGeneration { generation: 0, incarnation: Actor::incarnation(1), refill: RefillCount::default() };
        let applied = Applied { store, cell: 0, lsn: Lsn(1), known: Vec::new() };
        PeerResponse::Voted(Box::new(Voted { vote, applied }))
    }

    #[test]
    fn a_read_counts_for_its_client_except_for_the_votes_that_would_wait_for_a_pause() {
        let nodes = (1..=3).map(|n| (NodeId(n), NodeRole::active("z"))).collect();
        let stores = (1..=3).map(|n| (NodeId(n), StoreMark::first(Actor::incarnation(n)))).collect();
        let around = ClusterView {
            now: Now { instant: Instant(0), wall: WallTime(1_000_000) },
            clocks_differ: false,
            clock_dispute_ms: None,
            calendar: Calendar::default(),
            me: NodeId(1),
            rings: &Rings::new(&[Layout::new(Intent { nodes }, stores)], None).unwrap(),
            view: ViewId(0),
            alive: &(1..=3).map(NodeId).collect(),
            suspects: &BTreeSet::new(),
            far: &BTreeMap::new(),
            in_other_zones: &BTreeSet::new(),
            replaced: &BTreeMap::new(),
            keyspaces: &BTreeMap::new(),
            context_keys: &ContextKeys(vec![ContextKey { id: 1, key: [1; 32] }]),
            digest_key: &DigestKey([2; 32]),
        };
        let place = Place { keyspace: KeyspaceId(7), collection: "c".into(), key: "k".into() };
        let request = ProposalRequest {
            from: (),
            deadline: Instant(1_000_000),
            partition: Partition { class: Class { n: 3, r: 2, w: 2 }, index: 0 },
            principal: PrincipalId(5),
            may_only_remove: false,
            proposal: Proposal { place, write: None, is_failover: false },
        };

        let (mut proposer, mut effects) = (Proposer::new(0, ReceiptLimits::default(), [0; 32]), Vec::new());
        proposer.handle(around, ProposerInput::Proposed(request), &mut effects);

        let mut principals = Vec::new();
        while let Some(ProposerEffect::Ask(question)) = effects.pop() {
            principals.push(question.principal);
            if matches!(question.request, ReplicaRequest::Vote { ask: VoteAsk::Read { .. }, .. }) {
                let response = outdated_vote();
                proposer.handle(around, ProposerInput::Answered { ask: question.ask, response }, &mut effects);
            }
        }
        principals.dedup();
        assert_eq!(principals, [Some(PrincipalId(5)), None]);
    }
}
