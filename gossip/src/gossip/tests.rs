//! Scenarios with a few member lists, most of them in a network without faults.

mod any_input;
mod push_pull;
mod restarts;

use std::time::Duration;

use shoal_protocol::id::LayoutId;

use super::*;
use crate::claim::{Claim, Version};
use crate::message::{BYTES_MAX, DescriptionBytes, Draft};
use crate::simulation::{Effect, Network, Seen, feed, gossip, member};

const SECOND: Duration = Duration::from_secs(1);

fn network(count: usize) -> Network<Gossip> {
    Network::joined(1, count, |node| gossip(&GossipConfig::default(), node, 0, Instant(0), 1))
}

fn single() -> Gossip {
    gossip(&GossipConfig::default(), NodeId(0), 0, Instant(0), 1)
}

fn handle(list: &mut Gossip, now: Instant, input: Input) -> Vec<Output> {
    let mut out = Vec::new();
    list.handle(now, input, &mut out);
    out
}

fn tell(network: &mut Network<Gossip>, index: usize, input: Input) -> Vec<Output> {
    let mut outputs = Vec::new();
    network.act(index, |list, now, out| {
        let mut copy = Vec::new();
        list.handle(now, input, &mut copy);
        out.extend(copy.iter().filter_map(|output| {
            match output {
                Output::Packet { to, bytes } => Some((*to, bytes.clone(), false)),
                Output::Message { to, bytes } => Some((*to, bytes.clone(), true)),
                Output::Changed(_)
                | Output::Up(_)
                | Output::Suspect(_)
                | Output::Down(_)
                | Output::Left(_)
                | Output::Forgotten(_)
                | Output::Cloned { .. }
                | Output::LeaveSpread => None,
            }
            .map(|(to, bytes, is_stream)| Effect::Send {
                to,
                bytes,
                is_stream,
                is_probe: false,
            })
        }));
        outputs = copy;
    });
    outputs
}

fn beliefs(history: &[Seen], observer: usize, subject: usize) -> Vec<Liveness> {
    let seen = history.iter().filter(|seen| seen.observer == observer && seen.subject == subject);
    seen.map(|seen| seen.liveness).collect()
}

/// Encodes a message from a member with this state and incarnation.
fn said(
    state: Liveness,
    node: u64,
    incarnation: u64,
    body: &Body,
    told: &[(Claim, Option<DescriptionBytes>)],
) -> Bytes {
    let mut draft =
        Draft::new(&Claim::new(NodeId(node), state, version(node, incarnation)), body, BYTES_MAX);
    for (claim, description) in told {
        assert!(draft.put(claim, description.as_ref()));
    }
    draft.finish()
}

fn version(node: u64, incarnation: u64) -> Version {
    let digest = DescriptionBytes::of(&member(NodeId(node), 0)).digest();
    Version { incarnation, boot_nonce: 0, digest }
}

fn news(from: u64, told: &[(Claim, Option<DescriptionBytes>)]) -> Input {
    Input::Packet { from: NodeId(from), bytes: said(Liveness::Alive, from, 0, &Body::News, told) }
}

#[test]
fn a_new_list_sends_nothing_and_has_a_deadline() {
    let list = single();
    assert!(list.next_deadline().is_some_and(|at| at < Instant(0) + SECOND));
    assert_eq!(
        (list.members().count(), list.liveness(NodeId(9)), list.health()),
        (0, Liveness::Down, 0)
    );
}

#[test]
fn a_met_member_is_reported_changed_then_up_once() {
    let mut list = single();
    let n1 = NodeId(1);
    let out = handle(&mut list, Instant(0), Input::Met(member(n1, 0)));
    assert_eq!(out[..2], [Output::Changed(n1), Output::Up(n1)]);
    assert!(matches!(out[2..], [Output::Message { to, .. }] if to == n1));
    assert_eq!(handle(&mut list, Instant(0), Input::Met(member(n1, 0))), []);
    assert_eq!(list.member(n1), Some(&member(n1, 0)));
}

#[test]
fn a_member_that_joins_through_a_seed_and_all_others_learn_of_each_other() {
    let mut network =
        Network::new(3, 5, |node| gossip(&GossipConfig::default(), node, 0, Instant(0), 3));
    for other in 1..5 {
        network.introduce(other, 0);
    }
    assert!(network.run_while(Instant(0) + SECOND * 5, |network| !network.agrees()));
    for list in (0..5).map(|index| network.protocol(index)) {
        assert!(list.members().all(|(known, _)| *known == member(known.node, 0)));
    }
}

#[test]
fn a_changed_description_reaches_every_member() {
    let mut network = network(8);
    let changed = Member { layouts: vec![LayoutId(8)], ..member(NodeId(3), 0) };
    tell(&mut network, 3, Input::Describe(changed.clone()));
    network.run_for(SECOND * 5);
    for index in (0..8).filter(|index| *index != 3) {
        assert_eq!(network.protocol(index).member(NodeId(3)), Some(&changed));
    }
    assert_eq!(
        network.take_history().iter().filter(|seen| seen.at > Instant(20_000_000)).count(),
        0
    );
}

#[test]
fn a_description_too_large_for_a_datagram_is_requested() {
    let mut network = network(5);
    let addresses = (0..8).map(|n| format!("{n}{}:7400", "x".repeat(250))).collect();
    let large = Member { advertise_peer: addresses, ..member(NodeId(2), 0) };
    tell(&mut network, 2, Input::Describe(large.clone()));
    network.run_for(SECOND * 5);
    assert!(
        (0..5)
            .filter(|index| *index != 2)
            .all(|index| network.protocol(index).member(NodeId(2)) == Some(&large))
    );
}

#[test]
fn a_dead_member_is_suspected_then_down_and_stays_in_the_list() {
    let mut network = network(5);
    network.take_history();
    network.kill(4);
    network.run_for(SECOND * 20);
    let history = network.take_history();
    for observer in 0..4 {
        assert_eq!(beliefs(&history, observer, 4), [Liveness::Suspect, Liveness::Down]);
        assert!(network.protocol(observer).member(NodeId(4)).is_some());
        assert_eq!(network.protocol(observer).health(), 0);
    }
}

#[test]
fn a_wrongly_suspected_member_refutes_and_never_goes_down() {
    let mut network = network(5);
    network.take_history();
    let doubt = Claim::suspect(NodeId(4), version(4, 9), NodeId(2));
    network.act(1, |list, now, out| feed(list, now, news(2, &[(doubt, None)]), out));
    network.run_for(SECOND * 30);
    assert_eq!(beliefs(&network.take_history(), 1, 4), [Liveness::Suspect, Liveness::Alive]);
    assert!(network.agrees());
}

#[test]
fn a_member_that_others_reach_is_not_suspected() {
    let mut network = network(5);
    network.take_history();
    network.cut(0, 1);
    network.cut(1, 0);
    network.run_for(SECOND * 60);
    assert_eq!(network.take_history(), []);
}

#[test]
fn a_lost_connection_triggers_a_probe_but_no_suspicion() {
    let mut list = single();
    handle(&mut list, Instant(0), Input::Met(member(NodeId(1), 0)));
    let out = handle(&mut list, Instant(5), Input::Lost(NodeId(1)));
    assert!(
        matches!(&out[..], [Output::Packet { to: NodeId(1), bytes }] if bytes[1] == 1),
        "{out:?}"
    );
    assert_eq!(handle(&mut list, Instant(6), Input::Lost(NodeId(1))), []);
    assert_eq!(handle(&mut list, Instant(7), Input::Lost(NodeId(9))), []);
    assert_eq!(list.liveness(NodeId(1)), Liveness::Alive);
}

/// Returns the claim that a list first sends to a member about itself when that member pings it
/// with `incarnation`. The list believes the member to be `state` in incarnation 5.
fn told_first(config: &GossipConfig, state: Liveness, incarnation: u64) -> Option<Claim> {
    let mut list = gossip(config, NodeId(0), 0, Instant(0), 1);
    handle(&mut list, Instant(0), Input::Met(member(NodeId(1), 0)));
    let by = (state == Liveness::Suspect).then_some(NodeId(2));
    let claim = Claim { node: NodeId(1), state, version: version(1, 5), suspected_by: by };
    handle(&mut list, Instant(0), news(2, &[(claim, None)]));
    // Drop all news, so that the response has only claims that must be sent.
    list.broadcasts = Broadcasts::default();
    let bytes = said(Liveness::Alive, 1, incarnation, &Body::Ping { sequence: 9 }, &[]);
    let out = handle(&mut list, Instant(1), Input::Packet { from: NodeId(1), bytes });
    let Some(Output::Packet { bytes, .. }) = out.first() else { panic!("{out:?}") };
    let message = Message::decode(NodeId(0), bytes).unwrap();
    assert_eq!(message.body, Body::Ack { sequence: 9 });
    message.claims.first().map(|told| told.claim)
}

#[test]
fn a_member_hears_first_the_claim_about_itself() {
    let ours = GossipConfig::default();
    let said = |told: Option<Claim>| told.map(|claim| (claim.state, claim.version.incarnation));
    assert_eq!(said(told_first(&ours, Liveness::Alive, 5)), None);
    // The member speaks with the incarnation of an earlier process.
    assert_eq!(said(told_first(&ours, Liveness::Alive, 0)), Some((Liveness::Alive, 5)));
    for state in [Liveness::Suspect, Liveness::Down, Liveness::Left] {
        assert_eq!(said(told_first(&ours, state, 5)), Some((state, 5)));
    }
}

#[test]
fn without_the_buddy_system_a_suspect_is_not_told_first() {
    let plain = GossipConfig::plain_swim();
    assert_eq!(told_first(&plain, Liveness::Suspect, 5), None);
    assert!(told_first(&plain, Liveness::Down, 5).is_some());
}

#[test]
fn missing_nacks_raise_the_health_score_and_received_nacks_do_not() {
    let health_after = |is_deaf: bool| {
        let mut network = network(5);
        network.kill(4);
        if is_deaf {
            for other in 1..4 {
                network.cut(other, 0);
            }
        }
        network.run_for(SECOND * 5);
        network.protocol(0).health()
    };
    assert_eq!(health_after(false), 0);
    assert!(health_after(true) >= 3);
}

#[test]
fn without_lifeguard_the_health_score_stays_zero() {
    let config = GossipConfig::plain_swim();
    let mut network = Network::joined(1, 5, |node| gossip(&config, node, 0, Instant(0), 1));
    network.partition(|index| index == 0);
    network.run_for(SECOND * 10);
    assert_eq!(network.protocol(0).health(), 0);
}

#[test]
fn malformed_messages_are_counted_and_change_nothing() {
    let mut list = single();
    handle(&mut list, Instant(0), Input::Met(member(NodeId(1), 0)));
    for bytes in [&[][..], &[2], &[2, 99, 0], &[1, 1, 0], &[0xff; 2000]] {
        let out = handle(
            &mut list,
            Instant(0),
            Input::Packet { from: NodeId(1), bytes: Bytes::copy_from_slice(bytes) },
        );
        assert_eq!(out, []);
    }
    let expected = Dropped { malformed: 3, foreign_version: 2, ..Dropped::default() };
    assert_eq!((list.dropped(), list.members().count()), (expected, 1));
}

#[test]
fn invented_members_are_bounded_and_make_way_for_a_real_one() {
    let mut list = single();
    handle(&mut list, Instant(0), Input::Met(member(NodeId(1), 0)));
    for node in 10..2000 {
        let described = DescriptionBytes::of(&member(NodeId(node), 0));
        let invented = Claim::new(NodeId(node), Liveness::Down, version(node, 0));
        handle(&mut list, Instant(0), news(1, &[(invented, Some(described))]));
    }
    assert_eq!(list.members().count(), 1024);
    assert_eq!(list.dropped().members, 1990 - 1023);
    let out = handle(&mut list, Instant(0), Input::Met(member(NodeId(5000), 0)));
    assert_eq!(
        out[..3],
        [Output::Forgotten(NodeId(10)), Output::Changed(NodeId(5000)), Output::Up(NodeId(5000))]
    );
    assert_eq!(list.members().count(), 1024);
}

#[test]
fn packets_stay_within_the_size_of_their_path() {
    let mut list = single();
    for node in 1..200 {
        handle(&mut list, Instant(0), Input::Met(member(NodeId(node), 0)));
    }
    for (bytes_max, told_max) in
        [(1100, None), (1400, Some(1400)), (256, Some(256)), (256, Some(3))]
    {
        if let Some(bytes) = told_max {
            handle(&mut list, Instant(0), Input::PacketSize { to: NodeId(1), bytes });
        }
        let ping = said(Liveness::Alive, 1, 0, &Body::Ping { sequence: 1 }, &[]);
        let out = handle(&mut list, Instant(0), Input::Packet { from: NodeId(1), bytes: ping });
        let Some(Output::Packet { bytes, .. }) = out.last() else { panic!("{out:?}") };
        assert!(
            bytes.len() <= bytes_max && bytes.len() > bytes_max - 250,
            "{} of {bytes_max}",
            bytes.len()
        );
    }
}

#[test]
fn news_is_urgent_for_the_number_of_copies_in_the_swim_paper() {
    let limit = |others: u64| {
        let mut list = single();
        for node in 1..=others {
            drop(handle(&mut list, Instant(0), Input::Met(member(NodeId(node), 0))));
        }
        list.retransmit_limit()
    };
    assert_eq!([4, 8, 9, 98, 99].map(limit), [4, 4, 8, 8, 12]);
}

#[test]
fn the_same_seed_gives_the_same_history() {
    let history = |seed| {
        let config = GossipConfig::default();
        let mut network =
            Network::joined(seed, 10, |node| gossip(&config, node, 0, Instant(0), seed));
        network.set_loss(0.3);
        network.run_for(SECOND * 30);
        (network.take_history(), network.take_traffic())
    };
    assert_eq!(history(1), history(1));
    assert_ne!(history(1), history(2));
}
