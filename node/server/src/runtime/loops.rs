//! Runs the event loops of a node, each on a thread of its own.
//!
//! Shape: the first thread does everything that can fail (`assembly`), starts the others, and then
//! runs the first loop. Each thread has a single-threaded runtime, on which everything runs except
//! for file access, name lookups and long work for HTTP.
//! Invariant: if a loop ends without a graceful stop, all others end, too.

mod assembly;
mod link_counts;

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::panic::resume_unwind;
use std::sync::atomic::AtomicUsize;
use std::thread;

use quinn::Endpoint;
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;
use shoal_core::node::WorkerId;
use shoal_protocol::id::NodeId;
use shoal_storage::{CellId, StoreDone};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot};
use tokio::task::LocalSet;
use tracing::info;

use self::assembly::{Assembled, assemble, seed};
use self::link_counts::LinkCounts;
use super::acceptor::{Acceptor, AcceptorLimits};
use super::event_loop::{Control, EventLoop, LoopEnd, StopStage};
use super::loop_metrics::LoopMetrics;
use super::renewal::Renewal;
use super::server::{Facts, StartError, system};
use super::shared_node::{Mailbox, NodeAccess, SharedNode};
use super::sockets::Sockets;
use crate::auth::Authenticator;
use crate::config::ServerConfig;
use crate::connection::connections::Connections;
use crate::connection::event::{EventSender, LinkResources};
use crate::connection::gossip::GossipLinks;
use crate::http::{HttpServer, Web};
use crate::os::clock::CpuTime;
use crate::os::storage_threads::StorageThreads;
use crate::peer::address_book::{AddressBook, Addresses};
use crate::peer::{Dialer, PeerLinks};
use crate::quic::endpoint::DialerSides;
use crate::telemetry::audit::Audit;
use crate::telemetry::region_traffic::RegionTraffic;
use crate::telemetry::request_times::Meter;
use crate::telemetry::tracer::Tracer;

/// What all event loops of a node share.
pub(crate) struct Common {
    pub(crate) node: SharedNode,
    /// This node's id and boot nonce. They identify a connection of the node to itself.
    pub(crate) own: (NodeId, u64),
    pub(crate) authenticator: Authenticator,
    pub(crate) links: LinkCounts,
    pub(crate) traffic: RegionTraffic,
    /// The loops that have responded to their last client during a stop.
    pub(crate) drained_count: AtomicUsize,
    config: ServerConfig,
    pub(crate) web: Web,
    http: HttpServer,
    acceptor: AcceptorLimits,
    resources: LinkResources,
    dialer: DialerSides,
    remembered: Addresses,
    /// Keeps the sockets open until all loops have ended. Otherwise the packets of the others would
    /// change their sockets.
    _sockets: Vec<UdpSocket>,
}

/// What one event loop owns, before its thread has it.
struct LoopParts {
    id: WorkerId,
    network: LoopNetwork,
    storage: LoopStorage,
    mailbox: Mailbox,
    metrics: LoopMetrics,
    audit: Audit,
    cpu: CpuTime,
    entropy: ChaCha8Rng,
    /// Only the first loop has these two.
    controls: Option<mpsc::Receiver<Control>>,
    book: Option<AddressBook>,
}

/// The sockets of one loop, which belong to its runtime.
struct LoopNetwork {
    endpoint: Endpoint,
    dialing: Endpoint,
    listener: TcpListener,
}

struct LoopStorage {
    threads: BTreeMap<CellId, StorageThreads>,
    results: mpsc::UnboundedReceiver<(CellId, Vec<StoreDone>)>,
}

/// Ends all loops when it is dropped, unless its loop has stopped gracefully.
struct EndGuard<'a> {
    node: &'a SharedNode,
    has_stopped: bool,
}

/// Runs a node until it has ended. Returns `None` if it did not start.
pub(crate) fn run(
    config: ServerConfig,
    sockets: Sockets,
    controls: mpsc::Receiver<Control>,
    started: oneshot::Sender<Result<(Facts, Renewal), StartError>>,
) -> Option<LoopEnd> {
    let runtime =
        |_| tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(system);
    let runtimes: Vec<Runtime> = match (0..config.processors).map(runtime).collect() {
        Ok(runtimes) => runtimes,
        Err(error) => return started.send(Err(error)).ok().and(None),
    };
    let tasks = LocalSet::new();
    let assembled =
        tasks.block_on(&runtimes[0], async { assemble(config, sockets, controls, &runtimes) });
    let Assembled { common, loops, facts, renewal } = match assembled {
        Ok(assembled) => assembled,
        Err(error) => return started.send(Err(error)).ok().and(None),
    };

    let end = thread::scope(|scope| {
        let common = &common;
        let mut loops = loops.into_iter().zip(&runtimes);
        let (first, runtime) = loops.next()?;
        let others = loops.map(|(parts, runtime)| {
            let thread = thread::Builder::new().name(format!("shoal-loop-{}", parts.id.0));
            thread.spawn_scoped(scope, move || LocalSet::new().block_on(runtime, parts.run(common)))
        });
        let others: Vec<_> = match others.collect() {
            Ok(others) => others,
            Err(error) => {
                common.node.abandon();
                return started.send(Err(system(error))).ok().and(None);
            }
        };

        info!(node = %facts.node, address = %facts.local_address, "listening");
        // The caller may have stopped waiting. Then the controls are closed, and the loops end at
        // once.
        let _ = started.send(Ok((facts, renewal)));
        let end = tasks.block_on(runtime, first.run(common));
        others
            .into_iter()
            .map(|other| other.join().unwrap_or_else(|panic| resume_unwind(panic)))
            .chain([end])
            .max()
    });

    // This closes the sockets. A name lookup that hangs must not delay the end.
    drop((common, tasks));
    for runtime in runtimes {
        runtime.shutdown_background();
    }
    end
}

impl LoopParts {
    /// Starts the tasks of this loop on the current thread, and runs the loop until the node has
    /// ended.
    async fn run(self, common: &Common) -> LoopEnd {
        let mut guard = EndGuard { node: &common.node, has_stopped: false };
        let end = self.start(common).run().await;
        guard.has_stopped = end == LoopEnd::Stopped;
        end
    }

    fn start(self, common: &Common) -> EventLoop<'_> {
        let Self {
            id,
            network,
            storage,
            mailbox,
            metrics,
            audit,
            cpu,
            mut entropy,
            controls,
            book,
        } = self;
        let Common { config, .. } = common;
        let (node, _) = common.own;
        let (sender, events) = EventSender::new(id, common.resources.clone());
        common.http.serve(network.listener, sender.clone());
        let acceptor = Acceptor {
            web: common.web.clone(),
            sender: sender.clone(),
            limits: common.acceptor.clone(),
        };
        acceptor.start(network.endpoint.clone());

        let dialer = Dialer::new(network.dialing, common.dialer.clone(), sender.clone());
        let mut peers =
            PeerLinks::new(dialer, node, seed(&mut entropy), common.remembered.clone(), book);
        if id == WorkerId::FIRST {
            for seed in config.seeds.iter() {
                peers.find(seed.clone());
            }
        }
        let span_ids = ChaCha8Rng::from_seed(seed(&mut entropy));

        EventLoop {
            common,
            node: NodeAccess::new(&common.node, id, mailbox, metrics),
            endpoint: network.endpoint,
            meter: Meter::new(sender.request_times().clone()),
            sender,
            events,
            controls,
            storage: storage.threads,
            stored: storage.results,
            peers,
            performed: Vec::new(),
            connections: Connections::new(id),
            token_checks: Default::default(),
            audit,
            tracer: Tracer::start(
                &config.traces,
                node,
                &config.name,
                common.node.clock.now(),
                span_ids,
            ),
            gossip_links: GossipLinks::default(),
            cut: Default::default(),
            stage: StopStage::Serving,
            is_drained: false,
            is_abandoned: false,
            end: LoopEnd::Abandoned,
            awaiting: Vec::new(),
            looked_at: tokio::time::Instant::now(),
            cpu,
        }
    }
}

impl Drop for EndGuard<'_> {
    fn drop(&mut self) {
        if !self.has_stopped {
            self.node.abandon();
        }
    }
}
