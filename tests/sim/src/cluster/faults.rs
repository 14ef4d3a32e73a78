//! The faults of a scenario's nemesis, as data.
//!
//! Shape: `begin` draws one fault and schedules its steps. The last step undoes the fault, so any
//! number of faults can overlap. Sources: the simulation of FoundationDB (swizzle-clogging);
//! docs/design/README.md#failures.

use std::time::Duration;

use super::dice::Dice;
use super::scenario::{FaultKind, Scenario};
use super::world::{Pair, Wake, World};

/// One step of a fault.
#[derive(Clone, Debug)]
pub enum Act {
    /// No message passes between these pairs.
    Stop(Vec<Pair>),
    /// Ends one `Stop` of these pairs.
    Free(Vec<Pair>),
    /// An endpoint's messages take this many times as long.
    SlowNode(usize, u32),
    /// All links and disks have this bandwidth from now on.
    Narrow(Bandwidth),
    /// A machine loses power.
    Crash(usize),
    /// A machine loses its disk, and gets an empty one.
    Wipe(usize),
    /// A machine loses power and gets back the disk of before its last start.
    Restore(usize),
    /// A machine loses power, and the files of its write-ahead logs.
    LoseWal(usize),
    /// A machine loses its first rows file. A running node notices that when it opens the store
    /// again.
    LoseRows(usize),
    /// A copy of a machine's disk is set aside.
    Snapshot(usize),
    /// A machine loses power and gets an empty disk. Its own one is set aside.
    Unmount(usize),
    /// A machine loses power and gets the disk that was set aside.
    Mount(usize),
    /// From now on, a node starts with `--from-snapshot`.
    DeclareSnapshot(usize),
    /// Requests about this topic are lost if this machine sends or receives them.
    Hush(usize, Talk),
    /// Ends `Hush`.
    Hear(usize),
    /// Another machine starts as the same node, with a copy of this one's disk.
    Copy(usize),
    /// Another machine starts as the same node, with an empty disk.
    Duplicate(usize),
    /// A machine loses power and stays off.
    Lose(usize),
    /// Ends `Lose`: the machine starts again.
    Return(usize),
    /// A node is told that it will be stopped.
    Drain(usize),
    /// A process shuts down.
    Halt(usize),
    /// A machine starts.
    Boot(usize),
    /// A process stands still for this long.
    Freeze(usize, Duration),
    /// A wall clock jumps.
    Skew(usize),
    /// A wall clock is set ahead by this time.
    SetClock(usize, Duration),
    /// A wall clock is set behind by this time.
    SetClockBack(usize, Duration),
    /// A fault of a disk.
    Disk(usize, DiskAct),
}

/// Limits of the hardware, in bytes a second.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bandwidth {
    /// From each node to each other one.
    pub link: Option<u64>,
    /// For each write-ahead log.
    pub disk: Option<u64>,
}

/// Topics of requests between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Talk {
    /// The cluster metadata, with the layouts.
    Metadata,
    /// The content of partitions. Without it, no partition can be pulled.
    Repair,
    /// The delivery of hints and pending handoffs.
    Handoff,
    /// All that copies data between regions in the background: relays, handoffs and walks. Reads
    /// still cross.
    FarCopies,
}

/// Faults of a disk.
#[derive(Clone, Copy, Debug)]
pub enum DiskAct {
    /// An I/O error at the n-th operation from now.
    ErrorIn(u64),
    /// An I/O error at the n-th read from now.
    ReadErrorIn(u64),
    /// Power is lost at the n-th operation from now.
    CrashIn(u64),
    /// No space is left.
    Full,
    /// There is space again.
    Free,
    /// Every operation takes this many times as long.
    Slow(u32),
}

/// Begins one fault of the scenario.
pub fn begin(world: &mut World, scenario: &Scenario) {
    if scenario.faults.kinds.is_empty() {
        return;
    }
    let kind = world.dice.pick(&scenario.faults.kinds);
    let lasts = world.dice.millis(scenario.faults.lasts_ms);
    world.count(name(kind));
    for (after, act) in steps(&mut world.dice, scenario, kind, lasts) {
        world.wake(after, Wake::Act(act));
    }
}

fn steps(
    dice: &mut Dice,
    scenario: &Scenario,
    kind: FaultKind,
    lasts: Duration,
) -> Vec<(Duration, Act)> {
    let zero = Duration::ZERO;
    let node = dice.index(scenario.machines());
    let cut = |pairs: Vec<Pair>| vec![(zero, Act::Stop(pairs.clone())), (lasts, Act::Free(pairs))];
    let disk = |act: DiskAct| (zero, Act::Disk(node, act));

    match kind {
        FaultKind::Split => cut(split(&sides(dice, scenario), None)),
        FaultKind::Bridge => cut(split(&sides(dice, scenario), Some(node))),
        FaultKind::Isolate => {
            let sides: Vec<bool> = (0..endpoints(scenario)).map(|end| end == node).collect();
            cut(split(&sides, None))
        }
        FaultKind::OneWay => {
            let pair = dice.pick(&node_pairs(scenario));
            cut(vec![pair])
        }
        FaultKind::Flap => flap(dice, scenario, lasts),
        FaultKind::Swizzle => swizzle(dice, scenario, lasts),
        FaultKind::Crash => vec![(zero, Act::Crash(node)), (lasts, Act::Boot(node))],
        FaultKind::Restart => vec![(zero, Act::Halt(node)), (lasts, Act::Boot(node))],
        FaultKind::PowerCut => (0..scenario.machines())
            .flat_map(|node| {
                let back = lasts / 2 + dice.millis((0, 500));
                [(zero, Act::Crash(node)), (back, Act::Boot(node))]
            })
            .collect(),
        FaultKind::TornWrite => vec![disk(DiskAct::CrashIn(dice.between(1, 60)))],
        FaultKind::SlowNode => {
            vec![(zero, Act::SlowNode(node, 50)), (lasts, Act::SlowNode(node, 1))]
        }
        FaultKind::SlowDisk => {
            vec![
                disk(DiskAct::Slow(dice.pick(&[20, 200]))),
                (lasts, Act::Disk(node, DiskAct::Slow(1))),
            ]
        }
        FaultKind::DiskError if dice.percent(30) => {
            vec![disk(DiskAct::ReadErrorIn(dice.between(1, 5)))]
        }
        FaultKind::DiskError => vec![disk(DiskAct::ErrorIn(dice.between(1, 60)))],
        FaultKind::DiskFull => vec![disk(DiskAct::Full), (lasts, Act::Disk(node, DiskAct::Free))],
        FaultKind::ClockJump => vec![(zero, Act::Skew(node))],
        FaultKind::Freeze => vec![(zero, Act::Freeze(node, lasts))],
    }
}

fn endpoints(scenario: &Scenario) -> usize {
    scenario.hosts() + scenario.clients
}

/// Returns a random side for every endpoint, clients included.
fn sides(dice: &mut Dice, scenario: &Scenario) -> Vec<bool> {
    let mut sides: Vec<bool> = (0..endpoints(scenario)).map(|_| dice.percent(50)).collect();
    // Both sides have a node.
    let first = dice.index(scenario.machines());
    sides[first] = true;
    sides[(first + 1) % scenario.machines()] = false;
    sides
}

fn split(sides: &[bool], bridge: Option<usize>) -> Vec<Pair> {
    let ends = 0..sides.len();
    let pairs = ends.clone().flat_map(|a| ends.clone().map(move |b| (a, b)));
    let apart = |&(a, b): &Pair| sides[a] != sides[b] && bridge != Some(a) && bridge != Some(b);
    pairs.filter(apart).collect()
}

fn node_pairs(scenario: &Scenario) -> Vec<Pair> {
    let nodes = 0..scenario.machines();
    nodes.clone().flat_map(|a| nodes.clone().map(move |b| (a, b))).filter(|(a, b)| a != b).collect()
}

fn flap(dice: &mut Dice, scenario: &Scenario, lasts: Duration) -> Vec<(Duration, Act)> {
    let (a, b) = dice.pick(&node_pairs(scenario));
    let pairs = vec![(a, b), (b, a)];
    let mut at = Duration::ZERO;
    let mut steps = Vec::new();
    while at < lasts {
        steps.push((at, Act::Stop(pairs.clone())));
        at += dice.millis((20, 400));
        steps.push((at, Act::Free(pairs.clone())));
        at += dice.millis((20, 400));
    }
    steps
}

fn swizzle(dice: &mut Dice, scenario: &Scenario, lasts: Duration) -> Vec<(Duration, Act)> {
    let links = dice.some(node_pairs(scenario));
    let each = lasts / 2 / u32::try_from(links.len().max(1)).unwrap_or(1);
    let stop = links.iter().zip(0..).map(|(link, index)| (each * index, Act::Stop(vec![*link])));
    let mut steps: Vec<_> = stop.collect();
    let freed = dice.shuffled(links);
    steps.extend(
        freed
            .into_iter()
            .zip(0..)
            .map(|(link, index)| (lasts / 2 + each * index, Act::Free(vec![link]))),
    );
    steps
}

const fn name(kind: FaultKind) -> &'static str {
    match kind {
        FaultKind::Split => "fault split",
        FaultKind::Bridge => "fault bridge",
        FaultKind::OneWay => "fault one-way",
        FaultKind::Flap => "fault flap",
        FaultKind::Isolate => "fault isolate",
        FaultKind::Swizzle => "fault swizzle",
        FaultKind::Crash => "fault crash",
        FaultKind::PowerCut => "fault power cut",
        FaultKind::TornWrite => "fault torn write",
        FaultKind::Restart => "fault restart",
        FaultKind::SlowNode => "fault slow node",
        FaultKind::SlowDisk => "fault slow disk",
        FaultKind::DiskError => "fault disk error",
        FaultKind::DiskFull => "fault disk full",
        FaultKind::ClockJump => "fault clock jump",
        FaultKind::Freeze => "fault freeze",
    }
}
