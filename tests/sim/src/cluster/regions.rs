//! Histories with two or three regions.
//!
//! Shape: besides the faults of the seed, regions are cut off or lose power, a node joins or leaves, and a disk is lost.
//! The keyspace changes its regions, or a whole region is removed or wiped.
//! Rules: those of `ledger`, and of `world::residency`. Source: docs/design/regions.md#simulation.

mod ledger;
mod users;

use std::time::Duration;

use shoal_protocol::client::{ClientCall, ClientRequest, ClusterRequest, KeyspaceLayout};
use shoal_protocol::cluster::LayoutChange;
use shoal_protocol::id::ReplicationClass;
use shoal_protocol::object::Limits;
use shoal_protocol::region::{Area, Level};

use super::dice::Dice;
use super::faults::{Act, Talk};
use super::scenario::{FaultKind, Scenario};
use super::world::ClientMessage;
use super::{Options, Sim};

/// What happens to whole regions in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegionEvent {
    /// The keyspace gets other regions, several times.
    Moves,
    /// This region is removed while its nodes run.
    Removal(&'static str),
    /// This region loses all its disks at once.
    Wipe(&'static str),
}

impl Scenario {
    /// Puts the nodes into regions, and adds their faults.
    pub(super) fn spread(&mut self, dice: &mut Dice, options: Options) {
        // Their checkers expect that any read shows any write, and that one ack is less than a quorum.
        let is_global = options.days || options.documents;
        let sizes = dice.pick(if is_global { &SIZES[..4] } else { &SIZES[..] });
        self.regions = NAMES.into_iter().zip(sizes).flat_map(|(name, size)| std::iter::repeat_n(name, *size)).collect();
        (self.nodes, self.stores, self.limits) = (self.regions.len(), self.stores.min(2), Limits::default());
        let (n, r, w) = dice.pick(&[(3, 0, 0), (3, 0, 0), (3, 0, 0), (3, 1, 3)]);
        for (_, spec) in &mut self.keyspaces {
            spec.class = ReplicationClass::new(n, r, w);
            spec.level = if is_global { Level::Global } else { Level::Local };
        }
        if !is_global {
            self.keyspaces.truncate(1);
            self.keyspaces[0].1.layout = KeyspaceLayout::Key;
            self.draw_area(dice, options.consistent);
        }

        if !matches!(self.region_event, Some(RegionEvent::Wipe(_))) {
            self.change_first_region(dice, sizes[0]);
        }
        if !self.faults.kinds.is_empty() && dice.percent(40) {
            self.faults.kinds.push(FaultKind::Freeze);
        }
        // A second process would take the place of an original that is cut off.
        for _ in 0..if self.duplicates.is_empty() { dice.between(1, 3) } else { 0 } {
            self.add_outage(dice);
        }
    }

    fn draw_area(&mut self, dice: &mut Dice, is_consistent: bool) {
        let last = self.regions[self.nodes - 1];
        // Empty disks are refilled only beside a majority, and lost votes need an operator.
        let may_wipe = !is_consistent && 2 * self.nodes_in(last).len() < self.nodes;
        let (event, count_min) = match dice.index(10) {
            0..=3 => (Some(RegionEvent::Moves), 1),
            4 => (Some(RegionEvent::Removal(last)), 2),
            5 | 6 if may_wipe => (Some(RegionEvent::Wipe(last)), 2),
            _ => (None, 1),
        };
        let area = Area::new("app", self.draw_regions(dice, count_min));
        self.area = Some(Area { is_confined: !is_consistent && dice.percent(30), ..area });
        self.region_event = event;
    }

    /// Returns some of the regions, in any order.
    fn draw_regions(&self, dice: &mut Dice, count_min: usize) -> Vec<&'static str> {
        let mut regions = dice.shuffled(NAMES.into_iter().filter(|name| self.regions.contains(name)).collect());
        regions.truncate(count_min.max(dice.pick(&[1, 2, 3, 3])));
        regions
    }

    /// Lets nodes join, leave and lose their disks. A region that loses a disk always has three members.
    fn change_first_region(&mut self, dice: &mut Dice, size: usize) {
        if size >= 3 && dice.percent(50) {
            let node = dice.index(size);
            self.lose_disks(dice, node);
            self.vary_wipes(dice);
        }
        if dice.percent(25) {
            self.newcomers = 1;
            self.regions.push(NAMES[0]);
            self.script.push((dice.millis((0, 6_000)), Act::Boot(self.nodes)));
        }
        if (size > 3 || (self.newcomers > 0 && self.loser.is_none())) && dice.percent(50) {
            self.leavers.push(dice.index(size));
        }
    }

    fn add_outage(&mut self, dice: &mut Dice) {
        let regions = self.draw_regions(dice, 2);
        let from = dice.millis((0, 10_000));
        let until = from + dice.millis((500, 8_000));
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

impl Sim {
    /// Begins to check where the keyspace is stored, if it has an area of its own.
    pub(super) fn follow_area(&mut self) {
        if let Some(area) = self.scenario.area.clone() {
            self.world.follow_residency(self.history.spaces[0].id, area, MARKER);
        }
    }

    /// Lets the event of the scenario happen. A wipe happens only once.
    pub(super) fn change_regions(&mut self) {
        let (Some(event), Some(area)) = (self.scenario.region_event, &self.scenario.area) else { return };
        let change = match event {
            RegionEvent::Moves => {
                let regions = self.scenario.draw_regions(&mut self.world.dice, 1);
                self.world.allow_residency(&regions);
                self.world.count("area changes asked for");
                LayoutChange::SetArea(Area { is_confined: area.is_confined, ..Area::new(area.name.clone(), regions) })
            }
            RegionEvent::Removal(region) => {
                // If the request is lost, the nodes leave one by one at the end.
                let mut nodes = self.scenario.nodes_in(region);
                nodes.retain(|node| !self.scenario.leavers.contains(node));
                self.scenario.leavers.extend(nodes);
                self.world.count("region removals asked for");
                LayoutChange::RemoveRegion { region: region.into(), accept_data_loss: false }
            }
            RegionEvent::Wipe(_) => return self.wipe_region(),
        };

        // Clients go on meanwhile, so nothing waits for the response.
        if let Some(node) = self.running_node()
            && let Some(grant) = self.world.grant_session(self.scenario.clients, node)
        {
            let request = ClientRequest::Cluster(ClusterRequest::ChangeLayout(change));
            let call = ClientCall { deadline_ms: DEADLINE.as_millis() as u32, request };
            self.send(node, ClientMessage::Call(grant, Box::new(call)));
        }
    }

    fn wipe_region(&mut self) {
        let Some(region) = self.doomed_region() else { return };
        self.world.count(WIPED);
        for node in self.scenario.nodes_in(region) {
            self.world.act(Act::Wipe(node));
            self.world.act(Act::Boot(node));
        }
    }

    /// Returns the region that is still to be wiped.
    fn doomed_region(&self) -> Option<&'static str> {
        let Some(RegionEvent::Wipe(region)) = self.scenario.region_event else { return None };
        (!self.world.metrics.contains_key(WIPED)).then_some(region)
    }
}

const NAMES: [&str; 3] = ["eu", "us", "ap"];
/// Nodes in each region. Most clusters are small, because the cost grows with the pairs of nodes.
const SIZES: [&[usize]; 8] = [&[3, 3], &[4, 2], &[3, 2, 2], &[3, 3, 3], &[3, 1, 1], &[4, 1], &[2, 2, 1], &[3, 1, 3]];
/// A part of every key.
const MARKER: &str = "resident-key";
const WIPED: &str = "regions wiped";
const DEADLINE: Duration = Duration::from_secs(2);
