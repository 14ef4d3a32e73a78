//! Histories that last for weeks, to test tombstone GC. A *ledger*, a simple model of one key, says
//! what each read must show.
//!
//! Shape: `Users` write items and remove them, also by copies that are days old. They repeat old
//! writes and pages of bulk loads, and send some only after days. They work on a `Cluster`: the
//! `model` of three replicas, which is fast, or the real nodes of `sim::days`. The ledger knows
//! items only, and no contexts, because replicas purge those.
//! Source: docs/design/tombstone-gc.md#how-it-is-tested. Invariant: one seed gives one history.

mod ledger;
pub mod model;
mod users;

use shoal_client::session::{BoundOperation, Observed};
use shoal_protocol::address::Place;
use shoal_protocol::client::{LoadPage, Operate, QuorumMode, SessionGrant};
use shoal_protocol::object::Operation;
use shoal_protocol::time::{Day, Now};

pub(crate) use self::ledger::{Key, Kind};
pub(crate) use self::users::Users;
use crate::cluster::dice::Dice;

/// The cluster as its users see it. Each request is sent once.
pub(crate) trait Cluster {
    fn dice(&mut self) -> &mut Dice;
    fn now(&self) -> Now;
    /// Asks for a new session.
    fn session(&mut self) -> Option<SessionGrant>;
    /// Reads from a quorum. Returns the object, and the horizon of the response.
    fn read(&mut self, place: &Place) -> Option<(Observed, Day)>;
    /// Draws the `w` and the kind of quorum that an addition asks for.
    fn draw_quorum(&mut self) -> (Option<u8>, Option<QuorumMode>) {
        (None, None)
    }
    fn write_bound(&mut self, bound: &BoundOperation) -> Outcome;
    /// Draws whether a write is numbered. That needs real coordinators.
    fn draw_numbered(&mut self) -> bool {
        false
    }
    fn write_numbered(&mut self, _grant: SessionGrant, _number: u32, _operate: Operate) -> Outcome {
        Outcome::Unknown
    }
    /// Draws whether an addition is a bulk load. That needs real coordinators.
    fn draw_load(&mut self) -> bool {
        false
    }
    fn load(&mut self, _grant: SessionGrant, _page: &LoadPage) -> Outcome {
        Outcome::Unknown
    }
    /// Writes without a session.
    fn operate(
        &mut self,
        place: &Place,
        operation: Operation,
        observed: Option<&Observed>,
    ) -> Outcome;
}

/// The response to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Every later read must show the write.
    Acked,
    /// Fallbacks have stood in, or fewer acks were asked for than the keyspace has. Reads must show
    /// the write only at the end.
    Weak,
    /// The session has ended.
    Expired,
    Unknown,
}
