//! `shoal drain`: prepares a node for a pause. It remains an owner of its data; a restart ends the drain.

use std::time::{Duration, Instant};

use serde_json::json;
use shoal_client::Client;
use shoal_protocol::client::{MemberStatus, MemberView, Status};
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
        tokio::time::sleep(LOOK_AGAIN).await;
    }
    if out.is_json() {
        return out.document(&json!({ "node": node.to_string(), "may_be_stopped": true }));
    }
    out.line(format_args!("{} can be stopped now; it takes requests again after a restart", args.node))
}

/// Fails unless the cluster can do without the node within `PATIENCE`.
async fn check_may_stop(client: &Client, node: NodeId, name: &str) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let is_rebalancing = client.layouts().await?.active.len() > 1;
        let mut reason = objection(&client.status().await?, node, is_rebalancing);
        if reason.is_none() {
            reason = client.member_views().await?.iter().find_map(|view| missing_link(view, node));
        }
        let Some(reason) = reason else { return Ok(()) };
        if began.elapsed() >= PATIENCE {
            return Err(Failure::new(NOT_SERVING, format!("{name} was not drained: {reason}"))
                .hint("bring the other nodes back first; with --force, requests can fail while this one is stopped"));
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}

/// Returns why the node should not be stopped now.
fn objection(status: &Status, node: NodeId, is_rebalancing: bool) -> Option<String> {
    let others = || status.members.iter().filter(|member| member.in_layout && member.endpoint.node != node);
    // A node that is the only cause may be stopped for its repair.
    let is_only_cause = !is_rebalancing && others().all(|member| member.is_complete());
    if status.under_replicated_partitions > 0 && !is_only_cause {
        return Some(redundancy::summary(status));
    }
    let drained = others().find(|member| member.presence != Presence::Stays)?;
    Some(format!("{} is drained, and has not restarted yet", drained.endpoint.name))
}

/// Names two holders other than `node` that have no link. The status of a node that reaches both does not show that.
fn missing_link(view: &MemberView, node: NodeId) -> Option<String> {
    let remains = |member: &&MemberStatus| member.in_layout && member.endpoint.node != node;
    let members = view.members.as_ref()?;
    let viewer = members.iter().filter(remains).find(|member| member.endpoint.node == view.node)?;
    let missed =
        members.iter().filter(remains).find(|member| member.endpoint.node != view.node && !member.is_reachable())?;
    Some(format!("{} does not reach {}", viewer.endpoint.name, missed.endpoint.name))
}

/// Time for which a refusal is put off. Guess: enough for a node that has just restarted to be confirmed.
const PATIENCE: Duration = Duration::from_secs(5);
/// Interval between checks whether the node is ready.
const LOOK_AGAIN: Duration = Duration::from_millis(250);
