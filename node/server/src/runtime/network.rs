//! The connections of one thread: accepts them, and performs the commands of the event loop.
//!
//! Shape: each I/O thread has a socket on the node's UDP port, and the kernel gives all packets of
//! one sender to the same socket. All of them accept from the one TCP listener. Only the first
//! thread dials other nodes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use quinn::Endpoint;
use shoal_protocol::id::NodeId;
use shoal_protocol::member::Member;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::acceptor::{Acceptor, AcceptorLimits};
use crate::connection::closing::CLOSED;
use crate::connection::command::{Command, OutboxId};
use crate::connection::event::{Event, EventSender, LinkResources};
use crate::http::{HttpServer, OpenConnections, Web};
use crate::peer::address_book::AddressBook;
use crate::peer::{Dialer, PeerContact, PeerLinks};
use crate::quic::endpoint::{self, DialerConfigs, QuicConfigs};

/// What the networks of all threads share.
pub(super) struct SharedNetwork {
    pub(super) web: Web,
    pub(super) http: HttpServer,
    pub(super) acceptor: AcceptorLimits,
    pub(super) resources: LinkResources,
}

/// The parts of one thread's network, before that thread runs. The sockets belong to its runtime.
pub(super) struct NetworkParts {
    pub(super) index: u8,
    pub(super) endpoint: Endpoint,
    pub(super) listener: TcpListener,
    /// Only the first thread has these.
    pub(super) dialing: Option<DialingParts>,
}

/// What is needed to keep links to other nodes.
pub(super) struct DialingParts {
    pub(super) own: NodeId,
    pub(super) endpoint: Endpoint,
    pub(super) configs: DialerConfigs,
    pub(super) book: AddressBook,
    /// The configured seed addresses.
    pub(super) seeds: Vec<String>,
    pub(super) random_seed: [u8; 32],
}

/// The running network of one thread.
pub(super) struct Network {
    sender: EventSender,
    endpoint: Endpoint,
    http: OpenConnections,
    peers: Option<PeerLinks>,
}

/// A command for the networks of all threads. Those that do not dial ignore what concerns dialing.
#[derive(Clone)]
pub(super) enum NetworkCommand {
    /// Keep a link to this node.
    Learn { member: Arc<Member>, contact: Option<PeerContact> },
    /// Open a gossip connection to this node.
    DialForGossip(NodeId),
    /// Dial all nodes without a link now.
    Redial,
    /// Use another certificate for new connections.
    Renew(Arc<QuicConfigs>),
    /// Neither accept nor open further QUIC connections.
    StopConnecting,
    /// Drop the sender. That tells its receiver that all earlier commands are performed.
    Confirm(mpsc::Sender<()>),
}

impl Network {
    /// Starts the tasks on the current thread. Returns the receiver of their events, too.
    pub(super) fn start(
        parts: NetworkParts,
        shared: &SharedNetwork,
    ) -> (Self, mpsc::Receiver<Event>) {
        let NetworkParts { index, endpoint, listener, dialing } = parts;
        let (sender, events) = EventSender::new(index, shared.resources.clone());
        let http = shared.http.serve(listener, sender.clone(), index == 0);
        let acceptor = Acceptor {
            web: shared.web.clone(),
            sender: sender.clone(),
            limits: shared.acceptor.clone(),
        };
        acceptor.start(endpoint.clone());
        let peers = dialing.map(|parts| parts.start(sender.clone()));
        (Self { sender, endpoint, http, peers }, events)
    }

    /// Performs a command for one connection.
    pub(super) fn perform(&self, id: OutboxId, command: Command) {
        self.sender.perform(id, command);
    }

    /// Performs a command for the whole network.
    pub(super) fn perform_network_command(&mut self, command: NetworkCommand) {
        match (command, &mut self.peers) {
            (NetworkCommand::Learn { member, contact }, Some(peers)) => {
                peers.learn(&member, contact)
            }
            (NetworkCommand::DialForGossip(node), Some(peers)) => peers.dial_for_gossip(node),
            (NetworkCommand::Redial, Some(peers)) => peers.wake(),
            (
                NetworkCommand::Learn { .. }
                | NetworkCommand::DialForGossip(_)
                | NetworkCommand::Redial,
                None,
            ) => {}
            (NetworkCommand::Renew(configs), peers) => {
                endpoint::renew(&self.endpoint, &configs);
                if let Some(peers) = peers {
                    peers.renew(configs.dialer.clone());
                }
            }
            (NetworkCommand::StopConnecting, peers) => {
                self.endpoint.set_server_config(None);
                if let Some(peers) = peers {
                    peers.stop();
                }
            }
            (NetworkCommand::Confirm(done), _) => drop(done),
        }
    }

    /// Waits until the connections have closed, at the end of a graceful stop.
    pub(super) async fn finish(self) {
        // The other ends close their connections after the goodbye. Only those that do not are cut
        // off.
        let endpoints = || self.peers.iter().map(PeerLinks::endpoint).chain([&self.endpoint]);
        let quic_closed = join_all(endpoints().map(Endpoint::wait_idle));
        let _ = timeout(CLOSE_WITHIN, join(quic_closed, self.http.close())).await;
        for endpoint in endpoints() {
            endpoint.close(CLOSED, b"");
        }
        let _ = timeout(CLOSE_WITHIN, join_all(endpoints().map(Endpoint::wait_idle))).await;
    }
}

impl DialingParts {
    fn start(self, sender: EventSender) -> PeerLinks {
        let dialer = Dialer::new(self.endpoint, self.configs, sender);
        let mut peers = PeerLinks::new(dialer, self.own, self.random_seed, self.book);
        for seed in self.seeds {
            peers.find(seed);
        }
        peers
    }
}

/// How long the connections have to close after the goodbye.
pub(super) const CLOSE_WITHIN: Duration = Duration::from_secs(1);
