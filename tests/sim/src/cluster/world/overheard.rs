//! A record of the requests between nodes and of their responses, for stories that show them.

use std::collections::BTreeMap;

use shoal_protocol::id::RequestId;
use shoal_protocol::peer::{PeerRequest, PeerResponse};

use super::Pair;

/// All requests since the recording began.
#[derive(Debug, Default)]
pub struct Overheard {
    /// In the order in which they were sent.
    pub requests: Vec<OverheardRequest>,
    /// Index in `requests`, by connection and request.
    in_flight: BTreeMap<(u64, RequestId), usize>,
}

/// A request between two nodes.
#[derive(Clone, Debug)]
pub struct OverheardRequest {
    /// The sender and the receiver.
    pub pair: Pair,
    pub request: PeerRequest,
    /// The last response that was sent.
    pub response: Option<PeerResponse>,
}

impl Overheard {
    pub(super) fn note_request(&mut self, id: (u64, RequestId), pair: Pair, request: &PeerRequest) {
        self.in_flight.insert(id, self.requests.len());
        self.requests.push(OverheardRequest { pair, request: request.clone(), response: None });
    }

    pub(super) fn note_response(&mut self, id: (u64, RequestId), response: &PeerResponse) {
        if let Some(at) = self.in_flight.get(&id) {
            self.requests[*at].response = Some(response.clone());
        }
    }
}
