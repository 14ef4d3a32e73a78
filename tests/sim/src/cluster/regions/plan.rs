//! The scenario of a history with regions.
//!
//! Shape: the last region may be removed, wiped or lost. Around that time the area changes and a
//! node joins. In the first region, a node leaves and a disk is lost. Any region may be cut off or
//! lose power.
//! Rule: the faults stay within the promises. A majority keeps its disks during a wipe, and no
//! keyspace loses its only region.

use std::time::Duration;

use shoal_protocol::client::KeyspaceLayout;
use shoal_protocol::id::ReplicationClass;
use shoal_protocol::object::Limits;
use shoal_protocol::region::{Area, Level};

use super::users::KEYS_COUNT;
use super::{AREA, RegionStep};
use crate::cluster::Options;
use crate::cluster::dice::Dice;
use crate::cluster::faults::{Act, Talk};
use crate::cluster::scenario::{FaultKind, KeyKind, Scenario};

impl Options {
    /// Lets the seed choose the clients, unless they are named. The costly ones are rare.
    pub(in crate::cluster) fn with_regional_clients(mut self, seed: u64) -> Self {
        if self.regions && !(self.consistent || self.days || self.documents) {
            // A prime, because other settings follow the small divisors of the seed.
            let slot = seed % 101;
            self.consistent = slot % 5 == 1;
            self.days = slot % 20 == 4;
            self.documents = slot % 10 == 7 || slot == 24;
        }
        self
    }
}

impl Scenario {
    /// Puts the nodes into regions, and adds their faults.
    pub(in crate::cluster) fn spread(&mut self, dice: &mut Dice, options: Options) {
        let sizes = dice.pick(&SIZES);
        self.regions = NAMES
            .into_iter()
            .zip(sizes)
            .flat_map(|(name, size)| std::iter::repeat_n(name, *size))
            .collect();
        self.nodes = self.regions.len();
        self.limits = Limits::default();
        self.tighten_repair();

        // The checkers of these clients expect a read in any region to show every acknowledged
        // write.
        let is_global = options.days || options.documents;
        let (n, r, w) = dice.pick(&[(3, 0, 0), (3, 0, 0), (3, 0, 0), (3, 1, 3)]);
        for (_, spec) in &mut self.keyspaces {
            spec.class = ReplicationClass::new(n, r, w);
            spec.level = if is_global { Level::Global } else { Level::Local };
        }
        let has_users = !is_global && !options.consistent;
        if has_users {
            self.keyspaces.truncate(1);
            self.keyspaces[0].1.layout = KeyspaceLayout::Key;
            self.kinds =
                [[KeyKind::Counter; KEYS_COUNT / 2], [KeyKind::Set; KEYS_COUNT / 2]].concat();
            self.rots = dice.percent(20);
        }
        if self.rots {
            // Bits flip only in the rows file, so rows must be flushed.
            self.scrub_period_s = 20;
            self.storage.budget_bytes = 8 << 10;
        }

        let at = dice.millis((2_000, 5_000));
        self.end_last_region(dice, options, at);
        // Votes survive the loss of a region only if two others keep theirs.
        let keeps_votes = options.consistent && self.doomed_region().is_some();
        let count_min = if self.region_steps.is_empty() { 1 } else { 2 };
        let area =
            Area::new(AREA, self.draw_regions(dice, if keeps_votes { 3 } else { count_min }));
        self.area = Some(Area { is_confined: has_users && dice.percent(30), ..area });
        self.change_nodes(dice, at, !keeps_votes);
        for _ in 0..dice.pick(&[0, 0, 1, 2]) {
            let regions = self.draw_regions(dice, if keeps_votes { 3 } else { 1 });
            self.region_steps.push((around(dice, at), RegionStep::Move(regions)));
        }

        if !self.faults.kinds.is_empty() && dice.percent(40) {
            self.faults.kinds.push(FaultKind::Freeze);
        }
        // A second process would take the place of an original that is cut off.
        for _ in 0..if self.duplicates.is_empty() { dice.between(1, 3) } else { 0 } {
            self.add_outage(dice);
        }
    }

    /// Returns the region that loses all its data in this history.
    pub(in crate::cluster) fn doomed_region(&self) -> Option<&'static str> {
        self.region_steps.iter().find_map(|(_, step)| step.victim())
    }

    pub(in crate::cluster) fn is_confined(&self) -> bool {
        self.area.as_ref().is_some_and(|area| area.is_confined)
    }

    fn end_last_region(&mut self, dice: &mut Dice, options: Options, at: Duration) {
        let last = self.regions[self.nodes - 1];
        let size = self.nodes_in(last).len();
        let may_lose = !options.consistent || last == NAMES[2];
        self.region_steps = match dice.index(10) {
            0 | 1 if self.nodes - size >= STAYING_MIN => vec![(at, RegionStep::Remove(last))],
            2..=4 if may_lose && 2 * size < self.nodes => vec![(at, RegionStep::Wipe(last))],
            5 | 6 if may_lose && !options.documents => {
                vec![
                    (at, RegionStep::Lose(last)),
                    (at + dice.millis((500, 4_000)), RegionStep::GiveUp(last)),
                ]
            }
            _ => Vec::new(),
        };
    }

    /// Returns some of the regions in any order, but not only one that ends.
    fn draw_regions(&self, dice: &mut Dice, count_min: usize) -> Vec<&'static str> {
        let mut regions =
            dice.shuffled(NAMES.into_iter().filter(|name| self.regions.contains(name)).collect());
        let needs_second = self.ending_region() == Some(regions[0]);
        regions
            .truncate(count_min.max(dice.pick(&[1, 2, 3, 3])).max(1 + usize::from(needs_second)));
        regions
    }

    /// Returns the region that is removed, wiped or lost.
    fn ending_region(&self) -> Option<&'static str> {
        let ends = self.region_steps.iter().any(|(_, step)| !matches!(step, RegionStep::Move(_)));
        ends.then_some(self.regions[self.nodes - 1])
    }

    /// Lets nodes join, leave and lose their disks. A region that loses one disk always has three
    /// members.
    fn change_nodes(&mut self, dice: &mut Dice, at: Duration, may_lose: bool) {
        let count_in =
            |region: Option<&str>| region.map_or(0, |region| self.nodes_in(region).len());
        let size = count_in(Some(NAMES[0]));
        let ending = count_in(self.ending_region());
        let doomed = count_in(self.doomed_region());
        let has_spare = 2 * (doomed + 1) < self.nodes;
        if may_lose && has_spare && size >= 3 && dice.percent(50) {
            let node = dice.index(size);
            self.lose_disks(dice, node);
            self.vary_wipes(dice);
        }

        if dice.percent(30) {
            let last = self.regions[self.nodes - 1];
            let stays = ending == 0 || self.region_steps.contains(&(at, RegionStep::Wipe(last)));
            self.newcomers = 1;
            self.regions.push(if stays && dice.percent(50) { last } else { NAMES[0] });
            self.script.push((around(dice, at), Act::Boot(self.nodes)));
        }

        let may_leave =
            if self.loser.is_some() { size > 3 && doomed == 0 } else { size > 1 && has_spare };
        if may_leave && self.machines() - ending > STAYING_MIN && dice.percent(25) {
            self.leavers.push(dice.index(size));
        }
    }

    fn add_outage(&mut self, dice: &mut Dice) {
        let regions = self.draw_regions(dice, 2);
        let from = dice.millis((0, 7_000));
        let until = from + dice.millis((500, 6_000));
        let nodes = self.nodes_in(regions[0]).into_iter();
        let acts: Vec<[Act; 2]> = match dice.index(5) {
            0 => nodes.map(|node| [Act::Crash(node), Act::Boot(node)]).collect(),
            1 => nodes.map(|node| [Act::Hush(node, Talk::FarCopies), Act::Hear(node)]).collect(),
            kind => {
                let links = self.links(regions[0], (kind == 2).then_some(regions[1]));
                vec![[Act::Stop(links.clone()), Act::Free(links)]]
            }
        };
        self.script.extend(acts.into_iter().flat_map(|[begin, end]| [(from, begin), (until, end)]));
    }
}

/// Returns a time near `at`, mostly before it. `at` must be at least two seconds.
fn around(dice: &mut Dice, at: Duration) -> Duration {
    at + dice.millis((0, 3_000)) - Duration::from_secs(2)
}

const NAMES: [&str; 3] = ["eu", "us", "ap"];
/// Nodes in each region. Most clusters are small, because the cost grows with the pairs of nodes.
const SIZES: [&[usize]; 12] = [
    &[2, 1],
    &[1, 1, 1],
    &[1, 1, 1],
    &[3, 1],
    &[2, 2],
    &[2, 1, 1],
    &[3, 1, 1],
    &[3, 1, 1],
    &[3, 2],
    &[4, 1],
    &[3, 3],
    &[3, 1, 3],
];
/// The administrator lets no node leave unless so many stay.
const STAYING_MIN: usize = 3;
