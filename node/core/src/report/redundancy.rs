//! Counts the under-replicated partitions, and warns of members whose storage does not work.
//!
//! Shape: both follow from the layouts and the list of members alone, so nodes that reach each
//! other agree.
//! Source: docs/design/layouts.md#under-replicated-partitions.
//! Invariant: a member in doubt counts as missing.

use std::collections::BTreeSet;

use shoal_protocol::client::{MemberStatus, Status};
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::member::MemberCondition;

use super::OperatorView;
use crate::cluster::ring::{Ring, partitions};

impl OperatorView<'_> {
    /// Completes a status with the count and the warnings that follow from its members.
    pub(super) fn with_redundancy(&self, mut status: Status) -> Status {
        status.under_replicated_partitions = self.under_replicated_count(&status.members);
        status.metrics.retain(|(name, _)| name != METRIC);
        status.metrics.push((METRIC.to_owned(), status.under_replicated_partitions));
        for warning in status.members.iter().filter_map(storage_warning) {
            if !status.warnings.contains(&warning) {
                status.warnings.push(warning);
            }
        }
        status
    }

    /// Counts the partitions that lack a replica in any active layout, because requests need a
    /// quorum in each.
    fn under_replicated_count(&self, members: &[MemberStatus]) -> u64 {
        let Some(rings) = self.rings else { return 0 };
        let complete: BTreeSet<NodeId> = members
            .iter()
            .filter(|member| member.is_complete())
            .map(|member| member.endpoint.node)
            .collect();
        if rings.older().is_empty()
            && rings.target().layout().members().iter().all(|node| complete.contains(node))
        {
            return 0;
        }

        let is_short = |ring: &Ring, partition: Partition| {
            // A cluster that grows to n nodes has the further replicas only when the older layout
            // is retired.
            rings
                .target()
                .sets(partition)
                .any(|set| ring.own_set(partition, set.region).numbers.n < set.numbers.n)
                || !ring.preference(partition).primaries.iter().all(|node| complete.contains(node))
        };
        let all = self.metadata.state().classes().into_iter().flat_map(partitions);
        all.filter(|partition| rings.iter().any(|ring| is_short(ring, *partition))).count() as u64
    }
}

fn storage_warning(member: &MemberStatus) -> Option<String> {
    let fault = match member.condition {
        MemberCondition::StoreFailed => "a failed store",
        MemberCondition::DiskStalled => "a disk that hangs",
        MemberCondition::Working
        | MemberCondition::Slow
        | MemberCondition::Incomplete
        | MemberCondition::DiskFull => {
            return None;
        }
    };
    let name = &member.endpoint.name;
    member.liveness.is_live().then(|| {
        format!("{name} has {fault}, so its replicas do not count: see its log (docs/runbooks/damaged-disk.md)")
    })
}

const METRIC: &str = "partitions_under_replicated";
