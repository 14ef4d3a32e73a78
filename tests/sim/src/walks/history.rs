//! Histories of one walk, with ranges of two rows and tiny pages.
//!
//! Shape: side 0 walks a partition with side 1. Between its steps both sides take writes, flush,
//! purge tombstones and lose their snapshots, and messages get lost. At a random page an `Incident`
//! happens.
//! Rule: at the moment at which the walk is reported as complete, the disk of each side has all
//! that it is *owed*: what the other had synced when the walk was asked for, unless that was lost
//! or deleted.

use std::time::Duration;

use shoal_core::repair::{RepairConfig, RepairInput};
use shoal_core::rules::Rule;
use shoal_protocol::id::{KeyspaceId, NodeId};
use shoal_protocol::object::Object;
use shoal_protocol::time::Day;
use shoal_storage::{Fanout, RowKey};

use super::{KEYSPACES, Replicas, WalkSettings, keys, value};
use crate::cluster::dice::Dice;
use crate::cluster::disk::{SimDisk, Survival};
use crate::storage::partition;

/// What happens in the middle of a walk. A number is that of a side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Incident {
    Crash(usize),
    /// The peer starts again with an empty disk.
    Wipe,
    /// A side loses rows, and raises its refill count.
    Loss(usize),
    /// The peer gets the last writes of a day, and tombstone GC wants to settle that day.
    DayClosed,
    /// The peer gets the last writes before it learns of a new layout, and rebalancing wants to
    /// pull from it.
    Fenced,
    /// The walking side gets its last writes, and the partition then moves to other nodes.
    GivenAway,
    /// Both sides purge deleted values.
    Horizon,
    /// The peer has unreadable rows from the start.
    Rot,
}

impl Incident {
    pub const ALL: [Self; 10] = [
        Self::Crash(0),
        Self::Crash(1),
        Self::Wipe,
        Self::Loss(0),
        Self::Loss(1),
        Self::DayClosed,
        Self::Fenced,
        Self::GivenAway,
        Self::Horizon,
        Self::Rot,
    ];
}

struct WalkHistory {
    replicas: Replicas,
    keys: Vec<RowKey>,
    /// For each side and key.
    owed: [Vec<Object>; 2],
}

/// Runs one history, with a broken rule if one is given.
///
/// # Errors
/// The promise that was broken.
pub fn run(seed: u64, incident: Incident, broken: Option<Rule>) -> Result<(), String> {
    Rule::break_only(broken);
    let mut history = WalkHistory::draw(Dice::new(seed));
    let is_doomed = incident == Incident::Rot;
    if is_doomed {
        history.rot();
    }
    history.replicas.connect(0);

    let until = history.replicas.after(Duration::from_mins(if is_doomed { 1 } else { 30 }));
    let mut at_page = Some(history.replicas.dice.between(1, 30));
    loop {
        let [walker, peer] = &history.replicas.sides[..] else {
            unreachable!("there are two sides")
        };
        let reports = if incident == Incident::Fenced && at_page.is_none() {
            &walker.pulled
        } else {
            &walker.equal
        };
        if !reports.is_empty() {
            break;
        } else if at_page.take_if(|at| peer.pages_count >= *at).is_some() {
            history.cause(incident);
        } else if history.replicas.dice.percent(10) {
            history.disturb();
        } else if !history.replicas.step(until) {
            return if is_doomed { Ok(()) } else { Err("the walk does not end".into()) };
        }
    }
    history.check(incident == Incident::Horizon && at_page.is_none())
}

impl WalkHistory {
    fn draw(mut dice: Dice) -> Self {
        let cut_ranges_max = dice.pick(&[2, 8, 1_000]);
        let page_bytes_max = dice.pick(&[1, 300, 300, 20_000]);
        let repair = RepairConfig { cut_ranges_max, page_bytes_max, ..RepairConfig::default() };
        let first = dice.below(1_000_000);
        let keys: Vec<RowKey> = KEYSPACES
            .into_iter()
            .flat_map(|keyspace| keys(keyspace, first..first + KEYS_COUNT as u64))
            .collect();
        let mut replicas = Replicas::new(
            2,
            vec![partition()],
            WalkSettings { repair, fanout: Fanout::PAIRS },
            dice,
        );
        let Replicas { sides, dice, loss_percent, .. } = &mut replicas;
        *loss_percent = dice.pick(&[0, 3]);

        let held_percent = dice.pick(&[50, 85]);
        let mut owed = [(); 2].map(|()| vec![Object::default(); keys.len()]);
        for (index, key) in keys.iter().enumerate().chain(keys.iter().enumerate().step_by(5)) {
            let is_tombstone = key.keyspace() == TOMBSTONES;
            let value = value(dice, if is_tombstone { FIRST_HORIZON } else { NEXT_HORIZON }, 16);
            let delta =
                if is_tombstone { Object::of_context(value.context().clone()) } else { value };
            for side in (0..2).filter(|_| dice.percent(held_percent)) {
                sides[side].write(key, &delta);
                owed[1 - side][index].merge_into(&delta);
            }
        }
        for side in sides {
            side.set_horizon(FIRST_HORIZON);
            side.settle();
        }
        Self { replicas, keys, owed }
    }

    /// The walk may never end, but it must not be reported as complete without the damaged rows.
    fn rot(&mut self) {
        self.owed[1].clear();
        let peer = &mut self.replicas.sides[1];
        peer.flush();
        peer.settle();
        let disk = peer.disk.copy();
        let file = disk.bytes("rows.redb");
        for (_, value) in self.owed[0].iter().flat_map(Object::siblings).step_by(3).take(3) {
            let is_there =
                |at: &usize| file[*at] == value.bytes[0] && file[*at..].starts_with(&value.bytes);
            for at in (0..file.len()).filter(is_there) {
                disk.flip("rows.redb", at + 1, 0);
            }
        }
        self.replicas.restart(1, disk);
    }

    fn disturb(&mut self) {
        let side = self.replicas.dice.index(2);
        match self.replicas.dice.index(12) {
            0..5 => drop(self.write(side)),
            5..8 => self.replicas.sides[side].flush(),
            8..11 => self.replicas.sides[side].end_snapshots(),
            _ => self.replicas.sides[side].purge(TOMBSTONES),
        }
    }

    fn write(&mut self, side: usize) -> (usize, Object) {
        let Replicas { sides, dice, .. } = &mut self.replicas;
        let index = dice.pick(&[0, 3 * KEYS_COUNT]) + dice.index(KEYS_COUNT);
        let delta = value(dice, Day(9), 16);
        sides[side].write(&self.keys[index], &delta);
        (index, delta)
    }

    /// Gives a side some synced writes that the other one is owed.
    fn write_owed(&mut self, side: usize) {
        for _ in 0..4 {
            let (index, delta) = self.write(side);
            self.owed[1 - side][index].merge_into(&delta);
        }
        self.replicas.sides[side].settle();
    }

    fn cause(&mut self, incident: Incident) {
        match incident {
            Incident::Crash(side) => {
                let survival = self.replicas.dice.pick(&Survival::ALL);
                self.replicas.restart(side, self.replicas.sides[side].disk.crash(survival, 0));
                self.replicas.connect(0);
            }
            Incident::Wipe => {
                self.replicas.restart(1, SimDisk::default());
                self.owed[0].clear();
            }
            Incident::Loss(side) => {
                self.replicas.sides[side].lose(KEYSPACES[0]);
                self.owed[1 - side][..KEYS_COUNT].fill(Object::default());
            }
            Incident::DayClosed => {
                self.write_owed(1);
                self.replicas.sides[0].tell(RepairInput::Restart);
            }
            Incident::Fenced => {
                self.write_owed(1);
                self.owed[1].clear();
                self.replicas.sides[0]
                    .tell(RepairInput::Wanted { pulls: [(partition(), NodeId(1))].into() });
            }
            Incident::GivenAway => {
                self.write_owed(0);
                self.owed[0].clear();
                self.replicas.hold(0, true);
            }
            Incident::Horizon => {
                for (side, owed) in self.replicas.sides.iter_mut().zip(&mut self.owed) {
                    side.purge(DELETED);
                    side.set_horizon(NEXT_HORIZON);
                    owed[2 * KEYS_COUNT..3 * KEYS_COUNT].fill(Object::default());
                }
            }
            Incident::Rot => {}
        }
    }

    fn check(&self, has_deleted: bool) -> Result<(), String> {
        for (side, owed) in self.owed.iter().enumerate().filter(|(_, owed)| !owed.is_empty()) {
            for ((key, held), owed) in
                self.keys.iter().zip(self.replicas.sides[side].durable(&self.keys)).zip(owed)
            {
                if owed.siblings().any(|(dot, _)| held.siblings().all(|(kept, _)| kept != dot)) {
                    return Err(format!("side {side} lacks a value of {key:?}"));
                }
                if has_deleted && key.keyspace() == DELETED && !held.is_vacant() {
                    return Err(format!("side {side} has a deleted value of {key:?}"));
                }
            }
        }
        Ok(())
    }
}

/// Keys in each keyspace.
const KEYS_COUNT: usize = 12;
/// Its rows are tombstones that may be purged from the start.
const TOMBSTONES: KeyspaceId = KEYSPACES[1];
/// Its values are deleted and purged at the next horizon.
const DELETED: KeyspaceId = KEYSPACES[2];
const FIRST_HORIZON: Day = Day(1);
const NEXT_HORIZON: Day = Day(3);
