//! A round of tombstone GC: the stores that settle a day together.
//!
//! Shape: every node computes the round from the cluster metadata. It has all members that are not *away*, and its day
//! is the latest one that all of them have closed.
//! Source: docs/design/tombstone-gc.md#rounds.
//! Invariants: there is a round only under a single layout. It has N - W + 1 holders of every partition, so one of them has
//! each acknowledged write, and a majority, so any two rounds share a holder.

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

        let is_everyone = stores.len() == ring.layout().members().len();
        if !is_everyone && !has_enough_holders(ring, &classes, &stores) && !Rule::EnoughHolders.is_broken() {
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
        is_agreed.then(|| Horizon { day, stores: self.stores.into_values().collect(), classes: self.classes })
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

fn has_enough_holders(ring: &Ring, classes: &BTreeSet<ReplicationClass>, stores: &BTreeMap<NodeId, Actor>) -> bool {
    partitions_of(classes).all(|partition| {
        let numbers = ring.numbers(partition.class);
        let present = ring.preference(partition).primaries.iter().filter(|node| stores.contains_key(node)).count();
        present >= numbers.pulls().max(usize::from(numbers.n / 2 + 1))
    })
}
