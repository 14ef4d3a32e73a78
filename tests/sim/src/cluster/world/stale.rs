//! Disks that are wiped, restored to an older state, or copied for a second process of the same
//! node.
//!
//! docs/design/membership.md#what-the-check-misses lists the cases that nodes cannot detect: a
//! copy, while no node can ask the original process; and an older disk, while all nodes that know
//! its later state are unreachable. When a history reaches such a case, the world ends the stale
//! process and counts the case. Otherwise such histories would only show known losses. If a node
//! could have detected the stale disk and did not, the history continues, and the checkers find
//! what clients miss.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_core::cluster::set_aside::Ending;
use shoal_core::replica::process_actor;
use shoal_protocol::id::{Actor, NodeId};
use shoal_protocol::object::Object;
use shoal_protocol::time::Instant;
use shoal_storage::StoreDone;
use shoal_storage::engine::{Disk, set_aside};

use super::storage::StorageStep;
use super::{Event, World};
use crate::cluster::disk::SimDisk;

/// What the world knows about the machine that loses its disk, and about the process that runs on a
/// copy of it.
#[derive(Debug, Default)]
pub(super) struct Stale {
    /// The machine's disk as it was before its last start.
    older: Option<SimDisk>,
    /// The nodes that confirmed its process.
    witnesses: BTreeSet<usize>,
    /// Set from the moment when an older disk was restored, until the machine continues as a new
    /// incarnation.
    restored: Option<Restored>,
    /// The incarnation under which the process on the copied disk started.
    copied: Option<Actor>,
    /// Nodes with a second process, and their incarnations when that process started.
    originals: BTreeMap<usize, Actor>,
    has_early_duplicate: bool,
    /// When an older disk last served relaxed requests, because no majority could check it.
    unchecked_at: Option<Instant>,
    /// The disks for `Act::Mount`, by machine.
    unmounted: BTreeMap<usize, SimDisk>,
    /// Nodes whose write-ahead logs were deleted.
    pub(super) without_wal: BTreeSet<NodeId>,
    /// Machines that have lost a rows file. No other one may find a store unusable.
    pub(super) without_rows: BTreeSet<usize>,
    /// Machines that may have forgotten what they witnessed.
    wiped: BTreeSet<usize>,
    /// Machines that never start again.
    pub(super) destroyed: BTreeSet<usize>,
}

#[derive(Debug, Default)]
struct Restored {
    /// The incarnation under which the first process on the older disk started.
    began: Option<Actor>,
    /// The nodes that know the disk's later state.
    witnesses: BTreeSet<usize>,
}

impl World {
    /// Returns whether a machine loses its disk in this history.
    pub(in crate::cluster) fn loses_a_disk(&self) -> bool {
        self.profile.loser.is_some()
    }

    /// Returns a copy of the machine's disk before a start, if this machine is going to lose its
    /// disk.
    pub(super) fn keep_disk(&self, node: usize) -> Option<SimDisk> {
        (self.profile.loser == Some(node)).then(|| self.hosts[node].disk.copy())
    }

    /// Records that a process has started. `older` is the result of `keep_disk`.
    pub(super) fn has_started(&mut self, node: usize, older: Option<SimDisk>) {
        let Some(process) = &self.hosts[node].process else { return };
        let incarnation = process.node.incarnation();
        if self.is_copy(node) {
            self.stale.copied.get_or_insert(incarnation);
        }
        if older.is_some() {
            self.stale.older = older;
            self.stale.witnesses.clear();
            if let Some(restored) = &mut self.stale.restored {
                restored.began.get_or_insert(incarnation);
            }
        }
    }

    /// Records that a member has confirmed a process. The member remembers it durably.
    pub(super) fn has_seen(&mut self, witness: usize, node: usize) {
        if self.profile.loser == Some(node) {
            self.stale.witnesses.insert(witness);
        }
    }

    /// Cuts the machine's power and replaces its disk by an empty one.
    pub(super) fn wipe(&mut self, node: usize) {
        self.count("wipes");
        self.crash(node);
        self.hosts[node].disk = SimDisk::default();
        self.stale.restored.take_if(|_| self.profile.loser.is_none_or(|loser| loser == node));
        self.stale.wiped.insert(node);
    }

    /// Ends a machine for ever, even beyond `heal`.
    pub(in crate::cluster) fn destroy(&mut self, node: usize) {
        self.crash(node);
        self.note_loss(node);
        self.stale.destroyed.insert(node);
    }

    /// Returns the nodes that were not destroyed.
    pub(in crate::cluster) fn survivors(&self) -> Vec<usize> {
        (0..self.nodes()).filter(|node| !self.stale.destroyed.contains(node)).collect()
    }

    /// Cuts the machine's power and restores the disk as it was before the last start.
    pub(super) fn restore(&mut self, node: usize) {
        let Some(disk) = self.stale.older.take() else { return self.wipe(node) };
        self.count("restores");
        self.crash(node);
        self.hosts[node].disk = disk;
        let witnesses = std::mem::take(&mut self.stale.witnesses);
        let restored = self.stale.restored.get_or_insert_default();
        restored.began = None;
        restored.witnesses.extend(witnesses);
    }

    pub(super) fn plan_ending(&mut self, node: usize, ending: Ending) {
        let boot = self.hosts[node].boot;
        let step = StorageStep::End(ending);
        self.agenda.plan(self.now, Event::Storage { node, boot, step });
    }

    /// Restarts a node without its files. If its disk has no room, a supervisor starts it again as
    /// it is. A node with the only copy stays down.
    pub(super) fn perform_ending(&mut self, node: usize, ending: Ending) {
        self.halt(node);
        if !matches!(ending, Ending::SetAside { damaged: None, .. })
            && !self.stale.without_rows.contains(&node)
        {
            self.find("no damage", format!("node {node} ends with {ending:?}"));
        }
        let Ending::SetAside { is_refilled, damaged } = ending else { return };
        let disk = &self.hosts[node].disk;
        let reserve = is_refilled.then_some(0);
        let begun = if damaged.is_some() {
            set_aside::begin_after_damage(disk, reserve)
        } else {
            set_aside::begin(disk, reserve)
        };
        if begun.is_ok() {
            self.count("directories set aside");
            self.hosts[node].config.from_snapshot = false;
            self.stale.restored.take_if(|_| self.profile.loser == Some(node));
        }
        let later = self.now + self.dice.millis((50, 500));
        self.agenda.plan(later, Event::Boot { node });
    }

    /// Flips a bit in each stored copy of an object, on a machine that is off. Returns whether
    /// there was a copy.
    pub fn rot(&mut self, node: usize, object: &Object) -> bool {
        let bytes = shoal_storage::engine::inspect::packed(&object.encode());
        let disk = self.hosts[node].disk.clone();
        let mut found = false;
        for (name, _) in disk.files().into_iter().filter(|(name, _)| name.contains("rows")) {
            let file = disk.bytes(&name);
            let places = file
                .windows(bytes.len())
                .enumerate()
                .filter(|(_, window)| window[0] == bytes[0] && *window == &bytes[..]);
            for (at, _) in places.filter(|_| bytes.len() >= ROT_BYTES_MIN) {
                disk.flip(&name, at + self.dice.index(bytes.len()), 3);
                found = true;
            }
        }
        found
    }

    pub(super) fn lose_rows(&mut self, node: usize) {
        self.stale.without_rows.insert(node);
        self.hosts[node]
            .disk
            .remove("rows.redb")
            .expect("the script has planned no other fault of this disk");
    }

    /// Tells a node that has just started if its store stays closed.
    pub(super) fn fail_closed(&mut self, node: usize) {
        let (boot, Some(process)) = (self.hosts[node].boot, &self.hosts[node].process) else {
            return;
        };
        if let Some(failure) = process.storage.closed_by.clone() {
            let step = StorageStep::Done(Box::new(StoreDone::Failed(failure)));
            self.agenda.plan(self.now, Event::Storage { node, boot, step });
        }
    }

    pub(super) fn lose_wal(&mut self, node: usize) {
        self.count("lost write-ahead logs");
        self.crash(node);
        self.stale.without_wal.insert(self.id(node));
        let disk = &self.hosts[node].disk;
        for (name, _) in disk.files().into_iter().filter(|(name, _)| name.contains("wal-")) {
            disk.remove(&name).expect("a disk has no faults after a loss of power");
        }
    }

    pub(super) fn snapshot(&mut self, node: usize) {
        self.stale.unmounted.insert(node, self.hosts[node].disk.copy());
    }

    pub(super) fn unmount(&mut self, node: usize) {
        self.count("unmounted disks");
        self.crash(node);
        self.stale.unmounted.insert(node, std::mem::take(&mut self.hosts[node].disk));
    }

    pub(super) fn mount(&mut self, node: usize) {
        self.count("mounted disks and snapshots");
        self.crash(node);
        self.hosts[node].disk =
            self.stale.unmounted.remove(&node).expect("a disk was unmounted or copied");
    }

    /// Starts a second process under the machine's name, on this disk.
    pub(super) fn duplicate(&mut self, node: usize, disk: SimDisk) {
        let Some(duplicate) = self.profile.duplicate_of(node) else { return };
        self.count(if disk.files().is_empty() { "empty duplicates" } else { "copies" });
        if let Some(original) = &self.hosts[node].process {
            if original.node.status(self.now).serving.is_ok() {
                self.stale.originals.entry(node).or_insert(original.node.incarnation());
            } else {
                self.stale.has_early_duplicate = true;
            }
        }
        self.crash(duplicate);
        self.hosts[duplicate].disk = disk;
        self.hosts[duplicate].is_lost = false;
        self.stale.copied = None;
        self.boot(duplicate);
    }

    /// Returns whether a second process has started before the first one served. Then either may
    /// stay (docs/design/membership.md#two-processes-of-one-node).
    pub const fn has_early_duplicate(&self) -> bool {
        self.stale.has_early_duplicate
    }

    /// Returns whether a weak read that ends now may have been served from an older disk. A minute
    /// is longer than any read.
    pub fn has_unchecked_disk(&self) -> bool {
        self.stale.unchecked_at.is_some_and(|at| self.now.since(at) < Duration::from_secs(60))
    }

    /// Returns the actor of a machine's latest process.
    pub fn actor(&self, node: usize) -> Actor {
        process_actor(self.hosts[node].config.boot_nonce)
    }

    /// Checks the nodes with a second process: the first process must still serve, as the same
    /// incarnation.
    pub(super) fn check_originals(&mut self) {
        for (node, incarnation) in std::mem::take(&mut self.stale.originals) {
            let Some(process) = &self.hosts[node].process else { continue };
            let is_same = process.node.incarnation() == incarnation;
            let serving = process.node.status(self.now).serving;
            if self.profile.loser.is_none() && !(is_same && serving.is_ok()) {
                self.find(
                    "duplicates",
                    format!(
                        "node {node} has yielded: the same store {is_same}, serves {serving:?}"
                    ),
                );
            }
        }
    }

    /// Ends a process that serves from a stale disk if no reachable node could have told it so.
    /// Without random faults this cannot happen to a copy: scripts let nodes stay down only if
    /// there is no second process.
    pub(super) fn end_unrecognized(&mut self, node: usize) {
        let is_copy = self.is_copy(node) && !self.profile.faults.kinds.is_empty();
        let is_restored = self.profile.loser == Some(node) && self.stale.restored.is_some();
        if !(is_copy || is_restored) {
            return;
        }
        let Some(process) = &self.hosts[node].process else { return };
        let incarnation = process.node.incarnation();
        let is_recognized_copy = is_copy && self.stale.copied != Some(incarnation);
        // A copy that was recognized as an older disk continues as a new incarnation. That is
        // right, unless its original still serves, which a fault has hidden from the others.
        if is_recognized_copy && !self.original_serves() {
            return;
        }
        let status = process.node.status(self.now);
        if !status.serves_relaxed {
            return;
        }

        if is_copy {
            self.count("copies taken for their original");
            self.crash(node);
            self.hosts[node].is_lost = true;
        } else if status.serving.is_err() {
            self.stale.unchecked_at = Some(self.now);
        } else if let Some(Restored { began, witnesses }) = self.stale.restored.take()
            && began == Some(incarnation)
            && !witnesses.is_empty()
            && !witnesses
                .difference(&self.stale.wiped)
                .any(|witness| self.can_reach(node, *witness))
        {
            self.count("older disks that no reachable node could detect");
            self.wipe(node);
            self.agenda.plan(self.now, Event::Boot { node });
        }
    }

    /// Returns whether the first process of the node that loses its disk serves.
    fn original_serves(&self) -> bool {
        let original = self.profile.loser.and_then(|loser| self.hosts[loser].process.as_ref());
        original.is_some_and(|process| process.node.status(self.now).serves_relaxed)
    }

    /// Returns whether this machine runs the second process of the node that loses its disk.
    fn is_copy(&self, node: usize) -> bool {
        self.profile.loser.is_some_and(|loser| self.profile.duplicate_of(loser) == Some(node))
    }

    fn can_reach(&self, from: usize, to: usize) -> bool {
        let host = &self.hosts[to];
        let passes = self.network.passes((from, to)) && self.network.passes((to, from));
        host.process.is_some() && host.still_until <= self.now && passes
    }
}

/// Length below which an object's bytes could also occur elsewhere in a file.
const ROT_BYTES_MIN: usize = 24;
