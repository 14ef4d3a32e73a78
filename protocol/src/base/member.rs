//! The description of a cluster member, and its state as other members see it.
//!
//! Shape: each node has one description, which is sent in every hello between nodes and spread by
//! gossip.
//! Limits: texts of 64 bytes, two lists of 16 addresses of 261 bytes each, 8 layouts. A
//! node cuts its description to these limits before it sends it.
//! Source: docs/design/data-model.md#actors, docs/design/membership.md.

use serde::{Deserialize, Serialize};

use crate::feature::Features;
use crate::id::{Actor, LayoutId, NodeId};

/// A member's description of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its id.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its zone.
    pub zone: String,
    /// Share of the data in a first layout, relative to the other nodes.
    pub weight: u32,
    /// Addresses for nodes as `host:port`, in order of preference.
    pub advertise_peer: Vec<String>,
    /// Addresses for clients as `host:port`, in order of preference.
    pub advertise_client: Vec<String>,
    /// Software version.
    pub version: String,
    /// The incarnation of its store, which acknowledgements and layouts use.
    pub incarnation: Actor,
    /// Random number of this start of the process. Two live processes of one node mean that the
    /// data directory was copied.
    pub boot_nonce: u64,
    /// The layouts that it knows.
    pub layouts: Vec<LayoutId>,
    /// Whether it is going to leave.
    pub presence: Presence,
    /// Whether its replicas are complete and working.
    pub condition: MemberCondition,
    /// What it supports.
    pub features: Features,
    /// Its setting `region`; empty if it has none.
    #[serde(default)]
    pub region: String,
}

/// The state of a member's replicas, as the member reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberCondition {
    /// The replicas serve reads and writes.
    Working,
    /// The member is catching up, or a majority has yet to confirm its data directory.
    Incomplete,
    /// Writes are refused for lack of space.
    DiskFull,
    /// The disk has synced nothing for long.
    DiskStalled,
    /// The store has failed, and was not reopened yet.
    StoreFailed,
    /// The replicas serve, but much more slowly than those of the member's neighbors. Other
    /// replicas propose for its keys.
    Slow,
}

/// Whether a member is going to leave.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Presence {
    /// The member stays.
    #[default]
    Stays,
    /// The member is draining or has given up its data, and still hands over hints.
    Parting,
    /// The member has handed over everything and can be stopped.
    Parted,
}

/// State of a member as another node sees it (SWIM §4.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Liveness {
    /// The member responds.
    Alive,
    /// The member did not respond, and can still refute the suspicion.
    Suspect,
    /// The member did not refute in time. It stays a member, and other nodes keep trying it.
    Down,
    /// The member has left. It stays in the list and can return.
    Left,
}

impl Liveness {
    /// Returns whether the member may be alive: it is alive or suspect.
    #[must_use]
    pub const fn is_live(self) -> bool {
        match self {
            Self::Alive | Self::Suspect => true,
            Self::Down | Self::Left => false,
        }
    }
}

impl Member {
    /// Cuts texts and lists to their limits and removes control characters.
    #[must_use]
    pub fn within_limits(mut self) -> Self {
        for text in [&mut self.name, &mut self.zone, &mut self.region, &mut self.version] {
            cut(text, TEXT_BYTES_MAX);
        }
        for addresses in [&mut self.advertise_peer, &mut self.advertise_client] {
            addresses.truncate(ADDRESSES_COUNT_MAX);
            for address in addresses.iter_mut() {
                cut(address, ADDRESS_BYTES_MAX);
            }
        }
        self.layouts.truncate(LAYOUTS_COUNT_MAX);
        self
    }
}

fn cut(text: &mut String, bytes_max: usize) {
    text.retain(|c| !c.is_control());
    text.truncate(text.floor_char_boundary(bytes_max));
}

/// Longest name, zone or version in bytes.
pub const TEXT_BYTES_MAX: usize = 64;
/// Most addresses in a list.
pub const ADDRESSES_COUNT_MAX: usize = 16;
/// Longest `host:port` in bytes: a DNS name and a port.
pub const ADDRESS_BYTES_MAX: usize = 261;
/// Most earlier processes listed when a node asks others to confirm its data directory.
pub const EARLIER_MAX: usize = 256;
/// Layouts named; more than can be active at once (docs/design/layouts.md#publishing-a-layout).
pub const LAYOUTS_COUNT_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn member() -> Member {
        Member {
            node: NodeId(1),
            name: "n1".into(),
            zone: "a".into(),
            weight: 100,
            advertise_peer: vec!["n1:7400".into()],
            advertise_client: vec!["n1:7400".into()],
            version: "0.3.0".into(),
            incarnation: Actor(5),
            boot_nonce: 1,
            layouts: Vec::new(),
            presence: Presence::Stays,
            condition: MemberCondition::Working,
            features: Features::OWN,
            region: String::new(),
        }
    }

    #[test]
    fn texts_that_are_too_long_are_cut_between_characters() {
        let mut large = member();
        large.name = format!("{}é", "a".repeat(63));
        large.zone = "a\nb".into();
        large.advertise_peer = vec!["x".repeat(400); 20];
        large.layouts = vec![LayoutId(1); 20];
        let cut = large.within_limits();
        assert_eq!((cut.name.len(), cut.zone.as_str()), (63, "ab"));
        assert_eq!((cut.advertise_peer.len(), cut.advertise_peer[0].len()), (16, 261));
        assert_eq!(cut.layouts.len(), 8);
        assert_eq!(member().within_limits(), member());
    }
}
