//! Creates the parts of a node: opens its store, certificates and endpoints.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;

use prometheus_client::registry::Registry;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_core::node::{Node, NodeConfig};
use shoal_protocol::id::{Actor, NodeId};
use shoal_storage::Recovered;
use shoal_storage::engine::wal::{BLOCK_BYTES, WalOptions};
use shoal_storage::engine::{Doubt, FEED_BYTES_MIN, OpenOptions, damage, set_aside};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use super::acceptor::AcceptorLimits;
use super::event_loop::{Control, NodeParts, Telemetry};
use super::network::{DialingParts, NetworkParts, SharedNetwork};
use super::renewal::Renewal;
use super::server::{Facts, StartError, system};
use super::sockets::{Sockets, ThreadSockets};
use crate::auth::Authenticator;
use crate::config::ServerConfig;
use crate::connection::event::LinkResources;
use crate::http::{self, HttpServer, Secure, Web};
use crate::os::clock::{Clock, ThreadTimes};
use crate::os::disk::DirectoryDisk;
use crate::os::storage_threads::{CommitTimes, Completions, StorageThreads};
use crate::peer::address_book::AddressBook;
use crate::quic::endpoint::{self, QuicConfigs};
use crate::telemetry::audit::Audit;
use crate::telemetry::region_traffic::RegionTraffic;
use crate::telemetry::request_times::Meter;
use crate::telemetry::resources::ResourceCollector;
use crate::telemetry::tracer::Tracer;
use crate::tls::current::CurrentCertificates;
use crate::tls::provider;
use crate::tls::web_certificate::WebCertificates;

/// A node that is ready to run.
pub(super) struct Assembled {
    pub(super) node: NodeParts,
    pub(super) networks: Vec<NetworkParts>,
    pub(super) shared: SharedNetwork,
    pub(super) times: ThreadTimes,
    pub(super) facts: Facts,
    pub(super) renewal: Renewal,
    /// They stay open until all threads have ended. Otherwise the kernel would give the packets of
    /// the remaining threads to other sockets.
    pub(super) kept_sockets: Vec<UdpSocket>,
}

/// Creates all parts of a node that has a network in each of these runtimes. Must be called in the
/// runtime of the main thread.
pub(super) fn assemble(
    config: &ServerConfig,
    sockets: Sockets,
    controls: mpsc::Receiver<Control>,
    runtimes: &[Runtime],
) -> Result<Assembled, StartError> {
    let local_address = sockets.udp.local_addr().map_err(system)?;
    let window_bytes = endpoint::receive_window_bytes(&sockets.udp);
    let identity = config.identity();
    let mut entropy = entropy()?;

    // Storage.
    let commits = CommitTimes::default();
    let (done, stored) = mpsc::unbounded_channel();
    let (storage, recovered, has_set_aside) =
        open_storage(config, identity.node, &mut entropy, done, &commits)?;

    // Certificates and sockets.
    let certificates = Arc::new(WebCertificates::new(identity.secrets.clone(), provider()));
    let renewal = Renewal {
        identity: identity.clone(),
        web: Arc::clone(&certificates),
        current: Arc::default(),
        window_bytes,
    };
    let (configs, ca_pin) = renewal.configs()?;
    let facts = Facts { local_address, node: identity.node, cluster: config.cluster(), ca_pin };
    let sockets = sockets.divide(config.io_threads.max(1)).map_err(system)?;
    let mut kept_sockets = Vec::new();
    let mut networks = Vec::new();
    for (index, (sockets, runtime)) in (0..).zip(sockets.into_iter().zip(runtimes)) {
        kept_sockets.push(sockets.udp.try_clone().map_err(system)?);
        // A socket belongs to the runtime in which it is opened.
        let _entered = runtime.enter();
        networks
            .push(open_network(index, sockets, &configs, config, &mut entropy).map_err(system)?);
    }

    // Metrics and HTTP.
    let web = Web::new(config, certificates, Arc::clone(&renewal.current));
    let (resources, priority_events) = LinkResources::new(&config.limits, web.signatures.clone());
    let mut registry = Registry::with_prefix(http::PREFIX);
    commits.register(&mut registry);
    let times = ThreadTimes::default();
    times.register(&mut registry);
    let audit = Audit::new(config.access.auth, &mut registry);
    resources.request_times.register(&mut registry);
    registry
        .register_collector(Box::new(ResourceCollector::new(config, Arc::clone(&renewal.current))));
    let traffic = RegionTraffic::default();
    registry.register_collector(Box::new(traffic.clone()));
    let http = HttpServer::new(
        http_setup(config, local_address, registry, Arc::clone(&renewal.current))?,
        web.clone(),
    );

    // The node itself.
    let clock = Clock::start();
    let boot_nonce = entropy.next_u64();
    let mut effects = Vec::new();
    let settings = node_config(config.clone(), &facts, boot_nonce, has_set_aside, window_bytes);
    let mut node = Node::new(settings, recovered, seed(&mut entropy), clock.now(), &mut effects)
        .map_err(|error| StartError::State { path: config.data_dir.clone(), error })?;
    if config.traces.collector.is_some() {
        node.trace();
    }
    let span_ids = ChaCha8Rng::from_seed(seed(&mut entropy));
    let telemetry = Telemetry {
        meter: Meter::new(resources.request_times.clone(), config.limits.node.slow_request_ms),
        audit,
        tracer: Tracer::start(&config.traces, facts.node, &config.name, clock.now(), span_ids),
        traffic,
    };
    let node = NodeParts {
        node,
        effects,
        own: (facts.node, boot_nonce),
        clock,
        cpu: times.of("main"),
        controls,
        priority_events,
        priority_sender: resources.priority(),
        storage,
        stored,
        web: web.clone(),
        authenticator: Authenticator::new(&config.access, &identity.secrets),
        telemetry,
    };
    let acceptor = AcceptorLimits::new(&config.limits, window_bytes);
    let shared = SharedNetwork { web, http, acceptor, resources };
    Ok(Assembled { node, networks, shared, times, facts, renewal, kept_sockets })
}

/// Starts QUIC on the sockets of one thread.
fn open_network(
    index: u8,
    sockets: ThreadSockets,
    configs: &QuicConfigs,
    config: &ServerConfig,
    entropy: &mut ChaCha8Rng,
) -> io::Result<NetworkParts> {
    let own = config.identity();
    let open = |socket, configs, number| {
        endpoint::open(socket, configs, own.secrets.first(), own.node, number)
    };
    let endpoint = open(sockets.udp, Some(configs), index)?;
    let listener = TcpListener::from_std(sockets.tcp)?;

    // Only the first thread dials other nodes.
    if index > 0 {
        return Ok(NetworkParts { index, endpoint, listener, dialing: None });
    }

    let dialing = DialingParts {
        own: own.node,
        endpoint: match sockets.dialing {
            Some(socket) => open(socket, None, DIALING_SOCKET)?,
            None => endpoint.clone(),
        },
        configs: configs.dialer.clone(),
        book: AddressBook::open(&config.data_dir)?,
        seeds: config.seeds.clone(),
        random_seed: seed(entropy),
    };
    Ok(NetworkParts { index, endpoint, listener, dialing: Some(dialing) })
}

fn node_config(
    config: ServerConfig,
    facts: &Facts,
    boot_nonce: u64,
    has_set_aside: bool,
    window_bytes: u32,
) -> NodeConfig {
    let Facts { cluster, node, local_address, .. } = *facts;
    // Clients use the addresses for nodes by default, and those default to the listen address.
    let mut advertise_peer = config.advertise_peer;
    if advertise_peer.is_empty() {
        advertise_peer.push(local_address.to_string());
    }
    let mut advertise_client = config.advertise_client;
    if advertise_client.is_empty() {
        advertise_client.clone_from(&advertise_peer);
    }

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
    registry: Registry,
    certificates: Arc<CurrentCertificates>,
) -> Result<http::HttpSetup, StartError> {
    Ok(http::HttpSetup {
        files: web_files(config)?,
        secure: Secure::new(config, address, certificates)?,
        access: config.access.clone(),
        measured: registry,
        connections_max: config.limits.load.connections_max,
        stall_max: config.limits.link.stall_max(),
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

/// Opens the store, which is created if it does not exist, and starts its threads. Also returns
/// whether the directory has files that were *set aside*: damaged or outdated ones, which the node
/// keeps but no longer uses.
fn open_storage(
    config: &ServerConfig,
    node: NodeId,
    entropy: &mut ChaCha8Rng,
    done: Completions,
    commits: &CommitTimes,
) -> Result<(StorageThreads, Recovered, bool), StartError> {
    let refused = |error| StartError::Store { path: config.data_dir.clone(), error };
    let disk = DirectoryDisk::open(config.data_dir.clone()).map_err(refused)?;
    let limits = config.limits.disk;
    let options = OpenOptions {
        node,
        cluster: Some(config.cluster()),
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

    let (storage, recovered) =
        match StorageThreads::start(disk.clone(), options, done.clone(), commits.clone()) {
            Ok(started) => started,
            // A node with damaged files starts, too, to ask whether other nodes have its data.
            Err(error) => {
                let (recovered, failure) =
                    damage::closed_store(&disk, &options, error).map_err(refused)?;
                (StorageThreads::closed(failure, done), recovered)
            }
        };
    let has_set_aside = !set_aside::numbers(&disk).map_err(system)?.is_empty();
    Ok((storage, recovered, has_set_aside))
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

fn seed(entropy: &mut ChaCha8Rng) -> [u8; 32] {
    let mut seed = [0; 32];
    entropy.fill_bytes(&mut seed);
    seed
}

/// The number of the socket that only dials. Those on the node's port have the index of their
/// thread.
const DIALING_SOCKET: u8 = u8::MAX;
/// Least space that a compaction must free. Guess: about the size of a file with a few rows. With
/// less, small files would be copied again and again; with more, they keep more unused space.
const COMPACTION_BYTES_MIN: u64 = 4 << 20;
