//! A batch: independent operations, whose responses the client gets together.
//!
//! Invariants: the response has one result for each item, in the order of the items. Its objects
//! take at most about `RESPONSES_COUNT` times the bytes of the largest single response. Reads
//! beyond that are refused, and the client can repeat them. From then on, reads that have not
//! started are refused without asking a replica.

use std::collections::BTreeSet;

use shoal_protocol::client::{BatchItem, ClientResponse};
use shoal_protocol::error::RequestError;

use super::groups::{NO_ROW, Validity};
use super::{RequestResult, TaskContext};
use crate::quorum::gather::GATHERED_COUNT_MIN;
use crate::quorum::size::result_bytes;

/// The results of a batch so far.
#[derive(Debug)]
pub(crate) struct Batch {
    items: Vec<BatchItem>,
    results: Vec<RequestResult>,
    missing: usize,
    bytes: usize,
    /// The error of the first read that did not fit into the response. All further reads get the
    /// same.
    full: Option<RequestError>,
    /// The results that the caller may see as the member of a group, each with the time for which
    /// that check holds.
    limited: Vec<(usize, Validity)>,
    /// Whether the reads share their requests to replicas. They then end in any order, so the items
    /// of a batch that names a key twice could overtake each other.
    pub(crate) gathers_reads: bool,
}

impl Batch {
    pub(crate) fn new(items: Vec<BatchItem>) -> Self {
        let results = vec![Err(RequestError::Unknown { acked: 0, needed: 1 }); items.len()];
        let mut places = BTreeSet::new();
        let gathers_reads = items.len() >= GATHERED_COUNT_MIN
            && items.iter().all(|item| places.insert(item.place()));
        let missing = items.len();
        Self { items, results, missing, bytes: 0, full: None, limited: Vec::new(), gathers_reads }
    }

    pub(super) fn start(&mut self, cx: &mut TaskContext<'_>) {
        for (index, item) in std::mem::take(&mut self.items).into_iter().enumerate() {
            cx.request(index, item.into());
        }
    }

    /// Takes the result of the item at `index`. Responds to the client when it was the last one.
    pub(super) fn on_result(
        &mut self,
        cx: &mut TaskContext<'_>,
        index: usize,
        mut result: RequestResult,
    ) {
        let bytes = result_bytes(&result);
        let max = RESPONSES_COUNT * cx.response_bytes_max;
        // The client must learn the result of a write, also from a full response.
        let is_read = bytes > 0 && !matches!(result, Ok(ClientResponse::Written(_)));
        if is_read && self.bytes > 0 && self.bytes + bytes > max {
            let actual = (self.bytes + bytes) as u64;
            let max = max as u64;
            let error = RequestError::Limit { limit: "batch_response".into(), actual, max };
            result = Err(self.full.get_or_insert(error).clone());
        } else {
            self.bytes += bytes;
        }
        // Never refused: there was capacity for each item, and the client must learn the results of
        // its writes.
        cx.reservation.set(self.bytes);
        self.results[index] = result;
        self.missing -= 1;

        if self.missing == 0 {
            // While the batch waited for its slowest item, the caller may have been removed from a
            // group. Withhold the results whose check is too old.
            for (index, _) in
                self.limited.iter().filter(|(_, validity)| validity.left(cx.cluster).is_zero())
            {
                self.results[*index] = Err(NO_ROW);
            }
            cx.respond(Ok(ClientResponse::Batch(std::mem::take(&mut self.results))));
        }
    }

    /// Notes until when the result at `index` may be sent.
    pub(crate) fn limit_result(&mut self, index: usize, validity: Validity) {
        self.limited.push((index, validity));
    }

    /// Returns the error for reads that have not started, once the response is full.
    pub(crate) fn refuses_reads(&self) -> Option<RequestError> {
        self.full.clone()
    }
}

/// Number of largest responses for which a batch has capacity. Guess: together they fill a quarter
/// of a frame, which takes a few milliseconds to write. More would hold up other clients; fewer
/// would make clients repeat more reads.
const RESPONSES_COUNT: usize = 4;
