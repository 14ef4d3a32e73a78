//! Lets a script stop a coordinator between two steps, and look at the rows behind it.

use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::conditional::{Proposal, order_proposers};
use shoal_protocol::object::Versioned;

use super::Stage;

impl Stage {
    /// Holds back the matching proposals that a node sends to others. Releases those that were held
    /// before.
    pub fn hold_proposals(&mut self, from: usize, is_held: fn(&Proposal) -> bool) {
        self.0.world.hold_proposals(from, is_held);
    }

    /// Lets a tenth of a second pass, and returns whether an attempt still has no response.
    pub fn is_stalled(&mut self, attempt: u64) -> bool {
        self.0.run_for(Duration::from_millis(100));
        !self.0.admin.inbox.contains_key(&attempt)
    }

    /// Returns the owners of a consistent key, in the order in which they are asked to propose.
    #[must_use]
    pub fn proposers_of(&self, place: &Place) -> Vec<usize> {
        let mut owners = self.0.world.owners(place);
        order_proposers(place, &mut owners);
        owners
    }

    /// Returns the newest state that an owner of a consistent key stores. No proposer learns of it.
    pub fn newest_state(&mut self, place: &Place) -> Versioned {
        self.0.newest_state(place, Duration::from_millis(10)).expect("all owners respond")
    }
}
