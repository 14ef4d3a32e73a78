//! `shoal cluster`: chooses the nodes that hold data, and follows the rebalancing.
//!
//! A change is accepted once a majority of the nodes stored it. The data moves afterwards, while
//! all requests are served. `--wait` waits for that, and shows the progress. Source:
//! docs/runbooks/growing.md#changing-the-layout.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use indicatif::HumanBytes;
use serde_json::json;
use shoal_client::Client;
use shoal_protocol::client::{MemberStatus, Status};
use shoal_protocol::cluster::{LayoutChange, LayoutNode, Layouts, RoleChange};
use shoal_protocol::id::NodeId;
use shoal_protocol::layout::NodeRole;
use shoal_protocol::member::Liveness;
use shoal_server::auth::secret::node_id;
use shoal_server::json::reports;

use super::region::zone_text;
use super::transfer::line;
use super::waiting::wait_until_settled;
use crate::connection::Connect;
use crate::terminal::failure::{Failure, NOT_FOUND, NOT_SERVING};
use crate::terminal::output::{Output, confirms, note, plural, plural_as};

/// Choose the nodes that hold data.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Print the layouts, each node's share, and what rebalancing is waiting for.
    Status,
    /// Make a node a member that holds data, or cancel its leaving.
    Join(RoleArgs),
    /// Change a member's weight or zone.
    Set(RoleArgs),
    /// Move all data off a node. It can be stopped once that is done.
    #[command(visible_alias = "decommission")]
    Leave(Leave),
    /// Replace a node that will not return; its data is copied from the other replicas.
    Remove(Remove),
    /// Go on without the writes that only lost disks had, when `shoal status` reports such a loss.
    ///
    /// Consistent keys become available again. Locks that were held can then be granted again, and
    /// sequences can repeat numbers, so stop their users first. If the disks still exist, start the
    /// nodes with them instead.
    AcceptDataLoss {
        /// Do not ask.
        #[arg(long, short)]
        yes: bool,
    },
    /// Print how the staged or running rebalancing changes each node's share, and how much data
    /// moves.
    Plan,
    /// Apply the staged changes.
    Commit(Wait),
}

#[derive(Debug, clap::Args)]
pub(crate) struct RoleArgs {
    /// Name or id of the node.
    node: String,
    /// The node's share of the data relative to the other nodes.
    #[arg(long)]
    weight: Option<u32>,
    /// The failure domain of the node, such as a rack or a data centre.
    #[arg(long)]
    zone: Option<String>,
    /// Only stage the change, for `shoal cluster plan` and `commit`.
    #[arg(long, conflicts_with = "wait")]
    stage: bool,
    #[command(flatten)]
    wait: Wait,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Leave {
    /// Name or id of the node.
    node: String,
    /// Only stage the change, for `shoal cluster plan` and `commit`.
    #[arg(long, conflicts_with = "wait")]
    stage: bool,
    #[command(flatten)]
    wait: Wait,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Remove {
    /// Name or id of the node.
    node: String,
    /// Remove the node even if too few other replicas are reachable to rule out the loss of
    /// acknowledged writes.
    #[arg(long)]
    accept_data_loss: bool,
    #[command(flatten)]
    wait: Wait,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Wait {
    /// Wait until the data has moved, and no partition is under-replicated.
    #[arg(long)]
    pub(super) wait: bool,
}

pub(crate) async fn run(
    command: Command,
    connect: &Connect,
    out: &mut Output,
) -> Result<(), Failure> {
    let client = connect.open().await?;
    let (change, waits) = match command {
        Command::Status => return print(&client, &client.layouts().await?, out).await,
        Command::Plan => return plan(&client, out).await,
        Command::Join(args) => {
            if args.wait.wait {
                until_known(&client, &args.node).await;
            }
            (set(&client, &args, Some(false)).await?, args.wait.wait)
        }
        Command::Set(args) => (set(&client, &args, None).await?, args.wait.wait),
        Command::Leave(args) => {
            // Files that were set aside do not move with the data, and their warning leaves with
            // the node.
            let warnings = client.status().await?.warnings;
            for text in
                warnings.iter().filter(|warning| warning.contains("#files-that-were-set-aside"))
            {
                note(text);
            }
            let role = RoleChange { leaving: Some(true), ..RoleChange::default() };
            let node = find(&client, &args.node).await?;
            (LayoutChange::Set { node, role, staged: args.stage }, args.wait.wait)
        }
        Command::Remove(args) => {
            let node = find(&client, &args.node).await?;
            until_down(&client, node).await?;
            (LayoutChange::Remove { node, accept_data_loss: args.accept_data_loss }, args.wait.wait)
        }
        Command::AcceptDataLoss { yes } => return accept_data_loss(&client, yes, out).await,
        Command::Commit(args) => (LayoutChange::Commit, args.wait),
    };
    print(&client, &apply(&client, change, waits).await?, out).await
}

/// Makes a change, and with `waits` follows it until the data has moved.
pub(super) async fn apply(
    client: &Client,
    change: LayoutChange,
    waits: bool,
) -> Result<Layouts, Failure> {
    // The nodes that the change is about must themselves confirm that it is complete.
    let named = if let LayoutChange::Set { node, .. } = &change {
        vec![*node]
    } else if waits && matches!(change, LayoutChange::Commit) {
        let layouts = client.layouts().await?;
        let staged = layouts.nodes.iter().filter(|node| node.staged.is_some());
        staged.map(|node| node.node).collect()
    } else {
        Vec::new()
    };
    let layouts =
        client.change_layout(change).await.map_err(|error| match Failure::from(error) {
            failure if failure.code() == "unknown" => {
                failure.hint("`shoal cluster status` shows whether the change was made")
            }
            failure => failure,
        })?;
    if waits { wait_until_settled(client, &named).await } else { Ok(layouts) }
}

async fn accept_data_loss(client: &Client, yes: bool, out: &mut Output) -> Result<(), Failure> {
    let losses = unaccepted_losses(client.status().await?);
    for text in losses.iter() {
        note(text);
    }
    let risk = "consistent keys that are unavailable can go back to older values, transactions lose a part, \
        and held locks be granted again";
    if !losses.is_empty()
        && !yes
        && !confirms(format_args!("Accept this loss permanently? Then {risk}."))?
    {
        return Err(Failure::usage("nothing was accepted")
            .hint(format_args!("--yes accepts the loss; then {risk}")));
    }
    client.change_layout(LayoutChange::AcceptDataLoss).await?;
    if out.is_json() {
        out.document(&json!({ "accepted": losses }))
    } else {
        out.line("accepted the loss")
    }
}

/// Returns the warnings that `accept-data-loss` would end.
pub(crate) fn unaccepted_losses(status: Status) -> Vec<String> {
    status
        .warnings
        .into_iter()
        .filter(|warning| warning.contains("`shoal cluster accept-data-loss`"))
        .collect()
}

/// Takes a node out of the layout, and waits until the others have its data. A running node hands
/// its data over; that of a stopped one is copied from the other replicas.
pub(crate) async fn remove_from_layout(
    client: &Client,
    name: &str,
    is_running: bool,
) -> Result<(), Failure> {
    let node = node_id(client.status().await?.cluster, name);
    if is_running {
        until_member(client, name).await?;
        let role = RoleChange { leaving: Some(true), ..RoleChange::default() };
        client.change_layout(LayoutChange::Set { node, role, staged: false }).await?;
    } else if has_role(client, node).await? {
        until_down(client, node).await?;
        client.change_layout(LayoutChange::Remove { node, accept_data_loss: false }).await?;
    }
    wait_until_settled(client, &[]).await.map(drop)
}

/// Waits until a new node is in the layout. A node serves some seconds before that.
pub(crate) async fn until_member(client: &Client, name: &str) -> Result<(), Failure> {
    let node = node_id(client.status().await?.cluster, name);
    let joined = async {
        while !has_role(client, node).await? {
            tokio::time::sleep(POLL_EVERY).await;
        }
        Ok(())
    };
    let late = |_| Failure::new(NOT_SERVING, format!("{name} runs, but has not joined yet"));
    let joined = tokio::time::timeout(JOINED_WITHIN, joined).await.map_err(late);
    joined.map_err(|late| late.hint("`shoal cluster status` shows what the cluster waits for"))?
}

async fn has_role(client: &Client, node: NodeId) -> Result<bool, Failure> {
    Ok(client.layouts().await?.nodes.iter().any(|known| known.node == node && known.role.is_some()))
}

async fn set(
    client: &Client,
    args: &RoleArgs,
    leaving: Option<bool>,
) -> Result<LayoutChange, Failure> {
    let role = RoleChange { zone: args.zone.clone(), weight: args.weight, leaving };
    Ok(LayoutChange::Set { node: find(client, &args.node).await?, role, staged: args.stage })
}

/// Finds a node by name or id among the members and the nodes of the layout.
pub(crate) async fn find(client: &Client, wanted: &str) -> Result<NodeId, Failure> {
    let status = client.status().await?;
    let layouts = client.layouts().await?;
    let members =
        status.members.into_iter().map(|member| (member.endpoint.node, member.endpoint.name));
    let listed = layouts.nodes.into_iter().map(|node| (node.node, node.name));
    let mut known = members.chain(listed);
    // A node that was restarted does not know the names of members that are down, but an id follows
    // from its name.
    let named = node_id(status.cluster, wanted);
    let found =
        known.find(|(node, name)| name == wanted || *node == named || node.to_string() == wanted);
    let hint = "`shoal members` lists the nodes; a new one appears some seconds after it has reached a seed";
    found
        .map(|(node, _)| node)
        .ok_or_else(|| Failure::new(NOT_FOUND, format!("node `{wanted}` not found")).hint(hint))
}

/// Gives a node that was just started time to reach its seeds.
async fn until_known(client: &Client, wanted: &str) {
    let began = Instant::now();
    let mut is_first = true;
    while began.elapsed() < JOINED_WITHIN
        && find(client, wanted).await.is_err_and(|failure| failure.code() == NOT_FOUND.name())
    {
        if std::mem::take(&mut is_first) {
            note(format_args!("waiting for {wanted}, which the cluster does not know yet"));
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// Gives gossip time to find out that a silent node is down, because only such a node can be
/// removed.
pub(super) async fn until_down(client: &Client, node: NodeId) -> Result<(), Failure> {
    let is_undecided = |member: &MemberStatus| {
        member.endpoint.node == node
            && !member.linked
            && matches!(member.liveness, Liveness::Alive | Liveness::Suspect)
    };
    let decided = async {
        while client.status().await?.members.iter().any(is_undecided) {
            tokio::time::sleep(POLL_EVERY).await;
        }
        Ok(())
    };
    // If other members still reach the node, the removal is refused with that reason.
    tokio::time::timeout(DOWN_WITHIN, decided).await.unwrap_or(Ok(()))
}

pub(super) async fn print(
    client: &Client,
    layouts: &Layouts,
    out: &mut Output,
) -> Result<(), Failure> {
    let transfer = reports::total_progress(&client.repair().await?);
    if out.is_json() {
        let mut document = reports::layouts(layouts);
        document["transfer"] = json!(transfer);
        return out.document(&document);
    }

    match layouts.active.split_first() {
        None => out.line("layout    none; the cluster has not formed yet")?,
        Some((target, older)) => {
            out.line(format_args!("layout    {target}"))?;
            older.iter().try_for_each(|older| {
                out.line(format_args!("older     {older}, being replaced"))
            })?;
        }
    }
    if transfer.left > 0 {
        out.line(format_args!("transfer  {}", line(&transfer, out.is_terminal())))?;
    }

    let names = |nodes: &[NodeId]| {
        nodes.iter().map(|node| name(layouts, *node)).collect::<Vec<_>>().join(", ")
    };
    if !layouts.parting.is_empty() {
        out.line(format_args!(
            "waiting   {} to deliver the writes it holds for other nodes",
            names(&layouts.parting)
        ))?;
    }
    for wait in &layouts.waits {
        if !wait.unfenced.is_empty() {
            out.line(format_args!("waiting   {} to learn of the layout", names(&wait.unfenced)))?;
        }
        if !wait.unsynced.is_empty() {
            out.line(format_args!(
                "waiting   {} to receive all of their data",
                names(&wait.unsynced)
            ))?;
        }
    }

    out.line("")?;
    out.table(&table(layouts))?;
    unusable(layouts, out)?;

    // Warn of a region with exactly two zones: one of them has most replicas of each key.
    let holders = layouts.nodes.iter().filter(|node| node.partitions.1 > 0);
    let zones: BTreeSet<_> = holders
        .filter_map(|node| node.role.as_ref())
        .map(|role| (&role.region, &role.zone))
        .collect();
    if zones
        .iter()
        .any(|(region, _)| zones.iter().filter(|(other, _)| other == region).count() == 2)
    {
        out.line("")?;
        out.line("There are two zones. If one is lost, many keys have no majority: see docs/operations/tuning.md#zones.")?;
    }
    if layouts.nodes.iter().any(|node| node.staged.is_some()) {
        out.line("")?;
        out.line("Changes are staged: see `shoal cluster plan`, then `shoal cluster commit`.")?;
    }
    Ok(())
}

async fn plan(client: &Client, out: &mut Output) -> Result<(), Failure> {
    let layouts = &client.layouts_weighed().await?;
    if out.is_json() {
        return out.document(&reports::layouts(layouts));
    }
    if layouts.nodes.iter().all(|node| node.staged.is_none()) && layouts.active.len() < 2 {
        // A node that catches up receives data under one layout.
        let transfer = reports::total_progress(&client.repair().await?);
        if transfer.left > 0 {
            return out.line(format_args!(
                "no change is staged, but data is still moving: {}",
                line(&transfer, false)
            ));
        }
        return out.line("no change is staged or running");
    }
    out.table(&table(layouts))?;
    unusable(layouts, out)?;
    out.line("")?;
    for moves in &layouts.moves {
        let class = moves.class;
        let copies = plural_as(moves.partitions, "partition copy moves", "partition copies move");
        let bytes =
            moves.bytes.map_or_else(String::new, |bytes| format!(", {}", HumanBytes(bytes)));
        out.line(format_args!("{class}: {copies}{bytes}"))?;
    }
    Ok(())
}

/// Prints the nodes that cannot receive as much data as their weight asks for.
fn unusable(layouts: &Layouts, out: &mut Output) -> Result<(), Failure> {
    let mut first = true;
    for node in layouts.nodes.iter().filter(|node| node.unusable > 0) {
        if std::mem::take(&mut first) {
            out.line("")?;
        }
        let name = name(layouts, node.node);
        let more = plural(node.unusable, "more partition");
        out.line(format_args!(
            "unusable  {name} has the weight for {more}, but a node holds a partition once, and a zone only its part of the copies"
        ))?;
    }
    Ok(())
}

fn table(layouts: &Layouts) -> Vec<Vec<String>> {
    let is_weighed = layouts.nodes.iter().any(|node| node.bytes.is_some());
    let mut head = vec!["NAME", "NODE", "ZONE", "WEIGHT", "STATE", "PARTITIONS", "STAGED"];
    if is_weighed {
        head.insert(BYTES_COLUMN, "DATA");
    }

    let row = |node: &LayoutNode| {
        let role =
            |what: fn(&NodeRole) -> String| node.role.as_ref().map_or_else(|| "-".to_owned(), what);
        let mut cells = vec![
            node.name.clone(),
            node.node.to_string(),
            role(|role| zone_text(&role.region, &role.zone)),
            role(|role| role.weight.to_string()),
            if node.has_left {
                "left".to_owned()
            } else {
                role(|role| reports::role_word(role.state).to_owned())
            },
            change(node.partitions.0, node.partitions.1),
            node.staged.as_ref().map_or_else(|| "-".to_owned(), staged),
        ];
        if let Some((before, after)) = node.bytes {
            cells.insert(BYTES_COLUMN, change(HumanBytes(before), HumanBytes(after)));
        }
        cells
    };

    // A removed node stays in the layout. Once its name is forgotten, only `--json` lists it.
    let is_shown =
        |node: &&LayoutNode| !(node.has_left && node.name.is_empty() && node.staged.is_none());
    std::iter::once(head.into_iter().map(str::to_owned).collect())
        .chain(layouts.nodes.iter().filter(is_shown).map(row))
        .collect()
}

/// Formats a value before and after the rebalancing; once if both are equal.
fn change(before: impl ToString, after: impl ToString) -> String {
    let before = before.to_string();
    let after = after.to_string();
    if before == after { after } else { format!("{before} -> {after}") }
}

fn staged(role: &NodeRole) -> String {
    format!("{}, zone {}, weight {}", reports::role_word(role.state), role.zone, role.weight)
}

fn name(layouts: &Layouts, node: NodeId) -> String {
    let known = layouts.nodes.iter().find(|known| known.node == node && !known.name.is_empty());
    known.map_or_else(|| node.to_string(), |known| known.name.clone())
}

/// Position of the column with the size of the data.
const BYTES_COLUMN: usize = 6;
/// Interval between checks of a node.
const POLL_EVERY: Duration = Duration::from_millis(250);
/// Time in which a new node joins, unless the cluster waits for something. Guess: a multiple of the
/// usual time. A shorter time gives up on slow nodes; a longer one reports a wrong name later.
const JOINED_WITHIN: Duration = Duration::from_secs(60);
/// Time after which gossip has declared a dead node down. Guess: a multiple of the usual time. With
/// less, the removal of a node that has just failed is refused; with more, other refusals come
/// later.
const DOWN_WITHIN: Duration = Duration::from_secs(30);
