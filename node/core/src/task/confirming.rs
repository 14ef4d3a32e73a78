//! Confirms the rows that a watch or the read of a backup has found in a consistent keyspace.
//!
//! Replicas also hold states that no majority has accepted, and perhaps never will. So backups and
//! watches only find the keys, and each key is then read through its proposer. A scan lists its
//! reads itself, in `quorum/scan/reads.rs`. These reads are served round robin like those of the
//! client itself, and only a few are in flight at a time.
//! Invariant: a client sees only values that a linearizable read has returned.

use std::collections::BTreeSet;

use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, Get, Page, Row};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::{Conflict, Object};
use shoal_protocol::time::WallTime;
use shoal_protocol::watch::Changes;

use super::{RequestResult, TaskContext};
use crate::quorum::backup::{check_not_older, confirming_read};
use crate::quorum::size::bytes_of;
use crate::quorum::{CONFIRMED_ROWS_MAX, OVERLOADED};

/// A response that waits for the reads of its rows.
#[derive(Debug)]
pub(crate) struct Confirming {
    response: ClientResponse,
    keyspace: KeyspaceId,
    /// Whether the rows are for a backup. A read must then not return an older state than was
    /// found.
    is_pinned: bool,
    /// Rows whose read has begun.
    begun_count: usize,
    /// Rows whose read has begun and not ended.
    reading_count: usize,
    /// The indexes of the rows of a page that are absent.
    absent: BTreeSet<usize>,
    bytes: usize,
}

impl Confirming {
    /// Takes the response of a watch, or, if `is_pinned`, of the read of a backup.
    pub(crate) fn new(keyspace: KeyspaceId, is_pinned: bool, response: ClientResponse) -> Self {
        let bytes = bytes_of(&response);
        let absent = BTreeSet::new();
        Self { response, keyspace, is_pinned, begun_count: 0, reading_count: 0, absent, bytes }
    }

    /// Begins further reads, or responds after the last. A client with many requests gets one at a
    /// time.
    pub(super) fn read_rows(&mut self, cx: &mut TaskContext<'_>) {
        let response = &mut self.response;
        if self.reading_count == 0 && self.begun_count == rows_of(response).len() {
            if let ClientResponse::Page(page) = response {
                let mut indexes = 0..;
                page.rows
                    .retain(|_| indexes.next().is_some_and(|index| !self.absent.contains(&index)));
            }
            return cx
                .respond(Ok(std::mem::replace(response, ClientResponse::Page(Page::default()))));
        }

        // One read is always allowed, so that the task makes progress.
        let free_count = CONFIRMED_ROWS_MAX.saturating_sub(cx.client.account.requests_count());
        let count = free_count.max(usize::from(self.reading_count == 0));
        for row in rows_of(response)[self.begun_count..].iter().take(count) {
            let place = Place {
                keyspace: self.keyspace,
                collection: row.collection.clone(),
                key: row.key.clone(),
            };
            let get = Get { place, r: None, min_ctx: None, level: None };
            cx.request(self.begun_count, confirming_read(get, self.is_pinned));
            self.begun_count += 1;
            self.reading_count += 1;
        }
    }

    pub(super) fn on_result(
        &mut self,
        cx: &mut TaskContext<'_>,
        index: usize,
        result: RequestResult,
    ) {
        match self.record(index, result) {
            _ if !cx.reservation.grow_to(self.bytes) => cx.respond(Err(OVERLOADED)),
            Ok(()) => self.read_rows(cx),
            Err(error) => cx.respond(Err(error)),
        }
    }

    /// Takes the read of the row at `index`.
    fn record(&mut self, index: usize, result: RequestResult) -> Result<(), RequestError> {
        let (object, context) = match result {
            Ok(ClientResponse::Got(got)) => (got.object, Some(got.context)),
            // As in a keyspace that merges, a watch shows a value as absent once the clocks have
            // passed its expiry. An error would hold up the changes of all other keys.
            Err(RequestError::Lapsed { without_value: Some(object) }) => (object, None),
            Ok(_) => return Err(RequestError::Unsupported),
            Err(error) => return Err(error),
        };
        let response = &mut self.response;
        if self.is_pinned {
            check_not_older(&object, &rows_of(response)[index].object)?;
        }

        // A page has no absent rows.
        let is_page = matches!(response, ClientResponse::Page(_));
        if is_page && Object::is_absent_in(&object, Conflict::Siblings, WallTime(0)) != Ok(false) {
            self.absent.insert(index);
        }
        let row = &mut rows_of(response)[index];
        self.bytes += object.len().saturating_sub(row.object.len());
        row.object = object;
        row.context = row.context.take().map(|found| context.unwrap_or(found));
        self.reading_count -= 1;
        Ok(())
    }
}

fn rows_of(response: &mut ClientResponse) -> &mut [Row] {
    if let ClientResponse::Page(Page { rows, .. }) | ClientResponse::Changes(Changes { rows, .. }) =
        response
    {
        rows
    } else {
        &mut []
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use shoal_protocol::causality::EncodedContext;
    use shoal_protocol::client::Got;
    use shoal_protocol::conditional::Ballot;
    use shoal_protocol::object::Versioned;
    use shoal_protocol::time::Day;

    use super::*;

    #[test]
    fn a_backup_gets_no_older_state_than_a_pinned_replica_has_accepted() {
        let state = |ballot| Versioned {
            ballot: Ballot(Ballot::PER_EPOCH + ballot),
            ..Versioned::default()
        };
        let is_confirmed = |is_pinned, ballot| {
            let rows = vec![Row {
                collection: "c".into(),
                key: "k".into(),
                object: state(2).object().encode(),
                context: None,
            }];
            let page = Page { rows, complete: true, horizon: Day::NONE, ..Page::default() };
            let mut confirming =
                Confirming::new(KeyspaceId(1), is_pinned, ClientResponse::Page(page));
            confirming.reading_count = 1;
            let object = state(ballot).shown().encode();
            let context = EncodedContext(Bytes::new());
            let got = Got { object, context, replies: 2, weak: false, horizon: Day::NONE };
            confirming.record(0, Ok(ClientResponse::Got(got))).is_ok()
        };
        assert_eq!(
            [is_confirmed(true, 1), is_confirmed(true, 2), is_confirmed(false, 1)],
            [false, true, true]
        );
    }
}
