//! What each credential uses of this node, as JSON and as Prometheus metrics.
//!
//! Invariant: labels name credentials, which only operators create, and never subjects. So clients
//! cannot add series.

use std::fmt;

use axum::Json;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType::{self, Counter, Gauge};
use serde_json::{Value, json};
use shoal_core::admission::{CredentialUsage, Used};
use shoal_protocol::access::Right;
use shoal_protocol::error::{Quota, Resource};

use super::caller::HttpCaller;
use super::problem::Problem;

pub(super) async fn list(caller: HttpCaller) -> Result<Json<Value>, Problem> {
    caller.authorize(Some(Right::Read)).await?;
    let metrics = caller.site.metrics(caller.client()).await.ok_or_else(Problem::stopping)?;
    let document = |one: &CredentialUsage| {
        let mut document = json!({
            "credential": one.name,
            "limits": one.limits,
            "operations": used(one, Used::Operations),
            "cpu_seconds": cpu_seconds(one),
            "written_bytes": used(one, Used::WrittenBytes),
            "memory_bytes": one.memory_bytes,
            "watches": one.watches_count,
            "connections": one.connections_count,
        });
        for (name, _, _, counts) in THROTTLING {
            document[name] = counts(one).into_iter().collect();
        }
        document
    };
    Ok(Json(json!({ "tenants": metrics.tenants.iter().map(document).collect::<Vec<_>>() })))
}

pub(super) fn encode(
    encoder: &mut DescriptorEncoder<'_>,
    tenants: &[CredentialUsage],
) -> fmt::Result {
    let labelled = || tenants.iter().map(|one| (("credential", one.name.as_str()), one));

    for (name, kind, help, value) in USE {
        let mut family = encoder.encode_descriptor(name, help, None, kind)?;
        for (credential, one) in labelled() {
            if matches!(kind, Counter) {
                family
                    .encode_family(&[credential])?
                    .encode_counter::<NoLabelSet, _, u64>(&value(one), None)?;
            } else {
                family.encode_family(&[credential])?.encode_gauge(&value(one))?;
            }
        }
    }

    for (name, label, help, counts) in THROTTLING {
        let name = format!("tenant_{name}");
        let mut family = encoder.encode_descriptor(&name, help, None, Counter)?;
        for (credential, one) in labelled() {
            // Most causes never occur. The first one is always there, so that a sum is 0 and not
            // absent.
            for (_, (cause, count)) in counts(one)
                .into_iter()
                .enumerate()
                .filter(|(at, (_, count))| *at == 0 || *count > 0)
            {
                family
                    .encode_family(&[credential, (label, cause)])?
                    .encode_counter::<NoLabelSet, _, u64>(&count, None)?;
            }
        }
    }
    Ok(())
}

const fn used(one: &CredentialUsage, used: Used) -> u64 {
    one.totals.used[used as usize]
}

fn cpu_seconds(one: &CredentialUsage) -> f64 {
    used(one, Used::CpuNanos) as f64 / 1e9
}

fn by_resource(counts: [u64; Resource::ALL.len()]) -> ByCause {
    Resource::ALL.into_iter().map(Resource::name).zip(counts).collect()
}

type ByCause = Vec<(&'static str, u64)>;
type UsagePart<T> = fn(&CredentialUsage) -> T;

/// The name, type, help and value of each metric of use.
const USE: [(&str, MetricType, &str, UsagePart<f64>); 7] = [
    ("tenant_weight", Gauge, "Share of a busy node", |one| one.limits.weight.into()),
    ("tenant_operations", Counter, "Requests and items of batches", |one| {
        used(one, Used::Operations) as f64
    }),
    ("tenant_cpu_seconds", Counter, "Time as coordinator and replica", cpu_seconds),
    ("tenant_written_bytes", Counter, "Bytes written as a replica", |one| {
        used(one, Used::WrittenBytes) as f64
    }),
    ("tenant_memory_bytes", Gauge, "Memory of requests and responses", |one| {
        one.memory_bytes as f64
    }),
    ("tenant_watches", Gauge, "Watches that wait for changes", |one| one.watches_count as f64),
    ("tenant_connections", Gauge, "Open connections", |one| one.connections_count as f64),
];

/// The name, label, help and values of each count of throttling.
const THROTTLING: [(&str, &str, &str, UsagePart<ByCause>); 3] = [
    ("delayed", "resource", "Work that waited in a queue", |one| by_resource(one.totals.delayed)),
    ("overloaded", "resource", "Refusals for lack of a resource", |one| {
        by_resource(one.totals.overloaded)
    }),
    ("quota_exceeded", "quota", "Refusals by a quota", |one| {
        Quota::NAMES.into_iter().zip(one.totals.quota_exceeded).collect()
    }),
];
