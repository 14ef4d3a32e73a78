//! Suspicion: how long a suspect may refute before it is declared down.
//!
//! SWIM (§4.2) uses a fixed timeout. A short one lets a single overloaded node declare healthy
//! members down; a long one delays the detection of real failures. Lifeguard (§IV-B) starts with a
//! long timeout, and shortens it each time that another member *confirms* the suspicion by a failed
//! probe of its own. A dead member is soon suspected by many, a wrongly accused one by few.
//!
//! ```text
//! timeout = max - (max - min) * ln(c + 1) / ln(k + 1)
//!
//! c   = confirmations so far, at most k
//! min = alpha * max(1, log10(members)) probe periods
//! max = beta * min
//! ```
//!
//! With the defaults and five to ten members, the timeout is 24 s without confirmations, 14 s with
//! one, about 8 s with two, and 4 s with three. It grows with the cluster, because a refutation
//! needs longer to spread. Without this part of Lifeguard, it is always `min`. See also
//! memberlist's `suspicion.go`.
//!
//! Invariants: the deadline of a suspicion never moves later; one member confirms only once.

use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::time::Instant;

use crate::config::GossipConfig;

/// One suspected member.
#[derive(Clone, Debug)]
pub(crate) struct Suspicion {
    since: Instant,
    min: Duration,
    max: Duration,
    /// The k of the formula. It is at most the number of members that could confirm.
    confirmations_max: usize,
    /// Members that suspect it: the first one, then those that confirmed.
    by: Vec<NodeId>,
}

impl Suspicion {
    /// Starts a suspicion raised by `by`, in a cluster of `members_count` live members.
    pub(crate) fn new(
        config: &GossipConfig,
        members_count: usize,
        now: Instant,
        by: NodeId,
    ) -> Self {
        let periods = config.suspicion.alpha * (members_count as f64).log10().max(1.0);
        let min = config.probe_period.mul_f64(periods);
        let max = if config.lifeguard.suspicion { min.mul_f64(config.suspicion.beta) } else { min };
        // Neither the suspect nor the first suspecting member can confirm.
        let confirmations_max = config.suspicion.confirmations.min(members_count.saturating_sub(2));
        Self { since: now, min, max, confirmations_max, by: vec![by] }
    }

    /// Counts a confirmation. Returns whether it is new and shortens the timeout, and so is worth
    /// passing on.
    pub(crate) fn confirm(&mut self, by: NodeId) -> bool {
        let counts = self.by.len() <= self.confirmations_max && !self.by.contains(&by);
        if counts {
            self.by.push(by);
        }
        counts
    }

    /// Returns when the suspect counts as down unless it refutes.
    pub(crate) fn deadline(&self) -> Instant {
        let confirmations = self.by.len() - 1;
        // This includes k = 0, in a cluster of two, where the formula would divide by zero.
        if confirmations >= self.confirmations_max {
            return self.since + self.min;
        }
        let share = ((confirmations + 1) as f64).ln() / ((self.confirmations_max + 1) as f64).ln();
        self.since + (self.max - (self.max - self.min).mul_f64(share))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Lifeguard;

    fn seconds(suspicion: &Suspicion) -> f64 {
        suspicion.deadline().since(Instant(0)).as_secs_f64()
    }

    #[test]
    fn each_confirmation_shortens_it_by_the_published_formula() {
        let mut suspicion = Suspicion::new(&GossipConfig::default(), 100, Instant(0), NodeId(1));
        let mut timeouts = vec![seconds(&suspicion)];
        for by in 2..=4 {
            assert!(suspicion.confirm(NodeId(by)));
            timeouts.push(seconds(&suspicion));
        }
        // min = 4 * log10(100) = 8 s, max = 48 s.
        let expected =
            [48.0, 48.0 - 40.0 * 2f64.ln() / 4f64.ln(), 48.0 - 40.0 * 3f64.ln() / 4f64.ln(), 8.0];
        assert!(
            timeouts.iter().zip(expected).all(|(got, want)| (got - want).abs() < 1e-5),
            "{timeouts:?}"
        );
    }

    #[test]
    fn repeated_and_late_confirmations_are_ignored() {
        let mut suspicion = Suspicion::new(&GossipConfig::default(), 100, Instant(0), NodeId(1));
        assert!(!suspicion.confirm(NodeId(1)));
        assert!((2..=4).all(|by| suspicion.confirm(NodeId(by))));
        assert!(!suspicion.confirm(NodeId(5)));
    }

    #[test]
    fn the_timeout_is_shortest_from_the_start_if_no_member_can_confirm() {
        let two = Suspicion::new(&GossipConfig::default(), 2, Instant(0), NodeId(1));
        assert_eq!(seconds(&two), 4.0);
        let mut three = Suspicion::new(&GossipConfig::default(), 3, Instant(0), NodeId(1));
        assert_eq!(seconds(&three), 24.0);
        assert!(three.confirm(NodeId(2)));
        assert_eq!(seconds(&three), 4.0);
    }

    #[test]
    fn plain_swim_always_uses_the_shortest_timeout() {
        let config = GossipConfig { lifeguard: Lifeguard::OFF, ..GossipConfig::default() };
        let mut suspicion = Suspicion::new(&config, 100, Instant(0), NodeId(1));
        assert_eq!(seconds(&suspicion), 8.0);
        suspicion.confirm(NodeId(2));
        assert_eq!(seconds(&suspicion), 8.0);
    }
}
