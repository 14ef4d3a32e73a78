//! Checks that no change of the layout lowers the number of copies of a key.
//!
//! Shape: the world notes which keys each node writes to its stores. Three rules follow:
//!
//! - A node that no longer owns a key deletes it only when N other nodes have stored it.
//! - Once all replicas have a key, some active layout always has only holders that have stored it.
//!   So even a read with r = 1 finds the key.
//! - A holder that began with an empty disk reports under-replicated partitions until it has stored
//!   such a key.
//!
//! In the first two, a node counts if it has ever stored the key, because the rules are about
//! planned changes, not about lost disks. The first keys of every keyspace are followed, until it
//! is dropped or their rows may end. A check sends no message and draws no random number.
//! Source: docs/design/layouts.md#rebalancing.

use std::collections::{BTreeMap, BTreeSet};

use shoal_core::cluster::ring::{Ring, Rings};
use shoal_core::node::Node;
use shoal_protocol::address::Place;
use shoal_protocol::client::KeyspaceSpec;
use shoal_protocol::id::{Actor, KeyspaceId, Lsn, NodeId, Partition};
use shoal_protocol::layout::Layout;
use shoal_protocol::object::Object;
use shoal_protocol::time::WallTime;
use shoal_storage::{Recovered, RowKey, RowsEffect, StoreDone, StoreEffect, WalEffect};

use super::World;

/// Where the followed keys were stored.
#[derive(Debug, Default)]
pub(super) struct KeyCopies {
    /// The settings of each keyspace, and the number of its followed keys.
    keyspaces: BTreeMap<KeyspaceId, (KeyspaceSpec, usize)>,
    /// For each key of an expiring keyspace, a time before which its row cannot end.
    ends: BTreeMap<RowKey, WallTime>,
    /// The latest time by which any sweep has removed rows.
    swept_by: Option<WallTime>,
    /// The nodes that have lost their files, or that a script has removed.
    lost: BTreeSet<NodeId>,
    /// The nodes that have ever stored each key.
    stored: BTreeMap<RowKey, BTreeSet<NodeId>>,
    /// The keys that all replicas have had, each with the layout of that time.
    replicated: BTreeMap<RowKey, Layout>,
    /// The keys of each store that began empty.
    by_incarnation: BTreeMap<Actor, BTreeSet<RowKey>>,
}

/// The keys that one process has logged as their holder.
#[derive(Debug, Default)]
pub(super) struct LoggedKeys {
    unsynced: Vec<(Lsn, RowKey)>,
    synced: BTreeSet<RowKey>,
}

impl KeyCopies {
    pub(super) fn note_start(&mut self, node: NodeId, home: &Recovered) {
        if home.created {
            if self.stored.values().any(|nodes| nodes.contains(&node)) {
                self.lost.insert(node);
            }
            self.by_incarnation.entry(home.leases.incarnation).or_default();
        }
    }

    /// Notes that a node stores a key. Returns false for hints, and for keys that are not followed.
    fn note(&mut self, id: NodeId, node: &Node, key: &RowKey) -> bool {
        let is_followed = self.stored.contains_key(key) || self.admit(node, key);
        if is_followed {
            self.stored.entry(key.clone()).or_default().insert(id);
            if let Some(keys) = self.by_incarnation.get_mut(&node.incarnation()) {
                keys.insert(key.clone());
            }
        }
        is_followed
    }

    /// Counts a new key, and returns whether it is among the first of its keyspace.
    fn admit(&mut self, node: &Node, key: &RowKey) -> bool {
        let Some(info) = node.metadata_state().keyspace_by_id(key.keyspace()) else { return false };
        let (spec, count) = self.keyspaces.entry(info.id).or_insert((info.spec, 0));
        let is_admitted = spec.class == key.partition().class && *count < KEYS_COUNT_MAX;
        *count += usize::from(is_admitted);
        is_admitted
    }

    fn note_end(&mut self, key: &RowKey, delta: &Object) {
        if let Some(ttl_max_s) = self.keyspaces[&key.keyspace()].0.ttl_max_s() {
            let end = WallTime(delta.hlc_max().wall().0 + u64::from(ttl_max_s) * 1_000);
            self.ends
                .entry(key.clone())
                .and_modify(|known| *known = end.min(*known))
                .or_insert(end);
        }
    }
}

impl World {
    /// Returns whether any running node has purged a keyspace.
    pub(in crate::cluster) fn has_purged(&self, keyspace: KeyspaceId) -> bool {
        let mut processes = self.hosts.iter().filter_map(|host| host.process.as_ref());
        processes.any(|process| process.node.metadata_state().is_dropped(keyspace))
    }

    /// Notes that a node's copies may be given up.
    pub(in crate::cluster) fn note_loss(&mut self, node: usize) {
        self.copies.lost.insert(self.id(node));
    }

    /// Notes the keys that an effect stores, and checks those that it deletes.
    pub(super) fn note_copies(&mut self, node: usize, effect: &StoreEffect) {
        let id = self.id(node);
        let Some(process) = &mut self.hosts[node].process else { return };
        if let StoreEffect::Rows(RowsEffect::Sweep(work)) = effect {
            self.copies.swept_by = self.copies.swept_by.max(work.expired_by);
        }

        if let StoreEffect::Wal(WalEffect::Append(record)) = effect {
            if self.copies.note(id, &process.node, &record.key)
                && !process.logged.synced.contains(&record.key)
                && process
                    .node
                    .rings()
                    .is_some_and(|rings| rings.is_owner(id, record.key.partition()))
                && let Ok(delta) = Object::decode(&record.delta)
                && !delta.is_vacant()
            {
                self.copies.note_end(&record.key, &delta);
                process.logged.unsynced.push((record.lsn, record.key.clone()));
            }
        } else if let StoreEffect::Rows(RowsEffect::Ingest(ingest)) = effect {
            for row in ingest.rows.iter() {
                self.copies.note(id, &process.node, &row.key);
            }
        } else if let StoreEffect::Rows(RowsEffect::Drop(work)) = effect
            && work.extent.keyspace.is_none()
        {
            self.check_drop(node, work.extent.partition);
        } else if matches!(effect, StoreEffect::Rows(RowsEffect::Sweep(work)) if work.pass.is_some())
        {
            // Tombstone GC may remove any key, so each is followed again from its next write.
            self.copies.replicated.clear();
            for process in self.hosts.iter_mut().filter_map(|host| host.process.as_mut()) {
                process.logged = LoggedKeys::default();
            }
        }
    }

    /// Notes which logged keys are durable after a completion.
    pub(super) fn note_synced_copies(&mut self, node: usize, done: &StoreDone) {
        let Some(process) = &mut self.hosts[node].process else { return };
        let LoggedKeys { unsynced, synced } = &mut process.logged;
        if let StoreDone::Synced { through, .. } = done {
            synced.extend(unsynced.extract_if(.., |(lsn, _)| *lsn <= *through).map(|(_, key)| key));
        } else if matches!(done, StoreDone::Failed(_)) {
            unsynced.clear();
        }
    }

    fn check_drop(&mut self, node: usize, partition: Partition) {
        let region = self.profile.region_of(node);
        let Some(process) = &mut self.hosts[node].process else { return };
        let rings = process.node.rings().into_iter().flat_map(Rings::iter);
        let needed = rings
            .map(|ring| usize::from(ring.own_set(partition, region).numbers.n))
            .min()
            .unwrap_or(0);
        let keys: Vec<RowKey> =
            process.logged.synced.extract_if(.., |key| key.partition() == partition).collect();
        for key in keys {
            let others = self.copies.stored[&key].len() - 1;
            if others < needed && self.must_stay(&key) {
                self.find(
                    "redundancy",
                    format!("node {node} deletes {key:?}, which {others} other nodes have"),
                );
            }
        }
    }

    /// Checks the layouts of each running node against the keys that all replicas have had.
    pub(in crate::cluster) fn check_copies(&mut self) {
        let fresh =
            self.copies.stored.keys().filter(|key| !self.copies.replicated.contains_key(*key));
        let fresh: Vec<_> = fresh
            .filter_map(|key| Some((key.clone(), self.replicated_under(key)?.clone())))
            .collect();
        self.copies.replicated.extend(fresh);

        let short = (0..self.nodes())
            .find_map(|node| Some((node, self.short_key(self.rings_of(node)?)?.clone())));
        if let Some((node, key)) = short.filter(|_| self.findings.is_empty()) {
            self.find(
                "redundancy",
                format!("each layout of node {node} has a holder that never stored {key:?}"),
            );
        }

        let hidden =
            (0..self.nodes()).find_map(|node| Some((node, self.unreported_key(node)?.clone())));
        if let Some((node, key)) = hidden.filter(|_| self.findings.is_empty()) {
            self.find(
                "redundancy",
                format!("node {node} lacks {key:?}, and reports no under-replicated partition"),
            );
        }
    }

    /// Returns a key that a holder lacks and another one has, although the first reports that all
    /// replicas are complete.
    fn unreported_key(&self, node: usize) -> Option<&RowKey> {
        let own = self
            .copies
            .by_incarnation
            .get(&self.hosts[node].process.as_ref()?.node.incarnation())?;
        let ring = self.rings_of(node).filter(|rings| rings.older().is_empty())?.target();
        let (key, _) = self.copies.replicated.iter().find(|(key, since)| {
            let holds = |node: usize| ring.preference(key.partition()).is_primary(self.id(node));
            let has = |node: usize| {
                self.hosts[node].process.as_ref().is_some_and(|it| it.logged.synced.contains(*key))
            };
            !own.contains(*key)
                && holds(node)
                && since.is_within(ring.layout())
                && (0..self.nodes()).any(|other| holds(other) && has(other))
                && self.must_stay(key)
                && self.has_source(key, ring)
        })?;
        (self.status(node)?.under_replicated_partitions == 0).then_some(key)
    }

    fn short_key(&self, rings: &Rings) -> Option<&RowKey> {
        let is_short = |key: &RowKey, since: &Layout, ring: &Ring| {
            let mut holders = ring.preference(key.partition()).primaries.iter();
            since.is_within(ring.layout())
                && !holders.all(|holder| self.copies.stored[key].contains(holder))
                && self.must_stay(key)
                && self.has_source(key, ring)
        };
        let mut replicated = self.copies.replicated.iter();
        replicated
            .find(|(key, since)| rings.iter().all(|ring| is_short(key, since, ring)))
            .map(|(key, _)| key)
    }

    /// Returns a layout whose holders all have the key durably, and know of no other layout.
    fn replicated_under(&self, key: &RowKey) -> Option<&Layout> {
        let ring_with_key = |node: usize| {
            let has_key = self.hosts[node].process.as_ref()?.logged.synced.contains(key);
            self.rings_of(node)
                .filter(|rings| has_key && rings.older().is_empty())
                .map(Rings::target)
        };
        let ring = (0..self.nodes()).find_map(ring_with_key)?;
        let has_key = |holder: &NodeId| {
            let own =
                (0..self.nodes()).find(|node| self.id(*node) == *holder).and_then(ring_with_key);
            own.is_some_and(|own| own.layout().id() == ring.layout().id())
        };
        // A single source may be the node that has lost the key with its disk.
        let is_safe = self.profile.loser.is_none() || sources_count(ring, key) > 1;
        (is_safe && ring.preference(key.partition()).primaries.iter().all(has_key))
            .then_some(ring.layout())
    }

    /// Returns false once nodes may remove a key, because its row has ended or its keyspace was
    /// dropped.
    fn must_stay(&self, key: &RowKey) -> bool {
        let mut processes = self.hosts.iter().filter_map(|host| host.process.as_ref());
        self.copies.ends.get(key).is_none_or(|end| self.copies.swept_by < Some(*end))
            && !processes.any(|process| process.node.metadata_state().is_dropped(key.keyspace()))
    }

    /// Returns false if all sources of a pull may have lost the key.
    fn has_source(&self, key: &RowKey, ring: &Ring) -> bool {
        self.copies.stored[key].intersection(&self.copies.lost).count() < sources_count(ring, key)
    }

    /// Returns the owners of a key, in the newest layout of the first running node that knows its
    /// keyspace.
    pub(in crate::cluster) fn owners(&self, place: &Place) -> Vec<usize> {
        let known_to = |node: usize| {
            let node = &self.hosts[node].process.as_ref()?.node;
            let class = node.metadata_state().keyspace_by_id(place.keyspace)?.spec.class;
            Some(&node.rings()?.target().preference(place.partition(class)).primaries[..])
        };
        let ids = (0..self.nodes()).find_map(known_to).unwrap_or_default();
        ids.iter().filter_map(|id| (0..self.nodes()).find(|node| self.id(*node) == *id)).collect()
    }

    /// Returns whether any node has several active layouts.
    pub(in crate::cluster) fn is_rebalancing(&self) -> bool {
        (0..self.nodes())
            .filter_map(|node| self.rings_of(node))
            .any(|rings| !rings.older().is_empty())
    }

    fn rings_of(&self, node: usize) -> Option<&Rings> {
        self.hosts[node].process.as_ref()?.node.rings()
    }
}

/// Returns the fewest holders from which a key is pulled in any region.
fn sources_count(ring: &Ring, key: &RowKey) -> usize {
    ring.sets(key.partition()).map(|set| set.numbers.pulls()).min().unwrap_or(0)
}

/// Most followed keys of a keyspace. Each check visits all of them.
const KEYS_COUNT_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_protocol::client::KeyspaceKind;
    use shoal_protocol::conditional::Change;
    use shoal_protocol::object::Conflict;

    use super::*;
    use crate::cluster::stage::{CONSISTENT, Stage, USUAL};

    #[test]
    fn a_missing_copy_is_seen_in_each_kind_of_keyspace_until_the_key_may_go() {
        let mut stage = Stage::new(3);
        let kind = KeyspaceKind::Merging {
            conflict: Conflict::Lww,
            quorum: USUAL.quorum(),
            ttl_max_s: Some(60),
        };
        let usual = stage.create_as("usual", USUAL);
        let consistent = stage.create_as("consistent", CONSISTENT);
        let expiring = stage.create_as("expiring", KeyspaceSpec { kind, ..USUAL });
        stage.write(usual, 0..1, None);
        stage.write(expiring, 0..1, Some(Duration::from_secs(30)));
        stage
            .decide(0, consistent, 0, Change::Add { by: 1, least: None, most: None })
            .unwrap()
            .unwrap();
        stage.pause(2);

        let seen = |world: &mut World| {
            [usual, consistent, expiring].map(|keyspace| {
                let stored = world.copies.stored.clone();
                world
                    .copies
                    .stored
                    .iter_mut()
                    .find(|(key, _)| key.keyspace() == keyspace)
                    .unwrap()
                    .1
                    .pop_first();
                world.check_copies();
                world.copies.stored = stored;
                world.findings.pop().is_some()
            })
        };
        assert_eq!(seen(&mut stage.0.world), [true; 3]);

        stage.drop_keyspace("usual");
        stage.pause(150);
        assert_eq!(seen(&mut stage.0.world), [false, true, false]);
    }
}
