//! A read whose first replies come from a `Gather`, together with those of other keys.

use shoal_protocol::id::{KeyspaceId, NodeId};
use shoal_protocol::object::Object;
use smallvec::SmallVec;

use super::Read;
use crate::quorum::gather::{AgreedCopy, GatheredKey, OBJECT_BYTES};
use crate::quorum::{ClusterView, OpContext, OpId, Step};

impl Read {
    /// Returns the keyspace, if the read needs nothing but the replies of an ordinary quorum first.
    pub(crate) fn gathering_keyspace(&self) -> Option<KeyspaceId> {
        (!self.quorum.is_relaxed && !self.is_blocking() && !self.is_pinned())
            .then_some(self.place.keyspace)
    }

    /// Returns the key with the replicas that `start` would ask. `id` is that of this read.
    pub(crate) fn gathered_key(&self, cluster: ClusterView<'_>, id: OpId) -> GatheredKey {
        let mut quorum = SmallVec::<NodeId, 3>::new();
        let mut spare = None;
        for node in self.replicas.candidates.iter().filter(|node| cluster.alive.contains(node)) {
            if self.tally.lacks(*node, |chosen| quorum.contains(chosen)) {
                quorum.push(*node);
            } else {
                spare.get_or_insert(*node);
            }
        }
        GatheredKey::new(id, self.place.clone(), quorum, spare)
    }

    /// Starts the read, with the replies that a gather has got if they agree.
    pub(crate) fn start_with(&mut self, cx: &mut OpContext<'_>, copy: Option<AgreedCopy>) -> Step {
        // A change of the view has made the read ask replicas already.
        if self.has_responded()
            || !self.replicas.waiting.is_empty()
            || !self.replies.digests.is_empty()
        {
            self.start_hedge_timer(cx);
            return Step::Pending;
        }
        // A write would have to decode a large object, of which it needs only an excerpt.
        let is_partial = self.excerpts.footprint.is_some();
        let Some(AgreedCopy { object, digest, replicas }) =
            copy.filter(|copy| !is_partial || copy.object.len() <= OBJECT_BYTES)
        else {
            return self.start(cx);
        };
        if Object::context_in(&object).is_err() || self.replies.merge(object, digest).is_err() {
            return self.start(cx);
        }

        self.excerpts.footprint = None;
        self.replicas.candidates.retain(|node| !replicas.contains(node));
        self.replies.own_digest = replicas.contains(&cx.cluster.me).then_some(digest);
        for node in replicas {
            self.replies.digests.insert(node, digest);
            self.tally.count_response(node);
        }

        // The quorum is complete, unless a replica has gone or the layout has changed.
        self.send_to_enough(cx);
        let step = self.decide(cx);
        if !self.has_responded() {
            self.start_hedge_timer(cx);
        }
        step
    }
}
