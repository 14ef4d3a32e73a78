//! Simulated histories: new ones with a fixed range of seeds, and old ones that once broke a rule.
//! `scripts/search` runs many more.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::object::View;
use shoal_sim::cluster::silence::add_past_silent_replicas;
use shoal_sim::cluster::{Options, Report, run};
use shoal_testkit::tier;

/// All kinds of faults at once: nodes join and leave, disks are lost or restored, bits flip.
const MIX: Options = Options {
    steps: None,
    nodes: None,
    trace: false,
    mutant: None,
    mix: true,
    days: false,
    consistent: false,
    documents: false,
    regions: false,
    transactions: false,
    watches: false,
    tenants: false,
    story: None,
};

/// Runs the histories of these seeds, none of which may break a rule. Returns how often each event
/// happened.
fn play(seeds: impl IntoIterator<Item = u64>, options: Options) -> BTreeMap<&'static str, u64> {
    let mut metrics = BTreeMap::new();
    for seed in seeds {
        let report = run(seed, options);
        assert!(report.findings.is_empty(), "{}{}", explain(&report), flags(options));
        for (what, times) in report.metrics {
            *metrics.entry(what).or_default() += times;
        }
    }
    metrics
}

fn flags(options: Options) -> String {
    let Options { mix, days, consistent, documents, regions, watches, tenants, .. } = options;
    let names = [
        " --mix",
        " --days",
        " --consistent",
        " --documents",
        " --regions",
        " --watches",
        " --tenants",
    ];
    let flags =
        names.into_iter().zip([mix, days, consistent, documents, regions, watches, tenants]);
    flags.filter_map(|(name, is_set)| is_set.then_some(name)).collect()
}

fn explain(report: &Report) -> String {
    let seed = report.scenario.seed;
    let again = format!("cargo run -p shoal-sim --bin sim -- {seed} --trace");
    format!("{}{}\nto see it: {again}", report.scenario, report.findings.join("\n"))
}

/// Runs the first of `seeds`, as many as `counts` has for this tier. The coverage check then
/// continues with the others until each of `events` has occurred.
fn cover(
    mut seeds: impl Iterator<Item = u64>,
    counts: [usize; 3],
    options: Options,
    events: &[&str],
) {
    let mut seen = play(seeds.by_ref().take(tier::count("seeds", counts)), options);
    tier::coverage(|| {
        while let Some(missing) = events.iter().find(|event| !seen.contains_key(**event)) {
            let seed = seeds
                .next()
                .unwrap_or_else(|| panic!("there was no `{missing}`: {:#?}", seen.keys()));
            seen.extend(play([seed], options));
        }
    });
}

/// These histories also show that the mix contains every kind of change.
#[test]
fn a_changing_cluster_keeps_its_promises_in_histories_which_see_every_change() {
    cover(0..1_000, [1, 4, 20], MIX, CHANGES);
}

/// Here all nodes stay in the cluster. Some keyspaces need only one ack for a write, and some nodes
/// stay away until the end.
#[test]
fn a_cluster_keeps_its_promises_in_histories_which_see_every_fault() {
    cover(0..200, [1, 4, 25], Options::default(), FAULTS);
}

#[test]
fn documents_and_queries_keep_their_promises_in_a_changing_cluster() {
    // Seed 5 is the first one that wipes a disk.
    cover(5..105, [1, 1, 8], Options { documents: true, ..MIX }, QUERIES);
}

#[test]
fn queries_keep_their_promises_in_consistent_keyspaces() {
    let options = Options { documents: true, consistent: true, ..MIX };
    cover(
        0..20,
        [1, 2, 4],
        options,
        &["consistent documents written", "rows that had to be found"],
    );
}

#[test]
fn documents_and_queries_keep_their_promises_with_tombstone_gc() {
    let options = Options { documents: true, days: true, ..MIX };
    cover(
        0..20,
        [1, 1, 4],
        options,
        &["indexed pages after a purge", "purged reads equal to the model"],
    );
}

/// The seed chooses the clients.
#[test]
fn regions_keep_their_promises_in_histories_which_see_every_fault() {
    cover(0..300, [1, 2, 20], Options { regions: true, ..Options::default() }, REGIONS);
}

/// In this history the nodes of a lost region once stayed members, because gossip declared them
/// down after their removal.
#[test]
fn removed_nodes_are_forgotten_whenever_they_are_declared_down() {
    play([538], Options { regions: true, ..Options::default() });
}

/// In these histories a browser moves to a region that lacks one of its patches, and adds to the
/// same counter before a put.
#[test]
fn a_put_after_a_failover_halves_no_patch() {
    let seeds = [1614, 1872, 2447, 2474];
    let count = tier::count("seeds", [1, 1, seeds.len()]);
    play(seeds.into_iter().take(count), Options { regions: true, ..Options::default() });
}

/// All histories of days have browsers, so the lower tiers need no further ones.
#[test]
fn browsers_return_to_a_cluster_that_has_purged_what_they_missed() {
    let events = [
        "browser absences",
        "browser watches restarted",
        "browser keys with a floor",
        "browser keys judged",
    ];
    tier::coverage(|| cover(100..140, [1, 1, 1], Options { days: true, ..MIX }, &events));
}

/// Watchers continue at other nodes with their cursors, while nodes fail, lose their disks, join
/// and leave.
#[test]
fn watchers_have_seen_the_final_state_of_every_key() {
    let count = tier::count("triples of seeds", [1, 1, 8]);
    let mut changes = 0;
    let mut restarts = 0;
    for (options, how, seeds) in [
        (Options { watches: true, ..Options::default() }, "--watches", (0..2 * count).collect()),
        // Seed 66 once failed: a hint reached a node that had given its partition away, and was
        // dropped with the node's rows.
        (
            Options { watches: true, ..MIX },
            "--watches --mix",
            (0..count).chain([66]).collect::<Vec<u64>>(),
        ),
    ] {
        for seed in seeds {
            let report = run(seed, options);
            assert!(report.findings.is_empty(), "{} {how}", explain(&report));
            changes += report.metrics.get("changes watched").copied().unwrap_or_default();
            restarts += report.metrics.get("watches restarted").copied().unwrap_or_default();
        }
    }
    tier::coverage(|| {
        assert!(
            changes > 200 * count && restarts > 0,
            "the histories have too few events: {changes} changes, {restarts} restarts of watches"
        )
    });
}

#[test]
fn a_cluster_keeps_its_promises_while_the_requests_of_several_tenants_wait_in_queues() {
    let busy = Options { tenants: true, ..MIX };
    cover(0..200, [1, 1, 8], busy, &["iterations that left work waiting", "crashes"]);
    if tier::is_release() {
        play(200..202, Options { watches: true, ..busy });
        play(225..227, Options { consistent: true, ..busy });
    }
}

/// In every tenth history, one session crowds a key.
#[test]
fn a_write_to_a_crowded_key_counts_twice_only_after_an_unknown_outcome() {
    let events = ["fallen back", "fallen back after an unknown outcome"];
    cover((202..1_200).step_by(10), [1, 1, 30], Options::default(), &events);
}

#[test]
fn a_client_that_is_restored_from_an_older_session_loses_no_write() {
    let events = ["sessions continued", "clients restored"];
    cover(2_000..2_200, [1, 4, 20], Options::default(), &events);
}

#[test]
fn numbered_writes_have_the_same_result_as_if_each_was_sent_once() {
    let events = ["numbered writes", "numbered repeats", "numbered writes fallen back"];
    cover((1_202..2_000).step_by(5), [1, 4, 20], Options::default(), &events);
}

#[test]
fn seeds_that_once_broke_a_rule_keep_all_rules() {
    play(tier::sample("seeds", 2, REGRESSIONS.iter().map(|(seed, _)| *seed)), Options::default());
}

/// In these histories a strict read once missed a write that a node had acknowledged while a copy
/// of it was running.
#[test]
fn reads_show_the_writes_of_a_node_with_a_running_copy() {
    let seeds = [1_018, 1_343, 1_456, 1_644, 3_065];
    play(seeds.into_iter().take(tier::count("seeds", [1, 1, seeds.len()])), MIX);
}

/// In this history a client was once shown a keyspace that only one node had stored, and that was
/// lost with this node's disk.
#[test]
fn a_keyspace_that_was_shown_survives_the_loss_of_its_creators_disk() {
    play([3_849], MIX);
}

/// In this history a write waited for its coordinator's disk while two nodes joined, and was
/// acknowledged by the old holders alone.
#[test]
fn a_write_that_waits_while_the_layout_changes_needs_the_new_quorum() {
    play([91], Options { tenants: true, ..MIX });
}

/// In this history the hints of earlier faults once left no space for those of a write that had to
/// succeed.
#[test]
fn old_hints_are_handed_off_before_their_space_is_needed() {
    play([9_225], MIX);
}

#[test]
fn a_write_without_a_session_is_acknowledged_within_half_a_second_and_counts_once_though_a_replica_is_silent()
 {
    let adds = add_past_silent_replicas();
    assert!(adds.failures.is_empty() && adds.longest < Duration::from_millis(500), "{adds:?}");
    assert_eq!(adds.shown, View::Counter(adds.count));
}

#[test]
fn one_seed_gives_one_trace() {
    for seed in tier::seeds([1, 1, 10]) {
        let first = run(seed, Options::default());
        let second = run(seed, Options::default());
        assert_eq!(
            (first.hash, first.events),
            (second.hash, second.events),
            "seed {seed} gave two histories"
        );
    }
    assert_ne!(run(0, Options::default()).hash, run(1, Options::default()).hash);
}

/// Seeds that once broke a rule, and the reason.
const REGRESSIONS: &[(u64, &str)] = &[
    (129, "one node showed a new keyspace that the two others reported as gone"),
    (137, "the oracle expected an lww value that a write by context had replaced"),
    (241, "a node asked for ticks without end while its store got a new incarnation"),
    (439, "a fault of the simulation: after a loss of power one store continued on the old disk"),
    (
        1_416,
        "a replica without the element minted its removal, which removed nothing and was acknowledged",
    ),
    (
        2_278,
        "a store dropped a losing lww value in memory only, and showed it again after a restart",
    ),
    (2_820, "a fault of the simulation: a machine that had to stay off was started"),
    (5_799, "the same"),
    (6_761, "the same"),
];

/// Events that must happen in the histories of the mix.
const CHANGES: &[&str] = &[
    "wipes",
    "restores",
    "copies",
    "leaves",
    "rows rotten",
    "fault freeze",
    "acks of fallbacks",
    "hints refused",
    "equal without reads",
    "browser acks",
    "browser acks without a session",
    "browser reloads",
    "browser watches restarted",
    "browser keys judged",
];
/// Events that must happen in the histories of documents.
const QUERIES: &[&str] = &[
    "acks without a session",
    "crashes",
    "wipes",
    "flushes",
    "indexes dropped",
    "reads judged",
    "reads equal to the model",
    "final reads equal to the model",
    "offline writes",
    "rows judged",
    "rows that had to be found",
    "cursors between index and scan",
    "scanned pages of a collection",
    "scanned pages of a keyspace",
    "pages of a compound index",
    "indexes with sums",
    "indexed pages of a collection",
    "indexed pages across collections",
    "indexed pages under layout key",
    "indexed pages while replicas differ",
    "indexed pages while hints wait",
    "indexed pages during rebalancing",
    "indexed pages while a node catches up",
];
/// Events that must happen in a few hundred histories. `limits_in_merge_are_seen` shows that keys
/// also exceed limits.
const FAULTS: &[&str] = &[
    "acks",
    "acks of fallbacks",
    "stood in",
    "reads",
    "scans",
    "repeats",
    "intents",
    "writes refused",
    "writes unknown",
    "limit",
    "wrong_type",
    "flushes",
    "torn writes",
    "storage failures",
    "opens failed",
    "competing keyspaces",
    "drops",
    "expiring writes",
    "third dead",
    "third apart",
    "third deaf",
    "third mute",
    "third's disk hangs",
    "third's disk is full",
    "fault split",
    "fault bridge",
    "fault one-way",
    "fault flap",
    "fault isolate",
    "fault swizzle",
    "fault crash",
    "fault power cut",
    "fault torn write",
    "fault restart",
    "fault slow node",
    "fault slow disk",
    "fault disk error",
    "fault disk full",
    "fault clock jump",
];

/// Events that histories with regions must have.
const REGIONS: &[&str] = &[
    "local acks",
    "global acks",
    "each acks",
    "local reads",
    "global reads",
    "each reads",
    "layout changes",
    "region removals asked for",
    "regions wiped",
    "regions lost",
    "regions wiped or lost during a rebalancing",
    "browser keys judged",
    "watches restarted",
    "rows rotten",
    "blind puts after wrong clocks",
    "reads with a floor",
    "reads judged",
    "wrong_region",
    "disks searched",
];
