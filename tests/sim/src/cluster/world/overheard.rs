//! A record of the requests between nodes and of their responses, for stories that show them.

use std::collections::BTreeMap;

use shoal_protocol::id::RequestId;
use shoal_protocol::peer::{PeerRequest, PeerResponse};

use super::Pair;

/// All requests since the recording began.
#[derive(Debug, Default)]
pub struct Overheard {
    /// In the order in which they were sent.
    pub questions: Vec<Question>,
    /// Index in `questions`, by connection and request.
    asked: BTreeMap<(u64, RequestId), usize>,
}

/// A request between two nodes.
#[derive(Clone, Debug)]
pub struct Question {
    /// The sender and the receiver.
    pub pair: Pair,
    pub request: PeerRequest,
    /// The last response that was sent.
    pub answer: Option<PeerResponse>,
}

impl Overheard {
    pub(super) fn ask(&mut self, id: (u64, RequestId), pair: Pair, request: &PeerRequest) {
        self.asked.insert(id, self.questions.len());
        self.questions.push(Question { pair, request: request.clone(), answer: None });
    }

    pub(super) fn answer(&mut self, id: (u64, RequestId), response: &PeerResponse) {
        if let Some(at) = self.asked.get(&id) {
            self.questions[*at].answer = Some(response.clone());
        }
    }
}
