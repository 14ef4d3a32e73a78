//! Histories of operators' commands: the last command about a node wins, and all reachable nodes
//! know a new credential.

use shoal_protocol::access::{Credential, Proof};
use shoal_protocol::cluster::RoleChange;
use shoal_protocol::layout::NodeState;

use super::*;

fn credential(number: u8) -> Credential {
    let grants = vec!["read:*".parse().unwrap()];
    Credential { name: "ci".into(), proof: Proof::Token([number; 32]), grants, expires_at: None }
}

impl World {
    /// Gives a command to a node and runs the simulation until the verdict.
    pub(super) fn intend(
        &mut self,
        node: usize,
        command: IntentCommand,
    ) -> Result<(), RequestError> {
        self.requests_count += 1;
        let request = RequestId(self.requests_count);
        let deadline = Instant(self.now.0 + 5_000_000);
        self.handle(node, MetadataInput::Intend(IntentCall { request, deadline, command }));
        loop {
            if let Some(result) = self.intended.remove(&request) {
                return result;
            }
            let ((when, _), event) = self.queue.pop_first().expect("a deadline is waited for");
            self.now = when;
            self.step(event);
        }
    }

    fn knows(&self, node: usize, credential: &Credential) -> bool {
        self.metadata(node).state().credentials().contains_key(&credential.id())
    }
}

#[test]
fn every_reachable_node_accepts_a_new_token_and_refuses_a_revoked_one() {
    for seed in 0..10 {
        let mut world = formed_world(seed, 5);
        let token = credential(1);
        let via = world.below(5) as usize;
        assert_eq!(world.intend(via, IntentCommand::Register(token.clone())), Ok(()));
        assert!((0..5).all(|node| world.knows(node, &token)), "seed {seed}");
        assert_eq!(world.intend(via, IntentCommand::Revoke(token.id())), Ok(()));
        assert!((0..5).all(|node| !world.knows(node, &token)), "seed {seed}");
    }
}

#[test]
fn a_new_token_does_not_wait_for_unreachable_nodes() {
    let mut world = formed_world(1, 3);
    world.crash(2);
    let token = credential(1);
    let began = world.now;
    assert_eq!(world.intend(0, IntentCommand::Register(token.clone())), Ok(()));
    assert!(world.now < began + Duration::from_secs(1), "the deadline is five seconds away");
    assert!(world.knows(1, &token));
    world.start(2);
    world.run_for(SETTLE);
    assert!(world.knows(2, &token));
}

#[test]
fn the_last_command_about_a_node_wins_whichever_node_got_it() {
    for seed in 0..30 {
        let mut world = formed_world(seed, 5);
        // Node 4 learns of the change later, from other nodes.
        world.link(0, 4, false);
        for (via, leaving) in [(0, true), (4, false)] {
            let change = RoleChange { leaving: Some(leaving), ..RoleChange::default() };
            let command = IntentCommand::Set { node: node_id(4), change, staged: false };
            assert_eq!(world.intend(via, command), Ok(()), "seed {seed}, node {via}");
        }
        world.run_for(SETTLE);
        let target = world.metadata(2).target().unwrap().clone();
        assert_eq!(target.intent().nodes[&node_id(4)].state, NodeState::Active, "seed {seed}");
    }
}

#[test]
fn the_last_policy_wins_whichever_node_got_it() {
    for seed in 0..5 {
        let mut world = formed_world(seed, 5);
        world.link(0, 4, false);
        // At the same revision, the first text would win.
        let policy_for = |name: &str| format!(r#"{{"anonymous":["read:{name}"]}}"#);
        let first = policy_for("z");
        let last = policy_for("a");
        assert_eq!(world.intend(0, IntentCommand::SetPolicy(first)), Ok(()));
        assert_eq!(world.intend(4, IntentCommand::SetPolicy(last.clone())), Ok(()));
        world.run_for(SETTLE);
        assert!(
            (0..5).all(|node| world.metadata(node).state().policy() == Some(last.as_str())),
            "seed {seed}"
        );
    }
}
