//! Histories of forming a cluster: there is exactly one first layout, under any losses, cuts and
//! crashes.

use shoal_testkit::tier;

use super::*;
use crate::rules::Rule;

#[test]
fn three_and_five_nodes_form_exactly_one_layout_despite_losses_and_crashes() {
    for seed in tier::seeds([4, 40, 150]) {
        for nodes_count in [3, 5] {
            let setup =
                Setup { nodes_count, expect: nodes_count, seed_node: seed as usize % nodes_count };
            let mut world = World::new(seed, setup);
            world.add_faults(12);
            world.run_for(RUN);
            assert_eq!(world.formed.len(), 1, "seed {seed}");
            assert_eq!(world.metadata(0).state().formed().unwrap().stores().len(), nodes_count);
            world.assert_equal();
        }
    }
}

#[test]
fn competing_proposals_with_too_few_members_form_exactly_one_layout() {
    let mut rivalries = 0;
    let mut later_rounds = 0;
    for seed in tier::seeds([4, 50, 300]) {
        let mut world =
            World::new(seed, Setup { nodes_count: 7, expect: 3, seed_node: seed as usize % 7 });
        world.add_faults(12);
        world.run_for(RUN);
        assert_eq!(world.formed.len(), 1, "seed {seed}: {}", world.metadata(0).formation_status());
        world.assert_equal();
        let founding = &world.metadata(0).state().founding;
        rivalries += usize::from(founding.proposals.len() > 1);
        later_rounds += usize::from(founding.formed().unwrap().round > 0);
    }
    tier::coverage(|| {
        assert!(
            rivalries >= 20,
            "the histories are too tame: {rivalries} with competing proposals"
        );
        assert!(later_rounds > 0, "votes never split: {later_rounds}");
    });
}

#[test]
fn without_the_rule_all_vote_two_first_layouts_can_be_formed() {
    let has_rivals = |seed: u64| {
        let run = move || {
            let mut world =
                World::new(seed, Setup { nodes_count: 7, expect: 3, seed_node: seed as usize % 7 });
            world.add_faults(12);
            world.run_for(RUN);
        };
        let ended = std::panic::catch_unwind(run);
        ended.is_err_and(|why| {
            why.downcast_ref::<String>().is_some_and(|why| why.contains("two first layouts"))
        })
    };
    tier::coverage(|| {
        Rule::break_only(Some(Rule::AllVote));
        let is_seen = (0..300).any(has_rivals);
        Rule::break_only(None);
        assert!(is_seen);
    });
}

#[test]
fn the_same_seed_gives_the_same_history() {
    let run = || {
        let mut world = World::new(7, Setup { nodes_count: 5, expect: 3, seed_node: 2 });
        world.add_faults(12);
        world.run_for(RUN);
        (world.events_count, world.metadata(0).state().fingerprint())
    };
    assert_eq!(run(), run());
}

#[test]
fn a_node_forms_a_cluster_alone_only_if_configured_to() {
    let config = |expect, found_alone| MetadataConfig {
        node: NodeId(1),
        role: NodeRole::active("z"),
        incarnation: Actor(1),
        join: JoinMode::Auto,
        formation: FormationConfig { expect, seeds: Vec::new(), found_alone },
        seed: [0; 32],
    };
    let run = |config| {
        let mut metadata = ClusterMetadata::open(config, &BTreeMap::new(), None).unwrap();
        let mut out = Vec::new();
        metadata.handle(Now::default(), MetadataInput::Tick, &mut out);
        while let Some(MetadataEffect::Persist { version, .. }) = std::mem::take(&mut out)
            .into_iter()
            .find(|effect| matches!(effect, MetadataEffect::Persist { .. }))
        {
            assert!(metadata.state().formed().is_none(), "a vote was shown before it was durable");
            metadata.handle(Now::default(), MetadataInput::Persisted { version }, &mut out);
        }
        metadata.formation_status()
    };

    assert_eq!(run(config(1, true)), FormationStatus::Formed);
    assert_eq!(run(config(1, false)), FormationStatus::FoundingNotRequested);
    assert_eq!(run(config(3, true)), FormationStatus::AwaitingMembers { seen: 1, expect: 3 });
}
