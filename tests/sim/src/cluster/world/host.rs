//! A simulated machine: a disk, and a process that runs the real node and the real storage engine.
//!
//! Units: the monotonic clock of each process starts at a number of its own. The machine's wall
//! clock is wrong by `skew_ms`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_core::cluster::metadata::JoinMode;
use shoal_core::node::{ConnectionId, Node, NodeConfig, NodeLimits};
use shoal_core::repair::RepairConfig;
use shoal_protocol::client::MemberStatus;
use shoal_protocol::cluster::{LayoutNode, Layouts};
use shoal_protocol::id::{Actor, ClusterId, NodeId, RequestId};
use shoal_protocol::time::{Instant, Now, WallTime};
use shoal_storage::StoreBudget;
use shoal_storage::engine::Doubt;

use super::ANTI_ENTROPY_PERIOD;
use super::copies::LoggedKeys;
use super::event_loop::EventLoop;
use super::open_calls::OpenCalls;
use super::storage::Storage;
use crate::cluster::disk::SimDisk;
use crate::cluster::faults::Talk;
use crate::cluster::scenario::Scenario;

#[derive(Debug)]
pub(super) struct Host {
    pub(super) config: NodeConfig,
    pub(super) disk: SimDisk,
    pub(super) process: Option<Process>,
    /// Number of the current process, counted from 1.
    pub(super) boot: u32,
    pub(super) skew_ms: i64,
    /// How far the files can be trusted after a disk failure. Here the machine
    /// remembers this until it loses power. A real process that is killed before it reopened its
    /// store would not know it; docs/design/storage.md#failures describes this gap.
    pub(super) doubt: Doubt,
    /// Factor by which the disk is slower than usual.
    pub(super) slow_disk: u32,
    /// The process is suspended until then.
    pub(super) still_until: Instant,
    /// Topic of requests that are lost on their way to and from this machine.
    pub(super) hushed: Option<Talk>,
    /// Whether the machine stays off, even if a fault or the end of the history wants to start it.
    pub(super) is_lost: bool,
}

#[derive(Debug)]
pub(super) struct Process {
    pub(super) node: Node,
    /// The storage threads.
    pub(super) storage: Storage,
    /// The process's monotonic clock at the beginning of the history.
    pub(super) zero: u64,
    pub(super) tick_at: Option<Instant>,
    /// Ticks in a row after which another one was due at once. A real host would loop.
    pub(super) vain_ticks_count: u32,
    pub(super) clients: ClientConnections,
    pub(super) open_calls: OpenCalls,
    pub(super) event_loop: EventLoop,
    pub(super) logged: LoggedKeys,
}

/// The client connections of one process.
#[derive(Debug, Default)]
pub(super) struct ClientConnections {
    connections: BTreeMap<(usize, Actor), ConnectionId>,
    clients: BTreeMap<ConnectionId, usize>,
    gone: BTreeSet<ConnectionId>,
    /// Open requests, each with the time by which the response is due.
    in_flight: BTreeMap<(ConnectionId, RequestId), Instant>,
    next: u64,
}

impl Host {
    /// Returns the readings of the machine's clocks.
    pub(super) fn clock(&self, now: Instant) -> Now {
        let zero = self.process.as_ref().map_or(0, |process| process.zero);
        Now { instant: Instant(now.0 + zero), wall: wall(now, self.skew_ms) }
    }

    /// Trusts all files again. After a loss of power, reads show what is really on the disk.
    pub(super) fn trust(&mut self) {
        self.doubt = Doubt::Nothing;
    }

    /// Returns the number of the running process; `None` if there is none.
    pub(super) fn running(&self) -> Option<u32> {
        self.process.as_ref().map(|_| self.boot)
    }
}

impl super::World {
    /// Draws an error for a wall clock, within the limits of the scenario.
    pub fn skew(&mut self) -> i64 {
        let bound = self.profile.skew_ms;
        let skew = i64::try_from(self.dice.between(0, 2 * bound)).unwrap_or_default();
        skew - i64::try_from(bound).unwrap_or_default()
    }

    /// Suspends a machine. Unlike in `Act::Freeze`, its monotonic clock stands still.
    pub fn suspend(&mut self, node: usize, time: Duration) {
        let host = &mut self.hosts[node];
        host.still_until = self.now + time;
        if let Some(process) = &mut host.process {
            process.zero -= time.as_micros() as u64;
        }
    }

    /// Describes what a node reports about itself, the members and the layouts.
    #[must_use]
    pub fn standing(&self, node: usize) -> String {
        let Some(process) = &self.hosts[node].process else { return "does not run".into() };
        let status = process.node.status(self.now);
        let layouts = process.node.layouts_report();
        let member = |member: &MemberStatus| {
            let MemberStatus { endpoint, liveness, linked, in_layout, catching_up, .. } = member;
            format!(
                "{} {liveness:?} linked {linked}, listed {in_layout}, catching up {catching_up}; ",
                endpoint.name
            )
        };
        let members: String = status.members.iter().map(member).collect();
        let Layouts { active, nodes, waits, pulls, .. } = layouts;
        let role = |node: &LayoutNode| {
            format!("{}: {:?}", node.name, node.role.as_ref().map(|r| (r.state, r.revision)))
        };
        let roles: Vec<String> = nodes.iter().map(role).collect();
        format!(
            "serves {:?}; {members}roles {roles:?}, layouts {active:?} wait for {waits:?}, pulls {pulls:?}",
            status.serving
        )
    }

    /// Returns the warnings of a running node, at the time of its own clock.
    pub(in crate::cluster) fn warnings(&self, node: usize) -> Option<Vec<String>> {
        let host = &self.hosts[node];
        Some(host.process.as_ref()?.node.status(host.clock(self.now).instant).warnings)
    }
}

impl ClientConnections {
    /// Returns the open connection of a client's session.
    pub(super) fn connection(&self, client: usize, session: Actor) -> Option<ConnectionId> {
        self.connections.get(&(client, session)).copied()
    }

    pub(super) fn open(&mut self, client: usize, session: Actor) -> ConnectionId {
        self.next += 1;
        let connection = ConnectionId(self.next);
        self.connections.insert((client, session), connection);
        self.clients.insert(connection, client);
        connection
    }

    pub(super) fn note_request(
        &mut self,
        connection: ConnectionId,
        request: RequestId,
        due: Instant,
    ) {
        self.in_flight.insert((connection, request), due);
    }

    /// Closes a connection. Returns its open requests, which get no response any more.
    pub(super) fn close(&mut self, connection: ConnectionId) -> Vec<RequestId> {
        self.connections.retain(|_, open| *open != connection);
        self.gone.insert(connection);
        let requested: Vec<RequestId> = self
            .in_flight
            .keys()
            .filter(|(open, _)| *open == connection)
            .map(|(_, request)| *request)
            .collect();
        self.in_flight.retain(|(open, _), _| *open != connection);
        requested
    }

    /// Takes a response from the node. Returns the client that gets it; `Ok(None)` if the client's
    /// connection has ended.
    ///
    /// The request does not exist, or already got its response.
    pub(super) fn note_response(
        &mut self,
        connection: ConnectionId,
        request: RequestId,
    ) -> Result<Option<usize>, ()> {
        if self.gone.contains(&connection) {
            return Ok(None);
        }
        self.in_flight.remove(&(connection, request)).ok_or(())?;
        Ok(self.clients.get(&connection).copied())
    }

    /// Returns the number of overdue responses.
    pub(super) fn overdue(&self, now: Instant) -> usize {
        self.in_flight.values().filter(|due| **due < now).count()
    }

    /// Returns every client that waits for a response, with its request.
    pub(super) fn waiting(&self) -> Vec<(usize, RequestId)> {
        self.in_flight
            .keys()
            .filter_map(|(open, request)| Some((*self.clients.get(open)?, *request)))
            .collect()
    }
}

/// Returns the configuration of the node with this index.
pub(super) fn config(scenario: &Scenario, index: usize) -> NodeConfig {
    NodeConfig {
        cluster: ClusterId(7),
        node: NodeId(100 + index as u64),
        name: format!("node-{index}"),
        zone: String::new(),
        weight: 100,
        advertise_peer: vec![format!("node-{index}:7400")],
        advertise_client: vec![format!("node-{index}:7400")],
        version: "sim".into(),
        expect: scenario.nodes,
        join: JoinMode::Auto,
        seeds: (0..scenario.seeds())
            .filter(|_| scenario.nodes > 1 || index > 0)
            .map(seed_address)
            .collect(),
        found_alone: scenario.nodes == 1 && index == 0,
        from_snapshot: false,
        boot_nonce: 0,
        allocations: None,
        data_dir: "data".into(),
        small_window_bytes: None,
        has_set_aside: false,
        limits: NodeLimits {
            objects: scenario.limits,
            handoff: scenario.handoff,
            tombstone_gc: scenario.tombstone_gc,
            storage: StoreBudget {
                bytes: scenario.storage.budget_bytes,
                wal_bytes: if scenario.is_loaded { 32 << 20 } else { 8 << 20 },
            },
            repair: RepairConfig {
                anti_entropy_period_ms: if scenario.is_loaded {
                    scenario.repair.anti_entropy_period_ms
                } else {
                    ANTI_ENTROPY_PERIOD.as_millis() as usize
                },
                scrub_period_s: scenario.scrub_period_s,
                ..scenario.repair
            },
            ..NodeLimits::default()
        },
        region: scenario.region_of(index).to_owned(),
    }
}

/// Returns the address of a node. Other nodes get those of the first nodes as seeds.
pub(super) fn seed_address(node: usize) -> String {
    format!("node-{node}:7400")
}

/// Returns the readings of a client's clocks.
#[must_use]
pub fn client_clock(now: Instant, skew_ms: i64) -> Now {
    Now { instant: now, wall: wall(now, skew_ms) }
}

/// Returns the reading of a wall clock that is wrong by `skew_ms`.
pub(in crate::cluster) fn wall(now: Instant, skew_ms: i64) -> WallTime {
    WallTime((BEGINNING_MS + now.0 / 1000).saturating_add_signed(skew_ms))
}

/// Wall time at the beginning of every history, in milliseconds since 1970: 2027-01-15.
const BEGINNING_MS: u64 = 1_800_000_000_000;
