//! The check: takes every step of rebalancing that the durable cluster metadata and the completed
//! pulls allow.
//!
//! Invariant: pulls that no longer count are withdrawn from repair before new ones are chosen.

use std::collections::BTreeSet;

use shoal_protocol::id::{LayoutId, NodeId, ReplicationClass};
use shoal_protocol::layout::{Layout, NodeState, StoreMark};
use shoal_protocol::member::Liveness;
use shoal_protocol::time::Instant;

use super::pulls::{PartitionPull, PullPurpose, PullSource};
use super::{Effect, Rebalancing, RebalancingView};
use crate::cluster::metadata::{Fenced, MetadataInput, MetadataState, Synced};
use crate::cluster::ring::{Evidence, RebalancingStep, Ring, Rings};
use crate::rules::Rule;

impl Rebalancing {
    /// Takes every step that is possible now.
    pub(super) fn check(
        &mut self,
        now: Instant,
        view: &RebalancingView<'_>,
        out: &mut Vec<Effect>,
    ) {
        let Some(rings) = view.rings else { return };
        self.follow_lost_votes(view, rings);

        // Only the newest store of a node may take steps, and not while it is being replaced.
        let Some(store) = view.metadata.store_generation().map(|store| store.mark()) else {
            return;
        };
        if view.is_renewing {
            return;
        }

        // Pulls that were begun for another target, or from a store that was lost since, must start
        // again. The check continues when repair has dropped them.
        if self.set_goal(store, rings.target().layout().id()) || self.follow_stores(view, rings) {
            return out.push(Effect::WithdrawPulls);
        }

        attest_fences(view, rings, store, out);

        // If this node has lost its data, choose the pulls that recover it. When none is left, ask
        // for a layout that names the new store.
        let mut wanted = BTreeSet::new();
        self.pulls.begin(now);
        self.recover(view, rings, store, &mut wanted);
        let is_behind = rings.target().layout().lists(view.me)
            && !rings.target().layout().names(view.me, store);
        if wanted.is_empty() && is_behind && self.has_pulled_all(view) {
            let may_vote = !self.lost_votes.nodes.contains(&view.me);
            out.push(Effect::Attest(MetadataInput::CaughtUp {
                is_partial: view.stays_partial(rings),
                may_vote,
            }));
        }

        // Choose the pulls of the partitions that move here.
        for from in rings.older() {
            self.pull_incoming(
                view,
                RebalancingStep { from, to: rings.target() },
                &mut wanted,
                out,
            );
        }
        self.want(wanted, out);

        // While votes are lost, the older layouts are what shows the loss, so they must stay.
        if self.lost_votes.nodes.is_empty() {
            retire_layouts(view, rings, out);
        }
        forget_former_members(view, rings, out);
    }

    fn follow_lost_votes(&mut self, view: &RebalancingView<'_>, rings: &Rings) {
        let before = std::mem::replace(&mut self.lost_votes, view.lost_votes(rings));
        if before.nodes.contains(&view.me) && before != self.lost_votes {
            // A store may have returned with the votes.
            self.caught_up.clear();
        }
        if before.nodes.is_empty() && !self.lost_votes.nodes.is_empty() {
            tracing::error!(
                "consistent keys are unavailable, because most of their replicas have lost data; see `shoal status`"
            );
        }
    }

    /// Restarts the pulls if the target or this store has changed, because more may have been
    /// written in between. Returns whether they were restarted.
    fn set_goal(&mut self, store: StoreMark, target: LayoutId) -> bool {
        let goal = Some((store, target));
        if self.goal == goal {
            return false;
        }
        let before = std::mem::take(self);
        *self = Self {
            goal,
            lost_votes: before.lost_votes,
            dropped: before.dropped,
            ..Self::default()
        };

        // If only the target has changed, what this store has recovered still counts.
        if before.goal.is_some_and(|(earlier, _)| earlier == store) {
            self.pulls = before.pulls.for_new_target();
            self.caught_up = before.caught_up;
        }
        true
    }

    /// Notes the newest store of each member, and restarts the pulls from stores that were
    /// replaced. Returns whether there are such stores.
    fn follow_stores(&mut self, view: &RebalancingView<'_>, rings: &Rings) -> bool {
        let members = rings.iter().flat_map(|ring| ring.layout().members());
        let stores = members
            .filter_map(|node| Some((*node, view.metadata.state().incarnation(*node)?)))
            .collect();
        self.pulls.set_stores(stores)
    }

    /// Chooses the pulls that replace what an earlier store of this node held. Notes the layouts
    /// for which they are complete.
    fn recover(
        &mut self,
        view: &RebalancingView<'_>,
        rings: &Rings,
        store: StoreMark,
        wanted: &mut BTreeSet<PullSource>,
    ) {
        let me = view.me;
        // Before it has rejoined, this store may not know all keyspaces.
        if !view.metadata.state().has_rejoined(store.incarnation) {
            return;
        }

        for ring in rings.iter() {
            let layout = ring.layout();
            if !layout.lists(me) || layout.names(me, store) || self.has_caught_up(layout.id()) {
                continue;
            }
            let mut pulls = Vec::new();
            for (partition, own) in view.held(ring) {
                let is_short = ring.is_short(partition, own, |node| view.is_complete(node));
                let refills = self.pulls.needs_refill(PullPurpose::Recovery, partition, is_short);
                for (set, needed) in ring.recovery_sources(partition, me, refills) {
                    pulls.push(
                        view.pull(partition, set, needed, |node| view.metadata.has_met(node)),
                    );
                }
            }
            if self.pulls.need(PullPurpose::Recovery, pulls, |node| view.drawbacks(node), wanted) {
                self.caught_up.insert(layout.id());
                tracing::info!(layout = %layout.id(), "caught up with the other replicas");
            }
        }
    }

    /// Chooses the pulls of partitions that come in from an older layout. Attests each replication
    /// class for which they are complete.
    fn pull_incoming(
        &mut self,
        view: &RebalancingView<'_>,
        step: RebalancingStep<'_>,
        wanted: &mut BTreeSet<PullSource>,
        out: &mut Vec<Effect>,
    ) {
        let RebalancingView { me, incarnation: store, .. } = *view;
        let from = step.from.layout().id();
        let to = step.to.layout().id();
        if !step.to.layout().lists(me) {
            return;
        }
        let stores = view.metadata.state().stores_of(step.from.layout());
        for class in view.classes() {
            if view.metadata.state().synced().contains(&Synced { store, from, to, class, stores }) {
                continue;
            }
            let pulls = self.incoming(view, step, class);
            if self.pulls.need(PullPurpose::Incoming, pulls, |node| view.drawbacks(node), wanted) {
                out.push(Effect::Attest(MetadataInput::Synced { from, to, class, stores }));
            }
        }
    }

    /// Returns the pulls of the partitions of a replication class that come in.
    fn incoming(
        &mut self,
        view: &RebalancingView<'_>,
        step: RebalancingStep<'_>,
        class: ReplicationClass,
    ) -> Vec<PartitionPull> {
        let target = step.to.layout().id();
        let is_fenced = |node| {
            Rule::PullsFromFenced.is_broken() || is_fenced(view.metadata.state(), node, target)
        };
        let is_source = |node: NodeId| is_fenced(node) && view.knows_this_store(node);
        let has_all = self.has_all_of(view, step.from.layout());
        // Tests that break the refill of a recovering node also switch this one off, because it
        // would hide most of the failures that they look for.
        let may_refill =
            !Rule::RefillsFromAfar.is_broken() && !Rule::RefillsFromAllRegions.is_broken();

        let mut pulls = Vec::new();
        for (partition, mut sets) in step.incoming(class, view.me) {
            let is_short = sets
                .iter()
                .any(|set| step.from.is_short(partition, *set, |node| view.is_complete(node)));
            if may_refill && self.pulls.needs_refill(PullPurpose::Incoming, partition, is_short) {
                sets = step.from.sets(partition).collect();
            }
            for set in sets {
                // If this node was a holder and has lost nothing, one source less is needed.
                let is_own = has_all && set.primaries.contains(&view.me);
                pulls.push(view.pull(
                    partition,
                    set,
                    set.numbers.pulls().saturating_sub(usize::from(is_own)),
                    is_source,
                ));
            }
        }
        pulls
    }

    /// Returns whether this node has all data that a layout assigns to it.
    fn has_all_of(&self, view: &RebalancingView<'_>, layout: &Layout) -> bool {
        let named = view
            .metadata
            .store_generation()
            .is_some_and(|store| layout.names(view.me, store.mark()));
        named || self.has_caught_up(layout.id())
    }

    /// Sets the pending pulls, except those of partitions that are being dropped. If they have
    /// changed, it passes them on to anti-entropy, which does the pulling.
    fn want(&mut self, mut wanted: BTreeSet<PullSource>, out: &mut Vec<Effect>) {
        wanted.retain(|(partition, _)| !self.dropped.is_dropping(*partition));
        if self.pulls.want(&wanted) {
            out.push(Effect::Pull(wanted));
        }
    }
}

/// Attests that this store knows all active layouts, if there are several. A store that replaced
/// another one must first meet enough other holders, to learn what the earlier store may have
/// promised.
fn attest_fences(
    view: &RebalancingView<'_>,
    rings: &Rings,
    mark: StoreMark,
    out: &mut Vec<Effect>,
) {
    let me = view.me;
    let store = mark.incarnation;
    let fenced = view.metadata.state().fenced();
    let layouts: Vec<LayoutId> =
        rings.ids().filter(|&layout| !fenced.contains(&Fenced { store, layout })).collect();
    if rings.older().is_empty() || layouts.is_empty() || !rings.lists(me) {
        return;
    }

    let has_met = |ring: &Ring| {
        let layout = ring.layout();
        let is_known = !layout.lists(me) || layout.names(me, mark);
        let has_rejoined = view.metadata.state().has_rejoined(store);
        is_known || has_rejoined && view.held(ring).all(|(_, set)| view.has_met_enough(set))
    };
    if rings.iter().all(has_met) {
        out.push(Effect::Attest(MetadataInput::Fenced { layouts }));
    }
}

fn retire_layouts(view: &RebalancingView<'_>, rings: &Rings, out: &mut Vec<Effect>) {
    for from in rings.older() {
        let step = RebalancingStep { from, to: rings.target() };
        if step.is_over(view.classes(), &evidence(view.metadata.state(), step)) {
            let layout = from.layout().id();
            let successor = rings.target().layout().id();
            tracing::info!(%layout, %successor, "rebalancing finished; retiring the old layout");
            out.push(Effect::Attest(MetadataInput::Retire { layout }));
        }
    }
}

/// Forgets members that have left all layouts and are down.
fn forget_former_members(view: &RebalancingView<'_>, rings: &Rings, out: &mut Vec<Effect>) {
    let intent = rings.target().layout().intent();
    let is_former = |node: &NodeId| {
        let is_leaving =
            intent.nodes.get(node).is_some_and(|role| role.state == NodeState::Leaving);
        is_leaving && !rings.lists(*node)
    };
    let gone = view
        .gossip
        .members()
        .filter(|(_, liveness)| matches!(liveness, Liveness::Down | Liveness::Left));
    out.extend(gone.map(|(member, _)| member.node).filter(is_former).map(Effect::Forget));
}

/// Returns what the cluster metadata tells of the stores of both layouts' members.
pub(crate) fn evidence(state: &MetadataState, step: RebalancingStep<'_>) -> Evidence {
    let from = step.from.layout().id();
    let to = step.to.layout().id();
    let members = || step.from.layout().members().iter().chain(step.to.layout().members()).copied();
    let stores = state.stores_of(step.from.layout());
    let synced = |class: ReplicationClass| {
        let has_all = move |node: &NodeId| {
            let synced =
                |store| state.synced().contains(&Synced { store, from, to, class, stores });
            state.incarnation(*node).is_some_and(synced)
        };
        members().filter(has_all).map(move |node| (node, class))
    };
    Evidence {
        fenced: members().filter(|node| is_fenced(state, *node, to)).collect(),
        synced: state.classes().into_iter().flat_map(synced).collect(),
        gone: members().filter(|node| state.is_given_up(*node)).collect(),
    }
}

/// Returns whether the newest store of a node knows a layout durably.
fn is_fenced(state: &MetadataState, node: NodeId, layout: LayoutId) -> bool {
    let fenced = |store| state.fenced().contains(&Fenced { store, layout });
    state.incarnation(node).is_some_and(fenced)
}
