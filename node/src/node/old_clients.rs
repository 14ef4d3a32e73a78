//! Rewrites answers for clients of version 0.1.0, which cannot read floors.
//!
//! Shape: any client can claim to be old, and rewriting costs far more than sending. So the answers take turns, a few objects
//! at a time, and each turn is followed by a pause in proportion to its bytes.
//! Source: docs/design/forgetting.md#clients.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use shoal_protocol::client::{ClientResponse, object_with_floor};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::Object;
use shoal_protocol::time::Instant;

use super::{ClientTag, ConnectionId, Effect};
use crate::budget::Hold;

#[derive(Debug, Default)]
pub(super) struct OldClients {
    connections: BTreeSet<ConnectionId>,
    /// The answers that still have a floor.
    waiting: VecDeque<Answer>,
    paused_until: Instant,
}

/// An answer of the coordinator.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) to: ClientTag,
    pub(super) result: Result<ClientResponse, RequestError>,
    pub(super) held: Hold,
}

impl OldClients {
    pub(super) fn add(&mut self, connection: ConnectionId) {
        self.connections.insert(connection);
    }

    pub(super) fn remove(&mut self, connection: ConnectionId) {
        if self.connections.remove(&connection) {
            self.waiting.retain(|answer| answer.to.connection != connection);
        }
    }

    /// Sends an answer if its client can read it. Otherwise the answer waits for its turn.
    pub(super) fn send(&mut self, mut answer: Answer, out: &mut Vec<Effect>) {
        if self.connections.contains(&answer.to.connection) && object_with_floor(&mut answer.result).is_some() {
            return self.waiting.push_back(answer);
        }
        let Answer { to: ClientTag { connection, request }, result, held } = answer;
        out.push(Effect::AnswerClient { connection, request, result, held: Some(held) });
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.waiting.front().map(|_| self.paused_until)
    }

    /// Rewrites the next objects, unless the pause goes on.
    pub(super) fn tick(&mut self, now: Instant, out: &mut Vec<Effect>) {
        if now < self.paused_until {
            return;
        }
        let mut bytes = 0;
        while let Some(mut answer) = self.waiting.pop_front_if(|_| bytes < TURN_BYTES) {
            if let Some(object) = object_with_floor(&mut answer.result) {
                bytes += object.len() + OBJECT_BYTES;
                *object = Object::decode_shared(object).map(|read| read.without_floor().encode()).unwrap_or_default();
            }
            self.send(answer, out);
        }
        self.paused_until = now + PAUSE_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
    }
}

/// A turn ends with the object that brings it to this many bytes.
const TURN_BYTES: usize = 16 << 10;
/// Bytes counted for each object in addition to its own, for the search in its answer.
const OBJECT_BYTES: usize = 64;
/// Guess: four times as long as rewriting takes for a set of small elements.
const PAUSE_PER_BYTE: Duration = Duration::from_nanos(500);

#[cfg(test)]
mod tests {
    use shoal_protocol::causality::Dot;
    use shoal_protocol::id::{Actor, RequestId};
    use shoal_protocol::object::{Mint, Operation, Value, bind};
    use shoal_protocol::time::{Day, Hlc};

    use super::*;
    use crate::budget::Budget;

    #[test]
    fn long_objects_are_rewritten_one_at_a_time_and_other_answers_do_not_wait() {
        let mint = Mint { dot: Dot { actor: Actor::incarnation(1), n: 1 }, prev: 0, hlc: Hlc(1), total: None };
        let put = Operation::Put { value: Value::json("1".repeat(TURN_BYTES)) };
        let plain = bind(&put, &mint, &Object::default()).unwrap();
        let mut with_floor = plain.clone();
        with_floor.forget(Day(9));

        let account = Budget::new(1 << 20).account("old");
        let (mut clients, mut out) = (OldClients::default(), Vec::new());
        clients.add(ConnectionId(1));
        for (connection, object) in [(1, &with_floor), (1, &with_floor), (1, &plain), (2, &with_floor)] {
            let to = ClientTag { connection: ConnectionId(connection), request: RequestId(1) };
            let result = Err(RequestError::Stale { object: object.encode() });
            clients.send(Answer { to, result, held: account.hold() }, &mut out);
        }
        assert_eq!(out.len(), 2);

        for (now, answers_count) in [(0, 3), (1, 3), (1_000_000, 4)] {
            clients.tick(Instant(now), &mut out);
            assert_eq!(out.len(), answers_count);
        }
        assert_eq!(clients.next_deadline(), None);
    }
}
