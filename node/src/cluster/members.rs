//! `shoal members`: the members of the cluster as one node sees them or, with `--all`, as every
//! node sees them.
//!
//! The state of a member is `alive`, `suspect`, `down` or `stopped`, by gossip. `, no link` means
//! that the responding node has no connection for requests to it. `--all` asks every node and
//! prints a column for each, with `?` if it did not respond; this shows a path that fails in one
//! direction only. The state is followed by the round-trip time of a probe.

use shoal_protocol::client::{MemberStatus, MemberView};
use shoal_protocol::id::NodeId;
use shoal_protocol::member::{Liveness, Presence};
use shoal_server::json::reports;

use super::redundancy;
use super::region::zone_text;
use super::status::or_dash;
use crate::connection::Connect;
use crate::terminal::failure::Failure;
use crate::terminal::output::Output;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Ask every node, and print the views side by side.
    #[arg(long)]
    all: bool,
}

pub(crate) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let client = connect.open().await?;
    if !args.all {
        let status = client.status().await?;
        return if out.is_json() {
            out.document(&reports::members(&status.members))
        } else {
            out.table(&table(status.node, &status.members))
        };
    }
    let mut views = client.member_views().await?;
    views.sort_by(|one, other| one.name.cmp(&other.name));
    if out.is_json() {
        out.document(&reports::views(&views))
    } else {
        out.table(&views_table(&views))
    }
}

/// Returns one row per member, as `viewer` sees it.
pub(crate) fn table(viewer: NodeId, members: &[MemberStatus]) -> Vec<Vec<String>> {
    let head =
        ["NAME", "NODE", "ZONE", "WEIGHT", "ADDRESS", "STATE", "HOLDER", "VERSION", "INCARNATION"];
    let row = |member: &MemberStatus| {
        let MemberStatus { endpoint, version, incarnation, in_layout, .. } = member;
        let layout = if *in_layout { redundancy::fault(member).unwrap_or("yes") } else { "no" };
        vec![
            endpoint.name.clone(),
            endpoint.node.to_string(),
            zone_text(&endpoint.region, &endpoint.zone),
            endpoint.weight.to_string(),
            endpoint.addresses.join(","),
            state(viewer, member),
            layout.to_owned(),
            version.clone(),
            or_dash(*incarnation),
        ]
    };

    std::iter::once(head.map(str::to_owned).to_vec()).chain(members.iter().map(row)).collect()
}

/// Returns one row per member, with one column per responding node.
fn views_table(views: &[MemberView]) -> Vec<Vec<String>> {
    let name = |view: &MemberView| {
        if view.name.is_empty() { view.node.to_string() } else { view.name.clone() }
    };
    let head = std::iter::once("MEMBER".to_owned())
        .chain(views.iter().map(|view| format!("SEEN BY {}", name(view))));
    let row = |seen: &MemberView| {
        let by = |viewer: &MemberView| {
            let Some(members) = &viewer.members else { return "?".to_owned() };
            let found = members.iter().find(|member| member.endpoint.node == seen.node);
            found.map_or_else(
                || "unknown".to_owned(),
                |member| state(viewer.node, member) + &round_trip(member),
            )
        };
        std::iter::once(name(seen)).chain(views.iter().map(by)).collect()
    };
    std::iter::once(head.collect()).chain(views.iter().map(row)).collect()
}

fn round_trip(member: &MemberStatus) -> String {
    let is_current = member.linked && member.liveness == Liveness::Alive;
    let time = member
        .round_trip_us
        .filter(|_| is_current)
        .map(|us| format!(", {:.1} ms", f64::from(us) / 1_000.0));
    time.unwrap_or_default()
}

fn state(viewer: NodeId, member: &MemberStatus) -> String {
    let leaving = match member.presence {
        Presence::Stays => "",
        Presence::Parting => ", parting",
        Presence::Parted => ", may be stopped",
    };
    if member.endpoint.node == viewer {
        return format!("itself{leaving}");
    }
    let link = if member.linked || member.liveness != Liveness::Alive { "" } else { ", no link" };
    format!(
        "{}{link}{}",
        reports::state_word(member.liveness),
        if member.liveness.is_live() { leaving } else { "" }
    )
}
