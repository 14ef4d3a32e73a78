//! Creates the parts of a node: opens its stores, certificates and endpoints, and divides them
//! among its event loops.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use prometheus_client::registry::Registry;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_core::node::{Node, NodeConfig, WorkerId};
use shoal_protocol::id::{Actor, NodeId};
use shoal_storage::engine::wal::{BLOCK_BYTES, WalOptions};
use shoal_storage::engine::{Doubt, FEED_BYTES_MIN, OpenOptions, cells, damage, set_aside};
use shoal_storage::{CellId, CellPlace, Recovered};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use super::{Common, LinkCounts, LoopNetwork, LoopParts, LoopStorage};
use crate::auth::Authenticator;
use crate::config::ServerConfig;
use crate::connection::event::LinkResources;
use crate::http::{self, HttpServer, Secure, Web};
use crate::os::clock::{Clock, LoopTimes};
use crate::os::disk::DirectoryDisk;
use crate::os::storage_threads::{CommitTimes, Completions, StorageThreads};
use crate::peer::address_book::AddressBook;
use crate::quic::endpoint::{self, Sides};
use crate::runtime::acceptor::AcceptorLimits;
use crate::runtime::event_loop::Control;
use crate::runtime::loop_metrics::LoopMetrics;
use crate::runtime::renewal::Renewal;
use crate::runtime::server::{Facts, StartError, system};
use crate::runtime::shared_node::SharedNode;
use crate::runtime::sockets::{LoopSockets, Sockets};
use crate::telemetry::audit::Audit;
use crate::telemetry::region_traffic::RegionTraffic;
use crate::telemetry::resources::ResourceCollector;
use crate::tls::current::CurrentCertificates;
use crate::tls::web_certificate::WebCertificates;
use crate::tls::{NodeIdentity, provider};

/// A node that is ready to run.
pub(super) struct Assembled {
    pub(super) common: Common,
    pub(super) loops: Vec<LoopParts>,
    pub(super) facts: Facts,
    pub(super) renewal: Renewal,
}

/// Creates all parts of a node that has an event loop in each of these runtimes. Must be called in
/// the first of them.
pub(super) fn assemble(
    config: ServerConfig,
    sockets: Sockets,
    controls: mpsc::Receiver<Control>,
    runtimes: &[Runtime],
) -> Result<Assembled, StartError> {
    let local_address = sockets.udp.local_addr().map_err(system)?;
    let window_bytes = endpoint::receive_window_bytes(&sockets.udp);
    let sockets = sockets.divide(config.processors).map_err(system)?;
    let kept_sockets = sockets
        .iter()
        .map(|of_loop| of_loop.udp.try_clone())
        .collect::<Result<_, _>>()
        .map_err(system)?;
    let identity = config.identity();
    let mut entropy = entropy()?;
    let commits = CommitTimes::default();
    let (storage, recovered, has_set_aside) =
        open_storage(&config, identity.node, &mut entropy, &commits)?;

    let certificates = Arc::new(WebCertificates::new(identity.secrets.clone(), provider()));
    let renewal = Renewal {
        identity: identity.clone(),
        web: Arc::clone(&certificates),
        current: Arc::default(),
        window_bytes,
    };
    let (sides, ca_pin) = renewal.sides()?;
    let open =
        |(id, (sockets, runtime))| open_network(WorkerId(id), sockets, runtime, &sides, &identity);
    let networks = (0..)
        .zip(sockets.into_iter().zip(runtimes))
        .map(open)
        .collect::<io::Result<Vec<_>>>()
        .map_err(system)?;
    let facts = Facts { local_address, node: identity.node, cluster: config.cluster(), ca_pin };

    let mut measured = Registry::with_prefix(http::PREFIX);
    let resources = LinkResources::new(&config.limits);
    let web = Web::new(&config, certificates);
    commits.register(&mut measured);
    let loop_times = LoopTimes::default();
    let metrics_of = LoopMetrics::register(&mut measured);
    loop_times.register(&mut measured);
    let audit = Audit::new(config.access.auth, &mut measured);
    resources.request_times.register(&mut measured);
    measured.register_collector(Box::new(ResourceCollector::new(
        &config,
        Arc::clone(&renewal.current),
    )));
    let traffic = RegionTraffic::default();
    measured.register_collector(Box::new(traffic.clone()));
    let http = HttpServer::new(
        http_setup(&config, local_address, measured, Arc::clone(&renewal.current))?,
        web.clone(),
    );
    let book = AddressBook::open(&config.data_dir).map_err(system)?;

    let clock = Clock::start();
    let boot_nonce = entropy.next_u64();
    let mut effects = Vec::new();
    let settings = node_config(config.clone(), &facts, boot_nonce, has_set_aside, window_bytes);
    let mut node = Node::new(settings, recovered, seed(&mut entropy), clock.now(), &mut effects)
        .map_err(|error| StartError::State { path: config.data_dir.clone(), error })?;
    if config.traces.collector.is_some() {
        node.trace();
    }
    let (node, mailboxes) = SharedNode::new(node, effects, clock, web.time.clone());

    let common = Common {
        own: (facts.node, boot_nonce),
        authenticator: Authenticator::new(&config.access, &identity.secrets),
        links: LinkCounts::new(node.loops_count()),
        traffic,
        drained_count: 0.into(),
        acceptor: AcceptorLimits::new(&config.limits, window_bytes),
        dialer: sides.dialer,
        remembered: book.known().clone(),
        _sockets: kept_sockets,
        node,
        config,
        web,
        http,
        resources,
    };
    let mut controls = Some(controls);
    let mut book = Some(book);
    let parts = |(id, ((network, storage), mailbox)): (WorkerId, _)| {
        let audit = audit.another();
        let entropy = ChaCha8Rng::from_rng(&mut entropy);
        let cpu = loop_times.of(id);
        let metrics = metrics_of(id.0);
        let controls = controls.take();
        let book = book.take();
        LoopParts { id, network, storage, mailbox, metrics, audit, cpu, entropy, controls, book }
    };
    let loops = (0..)
        .map(WorkerId)
        .zip(networks.into_iter().zip(storage).zip(mailboxes))
        .map(parts)
        .collect();
    Ok(Assembled { common, loops, facts, renewal })
}

/// Starts QUIC on the sockets of one event loop.
fn open_network(
    id: WorkerId,
    sockets: LoopSockets,
    runtime: &Runtime,
    sides: &Sides,
    own: &NodeIdentity,
) -> io::Result<LoopNetwork> {
    let _entered = runtime.enter();
    let open = |socket, sides, number| {
        endpoint::open(socket, sides, own.secrets.first(), own.node, number)
    };
    let endpoint = open(sockets.udp, Some(sides), 2 * id.0)?;
    let dialing = sockets
        .dialing
        .map_or_else(|| Ok(endpoint.clone()), |socket| open(socket, None, 2 * id.0 + 1))?;
    Ok(LoopNetwork { endpoint, dialing, listener: TcpListener::from_std(sockets.tcp)? })
}

fn node_config(
    config: ServerConfig,
    facts: &Facts,
    boot_nonce: u64,
    has_set_aside: bool,
    window_bytes: u32,
) -> NodeConfig {
    let Facts { cluster, node, local_address, .. } = *facts;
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
        from_snapshot: config.from_snapshot,
        boot_nonce,
        workers_count: config.processors,
        allocations: crate::ALLOCATIONS.get().copied(),
        data_dir: std::path::absolute(&config.data_dir)
            .unwrap_or(config.data_dir)
            .display()
            .to_string(),
        has_set_aside,
        small_window_bytes: (window_bytes < endpoint::WINDOW_BYTES_MAX).then_some(window_bytes),
        limits: config.limits.node,
        region: config.region,
    }
}

fn http_setup(
    config: &ServerConfig,
    address: SocketAddr,
    measured: Registry,
    certificates: Arc<CurrentCertificates>,
) -> Result<http::HttpSetup, StartError> {
    Ok(http::HttpSetup {
        files: web_files(config)?,
        secure: Secure::new(config, address, certificates)?,
        access: config.access.clone(),
        measured,
        connections_max: config.limits.load.connections_max,
        data_dir: config.data_dir.clone(),
    })
}

/// Reads the files for browsers: those in the program, and those of a configured directory.
fn web_files(config: &ServerConfig) -> Result<http::Files, StartError> {
    let read = |path: &PathBuf| {
        http::Files::read(path).map_err(|error| StartError::WebFiles { path: path.clone(), error })
    };
    config.web.dir.as_ref().map_or_else(|| Ok(http::Files::built_in()), read)
}

/// Opens every store of the data directory, which is created if it does not exist, and starts the
/// threads of each. Returns them by event loop, and whether files were set aside.
fn open_storage(
    config: &ServerConfig,
    node: NodeId,
    entropy: &mut ChaCha8Rng,
    commits: &CommitTimes,
) -> Result<(Vec<LoopStorage>, Vec<Recovered>, bool), StartError> {
    let refused = |error| StartError::Store { path: config.data_dir.clone(), error };
    let disk = DirectoryDisk::open(config.data_dir.clone()).map_err(refused)?;
    let limits = config.limits.disk;
    let options = OpenOptions {
        node,
        cluster: Some(config.cluster()),
        place: CellPlace::ALONE,
        incarnation: Actor::incarnation(entropy.next_u64()),
        cache_bytes: limits.page_cache_bytes,
        wal: WalOptions {
            segment_bytes: segment_bytes(limits.wal_segment_bytes),
            secret: entropy.next_u64(),
        },
        reserve_bytes: limits.reserve_bytes as u64,
        fanout: shoal_storage::Fanout::default(),
        compaction_bytes_min: COMPACTION_BYTES_MIN,
        feed_bytes_min: FEED_BYTES_MIN,
        doubt: Doubt::Nothing,
        file_bytes_max: limits.rows_file_bytes_max as u64,
    };

    let incarnation = || Actor::incarnation(entropy.next_u64());
    let stores = cells::prepare(&disk, &options, config.stores, incarnation).map_err(refused)?;

    let of_loop = |_| {
        let (done, results) = mpsc::unbounded_channel();
        (done, LoopStorage { threads: BTreeMap::new(), results })
    };
    let (done, mut storage): (Vec<Completions>, Vec<_>) =
        (0..config.processors).map(of_loop).unzip();
    let owner = |cell: CellId| usize::from(WorkerId::of_cell(cell, config.processors).0);
    let start = |(disk, mut options): (DirectoryDisk, OpenOptions)| {
        let CellPlace { cell, count } = options.place;
        options.cache_bytes /= usize::from(count);
        options.wal.segment_bytes = segment_bytes(limits.wal_segment_bytes / usize::from(count));
        StorageThreads::start(disk, options, done[owner(cell)].clone(), commits.clone())
            .map_err(|error| (cell, error))
    };
    let started = match stores.iter().cloned().map(start).collect::<Result<Vec<_>, _>>() {
        Ok(started) => started,
        Err((damaged, error)) => (0..)
            .map(CellId)
            .zip(damage::closed_stores(&stores, damaged, error).map_err(refused)?)
            .map(|(cell, (found, failure))| {
                (StorageThreads::closed(cell, failure, done[owner(cell)].clone()), found)
            })
            .collect(),
    };

    let mut recovered = Vec::new();
    for (cell, (threads, found)) in (0..).map(CellId).zip(started) {
        storage[owner(cell)].threads.insert(cell, threads);
        recovered.push(found);
    }
    Ok((storage, recovered, !set_aside::numbers(&disk).map_err(system)?.is_empty()))
}

/// Rounds the size of a WAL file up to whole blocks, of which it needs at least two.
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

pub(super) fn seed(entropy: &mut ChaCha8Rng) -> [u8; 32] {
    let mut seed = [0; 32];
    entropy.fill_bytes(&mut seed);
    seed
}

/// Least gain for which a cell copies its rows. Guess: about the size of a file with a few rows.
const COMPACTION_BYTES_MIN: u64 = 4 << 20;
