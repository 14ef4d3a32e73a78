//! Checks the invariants of a whole node: its stores, coordinators and proposers, and its memory
//! accounting.
//!
//! Source: docs/decisions/0055. Invariant: the server never runs these checks.

use shoal_storage::invariants::Violation;

use super::Node;
use crate::admission::Audit;

impl Node {
    /// Checks the state between two inputs. The host must have dropped all effects, and may have no
    /// reservations of its own in [`Node::budget`]: they would be taken for leaks.
    ///
    /// # Errors
    /// The first invariant that does not hold.
    ///
    /// # Panics
    /// If the workers are lent.
    pub fn check_invariants(&self) -> Result<(), Violation> {
        for (_, replica) in self.cells.iter() {
            replica.store().check_invariants()?;
            replica.writes.check_invariants()?;
        }

        let mut audit = Audit::default();
        for (_, worker) in self.workers.iter() {
            worker.coordinator.check_invariants()?;
            worker.check_tickets()?;
            worker.proposer.check_invariants()?;
            worker.coordinator.audit(&mut audit);
        }
        self.lookups.audit(&mut audit);
        self.gatherings.audit(&mut audit);
        self.budget.check_invariants(audit)
    }
}

#[cfg(test)]
mod tests {
    use crate::node::rig::Rig;

    #[test]
    fn memory_that_is_reserved_in_a_node_at_rest_is_reported() {
        let node = Rig::start(2).node;
        let leaked = node.budget().account("a").reserve(7);
        assert_eq!(
            node.check_invariants().unwrap_err().to_string(),
            "bytes of an account: cached 7, recounted 0"
        );
        drop(leaked);
        assert_eq!(node.check_invariants(), Ok(()));
    }
}
