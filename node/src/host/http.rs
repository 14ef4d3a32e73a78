//! HTTP and HTTPS on the TCP port. Browsers connect here first.
//!
//! Paths: `/shoal.json` lists the nodes, `/shoal/ws` is a WebSocket with the same frames as a native client's
//! stream, `/shoal/...` serves the files of the browser client, and `/v1/...` is the JSON API. Reasons:
//! docs/decisions/0023.
//! Invariants: a connection without a WebSocket ends at most two minutes after its first byte or the end of
//! its handshake (`secure`, `connection`), however slowly the other end sends or reads. It ends sooner if
//! another connection takes its place. All code here runs on the node's own thread.

mod api;
mod beside;
mod connection;
mod console;
mod discovery;
mod figures;
mod files;
mod health;
mod held;
mod messages;
mod problem;
mod request_id;
mod routes;
mod secure;
mod upload;
mod visitor;
mod visits;

use std::error::Error;
use std::io;
use std::net::TcpListener;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures_util::future::{Either, select};
use prometheus_client::registry::Registry;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::spawn_local;
use tokio::time::sleep;
use tracing::debug;

use super::access::AccessConfig;
use super::event::{Door, Event};
use super::links::serve_client;
use super::origins::Origins;
use super::places::Places;
use super::slots::{Slot, Slots};
use super::sockets::open_files_max;
use super::web_certificate::WebCertificates;
pub(super) use files::Files;
pub(super) use health::PREFIX;
use messages::Messages;
pub(super) use request_id::RequestName;
pub(super) use routes::WEBTRANSPORT_PATH;
use routes::{Line, Site, routes};
pub(super) use secure::Secure;
use visits::{Visit, Visits};

/// The state that HTTP and WebTransport share.
#[derive(Clone)]
pub(super) struct Web {
    pub(super) origins: Arc<Origins>,
    pub(super) certificates: Arc<WebCertificates>,
}

/// The parts of a node that only HTTP uses.
pub(super) struct HttpSetup {
    pub(super) secure: Secure,
    pub(super) access: AccessConfig,
    /// The files of the browser client.
    pub(super) files: Files,
    /// The metrics of the host.
    pub(super) measured: Registry,
}

/// Serves HTTP connections until the node ends.
///
/// # Errors
/// The listener cannot be used.
pub(super) fn serve(listener: TcpListener, setup: HttpSetup, web: Web, door: Door) -> io::Result<()> {
    let HttpSetup { secure, access, files: site_files, mut measured } = setup;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let (visits, visitors) = Visits::new();
    // WebSockets use at most half of the process's files, and HTTP connections a quarter. The rest is for
    // data and other nodes.
    let files = open_files_max();
    let places = Places::new(WEBSOCKETS_COUNT_MAX.min(files / 2));
    door.request_times().register(&mut measured);
    spawn_local(receive(visitors, door));
    let routes =
        routes(Site { web, files: site_files, visits, long_work: Slots::new(LONG_WORK_COUNT_MAX), places, measured });
    let places = Places::new(CONNECTIONS_COUNT_MAX.min(files / 4));
    spawn_local(accept(listener, secure, access, routes, places));
    Ok(())
}

async fn accept(
    listener: tokio::net::TcpListener,
    secure: Secure,
    access: AccessConfig,
    routes: Router,
    places: Places,
) {
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                let address = access.client_address(from.ip());
                let Some(seat) = places.enter(address).map(Arc::new) else { continue };
                let is_private = access.is_private(from.ip());
                let line = Line { is_private, is_tls: false, address, seat: Arc::clone(&seat) };
                let (secure, routes) = (secure.clone(), routes.clone());
                spawn_local(async move {
                    let conversation = converse(stream, line, &secure, routes);
                    if let Either::Left((Err(error), _)) = select(pin!(conversation), pin!(seat.lost())).await {
                        debug!(%from, %error, "HTTP connection failed");
                    }
                });
            }
            Err(error) => {
                debug!(%error, "no connection accepted");
                sleep(ACCEPT_AGAIN_AFTER).await;
            }
        }
    }
}

/// Serves a connection until it ends or becomes a WebSocket.
async fn converse(stream: TcpStream, line: Line, secure: &Secure, routes: Router) -> Result<(), Box<dyn Error>> {
    // Each answer is written as a whole, so waiting for more data would only delay it.
    let _ = stream.set_nodelay(true);
    let (stream, line) = secure.open(stream, line).await?;
    connection::serve(stream, line, routes).await
}

/// Passes requests from the routes to the event loop.
async fn receive(mut visitors: mpsc::Receiver<(Slot, Visit)>, door: Door) {
    while let Some((_slot, visit)) = visitors.recv().await {
        match visit {
            Visit::Status(answer) => {
                if door.tell(Event::Status { answer }).await.is_err() {
                    return;
                }
            }
            Visit::Measures(answer) => {
                if door.tell(Event::Measures { answer }).await.is_err() {
                    return;
                }
            }
            Visit::Ask { badge, call, name, answer } => {
                if door.tell(Event::Ask { badge, call: *call, name, answer }).await.is_err() {
                    return;
                }
            }
            Visit::Grant { badge, answer } => {
                if door.tell(Event::Grant { badge, answer }).await.is_err() {
                    return;
                }
            }
            Visit::Permit { badge, right, answer } => {
                if door.tell(Event::Permit { badge, right, answer }).await.is_err() {
                    return;
                }
            }
            Visit::Client(socket, is_private, seat) => {
                let door = door.clone();
                spawn_local(async move {
                    let (reader, writer) = tokio::io::split(Messages::new(*socket));
                    let served = serve_client(reader, writer, is_private, &seat, &door);
                    match select(pin!(served), pin!(seat.lost())).await {
                        Either::Left((end, _)) => debug!(%end, "WebSocket ended"),
                        Either::Right(_) => debug!("WebSocket ended: its place was needed"),
                    }
                });
            }
        }
    }
}

/// Most long work at the same time. The other processors are for storage, and for other programs.
const LONG_WORK_COUNT_MAX: usize = 2;
/// Most WebSockets, if the process can open twice as many files. Further ones are answered with 503. Guess:
/// the same number as connections over QUIC.
const WEBSOCKETS_COUNT_MAX: usize = 10_000;
/// Most other connections, if the process can open four times as many files. Guess: a page opens up to six,
/// and a busy program hundreds.
const CONNECTIONS_COUNT_MAX: usize = 4_096;
/// Pause after a connection could not be accepted. The usual reason is a lack of file descriptors, and other
/// connections must end first.
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(100);
