//! Requests and responses on one QUIC stream.
//!
//! Shape: a frame is its length in four bytes, and then a number and a message in MessagePack. A
//! response has the number of its request. Frames collect in an outbox while other tasks run, and
//! leave together.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::rc::Rc;

use quinn::{Connection, Endpoint, RecvStream, SendStream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::sync::{Notify, oneshot};
use tokio::task::spawn_local;

use crate::node::{Request, Response};
use crate::{Outcome, quic};

/// The side of a connection that sends requests. Clones share the connection.
#[derive(Clone)]
pub struct Link {
    outbox: Rc<Outbox>,
    in_flight: Rc<InFlight>,
}

#[derive(Default)]
struct InFlight {
    next_number: Cell<u64>,
    callers: RefCell<HashMap<u64, oneshot::Sender<Response>>>,
}

impl Link {
    /// Connects to a node.
    pub async fn connect(endpoint: &Endpoint, address: SocketAddr) -> Outcome<Self> {
        let connection = endpoint.connect(address, quic::SERVER_NAME)?.await?;
        let (sending, receiving) = connection.open_bi().await?;
        let in_flight = Rc::new(InFlight::default());
        spawn_local(deliver_responses(Inbox::new(receiving), Rc::clone(&in_flight)));
        Ok(Self { outbox: Outbox::start(sending), in_flight })
    }

    /// Sends a request at once. The result yields its response, and may be dropped.
    pub fn send(&self, request: &Request) -> oneshot::Receiver<Response> {
        let number = self.in_flight.next_number.get();
        self.in_flight.next_number.set(number + 1);
        let (caller, response) = oneshot::channel();
        self.in_flight.callers.borrow_mut().insert(number, caller);
        self.outbox.push(number, request);
        response
    }
}

async fn deliver_responses(mut inbox: Inbox, in_flight: Rc<InFlight>) {
    while let Ok((number, response)) = inbox.next().await {
        if let Some(caller) = in_flight.callers.borrow_mut().remove(&number) {
            let _ = caller.send(response);
        }
    }
    // The connection has ended. This fails the requests that still wait.
    in_flight.callers.borrow_mut().clear();
}

/// Responds to the requests of a connection until it ends.
pub async fn serve<F>(connection: Connection, respond: impl Fn(Request) -> F) -> Outcome<()>
where
    F: Future<Output = Outcome<Response>> + 'static,
{
    let (sending, receiving) = connection.accept_bi().await?;
    let outbox = Outbox::start(sending);
    let mut inbox = Inbox::new(receiving);
    loop {
        let (number, request) = inbox.next().await?;
        let response = respond(request);
        let outbox = Rc::clone(&outbox);
        spawn_local(async move {
            outbox.push(number, &response.await.expect("the floor knows no failures"));
        });
    }
}

/// The frames that wait to be written to a stream.
#[derive(Default)]
struct Outbox {
    bytes: RefCell<Vec<u8>>,
    filled: Notify,
}

impl Outbox {
    fn start(stream: SendStream) -> Rc<Self> {
        let outbox = Rc::new(Self::default());
        spawn_local(Rc::clone(&outbox).write_to(stream));
        outbox
    }

    fn push(&self, number: u64, message: &impl Serialize) {
        let mut bytes = self.bytes.borrow_mut();
        let start = bytes.len();
        bytes.extend([0; LENGTH_BYTES]);
        rmp_serde::encode::write(&mut *bytes, &(number, message))
            .expect("a vector takes any bytes");
        let length = (bytes.len() - start - LENGTH_BYTES) as u32;
        bytes[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        self.filled.notify_one();
    }

    async fn write_to(self: Rc<Self>, mut stream: SendStream) -> Outcome<()> {
        let mut batch = Vec::new();
        loop {
            self.filled.notified().await;
            std::mem::swap(&mut batch, &mut *self.bytes.borrow_mut());
            stream.write_all(&batch).await?;
            batch.clear();
        }
    }
}

/// Reads the frames of a stream.
struct Inbox {
    stream: BufReader<RecvStream>,
    frame: Vec<u8>,
}

impl Inbox {
    fn new(stream: RecvStream) -> Self {
        Self { stream: BufReader::with_capacity(READ_BYTES, stream), frame: Vec::new() }
    }

    async fn next<M: DeserializeOwned>(&mut self) -> Outcome<(u64, M)> {
        let length = self.stream.read_u32_le().await?;
        self.frame.resize(length as usize, 0);
        self.stream.read_exact(&mut self.frame).await?;
        Ok(rmp_serde::from_slice(&self.frame)?)
    }
}

const LENGTH_BYTES: usize = 4;
/// The most bytes that one read takes from a stream.
const READ_BYTES: usize = 64 << 10;
