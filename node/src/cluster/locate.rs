//! `shoal ring` prints the nodes of a keyspace, `shoal locate` those of a key. One node responds,
//! from its routing table and its view of the other nodes.

use std::collections::BTreeMap;

use serde_json::json;
use shoal_client::Client;
use shoal_protocol::address::{Address, KeyspaceName};
use shoal_protocol::client::{KeyspaceInfo, Routes};
use shoal_protocol::id::NodeId;

use super::keyspace::name;
use super::region::zone_text;
use crate::connection::{Connect, address};
use crate::terminal::failure::Failure;
use crate::terminal::output::Output;

/// Print how much of a keyspace each node holds.
#[derive(Debug, clap::Args)]
pub(crate) struct RingArgs {
    /// The keyspace.
    #[arg(value_name = "KEYSPACE", value_parser = name)]
    keyspace: KeyspaceName,
}

/// Print the nodes that hold a key.
#[derive(Debug, clap::Args)]
pub(crate) struct LocateArgs {
    /// KEYSPACE/COLLECTION/KEY or KEYSPACE/KEY
    #[arg(value_parser = address)]
    address: Address,
}

pub(crate) async fn ring(
    args: RingArgs,
    connect: &Connect,
    out: &mut Output,
) -> Result<(), Failure> {
    let client = connect.open().await?;
    let keyspace = client.keyspace(args.keyspace.as_str()).await?;
    let class = keyspace.info().spec.class;
    let routes = client.routes(class).await?;
    let alive = liveness(&client).await?;
    let shares = shares(&routes, replicas_max(keyspace.info()));
    let rows = routes.nodes.iter().zip(&shares);

    if out.is_json() {
        let nodes: Vec<_> = rows
            .map(|(node, share)| {
                json!({
                    "name": node.name,
                    "node": node.node.to_string(),
                    "zone": node.zone,
                    "weight": node.weight,
                    "region": node.region,
                    "addresses": node.addresses,
                    "alive": alive.get(&node.node),
                    "partitions": share.held,
                    "first_of": share.first,
                })
            })
            .collect();
        let document = json!({
            "keyspace": args.keyspace.as_str(),
            "partitions": routes.preference.len(),
            "replicas": class.n,
            "view": routes.view.to_string(),
            "nodes": nodes,
        });
        return out.document(&document);
    }

    let head = ["NODE", "ZONE", "WEIGHT", "ADDRESS", "STATE", "PARTITIONS", "FIRST REPLICA"]
        .map(str::to_owned)
        .to_vec();
    let rows = rows.map(|(node, share)| {
        vec![
            node.name.clone(),
            zone_text(&node.region, &node.zone),
            node.weight.to_string(),
            node.addresses.join(","),
            state(&alive, node.node).to_owned(),
            format!("{} ({}%)", share.held, percent(share.held, routes.preference.len())),
            share.first.to_string(),
        ]
    });
    out.table(&std::iter::once(head).chain(rows).collect::<Vec<_>>())
}

pub(crate) async fn locate(
    args: LocateArgs,
    connect: &Connect,
    out: &mut Output,
) -> Result<(), Failure> {
    let client = connect.open().await?;
    let keyspace = client.keyspace(args.address.keyspace.as_str()).await?;
    let info = keyspace.info();
    // Fails if the address does not fit the keyspace's layout.
    client.key(&args.address).await?;

    let class = info.spec.class;
    let routes = client.routes(class).await?;
    let alive = liveness(&client).await?;
    let partition = args.address.place(info.id).partition(class).index;
    let preference = routes.preference.get(usize::from(partition)).map_or(&[][..], Vec::as_slice);
    let nodes: Vec<_> =
        preference.iter().filter_map(|index| routes.nodes.get(usize::from(*index))).collect();
    let role = |at: usize| if at < replicas_max(info) { "primary" } else { "fallback" };

    if out.is_json() {
        let list = nodes.iter().enumerate().map(|(at, node)| {
            json!({
                "name": node.name,
                "node": node.node.to_string(),
                "zone": node.zone,
                "addresses": node.addresses,
                "alive": alive.get(&node.node),
                "role": role(at),
                "region": node.region,
            })
        });
        let document = json!({
            "address": args.address.to_string(),
            "partition": partition,
            "preference": list.collect::<Vec<_>>(),
        });
        return out.document(&document);
    }

    out.line(format_args!("{} is in partition {partition}", args.address))?;
    let head = ["NODE", "ROLE", "ZONE", "ADDRESS", "STATE"].map(str::to_owned).to_vec();
    let rows = nodes.iter().enumerate().map(|(at, node)| {
        vec![
            node.name.clone(),
            role(at).to_owned(),
            zone_text(&node.region, &node.zone),
            node.addresses.join(","),
            state(&alive, node.node).to_owned(),
        ]
    });
    out.table(&std::iter::once(head).chain(rows).collect::<Vec<_>>())
}

/// Returns the most replicas of a key, in all regions together.
pub(crate) fn replicas_max(info: &KeyspaceInfo) -> usize {
    let class = info.spec.class;
    // A consistent keyspace spreads its `n` replicas over its regions. Others have `n` in each.
    let regions_count = match &info.area {
        Some(area) if !class.is_spread => area.regions.len(),
        Some(_) | None => 1,
    };
    usize::from(class.n) * regions_count
}

/// Number of partitions of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct PartitionCounts {
    /// Partitions of which the node is a primary replica.
    held: usize,
    /// Partitions of which the node is the first replica.
    first: usize,
}

fn shares(routes: &Routes, replicas: usize) -> Vec<PartitionCounts> {
    let mut shares = vec![PartitionCounts::default(); routes.nodes.len()];
    for preference in &routes.preference {
        for (at, index) in preference.iter().take(replicas).enumerate() {
            if let Some(share) = shares.get_mut(usize::from(*index)) {
                share.held += 1;
                share.first += usize::from(at == 0);
            }
        }
    }
    shares
}

/// Asks a node which others it can reach.
async fn liveness(client: &Client) -> Result<BTreeMap<NodeId, bool>, Failure> {
    let status = client.status().await?;
    let itself = status.node;
    let of = |node, alive| (node, alive || node == itself);
    Ok(status
        .members
        .iter()
        .map(|member| of(member.endpoint.node, member.is_reachable()))
        .collect())
}

fn state(alive: &BTreeMap<NodeId, bool>, node: NodeId) -> &'static str {
    match alive.get(&node) {
        Some(true) => "alive",
        Some(false) => "down",
        None => "unknown",
    }
}

fn percent(part: usize, whole: usize) -> usize {
    (part * 100).checked_div(whole).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use shoal_protocol::client::NodeEndpoint;
    use shoal_protocol::id::ViewId;

    use super::*;

    #[test]
    fn fallbacks_do_not_count_as_holders() {
        let node = |n| NodeEndpoint {
            node: NodeId(n),
            name: String::new(),
            zone: String::new(),
            weight: 100,
            addresses: vec![],
            region: String::new(),
        };
        let routes = Routes {
            slow: Vec::new(),
            view: ViewId(1),
            nodes: vec![node(1), node(2), node(3)],
            preference: vec![vec![0, 1, 2], vec![2, 0, 1]],
        };
        let held: Vec<_> =
            shares(&routes, 2).iter().map(|share| (share.held, share.first)).collect();
        assert_eq!(held, [(2, 1), (1, 0), (1, 1)]);
    }
}
