//! Fairness under overload, in virtual time. `cargo run -p shoal-sim --bin sim -- --overload NAME`
//! shows the details of a workload.

use std::time::Duration;

use shoal_sim::cluster::overload::{SPIKES, WORKLOADS, Workload};
use shoal_testkit::tier;

/// The workloads that the landing tier runs, too: one for processors, links and disks each.
const FIRST: [&str; 3] = ["subjects", "two-readers", "two-writers"];
/// The most idle time of the workloads that keep no single device 95 % busy; see
/// docs/design/testing.md#fairness.
const UNSATURATED: [(&str, f64); 3] =
    [("merges", 0.2), ("amplified-deletes", 0.15), ("conditional", 0.2)];

#[test]
fn an_honest_tenant_gets_half_of_its_share_beside_each_hostile_workload_and_a_lone_one_gets_the_node()
 {
    let others =
        WORKLOADS.iter().map(|workload| workload.name).filter(|name| !FIRST.contains(name));
    for name in FIRST
        .into_iter()
        .chain(others)
        .take(tier::count("workloads", [1, FIRST.len(), WORKLOADS.len()]))
    {
        let figures = Workload::named(name).unwrap().measure();
        assert!(figures.findings.is_empty() && figures.share >= 0.5, "{figures:#?}");
        assert!(
            figures.beside_light.honest.latency_max < Duration::from_millis(150),
            "{figures:#?}"
        );
        assert!(
            figures.beside_light.honest.latency_median < Duration::from_millis(70),
            "{figures:#?}"
        );
        let idle_max =
            UNSATURATED.iter().find(|(other, _)| *other == name).map_or(0.05, |(_, idle)| *idle);
        assert!(figures.alone.idle.max(figures.beside_light.idle) <= idle_max, "{figures:#?}");
    }
}

/// If weights had no effect, the tenant would get 2.5 and 0.63 of its shares.
#[test]
fn credentials_share_processors_links_and_disks_by_their_weights() {
    for name in ["subjects", "two-readers", "two-writers"]
        .into_iter()
        .take(tier::count("workloads", [1, 1, 3]))
    {
        let light = Workload::named(name).unwrap().share_with(25);
        let heavy = Workload::named(name).unwrap().share_with(400);
        assert!(
            (0.5..2.0).contains(&light) && heavy >= 0.7,
            "{name}: {light:.2} and {heavy:.2} of the shares"
        );
    }
}

#[test]
fn an_overload_ends_after_its_spike_although_clients_time_out_and_retry() {
    for spike in SPIKES.iter().take(tier::count("spikes", [1, 1, SPIKES.len()])) {
        let figures = spike.measure(0);
        assert!(figures.timeouts_count + figures.errors_count > 0, "no overload: {figures:#?}");
        assert!(figures.findings.is_empty(), "{figures:#?}");
    }
}
