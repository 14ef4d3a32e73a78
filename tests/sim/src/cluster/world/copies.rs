//! Checks that no change of the layout lowers the number of copies of a key.
//!
//! Shape: the world notes which keys each node writes to its stores. Three rules follow:
//!
//! - A past owner deletes a key only when N other nodes have stored it.
//! - Once all replicas have a key, some active layout always has only holders that have stored it. So even a read with
//!   r = 1 finds the key.
//! - A holder that began with an empty disk reports under-replicated partitions until it has stored such a key.
//!
//! In the first two, a node counts if it has ever stored the key, because lost disks are no part of a plan. A check sends no message and
//! draws no random number.
//! Source: docs/design/layouts.md#rebalancing.

use std::collections::{BTreeMap, BTreeSet};

use shoal_core::cluster::ring::{Ring, Rings};
use shoal_protocol::client::KeyspaceInfo;
use shoal_protocol::id::{Actor, KeyspaceId, Lsn, NodeId, Partition, ReplicationClass};
use shoal_protocol::layout::Layout;
use shoal_protocol::object::Object;
use shoal_storage::{CellId, Recovered, RowKey, RowsEffect, StoreDone, StoreEffect, WalEffect};

use super::World;

/// Where the keys of some keyspaces were stored.
#[derive(Debug, Default)]
pub(super) struct KeyCopies {
    keyspaces: BTreeMap<KeyspaceId, ReplicationClass>,
    /// The nodes that have ever stored each key.
    stored: BTreeMap<RowKey, BTreeSet<NodeId>>,
    /// The keys that all replicas have had, each with the layout of that time.
    replicated: BTreeMap<RowKey, Layout>,
    /// The keys of each home store that began empty, and of the other stores of its node.
    by_incarnation: BTreeMap<Actor, BTreeSet<RowKey>>,
}

/// The keys that one process has logged as their holder.
#[derive(Debug, Default)]
pub(super) struct LoggedKeys {
    unsynced: Vec<(CellId, Lsn, RowKey)>,
    synced: BTreeSet<RowKey>,
}

impl KeyCopies {
    pub(super) fn note_start(&mut self, home: &Recovered) {
        if home.created {
            self.by_incarnation.entry(home.leases.incarnation).or_default();
        }
    }

    /// Notes that a node stores a key. Returns false for hints, and for keyspaces that are not followed.
    fn note(&mut self, node: NodeId, incarnation: Option<Actor>, key: &RowKey) -> bool {
        let is_followed = self.keyspaces.get(&key.keyspace()) == Some(&key.partition().class);
        if is_followed {
            self.stored.entry(key.clone()).or_default().insert(node);
            if let Some(keys) = incarnation.and_then(|incarnation| self.by_incarnation.get_mut(&incarnation)) {
                keys.insert(key.clone());
            }
        }
        is_followed
    }
}

impl World {
    /// Follows the keys of a keyspace that is never dropped, unless its rows expire or hold only votes.
    pub(in crate::cluster) fn follow_copies(&mut self, info: &KeyspaceInfo) {
        if !info.spec.kind.has_votes() && info.spec.ttl_max_s().is_none() {
            self.copies.keyspaces.insert(info.id, info.spec.class);
        }
    }

    /// Notes the keys that an effect stores, and checks those that it deletes.
    pub(super) fn note_copies(&mut self, node: usize, cell: CellId, effect: &StoreEffect) {
        let id = self.id(node);
        let incarnation = self.hosts[node].process.as_ref().map(|process| process.node.incarnation());
        if let StoreEffect::Wal(WalEffect::Append(record)) = effect {
            if self.copies.note(id, incarnation, &record.key)
                && let Some(process) = &mut self.hosts[node].process
                && !process.logged.synced.contains(&record.key)
                && process.node.rings().is_some_and(|rings| rings.is_owner(id, record.key.partition()))
                && Object::decode(&record.delta).is_ok_and(|delta| !delta.is_vacant())
            {
                process.logged.unsynced.push((cell, record.lsn, record.key.clone()));
            }
        } else if let StoreEffect::Rows(RowsEffect::Ingest(ingest)) = effect {
            for row in ingest.rows.iter() {
                self.copies.note(id, incarnation, &row.key);
            }
        } else if let StoreEffect::Rows(RowsEffect::Drop(work)) = effect
            && work.extent.keyspace.is_none()
        {
            self.check_drop(node, work.extent.partition);
        } else if matches!(effect, StoreEffect::Rows(RowsEffect::Sweep(work)) if work.pass.is_some()) {
            // Tombstone GC may remove any key, so each is followed again from its next write.
            self.copies.replicated.clear();
            for process in self.hosts.iter_mut().filter_map(|host| host.process.as_mut()) {
                process.logged = LoggedKeys::default();
            }
        }
    }

    /// Notes which logged keys are durable after a completion.
    pub(super) fn note_synced_copies(&mut self, node: usize, cell: CellId, done: &StoreDone) {
        let Some(process) = &mut self.hosts[node].process else { return };
        let LoggedKeys { unsynced, synced } = &mut process.logged;
        if let StoreDone::Synced { through, .. } = done {
            synced.extend(unsynced.extract_if(.., |(of, lsn, _)| *of == cell && *lsn <= *through).map(|(.., key)| key));
        } else if matches!(done, StoreDone::Failed(_)) {
            unsynced.retain(|(of, ..)| *of != cell);
        }
    }

    fn check_drop(&mut self, node: usize, partition: Partition) {
        let Some(process) = &mut self.hosts[node].process else { return };
        let rings = process.node.rings().into_iter().flat_map(Rings::iter);
        let needed = rings.map(|ring| usize::from(ring.numbers(partition.class).n)).min().unwrap_or(0);
        let keys: Vec<RowKey> = process.logged.synced.extract_if(.., |key| key.partition() == partition).collect();
        for key in keys {
            let others = self.copies.stored[&key].len() - 1;
            if others < needed {
                self.find("redundancy", format!("node {node} deletes {key:?}, which {others} other nodes have"));
            }
        }
    }

    /// Checks the layouts of each running node against the keys that all replicas have had.
    pub(super) fn check_copies(&mut self) {
        let fresh = self.copies.stored.keys().filter(|key| !self.copies.replicated.contains_key(*key));
        let fresh: Vec<_> = fresh.filter_map(|key| Some((key.clone(), self.replicated_under(key)?.clone()))).collect();
        self.copies.replicated.extend(fresh);

        let short = (0..self.nodes()).find_map(|node| Some((node, self.short_key(self.rings_of(node)?)?.clone())));
        if let Some((node, key)) = short.filter(|_| self.findings.is_empty()) {
            self.find("redundancy", format!("each layout of node {node} has a holder that never stored {key:?}"));
        }

        let hidden = (0..self.nodes()).find_map(|node| Some((node, self.unreported_key(node)?.clone())));
        if let Some((node, key)) = hidden.filter(|_| self.findings.is_empty()) {
            self.find("redundancy", format!("node {node} lacks {key:?}, and reports no under-replicated partition"));
        }
    }

    /// Returns a key that a holder lacks and another one has, although the first reports that all replicas are complete.
    fn unreported_key(&self, node: usize) -> Option<&RowKey> {
        let own = self.copies.by_incarnation.get(&self.hosts[node].process.as_ref()?.node.incarnation())?;
        let ring = self.rings_of(node).filter(|rings| rings.older().is_empty())?.target();
        let (key, _) = self.copies.replicated.iter().find(|(key, since)| {
            let holds = |node: usize| ring.preference(key.partition()).is_primary(self.id(node));
            let has = |node: usize| self.hosts[node].process.as_ref().is_some_and(|it| it.logged.synced.contains(*key));
            !own.contains(*key)
                && holds(node)
                && since.is_within(ring.layout())
                && (0..self.nodes()).any(|other| holds(other) && has(other))
        })?;
        (self.status(node)?.under_replicated_partitions == 0).then_some(key)
    }

    fn short_key(&self, rings: &Rings) -> Option<&RowKey> {
        let is_short = |key: &RowKey, since: &Layout, ring: &Ring| {
            let mut holders = ring.preference(key.partition()).primaries.iter();
            since.is_within(ring.layout()) && !holders.all(|holder| self.copies.stored[key].contains(holder))
        };
        let mut replicated = self.copies.replicated.iter();
        replicated.find(|(key, since)| rings.iter().all(|ring| is_short(key, since, ring))).map(|(key, _)| key)
    }

    /// Returns a layout whose holders all have the key durably, and know of no other layout.
    fn replicated_under(&self, key: &RowKey) -> Option<&Layout> {
        let ring_with_key = |node: usize| {
            let has_key = self.hosts[node].process.as_ref()?.logged.synced.contains(key);
            self.rings_of(node).filter(|rings| has_key && rings.older().is_empty()).map(Rings::target)
        };
        let ring = (0..self.nodes()).find_map(ring_with_key)?;
        let has_key = |holder: &NodeId| {
            let own = (0..self.nodes()).find(|node| self.id(*node) == *holder).and_then(ring_with_key);
            own.is_some_and(|own| own.layout().id() == ring.layout().id())
        };
        // A single source may be the node that has lost the key with its disk.
        let is_safe = self.profile.loser.is_none() || ring.numbers(key.partition().class).pulls() > 1;
        (is_safe && ring.preference(key.partition()).primaries.iter().all(has_key)).then_some(ring.layout())
    }

    fn rings_of(&self, node: usize) -> Option<&Rings> {
        self.hosts[node].process.as_ref()?.node.rings()
    }
}
