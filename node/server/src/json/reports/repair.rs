//! The repair of replicas on each node, as JSON.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use shoal_protocol::healing::{
    Amount, ExchangeStatus, FailingRepair, HandoffBacklog, RateOverride, RepairCause,
    RepairProgress, RepairReport, RepairView,
};
use shoal_protocol::id::{NodeId, Partition};

/// The names of nodes, by id.
pub struct Names(BTreeMap<NodeId, String>);

impl Names {
    /// Collects the names of the nodes that were asked.
    pub fn of(views: &[RepairView]) -> Self {
        Self(views.iter().map(|view| (view.node, view.name.clone())).collect())
    }

    /// Returns the name of a node, or its id if the name is unknown.
    pub fn name(&self, node: NodeId) -> String {
        self.0
            .get(&node)
            .filter(|name| !name.is_empty())
            .cloned()
            .unwrap_or_else(|| node.to_string())
    }
}

/// Describes the repair on every node. `lists_partitions` adds an entry for each partition and
/// peer, which makes megabytes.
pub fn repair(views: &[RepairView], lists_partitions: bool) -> Json {
    let names = Names::of(views);
    views.iter().map(|view| document(view, &names, lists_partitions)).collect()
}

/// Describes the rate limit of a node.
pub fn rate(report: &RepairReport) -> Json {
    let is_overridden = report.rate_override != RateOverride::default();
    json!({
        "bytes_per_s": report.rate.bytes,
        "objects_per_s": report.rate.keys,
        "overridden": is_overridden,
    })
}

/// Sums up the transfers of the nodes that responded. The slowest node determines the time left.
pub fn total_progress(views: &[RepairView]) -> RepairProgress {
    let nodes = views
        .iter()
        .filter_map(|view| Some(view.report.as_ref()?.progress))
        .filter(|one| one.is_transfer);
    let sum = |of: fn(RepairProgress) -> u64| nodes.clone().map(of).sum();
    let is_unknown = nodes.clone().any(|one| one.bytes_left > 0 && one.seconds_left.is_none());
    RepairProgress {
        left: sum(|one| one.left),
        done: sum(|one| one.done),
        bytes_done: sum(|one| one.bytes_done),
        bytes_left: sum(|one| one.bytes_left),
        bytes_per_s: sum(|one| one.bytes_per_s),
        seconds_left: nodes
            .clone()
            .filter_map(|one| one.seconds_left)
            .max()
            .filter(|_| !is_unknown),
        is_transfer: nodes.count() > 0,
    }
}

fn document(view: &RepairView, names: &Names, lists_partitions: bool) -> Json {
    let amount = |amount: &Amount| json!({ "keys": amount.keys, "bytes": amount.bytes });
    let partition = |partition: &Partition| {
        let class = partition.class;
        json!({
            "n": class.n,
            "r": class.r,
            "w": class.w,
            "area": class.area,
            "spread": class.is_spread,
            "index": partition.index,
        })
    };

    let exchange = |one: &ExchangeStatus| {
        json!({
            "partition": partition(&one.partition),
            "with": names.name(one.peer),
            "clean_s": one.clean_s,
            "held_s": one.held_s,
        })
    };
    let pending = |pending: &HandoffBacklog| {
        json!({
            "to": names.name(pending.target),
            "hints": amount(&pending.hints),
            "hints_oldest_s": pending.hints_oldest_s,
            "partitions": pending.partitions.iter().map(partition).collect::<Vec<_>>(),
        })
    };
    let failing = |one: &FailingRepair| {
        json!({
            "with": names.name(one.peer),
            "partitions": one.partitions.iter().map(partition).collect::<Vec<_>>(),
            "cause": one.cause,
            "for_s": one.for_s,
            "stalled": one.is_stalled,
        })
    };

    let report = view.report.as_ref().map(|report| {
        let repaired =
            report.repaired.iter().map(|(cause, moved)| (word(*cause).to_owned(), amount(moved)));
        let clean = || report.anti_entropy.iter().filter_map(|one| one.clean_s);
        let partitions =
            lists_partitions.then(|| report.anti_entropy.iter().map(exchange).collect::<Vec<_>>());
        json!({
            "anti_entropy": {
                "pairs": report.anti_entropy.len(),
                "clean": clean().count(),
                "oldest_clean_s": clean().max(),
                "partitions": partitions,
            },
            "pending_handoffs": report.pending_handoffs.iter().map(pending).collect::<Vec<_>>(),
            "unsettled": report.unsettled_count,
            "repaired": repaired.collect::<serde_json::Map<_, _>>(),
            "failing": report.failing.iter().map(failing).collect::<Vec<_>>(),
            "progress": report.progress,
            "rate": rate(report),
            "damaged_rows": report.damaged_rows,
        })
    });
    json!({
        "node": view.node.to_string(),
        "name": view.name,
        "responded": report.is_some(),
        "report": report,
    })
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
