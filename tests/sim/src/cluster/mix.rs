//! The mix: a history with all kinds of faults at once, in addition to the random events of its
//! seed.
//!
//! What: nodes join and leave; one machine loses its disk or its WAL, gets back an older copy of
//! it, or runs next to a copy of itself; nodes run twice; processes stand still; bits flip. All
//! other faults happen as well, in strict and sloppy keyspaces.
//! Rule: the faults stay within the promises (docs/design/README.md#promises). Only one machine at
//! a time loses data, and every write is on two others or is repeated.

use shoal_core::repair::HandoffLimits;
use shoal_protocol::id::ReplicationClass;

use super::dice::Dice;
use super::faults::Act;
use super::scenario::{FaultKind, NetworkProfile, Scenario};

impl Scenario {
    /// Adds these faults to the scenario. `nodes` replaces the random number of nodes.
    pub fn mix(&mut self, dice: &mut Dice, nodes: Option<u8>) {
        let grows = dice.percent(60);
        let loses = dice.percent(60);
        let drawn = if grows { dice.pick(&[3, 3, 4, 5]) } else { self.nodes.max(3) };
        self.nodes = nodes.map_or(drawn, usize::from);
        self.rots = dice.percent(25);
        let with_one_write = if loses || self.rots { (3, 0, 0) } else { (3, 3, 1) };
        // Use one replication class for all keyspaces, because repairing and moving the partitions
        // of several classes would take most of the time.
        let (n, r, w) = dice.pick(&[(3, 0, 0), (3, 0, 0), (3, 2, 2), (3, 1, 3), with_one_write]);
        for (_, spec) in self.keyspaces.iter_mut() {
            spec.class = ReplicationClass::new(n, r, w);
        }

        if grows {
            self.grow(dice);
        }
        if loses {
            let node = dice.index(self.machines());
            self.lose_disks(dice, node);
        }
        if self.rots {
            self.scrub_period_s = 20;
        }
        if !self.faults.kinds.is_empty() && dice.percent(40) {
            self.faults.kinds.push(FaultKind::Freeze);
        }
        self.lasting_fault &= !grows && !loses;
        self.tighten_repair();

        // Use another generator, so that seeds without duplicate nodes give the same histories as
        // before.
        let mut apart = Dice::new(!self.seed);
        if loses {
            self.empty_copies(&mut apart);
            self.vary_wipes(&mut apart);
        } else if !grows && apart.percent(70) {
            self.run_twice(&mut apart);
        }
    }

    pub(super) fn tighten_repair(&mut self) {
        // In some of the histories with sloppy keyspaces, the space for hints is full after a few
        // writes.
        if self.seed % 6 == 3 {
            self.handoff = HandoffLimits {
                hint_bytes_per_target_max: 200,
                hint_bytes_max: 300,
                ..HandoffLimits::default()
            };
        }

        // Most walks take several pages and cuts, although there are few keys.
        if self.seed % 5 != 4 {
            self.repair.cut_ranges_max = 3;
            self.repair.page_bytes_max = 300;
        }
    }

    /// Lets nodes join and leave while clients work. Three nodes stay.
    fn grow(&mut self, dice: &mut Dice) {
        self.newcomers = dice.pick(&[1, 2, 2, 3]);
        let most = self.machines() - 3;
        let all = dice.shuffled((0..self.machines()).collect());
        self.leavers = all.into_iter().take(dice.index(most + 1)).collect();
        for node in self.nodes..self.machines() {
            self.script.push((dice.millis((0, 6_000)), Act::Boot(node)));
        }
    }

    /// Lets one machine lose its disk, get an older one, or run next to a copy, perhaps several
    /// times.
    pub(super) fn lose_disks(&mut self, dice: &mut Dice, node: usize) {
        self.loser = Some(node);
        let times = if dice.percent(30) { 1 } else { dice.between(1, 3) };
        for _ in 0..times {
            let at = dice.millis((0, 4_000));
            let act = dice.pick(&[Act::Wipe, Act::Restore, Act::Copy])(node);
            if matches!(act, Act::Copy(_)) {
                self.duplicates = vec![node];
            }
            self.script.push((at, act));
            self.script.push((at + dice.millis((0, 2_000)), Act::Boot(node)));
        }
    }

    /// Gives some of the second processes an empty disk instead of a copy.
    fn empty_copies(&mut self, dice: &mut Dice) {
        for (_, act) in &mut self.script {
            if let Act::Copy(node) = *act
                && dice.percent(40)
            {
                *act = Act::Duplicate(node);
            }
        }
    }

    /// Lets some of the wiped machines lose only their WAL, or start from a snapshot as the runbook
    /// says.
    pub(super) fn vary_wipes(&mut self, dice: &mut Dice) {
        let is_only_loss =
            self.script.iter().filter(|(_, act)| !matches!(act, Act::Boot(_))).count() == 1;
        let mut before = Vec::new();
        for (at, act) in &mut self.script {
            let Act::Wipe(node) = *act else { continue };
            if dice.percent(35) {
                *act = Act::LoseWal(node);
            } else if is_only_loss && !at.is_zero() && dice.percent(50) {
                *act = Act::Mount(node);
                before.extend([
                    (*at / 2, Act::Snapshot(node)),
                    (*at / 2, Act::DeclareSnapshot(node)),
                ]);
            }
        }
        self.script.extend(before);
    }

    /// Runs some or all nodes a second time, with empty or copied disks. These processes start,
    /// restart and end. The original processes can always be reached, never stand still and have
    /// working disks, because a second process takes the place of an original that does not
    /// respond.
    fn run_twice(&mut self, dice: &mut Dice) {
        self.network = NetworkProfile::CALM;
        self.faults.kinds.retain(|kind| matches!(kind, FaultKind::SlowDisk | FaultKind::ClockJump));
        let count = dice.pick(&[1, 2, self.nodes, self.nodes]);
        self.duplicates = dice.shuffled((0..self.nodes).collect());
        self.duplicates.truncate(count);
        let empty = dice.pick(&[0, 50, 100]);
        for (duplicate, node) in (self.machines()..).zip(self.duplicates.clone()) {
            for _ in 0..dice.between(1, 2) {
                let at = dice.millis((0, 4_000));
                let act = if dice.percent(empty) { Act::Duplicate(node) } else { Act::Copy(node) };
                self.script.push((at, act));
                if dice.percent(50) {
                    let again = at + dice.millis((200, 8_000));
                    self.script.push((again, Act::Crash(duplicate)));
                    self.script.push((again + dice.millis((0, 500)), Act::Boot(duplicate)));
                }
                if dice.percent(50) {
                    self.script.push((at + dice.millis((1_000, 15_000)), Act::Lose(duplicate)));
                }
            }
        }
    }
}
