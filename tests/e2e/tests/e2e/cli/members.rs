//! Five real processes that find each other, lose contact and recover, as shown by
//! `shoal members --all`.

use super::servers::{COUNT, Servers};

#[test]
fn five_nodes_with_one_seed_started_together_find_each_other() {
    let servers = Servers::start();
    servers.until_all_agree();
    let table = servers.run(0, &["members", "--all"]).ok();
    for name in Servers::names() {
        assert!(table.contains(&format!("SEEN BY {name}")), "{table}");
    }
    assert_eq!(table.matches("itself").count(), COUNT, "{table}");
    assert_eq!(table.matches("alive").count(), COUNT * (COUNT - 1), "{table}");
    assert!(!table.contains("no link") && !table.contains('?'), "{table}");
    let table = servers.run(2, &["members"]).ok();
    assert_eq!(table.lines().count(), COUNT + 1, "{table}");
}

#[test]
fn all_nodes_notice_a_killed_node_and_its_return() {
    let mut servers = Servers::start();
    servers.until_all_agree();
    servers.kill(3);
    servers.until_all_say(3, "down");
    servers.start_again(3);
    servers.until_all_agree();
}

#[test]
fn all_nodes_find_a_node_that_returns_with_another_address() {
    let mut servers = Servers::start();
    servers.until_all_agree();
    let was = servers.address(2);
    servers.kill(2);
    servers.move_to_another_port(2);
    assert_ne!(servers.address(2), was);
    servers.start_again(2);
    servers.until_all_find(2);
    servers.until_all_agree();
}

#[test]
fn a_paused_node_is_reported_as_down_and_recovers() {
    let servers = Servers::start();
    servers.until_all_agree();
    servers.stand_still(1);
    servers.until_all_say(1, "down");
    servers.go_on(1);
    servers.until_all_agree();
}

#[test]
fn a_properly_stopped_node_is_reported_as_left_and_can_return() {
    let mut servers = Servers::start();
    servers.until_all_agree();
    servers.stop(4);
    servers.until_all_say(4, "stopped");
    servers.start_again(4);
    servers.until_all_agree();
}
