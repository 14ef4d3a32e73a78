//! Connects `crate::paxos` with coordinators and replicas, on this node and on others.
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
use crate::paxos::{ProposalRequest, ProposerEffect, ProposerInput, VoteQuestion};
use crate::replica::Question;

impl WorkerRun<'_> {
    /// Passes an input to the proposer, and adds the effects to the step's queue.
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
        let principal = Some(principal);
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
            proposal.write.is_some() && self.node.writers.may_only_remove(principal, self.write_space());
        ProposerInput::Proposed(ProposalRequest { from, deadline, partition, principal, may_only_remove, proposal })
    }
}

#[cfg(test)]
mod tests {
    mod sponsors;

    use shoal_protocol::address::Place;
    use shoal_protocol::client::{ClientRequest, ClientResponse, DataRequest};
    use shoal_protocol::conditional::{
        Change, Condition, ConditionalWrite, Outcome, Stamp, Ticket, VERSIONED_BYTES_MAX,
    };
    use shoal_protocol::error::RequestError;
    use shoal_protocol::id::KeyspaceId;
    use shoal_protocol::object::Value;
    use shoal_storage::{DiskSpace, StoreDone};

    use super::*;
    use crate::node::rig::{Rig, now};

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
}
