//! Prints the results of `shoal bench`.

use std::time::SystemTime;

use hdrhistogram::{Counter, Histogram};
use serde_json::{Map, Value as Json, json};

use super::measured::{Measured, Second};
use super::{Args, Workload};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, note, plural};

pub(super) fn print(
    args: &Args,
    pids: &[u32],
    workloads: &[Workload],
    out: &mut Output,
) -> Result<(), Failure> {
    for Workload { mix, measured, .. } in workloads {
        let name = mix.name();
        let reached = per_second(measured);
        if let Some(error) = &measured.last_error {
            note(format_args!(
                "note: {name}: {} failed; last error: {error}",
                plural(measured.errors, "operation")
            ));
        }
        if let Some(rate) = args.rate.filter(|rate| reached < 0.99 * f64::from(*rate)) {
            note(format_args!(
                "note: {name}: {reached:.0} operations per second were served instead of {rate}"
            ));
        }
    }

    if out.is_json() {
        return workloads
            .iter()
            .try_for_each(|workload| out.document(&document(args, pids, workload)));
    }

    let rounds = plural(args.rounds, "round");
    let clients = plural(args.clients, "client");
    let connections = plural(args.connections, "connection");
    let keys = plural(args.keys, "key");
    out.line(format_args!(
        "{rounds}, {clients} over {connections} to each node, {keys}, {} B values",
        args.value_bytes
    ))?;
    let head = [
        "OP",
        "COUNT",
        "OPS/S",
        "P50 us",
        "P90",
        "P99",
        "P99.9",
        "MAX",
        "CLIENT CPU us",
        "NODES CPU us",
        "WRITTEN B",
        "ALLOCS",
        "LOOPBACK B",
    ];
    let rows = workloads.iter().flat_map(|workload| rows(workload, !pids.is_empty()));
    out.table(&std::iter::once(head.map(str::to_owned).to_vec()).chain(rows).collect::<Vec<_>>())
}

/// Returns the allocations of the nodes for each operation. Only the nodes of `shoal dev` are asked
/// for them.
fn allocations(measured: &Measured) -> Option<f64> {
    let count = measured.usage.nodes_allocations;
    (count > 0).then(|| per_operation(count, measured))
}

/// Returns one row for the mix, and one per action if there are several.
fn rows(Workload { mix, measured, .. }: &Workload, are_nodes_here: bool) -> Vec<Vec<String>> {
    let nodes = |amount: f64| if are_nodes_here { format!("{amount:.1}") } else { "-".to_owned() };
    let usage = &measured.usage;
    let used = [
        format!("{:.1}", per_operation(usage.client_ns, measured) / 1e3),
        nodes(per_operation(usage.nodes_ns, measured) / 1e3),
        nodes(per_operation(usage.nodes_written, measured)),
        allocations(measured).map_or_else(|| "-".to_owned(), nodes),
        format!("{:.0}", per_operation(usage.loopback, measured)),
    ];

    let row = |name: String, latency: &Histogram<u64>, used: Vec<String>| {
        let rate = format!("{:.0}", latency.len() as f64 / measured.time.as_secs_f64());
        let times = [0.5, 0.9, 0.99, 0.999, 1.0]
            .map(|quantile| latency.value_at_quantile(quantile).to_string());
        [vec![name, latency.len().to_string(), rate], times.to_vec(), used].concat()
    };

    let mut rows = vec![row(mix.name(), &measured.latency(), used.to_vec())];
    if measured.actions.len() > 1 {
        let nothing = vec!["-".to_owned(); used.len()];
        let actions = measured.actions.iter();
        rows.extend(actions.map(|(action, latency)| {
            row(format!("  {}", action.name()), latency, nothing.clone())
        }));
    }
    rows
}

fn document(args: &Args, pids: &[u32], Workload { mix, measured, .. }: &Workload) -> Json {
    let usage = &measured.usage;
    let nodes = |value: f64| (!pids.is_empty()).then_some(value);
    let actions: Map<_, _> =
        measured.actions.iter().map(|(a, latency)| (a.name().into(), summary(latency))).collect();
    json!({
        "op": mix.name(),
        "clients": args.clients,
        "connections": args.connections,
        "keys": args.keys,
        "value_bytes": args.value_bytes,
        "rate": args.rate,
        "count": measured.count(),
        "errors": measured.errors,
        "seconds": measured.time.as_secs_f64(),
        "ops_per_s": per_second(measured),
        "rounds_ops_per_s": measured.rounds,
        "latency_us": summary(&measured.latency()),
        "actions_latency_us": actions,
        "client_cpu_us_per_op": per_operation(usage.client_ns, measured) / 1e3,
        "nodes_cpu_us_per_op": nodes(per_operation(usage.nodes_ns, measured) / 1e3),
        "nodes_written_bytes_per_op": nodes(per_operation(usage.nodes_written, measured)),
        "nodes_allocations_per_op": allocations(measured).and_then(nodes),
        "loopback_bytes_per_op": per_operation(usage.loopback, measured),
        "timeline": measured.timeline.iter().map(moment).collect::<Vec<_>>(),
    })
}

fn moment(Second { round, began, latency, errors }: &Second) -> Json {
    let unix_s = began.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    json!({
        "round": round + 1,
        "unix_s": unix_s,
        "errors": errors,
        "latency_us": summary(latency),
    })
}

fn summary<C: Counter>(latency: &Histogram<C>) -> Json {
    let at = |quantile| latency.value_at_quantile(quantile);
    json!({
        "count": latency.len(),
        "mean": latency.mean(),
        "p50": at(0.5),
        "p90": at(0.9),
        "p99": at(0.99),
        "p999": at(0.999),
        "max": latency.max(),
    })
}

fn per_second(measured: &Measured) -> f64 {
    measured.count() as f64 / measured.time.as_secs_f64()
}

fn per_operation(amount: u64, measured: &Measured) -> f64 {
    amount as f64 / measured.count().max(1) as f64
}
