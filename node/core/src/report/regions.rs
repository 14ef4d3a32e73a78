//! Reports on the other regions: round trips, lag, the progress of a sync, and warnings.
//!
//! Source: docs/design/regions.md#repair-and-lag.
//! Invariant: the lag is unknown until each shared partition was compared, because a restart forgets the backlogs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::region::RegionLink;
use shoal_protocol::time::Instant;

use super::{Audience, ReportView};

impl<T: Copy> ReportView<'_, T> {
    /// Returns one link for each other region. `sync`: the id of a sync in which this node takes part.
    pub(crate) fn region_links(&self, now: Instant, sync: Option<u64>) -> Vec<RegionLink> {
        let link = |(region, nodes): (&str, BTreeSet<NodeId>)| {
            let relays = self.coordinators.iter().filter_map(|one| one.oldest_write_to(|to| nodes.contains(&to)));
            let oldest = relays.chain(self.repair.oldest_backlog(region)).min().unwrap_or(now);
            let compared = self.repair.compared_age(now, region);
            RegionLink {
                to: region.to_owned(),
                round_trip_us: self.round_trip(&nodes).map(|time| u32::try_from(time.as_micros()).unwrap_or(u32::MAX)),
                lag_ms: compared.map(|_| now.since(oldest).as_millis() as u64),
                compared_s: compared.map(|age| age.as_secs()),
                unsynced_count: sync.map_or(0, |id| self.repair.unsynced_count(id, region) as u64),
                has_hints: self.is_searching_hints || !self.handoff.has_no_hints(),
            }
        };
        self.other_regions().into_iter().map(link).collect()
    }

    pub(super) fn region_warnings(&self, audience: Audience) -> Vec<String> {
        let (mut warnings, regions) = (Vec::new(), self.other_regions());
        let Some(rings) = self.view.rings.filter(|_| !regions.is_empty()) else { return warnings };
        for (region, _) in regions.iter().filter(|(_, nodes)| nodes.is_disjoint(self.view.alive)) {
            warnings.push(format!(
                "region `{region}` cannot be reached: its writes and tombstone GC wait; repair the network; if it will not \
                 return, run `shoal region remove {region} --accept-data-loss` (docs/runbooks/lost-region.md)"
            ));
        }

        let farthest = regions.values().filter_map(|nodes| self.round_trip(nodes)).max();
        if let Some(bytes) = self.view.own.small_window_bytes.filter(|_| farthest >= Some(LONG_ROUND_TRIP)) {
            warnings.push(format!(
                "a small socket buffer limits each link from another region to {} KiB for each round trip: run \
                 `sysctl -w net.core.rmem_max=4194304`, and restart this node (docs/runbooks/slow-link.md)",
                bytes >> 10
            ));
        }

        for info in self.view.metadata.keyspaces().values() {
            if info.spec.class.is_spread && rings.target().regions(info.spec.class).count() == 2 {
                let subject = match audience {
                    Audience::Anyone => "a consistent keyspace".to_owned(),
                    Audience::Readers => format!("the consistent keyspace `{}`", info.name),
                };
                warnings.push(format!(
                    "{subject} is in two regions, so the loss of either can stop its keys: give it one region or three"
                ));
            }
        }
        warnings.dedup();
        warnings
    }

    /// Returns the members of the active layouts that are in other regions.
    fn other_regions(&self) -> BTreeMap<&str, BTreeSet<NodeId>> {
        let mut regions: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
        let Some(rings) = self.view.rings else { return regions };
        let members = rings.iter().flat_map(|ring| ring.layout().members().iter().copied());
        for node in members.filter(|node| rings.region_of(*node) != self.view.metadata.region()) {
            regions.entry(rings.region_of(node)).or_default().insert(node);
        }
        regions
    }

    fn round_trip(&self, nodes: &BTreeSet<NodeId>) -> Option<Duration> {
        nodes.intersection(self.view.alive).filter_map(|node| self.view.gossip.round_trip(*node)).min()
    }
}

/// From this round trip on, the buffer of a kernel without tuning allows less than 8 MB/s.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(20);
