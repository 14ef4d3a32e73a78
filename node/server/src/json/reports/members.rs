//! A node's state and its view of the other members, as JSON.

use serde_json::{Value as Json, json};
use shoal_protocol::client::{MemberStatus, MemberView, Status};
use shoal_protocol::member::{Liveness, MemberCondition};

/// Describes a node and its view of the others.
pub fn status(status: &Status) -> Json {
    let metrics = status.metrics.iter().map(|(name, value)| (name.clone(), json!(value)));
    json!({
        "node": status.node.to_string(),
        "name": status.name,
        "cluster": status.cluster.to_string(),
        "version": status.version,
        "incarnation": status.incarnation.to_string(),
        "layout": status.layout.map(|layout| layout.to_string()),
        "serving": status.serving.is_ok(),
        "not_serving_because": status.serving.as_ref().err(),
        "under_replicated_partitions": status.under_replicated_partitions,
        "limitation": limitation(status),
        "not_ready_because": status.ready.as_ref().err(),
        "members": members(&status.members),
        "warnings": status.warnings,
        "tombstone_gc": super::gc::document(status),
        "metrics": metrics.collect::<serde_json::Map<_, _>>(),
    })
}

/// Completes the sentence "The node serves ..." if it lacks a majority; `None` if it serves all
/// requests or none.
pub fn limitation(status: &Status) -> Option<String> {
    let holders = || status.members.iter().filter(|member| member.in_layout);
    let count = holders().count();
    let reached = holders().filter(|member| member.is_reachable()).count();
    match &status.serving {
        Ok(()) => (count > 0 && 2 * reached <= count).then(|| {
            format!("partly: reaches only {reached} of {count} nodes, so requests that need a majority can fail")
        }),
        Err(_) => status
            .serves_relaxed
            .then(|| "only weak and sloppy requests: start or reconnect a majority of the nodes".to_owned()),
    }
}

/// Describes the members as one node sees them.
pub fn members(members: &[MemberStatus]) -> Json {
    members
        .iter()
        .map(|member| {
            json!({
                "name": member.endpoint.name,
                "node": member.endpoint.node.to_string(),
                "zone": member.endpoint.zone,
                "weight": member.endpoint.weight,
                "addresses": member.endpoint.addresses,
                "state": state_word(member.liveness),
                "linked": member.linked,
                "version": member.version,
                "in_layout": member.in_layout,
                "catching_up": member.catching_up,
                "condition": condition_word(member.condition),
                "region": member.endpoint.region,
                "round_trip_us": member.round_trip_us,
                "progress": member.progress,
                "incarnation": member.incarnation.map(|incarnation| incarnation.to_string()),
            })
        })
        .collect()
}

/// Describes the members as every node sees them.
pub fn views(views: &[MemberView]) -> Json {
    views
        .iter()
        .map(|view| {
            let members = view.members.as_deref().map(members);
            json!({
                "node": view.node.to_string(),
                "name": view.name,
                "responded": members.is_some(),
                "members": members,
            })
        })
        .collect()
}

/// Returns the word for a member's state in output.
pub const fn state_word(liveness: Liveness) -> &'static str {
    match liveness {
        Liveness::Alive => "alive",
        Liveness::Suspect => "suspect",
        Liveness::Down => "down",
        Liveness::Left => "stopped",
    }
}

const fn condition_word(condition: MemberCondition) -> &'static str {
    match condition {
        MemberCondition::Working => "working",
        MemberCondition::Slow => "slow",
        MemberCondition::Incomplete => "incomplete",
        MemberCondition::DiskFull => "disk_full",
        MemberCondition::DiskStalled => "disk_stalled",
        MemberCondition::StoreFailed => "store_failed",
    }
}
