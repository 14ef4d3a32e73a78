//! Starts and stops a node, which runs on threads of its own.
//!
//! Shape: `Server::start` binds the port, opens the data directory, creates certificates and begins
//! to serve. The returned `RunningServer` can stop the node gracefully or abruptly. `shoal server`
//! and `testing::Cluster` use the same code.
//! Invariant: when a stop is reported as complete, the port is free and the data directory
//! unlocked.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use shoal_core::cluster::set_aside::Ending;
use shoal_core::node::StoredError;
use shoal_protocol::client::Status;
use shoal_protocol::id::{ClusterId, NodeId};
use shoal_storage::engine::{OpenError, set_aside};
use tokio::sync::{mpsc, oneshot};

use super::event_loop::{Control, LoopEnd};
use super::renewal::{Renewal, Renewer};
use super::sockets::Sockets;
use super::threads;
use crate::config::{ConfigError, ServerConfig};
use crate::os::disk::DirectoryDisk;
use crate::tls::TlsError;

/// Starts nodes.
pub struct Server;

/// A node that was started. Dropping this value stops the node abruptly.
#[derive(Debug)]
pub struct RunningServer {
    facts: Facts,
    renewal: Renewal,
    control: mpsc::Sender<Control>,
    ended: oneshot::Receiver<Result<(), ServerFailure>>,
    thread: JoinHandle<()>,
}

/// Properties of a node that are known after its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The address that the node listens on.
    pub local_address: SocketAddr,
    pub node: NodeId,
    pub cluster: ClusterId,
    /// The hash of the certificate authority, by which clients recognize the cluster: `sha256:` and
    /// 64 hex digits.
    pub ca_pin: String,
}

/// The node did not start. Nothing was changed, except that the data directory may have been
/// created.
#[derive(Debug, thiserror::Error)]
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
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ServerFailure {
    /// Its storage threads have ended.
    #[error("the storage threads have ended; see the log, and restart the node")]
    Storage,
    /// Its files are outdated or damaged. Start it again: it then sets them aside, and catches up.
    #[error("the node must be started again, to set its files aside")]
    SetAside,
    /// Its files are damaged, and stay in place until an operator acts.
    #[error("{file} is damaged, and the node cannot refill itself: {reason}")]
    Damaged { file: String, reason: String },
    /// Its files are outdated, and could not be set aside.
    #[error("the data directory is outdated: {reason}")]
    Outdated { reason: String },
    /// The program has a bug; the message is on stderr.
    #[error("the node has panicked; restart it, and please report this bug")]
    Panicked,
}

impl Server {
    /// Starts a node, and returns when it listens. It serves data only after its cluster was
    /// formed.
    ///
    /// # Errors
    /// `StartError`.
    pub async fn start(config: ServerConfig) -> Result<RunningServer, StartError> {
        config.check()?;
        let sockets = Sockets::bind(config.listen)?;
        Self::start_on(config, sockets).await
    }

    /// Starts a node on sockets that are already bound.
    pub async fn start_on(
        config: ServerConfig,
        sockets: Sockets,
    ) -> Result<RunningServer, StartError> {
        let (control, controls) = mpsc::channel(CONTROLS_COUNT_MAX);
        let (started, start) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name(format!("shoal {}", config.name))
            .spawn(move || {
                let data_dir = config.data_dir.clone();
                let reserve_bytes = config.limits.disk.reserve_bytes as u64;
                if let Some(how) = threads::run(&config, sockets, controls, started) {
                    // After a drop, no receiver waits for this message.
                    let _ = end.send(outcome_of(how, &data_dir, reserve_bytes));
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

    /// Returns a handle that can reload the node's certificate while another task waits for its
    /// end.
    #[must_use]
    pub fn renewer(&self) -> Renewer {
        self.renewal.clone().renewer(self.control.downgrade())
    }

    /// Waits until the node has ended.
    ///
    /// # Errors
    /// The node has ended without having been stopped.
    pub async fn ended(self) -> Result<(), ServerFailure> {
        self.ended.await.unwrap_or(Err(ServerFailure::Panicked))
    }

    /// Stops gracefully: refuses new requests, responds to the open ones, says goodbye to all
    /// connections, and syncs everything.
    ///
    /// # Errors
    /// The node has ended without having been stopped.
    pub async fn shutdown(self) -> Result<(), ServerFailure> {
        self.stopper().stop().await;
        self.ended().await
    }

    /// Stops abruptly, as if the process had been killed. No work is finished, and no connection
    /// gets a goodbye.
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

    /// Waits until the node serves data, that is, its cluster is formed and its storage works.
    /// Returns `false` if the node has ended.
    pub async fn serves(&self) -> bool {
        self.stopper().serves().await
    }

    /// Returns the node's status; `None` if the node has ended.
    pub async fn status(&self) -> Option<Status> {
        let (reply_to, receiver) = oneshot::channel();
        self.control.send(Control::Status { reply_to }).await.ok()?;
        receiver.await.ok()
    }

    /// Closes all connections to these nodes and refuses new ones until the next call, whose set
    /// replaces this one. For tests of network partitions.
    pub async fn cut(&self, nodes: BTreeSet<NodeId>) {
        let (done, mut is_done) = mpsc::channel(1);
        if self.control.send(Control::Cut { nodes, done }).await.is_ok() {
            // If the node ends meanwhile, it has no connections either.
            is_done.recv().await;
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

    /// Lets the node compare all its partitions with their other holders now, unless it has ended.
    pub async fn begin_anti_entropy(&self) {
        if let Some(control) = self.control.upgrade() {
            let _ = control.send(Control::AntiEntropy).await;
        }
    }

    /// Waits until the node serves data. Returns `false` if the node has ended.
    pub async fn serves(&self) -> bool {
        let (serves, is_serving) = oneshot::channel();
        // The sender is not kept while this waits, because the node ends when all senders are
        // dropped.
        let is_requested = match self.control.upgrade() {
            Some(control) => control.send(Control::AwaitServing { serves }).await.is_ok(),
            None => false,
        };
        is_requested && is_serving.await.is_ok()
    }
}

/// Converts the end of the loop to the result for the caller. If the node has given up its files,
/// this also leaves a mark in the data directory, so that the next start sets them aside.
fn outcome_of(end: LoopEnd, data_dir: &Path, reserve_bytes: u64) -> Result<(), ServerFailure> {
    Err(match end {
        LoopEnd::Stopped | LoopEnd::Abandoned => return Ok(()),
        LoopEnd::Panicked => ServerFailure::Panicked,
        LoopEnd::StorageGone => ServerFailure::Storage,
        LoopEnd::Ended(Ending::OnlyCopy { damaged }) => ServerFailure::Damaged {
            file: damaged,
            reason: "some of its data has no other replica".into(),
        },
        LoopEnd::Ended(Ending::SetAside { is_refilled, damaged }) => {
            let reserve_bytes = is_refilled.then_some(reserve_bytes);
            let begun = DirectoryDisk::open(data_dir).and_then(|disk| {
                if damaged.is_some() {
                    set_aside::begin_after_damage(&disk, reserve_bytes)
                } else {
                    set_aside::begin(&disk, reserve_bytes)
                }
            });
            match (begun, damaged) {
                (Ok(()), _) => ServerFailure::SetAside,
                (Err(error), Some(file)) => {
                    ServerFailure::Damaged { file, reason: error.to_string() }
                }
                (Err(error), None) => ServerFailure::Outdated { reason: error.to_string() },
            }
        }
    })
}

pub(crate) fn system(error: io::Error) -> StartError {
    StartError::System { error }
}

/// Most orders that wait for the event loop, which handles them before everything else.
const CONTROLS_COUNT_MAX: usize = 8;
