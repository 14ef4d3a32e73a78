//! Reports of a node: status, figures, warnings and routes.

use std::cmp::Reverse;

use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::{MemberStatus, NodeEndpoint, Routes, Status};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Actor, Class, KeyspaceId, LayoutId, NodeId, PARTITIONS_COUNT, Partition};
use shoal_protocol::layout::StoreMark;
use shoal_protocol::member::{Liveness, Member, Presence};
use shoal_protocol::time::Instant;

use super::Node;
use crate::coordinator::{CoordinatorFigures, HotCollection};
use crate::departure::DRAINING;
use crate::storage::{Census, DiskSpace, SizedCollection};

/// The figures of a node, for operators.
#[derive(Clone, Debug)]
pub struct Measures {
    /// The node's state, with the figures that every client may see.
    pub status: Status,
    /// How long the requests took that this node coordinated, and how replicas answered.
    pub requests: CoordinatorFigures,
    /// The collections that clients asked for most in the recent past, with the names of their keyspaces.
    pub hottest: Vec<(KeyspaceName, HotCollection)>,
    /// The largest collections on this node, as far as the scrub has found them since the start.
    pub largest: Vec<(KeyspaceName, SizedCollection)>,
}

impl Node {
    /// Returns this node's figures.
    #[must_use]
    pub fn measures(&self, now: Instant) -> Measures {
        let name = |keyspace: KeyspaceId| self.cluster.system.keyspace_by_id(keyspace).map(|info| info.name.clone());
        let hottest = self.clients.coordinator.hottest().into_iter().filter_map(|hot| Some((name(hot.keyspace)?, hot)));
        // Each collection is in one partition, so none is listed twice.
        let mut largest: Vec<_> = self.repairs.room.censuses().filter_map(Census::largest).collect();
        largest.sort_by_key(|one| Reverse(one.bytes));
        let largest = largest.into_iter().filter_map(|one| Some((name(one.keyspace)?, one.clone())));
        Measures {
            status: self.status(now),
            requests: self.clients.coordinator.figures().clone(),
            hottest: hottest.collect(),
            largest: largest.take(LARGEST_COUNT).collect(),
        }
    }

    /// Returns this node's state, and what it knows of the other nodes.
    #[must_use]
    pub fn status(&self, now: Instant) -> Status {
        Status {
            node: self.config.node,
            name: self.config.name.clone(),
            cluster: self.config.cluster,
            version: self.config.version.clone(),
            incarnation: self.cells.incarnation(),
            layout: self.cluster.system.target().map(|layout| layout.id()),
            serving: self.serving(now),
            members: self.members_status(),
            warnings: self.warnings(),
            figures: self.figures(now),
        }
    }

    /// Returns the state of each member as this node sees it, this node first.
    pub(super) fn members_status(&self) -> Vec<MemberStatus> {
        let layout = self.cluster.system.target();
        let lists = |node: NodeId| layout.is_some_and(|layout| layout.lists(node));
        // Gossip tells of a new store seconds before the system state does. Until the layout names it, it lacks data.
        let is_other_store = |member: &Member| {
            let named = layout.and_then(|layout| layout.stores().get(&member.node));
            let is_other = |(mark, incarnation): (&StoreMark, Actor)| mark.incarnation != incarnation;
            lists(member.node) && named.zip(member.incarnation()).is_some_and(is_other)
        };
        let others = self.cluster.peers.gossip.members().map(|(member, liveness)| MemberStatus {
            endpoint: self.endpoint(member.node),
            liveness,
            linked: self.cluster.peers.linked.contains_key(&member.node),
            version: member.version.clone(),
            incarnation: member.incarnation(),
            in_layout: lists(member.node),
            catching_up: self.cluster.replaced.contains_key(&member.node) || is_other_store(member),
            presence: member.presence,
            round_trip_us: self
                .cluster
                .peers
                .gossip
                .round_trip(member.node)
                .map(|time| u32::try_from(time.as_micros()).unwrap_or(u32::MAX)),
        });
        let me = MemberStatus {
            endpoint: self.endpoint(self.config.node),
            liveness: Liveness::Alive,
            linked: self.cells.any_serves(),
            version: self.config.version.clone(),
            incarnation: Some(self.cells.incarnation()),
            in_layout: lists(self.config.node),
            catching_up: lists(self.config.node) && !self.is_synced(),
            presence: self.presence(),
            round_trip_us: None,
        };
        std::iter::once(me).chain(others).collect()
    }

    /// Returns the id of the layout that founded the cluster.
    #[must_use]
    pub fn founding(&self) -> Option<LayoutId> {
        self.cluster.system.state().formed().map(|layout| layout.id())
    }

    fn figures(&self, now: Instant) -> Vec<(String, u64)> {
        let allocations = self.config.allocations.map(|read| ("allocations".to_owned(), read()));
        let mut figures = vec![
            ("requests_in_flight".into(), self.clients.coordinator.in_flight() as u64),
            ("client_held_bytes".into(), self.clients.budget.held() as u64),
            ("replica_requests_waiting".into(), self.cells.waiting_count() as u64),
            ("keyspaces".into(), self.cluster.system.keyspaces().len() as u64),
            ("stores".into(), u64::from(self.cells.count())),
            ("layouts".into(), self.cluster.system.layouts().len() as u64),
            ("gossip_health".into(), u64::from(self.cluster.peers.gossip.health())),
            (
                "gossip_malformed".into(),
                self.cluster.peers.gossip.dropped().malformed + self.cluster.peers.gossip.dropped().foreign_version,
            ),
            (
                "gossip_over_limits".into(),
                self.cluster.peers.gossip.dropped().members + self.cluster.peers.gossip.dropped().relays,
            ),
            ("storage_pressure_percent".into(), (self.cells.pressure() * 100.0) as u64),
            ("writes_near_limits".into(), self.cells.writes_near_limits()),
            ("disk_low".into(), u64::from(self.cells.room() >= DiskSpace::Low)),
        ];
        let (written, log_bytes) = self.cells.written();
        let memory = self.cells.memory();
        let storage = [
            ("storage_log_bytes_written", log_bytes),
            ("storage_rows_bytes_written", written.rows_bytes),
            ("storage_digests_bytes_written", written.digests_bytes),
            ("storage_feed_bytes_written", written.feed_bytes),
            ("storage_memtable_bytes", memory.memtables_bytes),
            ("storage_cache_bytes", memory.cache_bytes),
            ("storage_objects_loaded", memory.loads_count),
        ];
        figures.extend(storage.map(|(name, figure)| (name.to_owned(), figure)));
        figures.extend(self.repair_figures());
        figures.extend(allocations);
        figures.extend(self.handoff_figures(now).map(|(name, figure)| (name.to_owned(), figure)));
        figures
    }

    fn handoff_figures(&self, now: Instant) -> [(&'static str, u64); 8] {
        let figures = self.repairs.handoff.figures(now);
        [
            ("hints_pending", figures.hints_pending),
            ("hints_bytes", figures.hints_bytes),
            ("hints_oldest_s", figures.hints_oldest_s),
            ("hints_refused", figures.hints_refused),
            ("debts", figures.missed_writes),
            ("debts_lost", figures.missed_writes_lost),
            ("handoff_keys", figures.keys),
            ("handoff_bytes", figures.bytes),
        ]
    }

    /// Returns the holders of each partition of a class.
    pub(super) fn routes(&self, class: Class) -> Result<Routes, RequestError> {
        let ring = self.cluster.rings.as_ref().ok_or_else(|| self.not_serving())?.target();
        let nodes = ring.layout().members();
        let index = |node: &NodeId| nodes.binary_search(node).ok().and_then(|at| u16::try_from(at).ok());
        let list = |index_of: u16| {
            let preference = ring.preference(Partition { class, index: index_of });
            preference.primaries.iter().filter_map(index).collect()
        };
        Ok(Routes {
            view: self.cluster.system.view(),
            preference: (0..PARTITIONS_COUNT).map(list).collect(),
            nodes: nodes.iter().map(|&node| self.endpoint(node)).collect(),
        })
    }

    fn serving(&self, now: Instant) -> Result<(), String> {
        let failed = self.cells.failed();
        if !failed.is_empty() {
            let count = self.cells.count();
            return Err(format!("storage failed and is being reopened ({} of {count} stores)", failed.len()));
        }
        if self.leases.waits_for_double(now) {
            return Err("another process runs as this node: this one waits until that one has ended".into());
        }
        if self.cluster.rings.is_none() {
            return Err(self.standing());
        }
        if self.departure.is_draining() {
            return Err(DRAINING.into());
        }
        if self.cluster.system.is_superseded() {
            return Err("another store goes on as this node".into());
        }
        if !self.leases.is_proven() {
            return Err("a majority of the members must confirm that they have seen no later state of its data".into());
        }
        Ok(())
    }

    /// Returns what the formation of the cluster waits for.
    pub(super) fn standing(&self) -> String {
        let failed = self.cluster.peers.failed_seeds.iter().map(|(seed, reason)| format!("; seed {seed}: {reason}"));
        std::iter::once(self.cluster.system.standing().to_string()).chain(failed).collect()
    }

    /// Returns warnings about limits that are near, and about data that this version does not limit
    /// (docs/design/README.md#not-bounded-yet).
    fn warnings(&self) -> Vec<String> {
        let mut warnings = vec!["unbounded: tombstones and retired actors are kept for ever in this version".into()];
        if self.cells.pressure() > 0.0 {
            warnings.push("memtables are more than half full: writers are slowed".into());
        }
        match self.cells.room() {
            DiskSpace::Enough => {}
            DiskSpace::Scarce => {
                warnings.push(
                    "the disk fills up: clients that have written much are refused, so that others can go on".into(),
                );
            }
            DiskSpace::Low => {
                warnings.push("the disk is nearly full: writes are refused, reads and deletes go on".into())
            }
            DiskSpace::None => warnings.push("the disk is full: the ballast file was deleted; free some space".into()),
        }
        if self.repairs.handoff.is_half_full() {
            warnings.push(
                "hints use more than half of their space: when that is full, sloppy writes will be refused".into(),
            );
        }
        if self.presence() == Presence::Parting {
            warnings.push("this node is departing and still passes hints on: do not stop it yet".into());
        }
        if self.transition.is_lossy() {
            warnings.push(
                "this node lost its data when too few other replicas were complete: writes that only lost disks had acknowledged are gone"
                    .into(),
            );
        }
        if let Some(ahead_ms) = self.cluster.peers.clocks.is_off_by_ms() {
            let (seconds, side) = (ahead_ms.unsigned_abs() / 1_000, if ahead_ms > 0 { "ahead of" } else { "behind" });
            warnings.push(format!(
                "this node's clock is {seconds} s {side} those of most nodes: it uses their time; correct the clock"
            ));
        }
        if self.leases.has_double() {
            warnings.push(
                "another process runs under this node's id: stop one, and give each a data directory of its own".into(),
            );
        }
        warnings.extend(self.cluster.peers.failed_seeds.iter().map(|(seed, reason)| format!("seed {seed}: {reason}")));
        warnings
    }

    /// Returns the address and placement of a node, as far as this one knows them.
    fn endpoint(&self, node: NodeId) -> NodeEndpoint {
        let listed =
            self.cluster.system.target().and_then(|layout| layout.intent().nodes.get(&node)).map(|role| role.weight);
        if node == self.config.node {
            return NodeEndpoint {
                node,
                name: self.config.name.clone(),
                zone: self.config.zone.clone(),
                weight: listed.unwrap_or(self.config.weight),
                addresses: self.config.advertise_client.clone(),
            };
        }
        match self.cluster.peers.gossip.member(node) {
            Some(member) => NodeEndpoint {
                node,
                name: member.name.clone(),
                zone: member.zone.clone(),
                weight: listed.unwrap_or(member.weight),
                addresses: member.advertise_client.clone(),
            },
            None => NodeEndpoint {
                node,
                name: String::new(),
                zone: String::new(),
                weight: listed.unwrap_or(0),
                addresses: Vec::new(),
            },
        }
    }
}

/// Largest collections in `Measures`: as many as hot ones.
const LARGEST_COUNT: usize = 5;
