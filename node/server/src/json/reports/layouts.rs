//! The nodes that hold data before and after a change, as JSON.

use serde_json::{Value as Json, json};
use shoal_protocol::cluster::{LayoutNode, LayoutWait, Layouts};
use shoal_protocol::id::NodeId;
use shoal_protocol::layout::{NodeRole, NodeState};

/// Describes the layouts.
pub fn layouts(layouts: &Layouts) -> Json {
    let role = |role: &NodeRole, has_left: bool| {
        let state = if has_left { "left" } else { role_word(role.state) };
        json!({ "region": role.region, "zone": role.zone, "weight": role.weight, "state": state })
    };
    let node = |node: &LayoutNode| {
        let published = node.role.as_ref().map(|one| role(one, node.has_left));
        let staged = node.staged.as_ref().map(|one| role(one, false));
        json!({
            "name": node.name,
            "node": node.node.to_string(),
            "role": published,
            "staged": staged,
            "partitions_before": node.partitions.0,
            "partitions_after": node.partitions.1,
            "unusable": node.unusable,
            "bytes_before": node.bytes.map(|bytes| bytes.0),
            "bytes_after": node.bytes.map(|bytes| bytes.1),
        })
    };

    let texts = |nodes: &[NodeId]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>();
    let wait = |wait: &LayoutWait| {
        json!({
            "layout": wait.layout.to_string(),
            "unfenced": texts(&wait.unfenced),
            "unsynced": texts(&wait.unsynced),
        })
    };

    json!({
        "active": layouts.active.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "nodes": layouts.nodes.iter().map(node).collect::<Vec<_>>(),
        "moves": layouts.moves.iter().map(|moves| json!({
            "n": moves.class.n,
            "r": moves.class.r,
            "w": moves.class.w,
            "partitions": moves.partitions,
            "area": moves.class.area,
            "spread": moves.class.is_spread,
            "bytes": moves.bytes,
        })).collect::<Vec<_>>(),
        "waits": layouts.waits.iter().map(wait).collect::<Vec<_>>(),
        "parting": texts(&layouts.parting),
    })
}

/// Returns the word for a role's state in output.
pub const fn role_word(state: NodeState) -> &'static str {
    match state {
        NodeState::Active => "active",
        NodeState::Leaving => "leaving",
    }
}
