//! How far tombstone GC has come in a cluster, as JSON and in words.

use serde_json::{Value as Json, json};
use shoal_protocol::client::Status;
use shoal_protocol::healing::AwaitedMember;
use shoal_protocol::id::NodeId;
use shoal_protocol::time::Day;
use time::{Duration, OffsetDateTime};

pub(super) fn document(status: &Status) -> Json {
    let report = &status.tombstone_gc;
    let awaited = report.awaited.iter().map(|member| {
        json!({
            "name": name(status, member.node), "away_days": member.away_days, "left_out_in_days": member.left_out_in_days,
            "needed": member.is_needed,
        })
    });
    json!({
        "today": date(report.today), "horizon": date(report.horizon), "awaited": awaited.collect::<Vec<_>>(),
        "left_out": left_out(status), "behind_partitions": report.behind_partitions, "summary": purged(status),
    })
}

/// Says through which day writers are purged, and which members the next day waits for.
pub fn purged(status: &Status) -> String {
    let report = &status.tombstone_gc;
    let state = match date(report.horizon) {
        Some(date) => format!("the tombstones of all writers that ended by {date}"),
        None if report.today.is_none() => "nothing yet; it begins when all members have run for a day".to_owned(),
        None => "nothing yet".to_owned(),
    };
    let awaited = |member: &AwaitedMember| match (name(status, member.node), member.is_needed, member.left_out_in_days)
    {
        (name, false, None) => name,
        (name, true, _) => format!("{name} (unreachable; may have the only copy of acknowledged writes)"),
        (name, false, Some(left)) => {
            format!("{name} (does not run; tombstone GC goes on without it in {})", days(left))
        }
    };
    let awaited: Vec<String> = report.awaited.iter().map(awaited).collect();
    let list = |words: &str, names: Vec<String>| (!names.is_empty()).then(|| format!("{words} {}", names.join(", ")));
    let parts = [Some(state), list("waiting for", awaited), list("going on without", left_out(status))];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

fn left_out(status: &Status) -> Vec<String> {
    status.tombstone_gc.left_out.iter().map(|node| name(status, *node)).collect()
}

/// Returns a day as YYYY-MM-DD.
pub fn date(day: Day) -> Option<String> {
    (!day.is_none()).then(|| (OffsetDateTime::UNIX_EPOCH + Duration::days(day.0.into())).date().to_string())
}

fn name(status: &Status, node: NodeId) -> String {
    let known = status.members.iter().find(|known| known.endpoint.node == node && !known.endpoint.name.is_empty());
    known.map_or_else(|| node.to_string(), |known| known.endpoint.name.clone())
}

fn days(count: u64) -> String {
    if count == 1 { "1 day".to_owned() } else { format!("{count} days") }
}
