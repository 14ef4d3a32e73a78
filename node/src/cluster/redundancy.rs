//! The number of under-replicated partitions in words, with the members that cause it.

use shoal_protocol::client::{MemberStatus, Status};
use shoal_protocol::member::MemberCondition;

use crate::terminal::output::plural;

/// Returns a line such as `192 under-replicated partitions (n3: catching up)`.
pub(super) fn summary(status: &Status) -> String {
    let count = plural(status.under_replicated_partitions, "under-replicated partition");
    let cause = |member: &MemberStatus| {
        let responds = member.is_reachable() || member.endpoint.node == status.node;
        Some(format!(
            "{}: {}",
            member.endpoint.name,
            if responds { fault(member)? } else { "no response" }
        ))
    };
    let causes: Vec<String> =
        status.members.iter().filter(|member| member.in_layout).filter_map(cause).collect();
    if causes.is_empty() { count } else { format!("{count} ({})", causes.join(", ")) }
}

/// Returns the known problem with the replicas of a member.
pub(super) const fn fault(member: &MemberStatus) -> Option<&'static str> {
    match member.condition {
        MemberCondition::StoreFailed => Some("store failed"),
        MemberCondition::DiskStalled => Some("disk hangs"),
        MemberCondition::DiskFull => Some("disk full"),
        MemberCondition::Working | MemberCondition::Slow | MemberCondition::Incomplete
            if member.catching_up =>
        {
            Some("catching up")
        }
        MemberCondition::Incomplete if member.is_reachable() => Some("unconfirmed"),
        MemberCondition::Working | MemberCondition::Slow | MemberCondition::Incomplete => None,
    }
}
