//! Members that leave, restart, run twice or are forgotten.

use super::*;

#[test]
fn a_leaving_member_is_left_everywhere_and_never_suspected() {
    let mut network = network(5);
    network.take_history();
    let out = tell(&mut network, 4, Input::Leave);
    assert!(!out.contains(&Output::LeaveSpread));
    let mut spread_at = None;
    for ms in 0..1000 {
        network.run_for(Duration::from_millis(1));
        if spread_at.is_none() && network.protocol(4).next_deadline().is_none() {
            spread_at = Some(ms);
        }
    }
    // Three rounds, and one more pause for the last packets.
    assert!(spread_at.is_some_and(|ms| ms < 650), "{spread_at:?}");
    network.kill(4);
    network.run_for(SECOND * 60);
    let history = network.take_history();
    assert!((0..4).all(|observer| beliefs(&history, observer, 4) == [Liveness::Left]));
}

#[test]
fn a_node_without_other_members_leaves_at_once_and_only_once() {
    let mut list = single();
    assert_eq!(handle(&mut list, Instant(0), Input::Leave), [Output::LeaveSpread]);
    assert_eq!(handle(&mut list, Instant(0), Input::Leave), []);
    assert_eq!(handle(&mut list, Instant(9_000_000), Input::Tick), []);
}

#[test]
fn a_restarted_member_is_alive_everywhere_within_a_second() {
    for down_for in [0, 2, 60] {
        let mut network = network(5);
        network.kill(4);
        network.run_for(SECOND * down_for);
        let now = network.now();
        network.restart(4, gossip(&GossipConfig::default(), NodeId(4), 7, now, 7));
        network.act(4, |list, now, out| feed(list, now, Input::Met(member(NodeId(0), 0)), out));
        network.act(0, |list, now, out| feed(list, now, Input::Met(member(NodeId(4), 7)), out));
        let is_known = |network: &Network<Gossip>| {
            network.agrees()
                && (0..4)
                    .all(|index| network.protocol(index).member(NodeId(4)).unwrap().boot_nonce == 7)
        };
        assert!(
            network.run_while(now + SECOND, |network| !is_known(network)),
            "after {down_for} s"
        );
    }
}

#[test]
fn a_restarted_member_is_known_under_its_new_address() {
    let mut network = network(5);
    network.kill(4);
    network.run_for(SECOND * 60);
    let now = network.now();
    let moved = Member {
        advertise_peer: vec!["elsewhere:1".into()],
        boot_nonce: 7,
        ..member(NodeId(4), 0)
    };
    network.restart(4, Gossip::new(GossipConfig::default(), moved.clone(), [7; 32], now));
    network.act(4, |list, now, out| feed(list, now, Input::Met(member(NodeId(0), 0)), out));
    network.run_for(SECOND * 3);
    assert!((0..4).all(|index| network.protocol(index).member(NodeId(4)) == Some(&moved)));
    assert!(network.agrees());
}

#[test]
fn a_member_is_reported_up_only_with_its_new_description() {
    let mut list = single();
    let n1 = NodeId(1);
    handle(&mut list, Instant(0), Input::Met(member(n1, 0)));
    handle(&mut list, Instant(0), Input::Met(member(NodeId(2), 0)));
    let mut told = handle(
        &mut list,
        Instant(0),
        news(2, &[(Claim::new(n1, Liveness::Down, version(1, 0)), None)]),
    );
    assert!(told.contains(&Output::Down(n1)));
    // The member is back with another description. The claim arrives first, then the description.
    let back = DescriptionBytes::of(&Member { weight: 1, ..member(n1, 5) });
    let version = Version { incarnation: 9, boot_nonce: 5, digest: back.digest() };
    let claim = Claim::new(n1, Liveness::Alive, version);
    told = handle(&mut list, Instant(1), news(2, &[(claim, None)]));
    assert!(
        matches!(&told[..], [Output::Message { to: NodeId(2), bytes }] if bytes[1] == 19),
        "{told:?}"
    );
    assert_eq!(list.liveness(n1), Liveness::Down);
    told = handle(&mut list, Instant(2), news(2, &[(claim, Some(back))]));
    assert_eq!(told, [Output::Changed(n1), Output::Up(n1)]);
}

#[test]
fn only_a_dead_member_can_be_forgotten_and_old_claims_do_not_bring_it_back() {
    let mut list = single();
    let n1 = NodeId(1);
    handle(&mut list, Instant(0), Input::Met(member(n1, 0)));
    handle(&mut list, Instant(0), Input::Met(member(NodeId(2), 0)));
    assert_eq!(handle(&mut list, Instant(0), Input::Forget(n1)), []);
    let described = DescriptionBytes::of(&member(n1, 0));
    let down = (Claim::new(n1, Liveness::Down, version(1, 3)), Some(described.clone()));
    handle(&mut list, Instant(0), news(2, std::slice::from_ref(&down)));
    assert_eq!(handle(&mut list, Instant(0), Input::Forget(n1)), [Output::Forgotten(n1)]);
    for echo in [down.0, Claim::new(n1, Liveness::Alive, version(1, 3))] {
        handle(&mut list, Instant(1), news(2, &[(echo, Some(described.clone()))]));
        assert_eq!(list.member(n1), None);
    }
    let alive = Claim::new(n1, Liveness::Alive, version(1, 4));
    let out = handle(&mut list, Instant(2), news(2, &[(alive, Some(described))]));
    assert_eq!(out, [Output::Changed(n1), Output::Up(n1)]);
}

#[test]
fn a_member_that_was_forgotten_while_it_ran_returns_when_it_speaks() {
    let mut list = single();
    let n1 = NodeId(1);
    handle(&mut list, Instant(0), Input::Met(member(n1, 0)));
    handle(&mut list, Instant(0), Input::Met(member(NodeId(2), 0)));
    handle(
        &mut list,
        Instant(0),
        news(2, &[(Claim::new(n1, Liveness::Down, version(1, 0)), None)]),
    );
    assert_eq!(handle(&mut list, Instant(0), Input::Forget(n1)), [Output::Forgotten(n1)]);

    let alive = (
        Claim::new(n1, Liveness::Alive, version(1, 0)),
        Some(DescriptionBytes::of(&member(n1, 0))),
    );
    handle(&mut list, Instant(1), news(1, &[alive]));
    assert_eq!(list.liveness(n1), Liveness::Alive);
}

#[test]
fn two_processes_with_one_id_are_told_about_each_other() {
    let mut one = gossip(&GossipConfig::default(), NodeId(1), 1, Instant(0), 1);
    let mut clone = gossip(&GossipConfig::default(), NodeId(1), 2, Instant(0), 2);
    let mut third = single();

    let mut found = Vec::new();
    let mut carry = |out: Vec<Output>, list: &mut Gossip, from: u64| {
        let mut responses = Vec::new();
        for output in out {
            match output {
                Output::Packet { bytes, .. } | Output::Message { bytes, .. } => {
                    responses.extend(handle(
                        list,
                        Instant(0),
                        Input::Message { from: NodeId(from), bytes },
                    ));
                }
                Output::Cloned { boot_nonce } => found.push(boot_nonce),
                Output::Changed(_)
                | Output::Up(_)
                | Output::Suspect(_)
                | Output::Down(_)
                | Output::Left(_)
                | Output::Forgotten(_)
                | Output::LeaveSpread => {}
            }
        }
        responses
    };

    handle(&mut third, Instant(0), Input::Met(member(NodeId(1), 1)));
    for _ in 0..4 {
        for list in [&mut one, &mut clone] {
            let mut out = handle(list, Instant(0), Input::Met(member(NodeId(0), 0)));
            out.extend(handle(list, Instant(0), Input::Lost(NodeId(0))));
            for _ in 0..3 {
                let responses = carry(out, &mut third, 1);
                out = carry(responses, list, 0);
            }
        }
        // Let the probes expire, so that `Lost` starts new ones.
        for list in [&mut one, &mut clone] {
            let later = list.next_deadline().unwrap();
            handle(list, later + SECOND * 9, Input::Tick);
        }
    }

    found.sort_unstable();
    assert_eq!(found, [1, 2]);
}
