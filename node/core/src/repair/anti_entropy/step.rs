//! The types that the parts of an exchange share. A *step* is one request to this node or to the
//! peer, and a *verdict* is the result of the exchange for one partition.

use bytes::Bytes;
use shoal_protocol::id::Partition;
use shoal_protocol::peer::{PeerRequest, PeerResponse, Refusal};
use shoal_protocol::repair::RepairRequest;
use shoal_storage::RowKey;

use crate::repair::rate_limit::Moved;

/// The node that is asked. Arrays with an element for each side have this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExchangeSide {
    /// This node.
    Here,
    /// The peer.
    There,
}

/// Names a page within its exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PageId {
    pub(crate) partition: Partition,
    pub(crate) number: u64,
}

/// The step that a response belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tag {
    Roots,
    Page(PageId),
    /// A step in the merge of a page's rows, with the number of that merge within the page.
    Object(PageId, u32),
}

/// The next step of an exchange.
#[derive(Debug)]
pub(crate) enum ExchangeAction {
    Request {
        side: ExchangeSide,
        tag: Tag,
        request: Box<PeerRequest>,
    },
    /// Write rows that are new to this node straight into its rows file, without the WAL.
    Ingest {
        tag: Tag,
        rows: Vec<(RowKey, Bytes)>,
    },
}

/// The response to a step, or its failure. A successful `Ingest` counts as `PeerResponse::Same`.
#[derive(Debug)]
pub(crate) struct StepEnd {
    pub(crate) side: ExchangeSide,
    pub(crate) tag: Tag,
    /// Never a refusal: those are failures.
    pub(crate) result: Result<PeerResponse, WalkFailure>,
}

/// The objects that the end of one step has accounted for, in plain bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ObjectTraffic {
    /// Sent or received.
    pub(crate) moved: Moved,
    /// Written straight to the rows.
    pub(crate) ingested: Moved,
    /// Received, although they had nothing new.
    pub(crate) redundant: Moved,
}

/// Why a walk has not made two replicas equal. What it has merged stays merged, and it is tried
/// again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WalkFailure {
    /// The peer was lost, or this node has changed in a way that voids what was compared.
    Interrupted,
    /// The walk has sent the peer nothing, because one of their regions is catching up. The peer
    /// fetches what it lacks by a walk of its own.
    LeftToPeer,
    NoResponse(ExchangeSide),
    Refused(ExchangeSide, Refusal),
    /// A response or an object is malformed.
    Unmergeable,
    /// That side has a damaged range.
    Damaged(ExchangeSide),
}

/// The result of an exchange for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PartitionVerdict {
    /// Both sides are equal, or were made equal.
    Clean,
    /// Both sides are equal except for objects that do not fit into a frame. That is enough for a
    /// pull, which could otherwise never end. It is not enough to drop the partition.
    CleanButTooLarge,
    /// This node has everything of the peer, but not the reverse.
    OnlyPulled(WalkFailure),
    /// The peer has everything of this node, which has given the partition away and has fetched
    /// nothing.
    HandedOver,
    /// The peer does not hold the partition, or is still catching up.
    Absent,
    /// The peer lacks much of the partition, and fetches it itself.
    Fills,
    /// The peer is walking this large partition itself. A second walk would find the same
    /// differences.
    BackedOff,
    /// The peer is in another region, and another node of this region is fetching the partition
    /// from there (`regions::gateways`).
    AwaitsGateway,
    /// One side is still purging tombstones, which would look like differences.
    Postponed,
    Failed(WalkFailure),
}

/// What a walk has had to leave out so far. It goes on with the other rows, but cannot end as
/// clean.
#[derive(Debug, Default)]
pub(crate) struct Omissions {
    /// For each side, why it may lack something of the other.
    pub(crate) lacks: [Option<WalkFailure>; 2],
    pub(crate) has_too_large: bool,
}

impl ExchangeSide {
    pub(crate) const BOTH: [Self; 2] = [Self::Here, Self::There];

    pub(crate) const fn other(self) -> Self {
        match self {
            Self::Here => Self::There,
            Self::There => Self::Here,
        }
    }
}

impl Tag {
    pub(crate) const fn page(self) -> Option<PageId> {
        match self {
            Self::Roots => None,
            Self::Page(page) | Self::Object(page, _) => Some(page),
        }
    }
}

impl ExchangeAction {
    pub(crate) fn ask(side: ExchangeSide, tag: Tag, request: RepairRequest) -> Self {
        Self::Request { side, tag, request: Box::new(PeerRequest::Repair(request)) }
    }
}

impl PartitionVerdict {
    /// Returns whether this node has all of the partition that the peer can send.
    pub(crate) const fn is_pulled(&self) -> bool {
        matches!(self, Self::Clean | Self::CleanButTooLarge | Self::OnlyPulled(_))
    }
}

impl Omissions {
    /// Notes that `side` may lack something of the other.
    pub(crate) fn note(&mut self, side: ExchangeSide, failure: WalkFailure) {
        if !self.is_full(side) {
            self.lacks[side as usize] = Some(failure);
        }
    }

    /// Returns whether a side has refused an object for lack of space.
    pub(crate) fn is_full(&self, side: ExchangeSide) -> bool {
        self.lacks[side as usize] == Some(WalkFailure::Refused(side, Refusal::Full))
    }

    /// Returns the verdict on a walk that has ended with these omissions. See `Merging` for
    /// `only_gives`.
    pub(crate) fn verdict(&self, only_gives: bool) -> PartitionVerdict {
        let [lacks_here, lacks_there] = self.lacks.clone();
        if let Some(failure) = lacks_here {
            return PartitionVerdict::Failed(failure);
        }

        // This node will delete its copy, so the peer must have every row, without exception.
        if only_gives {
            return match lacks_there {
                Some(failure) => PartitionVerdict::Failed(failure),
                None if self.has_too_large => PartitionVerdict::Failed(WalkFailure::Unmergeable),
                None => PartitionVerdict::HandedOver,
            };
        }

        match lacks_there {
            Some(failure) => PartitionVerdict::OnlyPulled(failure),
            None if self.has_too_large => PartitionVerdict::CleanButTooLarge,
            None => PartitionVerdict::Clean,
        }
    }
}
