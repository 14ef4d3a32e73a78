//! Confirms the rows that a scan or a watch has found in a consistent keyspace.
//!
//! Replicas also hold states that no majority has accepted, and perhaps never will. So scans and watches only find the keys, and
//! each key is then read through its proposer.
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

/// The response of a scan or a watch in a consistent keyspace.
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
        self.confirm_more(around, op, out);
    }

    /// Begins further reads, if the operation confirms a response. A client with many requests gets one read at a time.
    pub(super) fn confirm_more(&mut self, around: ClusterView<'_>, op: OpId, out: &mut Vec<Effect<T>>) {
        while let Some(entry) = self.ops.get_mut(&op)
            && let Op::Confirming(confirming) = &mut entry.op
            && (confirming.reading_count == 0 || entry.reservation.account().requests_count() < CONFIRMED_ROWS_MAX)
            && let Some((index, place)) = confirming.begin_read()
        {
            let account = entry.reservation.account().clone();
            let reply = ReplySlot {
                origin: Origin::Batch { op, index },
                caller: entry.caller,
                reservation: account.reservation(),
            };
            let request = DataRequest::Get(Get { place, r: None, min_ctx: None });
            // The rights were checked for the scan or the watch, and a read needs no session.
            let call =
                Call { session: Actor::session(0, 0), rights: Rights::ALL, account, deadline: entry.deadline, request };
            self.admit(around, reply, call, out);
        }
    }
}

impl Confirming {
    /// Returns the index and the place of the next row to read.
    fn begin_read(&mut self) -> Option<(usize, Place)> {
        let index = self.begun_count;
        let row = rows_of(self.response.as_mut()?).get(index)?;
        self.begun_count += 1;
        self.reading_count += 1;
        Some((index, Place { keyspace: self.keyspace, collection: row.collection.clone(), key: row.key.clone() }))
    }

    /// Takes the read of the row at `index`. Responds to the client after the last one, or after an error.
    pub(super) fn record(&mut self, index: usize, result: Result<ClientResponse, RequestError>) -> Step {
        let Some(response) = &mut self.response else { return Step::Pending };
        let got = match result {
            Ok(ClientResponse::Got(got)) => got,
            Ok(_) => return self.fail(RequestError::Unsupported),
            Err(error) => return self.fail(error),
        };

        // A state that only a minority has accepted can be decided later, without a new entry in their feeds. Read repair
        // is spreading it, so the next attempt of the backup finds it decided or replaced.
        let accepted = |object: &Bytes| Object::context_in(object).ok().map(|context| Standing::of(&context).accepted);
        if self.is_pinned && accepted(&got.object) < accepted(&rows_of(response)[index].object) {
            return self.fail(RequestError::Unavailable { replied: 0, needed: 1 });
        }

        // A page has no absent rows, and no objects if it has no contexts.
        let is_page = matches!(response, ClientResponse::Page(_));
        if is_page && Object::is_absent_in(&got.object, Conflict::Refuse, WallTime(0)) != Ok(false) {
            self.absent.insert(index);
        }
        let row = &mut rows_of(response)[index];
        let object = if is_page && row.context.is_none() { Bytes::new() } else { got.object };
        self.bytes += object.len().saturating_sub(row.object.len());
        row.object = object;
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
    use shoal_protocol::causality::{Dot, EncodedContext};
    use shoal_protocol::client::Got;
    use shoal_protocol::conditional::Ballot;
    use shoal_protocol::object::{Mint, Operation, Value, Versioned, bind};
    use shoal_protocol::time::{Day, Hlc};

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
            let page = Page { rows, cursor: None, complete: true, left_out: None, horizon: Day::NONE };
            let (response, keyspace, absent) = (Some(ClientResponse::Page(page)), KeyspaceId(1), BTreeSet::new());
            let mut confirming =
                Confirming { response, keyspace, is_pinned, begun_count: 1, reading_count: 1, absent, bytes: 0 };
            let (object, context) = (state(ballot).shown().encode(), EncodedContext(Bytes::new()));
            let got = Got { object, context, replies: 2, weak: false, horizon: Day::NONE };
            matches!(confirming.record(0, Ok(ClientResponse::Got(got))), Step::Respond(Ok(_)))
        };
        assert_eq!([is_confirmed(true, 1), is_confirmed(true, 2), is_confirmed(false, 1)], [false, true, true]);
    }

    #[test]
    fn a_page_of_keys_keeps_no_value_while_it_is_confirmed() {
        let row =
            |key: &'static str| Row { collection: "c".into(), key: key.into(), object: Bytes::new(), context: None };
        let page = |rows| {
            ClientResponse::Page(Page { rows, cursor: None, complete: true, left_out: None, horizon: Day::NONE })
        };
        let got = |object: Object| {
            let context = EncodedContext(Bytes::new());
            Ok(ClientResponse::Got(Got {
                object: object.encode(),
                context,
                replies: 2,
                weak: false,
                horizon: Day::NONE,
            }))
        };
        let mint = Mint { dot: Dot { actor: Actor(1), n: 1 }, prev: 0, hlc: Hlc(1), total: None };
        let large =
            bind(&Operation::Put { value: Value::json("1".repeat(100_000)) }, &mint, &Object::default()).unwrap();

        let (response, absent) = (Some(page(vec![row("absent"), row("long")])), BTreeSet::new());
        let mut confirming = Confirming {
            response,
            keyspace: KeyspaceId(1),
            is_pinned: false,
            begun_count: 2,
            reading_count: 2,
            absent,
            bytes: 0,
        };
        confirming.record(1, got(large));
        assert_eq!(confirming.held_bytes(), 0);
        let step = confirming.record(0, got(Object::default()));
        assert!(matches!(step, Step::Respond(Ok(confirmed)) if confirmed == page(vec![row("long")])));
    }
}
