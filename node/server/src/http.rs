//! HTTP and HTTPS on the TCP port. Browsers connect here first.
//!
//! Paths: `/shoal.json` lists the nodes, `/shoal/ws` is a WebSocket with the same frames as a
//! native client's stream, `/shoal/...` serves the files of the browser client, and `/v1/...` is
//! the JSON API. Reasons: docs/design/browser.md#the-connection.
//! Invariants: a connection without a WebSocket ends at most two minutes after its first byte or
//! the end of its handshake (`secure`, `connection`), however slowly the other end sends or reads.
//! That of a trusted proxy gets 75 s more. A connection ends sooner if its client stalls (`stall`),
//! or if another one takes its permit. Except for long work (`beside`), all code here runs on the
//! thread that has accepted the connection.

mod api;
mod beside;
mod caller;
mod commands;
mod connection;
mod console;
mod discovery;
mod event_texts;
mod files;
mod forwarded;
mod health;
mod history;
mod lame_duck;
mod listener;
mod memory;
mod messages;
mod metrics;
mod middleware;
mod problem;
mod request_id;
mod routes;
mod secure;
mod stall;
mod tenants;
#[cfg(test)]
mod tests;
mod upload;
pub(crate) mod web_transport;

use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::WebSocket;
use futures_util::future::{Either, select};
use prometheus_client::registry::Registry;
use shoal_client::slots::SequenceSlots;
use socket2::SockRef;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};
use tracing::debug;

pub use self::api::{JsonAction, JsonTransaction};
use crate::auth::AccessConfig;
use crate::auth::cache::MetadataCache;
use crate::auth::origins::Origins;
use crate::auth::signatures::SignatureChecker;
use crate::config::ServerConfig;
use crate::connection::event::{Event, EventSender};
use crate::connection::links::serve_client;
use crate::limits::connection_limit::{ConnectionLimit, ConnectionPermit};
use crate::limits::slots::{FairSlot, FairSlots};
use crate::limits::time_shares::{Payer, TimeShares, step};
use crate::os::clock::NodeTime;
use crate::os::open_files::open_files_max;
use crate::tls::current::CurrentCertificates;
use crate::tls::web_certificate::WebCertificates;
use commands::{CommandSender, RouteCommand};
use connection::ConnectionTimeouts;
pub(crate) use connection::OpenConnections;
pub(crate) use files::Files;
pub(crate) use health::PREFIX;
use lame_duck::LameDuck;
use listener::{CountedStream, CountingListener};
use messages::Messages;
use middleware::Middleware;
pub(crate) use routes::WEBTRANSPORT_PATH;
use routes::{HttpConnection, RouteState};
pub(crate) use secure::Secure;
use shoal_core::node::ConnectionId;

/// The state that HTTP and WebTransport share.
#[derive(Clone)]
pub(crate) struct Web {
    pub(crate) origins: Arc<Origins>,
    pub(crate) certificates: Arc<WebCertificates>,
    /// Has the pins by which clients recognize the cluster.
    current: Arc<CurrentCertificates>,
    pub(crate) time: NodeTime,
    pub(crate) cache: Arc<MetadataCache>,
    pub(crate) signatures: SignatureChecker,
    pub(crate) lame_duck: Arc<LameDuck>,
    /// The header `Shoal-Region`, if the node names a region.
    region: Option<axum::http::HeaderValue>,
}

impl Web {
    pub(crate) fn new(
        config: &ServerConfig,
        certificates: Arc<WebCertificates>,
        current: Arc<CurrentCertificates>,
    ) -> Self {
        let own = config.advertise_client.iter().chain(&config.advertise_peer);
        let time = NodeTime::default();
        Self {
            origins: Arc::new(Origins::new(config.web.origins.clone(), own)),
            certificates,
            current,
            signatures: SignatureChecker::new(time.clone()),
            time,
            cache: Arc::default(),
            lame_duck: Arc::new(LameDuck::new(Duration::from_millis(
                config.shutdown_delay_ms.into(),
            ))),
            region: config.region.parse().ok().filter(|_| !config.region.is_empty()),
        }
    }
}

/// The parts of a node that only HTTP uses.
pub(crate) struct HttpSetup {
    pub(crate) secure: Secure,
    pub(crate) access: AccessConfig,
    /// The files of the browser client.
    pub(crate) files: Files,
    /// The metrics of the server.
    pub(crate) measured: Registry,
    /// Most WebSockets, and most other connections.
    pub(crate) connections_max: usize,
    /// How long a client can stop in the middle of a body or of a response.
    pub(crate) stall_max: Duration,
    /// The directory whose size the console shows.
    pub(crate) data_dir: PathBuf,
}

/// What the HTTP servers of all threads share.
pub(crate) struct HttpServer {
    secure: Secure,
    access: Arc<AccessConfig>,
    /// The permits for connections that are not WebSockets.
    limit: ConnectionLimit,
    /// The permits for open sockets: more than both limits admit, because displaced connections
    /// take a moment to close.
    sockets: Arc<Semaphore>,
    stall_max: Duration,
    /// Each thread gets a copy with its own `commands`, `short_work` and `event_texts`.
    site: RouteState,
    data_dir: PathBuf,
}

impl HttpServer {
    pub(crate) fn new(setup: HttpSetup, web: Web) -> Self {
        let HttpSetup { secure, access, files, measured, connections_max, stall_max, data_dir } =
            setup;
        // WebSockets and HTTP connections each use at most 3/8 of the process's files. The rest is
        // for data and other nodes.
        let connections_max = connections_max.min(open_files_max() / 8 * 3);
        // The standard library seeds each of these hashers at random.
        let first_slot = RandomState::new().hash_one(());
        let site = RouteState {
            sequence_slots: Arc::new(SequenceSlots::new(first_slot)),

            web,
            files: Arc::new(files),
            commands: CommandSender::new().0,
            long_work: FairSlots::with_spare(LONG_WORK_COUNT_MAX),
            short_work: FairSlots::new(1),
            keyspace_streams: Arc::default(),
            event_texts: Arc::default(),
            limit: ConnectionLimit::new(connections_max),
            measured: Arc::new(measured),
            history: Arc::default(),
            profiles: Arc::default(),
        };
        let limit = ConnectionLimit::new(connections_max);
        let sockets =
            Arc::new(Semaphore::new((open_files_max() / 5 * 4).min(Semaphore::MAX_PERMITS)));
        Self { secure, access: Arc::new(access), limit, sockets, stall_max, site, data_dir }
    }

    /// Serves HTTP connections on this thread until the node ends. The first thread also records
    /// the history for the console.
    pub(crate) fn serve(
        &self,
        listener: tokio::net::TcpListener,
        sender: EventSender,
        is_first: bool,
    ) -> OpenConnections {
        let stall_max = self.stall_max;
        let listener = CountingListener { listener, files: Arc::clone(&self.sockets), stall_max };
        let (commands, receiver) = CommandSender::new();
        let short_work = FairSlots::new(1);
        let event_texts = Arc::default();
        let site = Arc::new(RouteState { commands, short_work, event_texts, ..self.site.clone() });
        if is_first {
            let times = sender.request_times().clone();
            spawn_local(history::record(Arc::clone(&site), times, self.data_dir.clone()));
        }
        let shares = Rc::clone(&sender.shares);
        spawn_local(sender.essential(receive(receiver, sender.clone())));
        let open = OpenConnections::default();
        let secure = self.secure.clone();
        let access = Arc::clone(&self.access);
        let limit = self.limit.clone();
        let acceptor = HttpAcceptor {
            secure,
            access,
            routes: Rc::new(Middleware::new(site, stall_max)),
            limit,
            shares: Rc::clone(&shares),
            open: open.clone(),
        };
        shares.spawn(Payer::Listeners, sender.essential(accept(listener, acceptor)));
        open
    }
}

/// What the task that accepts connections gives to each of them.
struct HttpAcceptor {
    secure: Secure,
    access: Arc<AccessConfig>,
    routes: Rc<Middleware>,
    limit: ConnectionLimit,
    shares: Rc<TimeShares>,
    open: OpenConnections,
}

async fn accept(listener: CountingListener, acceptor: HttpAcceptor) {
    let HttpAcceptor { secure, access, routes, limit, shares, open } = acceptor;
    loop {
        step().await;
        match listener.accept().await {
            Ok((stream, from)) => {
                // A proxy stands for many clients, so its connections do not count for its address.
                let proxies = access.is_proxy(from.ip()).then(|| Arc::clone(&access));
                let address = proxies.is_none().then_some(from.ip());
                let Some(permit) = limit.enter(address).map(Arc::new) else { continue };
                let is_private = access.is_private(from.ip());
                let link = HttpConnection {
                    is_private,
                    is_tls: false,
                    proxies,
                    permit: Arc::clone(&permit),
                };
                let secure = secure.clone();
                let routes = Rc::clone(&routes);
                let open = open.clone();
                let shares = Rc::clone(&shares);
                spawn_local(async move {
                    let conversation = pin!(serve_connection(stream, link, &secure, routes, &open));

                    // Until a request has named the client behind a proxy, the work is charged to
                    // all proxies together.
                    let is_known = || permit.tenant().is_some() || permit.address().is_some();
                    let payer = || if is_known() { permit.payer() } else { Payer::Proxies };
                    let conversation = shares.charge(payer, conversation);
                    if let Either::Left((Err(error), _)) =
                        select(pin!(conversation), pin!(permit.lost())).await
                    {
                        debug!(%from, %error, "HTTP connection failed");
                    }
                });
            }
            Err(error) => {
                debug!(%error, "cannot accept a connection");
                sleep(ACCEPT_AGAIN_AFTER).await;
            }
        }
    }
}

/// Serves a connection until it ends or becomes a WebSocket.
async fn serve_connection(
    stream: CountedStream,
    link: HttpConnection,
    secure: &Secure,
    routes: Rc<Middleware>,
    open: &OpenConnections,
) -> Result<(), Box<dyn Error>> {
    set_options(&SockRef::from(&stream.socket));
    let timeouts = if link.proxies.is_some() {
        ConnectionTimeouts::OF_PROXIES
    } else {
        ConnectionTimeouts::OF_CLIENTS
    };
    // A load balancer can open a connection long before it has a request for it.
    let (stream, link) = timeout(timeouts.idle, secure.open(stream, link)).await??;
    connection::serve(stream, timeouts, open, |request| routes.respond(&link, request)).await
}

fn set_options(socket: &SockRef<'_>) {
    // Each response is written as a whole, so waiting for more data would only delay it.
    let _ = socket.set_tcp_nodelay(true);
    // A response counts in its client's share only until the kernel takes it, and the kernel would
    // take megabytes.
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
}

/// Passes requests from the routes to the event loop.
async fn receive(mut receiver: mpsc::Receiver<(FairSlot, RouteCommand)>, sender: EventSender) {
    while let Some((_slot, command)) = receiver.recv().await {
        let event = match command {
            RouteCommand::Status(reply_to) => Event::Status { reply_to },
            RouteCommand::Metrics(reply_to) => Event::Metrics { reply_to },
            RouteCommand::Rings(reply_to) => Event::Rings { reply_to },
            RouteCommand::Request { credentials, call, name, reply_to } => {
                let connection = ConnectionId(sender.next_id().0);
                Event::Request { connection, credentials, call: *call, name, reply_to }
            }
            RouteCommand::Grant { credentials, reply_to } => Event::Grant { credentials, reply_to },
            RouteCommand::Authorize { credentials, right, reply_to } => {
                Event::Authorize { credentials, right, reply_to }
            }
            RouteCommand::Client(socket, is_private, permit) => {
                spawn_local(serve_websocket(socket, is_private, permit, sender.clone()));
                continue;
            }
        };
        // The send fails only if the event loop has ended.
        if sender.send(event).await.is_err() {
            return;
        }
    }
}

/// Serves a client on a WebSocket, until it ends or another connection takes its permit.
async fn serve_websocket(
    socket: Box<WebSocket>,
    is_private: bool,
    permit: ConnectionPermit,
    sender: EventSender,
) {
    let (reader, writer) = tokio::io::split(Messages::new(*socket));
    let served = pin!(serve_client(reader, writer, is_private, &permit, &sender));
    let served = sender.shares.charge(|| permit.payer(), served);
    match select(pin!(served), pin!(permit.lost())).await {
        Either::Left((end, _)) => debug!(%end, "WebSocket ended"),
        Either::Right(_) => debug!("WebSocket closed to admit another connection"),
    }
}

/// Most jobs of `compute` that run at the same time, without the spare one. The other processors
/// are for storage, and for other programs.
const LONG_WORK_COUNT_MAX: usize = 2;
/// Bytes that the kernel keeps for a connection, beyond those that are in flight.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 32 << 10;
/// Delay after a connection could not be accepted. The usual reason is a lack of file descriptors,
/// and other connections must end first.
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(100);
