//! The repair of replicas on each node, as JSON.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use shoal_protocol::healing::{Amount, ExchangeStatus, HandoffBacklog, RepairCause, RepairView};
use shoal_protocol::id::{NodeId, Partition};

use super::transfer::Transfer;

/// The names of nodes, by id.
pub struct Names(BTreeMap<NodeId, String>);

impl Names {
    /// Collects the names of the nodes that were asked.
    pub fn of(views: &[RepairView]) -> Self {
        Self(views.iter().map(|view| (view.node, view.name.clone())).collect())
    }

    /// Returns the name of a node, or its id if the name is unknown.
    pub fn name(&self, node: NodeId) -> String {
        self.0.get(&node).filter(|name| !name.is_empty()).cloned().unwrap_or_else(|| node.to_string())
    }
}

/// Describes the repair on every node.
pub fn repair(views: &[RepairView]) -> Json {
    let names = Names::of(views);
    views.iter().map(|view| document(view, &names)).collect()
}

fn document(view: &RepairView, names: &Names) -> Json {
    let amount = |amount: &Amount| json!({ "keys": amount.keys, "bytes": amount.bytes });
    let partition = |partition: &Partition| {
        let class = partition.class;
        json!({ "n": class.n, "r": class.r, "w": class.w, "index": partition.index })
    };

    let exchange = |one: &ExchangeStatus| {
        json!({
            "partition": partition(&one.partition), "with": names.name(one.peer), "clean_s": one.clean_s, "held_s": one.held_s,
        })
    };
    let pending = |pending: &HandoffBacklog| {
        json!({
            "to": names.name(pending.target), "hints": amount(&pending.hints), "hints_oldest_s": pending.hints_oldest_s,
            "partitions": pending.partitions.iter().map(partition).collect::<Vec<_>>(),
        })
    };

    let report = view.report.as_ref().map(|report| {
        let repaired = report.repaired.iter().map(|(cause, moved)| (word(*cause).to_owned(), amount(moved)));
        json!({
            "anti_entropy": report.anti_entropy.iter().map(exchange).collect::<Vec<_>>(),
            "pending_handoffs": report.pending_handoffs.iter().map(pending).collect::<Vec<_>>(),
            "unsettled": report.unsettled_count,
            "repaired": repaired.collect::<serde_json::Map<_, _>>(),
            "pulls": Transfer::of_one(&report.pulls).document(), "damaged_rows": report.damaged_rows,
        })
    });
    json!({ "node": view.node.to_string(), "name": view.name, "responded": report.is_some(), "report": report })
}

const fn word(cause: RepairCause) -> &'static str {
    match cause {
        RepairCause::ReadRepair => "read_repair",
        RepairCause::Handoff => "hinted_handoff",
        RepairCause::AntiEntropy => "anti_entropy",
        RepairCause::Transfer => "transfer",
        RepairCause::Heal => "heal",
    }
}
