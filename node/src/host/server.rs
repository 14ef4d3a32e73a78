//! Starts and stops a node, which runs on a thread of its own.
//!
//! Shape: `Server::start` binds the port, opens the data directory, creates certificates and begins to serve.
//! The returned `RunningServer` can stop the node gracefully or abruptly. `shoal server` and
//! `testing::Cluster` use the same code.
//! Invariants: the thread has a single-threaded runtime, on which everything of the node runs except for file access,
//! name lookups and long work for HTTP. When a stop is reported as complete, the port is free and the data directory
//! unlocked.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;

use prometheus_client::registry::Registry;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_protocol::client::Status;
use shoal_protocol::id::{Actor, ClusterId, NodeId};
use tokio::sync::{mpsc, oneshot};
use tokio::task::LocalSet;
use tracing::info;

use super::acceptor::Acceptor;
use super::access::Authenticator;
use super::address_book::AddressBook;
use super::audit::Audit;
use super::clock::{Clock, CpuTime};
use super::config::{ConfigError, ServerConfig};
use super::connections::Connections;
use super::disk::DirectoryDisk;
use super::endpoint;
use super::event::EventSender;
use super::event_loop::{Control, EventLoop, LoopEnd, StopStage};
use super::gossip::GossipLinks;
use super::http::{self, Secure, Web};
use super::meter::Meter;
use super::peers::{Dialer, PeerLinks};
use super::rates::Rates;
use super::renewal::{Renewal, Renewer};
use super::sockets::Sockets;
use super::storage_threads::{CommitTimes, Completions, StorageThreads};
use super::tls::{TlsError, provider};
use super::tracer::Tracer;
use super::web_certificate::WebCertificates;
use crate::node::{Node, NodeConfig, StoredError};
use crate::storage::engine::log::{BLOCK_BYTES, LogOptions};
use crate::storage::engine::{Doubt, OpenError, OpenOptions, cells};
use crate::storage::{CellPlace, Recovered};

/// Starts nodes.
pub struct Server;

/// A node that was started. Dropping this value stops the node abruptly.
#[derive(Debug)]
pub struct RunningServer {
    facts: Facts,
    renewal: Renewal,
    control: mpsc::Sender<Control>,
    ended: oneshot::Receiver<LoopEnd>,
    thread: JoinHandle<()>,
}

/// Properties of a node that are known after its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The address that the node listens on.
    pub local_address: SocketAddr,
    pub node: NodeId,
    pub cluster: ClusterId,
    /// The hash of the certificate authority, by which clients recognize the cluster: `sha256:` and 64 hex
    /// digits.
    pub ca_pin: String,
}

/// The node did not start. Nothing was changed, except that the data directory may have been created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration breaks a rule.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Another program uses the port.
    #[error("{transport} port {} is in use on {}", address.port(), address.ip())]
    PortInUse { transport: &'static str, address: SocketAddr },
    /// The address does not belong to this machine, or this process is not allowed to use it.
    #[error("cannot listen on {address}: {error}")]
    Listen { address: SocketAddr, error: io::Error },
    /// The data directory cannot be created, or a store in it cannot be opened.
    #[error("data directory {}: {error}", path.display())]
    Store { path: PathBuf, error: OpenError },
    /// The node's own state in the data directory cannot be read.
    #[error("data directory {}: {error}", path.display())]
    State { path: PathBuf, error: StoredError },
    /// The files of the browser client cannot be read.
    #[error("files for browsers in {}: {error}", path.display())]
    WebFiles { path: PathBuf, error: io::Error },
    /// The certificates could not be created or read.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The operating system refused a thread, a socket or random numbers.
    #[error("the operating system refused a resource: {error}")]
    System { error: io::Error },
}

/// The node has ended without having been stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ServerFailure {
    /// Its storage threads have ended.
    #[error("the storage threads have ended")]
    Storage,
    /// The program has a bug; the message is on stderr.
    #[error("the node has panicked")]
    Panicked,
}

impl Server {
    /// Starts a node, and returns when it listens. It serves data only after its cluster was formed.
    ///
    /// # Errors
    /// `StartError`.
    pub async fn start(config: ServerConfig) -> Result<RunningServer, StartError> {
        config.check()?;
        let sockets = Sockets::bind(config.listen)?;
        Self::start_on(config, sockets).await
    }

    /// Starts a node on sockets that are already bound.
    pub(crate) async fn start_on(config: ServerConfig, sockets: Sockets) -> Result<RunningServer, StartError> {
        let (control, controls) = mpsc::channel(CONTROLS_COUNT_MAX);
        let (started, start) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name(format!("shoal {}", config.name))
            .spawn(move || {
                if let Some(how) = host(config, sockets, controls, started) {
                    // After a drop, no receiver waits for this message.
                    let _ = end.send(how);
                }
            })
            .map_err(system)?;
        // The thread reports the result of the start before it ends, unless it panics.
        let panicked = || Err(system(io::Error::other("the node's thread has panicked")));
        let (facts, renewal) = start.await.unwrap_or_else(|_| panicked())?;
        Ok(RunningServer { facts, renewal, control, ended, thread })
    }
}

impl RunningServer {
    /// Returns the properties that are known after the start.
    #[must_use]
    pub const fn facts(&self) -> &Facts {
        &self.facts
    }

    /// Returns a handle that can stop the node gracefully while another task waits for its end.
    #[must_use]
    pub fn stopper(&self) -> Stopper {
        Stopper { control: self.control.downgrade() }
    }

    /// Returns a handle that can reload the node's certificate while another task waits for its end.
    #[must_use]
    pub fn renewer(&self) -> Renewer {
        self.renewal.clone().renewer(self.control.downgrade())
    }

    /// Waits until the node has ended.
    ///
    /// # Errors
    /// The node has ended without having been stopped.
    pub async fn ended(self) -> Result<(), ServerFailure> {
        match self.ended.await {
            Ok(LoopEnd::Stopped | LoopEnd::Abandoned) => Ok(()),
            Ok(LoopEnd::StorageGone) => Err(ServerFailure::Storage),
            Err(_) => Err(ServerFailure::Panicked),
        }
    }

    /// Stops gracefully: refuses new requests, answers the open ones, says goodbye to all connections, and
    /// syncs everything.
    ///
    /// # Errors
    /// The node has ended without having been stopped.
    pub async fn shutdown(self) -> Result<(), ServerFailure> {
        self.stopper().stop().await;
        self.ended().await
    }

    /// Stops abruptly, as if the process had been killed. No work is finished, and no connection gets a
    /// goodbye.
    pub async fn kill(self) {
        drop(self.control);
        let _ = self.ended.await;
    }

    /// Stops abruptly, like `kill`, and blocks the caller until the node has ended.
    pub fn kill_blocking(self) {
        drop(self.control);
        // If the thread has panicked, its message is on stderr.
        let _ = self.thread.join();
    }

    /// Waits until the node serves data, that is, its cluster is formed and its storage works. Returns
    /// `false` if the node has ended.
    pub async fn serves(&self) -> bool {
        self.stopper().serves().await
    }

    /// Returns the node's status; `None` if the node has ended.
    pub async fn status(&self) -> Option<Status> {
        let (answer, answered) = oneshot::channel();
        self.control.send(Control::Status { answer }).await.ok()?;
        answered.await.ok()
    }

    /// Closes all connections to these nodes and refuses new ones until the next call, whose set replaces this one.
    /// For tests of network partitions.
    pub async fn cut(&self, nodes: BTreeSet<NodeId>) {
        let (done, is_done) = oneshot::channel();
        if self.control.send(Control::Cut { nodes, done }).await.is_ok() {
            // If the node ends meanwhile, it has no connections either.
            let _ = is_done.await;
        }
    }
}

/// A handle that can stop a node gracefully, and wait until it serves data.
#[derive(Clone, Debug)]
pub struct Stopper {
    control: mpsc::WeakSender<Control>,
}

impl Stopper {
    /// Stops the node, unless it has already ended.
    pub async fn stop(&self) {
        if let Some(control) = self.control.upgrade() {
            let _ = control.send(Control::Stop).await;
        }
    }

    /// Waits until the node serves data. Returns `false` if the node has ended.
    pub async fn serves(&self) -> bool {
        let (serves, is_serving) = oneshot::channel();
        // The sender is not kept while this waits, because the node ends when all senders are dropped.
        let is_asked = match self.control.upgrade() {
            Some(control) => control.send(Control::AwaitServing { serves }).await.is_ok(),
            None => false,
        };
        is_asked && is_serving.await.is_ok()
    }
}

/// Runs the node on its thread. Returns `None` if it did not start.
fn host(
    config: ServerConfig,
    sockets: Sockets,
    controls: mpsc::Receiver<Control>,
    started: oneshot::Sender<Result<(Facts, Renewal), StartError>>,
) -> Option<LoopEnd> {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            let _ = started.send(Err(system(error)));
            return None;
        }
    };

    let tasks = LocalSet::new();
    tasks.block_on(&runtime, async move {
        match assemble(config, sockets, controls) {
            Ok(((facts, renewal), event_loop)) => {
                info!(node = %facts.node, address = %facts.local_address, "listening");
                // The caller may have stopped waiting. Then the controls are closed, and the loop ends at
                // once.
                let _ = started.send(Ok((facts, renewal)));
                Some(event_loop.run().await)
            }
            Err(error) => {
                let _ = started.send(Err(error));
                None
            }
        }
    })
    // The end of this function drops the tasks and the runtime, which closes the sockets.
}

/// Creates all parts of a node on its thread.
fn assemble(
    config: ServerConfig,
    sockets: Sockets,
    controls: mpsc::Receiver<Control>,
) -> Result<((Facts, Renewal), EventLoop), StartError> {
    let cluster = config.cluster();
    let identity = config.identity();
    let node = identity.node;
    let secrets = identity.secrets.clone();
    let mut entropy = entropy()?;
    let (done, stored) = mpsc::unbounded_channel();
    let commits = CommitTimes::default();
    let (storage, recovered) = open_storage(&config, node, &mut entropy, &done, &commits)?;
    let mut measured = Registry::with_prefix(http::PREFIX);
    commits.register(&mut measured);

    let certificates = Arc::new(WebCertificates::new(secrets.clone(), provider()));
    let window_bytes = endpoint::receive_window_bytes(&sockets.udp);
    let renewal = Renewal { identity, web: Arc::clone(&certificates), window_bytes };
    let (sides, ca_pin) = renewal.sides()?;
    let endpoint = endpoint::open(sockets.udp, &sides, secrets.first(), node).map_err(system)?;
    let local_address = endpoint.local_addr().map_err(system)?;

    let (sender, events) = EventSender::new(config.limits.link, config.limits.load);
    let web = Web::new(&config, certificates);
    let time = web.time.clone();
    let meter = Meter::new(sender.request_times().clone());
    let audit = Audit::new(config.access.auth, &mut measured);
    let authenticator = Authenticator::new(&config.access, &secrets);
    let rates = Rates::new(config.limits.rate);

    let setup = http_setup(&config, local_address, measured)?;
    http::serve(sockets.tcp, setup, web.clone(), sender.clone()).map_err(system)?;
    Acceptor::new(web, sender.clone(), &config.limits, window_bytes).start(endpoint.clone());
    let book = AddressBook::open(&config.data_dir).map_err(system)?;
    let mut peers = PeerLinks::new(Dialer::new(endpoint.clone(), sides.dialer, sender), node, seed(&mut entropy), book);
    config.seeds.iter().for_each(|seed| peers.find(seed.clone()));

    let clock = Clock::start();
    let mut effects = Vec::new();
    let tracer =
        Tracer::start(&config.traces, node, &config.name, clock.now(), ChaCha8Rng::from_seed(seed(&mut entropy)));
    let boot_nonce = entropy.next_u64();
    let path = config.data_dir.clone();
    let settings = node_config(config, cluster, node, local_address, boot_nonce);
    let mut node_core = Node::new(settings, recovered, seed(&mut entropy), clock.now(), &mut effects)
        .map_err(|error| StartError::State { path, error })?;
    if tracer.is_active() {
        node_core.trace();
    }

    let event_loop = EventLoop {
        node: node_core,
        own: (node, boot_nonce),
        clock,
        time,
        endpoint,
        events,
        controls,
        storage,
        stored,
        peers,
        effects,
        performed: Vec::new(),
        connections: Connections::default(),
        meter,
        audit,
        tracer,
        authenticator,
        rates,
        gossip_links: GossipLinks::default(),
        cut: BTreeSet::new(),
        stage: StopStage::Serving,
        awaiting: Vec::new(),
        looked_at: tokio::time::Instant::now(),
        cpu: CpuTime::default(),
    };
    Ok(((Facts { local_address, node, cluster, ca_pin }, renewal), event_loop))
}

fn node_config(
    config: ServerConfig,
    cluster: ClusterId,
    node: NodeId,
    local_address: SocketAddr,
    boot_nonce: u64,
) -> NodeConfig {
    let or = |addresses: Vec<String>, otherwise: &[String]| {
        if addresses.is_empty() { otherwise.to_vec() } else { addresses }
    };
    let advertise_peer = or(config.advertise_peer, &[local_address.to_string()]);
    let advertise_client = or(config.advertise_client, &advertise_peer);

    NodeConfig {
        cluster,
        node,
        name: config.name,
        zone: config.zone,
        weight: config.weight,
        advertise_peer,
        advertise_client,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        expect: config.expect.into(),
        join: config.join,
        seeds: config.seeds,
        found_alone: config.found_alone,
        boot_nonce,
        allocations: super::ALLOCATIONS.get().copied(),
        limits: config.limits.node,
    }
}

fn http_setup(config: &ServerConfig, address: SocketAddr, measured: Registry) -> Result<http::HttpSetup, StartError> {
    Ok(http::HttpSetup {
        files: web_files(config)?,
        secure: Secure::new(config, address)?,
        access: config.access.clone(),
        measured,
        connections_max: config.limits.load.connections_max,
        data_dir: config.data_dir.clone(),
    })
}

/// Reads the files for browsers: those in the program, and those of a configured directory.
fn web_files(config: &ServerConfig) -> Result<http::Files, StartError> {
    let read =
        |path: &PathBuf| http::Files::read(path).map_err(|error| StartError::WebFiles { path: path.clone(), error });
    config.web.dir.as_ref().map_or_else(|| Ok(http::Files::built_in()), read)
}

/// Opens every store of the data directory, which is created if it does not exist, and starts the threads of
/// each.
fn open_storage(
    config: &ServerConfig,
    node: NodeId,
    entropy: &mut ChaCha8Rng,
    done: &Completions,
    commits: &CommitTimes,
) -> Result<(Vec<StorageThreads>, Vec<Recovered>), StartError> {
    let refused = |error| StartError::Store { path: config.data_dir.clone(), error };
    let disk = DirectoryDisk::open(config.data_dir.clone()).map_err(refused)?;
    let limits = config.limits.disk;
    let options = OpenOptions {
        node,
        cluster: Some(config.cluster()),
        place: CellPlace::ALONE,
        incarnation: Actor::incarnation(entropy.next_u64()),
        cache_bytes: limits.page_cache_bytes,
        log: LogOptions { segment_bytes: segment_bytes(limits.log_segment_bytes), secret: entropy.next_u64() },
        reserve_bytes: limits.reserve_bytes as u64,
        compaction_bytes_min: COMPACTION_BYTES_MIN,
        doubt: Doubt::Nothing,
    };

    let incarnation = || Actor::incarnation(entropy.next_u64());
    let stores = cells::prepare(&disk, &options, config.stores, incarnation).map_err(refused)?;

    let start = |(disk, mut options): (DirectoryDisk, OpenOptions)| {
        let count = usize::from(options.place.count);
        options.cache_bytes /= count;
        options.log.segment_bytes = segment_bytes(limits.log_segment_bytes / count);
        StorageThreads::start(disk, options, done.clone(), commits.clone())
    };
    let started = stores.into_iter().map(start).collect::<Result<Vec<_>, _>>();
    Ok(started.map_err(refused)?.into_iter().unzip())
}

/// Rounds the size of a log file up to whole blocks, of which it needs at least two.
const fn segment_bytes(bytes: usize) -> u64 {
    let least = 2 * BLOCK_BYTES;
    (if bytes < least { least } else { bytes }).next_multiple_of(BLOCK_BYTES) as u64
}

/// Returns a random generator for this start of the process.
fn entropy() -> Result<ChaCha8Rng, StartError> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(|error| system(io::Error::other(error)))?;
    Ok(ChaCha8Rng::from_seed(seed))
}

fn seed(entropy: &mut ChaCha8Rng) -> [u8; 32] {
    let mut seed = [0; 32];
    entropy.fill_bytes(&mut seed);
    seed
}

fn system(error: io::Error) -> StartError {
    StartError::System { error }
}

/// Most orders that wait for the event loop, which handles them before everything else.
const CONTROLS_COUNT_MAX: usize = 8;
/// Least gain for which a cell copies its rows. Guess: about the size of a file with a few rows.
const COMPACTION_BYTES_MIN: u64 = 4 << 20;
