//! `shoal drain`: prepares a node for a pause. It remains an owner of its data; a restart ends the
//! drain.

use std::time::{Duration, Instant};

use serde_json::json;
use shoal_client::Client;
use shoal_protocol::client::{KeyspaceInfo, MemberStatus, MemberView, Status};
use shoal_protocol::id::NodeId;
use shoal_protocol::member::Presence;

use super::{layout, redundancy};
use crate::connection::Connect;
use crate::terminal::failure::{Failure, NOT_SERVING};
use crate::terminal::output::Output;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Name or id of the node.
    node: String,
    /// Drain the node even if partitions are under-replicated, or another node is drained.
    #[arg(long)]
    force: bool,
}

pub(crate) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let client = connect.open().await?;
    let node = layout::find(&client, &args.node).await?;
    if !args.force {
        check_may_stop(&client, node, &args.node).await?;
    }
    loop {
        let status = client.drain(node).await?;
        let member = status.members.iter().find(|member| member.endpoint.node == node);
        if member.is_some_and(|member| member.presence == Presence::Parted) {
            break;
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
    if out.is_json() {
        return out.document(&json!({ "node": node.to_string(), "may_be_stopped": true }));
    }
    out.line(format_args!(
        "{} can be stopped now; it takes requests again after a restart",
        args.node
    ))
}

/// Fails unless the cluster can do without the node within `WAIT_MAX`.
async fn check_may_stop(client: &Client, node: NodeId, name: &str) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let is_rebalancing = client.layouts().await?.active.len() > 1;
        let status = client.status().await?;
        let unneeded = unneeded(&status.members, &client.list_keyspaces().await?, node);
        let mut reason = reason_to_wait(&status, &unneeded, is_rebalancing);
        if reason.is_none() {
            reason =
                client.member_views().await?.iter().find_map(|view| missing_link(view, &unneeded));
        }
        let Some(reason) = reason else { return Ok(()) };
        if began.elapsed() >= WAIT_MAX {
            return Err(Failure::new(NOT_SERVING, format!("{name} was not drained: {reason}"))
                .hint("bring the other nodes back first; with --force, requests can fail while this one is stopped"));
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// Returns the nodes whose state does not matter for stopping `node`: that node itself, and the
/// members of the regions that it shares no quorum with.
fn unneeded(members: &[MemberStatus], keyspaces: &[KeyspaceInfo], node: NodeId) -> Vec<NodeId> {
    let own = members.iter().find(|member| member.endpoint.node == node);
    let region = own.map_or("", |own| own.endpoint.region.as_str());
    let (near, far): (Vec<_>, Vec<_>) = members
        .iter()
        .filter(|member| member.in_layout)
        .partition(|member| member.endpoint.region == region);
    if near.len() < SELF_CONFIRMING_COUNT_MIN {
        return vec![node];
    }

    // A region that is cut off from two others is no part of their majority.
    let is_cut_off = !far.iter().any(|member| member.is_reachable());

    // Only keyspaces whose quorums span regions depend on the nodes of other regions.
    let spread = keyspaces
        .iter()
        .filter(|info| info.spec.class.is_spread)
        .filter_map(|info| Some(info.area.as_ref()?.regions_for(true)));
    let shared: Vec<_> = spread
        .filter(|regions| {
            regions.iter().any(|listed| listed == region) && (!is_cut_off || regions.len() < 3)
        })
        .collect();
    let apart = far
        .iter()
        .filter(|member| !shared.iter().any(|regions| regions.contains(&member.endpoint.region)));
    apart.map(|member| member.endpoint.node).chain([node]).collect()
}

/// Returns why the node should not be stopped now.
fn reason_to_wait(status: &Status, unneeded: &[NodeId], is_rebalancing: bool) -> Option<String> {
    let others = || {
        status
            .members
            .iter()
            .filter(|member| member.in_layout && !unneeded.contains(&member.endpoint.node))
    };
    // A node that is the only cause may be stopped for its repair.
    let is_only_cause = !is_rebalancing && others().all(|member| member.is_complete());
    if status.under_replicated_partitions > 0 && !is_only_cause {
        return Some(redundancy::summary(status));
    }
    let drained = others().find(|member| member.presence != Presence::Stays)?;
    Some(format!("{} is drained, and has not restarted yet", drained.endpoint.name))
}

/// Names two needed holders that have no link. The status of a node that reaches both does not show
/// that.
fn missing_link(view: &MemberView, unneeded: &[NodeId]) -> Option<String> {
    let remains =
        |member: &&MemberStatus| member.in_layout && !unneeded.contains(&member.endpoint.node);
    let members = view.members.as_ref()?;
    let viewer = members.iter().filter(remains).find(|member| member.endpoint.node == view.node)?;
    let missed = members
        .iter()
        .filter(remains)
        .find(|member| member.endpoint.node != view.node && !member.is_reachable())?;
    Some(format!("{} does not reach {}", viewer.endpoint.name, missed.endpoint.name))
}

/// A region with fewer members needs the others to confirm a restart
/// (docs/design/regions.md#starting-in-a-split).
const SELF_CONFIRMING_COUNT_MIN: usize = 3;
/// How long the command waits for the cluster to become complete, before it refuses. Guess: enough
/// for a node that has just restarted to be confirmed. With less, a rolling restart is refused
/// between two nodes; with more, a real refusal comes later.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Interval between checks whether the node is ready.
const POLL_EVERY: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use shoal_protocol::address::KeyspaceName;
    use shoal_protocol::client::{KeyspaceKind, KeyspaceLayout, KeyspaceSpec, NodeEndpoint};
    use shoal_protocol::healing::RepairProgress;
    use shoal_protocol::id::KeyspaceId;
    use shoal_protocol::member::{Liveness, MemberCondition};
    use shoal_protocol::region::Area;

    use super::*;

    #[test]
    fn a_drain_needs_another_region_only_for_a_common_majority() {
        let unneeded_by = |node: u64, reached: &[&str], locks_in: &[&str]| {
            let members =
                [(1, "eu"), (2, "eu"), (3, "eu"), (4, "us"), (5, "ap")].map(|(id, region)| {
                    MemberStatus {
                        endpoint: NodeEndpoint {
                            node: NodeId(id),
                            name: String::new(),
                            zone: String::new(),
                            weight: 1,
                            addresses: Vec::new(),
                            region: region.into(),
                        },
                        liveness: Liveness::Alive,
                        linked: reached.contains(&region),
                        version: String::new(),
                        incarnation: None,
                        in_layout: true,
                        catching_up: false,
                        presence: Presence::Stays,
                        condition: MemberCondition::Working,
                        round_trip_us: None,
                        warnings: Vec::new(),
                        progress: RepairProgress::default(),
                    }
                });
            let mut spec = KeyspaceSpec::new(KeyspaceLayout::Key, KeyspaceKind::Consistent);
            spec.class.is_spread = true;
            let area = Some(Area::new("locks", locks_in.iter().copied()));
            let locks = KeyspaceInfo {
                id: KeyspaceId(1),
                name: KeyspaceName::new("locks").unwrap(),
                spec,
                area,
                is_renamed: false,
            };
            unneeded(&members, &[locks], NodeId(node)).iter().map(|node| node.0).collect::<Vec<_>>()
        };
        assert_eq!(unneeded_by(1, &["eu", "us"], &["eu"]), [4, 5, 1]);
        assert_eq!(unneeded_by(1, &["eu", "us"], &["eu", "us", "ap"]), [1]);
        assert_eq!(unneeded_by(1, &["eu"], &["eu", "us", "ap"]), [4, 5, 1]);
        assert_eq!(unneeded_by(1, &["eu"], &["eu", "us"]), [5, 1]);
        assert_eq!(unneeded_by(4, &["eu", "us"], &["eu"]), [4]);
    }
}
