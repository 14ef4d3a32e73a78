//! What operators ask of all nodes to find a problem: the costliest requests, and the log level.
//!
//! Source: docs/runbooks/slow-requests.md.

use serde::{Deserialize, Serialize};

use crate::address::KeyspaceName;
use crate::id::NodeId;

/// What requests have in common if they differ only in their keys and values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestShape {
    /// The keyspace; for a batch or a transaction, that of its first key.
    pub keyspace: KeyspaceName,
    /// The collection, percent-encoded. All that follows its first `:` is replaced by `*`. Empty
    /// for a whole keyspace.
    pub collection: String,
    /// The kind of request, such as `find`, `count` or `get`.
    pub operation: String,
    /// The conditions and the order, such as `where status = ? order due`; empty without a query.
    pub query: String,
    /// The index that has served the requests.
    pub index: Option<String>,
}

/// The sums over the recent requests of one shape. Each page of a query counts as a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestTotals {
    /// Number of requests.
    pub count: u64,
    /// How many of them have failed.
    pub failed_count: u64,
    /// Rows that they have examined.
    pub examined: u64,
    /// Rows that they have returned or counted.
    pub returned: u64,
    /// The time from their arrivals to their responses, in µs.
    pub time_us: u64,
    /// The longest of these times.
    pub time_us_max: u64,
    /// The name of the token that has made the longest request.
    pub by: String,
}

/// One shape, with its cost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShapeCost {
    /// The shape.
    pub shape: RequestShape,
    /// Its totals.
    pub totals: RequestTotals,
    /// The shell command that creates an index with which it would examine fewer rows.
    pub advice: Option<String>,
}

/// The costliest shapes in a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CostReport {
    /// The shapes with the most time, in descending order of it.
    pub shapes: Vec<ShapeCost>,
    /// The names of the nodes that have not responded. Their requests are missing.
    pub silent_nodes: Vec<String>,
}

/// A change of what nodes log. It lasts until they restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogChange {
    /// A filter as for `shoal server --log`; `None` returns to that of the node's start.
    pub filter: Option<String>,
    /// The name of the only node to change; `None` for all.
    pub node: Option<String>,
}

/// What one node logs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogView {
    /// The node.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Whether it has responded.
    pub has_responded: bool,
    /// The filter that an operator has set; `None` for that of the node's start.
    pub filter: Option<String>,
}

impl RequestTotals {
    /// Adds the totals of other requests.
    pub fn add(&mut self, other: &Self) {
        self.count = self.count.saturating_add(other.count);
        self.failed_count = self.failed_count.saturating_add(other.failed_count);
        self.examined = self.examined.saturating_add(other.examined);
        self.returned = self.returned.saturating_add(other.returned);
        self.time_us = self.time_us.saturating_add(other.time_us);
        if other.time_us_max >= self.time_us_max {
            self.time_us_max = other.time_us_max;
            self.by.clone_from(&other.by);
        }
    }
}
