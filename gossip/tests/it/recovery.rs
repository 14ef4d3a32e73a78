//! Recovery from faults: all members find each other without help, and then beliefs stop changing.

use std::time::Duration;

use shoal_gossip::GossipConfig;
use shoal_gossip::simulation::recovery::{Fault, Recovery};

use crate::{RECOVERY_BOUND, cluster};

fn play(fault: Fault, seconds: u64, count: usize, seed: u64) -> Recovery {
    let mut network = cluster(&GossipConfig::default(), count, seed);
    let recovery = fault.play(&mut network, Duration::from_secs(seconds), RECOVERY_BOUND);
    let recovery =
        recovery.unwrap_or_else(|| panic!("{fault:?}, seed {seed}: not all were found again"));
    assert_eq!(recovery.restless, 0, "{fault:?}, seed {seed}: {recovery:?}");
    recovery
}

#[test]
fn separated_halves_find_each_other() {
    for seed in 0..3 {
        assert_eq!(play(Fault::Partition(8), 60, 16, seed).down_during, 2 * 8 * 8);
    }
}

#[test]
fn halves_separated_for_ten_minutes_find_each_other() {
    assert_eq!(play(Fault::Partition(5), 600, 10, 1).down_during, 2 * 5 * 5);
}

#[test]
fn a_member_that_could_not_send_or_receive_is_found_again() {
    for fault in [Fault::Deaf, Fault::Mute] {
        assert!(play(fault, 60, 16, 1).down_during >= 15);
    }
}

#[test]
fn one_cut_direction_between_two_members_does_not_make_either_down() {
    assert_eq!(play(Fault::OneWay, 60, 16, 1).down_during, 0);
}

#[test]
fn a_flapping_member_settles() {
    for seed in 0..3 {
        play(Fault::Flapping, 60, 16, seed);
    }
}

#[test]
fn at_thirty_percent_loss_members_are_rarely_believed_down() {
    for seed in 0..3 {
        let recovery = play(Fault::Loss(0.3), 300, 16, seed);
        assert!(recovery.down_during <= 16, "{recovery:?}");
    }
}

#[test]
fn a_member_recovers_after_its_clock_stood_still() {
    for seconds in [1, 3, 10, 30, 60] {
        let recovery = play(Fault::Freeze, seconds, 16, seconds);
        assert_eq!(recovery.down_during > 0, seconds > 9, "{seconds} s: {recovery:?}");
    }
}

/// Regression test. The isolated member once found only the member that called it. It heard of the
/// others in the same version in which it believed them down, and ignored that as old news.
#[test]
fn seed_0_of_50_an_isolated_member_finds_all_others_again() {
    let recovery = play(Fault::Partition(1), 60, 50, 0);
    assert!(recovery.recovered_after < Duration::from_secs(10), "{recovery:?}");
}
