//! Lets the nodes check their own invariants.
//!
//! Shape: a wrong sum or index stays wrong for a while, so a check after every few events finds it.
//! `World::inspect` adds one after each fault and at the end of a history. A check draws no random
//! number, and leaves nothing in the trace.
//! Source: docs/design/testing.md#invariants.

use super::World;

impl World {
    /// Checks all nodes: none may have an overdue response, and all originals must name the same
    /// first layout.
    pub fn inspect(&mut self) {
        self.check_invariants();
        for node in 0..self.hosts.len() {
            let Some(process) = &self.hosts[node].process else { continue };
            let is_still = self.hosts[node].still_until >= self.now;
            let overdue = if is_still { 0 } else { process.clients.overdue(self.now) };
            // Second processes with empty disks that meet each other before any original form a
            // cluster of their own. No original may ever belong to it
            // (docs/design/membership.md#two-processes-of-one-node).
            let formed = process.node.founding().filter(|_| node < self.profile.machines());
            if overdue > 0 {
                self.find(
                    "one response by the deadline",
                    format!("node {node} has {overdue} overdue responses"),
                );
            }
            if let Some(formed) = formed {
                let first = *self.layout.get_or_insert(formed);
                if first != formed {
                    self.find(
                        "one formed layout",
                        format!("node {node} says {formed} founded the cluster, others {first}"),
                    );
                }
            }
        }
    }

    /// Checks the nodes if that is due. `before` is the length of the trace before the last event.
    pub(super) fn sample_invariants(&mut self, before: u64) {
        // A check takes as long as the queues are, and visits every node.
        let interval = if self.profile.is_loaded || self.hosts.len() >= 30 {
            256 * EVENTS_PER_CHECK
        } else {
            EVENTS_PER_CHECK
        };
        if before / interval != self.trace.events() / interval {
            self.check_invariants();
        }
    }

    /// Checks that the nodes hold nothing for clients, long after the last request.
    pub(in crate::cluster) fn check_rest(&mut self) {
        for node in 0..self.hosts.len() {
            let Some(process) = &self.hosts[node].process else { continue };
            let bytes = process.node.budget().held();
            let is_behind = process.node.is_behind();
            if bytes > 0 || is_behind {
                self.find(
                    "zero balances at rest",
                    format!("node {node} holds {bytes} bytes; work waits: {is_behind}"),
                );
            }
        }
    }

    /// Reports the violations of all running nodes, unless the history has failed already.
    pub(super) fn check_invariants(&mut self) {
        self.check_copies();
        // A mutant tests the checkers that judge from outside, so they must notice it without help.
        if self.mutant.is_some() || !self.findings.is_empty() {
            return;
        }
        for node in 0..self.hosts.len() {
            if let Some(process) = &self.hosts[node].process
                && let Err(violation) = process.node.check_invariants()
            {
                self.find("invariants", format!("node {node}: {violation}"));
            }
        }
    }
}

/// Events of the trace between two checks. Set it to 1 to find the event that breaks an invariant:
/// the history stays the same.
const EVENTS_PER_CHECK: u64 = 256;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::cluster::paper::quiet;

    #[test]
    fn a_leak_in_a_node_is_one_finding_of_the_history() {
        let mut sim = quiet(3, 0);
        sim.run_for(Duration::from_secs(1));
        let _leaked =
            sim.world.hosts[1].process.as_ref().unwrap().node.budget().account("leak").reserve(7);
        sim.run_for(Duration::from_secs(60));

        let [finding] = &sim.world.findings[..] else { panic!("{:?}", sim.world.findings) };
        assert!(
            finding.ends_with("invariants: node 1: bytes of an account: cached 7, recounted 0"),
            "{finding}"
        );
    }
}
