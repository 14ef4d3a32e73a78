//! Confirms the rows that a scan or a watch has found in a consistent keyspace.
//!
//! Replicas also hold states that no majority has accepted, and perhaps never will. So scans and watches only find the keys, and
//! each key is then read through its proposer.
//! Invariant: a client sees only values that a linearizable read has returned.

use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, Page, Row};
use shoal_protocol::conditional::Proposal;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::{Conflict, Object};
use shoal_protocol::time::{Instant, WallTime};
use shoal_protocol::watch::Changes;

use super::op::Op;
use super::proposing::Proposing;
use super::size::bytes_of;
use super::{ClusterView, Coordinator, Effect, Origin, ReplySlot, Step};

/// An answer that waits for the reads of its rows.
#[derive(Debug)]
pub(super) struct Confirming {
    /// `None` once the client has its answer.
    response: Option<ClientResponse>,
    missing_count: usize,
    bytes: usize,
}

/// The answer of a scan or a watch in a consistent keyspace.
pub(super) struct Unconfirmed {
    pub(super) keyspace: KeyspaceId,
    pub(super) deadline: Instant,
    pub(super) response: ClientResponse,
}

impl<T: Copy> Coordinator<T> {
    /// Reads the rows of an answer, and delivers it afterwards.
    pub(super) fn confirm(
        &mut self,
        around: ClusterView<'_>,
        reply: ReplySlot<T>,
        found: Unconfirmed,
        out: &mut Vec<Effect<T>>,
    ) {
        let Unconfirmed { keyspace, deadline, mut response } = found;
        let place = |row: &Row| Place { keyspace, collection: row.collection.clone(), key: row.key.clone() };
        let places: Vec<Place> = rows_of(&mut response).iter().map(place).collect();
        if places.is_empty() {
            return self.deliver(around, reply, Ok(response), out);
        }

        let (caller, account) = (reply.caller, reply.held.account().clone());
        let confirming =
            Confirming { missing_count: places.len(), bytes: bytes_of(&response), response: Some(response) };
        let op = self.insert(around, reply, deadline, Op::Confirming(Box::new(confirming)));
        for (index, place) in places.into_iter().enumerate() {
            let reply = ReplySlot { origin: Origin::Batch { op, index }, caller, held: account.hold() };
            match Proposing::new(around, Proposal { place, write: None, is_failover: false }) {
                Ok(read) => {
                    let id = self.insert(around, reply, deadline, Op::Proposing(Box::new(read)));
                    self.step(around, id, out, Op::start);
                }
                Err(error) => return self.deliver(around, reply, Err(error), out),
            }
        }
    }
}

impl Confirming {
    /// Takes the read of the row at `index`. Answers the client after the last one, or after an error.
    pub(super) fn record(&mut self, index: usize, result: Result<ClientResponse, RequestError>) -> Step {
        let Some(response) = &mut self.response else { return Step::Pending };
        let got = match result {
            Ok(ClientResponse::Got(got)) => got,
            Ok(_) => return self.fail(RequestError::Unsupported),
            Err(error) => return self.fail(error),
        };

        let row = &mut rows_of(response)[index];
        self.bytes += got.object.len().saturating_sub(row.object.len());
        row.object = got.object;
        row.context = row.context.as_ref().map(|_| got.context);
        self.missing_count -= 1;
        if self.missing_count > 0 {
            return Step::Pending;
        }

        // A page has no absent rows, and no objects if it has no contexts.
        if let ClientResponse::Page(page) = response {
            page.rows.retain(|row| Object::is_absent_in(&row.object, Conflict::Refuse, WallTime(0)) == Ok(false));
            page.rows.iter_mut().filter(|row| row.context.is_none()).for_each(|row| row.object.clear());
        }
        self.response.take().map_or(Step::Pending, |response| Step::Answer(Ok(response)))
    }

    pub(super) fn fail(&mut self, error: RequestError) -> Step {
        self.response.take().map_or(Step::Pending, |_| Step::Answer(Err(error)))
    }

    pub(super) const fn held_bytes(&self) -> usize {
        self.bytes
    }

    pub(super) const fn is_finished(&self) -> bool {
        self.response.is_none()
    }
}

fn rows_of(response: &mut ClientResponse) -> &mut [Row] {
    if let ClientResponse::Page(Page { rows, .. }) | ClientResponse::Changes(Changes { rows, .. }) = response {
        rows
    } else {
        &mut []
    }
}

/// Most rows in one answer that must be confirmed.
pub(super) const CONFIRMED_ROWS_MAX: usize = 256;
