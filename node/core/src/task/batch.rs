//! A batch: independent operations, whose responses the client gets together.
//!
//! Invariants: the response has one result for each item, in the order of the items. Its objects take at most about
//! `RESPONSES_COUNT` times the bytes of the largest single response. Reads beyond that are refused, and the client can
//! repeat them. From then on, reads that have not started are refused without asking a replica.

use shoal_protocol::client::ClientResponse;
use shoal_protocol::error::RequestError;

use super::admission::size::result_bytes;
use super::groups::{NO_ROW, Validity};
use super::{OpContext, Step};

/// The results of a batch so far.
#[derive(Debug)]
pub(crate) struct Batch {
    results: Vec<Option<Result<ClientResponse, RequestError>>>,
    missing: usize,
    bytes: usize,
    /// The error of the first read that did not fit into the response. All further reads get the same.
    full: Option<RequestError>,
    /// The results that a group has allowed for a limited time.
    limited: Vec<(usize, Validity)>,
    responded: bool,
}

impl Batch {
    pub(crate) fn new(count: usize) -> Self {
        Self { results: vec![None; count], missing: count, bytes: 0, full: None, limited: Vec::new(), responded: false }
    }

    /// Takes the result of the item at `index`. Responds to the client when it was the last one.
    pub(crate) fn record(
        &mut self,
        cx: &OpContext<'_>,
        index: usize,
        mut result: Result<ClientResponse, RequestError>,
    ) -> Step {
        let (bytes, max) = (result_bytes(&result), RESPONSES_COUNT * cx.response_bytes_max);
        // The client must learn the result of a write, also from a full response.
        let is_read = bytes > 0 && !matches!(result, Ok(ClientResponse::Written(_)));
        if is_read && self.bytes > 0 && self.bytes + bytes > max {
            let (actual, max) = ((self.bytes + bytes) as u64, max as u64);
            let error = RequestError::Limit { limit: "batch_response".into(), actual, max };
            result = Err(self.full.get_or_insert(error).clone());
        } else {
            self.bytes += bytes;
        }
        if self.results[index].replace(result).is_none() {
            self.missing -= 1;
        }
        if self.missing == 0 { self.respond(cx) } else { Step::Pending }
    }

    /// Responds at the deadline. All items have expired just before. If a result is missing all the same, it
    /// is reported as unknown, which is never wrong.
    pub(crate) fn expired(&mut self, cx: &OpContext<'_>) -> Step {
        if self.responded { Step::Pending } else { self.respond(cx) }
    }

    /// Notes until when the result at `index` may be sent.
    pub(crate) fn limit_result(&mut self, index: usize, validity: Validity) {
        self.limited.push((index, validity));
    }

    /// Returns the error for reads that have not started, once the response is full.
    pub(crate) fn refuses_reads(&self) -> Option<RequestError> {
        self.full.clone()
    }

    /// Returns the approximate size of the results so far.
    pub(crate) const fn held_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.responded
    }

    fn respond(&mut self, cx: &OpContext<'_>) -> Step {
        for (index, _) in self.limited.iter().filter(|(_, validity)| validity.left(cx.around).is_zero()) {
            self.results[*index] = Some(Err(NO_ROW));
        }
        self.responded = true;
        let unknown = || Err(RequestError::Unknown { acked: 0, needed: 1 });
        Step::Respond(Ok(ClientResponse::Batch(
            self.results.drain(..).map(|result| result.unwrap_or_else(unknown)).collect(),
        )))
    }
}

/// Number of largest responses for which a batch has capacity. Guess: together they fill a quarter of a frame,
/// which takes a few milliseconds to write.
const RESPONSES_COUNT: usize = 4;
