//! A secondary index and the progress of its build as JSON.

use serde::Serialize;
use shoal_protocol::index::{IndexInfo, IndexSpec};

use crate::json::record::Name;

/// An index. `progress` is that of the slowest node, from 0 to 1; `entries` and `bytes` are sums
/// over all replicas.
#[derive(Serialize)]
pub struct IndexDocument {
    name: String,
    paths: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    collection: Option<Name>,
    across: bool,
    ready: bool,
    progress: f64,
    entries: u64,
    bytes: u64,
}

impl From<&IndexInfo> for IndexDocument {
    fn from(info: &IndexInfo) -> Self {
        let IndexSpec { collection, paths, across } = &info.index.spec;
        Self {
            name: info.index.name.clone(),
            paths: paths.iter().map(ToString::to_string).collect(),
            collection: (!collection.is_empty()).then(|| Name::of(collection)),
            across: *across,
            ready: info.is_ready(),
            progress: f64::from(info.percent()) / 100.0,
            entries: info.entries(),
            bytes: info.bytes(),
        }
    }
}
