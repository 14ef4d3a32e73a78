//! Rewrites responses for clients of version 0.1.0, which cannot read floors.
//!
//! Shape: any client can claim to be old, and rewriting costs far more than sending. So each principal has a line, of which a few
//! objects are rewritten at a time. Then that queue is throttled, in proportion to their bytes or their weight.
//! Invariant: a waiting response counts as an open request, so the limit of requests bounds the queues.
//! Source: docs/design/tombstone-gc.md#clients.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use shoal_protocol::client::{ClientResponse, object_with_floor};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::PrincipalId;
use shoal_protocol::object::Object;
use shoal_protocol::time::Instant;

use super::{ClientTag, ConnectionId, Effect};
use crate::admission::{CountedRequest, Hold};

#[derive(Debug, Default)]
pub(super) struct OldClients {
    connections: BTreeSet<ConnectionId>,
    lines: BTreeMap<PrincipalId, AnswerLine>,
    /// The responses in all queues.
    waiting_count: usize,
}

/// The responses of one principal that still have a floor.
#[derive(Debug, Default)]
struct AnswerLine {
    waiting: VecDeque<(Answer, CountedRequest)>,
    paused_until: Instant,
}

/// A response of the coordinator.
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

    pub(super) fn has(&self, connection: ConnectionId) -> bool {
        self.connections.contains(&connection)
    }

    pub(super) fn remove(&mut self, connection: ConnectionId) {
        if self.connections.remove(&connection) {
            for line in self.lines.values_mut() {
                line.waiting.retain(|(answer, _)| answer.to.connection != connection);
            }
            self.waiting_count = self.lines.values().map(|line| line.waiting.len()).sum();
        }
    }

    pub(super) const fn waiting_count(&self) -> usize {
        self.waiting_count
    }

    /// Sends a response if its client can read it. Otherwise the response is queued.
    pub(super) fn send(&mut self, mut answer: Answer, out: &mut Vec<Effect>) {
        if self.connections.contains(&answer.to.connection) && object_with_floor(&mut answer.result).is_some() {
            self.waiting_count += 1;
            let counted = CountedRequest::new(answer.held.account());
            return self.lines.entry(answer.held.account().id()).or_default().waiting.push_back((answer, counted));
        }
        out.push(answer.into_effect());
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.lines.values().map(|line| line.paused_until).min()
    }

    /// Rewrites the next objects of the queue whose throttle has ended first. Returns the principal of that line, and
    /// the bytes that count for the work.
    pub(super) fn tick(&mut self, now: Instant, out: &mut Vec<Effect>) -> Option<(PrincipalId, usize)> {
        self.lines.retain(|_, line| !line.waiting.is_empty() || line.paused_until > now);
        let first = self.lines.iter_mut().min_by_key(|(_, line)| line.paused_until);
        let (principal, line) = first.filter(|(_, line)| line.paused_until <= now)?;

        let mut bytes = 0;
        while let Some((answer, _)) = line.waiting.front_mut() {
            match object_with_floor(&mut answer.result) {
                None => {
                    self.waiting_count -= 1;
                    out.extend(line.waiting.pop_front().map(|(answer, _)| answer.into_effect()));
                }
                Some(_) if bytes >= TURN_BYTES => break,
                Some(object) => {
                    let read = Object::decode_shared(object);
                    let weight = read.as_ref().map_or(0, Object::weight);
                    bytes += object.len().max(weight / WEIGHT_PER_BYTE) + OBJECT_BYTES;
                    *object = read.map(|read| read.without_floor().encode()).unwrap_or_default();
                }
            }
        }
        line.paused_until = now + PAUSE_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        Some((*principal, bytes))
    }
}

impl Answer {
    fn into_effect(self) -> Effect {
        let Self { to: ClientTag { connection, request }, result, held } = self;
        Effect::AnswerClient { connection, request, result, held: Some(held) }
    }
}

/// A quantum ends with the object that brings it to this many bytes.
const TURN_BYTES: usize = 16 << 10;
/// Bytes counted for each object in addition to its own, for the search in its response.
const OBJECT_BYTES: usize = 64;
/// A heavy object counts with its weight divided by this. Guess: the ratio of a set of small elements.
const WEIGHT_PER_BYTE: usize = 10;
/// Guess: four times as long as rewriting takes for a set of small elements.
const PAUSE_PER_BYTE: Duration = Duration::from_nanos(500);

#[cfg(test)]
mod tests {
    use shoal_protocol::causality::Dot;
    use shoal_protocol::id::{Actor, RequestId};
    use shoal_protocol::object::{Mint, Operation, Value, bind};
    use shoal_protocol::time::{Day, Hlc};

    use super::*;
    use crate::admission::Budget;

    #[test]
    fn long_objects_are_rewritten_one_at_a_time_and_other_answers_do_not_wait() {
        let mint = Mint { dot: Dot { actor: Actor::incarnation(1), n: 1 }, prev: 0, hlc: Hlc(1), total: None };
        let put = Operation::Put { value: Value::json("1".repeat(TURN_BYTES)) };
        let plain = bind(&put, &mint, &Object::default()).unwrap();
        let mut with_floor = plain.clone();
        with_floor.forget(Day(9));

        let budget = Budget::new(1 << 20);
        let (mut clients, mut out) = (OldClients::default(), Vec::new());
        clients.add(ConnectionId(1));
        let answers = [
            ("a", 1, &with_floor),
            ("a", 1, &with_floor),
            ("b", 1, &with_floor),
            ("a", 1, &plain),
            ("a", 2, &with_floor),
        ];
        for (name, connection, object) in answers {
            let to = ClientTag { connection: ConnectionId(connection), request: RequestId(1) };
            let result = Err(RequestError::Stale { object: object.encode() });
            clients.send(Answer { to, result, held: budget.account(name).hold() }, &mut out);
        }
        assert_eq!(out.len(), 2);

        for (now, answers_count) in [(0, 3), (0, 4), (1, 4), (1_000_000, 5), (2_000_000, 5)] {
            clients.tick(Instant(now), &mut out);
            assert_eq!(out.len(), answers_count);
            let counted: usize = ["a", "b"].map(|name| budget.account(name).requests_count()).iter().sum();
            assert_eq!([clients.waiting_count(), counted], [5 - answers_count; 2]);
        }
        assert_eq!(clients.next_deadline(), None);
    }

    #[test]
    fn nested_maps_count_for_their_client_with_more_than_their_bytes() {
        let mint = Mint { dot: Dot { actor: Actor::incarnation(1), n: 1 }, prev: 0, hlc: Hlc(1), total: None };
        let nested = (0..7)
            .fold(Operation::Enable, |inner, _| Operation::MapUpdate { field: "f".into(), operation: inner.into() });
        let mut object = bind(&nested, &mint, &Object::default()).unwrap();
        object.forget(Day(9));
        let account = Budget::new(1 << 20).account("a");
        let (mut clients, mut out) = (OldClients::default(), Vec::new());
        clients.add(ConnectionId(1));
        let to = ClientTag { connection: ConnectionId(1), request: RequestId(1) };
        let result = Err(RequestError::Stale { object: object.encode() });
        clients.send(Answer { to, result, held: account.hold() }, &mut out);

        let (principal, bytes) = clients.tick(Instant(0), &mut out).unwrap();

        assert_eq!(principal, account.id());
        assert!(bytes > object.encode().len() + OBJECT_BYTES, "{bytes}");
    }
}
