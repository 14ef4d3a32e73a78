//! Confirms the rows that a watch or the read of a backup has found in a consistent keyspace.
//!
//! Replicas also hold states that no majority has accepted, and perhaps never will. So scans and watches only find the keys, and
//! each key is then read through its proposer. A scan lists its reads itself, in `scan/reads.rs`.
//! These reads are served round robin like those of the client itself, and only a few are in flight at a time.
//! Invariant: a client sees only values that a linearizable read has returned.

use std::collections::BTreeSet;

use bytes::Bytes;
use shoal_protocol::access::Rights;
use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, DataRequest, Get, Page, Row};
use shoal_protocol::conditional::Standing;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Actor, KeyspaceId};
use shoal_protocol::object::{Conflict, Object};
use shoal_protocol::time::{Instant, WallTime};
use shoal_protocol::watch::Changes;

use super::admission::size::bytes_of;
use super::op::Op;
use super::{Call, ClusterView, Coordinator, Effect, OpId, Origin, ReplySlot, Step};

/// A response that waits for the reads of its rows.
#[derive(Debug)]
pub(super) struct Confirming {
    /// `None` once the client has its response.
    response: Option<ClientResponse>,
    keyspace: KeyspaceId,
    is_pinned: bool,
    /// Rows whose read has begun.
    begun_count: usize,
    /// Rows whose read has begun and not ended.
    reading_count: usize,
    /// The indexes of the rows of a page that are absent.
    absent: BTreeSet<usize>,
    bytes: usize,
}

/// The response of a watch or a pinned read in a consistent keyspace.
pub(super) struct Unconfirmed {
    pub(super) keyspace: KeyspaceId,
    /// Whether the rows are for a backup.
    pub(super) is_pinned: bool,
    pub(super) deadline: Instant,
    pub(super) response: ClientResponse,
}

impl<T: Copy> Coordinator<T> {
    /// Reads the rows of a response, and delivers it afterwards.
    pub(super) fn confirm(
        &mut self,
        around: ClusterView<'_>,
        reply: ReplySlot<T>,
        found: Unconfirmed,
        out: &mut Vec<Effect<T>>,
    ) {
        let Unconfirmed { keyspace, is_pinned, deadline, mut response } = found;
        if rows_of(&mut response).is_empty() {
            return self.deliver(around, reply, Ok(response), out);
        }
        let bytes = bytes_of(&response);
        let confirming = Confirming {
            response: Some(response),
            keyspace,
            is_pinned,
            begun_count: 0,
            reading_count: 0,
            absent: BTreeSet::new(),
            bytes,
        };
        let op = self.insert(around, reply, deadline, Op::Confirming(Box::new(confirming)));
        self.read_rows(around, op, out);
    }

    /// Begins further reads of the rows of an operation. A client with many requests gets one read at a time.
    pub(super) fn read_rows(&mut self, around: ClusterView<'_>, op: OpId, out: &mut Vec<Effect<T>>) {
        while let Some(entry) = self.ops.get_mut(&op)
            && let is_busy = entry.reservation.account().requests_count() >= CONFIRMED_ROWS_MAX
            && let Some((index, get)) = entry.op.begin_read(is_busy, self.budget.response_bytes_max())
        {
            let account = entry.reservation.account().clone();
            let reply = ReplySlot {
                origin: Origin::Batch { op, index },
                caller: entry.caller,
                reservation: account.reservation(),
            };
            let request = DataRequest::Get(get);
            // The rights were checked for the scan or the watch, and a read needs no session.
            let call =
                Call { session: Actor::session(0, 0), rights: Rights::ALL, account, deadline: entry.deadline, request };
            self.admit(around, reply, call, out);
        }
    }
}

impl Confirming {
    /// Returns the index and the read of the next row.
    pub(super) fn begin_read(&mut self, is_busy: bool) -> Option<(usize, Get)> {
        if is_busy && self.reading_count > 0 {
            return None;
        }
        let index = self.begun_count;
        let row = rows_of(self.response.as_mut()?).get(index)?;
        self.begun_count += 1;
        self.reading_count += 1;
        let place = Place { keyspace: self.keyspace, collection: row.collection.clone(), key: row.key.clone() };
        Some((index, Get { place, r: None, min_ctx: None }))
    }

    /// Takes the read of the row at `index`. Responds to the client after the last one, or after an error.
    pub(super) fn record(&mut self, index: usize, result: Result<ClientResponse, RequestError>) -> Step {
        let Some(response) = &mut self.response else { return Step::Pending };
        let got = match result {
            Ok(ClientResponse::Got(got)) => got,
            Ok(_) => return self.fail(RequestError::Unsupported),
            Err(error) => return self.fail(error),
        };

        if self.is_pinned
            && let Err(error) = check_not_older(&got.object, &rows_of(response)[index].object)
        {
            return self.fail(error);
        }

        // A page has no absent rows.
        let is_page = matches!(response, ClientResponse::Page(_));
        if is_page && Object::is_absent_in(&got.object, Conflict::Siblings, WallTime(0)) != Ok(false) {
            self.absent.insert(index);
        }
        let row = &mut rows_of(response)[index];
        self.bytes += got.object.len().saturating_sub(row.object.len());
        row.object = got.object;
        row.context = row.context.as_ref().map(|_| got.context);
        self.reading_count -= 1;
        if self.reading_count > 0 || self.begun_count < rows_of(response).len() {
            return Step::Pending;
        }

        if let ClientResponse::Page(page) = response {
            let mut indexes = 0..;
            page.rows.retain(|_| indexes.next().is_some_and(|index| !self.absent.contains(&index)));
        }
        self.response.take().map_or(Step::Pending, |response| Step::Respond(Ok(response)))
    }

    pub(super) fn fail(&mut self, error: RequestError) -> Step {
        self.response.take().map_or(Step::Pending, |_| Step::Respond(Err(error)))
    }

    pub(super) const fn held_bytes(&self) -> usize {
        self.bytes
    }

    pub(super) const fn is_finished(&self) -> bool {
        self.response.is_none()
    }
}

/// Checks that the read of a backup shows no older state than its pinned replicas have shown.
///
/// A state that only a minority has accepted can be decided later, without a new entry in their feeds. Read repair
/// is spreading it, so the next attempt of the backup finds it decided or replaced.
pub(super) fn check_not_older(read: &Bytes, shown: &Bytes) -> Result<(), RequestError> {
    let accepted = |object: &Bytes| Object::context_in(object).ok().map(|context| Standing::of(&context).accepted);
    if accepted(read) < accepted(shown) { Err(RequestError::Unavailable { replied: 0, needed: 1 }) } else { Ok(()) }
}

fn rows_of(response: &mut ClientResponse) -> &mut [Row] {
    if let ClientResponse::Page(Page { rows, .. }) | ClientResponse::Changes(Changes { rows, .. }) = response {
        rows
    } else {
        &mut []
    }
}

/// Most rows in one response that must be confirmed.
pub(super) const CONFIRMED_ROWS_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use shoal_protocol::causality::EncodedContext;
    use shoal_protocol::client::Got;
    use shoal_protocol::conditional::Ballot;
    use shoal_protocol::object::Versioned;
    use shoal_protocol::time::Day;

    use super::*;

    #[test]
    fn a_backup_gets_no_older_state_than_a_pinned_replica_has_accepted() {
        let state = |ballot| Versioned { ballot: Ballot(Ballot::PER_EPOCH + ballot), ..Versioned::default() };
        let is_confirmed = |is_pinned, ballot| {
            let rows = vec![Row {
                collection: "c".into(),
                key: "k".into(),
                object: state(2).object().encode(),
                context: None,
            }];
            let page = Page { rows, complete: true, horizon: Day::NONE, ..Page::default() };
            let (response, keyspace, absent) = (Some(ClientResponse::Page(page)), KeyspaceId(1), BTreeSet::new());
            let mut confirming =
                Confirming { response, keyspace, is_pinned, begun_count: 1, reading_count: 1, absent, bytes: 0 };
            let (object, context) = (state(ballot).shown().encode(), EncodedContext(Bytes::new()));
            let got = Got { object, context, replies: 2, weak: false, horizon: Day::NONE };
            matches!(confirming.record(0, Ok(ClientResponse::Got(got))), Step::Respond(Ok(_)))
        };
        assert_eq!([is_confirmed(true, 1), is_confirmed(true, 2), is_confirmed(false, 1)], [false, true, true]);
    }
}
