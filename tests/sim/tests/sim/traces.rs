//! Golden traces: scenarios from papers, played by real nodes in the simulation and compared with
//! `tests/traces`.
//!
//! After an intended change of the nodes' behaviour, run these tests with `ACCEPT_TRACES=1`,
//! compare the diff with the paper, and commit it with the change.

use std::path::Path;

use shoal_sim::cluster::paper;

fn compare(name: &str, told: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../traces/{name}.txt"));
    if std::env::var_os("ACCEPT_TRACES").is_some() {
        std::fs::write(&path, told).unwrap();
    }
    let known = std::fs::read_to_string(&path).unwrap_or_default();
    let differs = known.lines().zip(told.lines()).position(|(known, told)| known != told);
    let line = differs.unwrap_or_else(|| known.lines().count().min(told.lines().count())) + 1;
    assert!(
        known == told,
        "the trace differs from {name}.txt from line {line} on; ACCEPT_TRACES=1 replaces the file:\n{told}"
    );
}

#[test]
fn hinted_handoff_works_as_in_dynamo() {
    compare("hinted_handoff", &paper::hinted_handoff());
}

#[test]
fn versions_diverge_and_are_merged_as_in_dynamo() {
    compare("divergence_and_reconciliation", &paper::divergence_and_reconciliation());
}

#[test]
fn replicas_are_synchronised_by_merkle_trees_as_in_dynamo() {
    compare("replica_synchronisation", &paper::replica_synchronisation());
}

#[test]
fn a_joining_node_takes_over_as_in_dynamo() {
    compare("join_with_transfer", &paper::join_with_transfer());
}
