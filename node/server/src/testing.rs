//! A real cluster inside a test: `Cluster::start(3).await`.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut cluster = shoal_server::testing::Cluster::start(3).await?;
//! let client = cluster.client().await?;
//! let visits = client.keyspace("app").await?.collection("stats")?.counter("visits")?;
//!
//! cluster.kill(0).await;
//! visits.add(1).await?;
//! cluster.restart(0).await?;
//!
//! cluster.split(&[2]).await;
//! assert_eq!(visits.read().await?, 1);
//! cluster.heal_all().await;
//! # Ok(()) }
//! ```
//!
//! Shape: each node is the same server as that of `shoal server`. It runs on a thread of its own,
//! with free loopback ports, a random secret, and data in a temporary directory. Nodes can be
//! killed, restarted and cut off from each other. Dropping the `Cluster` ends the nodes and deletes
//! the data.
//! Invariants: when `cut` returns, all traffic between the two nodes has stopped; clients still
//! reach both. Indexes begin with 0.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use shoal_client::Client;
use shoal_core::cluster::metadata::JoinMode;
use shoal_protocol::client::{KeyspaceKind, KeyspaceLayout, KeyspaceSpec, Status};
use shoal_protocol::id::NodeId;
use shoal_protocol::object::Conflict;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::auth::AccessConfig;
use crate::auth::secret::{ClusterSecret, ClusterSecrets, SECRET_BYTES};
use crate::config::limits::{DiskLimits, ServerLimits};
use crate::config::traces::TraceConfig;
use crate::config::{ServerConfig, WebConfig};
use crate::{Facts, RunningServer, Server, ServerFailure, Sockets, StartError};

/// A cluster of nodes in this process.
#[derive(Debug)]
pub struct Cluster {
    // Dropped in this order: the nodes must end before their data is deleted.
    nodes: Vec<Member>,
    cuts: BTreeSet<(usize, usize)>,
    ca_pin: String,
    /// The settings that all nodes have in common.
    template: ServerConfig,
    data: TempDir,
}

#[derive(Debug)]
struct Member {
    config: ServerConfig,
    node: NodeId,
    running: Option<RunningServer>,
    /// Holds the port while the node is down, so that the system gives it to no other socket.
    placeholder: Option<UdpSocket>,
}

/// The errors of a test cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// A node did not start.
    #[error("node {index} did not start: {error}")]
    Start {
        /// The index of the node.
        index: usize,
        error: StartError,
    },
    /// A node ended by itself.
    #[error("node {index}: {error}")]
    Ended {
        /// The index of the node.
        index: usize,
        error: ServerFailure,
    },
    /// The system had no temporary directory, port or randomness.
    #[error("cannot prepare a test cluster: {0}")]
    System(#[from] io::Error),
    /// The keyspaces could not be created.
    #[error("cannot create the keyspaces: {0}")]
    Keyspaces(#[from] shoal_client::Error),
    /// Some nodes did not serve, or did not find each other, in time.
    #[error("not settled after {} s: {reason}", SETTLED_WITHIN.as_secs())]
    NotSettled {
        /// The first node that was not ready, and the reason.
        reason: String,
    },
}

impl Cluster {
    /// Starts `count` nodes with the keyspaces of `shoal dev`, which [`DEV_KEYSPACES`] lists.
    ///
    /// # Errors
    /// `ClusterError`.
    pub async fn start(count: u16) -> Result<Self, ClusterError> {
        let cluster = Self::start_empty(count).await?;
        let client = cluster.client().await?;
        for (name, spec) in DEV_KEYSPACES {
            client.create_keyspace(name, spec).await?;
        }
        client.close().await;
        Ok(cluster)
    }

    /// Starts `count` nodes without keyspaces, and waits until they serve.
    ///
    /// # Errors
    /// `ClusterError`.
    pub async fn start_empty(count: u16) -> Result<Self, ClusterError> {
        Self::start_with(count, ServerLimits { disk: small_disk(), ..ServerLimits::default() })
            .await
    }

    /// Starts `count` nodes with these limits, and waits until they serve.
    ///
    /// # Errors
    /// `ClusterError`.
    pub async fn start_with(count: u16, limits: ServerLimits) -> Result<Self, ClusterError> {
        Self::start_nodes(count, limits, 0).await
    }

    /// Starts `count` nodes that each have this number of I/O threads, and waits until they serve.
    ///
    /// # Errors
    /// `ClusterError`.
    pub async fn start_with_io_threads(count: u16, io_threads: u8) -> Result<Self, ClusterError> {
        Self::start_nodes(
            count,
            ServerLimits { disk: small_disk(), ..ServerLimits::default() },
            io_threads,
        )
        .await
    }

    async fn start_nodes(
        count: u16,
        limits: ServerLimits,
        io_threads: u8,
    ) -> Result<Self, ClusterError> {
        let data = TempDir::new()?;
        let mut sockets = Vec::new();
        for index in 0..usize::from(count) {
            sockets.push(any_sockets(index)?);
        }

        // All nodes have the same two seeds. Through these they find each other, and then they
        // remember the addresses.
        let seeds = sockets.iter().take(2).map(|seed| Ok(seed.address()?.to_string()));
        let seeds = seeds.collect::<io::Result<_>>()?;
        let template = ServerConfig {
            data_dir: data.path().to_owned(),
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            name: String::new(),
            zone: String::new(),
            weight: 100,
            cluster: "test".to_owned(),
            cluster_id: None,
            secrets: Some(ClusterSecrets::one(random_secret()?)),
            certificate: None,
            seeds,
            expect: count,
            join: JoinMode::Auto,
            found_alone: count == 1,
            from_snapshot: false,
            advertise_peer: Vec::new(),
            advertise_client: Vec::new(),
            io_threads,
            shutdown_delay_ms: 0,
            web: WebConfig::default(),
            access: AccessConfig::open(),
            limits,
            traces: TraceConfig::default(),
            region: String::new(),
        };

        let mut cluster = Self {
            nodes: Vec::new(),
            cuts: BTreeSet::new(),
            ca_pin: String::new(),
            template,
            data,
        };
        for both in sockets {
            cluster.start_next(both, limits).await?;
        }
        cluster.settled().await?;
        Ok(cluster)
    }

    /// Starts a further node with these limits, and returns its index once it serves. The node
    /// joins by itself, and its share of the data moves to it afterwards.
    ///
    /// # Errors
    /// `ClusterError`.
    pub async fn add(&mut self, limits: ServerLimits) -> Result<usize, ClusterError> {
        let index = self.nodes.len();
        self.start_next(any_sockets(index)?, limits).await?;
        self.settled().await?;
        Ok(index)
    }

    async fn start_next(
        &mut self,
        sockets: Sockets,
        limits: ServerLimits,
    ) -> Result<(), ClusterError> {
        let index = self.nodes.len();
        let config = ServerConfig {
            data_dir: self.data.path().join(format!("node{index}")),
            listen: sockets.address()?,
            name: format!("node{index}"),
            zone: format!("zone{index}"),
            limits,
            ..self.template.clone()
        };
        let running = Server::start_on(config.clone(), sockets)
            .await
            .map_err(|error| ClusterError::Start { index, error })?;
        let Facts { node, ca_pin, .. } = running.facts().clone();
        self.ca_pin = ca_pin;
        self.nodes.push(Member { config, node, running: Some(running), placeholder: None });
        Ok(())
    }

    /// Returns the address at which clients reach a node, running or not.
    ///
    /// # Panics
    /// If there is no node with this index. This is true of all methods that take an index.
    #[must_use]
    pub fn address(&self, index: usize) -> SocketAddr {
        self.nodes[index].config.listen
    }

    /// Returns the id of a node.
    #[must_use]
    pub fn node(&self, index: usize) -> NodeId {
        self.nodes[index].node
    }

    /// Returns the fingerprint by which clients recognize the cluster: `sha256:` and 64 hex digits.
    #[must_use]
    pub fn ca_pin(&self) -> &str {
        &self.ca_pin
    }

    /// Returns the cluster's address for clients: `shoal://…/?ca=…`.
    #[must_use]
    pub fn url(&self) -> String {
        self.url_of(self.nodes.iter().map(|member| member.config.listen))
    }

    /// Connects a new client, which gets a session of its own.
    ///
    /// # Errors
    /// As `Client::connect`.
    pub async fn client(&self) -> Result<Client, shoal_client::Error> {
        Client::connect(&self.url()).await
    }

    /// Connects a new client that knows only one node, and reaches what that node can reach.
    ///
    /// # Errors
    /// As `Client::connect`.
    pub async fn client_of(&self, index: usize) -> Result<Client, shoal_client::Error> {
        Client::connect(&self.url_of([self.address(index)])).await
    }

    /// Returns a running node, for tests that look inside.
    #[must_use]
    pub fn running(&self, index: usize) -> Option<&RunningServer> {
        self.nodes[index].running.as_ref()
    }

    /// Ends a node as if its process had been killed. Its data stays. Does nothing if the node is
    /// not running.
    pub async fn kill(&mut self, index: usize) {
        if let Some(running) = self.nodes[index].running.take() {
            running.kill().await;
            self.hold_port(index);
        }
    }

    /// Stops a node gracefully.
    ///
    /// # Errors
    /// `ClusterError::Ended`: the node ended with an error.
    pub async fn stop(&mut self, index: usize) -> Result<(), ClusterError> {
        if let Some(running) = self.nodes[index].running.take() {
            running.shutdown().await.map_err(|error| ClusterError::Ended { index, error })?;
            self.hold_port(index);
        }
        Ok(())
    }

    /// Starts a node that was killed or stopped, at its old address with its old data. A running
    /// node is killed first.
    ///
    /// # Errors
    /// `ClusterError::Start`.
    pub async fn restart(&mut self, index: usize) -> Result<(), ClusterError> {
        self.kill(index).await;
        let member = &mut self.nodes[index];
        drop(member.placeholder.take());
        let running = Server::start(member.config.clone())
            .await
            .map_err(|error| ClusterError::Start { index, error })?;
        member.running = Some(running);
        self.apply_cuts(index).await;
        Ok(())
    }

    /// Stops all traffic between two nodes.
    pub async fn cut(&mut self, a: usize, b: usize) {
        self.cuts.insert((a.min(b), a.max(b)));
        self.apply_cuts(a).await;
        self.apply_cuts(b).await;
    }

    /// Lets two nodes communicate again.
    pub async fn heal(&mut self, a: usize, b: usize) {
        self.cuts.remove(&(a.min(b), a.max(b)));
        self.apply_cuts(a).await;
        self.apply_cuts(b).await;
    }

    /// Splits the network: the nodes of `side` reach each other, but none of the others. Clients
    /// still reach all nodes.
    pub async fn split(&mut self, side: &[usize]) {
        for inner in side {
            for outer in (0..self.nodes.len()).filter(|index| !side.contains(index)) {
                self.cut(*inner, outer).await;
            }
        }
    }

    /// Ends all cuts and splits.
    pub async fn heal_all(&mut self) {
        for (a, b) in self.cuts.clone() {
            self.heal(a, b).await;
        }
    }

    /// Waits until every running node serves, and reaches exactly those running nodes that it is
    /// not cut off from. Restarts the nodes that end to set their files aside, as `shoal server`
    /// does.
    ///
    /// # Errors
    /// `ClusterError::NotSettled` after 30 s; `ClusterError::Ended` if a node has ended for another
    /// reason.
    pub async fn settled(&mut self) -> Result<(), ClusterError> {
        let until = Instant::now() + SETTLED_WITHIN;
        loop {
            self.restart_ended().await?;
            match self.unsettled().await {
                None => return Ok(()),
                Some(reason) if Instant::now() >= until => {
                    return Err(ClusterError::NotSettled { reason });
                }
                Some(_) => sleep(POLL_EVERY).await,
            }
        }
    }

    async fn restart_ended(&mut self) -> Result<(), ClusterError> {
        for index in 0..self.nodes.len() {
            let Some(running) = self.running(index) else { continue };
            let has_ended = running.status().await.is_none();
            let Some(running) = self.nodes[index].running.take_if(|_| has_ended) else { continue };
            match running.ended().await {
                Ok(()) => self.hold_port(index),
                Err(ServerFailure::SetAside) => self.restart(index).await?,
                Err(error) => return Err(ClusterError::Ended { index, error }),
            }
        }
        Ok(())
    }

    /// Returns the data directory of a node.
    #[must_use]
    pub fn data_dir(&self, index: usize) -> &Path {
        &self.nodes[index].config.data_dir
    }

    /// Returns what the cluster still waits for; `None` if it is settled.
    async fn unsettled(&self) -> Option<String> {
        for (index, member) in self.nodes.iter().enumerate() {
            let Some(running) = &member.running else { continue };
            let Some(status) = running.status().await else {
                return Some(format!("node {index} has ended"));
            };
            if let Err(reason) = &status.serving {
                return Some(format!("node {index} does not serve: {reason}"));
            }
            for (other, wanted) in
                self.nodes.iter().enumerate().filter(|(other, _)| *other != index)
            {
                let is_wanted = wanted.running.is_some() && !self.is_cut(index, other);
                if is_alive(&status, wanted.node) != is_wanted {
                    let should = if is_wanted { "reach" } else { "have noticed the loss of" };
                    return Some(format!("node {index} should {should} node {other}"));
                }
            }
        }
        None
    }

    fn url_of(&self, addresses: impl IntoIterator<Item = SocketAddr>) -> String {
        let addresses: Vec<String> =
            addresses.into_iter().map(|address| address.to_string()).collect();
        format!("shoal://{}/?ca={}", addresses.join(","), self.ca_pin)
    }

    fn hold_port(&mut self, index: usize) {
        // The socket is connected to itself, so the system refuses the packets of clients as at a
        // closed port.
        let address = self.address(index);
        self.nodes[index].placeholder =
            UdpSocket::bind(address).ok().filter(|socket| socket.connect(address).is_ok());
    }

    fn is_cut(&self, a: usize, b: usize) -> bool {
        self.cuts.contains(&(a.min(b), a.max(b)))
    }

    async fn apply_cuts(&self, index: usize) {
        let others = (0..self.nodes.len()).filter(|other| self.is_cut(index, *other));
        let nodes = others.map(|other| self.nodes[other].node).collect();
        if let Some(running) = &self.nodes[index].running {
            running.cut(nodes).await;
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Waiting takes milliseconds, and the directory can only be deleted when no node writes to
        // it any more.
        for server in self.nodes.iter_mut().filter_map(|member| member.running.take()) {
            server.kill_blocking();
        }
    }
}

/// Runs an example of the client's documentation with a client of a new node. The example is
/// spawned, as a handler of a web framework is, so its futures must be `Send`.
///
/// # Panics
/// If the example fails.
#[doc(hidden)]
pub fn example<F>(run: impl FnOnce(Client) -> F)
where
    F: Future<Output = Result<(), Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
{
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime starts").block_on(async {
        let cluster = Cluster::start(1).await.expect("a node starts");
        // A busy machine must not fail the example.
        let builder = Client::builder().deadline(SETTLED_WITHIN);
        let client = builder.connect(&cluster.url()).await.expect("the node serves");
        let ended = tokio::spawn(run(client)).await.expect("the example does not panic");
        ended.expect("the example succeeds");
    });
}

fn is_alive(status: &Status, node: NodeId) -> bool {
    status.members.iter().any(|member| member.endpoint.node == node && member.is_reachable())
}

/// Binds free ports for the node with this index.
fn any_sockets(index: usize) -> Result<Sockets, ClusterError> {
    Sockets::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))
        .map_err(|error| ClusterError::Start { index, error })
}

fn random_secret() -> io::Result<ClusterSecret> {
    let mut bytes = [0; SECRET_BYTES];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(ClusterSecret::new(bytes))
}

/// The keyspaces of `shoal dev` and of [`Cluster::start`]: `cache` has keys without collections and
/// keeps the last write, `core` is consistent, `docs` is for documents, and `app` keeps siblings.
pub const DEV_KEYSPACES: [(&str, KeyspaceSpec); 4] = [
    ("cache", KeyspaceSpec::new(KeyspaceLayout::Key, KeyspaceKind::merging(Conflict::Lww))),
    ("core", with_collections(KeyspaceKind::Consistent)),
    ("docs", with_collections(KeyspaceKind::merging(Conflict::DeleteWins))),
    ("app", with_collections(KeyspaceKind::merging(Conflict::Siblings))),
];

const fn with_collections(kind: KeyspaceKind) -> KeyspaceSpec {
    KeyspaceSpec::new(KeyspaceLayout::Collection, kind)
}

/// How long `settled` waits: far longer than any healthy start, link or detection of a loss takes.
const SETTLED_WITHIN: Duration = Duration::from_secs(30);
/// Interval between two checks of `settled`.
const POLL_EVERY: Duration = Duration::from_millis(5);

/// Returns limits with small files, which are created quickly: a test cluster holds little data.
fn small_disk() -> DiskLimits {
    DiskLimits { wal_segment_bytes: 1 << 20, reserve_bytes: 1 << 20, ..DiskLimits::default() }
}
