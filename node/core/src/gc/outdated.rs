//! Tombstone GC: decides when the files of an outdated data directory are set aside.
//!
//! Shape: a directory is *outdated* if the horizon has moved without it (`Record::follow`). The node probes the members with
//! a request of repair, which an outdated node refuses. Meanwhile it serves nothing.
//! Source: docs/design/tombstone-gc.md#outdated-directories.
//! Invariant: the files stay in place until each of the node's partitions has another holder that is complete.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::time::Instant;

use super::round::partitions_of;
use super::{Effect, GcView};

#[derive(Debug, Default)]
pub(super) struct Outdated {
    /// The nodes that have served a probe.
    current: BTreeSet<NodeId>,
    probe_at: Instant,
    is_set_aside: bool,
}

impl Outdated {
    pub(super) fn advance(&mut self, view: &GcView<'_>, out: &mut Vec<Effect>) {
        let Some(rings) = view.rings.filter(|_| !self.is_set_aside) else { return };
        self.current.retain(|node| view.reaches(*node));

        let classes = view.metadata.state().classes();
        self.is_set_aside = rings.iter().all(|ring| {
            // A store that the layout does not name is catching up.
            let is_complete = |node: &NodeId| {
                let named = ring.layout().stores().get(node).map(|store| store.incarnation);
                self.current.contains(node)
                    && view.gossip.member(*node).is_some_and(|member| member.incarnation() == named)
            };
            partitions_of(&classes).all(|partition| {
                let holders = &ring.preference(partition).primaries;
                !holders.contains(&view.me) || holders.iter().any(is_complete)
            })
        });

        if self.is_set_aside {
            out.push(Effect::SetAside { is_refilled: rings.lists(view.me) });
        } else if self.probe_at <= view.now {
            self.probe_at = view.now + PROBE_PERIOD;
            out.extend(
                view.alive.difference(&self.current).copied().filter(|node| *node != view.me).map(Effect::Probe),
            );
        }
    }

    /// Notes that a node has served a probe. Returns whether that is new.
    pub(super) fn note_current(&mut self, node: NodeId) -> bool {
        self.current.insert(node)
    }
}

/// Time between two probes of a node. Guess: short compared with catching up.
const PROBE_PERIOD: Duration = Duration::from_secs(2);
