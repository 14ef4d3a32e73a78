//! A worker's share of the requests and answers of other nodes: those for data.

use std::time::Duration;

use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::{Applied, PeerCall, PeerRequest, PeerResponse, ReplicaRequest};
use shoal_protocol::time::Instant;

use super::WorkerRun;
use crate::node::calls::{CallId, Owner, PeerAnswer};
use crate::node::work::{PassedWork, Turn};
use crate::node::{Asker, PeerTag};
use crate::proposer::ProposerInput;
use crate::replica::{Question, Replica};
use crate::storage::hint_partition;

impl WorkerRun<'_> {
    /// Handles a request of another node.
    pub(super) fn peer_call(&mut self, turn: &mut Turn<'_>, peer: PeerTag, call: PeerCall) {
        let waiting_count =
            self.cells.iter().map(Replica::waiting_count).sum::<usize>() + self.state.others.waiting_count;
        if !self.node.admits_call(turn, peer, &call, waiting_count) {
            return;
        }
        let (principal, asker) = (call.principal, peer.asker(&call));
        let PeerRequest::Replica(request) = call.request else { return turn.pass(PassedWork::PeerCall(peer, call)) };

        let now = turn.now.instant;
        let left = self.write_space();
        match principal.map(|of| self.state.writers.admit_replicated(now, of, &request, left)) {
            Some(Err(why)) => self.refuse(turn, asker, why),
            Some(Ok(())) | None => {
                self.serve(turn, asker, now + Duration::from_millis(u64::from(call.deadline_ms)), request);
            }
        }
    }

    /// Serves a request for data. Hints need the whole node, and so does a request for another worker's cell, whose keyspace
    /// was unknown when it arrived.
    pub(super) fn serve(&mut self, turn: &mut Turn<'_>, from: Asker, deadline: Instant, request: ReplicaRequest) {
        match self.node.partition_of(&request) {
            Err(why) => self.refuse(turn, from, why),
            Ok(partition)
                if self.node.worker_of(partition) == self.id && !matches!(request, ReplicaRequest::Hold { .. }) =>
            {
                self.serve_question(turn, Question { from, deadline, partition, principal: from.principal(), request });
            }
            Ok(_) => turn.pass(PassedWork::Serve { from, deadline, request }),
        }
    }

    /// Passes a question to the proposer, or to the cell of its partition. Hints have partitions of their own.
    pub(in crate::node) fn serve_question(&mut self, turn: &mut Turn<'_>, question: Question<Asker>) {
        let Question { from, deadline, partition, .. } = question;
        if let ReplicaRequest::Propose(proposal) = question.request {
            self.run_proposer(turn, self.proposed(from, deadline, partition, proposal));
        } else if matches!(question.request, ReplicaRequest::Hold { .. } | ReplicaRequest::Held { .. }) {
            self.ask_cell(turn, Question { partition: hint_partition(partition), ..question });
        } else {
            self.serve_partition(turn, question);
        }
    }

    /// Passes a request for data to its cell, if the keyspace exists and this node may serve the partition.
    pub(super) fn serve_partition(&mut self, turn: &mut Turn<'_>, question: Question<Asker>) {
        match self.node.check_holder(&question) {
            Ok(()) => self.ask_cell(turn, question),
            Err(why) => self.refuse(turn, question.from, why),
        }
    }

    /// Passes another node's answer to the coordinator or the proposer, if one of them has asked.
    pub(super) fn peer_answered(&mut self, turn: &mut Turn<'_>, answer: PeerAnswer) {
        let PeerAnswer { from, request, response } = answer;
        match CallId::read(request) {
            Some(CallId { owner: Owner::Coordinator, .. }) => {
                if let PeerResponse::Applied(applied) | PeerResponse::Minted { applied, .. } = &response {
                    self.note_ack(from, applied);
                }
                self.answer_asker(turn, Asker::Coordinator { ask: request, principal: None }, response);
            }
            Some(CallId { owner: Owner::Proposer, number }) => {
                if let PeerResponse::Voted(voted) = &response {
                    self.note_ack(from, &voted.applied);
                }
                self.run_proposer(turn, ProposerInput::Answered { ask: RequestId(number), response });
            }
            Some(id) => turn.pass(PassedWork::PeerAnswer(id, PeerAnswer { from, request, response })),
            None => {}
        }
    }

    fn note_ack(&mut self, from: NodeId, applied: &Applied) {
        if let Some(process) = self.node.cluster.peers.linked.get(&from) {
            self.state.acked.note(*process, applied);
        }
    }
}
