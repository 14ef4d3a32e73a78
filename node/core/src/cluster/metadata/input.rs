//! Messages between a node and its cluster metadata, and between the cluster metadata of two nodes.

use bytes::Bytes;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Actor, LayoutId, MetadataId, NodeId, ReplicationClass, RequestId};
use shoal_protocol::layout::NodeRole;

use super::changes::{KeyspaceCall, KeyspaceResult};
use super::checkpoint::MetadataBlob;
use super::indexes::{DefinitionId, IndexEvidence};
use super::intents::IntentCall;
use super::layouts::StoresId;
use super::stability::Stability;
use super::state::StateError;

/// An event that the node reports to its cluster metadata.
#[derive(Clone, Debug)]
pub enum MetadataInput {
    /// A peer is reachable, or its description changed. May be repeated.
    PeerUp {
        node: NodeId,
        /// Its zone and weight in a first layout.
        role: NodeRole,
        /// Incarnation of its store.
        incarnation: Actor,
    },
    /// A peer is not reachable.
    PeerDown(NodeId),
    /// The request to a peer, or its response, is still on its way.
    InProgress(NodeId),
    /// A peer has a different view: exchange states with it now.
    Differs(NodeId),
    /// The node behind a configured seed address was found; it may be this node.
    SeedFound {
        /// The address as configured.
        seed: String,
        node: NodeId,
    },
    /// A peer sends a request. It gets one `Respond` with the same request.
    Request {
        from: NodeId,
        /// Repeated in the response.
        request: RequestId,
        body: MetadataRequest,
    },
    /// A peer responds to the last `Request`. A failed `Request` needs no input: it expires.
    Response {
        from: NodeId,
        /// Round of the request.
        round: u64,
        response: MetadataResponse,
    },
    /// A peer's durable state, requested outside of the exchange.
    Heard {
        from: NodeId,
        /// The bytes of a `MetadataResponse::State`.
        state: Bytes,
    },
    /// This node's store continues under a new incarnation, which is already durable.
    Replaced {
        /// The new incarnation.
        incarnation: Actor,
        /// Whether it has everything that its last incarnation acknowledged.
        is_intact: bool,
    },
    /// The data directory is not an outdated copy: this store's own state is complete.
    Confirmed,
    /// This store knows these layouts durably, and refuses requests that do not know them.
    Fenced { layouts: Vec<LayoutId> },
    /// This store has pulled its partitions of a replication class under `to` from enough holders
    /// of `from`.
    Synced {
        /// The older layout.
        from: LayoutId,
        /// The newer layout.
        to: LayoutId,
        class: ReplicationClass,
        /// The stores of the older layout's members at that time.
        stores: StoresId,
    },
    /// This store has pulled everything that the active layouts assign to it.
    CaughtUp {
        /// Whether the other holders may have lacked acknowledged writes.
        is_partial: bool,
        /// Whether it has its votes again, so that a new layout should name it.
        may_vote: bool,
    },
    /// No data depends on this layout any more.
    Retire { layout: LayoutId },
    /// A day has begun, this store has made progress with it, or the horizon has moved.
    Stability(Box<Stability>),
    /// An index needs merged values, or their repair has made progress.
    Index(DefinitionId, IndexEvidence),
    /// The state of a `Persist` is on stable storage.
    Persisted {
        /// The version from the effect.
        version: u64,
    },
    /// Change a keyspace. One `Verdict` follows.
    Change(KeyspaceCall),
    /// Change the layout or a credential. One `Intended` follows.
    Intend(IntentCall),
    /// Time has passed.
    Tick,
}

/// What the node must do for its cluster metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetadataEffect {
    /// Replace a blob of the store, sync, then send `Persisted`. There is at most one
    /// `Persist` at a time.
    Persist {
        /// Repeated in `Persisted`.
        version: u64,
        /// One of the blobs for `ClusterMetadata::open`.
        state: MetadataBlob,
    },
    /// Store these bytes for `ClusterMetadata::open`, before any later `Persist`. They list the
    /// keyspaces that this store has established and that may still be lost with it.
    NoteSpreading(Bytes),
    /// Ask a peer.
    Request {
        to: NodeId,
        /// Repeated with the response. It proves that the response is at least as new as this
        /// request.
        round: u64,
        body: MetadataRequest,
    },
    /// Respond to a peer.
    Respond {
        to: NodeId,
        /// The request of `Request`.
        request: RequestId,
        response: MetadataResponse,
    },
    /// The durable state changed: read `view`, `layouts` and `keyspaces` again.
    Changed,
    /// Result of a `Change`.
    Verdict { request: RequestId, verdict: KeyspaceResult },
    /// Result of an `Intend`.
    Intended {
        request: RequestId,
        /// Success when a majority stored the change.
        result: Result<(), RequestError>,
    },
    /// A peer sent bytes that are not valid cluster metadata. They were ignored; log the error and
    /// close the connection.
    Distrust { node: NodeId, error: StateError },
}

/// A request about the cluster metadata, from one node to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetadataRequest {
    /// Compare fingerprints. The response is `Same` or `State`.
    Compare(MetadataId),
    /// Join this state, given as a difference from one of the receiver. The response is `State`
    /// with the result once it is durable, `UnknownBase` or `Malformed`.
    Join(Bytes),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetadataResponse {
    /// The fingerprints are equal.
    Same,
    /// The durable state of the responding node, as a difference from that of the request.
    State(Bytes),
    /// The receiver lacks the state on which the difference is based, and needs the whole one.
    UnknownBase,
    /// The bytes were not valid cluster metadata and were ignored.
    Malformed,
    /// The asked store may not respond for its node yet: as far as it knows, another store is the
    /// newest.
    NotYet,
}
