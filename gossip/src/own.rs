//! This node's claim about itself, and its refutations of other members' claims about it (SWIM
//! §4.2).
//!
//! If another member claims something wrong about this node, such as "suspect at incarnation 4",
//! the node raises its incarnation to 5 and spreads that it is alive.
//!
//! The incarnation is not stored, and starts at 0 in every process. So after a restart, the others
//! still believe claims about the previous process, with higher incarnations. The node recognizes
//! them by their *boot nonce*, a random number of each process. It refutes them with a jump of
//! `RESTART_STEP`, which no remaining claim about that process can exceed. If one with that nonce
//! still does, the process is alive and refuting, too: two processes use this node's id.
//!
//! Invariants: the incarnation never falls; below `INCARNATION_MAX`, each description has its own
//! one.

use shoal_protocol::id::NodeId;

use crate::claim::{Claim, Version};
use crate::member::{Liveness, Member};
use crate::message::{DescriptionBytes, INCARNATION_MAX};

/// This node's description and claim about itself.
#[derive(Debug)]
pub(crate) struct Own {
    member: Member,
    description: DescriptionBytes,
    state: Liveness,
    incarnation: u64,
    /// Other boot nonces seen under this id.
    other_processes: Vec<OtherProcess>,
}

/// Another process, ended or live, that used this node's id.
#[derive(Debug)]
struct OtherProcess {
    boot_nonce: u64,
    /// The incarnation with which this node has last refuted a claim about it.
    refuted_with: u64,
    /// Whether it has proved to be alive.
    is_cloned: bool,
}

/// How this node has reacted to a claim about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rebuttal {
    /// The claim is this node's own, or outdated.
    Unneeded,
    /// The claim was wrong. This node has a higher incarnation now, which others must hear.
    Refuted,
    /// Like `Refuted`, and the claim said that this process is suspect or down.
    Doubted,
    /// Like `Refuted`, and this is the first proof that another process with this nonce is alive.
    Cloned { boot_nonce: u64 },
}

impl Own {
    pub(crate) fn new(member: Member) -> Self {
        let member = member.within_limits();
        let description = DescriptionBytes::of(&member);
        Self {
            member,
            description,
            state: Liveness::Alive,
            incarnation: 0,
            other_processes: Vec::new(),
        }
    }

    pub(crate) const fn member(&self) -> &Member {
        &self.member
    }

    pub(crate) const fn node(&self) -> NodeId {
        self.member.node
    }

    pub(crate) const fn description(&self) -> &DescriptionBytes {
        &self.description
    }

    pub(crate) const fn has_left(&self) -> bool {
        !self.state.is_live()
    }

    pub(crate) fn claim(&self) -> Claim {
        let version = Version {
            incarnation: self.incarnation,
            boot_nonce: self.member.boot_nonce,
            digest: self.description.digest(),
        };
        Claim::new(self.member.node, self.state, version)
    }

    /// Replaces the description of this node; returns whether it is a new one.
    ///
    /// # Panics
    /// Panics if the description belongs to another node.
    pub(crate) fn describe(&mut self, member: Member) -> bool {
        assert_eq!(member.node, self.member.node, "a node describes itself only");
        let member = member.within_limits();
        let is_new = member != self.member;
        if is_new {
            self.description = DescriptionBytes::of(&member);
            self.member = member;
            self.incarnation = (self.incarnation + 1).min(INCARNATION_MAX);
        }
        is_new
    }

    pub(crate) const fn leave(&mut self) {
        self.state = Liveness::Left;
    }

    /// Handles another member's claim about this node. After leaving, a node refutes nothing.
    pub(crate) fn hear(&mut self, claim: &Claim) -> Rebuttal {
        let heard = claim.version;
        if heard.incarnation < self.incarnation || self.has_left() {
            return Rebuttal::Unneeded;
        }
        if heard.boot_nonce != self.member.boot_nonce {
            return self.hear_of_other_process(claim);
        }
        if *claim == self.claim() {
            return Rebuttal::Unneeded;
        }
        self.refute(heard.incarnation, 1);
        if claim.state == Liveness::Alive { Rebuttal::Refuted } else { Rebuttal::Doubted }
    }

    fn hear_of_other_process(&mut self, claim: &Claim) -> Rebuttal {
        let Version { incarnation, boot_nonce, .. } = claim.version;
        self.refute(incarnation, RESTART_STEP);
        let refuted_with = self.incarnation;
        let Some(process) =
            self.other_processes.iter_mut().find(|process| process.boot_nonce == boot_nonce)
        else {
            // Drop the oldest entry: other members are least likely to mention it again.
            if self.other_processes.len() == OTHER_PROCESSES_MAX {
                self.other_processes.remove(0);
            }
            self.other_processes.push(OtherProcess { boot_nonce, refuted_with, is_cloned: false });
            return Rebuttal::Refuted;
        };

        // Only the process itself can have raised its incarnation above this node's refutation.
        let has_refuted = claim.state == Liveness::Alive && incarnation > process.refuted_with;
        let is_first_sign = has_refuted && !process.is_cloned;
        process.is_cloned |= has_refuted;
        process.refuted_with = refuted_with;
        if is_first_sign { Rebuttal::Cloned { boot_nonce } } else { Rebuttal::Refuted }
    }

    /// Raises the incarnation above one that was heard. At the highest incarnation of the format
    /// this is impossible, and the claim stands.
    fn refute(&mut self, heard: u64, step: u64) {
        self.incarnation = self.incarnation.max(heard.saturating_add(step).min(INCARNATION_MAX));
    }
}

/// How far the incarnation jumps past that of another process: more than a process uses in twelve
/// days with a new description every second.
const RESTART_STEP: u64 = 1 << 20;
/// Number of other processes remembered.
const OTHER_PROCESSES_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::tests::member;

    fn said(own: &Own, state: Liveness, incarnation: u64, boot_nonce: u64) -> Claim {
        let version = Version { incarnation, boot_nonce, digest: own.claim().version.digest };
        Claim::new(own.node(), state, version)
    }

    #[test]
    fn a_doubt_about_this_incarnation_is_refuted_with_the_next_and_an_old_one_is_ignored() {
        let mut own = Own::new(member(1));
        let doubt = Claim::suspect(NodeId(1), own.claim().version, NodeId(2));
        assert_eq!((own.hear(&doubt), own.claim().version.incarnation), (Rebuttal::Doubted, 1));
        assert_eq!((own.hear(&doubt), own.claim().version.incarnation), (Rebuttal::Unneeded, 1));
        assert_eq!(own.hear(&own.claim()), Rebuttal::Unneeded);
    }

    #[test]
    fn an_earlier_process_is_refuted_once_and_its_later_claims_are_ignored() {
        let mut own = Own::new(member(1));
        let before = said(&own, Liveness::Down, 5, 99);
        assert_eq!(
            (own.hear(&before), own.claim().version.incarnation),
            (Rebuttal::Refuted, 5 + RESTART_STEP)
        );
        // Later news of the earlier process, which reaches this node after the older news.
        let later = said(&own, Liveness::Alive, 900, 99);
        assert_eq!(
            (own.hear(&later), own.claim().version.incarnation),
            (Rebuttal::Unneeded, 5 + RESTART_STEP)
        );
    }

    #[test]
    fn two_live_processes_with_one_id_are_each_reported_once() {
        let mut one = Own::new(member(1));
        let mut other = Own::new(Member { boot_nonce: 2, ..member(1) });
        let mut told = Vec::new();
        for _ in 0..5 {
            told.extend([one.hear(&other.claim()), other.hear(&one.claim())]);
        }
        let signs: Vec<_> =
            told.into_iter().filter(|echo| matches!(echo, Rebuttal::Cloned { .. })).collect();
        assert_eq!(signs, [Rebuttal::Cloned { boot_nonce: 2 }, Rebuttal::Cloned { boot_nonce: 1 }]);
    }

    #[test]
    fn a_new_description_has_a_new_incarnation() {
        let mut own = Own::new(member(1));
        assert!(!own.describe(member(1)));
        assert!(own.describe(Member { zone: "b".into(), ..member(1) }));
        assert_eq!(own.claim().version.incarnation, 1);
    }

    #[test]
    fn a_node_that_left_refutes_nothing() {
        let mut own = Own::new(member(1));
        own.leave();
        let doubt = said(&own, Liveness::Down, 3, 1);
        assert_eq!((own.hear(&doubt), own.claim().state), (Rebuttal::Unneeded, Liveness::Left));
    }

    #[test]
    fn the_highest_incarnation_does_not_overflow() {
        let mut own = Own::new(member(1));
        own.hear(&said(&own, Liveness::Down, INCARNATION_MAX, 1));
        own.hear(&said(&own, Liveness::Down, INCARNATION_MAX, 99));
        assert_eq!(own.claim().version.incarnation, INCARNATION_MAX);
    }
}
