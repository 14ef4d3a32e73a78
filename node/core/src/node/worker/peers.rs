//! A worker's share of the requests and responses of other nodes: those for data.

use std::time::Duration;

use shoal_protocol::id::{NodeId, PrincipalId, RequestId};
use shoal_protocol::peer::{Applied, PeerCall, PeerRequest, PeerResponse, ReplicaRequest};
use shoal_protocol::time::Instant;
use shoal_storage::hint_partition;

use super::WorkerRun;
use crate::admission::admits;
use crate::node::calls::{CallId, Owner, PeerAnswer};
use crate::node::work::{PassedWork, Turn};
use crate::node::{Asker, PeerTag};
use crate::paxos::ProposerInput;
use crate::replica::{Question, Replica};

impl WorkerRun<'_> {
    /// Handles a request of another node.
    pub(super) fn peer_call(&mut self, turn: &mut Turn<'_>, peer: PeerTag, call: PeerCall) {
        if !self.node.admits_call(turn, peer, &call, self.is_full_for(call.principal)) {
            return;
        }
        let (principal, asker) = (call.principal, peer.asker(&call));
        let PeerRequest::Replica(request) = call.request else { return turn.pass(PassedWork::PeerCall(peer, call)) };

        let now = turn.now.instant;
        let left = self.write_space();
        match principal.map(|of| self.node.writers.admit_replicated(now, of, &request, left)) {
            Some(Err(why)) => self.refuse(turn, asker, why),
            Some(Ok(())) | None => {
                self.serve(turn, asker, now + Duration::from_millis(u64::from(call.deadline_ms)), request);
            }
        }
    }

    /// Returns whether too many requests wait in the cells. A client with short queues can exceed the limit by a
    /// reserve.
    fn is_full_for(&self, principal: Option<PrincipalId>) -> bool {
        let count = self.cells.iter().map(Replica::waiting_count).sum::<usize>() + self.state.others.waiting_count;
        let count_max = self.node.config.limits.replica_requests_max;
        let own = |principal| self.cells.iter().map(|cell| cell.queued_count(principal)).sum();
        count >= count_max && !principal.is_some_and(|principal| admits(count_max, count, own(principal), 1))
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

    /// Passes a request to the proposer, or to the cell of its partition. Hints have partitions of their own.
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

    /// Passes another node's response to the coordinator or the proposer, if one of them has asked.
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

#[cfg(test)]
mod tests {
    use shoal_protocol::address::Place;
    use shoal_protocol::peer::Refusal;

    use super::*;
    use crate::node::rig::{Rig, config, place_in};

    #[test]
    fn the_waiting_reads_of_one_client_leave_room_for_those_of_another_one() {
        let mut config = config();
        config.limits.replica_requests_max = 4_000;
        let mut rig = Rig::with(config, 1);
        let place = place_in(rig.keyspace(), 0, 1);
        // The rig reads no rows, so each read waits.
        let mut read = |principal, key: u32| {
            let place = Place { key: key.to_string().into(), ..place.clone() };
            let get = PeerRequest::Replica(ReplicaRequest::Get { place, have: None, bytes_max: None });
            let call = PeerCall::new(Duration::from_secs(1), Some(rig.node.hello().view), get);
            rig.called(PeerCall { principal: Some(PrincipalId(principal)), ..call });
            std::mem::take(&mut rig.refusals)
        };
        assert!((0..4_000).all(|key| read(1, key).is_empty()));
        assert_eq!(read(1, 4_000), [Refusal::Overloaded]);
        assert_eq!(read(2, 4_000), []);
    }
}
