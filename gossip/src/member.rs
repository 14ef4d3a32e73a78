//! Description and state of a member. The types are `protocol`'s.

pub(crate) use shoal_protocol::member::{
    ADDRESS_BYTES_MAX, ADDRESSES_COUNT_MAX, LAYOUTS_COUNT_MAX, MemberCondition, Presence,
    TEXT_BYTES_MAX,
};
pub use shoal_protocol::member::{Liveness, Member};

#[cfg(test)]
pub(crate) mod tests {
    use shoal_protocol::feature::Features;
    use shoal_protocol::id::{Actor, LayoutId, NodeId};

    use super::*;

    pub(crate) fn member(node: u64) -> Member {
        Member {
            node: NodeId(node),
            name: format!("n{node}"),
            zone: "z".into(),
            weight: 100,
            advertise_peer: vec![format!("n{node}:7400")],
            advertise_client: vec![format!("n{node}:7400")],
            version: "0.3.0".into(),
            incarnation: Actor(node),
            boot_nonce: 1,
            layouts: vec![LayoutId(7)],
            presence: Presence::Parting,
            condition: MemberCondition::Incomplete,
            features: Features(5),
            region: String::new(),
        }
    }
}
