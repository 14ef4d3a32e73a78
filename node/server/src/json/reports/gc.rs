//! How far tombstone GC has come in a cluster, as JSON and in words.

use serde_json::{Value as Json, json};
use shoal_protocol::client::Status;
use shoal_protocol::healing::{AwaitedMember, GcReport};
use shoal_protocol::time::Day;
use time::{Duration, OffsetDateTime};

pub(super) fn document(status: &Status) -> Json {
    let report = &status.tombstone_gc;
    let awaited = report
        .awaited
        .iter()
        .map(|member| json!({ "name": member.name, "reachable": member.is_reachable }));
    json!({
        "today": date(report.today),
        "horizon": date(report.horizon),
        "awaited": awaited.collect::<Vec<_>>(),
        "waiting_since": waiting_since(report),
        "summary": purged(status),
    })
}

/// Says through which day writers are purged, and which members the next day waits for.
pub fn purged(status: &Status) -> String {
    let report = &status.tombstone_gc;
    let state = match date(report.horizon) {
        Some(date) => format!("the tombstones of all writers that ended by {date}"),
        None if report.today.is_none() => {
            "nothing yet; it begins when all members have run for a day".to_owned()
        }
        None => "nothing yet".to_owned(),
    };
    let Some(since) = waiting_since(report) else { return state };
    let awaited = |member: &AwaitedMember| {
        format!("{}{}", member.name, if member.is_reachable { "" } else { " (unreachable)" })
    };
    format!(
        "{state}; waiting since {since} for {}",
        report.awaited.iter().map(awaited).collect::<Vec<_>>().join(", ")
    )
}

fn waiting_since(report: &GcReport) -> Option<String> {
    date(Day(report.today.0.saturating_sub(report.waiting_days)))
        .filter(|_| !report.awaited.is_empty())
}

/// Returns a day as YYYY-MM-DD.
pub fn date(day: Day) -> Option<String> {
    (!day.is_none())
        .then(|| (OffsetDateTime::UNIX_EPOCH + Duration::days(day.0.into())).date().to_string())
}
