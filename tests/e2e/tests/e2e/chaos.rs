//! A short chaos test with real processes. For a longer one:
//! `cargo run -p shoal-e2e --bin chaos -- --seed 1 --rounds 100`.

use shoal_e2e::chaos::{ROUNDS_LEAST, play};
use shoal_e2e::programs::beside;

#[tokio::test]
async fn real_nodes_keep_their_promises_during_each_kind_of_fault() {
    let report = play(0, ROUNDS_LEAST, &beside("shoal")).await;
    println!("{report}");
    assert_eq!(report.findings, Vec::<String>::new());
    for ending in [
        "conditional writes made",
        "locks acquired",
        "linearizable reads",
        "transfers by additions",
    ] {
        assert!(report.metrics.contains_key(ending), "no {ending}: {report}");
    }
    for what in ["register", "set", "collection", "counter"] {
        for metric in ["writes acknowledged", "reads"] {
            assert!(
                report.metrics.contains_key(&format!("{what} {metric}")),
                "no {what} {metric}: {report}"
            );
        }
    }
}
