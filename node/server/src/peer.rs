//! Dials other nodes, and keeps one outgoing connection to every known node.
//!
//! Shape: one task for each seed finds the node at its addresses. One task for each known node
//! keeps a link to it. Names are resolved again at each attempt, and all their addresses are tried,
//! because addresses change. DNS can be stale, so the IP address from which a node has connected is
//! tried, too. Gossip reports nodes that no seed has named, and requests connections of its own.
//! The address book keeps the nodes on disk, so a node needs a seed only for its first contact.
//! Source: docs/design/membership.md#addresses.
//! Invariants:
//! - Certificate and hello must belong to the node for which a link is meant.
//! - A seed that is this node itself is recognized, and no link to it is kept.
//! - A known node is dialed again and again. The delays are random and grow from 20 ms to 2 s.
//! - An error that does not end by itself, such as another secret or cluster, is logged once, and
//!   the node is still dialed.

pub(crate) mod address_book;
mod known;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_core::node::Input;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::NodeId;
use shoal_protocol::member::Member;
use tokio::net::lookup_host;
use tokio::task::spawn_local;
use tokio::time::timeout;
use tracing::{debug, info, warn};

use self::address_book::AddressBook;
use self::known::KnownPeer;
pub(crate) use self::known::PeerContact;
use crate::config::ADDRESSES_COUNT_MAX;
use crate::connection::closing::close;
use crate::connection::event::{Event, EventSender};
use crate::connection::gossip::{Opened, gossip};
use crate::connection::links::{DialPurpose, call_peer};
use crate::connection::outbox::LinkEnd;
use crate::quic::endpoint::DialerConfigs;
use crate::tls::{NODE_SERVER_NAME, PeerIdentity, untrusted};

/// The known nodes, and what is needed to dial them.
pub(crate) struct PeerLinks {
    dialer: Dialer,
    own: NodeId,
    known: BTreeMap<NodeId, Rc<KnownPeer>>,
    book: AddressBook,
    rng: ChaCha8Rng,
}

impl PeerLinks {
    /// Begins to keep links to the nodes that the address book remembers.
    pub(crate) fn new(dialer: Dialer, own: NodeId, seed: [u8; 32], book: AddressBook) -> Self {
        let remembered = book.known().clone();
        let known = BTreeMap::new();
        let rng = ChaCha8Rng::from_seed(seed);
        let mut peers = Self { dialer, own, known, book, rng };
        for (node, addresses) in remembered.into_iter().filter(|(node, _)| *node != own) {
            peers.ensure_known(node).remembered.replace(addresses);
        }
        peers
    }

    /// Begins to look for a node at a seed's address. The search never ends, because another node
    /// may use the address later.
    pub(crate) fn find(&mut self, seed: String) {
        let dialer = self.dialer.clone();
        let backoff = self.backoff();
        spawn_local(self.dialer.sender.essential(find(dialer, seed, backoff)));
    }

    /// Notes the description of a node. Begins to keep a link to it, or dials it at once if there
    /// is no link.
    pub(crate) fn learn(&mut self, member: &Member, contact: Option<PeerContact>) {
        if member.node == self.own {
            return;
        }
        let known = self.ensure_known(member.node);
        if known.learn(member, contact) {
            info!(node = %member.node, name = member.name, addresses = ?member.advertise_peer, "found a node");
        }
        self.book.note(member.node, known.addresses());
    }

    /// Returns the entry of a node. If it is new, begins to keep a link to the node.
    fn ensure_known(&mut self, node: NodeId) -> Rc<KnownPeer> {
        if let Some(known) = self.known.get(&node) {
            return Rc::clone(known);
        }
        let known = Rc::<KnownPeer>::default();
        self.known.insert(node, Rc::clone(&known));
        let dialer = self.dialer.clone();
        let backoff = self.backoff();
        spawn_local(self.dialer.sender.essential(keep_link(
            dialer,
            node,
            Rc::clone(&known),
            backoff,
        )));
        known
    }

    /// Opens a gossip connection to a node. The event loop learns the result by an event.
    pub(crate) fn dial_for_gossip(&self, node: NodeId) {
        match self.known.get(&node) {
            Some(known) => {
                _ = spawn_local(dial_for_gossip(self.dialer.clone(), node, Rc::clone(known)))
            }
            None => self.dialer.sender.with_priority().send_soon(Event::GossipUnreachable { node }),
        }
    }

    /// Dials all nodes without a link now.
    pub(crate) fn wake(&self) {
        for known in self.known.values() {
            known.wake.notify_one();
        }
    }

    /// Uses another certificate for new connections.
    pub(crate) fn renew(&self, configs: DialerConfigs) {
        self.dialer.configs.replace(configs);
    }

    /// Returns the endpoint from which this node dials.
    pub(crate) const fn endpoint(&self) -> &Endpoint {
        &self.dialer.endpoint
    }

    /// Stops dialing.
    pub(crate) fn stop(&self) {
        self.dialer.is_stopped.set(true);
    }

    fn backoff(&mut self) -> Backoff {
        Backoff { next: WAIT_MIN, rng: ChaCha8Rng::from_rng(&mut self.rng) }
    }
}

/// Asks again and again which nodes are at a seed's addresses. The node is told of a failure only
/// when its reason changes.
async fn find(dialer: Dialer, seed: String, mut backoff: Backoff) {
    let mut reported_reason = None;
    let mut error_log = ErrorLog::default();

    loop {
        let addresses = resolve(&seed).await;
        let mut failure =
            addresses.is_empty().then(|| "its name does not resolve to an address".to_owned());
        for address in addresses {
            let end = dialer.dial(address, DialPurpose::Find { seed: seed.clone() }).await;
            debug!(seed, %address, %end, "seed lookup ended");

            // A successful lookup ends with `Closed`, right after the hellos.
            if matches!(end, LinkEnd::Closed) {
                reported_reason = None;
            } else {
                error_log.note(&seed, &end);
                failure = Some(end.to_string());
            }
        }

        let Some(reason) = failure else {
            backoff.reset();
            tokio::time::sleep(SEARCH_AGAIN_AFTER).await;
            continue;
        };

        if reported_reason.as_ref() != Some(&reason) {
            reported_reason = Some(reason.clone());
            // The send fails only if the node is stopping, which needs no handling.
            let _ = dialer
                .sender
                .send(Event::Input(Input::SeedFailed { seed: seed.clone(), reason }))
                .await;
        }
        tokio::time::sleep(backoff.next()).await;
    }
}

/// Tries a node's addresses until one accepts gossip, and serves that connection until it ends.
async fn dial_for_gossip(dialer: Dialer, node: NodeId, known: Rc<KnownPeer>) {
    let config = dialer.configs.borrow().gossip.clone();
    let mut used = Vec::new();
    while let Some(connection) =
        connect_to_node(node, &known, &mut used, |address| dialer.connect(config.clone(), address))
            .await
    {
        let (was_up, end) = dialer.gossip(&connection, node).await;
        debug!(%node, address = %connection.remote_address(), %end, "gossip connection ended");
        if was_up {
            return;
        }
    }
    // The send fails only if the node is stopping, which needs no handling.
    let _ = dialer.sender.with_priority().send(Event::GossipUnreachable { node }).await;
}

/// Keeps a link to a node: dials again whenever an attempt fails or the link ends.
async fn keep_link(dialer: Dialer, node: NodeId, known: Rc<KnownPeer>, mut backoff: Backoff) {
    let connect = |address| dialer.connect(dialer.peer_config(), address);
    loop {
        let mut used = Vec::new();
        while let Some(connection) = connect_to_node(node, &known, &mut used, connect).await {
            let began = tokio::time::Instant::now();
            let address = connection.remote_address();
            let end = dialer.call(connection, DialPurpose::Link { node }).await;
            debug!(%node, %address, %end, "link ended");
            known.error_log.borrow_mut().note(&address.to_string(), &end);

            // A link that has lasted was healthy, so the next attempt comes soon, and may use the
            // same address. After a short one, the other addresses are tried first.
            if began.elapsed() > WAIT_MAX {
                backoff.reset();
                break;
            }
        }
        let _ = timeout(backoff.next(), known.wake.notified()).await;
    }
}

/// Connects to a node at an address that is not `used`, and adds that address. Attempts overlap as
/// in Happy Eyeballs (RFC 8305), so a silent address or name server hardly delays the others. All
/// restart when the node has moved.
async fn connect_to_node<F: Future<Output = Result<Connection, LinkEnd>>>(
    node: NodeId,
    known: &KnownPeer,
    used: &mut Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> Option<Connection> {
    loop {
        let skipped = &used.clone();
        let connect = &connect;
        let attempt = |(rank, name): (u32, String)| async move {
            tokio::time::sleep(ATTEMPT_DELAY * rank).await;
            for address in
                resolve(&name).await.into_iter().filter(|address| !skipped.contains(address))
            {
                match connect(address).await {
                    Ok(connection) if PeerIdentity::of(&connection).check_node(node).is_ok() => {
                        return Some((address, connection));
                    }
                    Ok(_) => debug!(%node, %address, "the address belongs to another node"),
                    Err(end) => {
                        debug!(%node, %address, %end, "cannot connect");
                        known.error_log.borrow_mut().note(&name, &end);
                    }
                }
            }
            None
        };

        let attempts: FuturesUnordered<_> = (0..).zip(known.addresses()).map(attempt).collect();
        let mut connected = attempts.filter_map(std::future::ready);
        let moved = pin!(known.moved.notified());
        if let Either::Left((first, _)) = select(connected.next(), moved).await {
            let (address, connection) = first?;
            used.push(address);
            return Some(connection);
        }
        used.clear();
    }
}

/// Resolves a name. Returns no addresses if that fails, because the caller tries again later
/// anyway.
async fn resolve(name: &str) -> Vec<SocketAddr> {
    match lookup_host(name).await {
        Ok(addresses) => addresses.take(ADDRESSES_COUNT_MAX).collect(),
        Err(error) => {
            debug!(name, %error, "cannot resolve a name");
            Vec::new()
        }
    }
}

/// Opens connections to other nodes. Clones share their settings, and stop together.
#[derive(Clone)]
pub(crate) struct Dialer {
    endpoint: Endpoint,
    configs: Rc<RefCell<DialerConfigs>>,
    sender: EventSender,
    is_stopped: Rc<Cell<bool>>,
}

impl Dialer {
    pub(crate) fn new(endpoint: Endpoint, configs: DialerConfigs, sender: EventSender) -> Self {
        Self {
            endpoint,
            configs: Rc::new(RefCell::new(configs)),
            sender,
            is_stopped: Rc::default(),
        }
    }

    /// Exchanges gossip on a new connection until it ends. Returns whether the hellos succeeded.
    async fn gossip(&self, connection: &Connection, node: NodeId) -> (bool, LinkEnd) {
        let (was_up, end) = match connection.open_bi().await {
            Ok((send, receive)) => {
                gossip(connection, send, receive, Opened::Here(node), &self.sender).await
            }
            Err(error) => (false, failed(error)),
        };
        close(connection, &end).await;
        (was_up, end)
    }

    fn peer_config(&self) -> ClientConfig {
        self.configs.borrow().peer.clone()
    }

    async fn connect(
        &self,
        config: ClientConfig,
        address: SocketAddr,
    ) -> Result<Connection, LinkEnd> {
        if self.is_stopped.get() {
            return Err(LinkEnd::Stopping);
        }
        let connecting =
            self.endpoint.connect_with(config, address, NODE_SERVER_NAME).map_err(failed)?;
        match timeout(DIAL_WITHIN, connecting).await {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(error)) => Err(refused(&error).unwrap_or_else(|| failed(error))),
            Err(_) => Err(failed("no response")),
        }
    }

    async fn dial(&self, address: SocketAddr, purpose: DialPurpose) -> LinkEnd {
        match self.connect(self.peer_config(), address).await {
            Ok(connection) => self.call(connection, purpose).await,
            Err(end) => end,
        }
    }

    async fn call(&self, connection: Connection, purpose: DialPurpose) -> LinkEnd {
        let end = match connection.open_bi().await {
            Ok((send, receive)) => {
                call_peer(&connection, receive, send, purpose, &self.sender).await
            }
            Err(error) => failed(error),
        };
        // The other end checks this node's certificate after this end has accepted the other's. Its
        // verdict is the reason for which it closes the connection.
        let end = connection.close_reason().as_ref().and_then(refused).unwrap_or(end);
        if matches!(end, LinkEnd::RefusedByPeer(RequestError::DuplicateNode { .. })) {
            // The send fails only if the node is stopping, which needs no handling.
            let _ = self.sender.send(Event::Input(Input::DuplicateNode)).await;
        }
        close(&connection, &end).await;
        end
    }
}

fn failed(error: impl ToString) -> LinkEnd {
    LinkEnd::Failed(std::io::Error::other(error.to_string()))
}

/// Returns the reason if a connection failed because of a certificate.
fn refused(error: &ConnectionError) -> Option<LinkEnd> {
    untrusted(error).map(LinkEnd::Untrusted)
}

/// Logs errors that do not end by themselves, each once.
#[derive(Default)]
struct ErrorLog {
    last_logged: Option<String>,
}

impl ErrorLog {
    fn note(&mut self, address: &str, end: &LinkEnd) {
        let is_lasting = match end {
            LinkEnd::Untrusted(_) => true,
            LinkEnd::Refused(error) | LinkEnd::RefusedByPeer(error) => {
                matches!(
                    error,
                    RequestError::Incompatible { .. } | RequestError::DuplicateNode { .. }
                )
            }
            LinkEnd::Closed
            | LinkEnd::Failed(_)
            | LinkEnd::GoodbyeSent
            | LinkEnd::Dropped
            | LinkEnd::SlowReader { .. }
            | LinkEnd::StalledReader { .. }
            | LinkEnd::Stopping => false,
        };
        let reason = is_lasting.then(|| end.to_string());
        if reason.is_some() && self.last_logged != reason {
            warn!(address, reason, "cannot use the node at this address");
            self.last_logged = reason;
        }
    }
}

/// Exponential backoff with jitter, for the delays between attempts.
struct Backoff {
    next: Duration,
    rng: ChaCha8Rng,
}

impl Backoff {
    fn reset(&mut self) {
        self.next = WAIT_MIN;
    }

    /// Returns a duration between half of the current delay and all of it, and doubles the delay.
    fn next(&mut self) -> Duration {
        let wait = self.next;
        self.next = (wait * 2).min(WAIT_MAX);
        let half_us = u64::try_from(wait.as_micros() / 2).unwrap_or(u64::MAX);
        Duration::from_micros(half_us + self.rng.next_u64() % (half_us + 1))
    }
}

/// Delay after the first failed attempt.
const WAIT_MIN: Duration = Duration::from_millis(20);
/// Longest delay. A node that returns dials all others itself, so this only matters if that fails.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Longest time of an attempt. A handshake takes one round trip; its first packet is repeated after
/// 0.3, 0.9 and 2.1 s.
pub(crate) const DIAL_WITHIN: Duration = Duration::from_secs(3);
/// The head start of each of a node's addresses over the next one: the minimum of RFC 8305 §8.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);
/// Delay after all addresses of a seed have responded. Its name may have more addresses by then.
const SEARCH_AGAIN_AFTER: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_grow_to_their_limit_and_stay_jittered() {
        let mut backoff = Backoff { next: WAIT_MIN, rng: ChaCha8Rng::from_seed([7; 32]) };
        let drawn: Vec<Duration> = (0..12).map(|_| backoff.next()).collect();
        assert!(drawn[0] >= WAIT_MIN / 2 && drawn[0] <= WAIT_MIN);
        assert!(drawn[8..].iter().all(|wait| *wait >= WAIT_MAX / 2 && *wait <= WAIT_MAX));
        assert!(drawn[9] != drawn[10]);
        backoff.reset();
        assert!(backoff.next() <= WAIT_MIN);
    }
}
