//! The messages of anti-entropy. For some mutants they are changed on the way.

use std::collections::BTreeMap;

use shoal_protocol::id::{PARTITIONS_COUNT, Partition, RequestId};
use shoal_protocol::peer::{PeerRequest, PeerResponse};
use shoal_protocol::repair::{CutRoots, RepairRequest, RepairResponse, Root};

use crate::cluster::mutant::Mutant;

/// The requests and roots that mutants need for wrong responses.
#[derive(Debug, Default)]
pub(super) struct MutantExchanges {
    /// The partitions of each open request.
    in_flight: BTreeMap<ReceivedRequest, Vec<Partition>>,
    /// The last root that each node has sent, by partition.
    told: BTreeMap<(usize, Partition), Root>,
}

/// Identifies a request at the node that was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReceivedRequest {
    pub(super) node: usize,
    pub(super) link: u64,
    pub(super) request: RequestId,
}

impl MutantExchanges {
    /// Handles a request on its arrival. For a mutant it is changed.
    pub(super) fn on_request(
        &mut self,
        id: ReceivedRequest,
        mutant: Option<Mutant>,
        request: &mut PeerRequest,
    ) {
        match (mutant, request) {
            (Some(Mutant::SkipLevel), PeerRequest::Repair(RepairRequest::Page(page))) => {
                page.level += 1
            }
            (
                Some(Mutant::TruncatedRanges),
                PeerRequest::Repair(RepairRequest::Roots { partitions, .. }),
            ) => {
                self.in_flight.insert(id, partitions.clone());
            }
            _ => {}
        }
    }

    /// Returns the response that the caller gets. With `TruncatedRanges`, the second half of the
    /// partitions has the caller's own roots, so that no difference is found there.
    pub(super) fn on_response(
        &mut self,
        id: ReceivedRequest,
        caller: usize,
        mutant: Option<Mutant>,
        response: PeerResponse,
    ) -> PeerResponse {
        let (Some(Mutant::TruncatedRanges), PeerResponse::Repair(RepairResponse::Roots(cut))) =
            (mutant, &response)
        else {
            return response;
        };
        let Some(partitions) = self.in_flight.remove(&id) else { return response };
        let mut response = Vec::new();
        for (partition, root) in partitions.into_iter().zip(&cut.roots) {
            if let Some(root) = root {
                self.told.insert((id.node, partition), *root);
            }
            let is_left_out = partition.index >= PARTITIONS_COUNT / 2;
            let own = self.told.get(&(caller, partition)).copied().filter(|_| is_left_out);
            response.push(own.or(*root));
        }
        PeerResponse::Repair(RepairResponse::Roots(CutRoots { roots: response, ..*cut }))
    }
}
