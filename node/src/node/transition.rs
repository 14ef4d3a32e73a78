//! Takes this node from one layout to the next, and lets it catch up after a loss.
//!
//! Shape: `advance_transition` runs when views or connections have changed, and when the last pull that a
//! step needs is done. It takes every step that the durable system state allows:
//!
//! - attest that this store knows the active layouts (it is *fenced*);
//! - choose the partitions to pull, and the nodes to pull them from;
//! - attest that this store has pulled enough (it is *synced*);
//! - ask for a layout that names this store, once it has caught up;
//! - retire an older layout when nothing depends on it any more.
//!
//! There are two reasons to pull a partition. It is *incoming* if it moves here from an older layout: then it
//! is pulled from P fenced holders of that layout. It is *recovered* if an active layout names an earlier
//! store of this node: then it is pulled from P other holders that have met this store.
//! Source: docs/design/layouts.md#from-one-layout-to-the-next; the numbers are in `ring::transition`.
//! Invariants: pulls for one target do not count for another; a node attests only what is durable.

mod pulls;

use std::collections::BTreeSet;

use shoal_gossip::Input as GossipInput;
use shoal_protocol::id::{Class, LayoutId, NodeId, PARTITIONS_COUNT, Partition};
use shoal_protocol::layout::{Layout, NodeState, StoreMark};
use shoal_protocol::member::Liveness;
use shoal_protocol::time::Now;

use self::pulls::{Against, Pull, Pulls, Purpose, Source};
use super::{Effect, Node};
use crate::repair::RepairInput;
use crate::ring::{Evidence, Ring, Rings, TransitionStep};
use crate::rules::Rule;
use crate::system::{Fenced, Synced, SystemInput};

/// The progress of this node's pulls.
#[derive(Debug, Default)]
pub(super) struct Transition {
    /// The store that pulls, and the target layout.
    goal: Option<(StoreMark, LayoutId)>,
    pulls: Pulls,
    /// Whether `advance_transition` must run after the current input.
    pub(super) is_due: bool,
    /// The number of peers that this store had met at the last check.
    met_count: usize,
    /// Layouts that do not name this store, although it has all the data that they assign to this node.
    caught_up: BTreeSet<LayoutId>,
    /// Whether acknowledged writes may be lost for good. With W = 1 no other holder needs to have them. With
    /// a greater W this happens if too many holders lose their stores at the same time.
    pub(super) is_lossy: bool,
}

impl Transition {
    /// Returns the number of pending pulls, and the number of all pulls for the present target.
    pub(super) fn counts(&self) -> (u64, u64) {
        self.pulls.counts()
    }

    /// Returns whether this store has all data that a layout assigns to this node, although the layout does
    /// not name it.
    pub(super) fn has_caught_up(&self, layout: LayoutId) -> bool {
        self.caught_up.contains(&layout)
    }
}

impl Node {
    /// Takes every step that the durable system state and the completed pulls allow.
    pub(super) fn advance_transition(&mut self, now: Now, out: &mut Vec<Effect>) {
        let Some(rings) = self.cluster.rings.clone() else { return };
        let Some(store) = self.cluster.system.store_generation().map(|store| store.mark()) else { return };
        if self.cells.is_renewing() {
            return;
        }
        self.aim(now, (store, rings.target().layout().id()), out);
        self.know_stores(now, &rings, out);
        self.attest_fences(now, &rings, store, out);
        let mut wanted = BTreeSet::new();
        self.transition.pulls.begin(now.instant);
        self.recover(&rings, store, &mut wanted);
        let is_behind =
            rings.target().layout().lists(self.config.node) && !rings.target().layout().names(self.config.node, store);
        if wanted.is_empty() && is_behind && self.is_synced() {
            self.notify_system(now, SystemInput::CaughtUp, out);
        }
        for from in rings.older() {
            self.take_in(now, (TransitionStep { from, to: rings.target() }, &mut wanted), out);
        }
        self.want(now, wanted, out);
        self.retire_layouts(now, &rings, out);
        self.forget_former(now, &rings, out);
    }

    /// Restarts the pulls if the target has changed, because more may have been written in between.
    fn aim(&mut self, now: Now, goal: (StoreMark, LayoutId), out: &mut Vec<Effect>) {
        if self.transition.goal == Some(goal) {
            return;
        }
        let before = std::mem::take(&mut self.transition);
        self.transition.goal = Some(goal);
        self.transition.is_lossy = before.is_lossy;
        if before.goal.is_some_and(|(store, _)| store == goal.0) {
            self.transition.pulls = before.pulls.toward_another();
            self.transition.caught_up = before.caught_up;
        }
        // Repair keeps completed pulls as done. Withdrawing all of them makes it repeat those that are wanted
        // again.
        self.repair(now, RepairInput::Wanted { pulls: BTreeSet::new() }, out);
    }

    /// Requests another check if this store has met a further peer. That changes no state, so nothing else
    /// requests one.
    pub(super) fn met(&mut self) {
        let met_count = self.cluster.system.met_count();
        self.transition.is_due |= std::mem::replace(&mut self.transition.met_count, met_count) != met_count;
    }

    /// Notes the newest store of each member, and restarts the pulls from stores that were replaced.
    fn know_stores(&mut self, now: Now, rings: &Rings, out: &mut Vec<Effect>) {
        let members = rings.iter().flat_map(|ring| ring.layout().members());
        let stores =
            members.filter_map(|node| Some((*node, self.cluster.system.state().incarnation(*node)?))).collect();
        if self.transition.pulls.know(stores) {
            self.repair(now, RepairInput::Wanted { pulls: BTreeSet::new() }, out);
        }
    }

    /// Notes a completed pull: everything that was synced at the source when the pull began is durable here.
    pub(super) fn pulled(&mut self, source: Source) {
        self.transition.is_due |= self.transition.pulls.done(source);
    }

    /// Notes that a source could not deliver a partition.
    pub(super) fn not_pulled(&mut self, now: Now, source: Source) {
        self.transition.is_due |= self.transition.pulls.failed(now.instant, source);
    }

    /// Attests that this store knows all active layouts, if there are several. A store that replaced another
    /// one must first meet enough other holders, to learn what the earlier store may have promised.
    fn attest_fences(&mut self, now: Now, rings: &Rings, mark: StoreMark, out: &mut Vec<Effect>) {
        let (me, store) = (self.config.node, mark.incarnation);
        let fenced = self.cluster.system.state().fenced();
        let layouts: Vec<LayoutId> =
            rings.ids().filter(|&layout| !fenced.contains(&Fenced { store, layout })).collect();
        if rings.older().is_empty() || layouts.is_empty() || !rings.lists(me) {
            return;
        }
        let has_met = |ring: &Ring| {
            let layout = ring.layout();
            let is_known = !layout.lists(me) || layout.names(me, mark);
            let has_rejoined = self.cluster.system.state().has_rejoined(store);
            is_known || has_rejoined && self.held(ring).all(|partition| self.has_met_enough(ring, partition))
        };
        if rings.iter().all(has_met) {
            self.notify_system(now, SystemInput::Fenced { layouts }, out);
        }
    }

    /// Chooses the pulls that replace what an earlier store of this node held. Notes the layouts for which
    /// they are complete.
    fn recover(&mut self, rings: &Rings, store: StoreMark, wanted: &mut BTreeSet<Source>) {
        let me = self.config.node;
        // Before it has rejoined, this store may not know all keyspaces.
        if !self.cluster.system.state().has_rejoined(store.incarnation) {
            return;
        }
        for ring in rings.iter() {
            let layout = ring.layout();
            if !layout.lists(me) || layout.names(me, store) || self.transition.has_caught_up(layout.id()) {
                continue;
            }
            let is_short = self.held(ring).any(|partition| self.is_short_of_holders(partition));
            self.transition.is_lossy |= is_short;
            let pulls = self.lost(ring).collect();
            if self.need((Purpose::Recovery, pulls), wanted) {
                let numbers = |class| ring.numbers(class);
                self.transition.is_lossy |=
                    self.classes().into_iter().map(numbers).any(|n| n.pulls() > n.pulls_of_others());
                self.transition.caught_up.insert(layout.id());
                let is_lossy = self.transition.is_lossy;
                tracing::info!(layout = %layout.id(), is_lossy, "caught up: everything that others hold is here again");
            }
        }
    }

    /// Returns the pulls that restore this node's partitions under a layout.
    fn lost<'a>(&'a self, ring: &'a Ring) -> impl Iterator<Item = Pull> + 'a {
        self.held(ring).map(|partition| {
            let holders = ring.preference(partition).primaries.iter().copied();
            Pull {
                partition,
                needed: ring.numbers(partition.class).pulls_of_others().min(self.others_left(ring, partition)),
                sources: holders
                    .filter(|node| *node != self.config.node && self.cluster.system.has_met(*node))
                    .collect(),
            }
        })
    }

    /// Chooses the pulls of partitions that come in from an older layout. Attests each class for which they
    /// are complete.
    fn take_in(
        &mut self,
        now: Now,
        (step, wanted): (TransitionStep<'_>, &mut BTreeSet<Source>),
        out: &mut Vec<Effect>,
    ) {
        let (me, store) = (self.config.node, self.incarnation());
        let (from, to) = (step.from.layout().id(), step.to.layout().id());
        if !step.to.layout().lists(me) {
            return;
        }
        let stores = self.cluster.system.state().stores_of(step.from.layout());
        for class in self.classes() {
            if self.cluster.system.state().synced().contains(&Synced { store, from, to, class, stores }) {
                continue;
            }
            let pulls = step.incoming(class, me).map(|partition| self.incoming(step, partition)).collect();
            if self.need((Purpose::Incoming, pulls), wanted) {
                self.notify_system(now, SystemInput::Synced { from, to, class, stores }, out);
            }
        }
    }

    /// Returns the pull of a partition that comes in.
    fn incoming(&self, step: TransitionStep<'_>, partition: Partition) -> Pull {
        let me = self.config.node;
        let layout = step.from.layout();
        let holders = &step.from.preference(partition).primaries;
        // If this node was a holder and has lost nothing, one source less is needed.
        let is_own = holders.contains(&me) && self.has_all_of(layout);
        let target = step.to.layout().id();
        let is_fenced = |node| Rule::PullsFromFenced.is_broken() || self.is_fenced(node, target);
        let is_source = |node: &&NodeId| **node != me && is_fenced(**node) && self.knows_this_store(**node);
        Pull {
            partition,
            sources: holders.iter().filter(is_source).copied().collect(),
            needed: (step.from.numbers(partition.class).pulls().saturating_sub(usize::from(is_own)))
                .min(self.others_left(step.from, partition)),
        }
    }

    /// Returns the number of other holders that were not given up as lost.
    pub(super) fn others_left(&self, ring: &Ring, partition: Partition) -> usize {
        let holders = ring.preference(partition).primaries.iter();
        let state = self.cluster.system.state();
        holders.filter(|node| **node != self.config.node && !state.is_given_up(**node)).count()
    }

    /// Returns whether this node has all data that a layout assigns to it.
    fn has_all_of(&self, layout: &Layout) -> bool {
        let named =
            self.cluster.system.store_generation().is_some_and(|store| layout.names(self.config.node, store.mark()));
        named || self.transition.has_caught_up(layout.id())
    }

    /// Returns whether this store may pull from `source`. If it replaced another store, the source must have
    /// met it first.
    fn knows_this_store(&self, source: NodeId) -> bool {
        !self.cluster.replaced.contains_key(&self.config.node) || self.cluster.system.has_met(source)
    }

    /// Adds the missing ones of these pulls to `wanted`. Returns whether none is missing.
    fn need(&mut self, pulls: (Purpose, Vec<Pull>), wanted: &mut BTreeSet<Source>) -> bool {
        let (alive, replaced, suspects) =
            (&self.cluster.peers.alive, &self.cluster.replaced, &self.cluster.peers.suspects);
        let against = |node: NodeId| Against {
            is_away: !alive.contains(&node),
            is_doubtful: (replaced.contains_key(&node), suspects.contains(&node)),
        };
        self.transition.pulls.need(pulls, against, wanted)
    }

    /// Returns whether the newest store of a node knows a layout durably.
    fn is_fenced(&self, node: NodeId, layout: LayoutId) -> bool {
        let state = self.cluster.system.state();
        let fenced = |store| state.fenced().contains(&Fenced { store, layout });
        state.incarnation(node).is_some_and(fenced)
    }

    fn retire_layouts(&mut self, now: Now, rings: &Rings, out: &mut Vec<Effect>) {
        for from in rings.older() {
            let step = TransitionStep { from, to: rings.target() };
            if step.is_over(self.classes(), &self.evidence(step)) {
                let (layout, successor) = (from.layout().id(), rings.target().layout().id());
                tracing::info!(%layout, %successor, "nothing depends on the older layout any more");
                self.notify_system(now, SystemInput::Retire { layout }, out);
            }
        }
    }

    /// Returns what the system state tells of the stores of both layouts' members.
    pub(super) fn evidence(&self, step: TransitionStep<'_>) -> Evidence {
        let state = self.cluster.system.state();
        let (from, to) = (step.from.layout().id(), step.to.layout().id());
        let members = || step.from.layout().members().iter().chain(step.to.layout().members()).copied();
        let stores = state.stores_of(step.from.layout());
        let synced = |class: Class| {
            let has_all = move |node: &NodeId| {
                let synced = |store| state.synced().contains(&Synced { store, from, to, class, stores });
                state.incarnation(*node).is_some_and(synced)
            };
            members().filter(has_all).map(move |node| (node, class))
        };
        Evidence {
            fenced: members().filter(|node| self.is_fenced(*node, to)).collect(),
            synced: self.classes().into_iter().flat_map(synced).collect(),
            gone: members().filter(|node| state.is_given_up(*node)).collect(),
        }
    }

    /// Returns the classes of all keyspaces, also of those that are only proposed.
    fn classes(&self) -> BTreeSet<Class> {
        self.cluster.system.state().classes()
    }

    /// Returns all partitions that this node holds under a layout.
    fn held<'a>(&'a self, ring: &'a Ring) -> impl Iterator<Item = Partition> + 'a {
        let all = self
            .classes()
            .into_iter()
            .flat_map(|class| (0..PARTITIONS_COUNT).map(move |index| Partition { class, index }));
        all.filter(|partition| ring.preference(*partition).is_primary(self.config.node))
    }

    /// Forgets members that have left all layouts and are down.
    pub(super) fn forget_former(&mut self, now: Now, rings: &Rings, out: &mut Vec<Effect>) {
        let intent = rings.target().layout().intent();
        let is_former = |node: &NodeId| {
            let is_leaving = intent.nodes.get(node).is_some_and(|role| role.state == NodeState::Leaving);
            is_leaving && !rings.lists(*node)
        };
        let gone: Vec<NodeId> = self
            .cluster
            .peers
            .gossip
            .members()
            .filter(|(_, liveness)| matches!(liveness, Liveness::Down | Liveness::Left))
            .map(|(member, _)| member.node)
            .filter(is_former)
            .collect();
        for node in gone {
            self.gossip(now, GossipInput::Forget(node), out);
        }
    }

    /// Sets the pending pulls.
    fn want(&mut self, now: Now, mut wanted: BTreeSet<Source>, out: &mut Vec<Effect>) {
        wanted.retain(|(partition, _)| !self.former.is_dropping(*partition));
        if self.transition.pulls.want(&wanted) {
            self.repair(now, RepairInput::Wanted { pulls: wanted }, out);
        }
    }
}
