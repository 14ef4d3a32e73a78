//! The scenario of a seed: the cluster, keyspaces, faults and workload of one history.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use shoal_core::gc::GcConfig;
use shoal_core::repair::{HandoffLimits, RepairConfig};
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::{KeyspaceKind, KeyspaceLayout, KeyspaceSpec, QuorumMode};
use shoal_protocol::id::ReplicationClass;
use shoal_protocol::object::{Conflict, Limits};
use shoal_protocol::region::Area;

use super::dice::Dice;
use super::faults::Act;
use super::regions::RegionStep;
use super::stage::USUAL;

/// One history's setting.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The seed.
    pub seed: u64,
    /// Nodes that form the cluster.
    pub nodes: usize,
    /// Number of nodes that join later.
    pub newcomers: usize,
    /// The region of each node, including those that join later; empty without regions.
    pub regions: Vec<&'static str>,
    /// The area in which keyspaces are created; `None` for the default one.
    pub area: Option<Area>,
    /// Changes of whole regions, with times like those of `script`.
    pub region_steps: Vec<(Duration, RegionStep)>,
    /// Nodes that will leave.
    pub leavers: Vec<usize>,
    /// The size beyond which a rows file is split.
    pub file_bytes_max: u64,
    /// Clients.
    pub clients: usize,
    /// Operations that clients begin.
    pub steps: usize,
    /// Keyspaces, in the order of creation.
    pub keyspaces: Vec<(KeyspaceName, KeyspaceSpec)>,
    /// Kinds of keys that clients work on.
    pub kinds: Vec<KeyKind>,
    /// Behaviour of the network.
    pub network: NetworkProfile,
    /// Behaviour of the disks.
    pub storage: StorageProfile,
    /// Random faults.
    pub faults: FaultProfile,
    /// Limits that the nodes check.
    pub limits: Limits,
    /// Greatest error of wall clocks, in ms in both directions.
    pub skew_ms: u64,
    /// Whether one node of three stays unreachable for a while after all other faults have ended.
    pub lasting_fault: bool,
    /// Whether all nodes lose power once more at the very end.
    pub dark_end: bool,
    /// Faults at fixed times after the clients have begun, in addition to the random ones.
    pub script: Vec<(Duration, Act)>,
    /// The machine that loses its disk, if one does.
    pub loser: Option<usize>,
    /// Nodes that also run as a second process for a while, on another machine.
    pub duplicates: Vec<usize>,
    /// Whether bits of one machine's rows flip at the end.
    pub rots: bool,
    /// Period in which every row is verified, in seconds.
    pub scrub_period_s: usize,
    /// Limits on hints.
    pub handoff: HandoffLimits,
    /// Limits on the pages and the snapshots of anti-entropy.
    pub repair: RepairConfig,
    pub tombstone_gc: GcConfig,
    /// Whether the nodes get thousands of requests. Then they have large WAL segments, and the
    /// usual period of anti-entropy.
    pub is_loaded: bool,
    /// The size of redb's page cache at each node.
    pub page_cache_bytes: usize,
}

/// How links behave when they are not cut.
#[derive(Clone, Copy, Debug)]
pub struct NetworkProfile {
    /// Delay of a message in µs.
    pub delay_us: (u64, u64),
    /// Messages that take thirty times as long.
    pub straggler_permille: u32,
    /// Messages that are lost.
    pub loss_permille: u32,
    /// Messages that arrive twice.
    pub duplicate_permille: u32,
    /// Silence in ms after which a connection is given up.
    pub notice_ms: u64,
}

impl NetworkProfile {
    /// A local network on a good day.
    pub const CALM: Self = Self {
        delay_us: (100, 400),
        straggler_permille: 0,
        loss_permille: 0,
        duplicate_permille: 0,
        notice_ms: 500,
    };
}

/// How disks behave when they do not fail.
#[derive(Clone, Copy, Debug)]
pub struct StorageProfile {
    /// Memory of one node's stores. Small stores flush often.
    pub budget_bytes: usize,
    /// Duration of a group commit in µs.
    pub write_us: (u64, u64),
    /// Duration of a read in µs.
    pub read_us: (u64, u64),
    /// Time until the node sees a completed operation, in µs.
    pub done_us: (u64, u64),
    /// Whether reads have a thread of their own.
    pub has_reader: bool,
}

/// Kinds and frequency of faults.
#[derive(Clone, Debug)]
pub struct FaultProfile {
    /// Kinds of faults; none in a quiet history.
    pub kinds: Vec<FaultKind>,
    /// Pause between two faults in ms.
    pub pause_ms: (u64, u64),
    /// Duration of a fault in ms.
    pub lasts_ms: (u64, u64),
    /// Whether faults begin before the cluster is formed.
    pub from_start: bool,
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// The endpoints are split into two sides without any connection.
    Split,
    /// A split, with one node that reaches both sides.
    Bridge,
    /// One link passes messages in one direction only.
    OneWay,
    /// One link fails again and again.
    Flap,
    /// One node is cut off from all others.
    Isolate,
    /// Links are cut one by one, and restored in another order.
    Swizzle,
    /// A node dies, with or without its last writes, and comes back.
    Crash,
    /// All nodes die at once.
    PowerCut,
    /// A node dies in the middle of a write.
    TornWrite,
    /// A node shuts down and starts again.
    Restart,
    /// A node's messages take long.
    SlowNode,
    /// A node's disk takes long.
    SlowDisk,
    /// The disk reports an error; the engine is reopened.
    DiskError,
    /// The disk is full for a while.
    DiskFull,
    /// A wall clock jumps.
    ClockJump,
    /// A process stands still for a while, and then continues.
    Freeze,
}

impl FaultKind {
    const ALL: [Self; 15] = [
        Self::Split,
        Self::Bridge,
        Self::OneWay,
        Self::Flap,
        Self::Isolate,
        Self::Swizzle,
        Self::Crash,
        Self::PowerCut,
        Self::TornWrite,
        Self::Restart,
        Self::SlowNode,
        Self::SlowDisk,
        Self::DiskError,
        Self::DiskFull,
        Self::ClockJump,
    ];
}

impl Scenario {
    /// Draws the scenario of a seed. `steps` replaces the number of operations.
    #[must_use]
    pub fn draw(seed: u64, dice: &mut Dice, steps: Option<usize>) -> Self {
        let nodes = dice.pick(&[3, 3, 3, 3, 3, 5, 5, 1]);
        let faults = faults(dice, nodes);
        let mut keyspaces = keyspaces(dice, nodes);
        if seed.is_multiple_of(3) {
            for (_, spec) in &mut keyspaces {
                *spec = spec.with_quorum(QuorumMode::Sloppy);
            }
        }

        Self {
            seed,
            nodes,
            clients: dice.pick(&[2, 3, 4]),
            steps: steps.unwrap_or(dice.pick(&[60, 90, 140])),
            keyspaces,
            kinds: kinds(dice),
            network: network(dice),
            storage: storage(dice),
            limits: limits(seed, dice),
            skew_ms: dice.pick(&[0, 100, 20_000]),
            lasting_fault: dice.percent(40),
            dark_end: dice.percent(25),
            script: Vec::new(),
            loser: None,
            duplicates: Vec::new(),
            newcomers: 0,
            regions: Vec::new(),
            area: None,
            region_steps: Vec::new(),
            leavers: Vec::new(),
            rots: false,
            scrub_period_s: 3_600,
            handoff: HandoffLimits::default(),
            repair: RepairConfig::default(),
            tombstone_gc: GcConfig::default(),
            is_loaded: false,
            // Small databases fit into it.
            page_cache_bytes: 256 << 10,
            file_bytes_max: if seed % 5 == 2 { 4 << 10 } else { u64::MAX },
            faults,
        }
    }

    /// Returns how many of the first machines are seeds for all. If one machine may lose its disk,
    /// there is a second seed that still knows the cluster. With regions, all founders are seeds,
    /// because a whole region may lose its disks.
    #[must_use]
    pub fn seeds(&self) -> usize {
        if !self.regions.is_empty() {
            self.nodes
        } else if self.loser.is_some() {
            self.nodes.min(2)
        } else {
            1
        }
    }

    /// Returns the times of all planned faults.
    pub(super) fn planned_times(&mut self) -> impl Iterator<Item = &mut Duration> {
        self.script
            .iter_mut()
            .map(|(at, _)| at)
            .chain(self.region_steps.iter_mut().map(|(at, _)| at))
    }

    /// Returns the number of machines with a node of their own, including those that join later.
    #[must_use]
    pub fn machines(&self) -> usize {
        self.nodes + self.newcomers
    }

    /// Returns the number of all machines, including those that run a node a second time.
    #[must_use]
    pub fn hosts(&self) -> usize {
        self.machines() + self.duplicates.len()
    }

    /// Returns the node that this machine runs.
    #[must_use]
    pub fn name_of(&self, host: usize) -> usize {
        host.checked_sub(self.machines()).map_or(host, |duplicate| self.duplicates[duplicate])
    }

    /// Returns the region of a machine.
    #[must_use]
    pub fn region_of(&self, host: usize) -> &'static str {
        self.regions.get(self.name_of(host)).copied().unwrap_or_default()
    }

    #[must_use]
    pub fn nodes_in(&self, region: &str) -> Vec<usize> {
        (0..self.machines()).filter(|node| self.region_of(*node) == region).collect()
    }

    /// Returns the links in both directions between a region and another one, or all others.
    #[must_use]
    pub fn links(&self, region: &str, other: Option<&str>) -> Vec<(usize, usize)> {
        let (inside, mut outside): (Vec<_>, Vec<_>) =
            (0..self.hosts()).partition(|host| self.region_of(*host) == region);
        outside.retain(|host| other.is_none_or(|other| self.region_of(*host) == other));
        inside.iter().flat_map(|&a| outside.iter().flat_map(move |&b| [(a, b), (b, a)])).collect()
    }

    /// Returns the machine that runs this node a second time, if there is one.
    #[must_use]
    pub fn duplicate_of(&self, node: usize) -> Option<usize> {
        self.duplicates
            .iter()
            .position(|duplicate| *duplicate == node)
            .map(|duplicate| self.machines() + duplicate)
    }
}

fn keyspaces(dice: &mut Dice, nodes: usize) -> Vec<(KeyspaceName, KeyspaceSpec)> {
    let classes: &[(u8, u8, u8)] = if nodes == 1 {
        &[(3, 0, 0), (1, 1, 1)]
    } else {
        &[
            (3, 0, 0),
            (3, 0, 0),
            (3, 2, 2),
            (3, 1, 3),
            (3, 3, 1),
            (3, 1, 1),
            (3, 3, 3),
            (2, 0, 0),
            (1, 1, 1),
        ]
    };
    let spec = |dice: &mut Dice, layout, conflict| {
        let (n, r, w) = dice.pick(classes);
        KeyspaceSpec {
            class: ReplicationClass::new(n, r, w),
            layout,
            kind: KeyspaceKind::merging(conflict),
            ..USUAL
        }
    };
    let name = |name: &str| KeyspaceName::new(name).expect("lower-case letters are a name");
    vec![
        (name("app"), spec(dice, KeyspaceLayout::Collection, Conflict::Siblings)),
        (name("cache"), spec(dice, KeyspaceLayout::Key, Conflict::Lww)),
        (name("more"), {
            let layout = dice.pick(&[KeyspaceLayout::Collection, KeyspaceLayout::Key]);
            let conflict = dice.pick(&[Conflict::Siblings, Conflict::Lww]);
            spec(dice, layout, conflict)
        }),
    ]
}

fn kinds(dice: &mut Dice) -> Vec<KeyKind> {
    let mut kinds = dice.shuffled(KeyKind::ALL.to_vec());
    kinds.truncate(dice.pick(&[1, 2, 4, 8, 8]));
    kinds
}

fn network(dice: &mut Dice) -> NetworkProfile {
    NetworkProfile {
        delay_us: dice.pick(&[(100, 400), (100, 5_000), (1_000, 60_000)]),
        straggler_permille: dice.pick(&[0, 10, 50]),
        loss_permille: dice.pick(&[0, 0, 10, 50]),
        duplicate_permille: dice.pick(&[0, 10, 100]),
        notice_ms: dice.pick(&[200, 1_000, 3_000]),
    }
}

fn storage(dice: &mut Dice) -> StorageProfile {
    StorageProfile {
        budget_bytes: dice.pick(&[8 << 10, 24 << 10, 4 << 20]),
        write_us: dice.pick(&[(50, 300), (500, 5_000), (1_000, 40_000)]),
        read_us: dice.pick(&[(20, 200), (100, 5_000)]),
        done_us: dice.pick(&[(0, 50), (0, 20_000)]),
        has_reader: dice.percent(70),
    }
}

fn faults(dice: &mut Dice, nodes: usize) -> FaultProfile {
    let kinds: Vec<FaultKind> = FaultKind::ALL
        .into_iter()
        .filter(|kind| {
            nodes > 1
                || !matches!(
                    kind,
                    FaultKind::Split
                        | FaultKind::Bridge
                        | FaultKind::OneWay
                        | FaultKind::Flap
                        | FaultKind::Isolate
                        | FaultKind::Swizzle
                )
        })
        .collect();
    let kinds = match dice.index(10) {
        0 => Vec::new(),
        1..=6 => {
            let mut some = dice.shuffled(kinds);
            some.truncate(3);
            some
        }
        _ => kinds,
    };
    FaultProfile {
        kinds,
        pause_ms: dice.pick(&[(50, 500), (200, 2_000)]),
        lasts_ms: dice.pick(&[(50, 500), (300, 3_000), (2_000, 8_000)]),
        from_start: dice.percent(30),
    }
}

fn limits(seed: u64, dice: &mut Dice) -> Limits {
    let mut usual = Limits::default();
    if seed % 10 == 2 {
        usual.crowd_sessions_max = 1;
    }
    match dice.index(4) {
        0 => Limits { siblings_max: 2, ..usual },
        1 => Limits { siblings_max: 5, gaps_max: 4, object_bytes_max: 3_000, ..usual },
        _ => usual,
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, nodes, clients, steps, newcomers, leavers, .. } = self;
        writeln!(f, "seed {seed}: {nodes} nodes, {clients} clients, {steps} operations")?;
        if !self.regions.is_empty() {
            writeln!(f, "  regions {:?}, {:?}, {:?}", self.regions, self.area, self.region_steps)?;
        }
        if *newcomers > 0 {
            writeln!(f, "  {newcomers} nodes come later, {leavers:?} leave")?;
        }

        for (name, spec) in &self.keyspaces {
            let ReplicationClass { n, r, w, .. } = spec.class;
            writeln!(
                f,
                "  keyspace {name}: n {n}, r {r}, w {w}, {:?}, {:?}",
                spec.layout, spec.kind
            )?;
        }
        writeln!(f, "  {:?}", self.network)?;
        writeln!(f, "  {:?}", self.storage)?;
        writeln!(f, "  {:?}", self.faults)?;
        writeln!(f, "  {:?}", self.kinds)?;
        writeln!(f, "  {:?}", self.tombstone_gc)?;

        if let Some(loser) = self.loser {
            writeln!(f, "  node {loser} loses its disk: {:?}", self.script)?;
        }
        if self.loser.is_none() && !self.duplicates.is_empty() {
            writeln!(f, "  nodes {:?} run twice: {:?}", self.duplicates, self.script)?;
        }
        writeln!(
            f,
            "  siblings at most {}, clocks {} ms apart",
            self.limits.siblings_max, self.skew_ms
        )
    }
}

/// Kinds of keys, by the operations on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// Register values, written by sessions.
    Register,
    /// On and off.
    Flag,
    /// A few elements, added and removed.
    Set,
    /// Additions and resets.
    Counter,
    /// Fields of every type.
    Map,
    /// Operations of every type.
    Mixed,
    /// Elements, each added once, some without a session.
    LooseSet,
    /// Additions, some without a session.
    LooseCounter,
}

impl KeyKind {
    /// All kinds.
    pub const ALL: [Self; 8] = [
        Self::Register,
        Self::Flag,
        Self::Set,
        Self::Counter,
        Self::Map,
        Self::Mixed,
        Self::LooseSet,
        Self::LooseCounter,
    ];

    /// Returns whether some operations on the key come from clients without a session.
    #[must_use]
    pub fn is_loose(self) -> bool {
        matches!(self, Self::LooseSet | Self::LooseCounter)
    }

    /// Returns the name of the key.
    #[must_use]
    pub fn key(self) -> Bytes {
        Bytes::from_static(match self {
            Self::Register => b"register",
            Self::Flag => b"flag",
            Self::Set => b"set",
            Self::Counter => b"counter",
            Self::Map => b"map",
            Self::Mixed => b"mixed",
            Self::LooseSet => b"loose-set",
            Self::LooseCounter => b"loose-counter",
        })
    }
}

/// The collection of all keys in keyspaces with collections.
pub const COLLECTION: &[u8] = b"room";
