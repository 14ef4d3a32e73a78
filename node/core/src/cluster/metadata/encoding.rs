//! Encoding of the cluster metadata, for disk and network.
//!
//! Shape: a version byte, then MessagePack of plain tuples and sorted lists (structs as arrays). The encoding
//! is canonical: `decode` encodes the result again and rejects any difference. Ids that are hashes are
//! computed, never read.
//! Limits: `STATE_BYTES_MAX` for the whole, which also bounds every count and text inside.
//! Source: docs/design/layouts.md#cluster-metadata.

use std::collections::BTreeMap;

use crdts::{GSet, LWWReg};
use serde::{Deserialize, Serialize};
use shoal_protocol::access::{Credential, TenantLimits};
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::causality::ContextKeys;
use shoal_protocol::client::{KeyspaceSpec, QuorumMode};
use shoal_protocol::codec;
use shoal_protocol::healing::RateOverride;
use shoal_protocol::id::{Actor, CredentialId, KeyspaceId, LayoutId, NodeId, ReplicationClass};
use shoal_protocol::layout::{Intent, Layout};
use shoal_protocol::object::DigestKey;
use shoal_protocol::time::{Hlc, WallTime};

use super::credentials::Credentials;
use super::founding::{Founding, Proposal, ProposalId};
use super::indexes::IndexTable;
use super::keys::{ClusterKeys, SessionKey};
use super::keyspaces::{KeyspaceRecord, KeyspaceTable, Marker};
use super::layouts::{Fenced, StoresId, Synced};
use super::losses::Losses;
use super::quotas::QuotaTable;
use super::stability::Stability;
use super::state::MetadataState;

/// Why bytes could not be decoded as cluster metadata. The state of the node did not change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// Larger than any state that a node creates.
    #[error("cluster metadata has {bytes} bytes; the limit is {STATE_BYTES_MAX}")]
    TooLarge { bytes: usize },
    /// Written by a newer version. Upgrade this node first.
    #[error("cluster metadata has version {version}; this build supports {VERSION}")]
    Version { version: u8 },
    /// The bytes are not the canonical encoding of a state.
    #[error("malformed cluster metadata: {reason}")]
    Malformed { reason: String },
}

#[derive(Serialize, Deserialize)]
struct WireState {
    proposals: Vec<WireProposal>,
    votes: BTreeMap<Actor, BTreeMap<u32, u64>>,
    layouts: Vec<Layout>,
    retired: Vec<LayoutId>,
    fenced: Vec<(Actor, LayoutId)>,
    synced: Vec<(Actor, LayoutId, LayoutId, ReplicationClass, u64)>,
    staged: Intent,
    given_up: Vec<Actor>,
    incarnations: BTreeMap<NodeId, (u64, Actor)>,
    rejoined: Vec<Actor>,
    losses: Losses,
    records: BTreeMap<KeyspaceId, WireRecord>,
    dropped: Vec<KeyspaceId>,
    credentials: Vec<Credential>,
    limits: BTreeMap<String, (u64, TenantLimits)>,
    revoked: Vec<CredentialId>,
    repair_rate: (u64, RateOverride),
    last_backup: (u64, WallTime),
    policy: (u64, String),
    #[serde(default, skip_serializing_if = "Stability::is_empty")]
    stability: Stability,
}

#[derive(Serialize, Deserialize)]
struct WireProposal {
    round: u32,
    layout: Layout,
    digest_key: [u8; 32],
    context_keys: ContextKeys,
    session_key: SessionKey,
}

#[derive(Serialize, Deserialize)]
struct WireRecord {
    name: KeyspaceName,
    created_as: KeyspaceSpec,
    creator: NodeId,
    created: (Hlc, Actor),
    is_established: bool,
    quorum: (QuorumMode, Hlc, Actor),
    ttl_s: (Option<u32>, Hlc, Actor),
    indexes: IndexTable,
    quotas: QuotaTable,
}

pub(super) fn encode(state: &MetadataState) -> Vec<u8> {
    let wire = WireState {
        proposals: state.founding.proposals.values().map(WireProposal::from).collect(),
        votes: state
            .founding
            .votes
            .iter()
            .map(|(&s, rounds)| (s, rounds.iter().map(|(&r, v)| (r, v.0)).collect()))
            .collect(),
        layouts: state.layouts.values().cloned().collect(),
        retired: state.retired.read().into_iter().collect(),
        fenced: state.fenced.iter().map(|Fenced { store, layout }| (*store, *layout)).collect(),
        synced: state.synced.iter().map(|s| (s.store, s.from, s.to, s.class, s.stores.0)).collect(),
        staged: state.staged.clone(),
        given_up: state.given_up.iter().copied().collect(),
        incarnations: state.incarnations.iter().map(|(&node, register)| (node, register.marker)).collect(),
        rejoined: state.rejoined.read().into_iter().collect(),
        losses: state.losses.clone(),
        records: state.keyspaces.records.iter().map(|(&id, record)| (id, WireRecord::from(record))).collect(),
        dropped: state.keyspaces.dropped.read().into_iter().collect(),
        credentials: state.credentials.records.values().cloned().collect(),
        limits: state.credentials.limits.clone(),
        revoked: state.credentials.revoked.read().into_iter().collect(),
        repair_rate: state.repair_rate,
        last_backup: state.last_backup,
        policy: state.policy.clone(),
        stability: state.stability.clone(),
    };

    let mut bytes = vec![VERSION];
    bytes.extend_from_slice(&codec::encode(&wire));
    bytes
}

pub(super) fn decode(bytes: &[u8]) -> Result<MetadataState, StateError> {
    if bytes.len() > STATE_BYTES_MAX {
        return Err(StateError::TooLarge { bytes: bytes.len() });
    }
    let malformed = |reason: &str| StateError::Malformed { reason: reason.into() };
    let (&version, body) = bytes.split_first().ok_or_else(|| malformed("empty"))?;
    if version != VERSION {
        return Err(StateError::Version { version });
    }
    let wire: WireState = codec::decode(body).map_err(|error| malformed(&error.to_string()))?;
    if wire.proposals.iter().any(|proposal| proposal.context_keys.0.is_empty()) {
        return Err(malformed("a proposal has no context key"));
    }

    let proposals = wire.proposals.into_iter().map(Proposal::from).map(|proposal| (proposal.id(), proposal)).collect();
    let rounds = |rounds: BTreeMap<u32, u64>| rounds.into_iter().map(|(round, id)| (round, ProposalId(id))).collect();
    let votes = wire.votes.into_iter().map(|(store, cast)| (store, rounds(cast))).collect();
    let synced = |(store, from, to, class, stores)| Synced { store, from, to, class, stores: StoresId(stores) };
    let register = |(count, store)| LWWReg { val: store, marker: (count, store) };
    let mut state = MetadataState {
        founding: Founding { proposals, votes },
        layouts: wire.layouts.into_iter().map(|layout| (layout.id(), layout)).collect(),
        retired: set(wire.retired),
        fenced: wire.fenced.into_iter().map(|(store, layout)| Fenced { store, layout }).collect(),
        synced: wire.synced.into_iter().map(synced).collect(),
        staged: wire.staged,
        given_up: wire.given_up.into_iter().collect(),
        incarnations: wire.incarnations.into_iter().map(|(node, marker)| (node, register(marker))).collect(),
        rejoined: set(wire.rejoined),
        losses: wire.losses,
        keyspaces: KeyspaceTable {
            records: wire.records.into_iter().map(|(id, record)| (id, KeyspaceRecord::from(record))).collect(),
            dropped: set(wire.dropped),
        },
        credentials: Credentials {
            records: wire.credentials.into_iter().map(|credential| (credential.id(), credential)).collect(),
            limits: wire.limits,
            revoked: set(wire.revoked),
        },
        repair_rate: wire.repair_rate,
        last_backup: wire.last_backup,
        policy: wire.policy,
        stability: wire.stability,
    };
    state.prune();

    // Only the canonical encoding of a state is accepted.
    let Credentials { records, revoked, .. } = &state.credentials;
    let is_disjoint = state.keyspaces.records.keys().all(|id| !state.keyspaces.dropped.contains(id))
        && records.keys().all(|id| !revoked.contains(id));
    if is_disjoint && encode(&state) == bytes { Ok(state) } else { Err(malformed("not canonical")) }
}

impl Proposal {
    /// Returns the hash of the canonical bytes.
    pub(super) fn id(&self) -> ProposalId {
        let hash = blake3::hash(&codec::encode(&WireProposal::from(self)));
        ProposalId(u64::from_be_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes")))
    }
}

impl From<&Proposal> for WireProposal {
    fn from(proposal: &Proposal) -> Self {
        Self {
            round: proposal.round,
            layout: proposal.layout.clone(),
            digest_key: proposal.keys.digest.0,
            context_keys: proposal.keys.contexts.clone(),
            session_key: proposal.keys.session,
        }
    }
}

impl From<WireProposal> for Proposal {
    fn from(wire: WireProposal) -> Self {
        let keys =
            ClusterKeys { digest: DigestKey(wire.digest_key), contexts: wire.context_keys, session: wire.session_key };
        Self { round: wire.round, layout: wire.layout, keys }
    }
}

impl From<&KeyspaceRecord> for WireRecord {
    fn from(record: &KeyspaceRecord) -> Self {
        Self {
            name: record.name.clone(),
            created_as: record.created_as,
            creator: record.creator,
            created: (record.created.0, record.created.1),
            is_established: record.is_established,
            quorum: (record.quorum.val, record.quorum.marker.0, record.quorum.marker.1),
            ttl_s: (record.ttl_s.val, record.ttl_s.marker.0, record.ttl_s.marker.1),
            indexes: record.indexes.clone(),
            quotas: record.quotas.clone(),
        }
    }
}

impl From<WireRecord> for KeyspaceRecord {
    fn from(wire: WireRecord) -> Self {
        let quorum = wire.quorum;
        let ttl_s = wire.ttl_s;
        Self {
            name: wire.name,
            created_as: wire.created_as,
            creator: wire.creator,
            created: Marker(wire.created.0, wire.created.1),
            is_established: wire.is_established,
            quorum: LWWReg { val: quorum.0, marker: Marker(quorum.1, quorum.2) },
            ttl_s: LWWReg { val: ttl_s.0, marker: Marker(ttl_s.1, ttl_s.2) },
            indexes: wire.indexes,
            quotas: wire.quotas,
        }
    }
}

fn set<T: Ord>(items: Vec<T>) -> GSet<T> {
    let mut set = GSet::new();
    for item in items {
        set.insert(item);
    }
    set
}

/// Largest encoded state in bytes: space for 100,000 dropped keyspaces, all live ones, and all credentials
/// with ordinary grants.
pub(super) const STATE_BYTES_MAX: usize = 4 << 20;
const VERSION: u8 = 5;
