//! A node of the floor: it coordinates the requests of clients, and is a replica of every key.

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_local;

use crate::link::{self, Link};
use crate::log::Log;
use crate::{Outcome, quic};

/// What a client or another node asks for.
#[derive(Clone, Deserialize, Serialize)]
pub enum Request {
    /// From a client: read two replicas. The response is `Value`.
    Get { key: Bytes },
    /// From a client: write all three replicas. The response is `Stored`, once two have synced.
    Put { key: Bytes, value: Bytes },
    /// From a coordinator: compare the value with this hash. The response is `Equal` or `Value`.
    Compare { key: Bytes, digest: Digest },
    /// From a coordinator: write this replica. The response is `Stored`, once it is synced.
    Replicate { key: Bytes, value: Bytes },
}

/// The response to a [`Request`].
#[derive(Deserialize, Serialize)]
pub enum Response {
    Value(Option<Bytes>),
    Equal,
    Stored,
}

/// The hash of a value.
type Digest = u128;

struct Node {
    values: RefCell<HashMap<Bytes, Bytes>>,
    log: Log,
    peers: [Link; 2],
}

/// Connects to the two other nodes, and serves requests until the process is killed.
pub async fn run(listen: SocketAddr, peers: [SocketAddr; 2], log: Log) -> Outcome<()> {
    let endpoint = quic::endpoint(listen)?;

    // The others dial this node at the same time, so it must accept before it can serve.
    let (accepted, mut connections) = tokio::sync::mpsc::unbounded_channel();
    let listener = endpoint.clone();
    spawn_local(async move {
        while let Some(incoming) = listener.accept().await {
            if let Ok(connection) = incoming.await {
                let _ = accepted.send(connection);
            }
        }
    });
    let next = Link::connect(&endpoint, peers[0]).await?;
    let previous = Link::connect(&endpoint, peers[1]).await?;
    let node = Rc::new(Node { values: RefCell::default(), log, peers: [next, previous] });
    println!("serving");

    while let Some(connection) = connections.recv().await {
        let node = Rc::clone(&node);
        spawn_local(link::serve(connection, move |request| Rc::clone(&node).respond(request)));
    }
    Ok(())
}

impl Node {
    async fn respond(self: Rc<Self>, request: Request) -> Outcome<Response> {
        match request {
            Request::Get { key } => self.get(key).await,
            Request::Put { key, value } => self.put(key, value).await,
            Request::Compare { key, digest } => {
                let value = self.read(&key);
                let is_equal = digest_of(value.as_ref()) == digest;
                Ok(if is_equal { Response::Equal } else { Response::Value(value) })
            }
            Request::Replicate { key, value } => {
                self.store(key, value).await?;
                Ok(Response::Stored)
            }
        }
    }

    async fn get(&self, key: Bytes) -> Outcome<Response> {
        let value = self.read(&key);
        let digest = digest_of(value.as_ref());
        match self.peers[0].send(&Request::Compare { key, digest }).await? {
            Response::Equal => Ok(Response::Value(value)),
            // Without versions, neither value is the newer one. The cost is the same.
            other => Ok(other),
        }
    }

    async fn put(&self, key: Bytes, value: Bytes) -> Outcome<Response> {
        let request = Request::Replicate { key: key.clone(), value: value.clone() };
        let first = self.peers[0].send(&request);
        let second = self.peers[1].send(&request);
        self.store(key, value).await?;
        tokio::select! {
            response = first => Ok(response?),
            response = second => Ok(response?),
        }
    }

    fn read(&self, key: &Bytes) -> Option<Bytes> {
        self.values.borrow().get(key).cloned()
    }

    async fn store(&self, key: Bytes, value: Bytes) -> Outcome<()> {
        let record = [key.as_ref(), value.as_ref()].concat();
        self.values.borrow_mut().insert(key, value);
        self.log.append(record).await
    }
}

fn digest_of(value: Option<&Bytes>) -> Digest {
    value.map_or(0, |value| xxhash_rust::xxh3::xxh3_128(value))
}
