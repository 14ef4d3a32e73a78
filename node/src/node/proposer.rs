//! Connects `crate::proposer` with coordinators and replicas, on this node and on others.

use shoal_protocol::conditional::Proposal;
use shoal_protocol::id::{Partition, PrincipalId};
use shoal_protocol::peer::{PeerCall, PeerRequest};
use shoal_protocol::time::{Instant, Now};

use super::calls::{CallId, Owner};
use super::work::{Turn, Work};
use super::{Asker, Effect, Node};
use crate::proposer::{ProposalRequest, ProposerEffect, ProposerInput, VoteQuestion};
use crate::replica::Question;
use crate::system::SystemInput;

impl Node {
    /// Passes an input to the proposer, and delivers everything that follows from it.
    pub(super) fn run_proposer(&mut self, now: Now, input: ProposerInput<Asker>, out: &mut Vec<Effect>) {
        let mut turn = self.begin_turn(now, out);
        self.notify_proposer(&mut turn, input);
        self.route(turn);
    }

    /// Passes an input to the proposer, and adds the effects to the turn's queue.
    pub(super) fn notify_proposer(&mut self, turn: &mut Turn<'_>, input: ProposerInput<Asker>) {
        let Some(view) = self.cluster.view(self.config.node, turn.now) else { return };
        let mut effects = Vec::new();
        self.clients.proposer.handle(view, input, &mut effects);
        turn.work.extend(effects.into_iter().map(Work::Proposer));
    }

    pub(super) fn route_proposer(&mut self, turn: &mut Turn<'_>, effect: ProposerEffect<Asker>) {
        match effect {
            ProposerEffect::Ask(question) => self.ask_for_vote(turn, question),
            ProposerEffect::Answer { to, response } => self.answer_asker(turn, to, response),
            ProposerEffect::MissedWrite(missed) => self.write_missed(turn, missed),
            ProposerEffect::Exchange { with } => self.notify_system(turn.now, SystemInput::Differs(with), turn.out),
        }
    }

    fn ask_for_vote(&mut self, turn: &mut Turn<'_>, question: VoteQuestion) {
        let VoteQuestion { to, ask, deadline, partition, principal, request } = question;
        let principal = Some(principal);
        if to == self.config.node {
            let from = Asker::Proposer { ask, principal };
            self.serve_partition(turn, Question { from, deadline, partition, principal, request });
        } else {
            let call = self.with_view(deadline.since(turn.now.instant), PeerRequest::Replica(request));
            let request = CallId { owner: Owner::Proposer, number: ask.0 }.into();
            turn.out.push(Effect::Call { to, request, call: PeerCall { principal, ..call } });
        }
    }
}

/// Returns the input for a coordinator's request.
pub(super) fn proposed(
    from: Asker,
    deadline: Instant,
    partition: Partition,
    proposal: Proposal,
) -> ProposerInput<Asker> {
    let principal = from.principal().unwrap_or(PrincipalId(0));
    ProposerInput::Proposed(ProposalRequest { from, deadline, partition, principal, proposal })
}
