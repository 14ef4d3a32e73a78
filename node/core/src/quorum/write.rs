//! Quorum write of one object: one replica validates the write, all replicas apply it, and W acks
//! complete it.
//!
//! Shape: the first replica checks the delta against its object and applies it. This is the node's
//! own replica if it has one. Then all other replicas apply the same bytes. An operation without a
//! session must be bound first; see `binding`.
//! A sloppy write asks a fallback to hold it for each primary that is missing for the quorum.
//! Replicas in other regions get the write through `relays`.
//! After its response the write waits, without its bytes, until all replicas have responded. A
//! primary that did not acknowledge the write gets it later from one that did.
//! Source: docs/design/requests.md#writes. Invariant: once a replica may have accepted the write,
//! the response is success or `unknown`, never a refusal.

pub(crate) mod acks;
mod binding;
pub(crate) mod hint_authors;
pub(crate) mod payload;
mod relays;
mod restricted;
mod settling;
pub(crate) mod sloppy_quorum;
mod validating;
pub(crate) mod validators;

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::causality::{Context, EncodedContext};
use shoal_protocol::client::{
    self, ClientResponse, KeyspaceInfo, QuorumMode, Written, check_contexts,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Actor, NodeId, Partition};
use shoal_protocol::object::Object;
use shoal_protocol::peer::{Applied, ApplyCause, PeerResponse, RelayedAck};
use shoal_protocol::sorted::SortedSet;
use shoal_protocol::time::{Hlc, Instant};
use shoal_storage::invariants::{Violation, ensure};

use self::acks::WriteAcks;
use self::hint_authors::HintAuthor;
use self::payload::{Payload, WriteRole};
use self::relays::Relays;
use self::restricted::PendingTrial;
use self::sloppy_quorum::Fallbacks;
use self::validators::Validators;
use super::tally::{QuorumVerdict, Tally};
use super::{ClusterView, OpContext, Scope, Step, validate};
use crate::rules::Rule;

#[derive(Debug)]
pub(crate) struct Write {
    place: Place,
    pub(crate) partition: Partition,
    w: Option<u8>,
    mode: QuorumMode,
    scope: Scope,
    payload: Payload,
    /// The delta's context and hlc, known once it is bound.
    bound: Option<(Context, Hlc)>,
    weak: bool,
    /// Whether the write is weak or sloppy, or its keyspace asks for one ack.
    pub(crate) is_relaxed: bool,
    /// Set if this coordinator has bound the operation.
    author: Option<Box<HintAuthor>>,
    /// Whether the response contains the delta.
    returns_delta: bool,
    /// Unless this is `Write`, even the first replica applies the delta without a check.
    cause: ApplyCause,
    /// Set until a restricted write has passed its trial.
    trial: Option<Box<PendingTrial>>,
    /// The replicas that can validate the write.
    validators: Validators,
    /// Replicas that were asked to bind the operation and have not responded. They have applied
    /// nothing.
    binders: SortedSet<NodeId>,
    /// The owners that this node asks itself.
    primaries: Vec<NodeId>,
    relays: Relays,
    /// The acks to pass on, if this node is the relay and still has the view of the sender.
    relayed_acks: Option<Vec<RelayedAck>>,
    /// Primaries that get the delta once it is validated.
    others: SortedSet<NodeId>,
    fallbacks: Fallbacks,
    /// When fallbacks may be asked to stand in for primaries that have not responded.
    hedge_at: Option<Instant>,
    /// Replicas and fallbacks that were asked and have not given their last response.
    waiting: SortedSet<NodeId>,
    /// Replicas that refused because of a differing view. They are asked again.
    behind: SortedSet<NodeId>,
    pub(crate) tally: Tally,
    acks: WriteAcks,
    /// Whether some replica has accepted the write, or may have.
    may_be_stored: bool,
    /// Whether a replica refused because its disk is nearly full.
    is_full: bool,
    /// Whether a replica has refused the delta for its content, for lack of space, or for the load
    /// of its sender.
    is_unfit: bool,
    stage: WriteStage,
    /// Set with the response, if that must wait for a blocking read repair of this key.
    pub(crate) read_after: Option<(Box<Place>, Scope)>,
}

/// How far a write has come. It never goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WriteStage {
    /// The client waits for the response.
    Running,
    /// The client has its response, and more acks may come.
    Responded,
    /// No more acks are expected, and the primaries that missed the write were noted.
    Settled,
}

impl Write {
    /// Creates a write from a delta that the session of the client's connection has bound.
    pub(crate) fn bound(
        cluster: ClusterView<'_>,
        session: Actor,
        write: client::Write,
    ) -> Result<Self, RequestError> {
        let info = validate::keyspace(cluster, write.place.keyspace)?;
        check_contexts(&write.contexts)?;
        let delta = validate::delta(cluster, session, &write)?;
        info.spec.check_delta(&delta)?;
        let has_value = delta.has_value();
        validate::time_known(cluster, info, || has_value.then(|| !delta.expiring().is_empty()))?;
        let wanted = validate::Wanted {
            w: write.w,
            quorum: write.quorum,
            scope: Scope::of(info, write.level),
        };
        let must_win = (info.spec.conflict().is_lww() && has_value).then_some(write.must_win);
        let payload = Payload::Bound {
            delta: write.delta,
            visitor: write.can_fall_back.then_some(session),
            must_win,
            has_read: write.has_read,
        };
        let mut op = Self::new(cluster, info, write.place, wanted, payload)?;
        if write.is_restore {
            op.cause = ApplyCause::Restore;
        }
        op.bound = Some((delta.context().clone(), delta.hlc_max()));
        Ok(op)
    }

    /// Creates the repetition of a numbered write. It brings the `object` that a read has found to
    /// the write's quorum. The response names only `dots`, those of the write itself.
    pub(crate) fn repeated(
        cluster: ClusterView<'_>,
        operate: &client::Operate,
        object: &Object,
        dots: Context,
    ) -> Result<Self, RequestError> {
        let info = validate::keyspace(cluster, operate.place.keyspace)?;
        let scope = Scope::of(info, operate.level);
        let wanted = validate::Wanted { w: operate.w, quorum: operate.quorum, scope };
        let payload = Payload::Bound {
            delta: object.encode(),
            visitor: None,
            must_win: None,
            has_read: true,
        };
        let mut op = Self::new(cluster, info, operate.place.clone(), wanted, payload)?;

        // Replicas have accepted all of the object before, so none validates it again.
        op.cause = ApplyCause::Handoff;
        op.bound = Some((dots, object.hlc_max()));
        Ok(op)
    }

    fn new(
        cluster: ClusterView<'_>,
        info: &KeyspaceInfo,
        place: Place,
        wanted: validate::Wanted,
        payload: Payload,
    ) -> Result<Self, RequestError> {
        validate::merges(info)?;
        let partition = validate::place(info, &place)?;
        let scope = wanted.scope;
        let (tally, weak) = scope.quorum(cluster, partition, wanted.w, |numbers| numbers.w)?;

        let primaries = scope.own_owners(cluster, partition);
        let mut relays = Relays::default();
        if scope != Scope::Relay {
            relays.add_owners(cluster, partition, |node| primaries.contains(&node));
        }
        let validators = Validators::of(cluster, &primaries);
        let mode = wanted.quorum.unwrap_or(info.spec.quorum());
        let fallbacks = Fallbacks::of(cluster, mode, partition);

        // Refuse at once if the reachable nodes cannot make a quorum. A relay has its own
        // fallbacks, and stores what it can.
        let is_reachable = |node: &NodeId| {
            cluster.alive.contains(node)
                || (mode == QuorumMode::Sloppy && relays.reaches(cluster, *node))
        };
        let (replied, needed) = tally.reach(is_reachable);
        if replied < needed && scope != Scope::Relay {
            let (far_replied, far_needed) =
                tally.reach(|node| is_reachable(node) || primaries.contains(node));
            if far_replied < far_needed || fallbacks.left() < usize::from(needed - replied) {
                return Err(cluster.unavailable(partition, &tally, is_reachable));
            }
        }

        Ok(Self {
            tally,
            others: primaries.iter().copied().collect(),
            primaries,
            relays,
            relayed_acks: None,
            fallbacks,
            hedge_at: None,
            place,
            partition,
            w: wanted.w,
            mode,
            scope,
            payload,
            bound: None,
            weak,
            is_relaxed: weak
                || mode == QuorumMode::Sloppy
                || wanted.w.unwrap_or(info.spec.class.w) == 1,
            author: None,
            returns_delta: false,
            cause: ApplyCause::Write,
            trial: None,
            validators,
            binders: SortedSet::new(),
            waiting: SortedSet::new(),
            behind: SortedSet::new(),
            acks: WriteAcks::default(),
            may_be_stored: false,
            is_full: false,
            is_unfit: false,
            stage: WriteStage::Running,
            read_after: None,
        })
    }

    /// Adds the quorums of newly active layouts, and sends the delta to their holders.
    pub(crate) fn view_changed(&mut self, cx: &mut OpContext<'_>) {
        if self.has_responded() {
            return;
        }

        // The sender of a relay would count acks from behind a fence under its older view.
        self.relayed_acks = None;
        if let Ok((tally, _)) =
            self.scope.quorum(cx.cluster, self.partition, self.w, |numbers| numbers.w)
        {
            self.tally.add_quorums(tally);
        }

        let is_validated = self.validators.at().is_none() && self.may_be_stored;
        let own = self.scope.own_owners(cx.cluster, self.partition);
        for node in cx.cluster.rings.owners(self.partition) {
            // A node has one role in a write, because a response does not say whether it is for a
            // hint.
            self.fallbacks.exclude(node);
            let is_direct = own.contains(&node) || self.fallbacks.primary_of(node).is_some();
            if !is_direct || self.primaries.contains(&node) || self.relays.lists(node) {
                continue;
            }
            self.primaries.push(node);
            if self.fallbacks.primary_of(node).is_some() {
                self.tally.lose(node);
            } else if !is_validated {
                self.others.insert(node);
            } else if cx.cluster.alive.contains(&node) {
                self.send(cx, node);
            } else {
                self.tally.lose(node);
            }
        }

        if self.scope != Scope::Relay {
            self.relays
                .add_owners(cx.cluster, self.partition, |node| self.primaries.contains(&node));
            self.send_to_relays(cx);
        }
    }

    pub(crate) fn start(&mut self, cx: &mut OpContext<'_>) -> Step {
        self.validators.leave_to_full(
            cx.full_replicas,
            self.primaries.len(),
            cx.cluster.now.instant,
        );
        let step = if self.scope == Scope::Relay {
            self.spread(cx);
            self.decide(cx)
        } else {
            self.send_to_next_validator(cx)
        };
        self.settle(cx, false);
        step
    }

    pub(crate) fn on_response(
        &mut self,
        cx: &mut OpContext<'_>,
        from: NodeId,
        response: PeerResponse,
    ) -> Step {
        if self.awaits_relay(from) {
            return self.on_relay_end(cx, from, Some(response));
        }
        if !matches!(response, PeerResponse::Validated) {
            self.waiting.remove(&from);
        }
        let is_binder = self.binders.remove(&from);
        let is_late = is_binder && (self.has_responded() || !self.is_unbound());

        let step = match (response, is_late) {
            (response, true) => self.bound_late(cx, from, &response),
            (PeerResponse::Bound { delta, .. }, false) => self.bound_by(cx, from, delta),
            (PeerResponse::Validated, false) => {
                self.validated_by(cx, from);
                self.decide(cx)
            }
            (PeerResponse::Applied(applied), false) => {
                self.validated_by(cx, from);
                self.acked(cx, from, applied);
                self.decide(cx)
            }
            (PeerResponse::Minted { delta, applied }, false) => match Object::decode(&delta) {
                Ok(object) => {
                    self.take_delta(&object, delta);
                    self.validated_by(cx, from);
                    self.acked(cx, from, applied);
                    self.decide(cx)
                }
                Err(_) => self.gone(cx, from),
            },
            (PeerResponse::Refused(refusal), false) => self.refused(cx, from, refusal),
            // A response that does not fit a write.
            _ => self.gone(cx, from),
        };

        self.settle(cx, false);
        step
    }

    /// Continues without `node`, which will not respond but may have accepted the write.
    pub(crate) fn lost(&mut self, cx: &mut OpContext<'_>, node: NodeId) -> Step {
        if self.awaits_relay(node) {
            return self.on_relay_end(cx, node, None);
        }
        let step = self.gone(cx, node);
        self.settle(cx, false);
        step
    }

    /// Repeats requests that were refused because of a differing view, and replaces slow replicas.
    pub(crate) fn woken(&mut self, cx: &mut OpContext<'_>) -> Step {
        for node in std::mem::take(&mut self.behind) {
            self.send(cx, node);
        }
        let now = cx.cluster.now.instant;
        let is_open = self.validators.until().is_none_or(|until| until > now);
        let step = if is_open { self.decide(cx) } else { self.pass_by(cx) };
        if let Some(at) = self.validators.until().or(self.hedge_at).filter(|at| *at > now) {
            cx.wake_at(at);
        }
        step
    }

    /// Responds to the client at its deadline, if that has not happened yet, and keeps waiting for
    /// acks.
    pub(crate) fn out_of_time(&mut self, cx: &mut OpContext<'_>) -> Step {
        if self.has_responded() {
            return Step::Pending;
        }
        let verdict = Err(self.outcome_unknown());
        self.stage = self.stage.max(WriteStage::Responded);
        // Ending without any ack would cost the partition an anti-entropy exchange.
        cx.may_linger |= self.tally.responses_count() == 0;
        self.settle(cx, false);
        Step::Respond(verdict)
    }

    /// Ends the write at its deadline. Missing acks are noted for handoff.
    pub(crate) fn expired(&mut self, cx: &mut OpContext<'_>) -> Step {
        let verdict = Err(self.outcome_unknown());
        self.stage = self.stage.max(WriteStage::Responded);
        self.settle(cx, true);
        Step::Respond(verdict)
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        self.payload.bytes_count()
    }

    pub(crate) fn has_responded(&self) -> bool {
        self.stage >= WriteStage::Responded
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.stage == WriteStage::Settled
    }

    /// Returns the error of a write without quorum: `Unknown` if some replica may have stored it.
    fn outcome_unknown(&self) -> RequestError {
        let acked = self.tally.responses_count();
        let needed = self.tally.needed();
        if self.may_apply() || acked > 0 {
            RequestError::Unknown { acked, needed }
        } else if self.is_full {
            RequestError::DiskFull
        } else if self.fallbacks.is_full() {
            RequestError::HintsFull
        } else {
            RequestError::Unavailable { replied: acked, needed, region: None }
        }
    }

    /// Returns whether a replica may have applied the write.
    fn may_apply(&self) -> bool {
        self.may_be_stored || self.waiting.iter().any(|node| !self.binders.contains(node))
    }

    /// Stops waiting for `node`, which may have accepted the write.
    fn gone(&mut self, cx: &mut OpContext<'_>, node: NodeId) -> Step {
        self.waiting.remove(&node);
        self.behind.remove(&node);
        self.may_be_stored |= !self.binders.remove(&node);
        self.lose(node);
        self.validators.close(node);
        if self.validators.at() == Some(node) {
            return match self.payload {
                Payload::Bound { .. } => self.send_to_next_validator(cx),
                Payload::Unbound { .. } if !self.may_be_stored => self.send_to_next_validator(cx),
                Payload::Unbound { .. } | Payload::Sent => {
                    self.respond(Err(self.outcome_unknown()))
                }
            };
        }
        self.decide(cx)
    }

    /// Stops counting on an ack of `node`, be it a primary or a fallback.
    fn lose(&mut self, node: NodeId) {
        if let Some(primary) = self.fallbacks.lose(node) {
            if !self.waiting.contains(&primary) && !self.acks.has(primary) {
                self.tally.lose(primary);
            }
        } else if !self.fallbacks.covers(node) {
            self.tally.lose(node);
        }
    }

    /// Counts an ack, and revokes earlier acks of stores that are now known to be replaced.
    fn acked(&mut self, cx: &OpContext<'_>, from: NodeId, applied: Applied) {
        if let Some(acks) = &mut self.relayed_acks {
            acks.push(RelayedAck {
                node: from,
                kept_for: self.fallbacks.primary_of(from),
                applied: applied.clone(),
            });
        }
        self.tally.count_response(self.fallbacks.note_stored(from).unwrap_or(from));
        self.acks.take(from, applied);
        let void: Vec<NodeId> = self.acks.void(cx.cluster.replaced).collect();
        for node in void {
            let primary = self.fallbacks.lose(node).unwrap_or(node);
            let is_acked = self.acks.counts(primary, cx.cluster.replaced)
                || self.fallbacks.has_hint_for(primary);
            if !is_acked {
                self.tally.revoke(primary);
            }
        }
    }

    fn decide(&mut self, cx: &mut OpContext<'_>) -> Step {
        self.send_to_relays(cx);
        if self.has_responded() || self.validators.at().is_some() {
            return Step::Pending;
        }
        self.send_to_fallbacks(cx);
        match self.tally.verdict() {
            QuorumVerdict::Pending => Step::Pending,
            // No replica has accepted the write yet. The missing responses decide whether it is
            // refused or unknown.
            QuorumVerdict::Impossible if !self.may_be_stored && !self.waiting.is_empty() => {
                Step::Pending
            }
            // Any ack spares the sender of a relay a handoff.
            QuorumVerdict::Impossible if self.scope == Scope::Relay && !self.waiting.is_empty() => {
                Step::Pending
            }
            QuorumVerdict::Impossible => self.respond(Err(self.outcome_unknown())),
            QuorumVerdict::Reached => {
                if let Some(author) = self.author.take() {
                    cx.hint_authors.give_back(&self.place, *author);
                }
                // Only now is the view final under which replicas have taken the write.
                let skips_read = self.weak
                    || (self.scope == Scope::Relay && Rule::RelaysEndWithRepair.is_broken());
                if cx.cluster.indexes_merged_values(&self.place)
                    && !skips_read
                    && self.fallbacks_count() == 0
                {
                    self.read_after = Some((Box::new(self.place.clone()), self.scope));
                }
                let (context, hlc) = self.bound.clone().unwrap_or_default();
                let delta = match &self.payload {
                    Payload::Bound { delta, .. } if self.returns_delta => delta.clone(),
                    Payload::Bound { .. } | Payload::Unbound { .. } | Payload::Sent => Bytes::new(),
                };
                self.respond(Ok(ClientResponse::Written(Written {
                    acks: self.tally.responses_count(),
                    fallbacks: self.fallbacks_count(),
                    context: EncodedContext::seal(cx.cluster.context_keys, &self.place, &context),
                    weak: self.weak,
                    hlc,
                    delta,
                    at_least_once: false,
                })))
            }
        }
    }

    fn respond(&mut self, result: Result<ClientResponse, RequestError>) -> Step {
        self.stage = self.stage.max(WriteStage::Responded);
        self.validators.leave();
        Step::Respond(result)
    }

    fn send(&mut self, cx: &mut OpContext<'_>, node: NodeId) {
        let role = match self.fallbacks.primary_of(node) {
            Some(target) => WriteRole::StoreHint { target },
            // While a slow replica may still bind the operation, a mint here could make it count
            // twice.
            None if self.is_unbound()
                && (node != cx.cluster.me || self.validators.has_passed()) =>
            {
                WriteRole::Bind
            }
            None if self.validators.at().is_some() && self.cause == ApplyCause::Write => {
                WriteRole::Validate
            }
            None => WriteRole::Apply(self.cause),
        };
        if matches!(role, WriteRole::Bind) {
            self.binders.insert(node);
        }
        // `None` if every replica was sent the write already.
        let Some(request) = self.payload.request(&self.place, role) else { return };
        self.waiting.insert(node);
        cx.send_request(node, request);
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        self.tally.check_invariants()?;
        // The view may know of further replaced stores, but the write looks at it only with the
        // next ack.
        let is_valid = |node: NodeId| self.acks.counts(node, &BTreeMap::new());
        let has_ack = |node: &NodeId| is_valid(*node) || self.fallbacks.has_hint_for(*node);
        ensure("W counts only valid acks", self.tally.counted().iter().all(has_ack))
    }
}
