//! A round of tombstone GC: the stores that settle a day together.
//!
//! Shape: every node computes the round from the cluster metadata. It has all members that are not *away*, and its day
//! is the latest one that all of them have closed.
//! Source: docs/design/tombstone-gc.md#rounds.
//! Invariants: there is a round only under a single layout. Fewer than W members are missing, so it has each acknowledged
//! write, as a row or as a hint. It has a majority of the holders of every partition, so any two rounds share a holder.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::codec;
use shoal_protocol::id::{Actor, NodeId, PARTITIONS_COUNT, Partition, ReplicationClass};
use shoal_protocol::time::Day;
use shoal_storage::rules::Rule;

use super::days::days_away;
use super::{GcConfig, GcView};
use crate::cluster::metadata::{Horizon, RoundId, Stability};
use crate::cluster::ring::Ring;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Round {
    pub(super) id: RoundId,
    pub(super) day: Day,
    pub(super) stores: BTreeMap<NodeId, Actor>,
    pub(super) classes: BTreeSet<ReplicationClass>,
}

impl Round {
    /// Returns the present round; `None` while layouts change, or if too many members are away.
    pub(super) fn of(view: &GcView<'_>, config: GcConfig) -> Option<Self> {
        let ring = view.rings.filter(|rings| rings.older().is_empty())?.target();
        let state = view.metadata.state();
        let present = view.members().filter(|node| !config.is_away(view.stability(), *node));
        let stores: BTreeMap<_, _> =
            present.map(|node| Some((node, state.incarnation(node)?))).collect::<Option<_>>()?;
        let classes = state.classes();

        let absent = view.members().filter(|node| !stores.contains_key(node)).collect();
        if !may_leave_out(ring, &classes, &absent) && !Rule::EnoughHolders.is_broken() {
            return None;
        }
        let conditions = codec::encode(&(&view.stability().horizon, ring.layout().id(), &stores, &classes));
        let id = u64::from_be_bytes(*blake3::hash(&conditions).as_bytes().first_chunk().expect("a hash has 32 bytes"));
        let day = stores.keys().map(|node| view.closed_by(*node)).min()?;
        Some(Self { id: RoundId(id), day, stores, classes })
    }

    /// Returns the next horizon, if all stores have settled the same day in this round.
    pub(super) fn horizon(self, view: &GcView<'_>) -> Option<Horizon> {
        let mut settled = self.stores.keys().map(|node| view.progress(*node).settled);
        let (day, id) = settled.next()??;
        let is_agreed = id == self.id && settled.all(|other| other == Some((day, id)));
        is_agreed.then(|| {
            let earlier = &view.stability().horizon.last_rounds;
            let last =
                |node| if self.stores.contains_key(&node) { Some((day, id)) } else { earlier.get(&node).copied() };
            let last_rounds = view.members().filter_map(|node| Some((node, last(node)?))).collect();
            Horizon { day, stores: self.stores.into_values().collect(), classes: self.classes, last_rounds }
        })
    }
}

impl GcConfig {
    /// Returns whether a member has not run for so long that rounds leave it out.
    pub(crate) fn is_away(self, stability: &Stability, node: NodeId) -> bool {
        stability.members.get(&node).is_some_and(|member| days_away(stability, member.seen) >= self.away_days)
    }
}

/// Returns all partitions of these replication classes.
pub(super) fn partitions_of(classes: &BTreeSet<ReplicationClass>) -> impl Iterator<Item = Partition> {
    classes.iter().flat_map(|class| (0..PARTITIONS_COUNT).map(|index| Partition { class: *class, index }))
}

/// Returns whether a round is possible without these members. Any request can ask for a sloppy quorum, so any W members can
/// have acknowledged a write, whatever the settings of its keyspace are.
pub(super) fn may_leave_out(ring: &Ring, classes: &BTreeSet<ReplicationClass>, absent: &BTreeSet<NodeId>) -> bool {
    absent.is_empty()
        || partitions_of(classes).all(|partition| {
            let numbers = ring.numbers(partition.class);
            let holders_count =
                ring.preference(partition).primaries.iter().filter(|node| absent.contains(node)).count();
            let acks_count = if Rule::EnoughFallbacks.is_broken() { holders_count } else { absent.len() };
            acks_count < numbers.w.into() && 2 * holders_count < numbers.n.into()
        })
}
