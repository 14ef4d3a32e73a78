//! Connects `cluster::slow_nodes` with the other nodes, the disk and gossip.
//!
//! Source: docs/design/conditional-writes.md#slow-nodes.

use std::time::Duration;

use rand_core::Rng;
use shoal_protocol::id::NodeId;
use shoal_protocol::member::MemberCondition;
use shoal_protocol::peer::{NodeRequest, PeerRequest, PeerResponse};
use shoal_protocol::time::{Instant, Now};

use crate::cluster::slow_nodes::{PERIOD_MAX, TimingRequest};
use crate::node::peers::calls::{CallId, Owner, ReceivedResponse};
use crate::node::{Effect, Node};

impl Node {
    /// Begins the next measurement, if it is due.
    pub(crate) fn time_neighbors(&mut self, now: Now, out: &mut Vec<Effect>) {
        if now.instant < self.slow_nodes.next_deadline() {
            return;
        }
        let neighbors = self.neighbors();
        let random = neighbors.map_or(0, |_| self.rng.next_u32());
        for TimingRequest { to, number, is_slow } in
            self.slow_nodes.measure(now.instant, neighbors, random)
        {
            let id = CallId { owner: Owner::SlowNodes, number }.into();
            out.push(self.call(
                to,
                id,
                PERIOD_MAX,
                PeerRequest::Node(NodeRequest::Time { is_slow }),
            ));
        }
        self.spread_condition(now, out);
    }

    /// Responds to the measurement of a neighbor.
    pub(crate) fn on_timing_request(
        &mut self,
        now: Now,
        is_slow: bool,
        out: &mut Vec<Effect>,
    ) -> PeerResponse {
        if is_slow {
            self.slow_nodes.on_complaint(now.instant);
            self.spread_condition(now, out);
        }
        let sync = self.replica.sync_time(now.instant);
        PeerResponse::Timed {
            sync_us: sync.map(|time| u32::try_from(time.as_micros()).unwrap_or(u32::MAX)),
        }
    }

    pub(crate) fn on_timing_response(
        &mut self,
        now: Instant,
        number: u64,
        received: &ReceivedResponse,
    ) {
        // An older version refuses the request. That still measures the round trip.
        let sync_us =
            if let PeerResponse::Timed { sync_us } = received.response { sync_us } else { None };
        let sync = sync_us.map(|us| Duration::from_micros(us.into()));
        self.slow_nodes.on_response(now, received.from, number, sync);
    }

    /// Notes whether a member, which can be this node, describes itself as slow.
    pub(crate) fn note_condition(&mut self, node: NodeId, condition: MemberCondition) {
        let slow = &mut self.cluster.peers.slow;
        if condition != MemberCondition::Slow {
            if slow.remove(&node) {
                tracing::info!(%node, "member is not slow any more");
            }
        } else if slow.insert(node) {
            tracing::info!(%node, "member is slow; other replicas propose for its keys");
        }
    }

    /// Returns the two reachable members of this region that follow this node in the order of the
    /// ids. Without consistent keyspaces there are no proposers, and nothing is measured.
    fn neighbors(&self) -> Option<[NodeId; 2]> {
        let metadata = &self.cluster.metadata;
        if !metadata.keyspaces().values().any(|info| info.spec.kind.has_votes()) {
            return None;
        }
        let me = self.config.node;
        let members = metadata.target()?.members_in(metadata.region());
        let mut others: Vec<NodeId> =
            members.filter(|node| *node != me && self.cluster.peers.alive.contains(node)).collect();

        // With wrapping, the ids above this node's come first. So each node is timed by the two
        // before it.
        others.sort_by_key(|node| node.0.wrapping_sub(me.0));
        others.first_chunk().copied()
    }
}
