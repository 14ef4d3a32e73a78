//! Creates a write from a client's request: checks the request, and finds the nodes and the quorum.
//!
//! No replica is asked here, so every error of this module means that nothing was stored. Writes
//! without a session are created in `binding`, and those from other regions in `relays`. All of
//! them end in `Write::new`.

use shoal_protocol::address::Place;
use shoal_protocol::causality::{Context, Dot};
use shoal_protocol::client::{self, CopyCheck, KeyspaceInfo, QuorumMode, check_contexts};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Actor, NodeId};
use shoal_protocol::object::Object;
use shoal_protocol::peer::ApplyCause;
use shoal_protocol::sorted::SortedSet;

use super::acks::WriteAcks;
use super::outcome::OutcomeFacts;
use super::payload::{Payload, WriteContent, WriteVersion};
use super::prolonging::DocumentWrite;
use super::relays::Relays;
use super::sloppy_quorum::Fallbacks;
use super::validators::Validators;
use super::{Write, WriteQuorum, WriteReplicas, WriteStage};
use crate::quorum::{ClusterView, Scope, schema, validate};
use crate::rules::Rule;

impl Write {
    /// Creates the plain write. Its delta is already *bound*: the `session` of the client's
    /// connection has given it a version.
    pub(crate) fn bound(
        cluster: ClusterView<'_>,
        session: Actor,
        write: client::Write,
    ) -> Result<Self, RequestError> {
        // Check all that can be checked without the stored object.
        let info = validate::keyspace(cluster, write.place.keyspace)?;
        check_contexts(&write.contexts)?;
        if let Some(check) = &write.copy_check
            && check.minted.len() > CopyCheck::SESSIONS_MAX
        {
            let reason = format!("a copy check lists at most {} sessions", CopyCheck::SESSIONS_MAX);
            return Err(RequestError::BadRequest { reason });
        }
        let mut delta = validate::delta(cluster, session, &write)?;
        info.spec.check_delta(&delta)?;
        if !write.is_restore {
            schema::check(cluster, info, &write.place.collection, |schema| {
                schema.check_delta(&delta)
            })?;
        }
        let has_value = delta.has_value();
        validate::time_known(cluster, info, || has_value.then(|| !delta.expiring().is_empty()))?;

        let wanted = validate::Wanted {
            w: write.w,
            quorum: write.quorum,
            scope: Scope::of(info, write.level),
        };
        // Only under last-write-wins can an older value hide the new one by its date.
        let must_win = (info.spec.conflict().is_lww() && has_value).then_some(write.must_win);
        // A sloppy or weak write goes on if its client could read no replica.
        let is_unread = !write.has_read
            && write.contexts.is_empty()
            && !write.is_restore
            && info.spec.is_relaxed_write(write.w, write.quorum);
        let is_noted = is_unread && delta.note_as_unread();
        let is_traced = write.copy_check.is_some() && !Rule::CheckedWritesLeaveTraces.is_broken();
        let trace = is_traced.then(|| Dot { actor: session, n: delta.context().max(session) });
        let is_changed = delta.set_trace(trace) || is_noted;
        let payload = Payload::Bound {
            delta: if is_changed { delta.encode() } else { write.delta },
            optional_session: write.can_fall_back.then_some(session),
            must_win,
            has_read: write.has_read,
            copy_check: write.copy_check,
        };

        let mut op = Self::new(cluster, info, write.place, wanted, payload)?;
        if write.is_restore {
            op.content.cause = ApplyCause::Restore;
        }
        op.content.version = Some(WriteVersion::of(&delta));
        if let Some(seen_end) = write.document_end {
            op.document_write = DocumentWrite::of_delta(&delta, seen_end).map(Box::new);
        }
        Ok(op)
    }

    /// Creates the retry of a numbered write (`task::numbered_write`) whose first attempt a read
    /// has found in `object`. That attempt may have reached fewer than W replicas, so the whole
    /// object is written again. The response names only `dots`, those of the write itself.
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
            optional_session: None,
            must_win: None,
            has_read: true,
            copy_check: None,
        };
        let mut op = Self::new(cluster, info, operate.place.clone(), wanted, payload)?;

        // Replicas have accepted all of the object before, so none validates it again.
        op.content.cause = ApplyCause::Handoff;
        op.content.version = Some(WriteVersion {
            context: dots,
            hlc: object.hlc_max(),
            is_patch: operate.operation.changes_fields(),
        });
        Ok(op)
    }

    /// Creates a write of `payload` to the replicas of `place`.
    pub(super) fn new(
        cluster: ClusterView<'_>,
        info: &KeyspaceInfo,
        place: Place,
        wanted: validate::Wanted,
        payload: Payload,
    ) -> Result<Self, RequestError> {
        validate::merges(info)?;
        let partition = validate::place(info, &place)?;
        let scope = wanted.scope;
        let (tally, is_weak) = scope.quorum(cluster, partition, wanted.w, |numbers| numbers.w)?;

        // The coordinator asks the primaries of its own region itself. Other regions get one copy
        // each, which is not passed on to a third region.
        let primaries = scope.own_owners(cluster, partition);
        let mut relays = Relays::default();
        if scope != Scope::Relay {
            relays.add_owners(cluster, partition, |node| primaries.contains(&node));
        }
        let validators =
            if payload.copy_check().is_some() && !Rule::CopiesShareValidator.is_broken() {
                Validators::in_common_order(cluster, &primaries)
            } else {
                Validators::of(cluster, &primaries)
            };
        let mode = wanted.quorum.unwrap_or(info.spec.quorum());
        let fallbacks = Fallbacks::of(cluster, mode, partition);

        // Refuse at once if the reachable nodes cannot make a quorum: now the client can still be
        // told that nothing was stored. A relay stores what it can, because its write was accepted
        // elsewhere. In a sloppy write, a relay can also find fallbacks in its region.
        let is_reachable = |node: &NodeId| {
            cluster.alive.contains(node)
                || (mode == QuorumMode::Sloppy && relays.reaches(cluster, *node))
        };
        let (reachable, needed) = tally.reach(is_reachable);
        if reachable < needed && scope != Scope::Relay {
            // This node's fallbacks can stand in only for the primaries of its own region.
            let (best_count, best_needed) =
                tally.reach(|node| is_reachable(node) || primaries.contains(node));
            let other_region_is_short = best_count < best_needed;
            let lacks_fallbacks = fallbacks.unasked_count() < usize::from(needed - reachable);
            if other_region_is_short || lacks_fallbacks {
                return Err(cluster.unavailable(partition, &tally, is_reachable));
            }
        }

        let is_relaxed =
            is_weak || mode == QuorumMode::Sloppy || wanted.w.unwrap_or(info.spec.class.w) == 1;
        Ok(Self {
            place,
            partition,
            content: WriteContent {
                payload,
                cause: ApplyCause::Write,
                version: None,
                returns_delta: false,
                trace: None,
            },
            quorum: WriteQuorum {
                w: wanted.w,
                keyspace_w: info.spec.class.w,
                mode,
                scope,
                is_weak,
            },
            stage: WriteStage::Running,
            validators,
            replicas: WriteReplicas {
                unsent: primaries.iter().copied().collect(),
                primaries,
                waiting: SortedSet::new(),
                to_retry: SortedSet::new(),
                binding: SortedSet::new(),
            },
            acks: WriteAcks::default(),
            tally,
            outcome: OutcomeFacts::default(),
            fallbacks,
            relays,
            trial: None,
            document_write: None,
            prolongs: false,
            page_responds_at: None,
            read_after: None,
            is_relaxed,
        })
    }
}
