//! The costliest requests as JSON, for `shoal top --json` and `GET /v1/top`.

use serde_json::{Value, json};
use shoal_protocol::diagnostics::{CostReport, ShapeCost};

/// Returns the shapes with their totals. Times are in milliseconds.
#[must_use]
pub fn costs(report: &CostReport) -> Value {
    let shape = |ShapeCost { shape, totals, advice }: &ShapeCost| {
        json!({
            "keyspace": shape.keyspace,
            "collection": shape.collection,
            "operation": shape.operation,
            "query": shape.query,
            "index": shape.index,
            "requests": totals.count,
            "failed": totals.failed_count,
            "examined": totals.examined,
            "returned": totals.returned,
            "total_ms": totals.time_us as f64 / 1_000.0,
            "max_ms": totals.time_us_max as f64 / 1_000.0,
            "by": totals.by,
            "advice": advice,
        })
    };
    json!({
        "shapes": report.shapes.iter().map(shape).collect::<Vec<_>>(),
        "silent_nodes": report.silent_nodes,
    })
}
