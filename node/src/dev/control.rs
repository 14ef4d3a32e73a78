//! The port on which `shoal dev` takes orders, from `shoal dev stop` and its like, and from the
//! demo page.
//!
//! Shape: `POST /` on a free port of 127.0.0.1, with a `NodeOrder` as JSON and
//! `Authorization: Bearer SECRET`. The response is an `OrderOutcome`. Port and secret are new at
//! each start. Commands find them in `connect-info`; the page finds the port and a weaker secret in
//! the link that `shoal dev` prints.
//! Invariants: nodes have no such port. An order needs the secret and this port's own `Host`. A
//! page must come from this machine. Its secret can only stop, start, isolate and heal nodes.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_ORIGIN, AUTHORIZATION, HOST, ORIGIN,
};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use constant_time_eq::constant_time_eq;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};

use super::POLL_EVERY;
use crate::chaos::storm::Fault;
use crate::connection::{ControlAccess, DevNode, dev_does_not_run};
use crate::terminal::failure::{ENDED, Failure, LISTEN, NOT_FOUND, PORT_IN_USE, SYSTEM, USAGE};

/// What `shoal dev` is told to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum NodeOrder {
    /// Change nothing.
    List,
    Stop(String),
    Start(String),
    /// Start a new node in this region, or in that of the first node. It is the last one in the
    /// response.
    Add(Option<String>),
    /// Stop a node and delete its data. The caller has taken it out of the layout before.
    Remove(String),
    /// Cause a fault. With `is_chaos`, all faults are healed when `shoal dev chaos` ends.
    Inject {
        node: String,
        fault: Fault,
        is_chaos: bool,
    },
    /// Cut the links between `nodes` and `from`, or all other nodes if that is empty.
    Isolate {
        nodes: Vec<String>,
        from: Vec<String>,
    },
    /// Delay each direction between `node` and `to`, or all other nodes if that is empty.
    Delay {
        node: String,
        delay: Duration,
        to: Vec<String>,
    },
    /// End all faults.
    Heal,
    /// Let every node begin anti-entropy on all its partitions.
    AntiEntropy,
}

/// The response to an order.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum OrderOutcome {
    /// The order was carried out, and these are the nodes now.
    Nodes(Vec<DevNode>),
    Failed {
        code: String,
        message: String,
    },
}

/// An order, and where its outcome goes.
type OpenOrder = (NodeOrder, oneshot::Sender<Result<Vec<DevNode>, Failure>>);

/// The listening side.
pub(super) struct DevControl {
    access: ControlAccess,
    orders: mpsc::Receiver<OpenOrder>,
}

impl DevControl {
    /// Listens on a free port until the process ends.
    pub(super) async fn listen() -> Result<Self, Failure> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let mut secret = [0; 16];
        getrandom::fill(&mut secret).map_err(|error| Failure::new(SYSTEM, error))?;
        let secret = format!("{:032x}", u128::from_le_bytes(secret));
        let access = ControlAccess { port: listener.local_addr()?.port(), secret };

        let (sender, orders) = mpsc::channel(ORDERS_COUNT_MAX);
        let routes = Router::new()
            .route("/", post(respond).options(respond))
            .layer(DefaultBodyLimit::max(ORDER_BYTES_MAX))
            .with_state((access.clone(), sender));
        serve(listener, routes);
        Ok(Self { access, orders })
    }

    pub(super) const fn access(&self) -> &ControlAccess {
        &self.access
    }

    /// Waits for the next order that has passed all checks.
    pub(super) async fn next(&mut self) -> Option<OpenOrder> {
        self.orders.recv().await
    }
}

/// Serves HTTP until the process ends.
pub(super) fn serve(listener: TcpListener, routes: Router) {
    tokio::spawn(async move {
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(POLL_EVERY).await;
                continue;
            };
            let service = TowerToHyperService::new(routes.clone());
            tokio::spawn(
                http1::Builder::new()
                    .timer(TokioTimer::new())
                    .serve_connection(TokioIo::new(stream), service),
            );
        }
    });
}

/// Gives an order to a running `shoal dev`, and returns its nodes afterwards.
pub(super) async fn send_order(
    access: &ControlAccess,
    order: &NodeOrder,
) -> Result<Vec<DevNode>, Failure> {
    let body = serde_json::to_string(order).map_err(io::Error::from)?;
    let address = address(access);
    let secret = &access.secret;
    let length = body.len();
    let head =
        format!("Host: {address}\r\nAuthorization: Bearer {secret}\r\nContent-Length: {length}");

    // HTTP/1.0 has no chunks, and ends the connection after the response.
    let mut stream = TcpStream::connect(address).await.map_err(|_| dev_does_not_run())?;
    stream.write_all(format!("POST / HTTP/1.0\r\n{head}\r\n\r\n{body}").as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;

    match response.split_once("\r\n\r\n").and_then(|(_, body)| serde_json::from_str(body).ok()) {
        Some(OrderOutcome::Nodes(nodes)) => Ok(nodes),
        Some(OrderOutcome::Failed { code, message }) => {
            let known = [USAGE, NOT_FOUND, PORT_IN_USE, LISTEN, ENDED]
                .into_iter()
                .find(|known| known.name() == code);
            Err(Failure::new(known.unwrap_or(SYSTEM), message))
        }
        None => Err(dev_does_not_run()),
    }
}

async fn respond(
    State((access, orders)): State<(ControlAccess, mpsc::Sender<OpenOrder>)>,
    method: Method,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    if !is_local(&access, &headers) {
        return (
            StatusCode::FORBIDDEN,
            "only programs and pages on this machine may control the cluster\n",
        )
            .into_response();
    }
    let mut allowed = HeaderMap::new();
    if let Some(origin) = headers.get(ORIGIN) {
        allowed.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        allowed.insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("authorization"));
    }
    if method == Method::OPTIONS {
        return (StatusCode::NO_CONTENT, allowed).into_response();
    }
    let order = match authorize(&access, &headers, &body) {
        Ok(order) => order,
        Err((status, reason)) => return (status, allowed, reason).into_response(),
    };

    // If `shoal dev` is stopping, the order is dropped, and no outcome arrives.
    let (outcome, has_outcome) = oneshot::channel();
    let _ = orders.send((order, outcome)).await;
    match has_outcome.await {
        Ok(Ok(nodes)) => (allowed, Json(OrderOutcome::Nodes(nodes))).into_response(),
        Ok(Err(failure)) => {
            let failed = OrderOutcome::Failed {
                code: failure.code().into(),
                message: failure.message().into(),
            };
            (StatusCode::CONFLICT, allowed, Json(failed)).into_response()
        }
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, allowed).into_response(),
    }
}

/// Whether a request was sent to this port by its address, which rules out DNS rebinding, and comes
/// from a program or from a page of this machine.
fn is_local(access: &ControlAccess, headers: &HeaderMap) -> bool {
    let is_local_page = |origin: &HeaderValue| {
        let authority =
            origin.to_str().ok().and_then(|origin| origin.split_once("://")).map(|(_, rest)| rest);
        let parts = authority.and_then(|authority| authority.rsplit_once(':'));
        parts.is_some_and(|(host, port)| {
            matches!(host, "127.0.0.1" | "localhost") && port.parse::<u16>().is_ok()
        })
    };
    let is_own_host = headers.get(HOST).is_some_and(|host| *host == address(access).to_string());
    is_own_host && headers.get(ORIGIN).is_none_or(is_local_page)
}

/// Returns the order of a request that has the secret and may give that order.
fn authorize(
    access: &ControlAccess,
    headers: &HeaderMap,
    body: &[u8],
) -> Result<NodeOrder, (StatusCode, &'static str)> {
    let shown =
        headers.get(AUTHORIZATION).and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
    let has = |secret: &str| shown.is_some_and(|shown| constant_time_eq(shown, secret.as_bytes()));
    if !has(&access.secret) && !has(&page_secret(access)) {
        return Err((StatusCode::UNAUTHORIZED, "the secret is missing or wrong\n"));
    }
    let order =
        serde_json::from_slice(body).map_err(|_| (StatusCode::BAD_REQUEST, "invalid order\n"))?;
    let is_for_pages = matches!(
        order,
        NodeOrder::List
            | NodeOrder::Stop(_)
            | NodeOrder::Start(_)
            | NodeOrder::Isolate { .. }
            | NodeOrder::Heal
    );
    if !has(&access.secret) && !is_for_pages {
        return Err((
            StatusCode::FORBIDDEN,
            "a page may only stop, start, isolate and heal nodes\n",
        ));
    }
    Ok(order)
}

/// Returns the secret for the link to the demo. Links end up in histories and screenshots.
pub(super) fn page_secret(access: &ControlAccess) -> String {
    blake3::hash(access.secret.as_bytes()).to_hex()[..access.secret.len()].to_owned()
}

fn address(access: &ControlAccess) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, access.port))
}

/// Most orders that wait. They are carried out one after another.
const ORDERS_COUNT_MAX: usize = 16;
/// Longest order: a few words and the names of all nodes.
const ORDER_BYTES_MAX: usize = 1 << 10;
