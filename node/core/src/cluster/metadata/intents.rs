//! An operator's changes of node roles, credentials, indexes and the rate of repair, until a
//! majority has stored them.
//!
//! Shape: a change alters this node's state: it publishes or stages roles, or registers or revokes
//! a credential. It then waits until a `majority` holds it durably.
//! An operator can give one command to one node and then the opposite command to another. So a node
//! first reads the states of a majority (*hears* them) before it changes roles; then the last
//! command wins, whichever node got it.
//! The verdict on a layout says that the change will happen, not that the rebalancing is over. The
//! verdict on a credential waits for every node that can be reached, so that a new token is good
//! everywhere at once, and a revoked one nowhere.
//! Sources: docs/design/layouts.md#cluster-metadata; for reading from a majority before writing to
//! one, Attiya, Bar-Noy, Dolev, "Sharing Memory Robustly in Message-Passing Systems" (1995).
//! Invariants: every change gets exactly one verdict; a refused change has no effect.

use std::collections::BTreeMap;

use shoal_protocol::access::{Credential, LimitsChange};
use shoal_protocol::cluster::RoleChange;
use shoal_protocol::error::RequestError;
use shoal_protocol::healing::RateOverride;
use shoal_protocol::id::{Actor, CredentialId, KeyspaceId, NodeId, RequestId};
use shoal_protocol::layout::{AreaRecord, Intent, NodeRole, NodeState, ZONE_BYTES_MAX};
use shoal_protocol::quota::QuotaScope;
use shoal_protocol::region::Area;
use shoal_protocol::time::{Instant, WallTime};

use super::indexes::{IndexChange, IndexCommand};
use super::majority::MajorityWait;
use super::peers::MetadataPeers;
use super::quotas::QuotaStamp;
use super::register;
use super::state::MetadataState;

/// An operator's command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IntentCommand {
    /// Change the role of a node.
    Set {
        node: NodeId,
        change: RoleChange,
        /// Only stage the change, until a commit.
        staged: bool,
    },
    /// Let a node that is down leave. Tombstone GC does not wait for it any more.
    Remove(NodeId),
    /// Publish all staged changes.
    Commit,
    /// Reassign the data of nodes whose stores are lost. No step waits for these stores any more.
    GiveUp {
        nodes: Vec<NodeId>,
    },
    /// Let these replacement stores go on with the data that is left.
    AcceptLoss(Vec<Actor>),
    SetArea(Area),
    /// Put the nodes without a region into this one.
    NameRegion(String),
    /// Take a region out of all areas, and let its nodes leave.
    RemoveRegion(String),
    /// The same for a region whose stores are lost, as in `GiveUp`.
    GiveUpRegion(String),
    Register(Credential),
    SetLimits(String, LimitsChange),
    /// Replace the access policy by this JSON text.
    SetPolicy(String),
    Revoke(CredentialId),
    SetRepairRate(RateOverride),
    RecordBackup(WallTime),
    Index(IndexCommand),
    /// Set or remove a storage quota, in the name of this node's store.
    SetQuota {
        scope: QuotaScope,
        bytes: Option<u64>,
        store: Actor,
    },
}

impl IntentCommand {
    /// Returns whether the command may contradict an earlier one given to another node, so that a
    /// majority must be heard first. `GiveUp` cannot wait for that: the majority may be lost.
    const fn follows_others(&self) -> bool {
        matches!(
            self,
            Self::Set { .. }
                | Self::Remove(_)
                | Self::Commit
                | Self::SetArea(_)
                | Self::NameRegion(_)
                | Self::RemoveRegion(_)
                | Self::SetLimits(..)
                | Self::SetPolicy(_)
                | Self::SetRepairRate(_)
                | Self::RecordBackup(_)
                | Self::Index(_)
                | Self::SetQuota { .. }
        )
    }
}

/// A command with its request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IntentCall {
    /// Repeated in the verdict.
    pub request: RequestId,
    /// When the caller stops waiting.
    pub deadline: Instant,
    pub command: IntentCommand,
}

#[derive(Clone, Debug)]
struct PendingIntent {
    request: RequestId,
    step: IntentStage,
    wait: MajorityWait,
}

#[derive(Clone, Debug)]
enum IntentStage {
    /// Waits for the states of a majority, requested in this round or later.
    Hear { round: u64, command: IntentCommand },
    /// Waits until a majority holds the change durably.
    Store(Sought),
}

impl PendingIntent {
    /// Returns the verdict when there is one. May start the next step in `state`.
    fn advance(
        &mut self,
        now: Instant,
        state: &mut MetadataState,
        peers: &mut MetadataPeers,
    ) -> Option<Result<(), RequestError>> {
        if self.wait.awaits_any(now, peers.responsive()) {
            return None;
        }

        let verdict = self.wait.verdict(now, state);
        match &self.step {
            IntentStage::Hear { command, .. }
                if verdict == Some(Ok(())) || !command.follows_others() =>
            {
                let sought = match apply(command.clone(), state, peers) {
                    Ok(sought) => sought,
                    Err(error) => return Some(Err(error)),
                };
                self.wait.for_all_until = sought.is_for_all().then_some(self.wait.deadline);
                self.wait.stores.clear();
                self.step = IntentStage::Store(sought);
                // Send the state to every peer again: peers that already have the change must
                // confirm it, too.
                peers.all_differ();
                None
            }
            IntentStage::Hear { .. } => verdict.map(|_| Err(self.wait.unavailable(state))),
            // Lost stores are given up when no majority may be left. The next ones to give up would
            // prevent it.
            IntentStage::Store(Sought::GivenUp(_)) if !self.wait.stores.is_empty() => Some(Ok(())),
            IntentStage::Store(Sought::Index(change)) if verdict == Some(Ok(())) => {
                change.verdict(&mut state.keyspaces, now >= self.wait.deadline)
            }
            IntentStage::Store(_) => verdict,
        }
    }
}

/// What a state must contain so that the change counts as stored.
#[derive(Clone, Debug)]
enum Sought {
    /// These roles and areas, at this revision or a later one.
    Roles {
        revisions: BTreeMap<NodeId, u32>,
        areas: BTreeMap<u8, AreaRecord>,
        staged: bool,
    },
    /// The credential, registered or already revoked.
    Credential(CredentialId),
    Revocation(CredentialId),
    /// The limits of a name, at this revision or a later one.
    Limits(String, u64),
    /// These stores, declared lost.
    GivenUp(Vec<Actor>),
    /// The losses of these stores, accepted.
    Accepted(Vec<Actor>),
    /// The rate of repair, at this revision or a later one.
    RepairRate(u64),
    /// The time of the last backup, at this revision or a later one.
    LastBackup(u64),
    /// The policy, at this revision or a later one.
    Policy(u64),
    Index(IndexChange),
    Quota(KeyspaceId, QuotaStamp),
}

impl Sought {
    /// Returns whether all reachable nodes must have the change: a client may send its next request
    /// to any node, or these nodes may be all that are left.
    const fn is_for_all(&self) -> bool {
        !matches!(self, Self::Roles { .. })
    }

    fn is_in(&self, state: &MetadataState) -> bool {
        let (revisions, areas, staged) = match self {
            Self::Roles { revisions, areas, staged } => (revisions, areas, *staged),
            Self::Limits(name, revision) => {
                return state.credentials.limits_of(name).0 >= *revision;
            }
            Self::Revocation(id) => return state.credentials.revoked.contains(id),
            Self::GivenUp(stores) => {
                return stores.iter().all(|store| state.given_up.contains(store));
            }
            Self::Accepted(stores) => {
                return stores.iter().all(|store| state.losses.accepted.contains(store));
            }
            Self::Quota(keyspace, stamp) => return state.has_quota_change(*keyspace, *stamp),
            Self::Index(change) => return change.is_in(&state.keyspaces),
            Self::RepairRate(revision) => {
                return register::revision(&state.repair_rate) >= *revision;
            }
            Self::LastBackup(revision) => {
                return register::revision(&state.last_backup) >= *revision;
            }
            Self::Policy(revision) => return register::revision(&state.policy) >= *revision,
            Self::Credential(id) => {
                return state.credentials().contains_key(id)
                    || state.credentials.revoked.contains(id);
            }
        };
        let target = state.target();
        let revision = |node: &NodeId| {
            let published = target.as_ref().and_then(|target| target.intent().nodes.get(node));
            let staged = state.staged().get(node).filter(|_| staged);
            published.map(|role| role.revision).max(staged.map(|role| role.revision))
        };
        revisions.iter().all(|(node, wanted)| revision(node).is_some_and(|known| known >= *wanted))
            && areas.iter().all(|(number, wanted)| {
                target.as_ref().and_then(|target| target.intent().areas.get(number)) >= Some(wanted)
            })
    }
}

/// Changes begun by this node that have no verdict yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Intents {
    pending: Vec<PendingIntent>,
    /// Number of changes begun so far. A response to a request of this round is newer than all of
    /// them.
    round: u64,
}

impl Intents {
    /// Begins a change, or refuses it.
    pub(super) fn begin(
        &mut self,
        change: IntentCall,
        state: &MetadataState,
    ) -> Result<(), RequestError> {
        let IntentCall { request, deadline, command } = change;
        if state.formed().is_none() {
            return Err(RequestError::NotServing {
                reason: "the cluster is not formed yet".into(),
            });
        }
        self.round += 1;
        let step = IntentStage::Hear { round: self.round, command };
        self.pending.push(PendingIntent {
            request,
            step,
            wait: MajorityWait { deadline, ..MajorityWait::default() },
        });
        Ok(())
    }

    /// Returns the current round. Requests carry it; a response with this round is newer than every
    /// pending change.
    pub(super) const fn round(&self) -> u64 {
        self.round
    }

    /// Returns whether a change still waits for such responses.
    pub(super) fn is_hearing(&self) -> bool {
        self.pending.iter().any(|pending| matches!(pending.step, IntentStage::Hear { .. }))
    }

    /// Notes that the state of `node`, requested in round `requested_in`, was joined.
    pub(super) fn heard(&mut self, node: NodeId, store: Actor, requested_in: u64) {
        for pending in &mut self.pending {
            if matches!(pending.step, IntentStage::Hear { round, .. } if round <= requested_in) {
                pending.wait.stores.insert(node, store);
            }
        }
    }

    /// Notes that `node`, under this incarnation, holds `state` durably.
    pub(super) fn stored(&mut self, node: NodeId, store: Actor, state: &MetadataState) {
        for pending in &mut self.pending {
            if matches!(&pending.step, IntentStage::Store(sought) if sought.is_in(state)) {
                pending.wait.stores.insert(node, store);
            }
        }
    }

    /// Continues every change as far as possible and appends the verdicts. Returns whether `state`
    /// may have changed.
    pub(super) fn advance(
        &mut self,
        now: Instant,
        state: &mut MetadataState,
        peers: &mut MetadataPeers,
        verdicts: &mut Vec<(RequestId, Result<(), RequestError>)>,
    ) -> bool {
        let mut has_changed = false;
        self.pending.retain_mut(|pending| {
            let was_hearing = matches!(pending.step, IntentStage::Hear { .. });
            let verdict = pending.advance(now, state, peers);
            has_changed |= was_hearing && matches!(pending.step, IntentStage::Store(_));
            // A creation that fails is withdrawn.
            has_changed |= matches!(
                (&pending.step, &verdict),
                (IntentStage::Store(Sought::Index(_)), Some(Err(_)))
            );
            verdict.is_none_or(|verdict| {
                verdicts.push((pending.request, verdict));
                false
            })
        });
        has_changed
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.pending.iter().map(|pending| pending.wait.deadline).min()
    }
}

/// When new roles take effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum When {
    AtCommit,
    Now,
    /// At once, even if too many layouts are active.
    Unconditionally,
}

/// Applies a command to `state`, or refuses it.
fn apply(
    command: IntentCommand,
    state: &mut MetadataState,
    peers: &MetadataPeers,
) -> Result<Sought, RequestError> {
    match command {
        IntentCommand::SetLimits(name, change) => state
            .credentials
            .set_limits(&name, change)
            .map(|revision| Sought::Limits(name, revision)),
        IntentCommand::SetPolicy(json) => state.set_policy(&json).map(Sought::Policy),
        IntentCommand::Register(credential) => {
            Ok(Sought::Credential(state.credentials.add(credential)?))
        }
        IntentCommand::Index(command) => command.apply(&mut state.keyspaces).map(Sought::Index),
        IntentCommand::SetQuota { scope, bytes, store } => state
            .set_quota(scope, bytes, store)
            .map(|(keyspace, stamp)| Sought::Quota(keyspace, stamp)),
        IntentCommand::Revoke(id) => {
            state.credentials.revoke(id)?;
            Ok(Sought::Revocation(id))
        }
        IntentCommand::RecordBackup(began_at) => {
            let revision = register::overwrite(&mut state.last_backup, began_at);
            Ok(Sought::LastBackup(revision))
        }
        IntentCommand::SetRepairRate(rate) => {
            check_rate(rate.bytes_per_s, BYTES_PER_S_MIN, "bytes")?;
            check_rate(rate.objects_per_s, 1, "objects")?;
            let revision = register::overwrite(&mut state.repair_rate, rate);
            Ok(Sought::RepairRate(revision))
        }
        IntentCommand::Set { node, change, staged } => {
            if change.leaving == Some(true) {
                may_leave(node, state)?;
            }
            let roles = BTreeMap::from([(node, changed(node, change, state, peers)?)]);
            assign(Intent::of(roles), if staged { When::AtCommit } else { When::Now }, state)
        }
        IntentCommand::Remove(node) => {
            may_leave(node, state)?;
            // The active layouts may be waiting for this very node.
            remove(&[node], When::Unconditionally, state, peers)
        }
        IntentCommand::Commit if state.staged().is_empty() => {
            Err(refused("nothing is staged; see `shoal cluster plan`"))
        }
        IntentCommand::Commit => assign(Intent::of(state.staged().clone()), When::Now, state),
        IntentCommand::SetArea(area) => assign(state.area_change(area)?, When::Now, state),
        IntentCommand::NameRegion(region) => {
            assign(state.region_naming(&region)?, When::Now, state)
        }
        IntentCommand::RemoveRegion(region) => {
            assign(state.region_removal(&region)?, When::Now, state)
        }
        IntentCommand::GiveUpRegion(region) => give_up_region(&region, state),
        IntentCommand::AcceptLoss(stores) if stores.is_empty() => {
            Err(refused("there is no loss to accept"))
        }
        IntentCommand::AcceptLoss(stores) => {
            state.losses.accepted.extend(&stores);
            Ok(Sought::Accepted(stores))
        }
        IntentCommand::GiveUp { nodes } => {
            let gone: Vec<Actor> =
                nodes.iter().filter_map(|node| state.incarnation(*node)).collect();
            if gone.is_empty() {
                return remove(&nodes, When::Now, state, peers);
            }
            remove(&nodes, When::Unconditionally, state, peers)?;
            for store in &gone {
                state.given_up.insert(*store);
            }
            Ok(Sought::GivenUp(gone))
        }
    }
}

fn give_up_region(region: &str, state: &mut MetadataState) -> Result<Sought, RequestError> {
    let change = state.region_removal(region)?;
    let gone: Vec<Actor> =
        change.nodes.keys().filter_map(|node| state.incarnation(*node)).collect();
    assign(change.clone(), When::Unconditionally, state)?;
    for (node, role) in change.nodes {
        state.stability.release(node, role.revision);
    }
    for store in &gone {
        state.given_up.insert(*store);
    }
    Ok(Sought::GivenUp(gone))
}

/// Publishes a layout without these nodes, and releases them from tombstone GC.
fn remove(
    nodes: &[NodeId],
    when: When,
    state: &mut MetadataState,
    peers: &MetadataPeers,
) -> Result<Sought, RequestError> {
    let mut roles = BTreeMap::new();
    for &node in nodes {
        roles.insert(
            node,
            changed(
                node,
                RoleChange { leaving: Some(true), ..RoleChange::default() },
                state,
                peers,
            )?,
        );
    }
    let sought = assign(Intent::of(roles.clone()), when, state)?;
    for (node, role) in roles {
        state.stability.release(node, role.revision);
    }
    Ok(sought)
}

/// Stages roles, or publishes roles and areas.
fn assign(change: Intent, when: When, state: &mut MetadataState) -> Result<Sought, RequestError> {
    let staged = when == When::AtCommit;
    let meant = state.target().map(|target| target.intent().join(&change));
    if !staged && meant.is_none_or(|meant| meant.holders().is_empty()) {
        return Err(refused("no node would be left to hold data; add a node first"));
    }
    if when == When::Now {
        state.check_areas_keep_members(&change)?;
    }
    let revisions = change.nodes.iter().map(|(&node, role)| (node, role.revision)).collect();
    let sought = Sought::Roles { revisions, areas: change.areas.clone(), staged };
    if sought.is_in(state) {
        // The state already has these roles, but a majority must still confirm them.
    } else if staged {
        for (node, role) in change.nodes {
            _ = state.stage(node, role);
        }
    } else if when == When::Unconditionally || state.may_publish() {
        state.publish(&change, |_| false);
    } else {
        return Err(refused(
            "too many layout changes are in progress; wait until one has finished",
        ));
    }
    Ok(sought)
}

/// Computes the new role of a node.
fn changed(
    node: NodeId,
    change: RoleChange,
    state: &MetadataState,
    peers: &MetadataPeers,
) -> Result<NodeRole, RequestError> {
    let RoleChange { zone, weight, leaving } = change;
    if zone.as_ref().is_some_and(|zone| zone.len() > ZONE_BYTES_MAX) {
        return Err(RequestError::BadRequest {
            reason: format!("a zone name may have at most {ZONE_BYTES_MAX} bytes"),
        });
    }

    let target = state.target().ok_or_else(|| refused("there is no layout"))?;
    let published = target.intent().nodes.get(&node);
    let staged = state.staged().get(&node);
    let known = staged.or(published);
    let present =
        peers.by_id.get(&node).map(|peer| &peer.role).filter(|_| state.incarnation(node).is_some());
    let Some(role) = known.or(present) else {
        return Err(refused("the node is unknown; see `shoal members`"));
    };
    if published.is_none() && leaving == Some(true) {
        return Err(refused("the node is not a member; see `shoal cluster status`"));
    }

    let state_of = |leaving| if leaving { NodeState::Leaving } else { NodeState::Active };
    let mut changed = NodeRole {
        zone: zone.unwrap_or_else(|| role.zone.clone()),
        weight: weight.unwrap_or(role.weight),
        state: leaving.map_or(role.state, state_of),
        revision: role.revision,
        region: role.region.clone(),
    };
    if known.is_some_and(|known| known.means(&changed)) {
        return Ok(changed);
    }

    let last = published.map(|role| role.revision).max(staged.map(|role| role.revision));
    changed.revision = last.map_or(0, |last| last.saturating_add(1));

    let stays = |other: &NodeId| *other != node;
    if (changed.state == NodeState::Leaving || changed.weight == 0)
        && !target.members().iter().any(stays)
    {
        return Err(refused("the node is the last member that holds data; add another node first"));
    }
    Ok(changed)
}

/// Refuses a decommission while another node is catching up.
fn may_leave(node: NodeId, state: &MetadataState) -> Result<(), RequestError> {
    let is_waited_for = |other: &NodeId| *other != node && !state.is_given_up(*other);
    match state.replaced().keys().find(|other| is_waited_for(other)) {
        Some(other) => Err(refused(&format!(
            "node {other} is still catching up; try again when it has finished"
        ))),
        None => Ok(()),
    }
}

fn check_rate(rate: Option<u64>, min: u64, unit: &str) -> Result<(), RequestError> {
    if rate.is_none_or(|rate| (min..=RATE_MAX).contains(&rate)) {
        return Ok(());
    }
    Err(RequestError::BadRequest {
        reason: format!("the rate must be from {min} to {RATE_MAX} {unit} per second"),
    })
}

fn refused(reason: &str) -> RequestError {
    RequestError::LayoutRefused { reason: reason.into() }
}

/// A lower rate would stop repair, and most likely lacks its unit.
const BYTES_PER_S_MIN: u64 = 1 << 10;
/// The same bound as for the settings.
const RATE_MAX: u64 = 1 << 40;
