//! `shoal dev stop`, `start`, `add` and `remove`: change the nodes of a running development
//! cluster.
//!
//! Shape: the running `shoal dev` only stops and starts processes. These commands do the waiting,
//! so that it stays free for other orders. Invariant: the data of a node is deleted only after the
//! other nodes have taken over its partitions.

use std::path::Path;

use serde_json::json;
use shoal_client::Client;
use shoal_client::url::ClusterUrl;

use super::control::{NodeOrder, send_order};
use super::{chaos, directory, faults, login, nodes, readiness};
use crate::cluster::layout;
use crate::connection::{Connect, ControlAccess, DevInfo, DevNode, dev_does_not_run};
use crate::terminal::failure::{ENDED, Failure};
use crate::terminal::output::{Output, note};

#[derive(Debug, clap::Subcommand)]
pub(super) enum DevCommand {
    #[command(flatten)]
    Nodes(NodeCommand),
    #[command(flatten)]
    Faults(faults::FaultCommand),
    Chaos(chaos::ChaosArgs),
    /// Print an access token of a user of the development login. It lasts 24 hours.
    Token(login::DevTokenArgs),
    /// Run only the development login, for another cluster on this machine, and apply a policy to
    /// that cluster.
    Login(login::LoginArgs),
}

/// Change the nodes of the `shoal dev` that runs in another terminal.
#[derive(Debug, clap::Subcommand)]
pub(super) enum NodeCommand {
    /// Stop a node; its data stays.
    Stop {
        /// Name of the node, such as n3.
        node: String,
    },
    /// Start a stopped, killed or paused node, and wait until it serves.
    Start {
        /// Name of the node, such as n3.
        node: String,
    },
    /// Start a new node on the next port, and wait until it has joined. Its share of the data
    /// follows.
    Add {
        /// Its region, which can be a new one [default: that of the first node].
        #[arg(long, value_parser = crate::cluster::region::name)]
        region: Option<String>,
    },
    /// Move the data of a node to the others, then stop the node and delete its directory.
    Remove {
        /// Name of the node, such as n3.
        node: String,
    },
}

/// A running `shoal dev`, as another process sees it.
pub(super) struct RunningDev<'a> {
    pub(super) path: &'a Path,
    pub(super) url: ClusterUrl,
    pub(super) token: String,
    pub(super) access: ControlAccess,
}

pub(super) async fn run(
    command: DevCommand,
    path: &Path,
    connect: &Connect,
    out: &mut Output,
) -> Result<(), Failure> {
    let info = || DevInfo::read(path)?.ok_or_else(dev_does_not_run);
    match command {
        DevCommand::Nodes(command) => {
            change_nodes(command, &RunningDev::new(path, info()?)?, out).await
        }
        DevCommand::Faults(command) => {
            faults::run(command, &RunningDev::new(path, info()?)?, out).await
        }
        DevCommand::Chaos(args) => chaos::run(args, &RunningDev::new(path, info()?)?).await,
        DevCommand::Token(args) => login::token(args, &info()?, out).await,
        DevCommand::Login(args) => login::run(args, connect, out).await,
    }
}

async fn change_nodes(
    command: NodeCommand,
    dev: &RunningDev<'_>,
    out: &mut Output,
) -> Result<(), Failure> {
    if matches!(command, NodeCommand::Add { .. } | NodeCommand::Remove { .. }) {
        let nodes = send_order(&dev.access, &NodeOrder::List).await?;
        if let Some(node) = nodes.iter().find(|node| node.paused || !node.cut_from.is_empty()) {
            return Err(Failure::usage(format!(
                "{} is paused or has a cut link; run `shoal dev heal` first",
                node.name
            )));
        }
    }

    let (node, state) = match command {
        NodeCommand::Stop { node } => (
            named(&node, &send_order(&dev.access, &NodeOrder::Stop(node.clone())).await?)?,
            "stopped",
        ),
        NodeCommand::Start { node } => {
            let nodes = send_order(&dev.access, &NodeOrder::Start(node.clone())).await?;
            (dev.serving(named(&node, &nodes)?).await?, "serving")
        }
        NodeCommand::Add { region } => {
            let added = send_order(&dev.access, &NodeOrder::Add(region))
                .await?
                .pop()
                .ok_or_else(dev_does_not_run)?;
            let added = dev.serving(added).await?;
            layout::until_member(&dev.client(vec![added.address.clone()]).await?, &added.name)
                .await?;
            (added, "joined")
        }
        NodeCommand::Remove { node } => (dev.remove(&node).await?, "removed"),
    };
    print(&node, state, out)
}

pub(super) fn print(node: &DevNode, state: &str, out: &mut Output) -> Result<(), Failure> {
    if out.is_json() {
        return out
            .document(&json!({ "name": node.name, "address": node.address, "state": state }));
    }
    out.line(format_args!("{}  {}  {state}", node.name, node.address))
}

impl<'a> RunningDev<'a> {
    fn new(path: &'a Path, info: DevInfo) -> Result<Self, Failure> {
        Ok(Self {
            path,
            url: info.url.parse()?,
            token: directory::token_in(path)?,
            access: info.control,
        })
    }

    /// Ends all faults, and waits until the running nodes serve and reach each other.
    pub(super) async fn heal(&self) -> Result<Vec<DevNode>, Failure> {
        let nodes = send_order(&self.access, &NodeOrder::Heal).await?;
        for node in nodes.iter().filter(|node| node.running) {
            self.serving(node.clone()).await?;
        }
        Ok(nodes)
    }

    /// Waits until a node that was just started serves.
    async fn serving(&self, node: DevNode) -> Result<DevNode, Failure> {
        let running_count = async || {
            let nodes = send_order(&self.access, &NodeOrder::List).await?;
            if !named(&node.name, &nodes)?.running {
                let ended = Failure::new(ENDED, format!("{} did not start", node.name));
                return Err(ended.hint(directory::last_lines(self.path, &node.name)));
            }
            Ok(nodes
                .iter()
                .filter(|other| {
                    other.running && !other.paused && !other.cut_from.contains(&node.name)
                })
                .count())
        };
        readiness::of_node(&self.url, &node.address, &self.token, running_count).await?;
        Ok(node)
    }

    async fn client(&self, addresses: Vec<String>) -> Result<Client, Failure> {
        let url = ClusterUrl { addresses, ..self.url.clone() };
        Ok(Client::builder().access_token(&self.token).connect(&url.to_string()).await?)
    }

    async fn remove(&self, name: &str) -> Result<DevNode, Failure> {
        let nodes = send_order(&self.access, &NodeOrder::List).await?;
        let node = named(name, &nodes)?;
        let others = nodes.into_iter().filter(|other| other.running && other.name != name);
        let addresses: Vec<_> = others.map(|other| other.address).collect();
        if addresses.is_empty() {
            return Err(Failure::usage(format!(
                "no other node runs that could take the data of {name}"
            )));
        }

        note(format_args!(
            "moving the data of {name} to the other nodes; `shoal cluster status` shows what is left"
        ));
        layout::remove_from_layout(&self.client(addresses).await?, name, node.running).await?;
        send_order(&self.access, &NodeOrder::Remove(name.to_owned())).await?;
        Ok(node)
    }
}

fn named(name: &str, nodes: &[DevNode]) -> Result<DevNode, Failure> {
    nodes.iter().find(|node| node.name == name).cloned().ok_or_else(|| nodes::unknown(name, nodes))
}
