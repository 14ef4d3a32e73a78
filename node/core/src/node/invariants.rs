//! Checks the invariants of a whole node: its store, coordinator and proposer, and its memory
//! accounting.
//!
//! Source: docs/design/testing.md#invariants. Invariant: the server never runs these checks.

use shoal_storage::invariants::Violation;

use super::Node;
use crate::admission::Audit;

impl Node {
    /// Checks the state between two inputs. The host must have dropped all effects, and may have no
    /// reservations of its own in [`Node::budget`]: they would be taken for leaks.
    ///
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Violation> {
        self.replica.store().check_invariants()?;
        self.replica.writes.check_invariants()?;
        self.coordinator.check_invariants()?;
        self.check_tickets()?;
        self.proposer.check_invariants()?;

        let mut audit = Audit::default();
        self.coordinator.audit(&mut audit);
        self.lookups.audit(&mut audit);
        self.reports.audit(&mut audit);
        self.budget.check_invariants(audit)
    }
}

#[cfg(test)]
mod tests {
    use crate::node::rig::Rig;

    #[test]
    fn memory_that_is_reserved_in_a_node_at_rest_is_reported() {
        let node = Rig::start().node;
        let leaked = node.budget().account("a").reserve(7);
        assert_eq!(
            node.check_invariants().unwrap_err().to_string(),
            "bytes of an account: cached 7, recounted 0"
        );
        drop(leaked);
        assert_eq!(node.check_invariants(), Ok(()));
    }
}
