//! The age of writes that other nodes have not acknowledged yet. It is a part of the *lag* of a
//! region, which tells operators how far behind that region is.

use shoal_protocol::id::NodeId;
use shoal_protocol::time::Instant;

use super::{Coordinator, Op};

impl<T: Copy> Coordinator<T> {
    /// Returns when the oldest request of a write was made to which one of some nodes has not
    /// responded.
    pub(crate) fn oldest_write_to(&self, is_meant: impl Fn(NodeId) -> bool) -> Option<Instant> {
        let is_write = |id| self.ops.get(&id).is_some_and(|entry| matches!(entry.op, Op::Write(_)));
        let open = self.in_flight.select(|_, request| is_meant(request.to) && is_write(request.op));
        open.into_iter().map(|(_, request)| request.at).min()
    }
}
