//! The regions and the replication between them, summed up from the reports of their nodes.
//!
//! Invariant: a lag that one responding node does not know is unknown, and never 0.

use std::collections::BTreeSet;

use serde::Serialize;
use shoal_protocol::cluster::Layouts;
use shoal_protocol::region::{Area, RegionLink, RegionView};

/// All regions of a cluster; none if it names none.
#[derive(Debug, Serialize)]
pub struct RegionsDocument {
    /// In alphabetical order.
    pub regions: Vec<RegionSummary>,
    /// One for each direction between two regions.
    pub links: Vec<RegionPair>,
}

/// The nodes and the data of a region.
#[derive(Debug, Serialize)]
pub struct RegionSummary {
    /// Empty for the nodes that name no region.
    pub name: String,
    /// The number of its nodes.
    pub nodes: usize,
    /// How many of them have reported.
    pub responded: usize,
    /// The areas that list it.
    pub areas: Vec<String>,
}

/// The replication from one region to another. `None` stands for an unknown figure.
#[derive(Debug, Serialize)]
pub struct RegionPair {
    /// The region whose nodes have reported.
    pub from: String,
    /// The region that receives their writes.
    pub to: String,
    /// The shortest round trip.
    pub round_trip_us: Option<u32>,
    /// Age of the oldest write that is not confirmed.
    pub lag_s: Option<f64>,
    /// Seconds within which all shared partitions were compared.
    pub compared_s: Option<u64>,
}

impl RegionsDocument {
    /// Sums up the reports of the nodes that have not left.
    pub fn new(mut views: Vec<RegionView>, layouts: &Layouts) -> Self {
        views.retain(|view| !layouts.nodes.iter().any(|one| one.node == view.node && one.has_left));
        Self::of(&views, &layouts.areas)
    }

    fn of(views: &[RegionView], areas: &[Area]) -> Self {
        let is_named = views.iter().any(|view| !view.region.is_empty());
        let names: BTreeSet<&str> =
            views.iter().map(|view| view.region.as_str()).filter(|_| is_named).collect();
        let mut document = Self { regions: Vec::new(), links: Vec::new() };
        for &name in &names {
            let nodes = || views.iter().filter(move |view| view.region == name);
            document.regions.push(RegionSummary {
                name: name.to_owned(),
                nodes: nodes().count(),
                responded: nodes().filter(|view| view.links.is_some()).count(),
                areas: areas
                    .iter()
                    .filter(|area| area.lists(name))
                    .map(|area| area.name.clone())
                    .collect(),
            });

            for &to in names.iter().filter(|to| **to != name) {
                let links: Vec<_> = nodes()
                    .flat_map(|view| &view.links)
                    .flatten()
                    .filter(|link| link.to == to)
                    .collect();
                document.links.push(RegionPair {
                    from: name.to_owned(),
                    to: to.to_owned(),
                    round_trip_us: links.iter().filter_map(|link| link.round_trip_us).min(),
                    lag_s: worst(&links, |link| link.lag_ms).map(|ms| ms as f64 / 1_000.0),
                    compared_s: worst(&links, |link| link.compared_s),
                });
            }
        }
        document
    }
}

/// Returns the largest figure of the links; `None` if there are none, or one does not know its
/// figure.
fn worst(links: &[&RegionLink], figure: fn(&RegionLink) -> Option<u64>) -> Option<u64> {
    let mut worst = None;
    for link in links {
        worst = worst.max(Some(figure(link)?));
    }
    worst
}

#[cfg(test)]
mod tests {
    use shoal_protocol::id::NodeId;

    use super::*;

    #[test]
    fn the_lag_is_that_of_the_worst_node_and_unknown_for_a_silent_region() {
        let view = |region: &str, links| RegionView {
            node: NodeId(1),
            name: String::new(),
            region: region.into(),
            links,
        };
        let eu = |lag_ms| {
            view("eu", Some(vec![RegionLink { to: "us".into(), lag_ms, ..RegionLink::default() }]))
        };
        let lags = |second| {
            let document = RegionsDocument::of(&[eu(Some(0)), eu(second), view("us", None)], &[]);
            document.links.iter().map(|link| link.lag_s).collect::<Vec<_>>()
        };
        assert_eq!(lags(Some(1_500)), [Some(1.5), None]);
        assert_eq!(lags(None), [None, None]);
    }
}
