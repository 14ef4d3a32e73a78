//! Cluster metadata: the description of the cluster that all nodes share.
//!
//! What: `ClusterMetadata` holds one node's copy of `MetadataState`. It joins the states that peers
//! send, forms the first layout by votes, and brings changes of keyspaces, roles and credentials to
//! a majority.
//! Shape: `handle(now, MetadataInput, &mut Vec<MetadataEffect>)` and `next_deadline`; no I/O.
//! There are two copies of the state. The *working* copy has everything joined so far. The
//! *durable* copy is the one that the host has confirmed to be on disk. Queries, responses and
//! requests to peers use only the durable copy. So a vote, a proposal or a keyspace that another
//! node has seen survives any crash of this node.
//! `exchange` keeps the copies of all nodes equal, and `checkpoint` stores them. Both move only the
//! changed `parts`.
//! Source: docs/design/layouts.md#cluster-metadata.
//! Invariants: at most one `Persist` is open; the durable state only grows.

mod areas;
mod bases;
mod changes;
mod checkpoint;
mod copies;
mod credentials;
mod encoding;
mod exchange;
mod formation;
mod founding;
mod indexes;
mod input;
mod intents;
mod joining;
mod keys;
mod keyspaces;
mod layouts;
mod losses;
mod majority;
mod parts;
mod peers;
mod policy;
mod quotas;
mod register;
#[cfg(test)]
mod simulation;
mod stability;
mod state;

use std::collections::BTreeMap;

use bytes::Bytes;
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::KeyspaceInfo;
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Actor, KeyspaceId, NodeId, RequestId, ViewId};
use shoal_protocol::layout::{Intent, Layout, NodeRole};
use shoal_protocol::peer::StoreGeneration;
use shoal_protocol::time::{Calendar, Instant, Now};

pub use changes::{KeyspaceCall, KeyspaceCommand, KeyspaceResult};
pub use checkpoint::MetadataBlob;
pub use formation::{FormationConfig, Standing};
pub use indexes::{DefinitionId, IndexCommand, IndexEvidence};
pub use input::{MetadataEffect, MetadataInput, MetadataRequest, MetadataResponse};
pub use intents::{IntentCall, IntentCommand};
pub use joining::JoinMode;
pub use keys::{ClusterKeys, SessionKey};
pub use layouts::{Fenced, StoresId, Synced};
pub use losses::Losses;
pub use stability::{Horizon, MemberProgress, NotedTime, RoundId, Stability};
pub use state::{MetadataState, StateError};

use self::changes::Changes;
use self::checkpoint::MetadataCheckpoint;
use self::copies::Copies;
use self::formation::Formation;
use self::intents::Intents;
use self::joining::Joining;
use self::parts::EncodedState;
use self::peers::MetadataPeers;
use crate::rules::Rule;

#[derive(Clone, Debug)]
pub struct MetadataConfig {
    pub node: NodeId,
    /// Zone and weight of this node in a first layout.
    pub role: NodeRole,
    /// Incarnation of this node's store.
    pub incarnation: Actor,
    pub formation: FormationConfig,
    /// Treatment of nodes that no layout lists.
    pub join: JoinMode,
    /// Seed for the randomness of keys and keyspace ids. A real node takes it from the operating
    /// system.
    pub seed: [u8; 32],
}

/// The cluster metadata of one node.
#[derive(Debug)]
pub struct ClusterMetadata {
    node: NodeId,
    incarnation: Actor,
    formation: Formation,
    joining: Joining,
    intents: Intents,
    changes: Changes,
    /// The keyspaces in the last `NoteSpreading`.
    noted_spreading: Vec<KeyspaceId>,
    peers: MetadataPeers,
    /// Whether this store once was its node's newest, and so may have acknowledged changes.
    was_newest: bool,
    /// Peers whose durable state named this store, with the version of the working copy that
    /// contains all of that state.
    met: BTreeMap<NodeId, u64>,
    rng: ChaCha8Rng,
    copies: Copies,
    /// Peers to respond to once a version is durable, with the states that they sent.
    waiting: Vec<(NodeId, RequestId, u64, EncodedState)>,
    next_compare: Instant,
}

impl ClusterMetadata {
    /// Opens the cluster metadata of a node from the blobs of `Persist` and the bytes of the last
    /// `NoteSpreading`, if there were any.
    ///
    /// # Errors
    /// These bytes are damaged, or of a newer version.
    pub fn open(
        config: MetadataConfig,
        blobs: &BTreeMap<String, Bytes>,
        note: Option<&[u8]>,
    ) -> Result<Self, StateError> {
        let (checkpoint, state) = MetadataCheckpoint::open(blobs)?;
        let noted_spreading: Vec<KeyspaceId> =
            note.map_or(Ok(Vec::new()), codec::decode).map_err(|error| StateError::Malformed {
                reason: format!("cannot read the list of new keyspaces: {error}"),
            })?;
        let node = config.node;
        let incarnation = config.incarnation;
        let mut changes = Changes::new(node, incarnation);
        changes.resume(&noted_spreading, &state);
        Ok(Self {
            was_newest: state.has_counted(node, incarnation),
            node,
            incarnation,
            intents: Intents::default(),
            joining: Joining::new(node, config.role.clone(), config.join),
            formation: Formation::new(node, config.role, incarnation, config.formation),
            changes,
            noted_spreading,
            peers: MetadataPeers::default(),
            met: BTreeMap::new(),
            rng: ChaCha8Rng::from_seed(config.seed),
            copies: Copies::new(checkpoint, state),
            waiting: Vec::new(),
            next_compare: Instant(0),
        })
    }

    /// Handles one input and appends the effects to `out`, in order. The first input after `open`
    /// must be a `Tick`.
    pub fn handle(&mut self, now: Now, input: MetadataInput, out: &mut Vec<MetadataEffect>) {
        match input {
            MetadataInput::PeerUp { node, role, incarnation } => {
                self.peers.up(node, role, incarnation)
            }
            MetadataInput::PeerDown(node) => self.peers.down(node),
            MetadataInput::Differs(node) => self.peers.differs(node),
            MetadataInput::SeedFound { seed, node } => self.formation.seed_found(seed, node),
            MetadataInput::Request { from, request, body } => {
                self.on_request(from, request, body, out)
            }
            MetadataInput::Response { from, round, response } => {
                self.on_response(from, round, response, out)
            }
            MetadataInput::Heard { from, state } => _ = self.learn(from, None, &state, out),
            MetadataInput::Replaced { incarnation, is_intact } => {
                self.replaced(incarnation, is_intact)
            }
            MetadataInput::Proven => self.changes.proven(),
            MetadataInput::Fenced { layouts } => self.attest(|state, store| {
                layouts
                    .into_iter()
                    .fold(false, |new, layout| state.fence(Fenced { store, layout }) | new)
            }),
            MetadataInput::Synced { from, to, class, stores } => {
                self.attest(|state, store| state.sync(Synced { store, from, to, class, stores }));
            }
            MetadataInput::CaughtUp { is_partial, may_vote } => {
                let me = self.node;
                self.attest(|state, store| is_partial && state.losses.partial.insert(store));
                self.attest(|state, _| {
                    may_vote
                        && state.may_publish()
                        && state.publish(&Intent::default(), |node| node == me)
                });
            }
            MetadataInput::Retire { layout } => self.attest(|state, _| state.retire(layout)),
            MetadataInput::Stability(news) => self.attest(|state, _| state.note_stability(&news)),
            MetadataInput::Index(id, news) => {
                self.attest(|state, _| state.note_index_evidence(id, news))
            }
            MetadataInput::Persisted { version } => self.persisted(version, out),
            MetadataInput::Change(change) => {
                let request = change.request;
                match self.changes.begin(now, change, &mut self.copies.working, &mut self.rng) {
                    Some(verdict) => out.push(MetadataEffect::Verdict { request, verdict }),
                    None => self.copies.version += 1,
                }
            }
            MetadataInput::Intend(change) => {
                let request = change.request;
                match self.intents.begin(change, &self.copies.working) {
                    Ok(()) => self.peers.all_differ(),
                    Err(error) => {
                        out.push(MetadataEffect::Intended { request, result: Err(error) })
                    }
                }
            }
            MetadataInput::Tick => {}
        }
        self.settle(now.instant, out);
    }

    /// Returns the latest time at which the host must send a `Tick`.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let compare = self.peers.is_any_up().then_some(self.next_compare);
        let parts = [
            self.peers.next_deadline(),
            self.changes.next_deadline(),
            self.joining.next_deadline(),
        ];
        parts.into_iter().chain([compare, self.intents.next_deadline()]).flatten().min()
    }

    /// Returns the durable state.
    #[must_use]
    pub const fn state(&self) -> &MetadataState {
        &self.copies.durable
    }

    /// Returns the fingerprint that requests carry.
    #[must_use]
    pub const fn view(&self) -> ViewId {
        self.copies.view
    }

    /// Returns the day and the horizon.
    #[must_use]
    pub const fn calendar(&self) -> Calendar {
        self.copies.durable.stability.calendar()
    }

    /// Returns the active layouts, the target first. There is none before the first one is formed;
    /// a node serves requests only with a layout.
    #[must_use]
    pub fn layouts(&self) -> &[Layout] {
        &self.copies.active
    }

    /// Returns the target layout. It is the only active one unless rebalancing is running.
    #[must_use]
    pub fn target(&self) -> Option<&Layout> {
        self.copies.active.first()
    }

    /// Returns this node's region; empty if it has none. Its setting counts only until it has a
    /// role.
    #[must_use]
    pub fn region(&self) -> &str {
        let placed = self.target().and_then(|target| target.region_of(self.node));
        placed.filter(|_| !Rule::RegionIsFixed.is_broken()).unwrap_or(&self.joining.role.region)
    }

    /// Returns the newest known store of this node, or `None` if that is not the store of this
    /// process.
    #[must_use]
    pub fn store_generation(&self) -> Option<StoreGeneration> {
        self.store_generation_of(self.node).filter(|store| store.incarnation == self.incarnation)
    }

    /// Returns the newest known store of a node.
    #[must_use]
    pub fn store_generation_of(&self, node: NodeId) -> Option<StoreGeneration> {
        self.copies.store_generations.get(&node).copied()
    }

    /// Returns whether this store was its node's newest and another store has replaced it.
    #[must_use]
    pub fn is_superseded(&self) -> bool {
        self.was_newest && self.copies.durable.incarnation(self.node) != Some(self.incarnation)
    }

    /// Returns whether this store has exchanged views with a peer: the peer's durable state names
    /// this store, and all of that state is durable here. Exchanges of earlier processes do not
    /// count.
    #[must_use]
    pub fn has_met(&self, peer: NodeId) -> bool {
        self.met.get(&peer).is_some_and(|version| *version <= self.copies.durable_version)
    }

    /// Returns whether this node has heard and stored the peer's state since the peer last seemed
    /// down.
    #[must_use]
    pub fn is_in_touch(&self, peer: NodeId) -> bool {
        let heard_at = self.peers.by_id.get(&peer).and_then(|peer| peer.heard_at);
        heard_at.is_some_and(|version| version <= self.copies.durable_version)
    }

    /// Returns the number of peers for which `has_met` holds.
    #[must_use]
    pub fn met_count(&self) -> usize {
        self.met.values().filter(|version| **version <= self.copies.durable_version).count()
    }

    /// Returns a number that changes whenever the durable copy does.
    #[must_use]
    pub const fn durable_version(&self) -> u64 {
        self.copies.durable_version
    }

    /// Returns whether the durable copy has everything that was joined.
    #[must_use]
    pub const fn is_settled(&self) -> bool {
        self.copies.is_settled()
    }

    /// Returns the cluster's keys, or `None` before a layout is formed.
    #[must_use]
    pub fn keys(&self) -> Option<&ClusterKeys> {
        self.copies.founded.as_ref().map(|proposal| &proposal.keys)
    }

    /// Returns the established keyspaces, by id.
    #[must_use]
    pub const fn keyspaces(&self) -> &BTreeMap<KeyspaceId, KeyspaceInfo> {
        &self.copies.keyspaces
    }

    #[must_use]
    pub fn keyspace_by_id(&self, id: KeyspaceId) -> Option<&KeyspaceInfo> {
        self.copies.keyspaces.get(&id)
    }

    #[must_use]
    pub fn keyspace_by_name(&self, name: &KeyspaceName) -> Option<KeyspaceInfo> {
        self.copies.durable.keyspace_by_name(name)
    }

    /// Returns a keyspace as clients may see it.
    ///
    /// # Errors
    /// `UnknownKeyspace`. `Unavailable`: this node has created the keyspace, and no majority holds
    /// it yet.
    pub fn show_keyspace(&self, name: KeyspaceName) -> Result<KeyspaceInfo, RequestError> {
        self.changes.check_established(&name, &self.copies.working)?;
        self.keyspace_by_name(&name).ok_or(RequestError::UnknownKeyspace { name })
    }

    /// Returns whether this node established the keyspace and does not know yet that a majority
    /// holds it. Until then, the keyspace can be lost with this node.
    #[must_use]
    pub fn is_spreading(&self, id: KeyspaceId) -> bool {
        self.changes.spreading().any(|spreading| spreading == id)
    }

    /// Returns the bytes of the last `NoteSpreading`.
    #[must_use]
    pub fn spreading_note(&self) -> Bytes {
        codec::encode(&self.noted_spreading).into()
    }

    /// Returns the progress of forming the cluster, for `status` and for refusals.
    #[must_use]
    pub fn standing(&self) -> Standing {
        self.formation.standing(&self.copies.durable, &self.peers)
    }

    /// Records a statement of this store in the state, if this is its node's newest store.
    fn attest(&mut self, change: impl FnOnce(&mut MetadataState, Actor) -> bool) {
        let working = &mut self.copies.working;
        if working.incarnation(self.node) == Some(self.incarnation)
            && change(working, self.incarnation)
        {
            self.copies.version += 1;
        }
    }

    /// Returns whether peers may see this store's state. They count it as the state of the node's
    /// newest store.
    fn may_speak(&self) -> bool {
        let is_newest = || self.copies.durable.incarnation(self.node) == Some(self.incarnation);
        self.copies.founded.is_none() || self.changes.is_proven() && is_newest()
    }

    fn replaced(&mut self, incarnation: Actor, is_intact: bool) {
        if is_intact {
            self.copies.working.losses.returned.insert((self.incarnation, incarnation));
            self.copies.version += 1;
        }
        self.incarnation = incarnation;
        self.was_newest = false;
        self.formation.go_on_as(incarnation);
        self.changes.go_on_as(incarnation);
        self.met.clear();
    }

    fn persisted(&mut self, version: u64, out: &mut Vec<MetadataEffect>) {
        if let Some((_, state, encoded)) =
            self.copies.persisting.take_if(|(persisting, ..)| *persisting == version)
        {
            self.copies.show(version, state, encoded);
            self.was_newest |= self.copies.durable.incarnation(self.node) == Some(self.incarnation);
            self.changes.stored(self.node, self.incarnation, &self.copies.durable);
            self.intents.stored(self.node, self.incarnation, &self.copies.durable);
            out.push(MetadataEffect::Changed);
            self.respond_to_waiting(out);
        }
    }

    /// Runs all steps that the state now allows, and persists the result.
    fn settle(&mut self, now: Instant, out: &mut Vec<MetadataEffect>) {
        if self.may_speak() {
            self.intents.heard(self.node, self.incarnation, self.intents.round());
        }

        let mut verdicts = Vec::new();
        let mut intended = Vec::new();
        let working = &mut self.copies.working;
        // Each step returns whether it changed the state. A change can make another step possible,
        // so the loop ends only when no step changes anything.
        while self.formation.advance(working, &self.peers, &mut self.rng)
            // This store lost its place as the newest, so it missed what the other store
            // acknowledged. It continues under a new incarnation.
            || (working.formed().is_some()
                && self.changes.is_proven()
                && !self.was_newest
                && working.announce(self.node, self.incarnation))
            || working.rejoin(self.node, self.incarnation, self.met.keys().copied())
            || working.unite()
            || self.joining.advance(now, working, &self.peers)
            || self.changes.advance(now, working, &self.peers, &mut verdicts)
            || self.intents.advance(now, working, &mut self.peers, &mut intended)
        {
            self.copies.version += 1;
        }

        out.extend(
            verdicts
                .into_iter()
                .map(|(request, verdict)| MetadataEffect::Verdict { request, verdict }),
        );
        out.extend(
            intended
                .into_iter()
                .map(|(request, result)| MetadataEffect::Intended { request, result }),
        );

        if !self.changes.spreading().eq(self.noted_spreading.iter().copied()) {
            self.noted_spreading = self.changes.spreading().collect();
            out.push(MetadataEffect::NoteSpreading(self.spreading_note()));
        }
        if !self.copies.is_settled() && self.copies.persisting.is_none() {
            let version = self.copies.version;
            out.push(MetadataEffect::Persist { version, state: self.copies.persist() });
        }
        self.exchange(now, out);
    }
}
