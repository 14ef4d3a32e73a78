//! Serves requests for data as a replica, for this node's coordinator and for other nodes alike.
//!
//! A plain read or write takes these steps:
//!
//! 1. `serve` finds the partition of the key.
//! 2. `check_holder` checks that this node holds the partition, and that its copy can be trusted.
//! 3. `send_to_replica` hands the request to the `Replica`, which reads or writes the store.
//! 4. The replica responds, often in a later step, after a disk read or a sync. `route_replica`
//!    completes the response, and `respond_to` returns it to the `Requester`.
//!
//! Other requests leave this way at the start. `batches` divides scans and index lookups into
//! parts. A hint is stored apart from the data. Proposals and writes from other regions make this
//! node ask other replicas in turn, so they go to `coordinating`.
//!
//! Source: Dynamo §4.5, and §4.6 for hints. A Dynamo replica responds with what it has. Here a
//! replica that may have lost writes refuses to respond until it has caught up, because a read
//! quorum that counted it could miss an acknowledged write.

mod acks;
pub(super) mod batches;

use shoal_protocol::conditional::Voted;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{KeyspaceId, Partition, ReplicationClass};
use shoal_protocol::peer::{PeerResponse, Refusal, ReplicaRequest};
use shoal_protocol::time::Instant;
use shoal_storage::{HintKey, hint_partition};

use super::scheduling::WorkSource;
use super::step::{KEPT_COUNT, StepContext, Work};
use super::{Effect, Node, Requester};
use crate::paxos::ProposerInput;
use crate::repair::RepairInput;
use crate::replica::{IncomingRequest, Replica, ReplicaEffect};
use crate::report;
use crate::rules::Rule;

impl Node {
    /// Serves a request for data. The response goes to `from`.
    pub(super) fn serve(
        &mut self,
        cx: &mut StepContext<'_>,
        from: Requester,
        deadline: Instant,
        request: ReplicaRequest,
    ) {
        // A batch names many partitions. Each of its parts comes back here as a request of its own.
        if let ReplicaRequest::Batch { lists, .. } = request {
            return self.serve_batch(cx, from, deadline, lists);
        }

        let partition = if let ReplicaRequest::StoreHint { target, place, delta } = &request {
            // A hint is for a partition of another node, and must fit into the space for hints.
            self.check_store_hint(cx, HintKey { target: *target, place }, delta, from.tenant())
        } else {
            self.partition_of(&request)
        };
        let partition = match partition {
            Ok(partition) => partition,
            Err(why) => return cx.refuse(from, why),
        };

        let incoming = IncomingRequest::new(from, deadline, partition, from.tenant(), request);
        self.dispatch_request(cx, incoming);
    }

    /// Passes a request to the module that serves it, which is nearly always the replica.
    fn dispatch_request(&mut self, cx: &mut StepContext<'_>, incoming: IncomingRequest<Requester>) {
        let IncomingRequest { from, deadline, partition, .. } = incoming;

        // A request for a consistent key makes this node run a round of Paxos.
        if let ReplicaRequest::Propose(proposal) = incoming.request {
            return self.run_proposer(cx, self.proposed(from, deadline, partition, proposal));
        }

        // A write from another region makes this node coordinate it among the replicas here.
        if matches!(incoming.request, ReplicaRequest::Relay { .. }) {
            return self.serve_relay(cx, incoming);
        }

        // Storing or showing a hint needs no check of ownership, because any node can keep hints.
        // They have partitions of their own, where no read of the data finds them.
        if matches!(
            incoming.request,
            ReplicaRequest::StoreHint { .. } | ReplicaRequest::Held { .. }
        ) {
            let partition = hint_partition(partition);
            return self.send_to_replica(cx, IncomingRequest { partition, ..incoming });
        }

        self.serve_partition(cx, incoming);
    }

    /// Passes a request for data to the replica, if the keyspace exists and this node may serve the
    /// partition.
    pub(super) fn serve_partition(
        &mut self,
        cx: &mut StepContext<'_>,
        incoming: IncomingRequest<Requester>,
    ) {
        match self.check_holder(&incoming) {
            Ok(()) => self.send_to_replica(cx, incoming),
            Err(why) => cx.refuse(incoming.from, why),
        }
    }

    /// Passes a request to the replica, without any check.
    pub(super) fn send_to_replica(
        &mut self,
        cx: &mut StepContext<'_>,
        incoming: IncomingRequest<Requester>,
    ) {
        let now = cx.now;

        // Only the requests of clients count as load; those of repair have no tenant.
        self.requests_count += u64::from(incoming.tenant.is_some());
        self.run_replica(cx, |replica, effects| replica.handle_request(now, incoming, effects));
    }

    /// Gives the replica an input by calling `run`. Its disk work goes to the host, and its other
    /// effects to the step's queue.
    pub(super) fn run_replica(
        &mut self,
        cx: &mut StepContext<'_>,
        run: impl FnOnce(&mut Replica<Requester>, &mut Vec<ReplicaEffect<Requester>>),
    ) {
        let effects = &mut self.buffers.replica;
        run(&mut self.replica, effects);

        // If the replica has put work off for lack of CPU time, its tenants queue for a turn.
        self.cpu.queue.push_waiting(&mut self.replica.quantum, WorkSource::Replica);
        cx.store(self.replica.store_effects());
        cx.work.extend(effects.drain(..).map(Work::Replica));
        effects.shrink_to(KEPT_COUNT);
    }

    /// Performs an effect of the replica.
    pub(super) fn route_replica(
        &mut self,
        cx: &mut StepContext<'_>,
        effect: ReplicaEffect<Requester>,
    ) {
        match effect {
            // The result of a read, or a refusal.
            ReplicaEffect::Respond { to, response } => self.respond_to(cx, to, response),
            // A write is on the disk. This response and the next two say which store has given
            // them, so that they stop counting if that store is lost (`acks`).
            ReplicaEffect::Ack { to, partition, lsn, minted } => {
                self.respond_to(cx, to, self.ack(partition, lsn, minted));
            }
            ReplicaEffect::Voted { to, partition, lsn, vote } => {
                let voted = Voted { vote, applied: self.applied(partition, lsn) };
                self.respond_to(cx, to, PeerResponse::Voted(Box::new(voted)));
            }
            ReplicaEffect::ChangedKeys { to, partition, found } => {
                let store = self.own_store_generation(partition);
                self.respond_to(cx, to, PeerResponse::ChangedKeys { store, found });
            }
            ReplicaEffect::InProgress { to } => self.report_progress(cx, to),
            // The replica has given a request up. The host must free what it keeps for a request
            // of another node. The modules of this node notice by their own deadlines.
            ReplicaEffect::Dropped { to } => {
                if let Requester::Peer { link, request, .. } = to {
                    cx.out.push(Effect::DropPeerCall { link, request });
                }
            }

            // The rest are no responses, but events of the store that concern other modules.
            ReplicaEffect::Leased
            | ReplicaEffect::HintStored(_)
            | ReplicaEffect::Persisted(_)
            | ReplicaEffect::Failed(_)
            | ReplicaEffect::Reopened { .. }
            | ReplicaEffect::Damaged(_)
            | ReplicaEffect::Refilled
            | ReplicaEffect::Repair(_) => self.on_store_event(cx, effect),
        }
    }

    /// Returns a response to the node, or to the module of this node, that sent the request.
    pub(super) fn respond_to(
        &mut self,
        cx: &mut StepContext<'_>,
        to: Requester,
        response: PeerResponse,
    ) {
        match to {
            Requester::Peer { link, request, .. } => {
                cx.out.push(Effect::RespondToPeer { link, request, response })
            }
            Requester::Coordinator { request_id, .. } => {
                self.on_replica_response(cx, request_id, response)
            }
            Requester::Proposer { request_id, .. } => {
                self.run_proposer(cx, ProposerInput::Response { request_id, response })
            }
            Requester::Batch { request_id, .. } => self.on_part_response(cx, request_id, response),
            Requester::Handoff(id) => self.handoff_delivered(cx, id, &response),
            Requester::Repair(request_id) => {
                self.notify_repair(cx, RepairInput::Response { request_id, response })
            }
            Requester::Report { number, .. } => {
                let input = report::Input::Response { from: self.config.node, number, response };
                self.run_reports(cx.now, input, cx.out);
            }
        }
    }

    /// Returns the partition of the data that a request names.
    pub(super) fn partition_of(&self, request: &ReplicaRequest) -> Result<Partition, Refusal> {
        self.class_of(request.keyspace()).map(|class| request.partition(class))
    }

    /// Checks that this node may serve a request.
    pub(super) fn check_holder(
        &self,
        incoming: &IncomingRequest<Requester>,
    ) -> Result<(), Refusal> {
        let IncomingRequest { from, partition, request, .. } = incoming;
        self.check_ownership(*partition, request)?;
        self.check_directory(*from)?;

        // After the loss of its data, a node must catch up before it serves most requests.
        let view = self.rebalancing_view();
        for each in requested_partitions(*partition, request) {
            self.rebalancing.check_may_serve(&view, each, request, from.is_repair())?;
        }
        Ok(())
    }

    /// Checks that the keyspace of a request exists, and that an active layout assigns each of its
    /// partitions to this node.
    fn check_ownership(
        &self,
        partition: Partition,
        request: &ReplicaRequest,
    ) -> Result<(), Refusal> {
        // A scan names its partition itself. Hints are stored under other replication classes, so
        // this check also keeps a scan from reading them.
        if partition.class != self.class_of(request.keyspace())? {
            return Err(Refusal::Malformed);
        }

        let rings = self.cluster.rings.as_ref().ok_or(Refusal::UnknownView)?;
        let owns_all = requested_partitions(partition, request)
            .all(|each| rings.is_owner(self.config.node, each));
        let skips_check = Rule::EachPartitionHasQuorum.is_broken()
            && matches!(request, ReplicaRequest::Lookup(_) | ReplicaRequest::Scan(_));
        if owns_all || skips_check { Ok(()) } else { Err(Refusal::NotReplica) }
    }

    /// Checks that this node's data directory is not an old copy.
    fn check_directory(&self, from: Requester) -> Result<(), Refusal> {
        // The directory has missed a purge of tombstones, so it may have values that were deleted.
        if self.tombstone_gc.is_outdated() {
            return Err(Refusal::NotSynced);
        }

        if self.directory_check.is_confirmed() {
            return Ok(());
        }

        // Until the other nodes have confirmed the directory, it may lack acknowledged writes. Only
        // weak and sloppy requests can accept that.
        let is_relaxed = from.is_relaxed() || Rule::StrictNeedsConfirmation.is_broken();
        if is_relaxed && self.serves_relaxed() { Ok(()) } else { Err(Refusal::NotSynced) }
    }

    /// Returns the replication class of a keyspace: the N, R and W by which its keys are placed.
    pub(super) fn class_of(&self, keyspace: KeyspaceId) -> Result<ReplicationClass, Refusal> {
        match self.cluster.metadata.keyspace_by_id(keyspace) {
            Some(info) => Ok(info.spec.class),
            None if self.cluster.metadata.state().is_dropped(keyspace) => {
                Err(Refusal::Request(RequestError::KeyspaceGone { id: keyspace }))
            }
            // The keyspace may have been created a moment ago, and this node has not heard of it
            // yet.
            None => Err(Refusal::UnknownView),
        }
    }
}

/// Returns the partitions that a request concerns. That is only `first`, except for a scan, an
/// index lookup and named keys, which can cover several.
fn requested_partitions(
    first: Partition,
    request: &ReplicaRequest,
) -> impl Iterator<Item = Partition> {
    let further: &[u16] = if let ReplicaRequest::Lookup(lookup) = request {
        lookup.partitions.get(1..).unwrap_or_default()
    } else if let ReplicaRequest::Scan(scan) = request {
        &scan.further
    } else {
        &[]
    };
    let further = further.iter().map(move |&index| Partition { index, ..first });

    let named = if let ReplicaRequest::Named(named) = request { Some(named) } else { None };
    let named = named.into_iter().flat_map(|named| named.places().skip(1));
    std::iter::once(first)
        .chain(further)
        .chain(named.map(move |place| place.partition(first.class)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_protocol::address::Place;
    use shoal_protocol::client::{ClientRequest, ClusterRequest};
    use shoal_protocol::cluster::{LayoutChange, RoleChange};
    use shoal_protocol::error::Resource;
    use shoal_protocol::id::{NodeId, Tenant};
    use shoal_protocol::object::Operation;
    use shoal_protocol::peer::{PeerCall, PeerRequest};
    use shoal_storage::{StoreDone, StoreFailure};

    use super::*;
    use crate::node::rig::{Rig, config, place_in, recovered};

    fn get(place: Place) -> PeerRequest {
        PeerRequest::Replica(ReplicaRequest::Get {
            place,
            have: None,
            bytes_max: None,
            footprint: None,
        })
    }

    #[test]
    fn a_store_that_has_failed_refuses_until_it_is_reopened() {
        let mut rig = Rig::start();
        let place = place_in(rig.keyspace());
        rig.stored(StoreDone::Failed(StoreFailure::Full));
        rig.peer_request(get(place.clone()));
        assert_eq!(std::mem::take(&mut rig.refusals), [Refusal::Storage]);
        let status = rig.status();
        assert!(status.serving.is_err() && !status.members[0].is_reachable());

        rig.stored(StoreDone::Reopened(Box::new(recovered(0))));
        assert_eq!(rig.status().serving, Ok(()));
        rig.peer_request(get(place));
        assert_eq!((rig.refusals.len(), rig.node.replica.waiting_count()), (0, 1));
    }

    #[test]
    fn a_store_that_is_reopened_with_damage_gets_a_new_incarnation() {
        let mut rig = Rig::start();
        rig.keyspace();
        let before = rig.node.incarnation();
        rig.stored(StoreDone::Failed(StoreFailure::Full));
        rig.stored(StoreDone::Reopened(Box::new(recovered(1))));
        let status = rig.status();
        assert_ne!(status.incarnation, before);
        // There is no other node to pull from. So the next layout names the new store, and a
        // warning tells of the loss.
        assert!(
            !status.members[0].catching_up
                && status.warnings.iter().any(|warning| warning.contains("are gone"))
        );
    }

    /// A new holder may have pulled from this node once the node was fenced. It would miss a write
    /// minted afterwards.
    #[test]
    fn a_write_that_waits_for_its_row_while_the_layout_changes_is_refused_and_a_read_is_not() {
        let mut rig = Rig::start();
        let place = place_in(rig.keyspace());
        let operation = Operation::Enable.into();
        rig.peer_request(PeerRequest::Replica(ReplicaRequest::Mint {
            place: place.clone(),
            operation,
            expires_at: None,
            observed: None,
            dated_after: Default::default(),
            is_blind: true,
            offline: None,
            seen_totals: None,
            may_create: true,
        }));
        rig.peer_request(PeerRequest::Replica(ReplicaRequest::Get {
            place,
            have: None,
            bytes_max: None,
            footprint: None,
        }));
        assert_eq!((rig.refusals.len(), rig.node.replica.waiting_count()), (0, 2));

        let role = RoleChange { weight: Some(50), ..RoleChange::default() };
        rig.request(ClientRequest::Cluster(ClusterRequest::ChangeLayout(LayoutChange::Set {
            node: NodeId(1),
            role,
            staged: false,
        })))
        .unwrap();
        assert_eq!(
            (rig.refusals.as_slice(), rig.node.replica.waiting_count()),
            (&[Refusal::UnknownView][..], 1)
        );
    }

    #[test]
    fn the_waiting_reads_of_one_client_leave_capacity_for_those_of_another_one() {
        let mut config = config();
        config.limits.replica_requests_max = 4_000;
        let mut rig = Rig::with(config);
        let place = place_in(rig.keyspace());
        // The rig reads no rows, so each read waits.
        let mut read = |tenant, key: u32| {
            let place = Place { key: key.to_string().into(), ..place.clone() };
            let get = PeerRequest::Replica(ReplicaRequest::Get {
                place,
                have: None,
                bytes_max: None,
                footprint: None,
            });
            let call = PeerCall::new(Duration::from_secs(1), Some(rig.node.hello().view), get);
            rig.called(PeerCall { tenant: Some(Tenant::of(tenant)), ..call });
            std::mem::take(&mut rig.refusals)
        };
        assert!((0..4_000).all(|key| read(1, key).is_empty()));
        assert_eq!(read(1, 4_000), [Refusal::overloaded(Resource::Disk)]);
        assert_eq!(read(2, 4_000), []);
    }
}
