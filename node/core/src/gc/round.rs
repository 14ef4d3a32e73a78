//! A round of tombstone GC: the stores that settle a day together. To *settle* it is to run
//! anti-entropy with the other holders, after all stores have closed the day.
//!
//! Shape: every node computes the round from the cluster metadata. It has all members, and its day
//! is the latest one that all of them have closed.
//! Source: docs/design/tombstone-gc.md#rounds.
//! Invariant: there is a round only under a single layout.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::codec;
use shoal_protocol::id::{Actor, NodeId, Partition, ReplicationClass};
use shoal_protocol::time::Day;

use super::GcView;
use crate::cluster::metadata::{Horizon, RoundId};
use crate::cluster::ring::partitions;
use crate::rules::Rule;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Round {
    pub(super) id: RoundId,
    pub(super) day: Day,
    pub(super) stores: BTreeMap<NodeId, Actor>,
    pub(super) classes: BTreeSet<ReplicationClass>,
}

impl Round {
    /// Returns the present round; `None` while layouts change.
    pub(super) fn of(view: &GcView<'_>) -> Option<Self> {
        let layout = view.only_layout()?;
        let state = view.metadata.state();
        let members = view
            .members()
            .filter(|node| !Rule::AllMembersSettle.is_broken() || view.reaches(*node));
        let stores: BTreeMap<_, _> =
            members.map(|node| Some((node, state.incarnation(node)?))).collect::<Option<_>>()?;
        let classes = state.classes();

        // The id is a hash of all that the round depends on. A new layout or a replaced store gives
        // another id, so that what was settled before no longer counts.
        let conditions =
            codec::encode(&(&view.stability().horizon, layout.id(), &stores, &classes));
        let id = u64::from_be_bytes(
            *blake3::hash(&conditions).as_bytes().first_chunk().expect("a hash has 32 bytes"),
        );
        let day = stores.keys().map(|node| view.closed_by(*node)).min()?;
        Some(Self { id: RoundId(id), day, stores, classes })
    }

    /// Returns the next horizon, if all stores have settled the same day in this round.
    pub(super) fn horizon(self, view: &GcView<'_>) -> Option<Horizon> {
        let mut settled = self.stores.keys().map(|node| view.progress(*node).settled);
        let (day, id) = settled.next()??;
        let is_agreed = id == self.id && settled.all(|other| other == Some((day, id)));
        let revisions =
            view.only_layout()?.intent().nodes.iter().map(|(node, role)| (*node, role.revision));
        is_agreed.then(|| Horizon { day, revisions: revisions.collect() })
    }
}

/// Returns all partitions of these replication classes.
pub(super) fn partitions_of(
    classes: &BTreeSet<ReplicationClass>,
) -> impl Iterator<Item = Partition> {
    classes.iter().copied().flat_map(partitions)
}
