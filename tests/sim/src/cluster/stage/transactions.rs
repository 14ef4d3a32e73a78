//! Lets a script stop a coordinator between two steps, and look at the rows behind it.

use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::client::ClientResponse;
use shoal_protocol::conditional::{Proposal, order_proposers};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::Versioned;

use super::Stage;
use crate::cluster::world::Outcome;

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

    /// Lets up to `time` pass until a request has ended. Returns all that have, by their attempts.
    ///
    /// # Panics
    /// If a request or its response was lost.
    pub fn next_responses(
        &mut self,
        time: Duration,
    ) -> Vec<(u64, Result<ClientResponse, RequestError>)> {
        self.0.run_until(self.now() + time, |sim| !sim.admin.inbox.is_empty());
        let response = |(attempt, ending)| {
            let Outcome::Response(response) = ending else {
                panic!("{ending:?} instead of a response")
            };
            (attempt, response)
        };
        std::mem::take(&mut self.0.admin.inbox).into_iter().map(response).collect()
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
