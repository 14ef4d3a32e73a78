//! Many short histories of browsers on a quiet cluster. The histories of the mix and of days have
//! browsers, too.

use shoal_sim::cluster::browsers::on_a_quiet_cluster;
use shoal_testkit::tier;

fn play(counts: [u64; 3], is_crowded: bool, events: &[&str]) {
    let world = on_a_quiet_cluster(tier::seeds(counts), is_crowded, None);
    assert!(world.findings.is_empty(), "{}", world.findings.join("\n"));
    assert!(world.metrics.contains_key("browser keys judged"));
    tier::coverage(|| {
        for event in events {
            assert!(world.metrics.contains_key(*event), "there was no `{event}`");
        }
    });
}

#[test]
fn all_copies_agree_and_every_write_of_a_browser_has_its_reported_outcome() {
    let events = [
        "browser acks",
        "browser writes refused",
        "browser writes uncertain",
        "browser commits failed",
        "browser stores rolled back",
        "browser stores rolled back to open entries",
        "browser stores cloned",
    ];
    play([4, 40, 150], false, &events);
}

#[test]
fn no_write_of_a_browser_to_a_crowded_key_is_lost_and_no_addition_counts_twice() {
    play([3, 20, 60], true, &["browser acks without a session"]);
}
