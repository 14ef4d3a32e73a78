//! The keys, bytes and requests of the whole cluster, added up from the reports of its nodes.
//!
//! Shape: `keys = rows · partitions of the keyspace / copies of partitions`, over the nodes that
//! have responded. So a replica is no further key, and a silent node does not lower the result.
//! Bytes are those of all replicas.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use shoal_protocol::client::KeyspaceInfo;
use shoal_protocol::healing::{KeyspaceRows, NodeTotals, RepairView};
use shoal_protocol::id::{KeyspaceId, PARTITIONS_COUNT};

/// Returns the document of `GET /v1/totals`.
#[must_use]
pub fn totals(views: &[RepairView], keyspaces: &[KeyspaceInfo]) -> Value {
    let nodes: Vec<&NodeTotals> =
        views.iter().filter_map(|view| Some(&view.report.as_ref()?.totals)).collect();
    let mut reported: BTreeMap<KeyspaceId, Vec<KeyspaceRows>> = BTreeMap::new();
    for (id, rows) in nodes.iter().flat_map(|node| &node.keyspaces) {
        reported.entry(*id).or_default().push(*rows);
    }

    let keyspaces = keyspaces.iter().map(|info| {
        let parts = reported.get(&info.id);
        let bytes = parts.map(|parts| parts.iter().map(|part| part.bytes).sum::<u64>());
        json!({
            "keyspace": info.name,
            "keys": parts.and_then(|parts| keys_count(parts)),
            "bytes": bytes,
        })
    });
    let sum = |of: fn(&NodeTotals) -> u64| nodes.iter().copied().map(of).sum::<u64>();
    json!({
        "nodes": views.len(),
        "responded": nodes.len(),
        "bytes": sum(|node| node.bytes),
        "reads": sum(|node| node.reads_count),
        "writes": sum(|node| node.writes_count),
        "keyspaces": Value::from_iter(keyspaces),
    })
}

/// Estimates the keys of a keyspace; `None` if no owner has responded.
fn keys_count(parts: &[KeyspaceRows]) -> Option<u64> {
    let rows: u64 =
        parts.iter().filter(|part| part.partitions_count > 0).map(|part| part.live_count).sum();
    let copies: u64 = parts.iter().map(|part| u64::from(part.partitions_count)).sum();
    (copies > 0).then(|| (rows * u64::from(PARTITIONS_COUNT)).div_ceil(copies))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_replicas_nor_silent_nodes_change_the_number_of_keys() {
        let half =
            KeyspaceRows { live_count: 50, bytes: 0, partitions_count: PARTITIONS_COUNT / 2 };
        assert_eq!(
            [6, 5, 0].map(|nodes| keys_count(&vec![half; nodes])),
            [Some(100), Some(100), None]
        );
    }
}
