//! Decides whether clients, HTTP callers and other nodes may use this node. A new connection begins
//! with a *hello*, and its task waits for the answer from here.
//!
//! Invariants: every client is authenticated by the `Authenticator`. Refused clients are in the
//! audit log, and refused nodes in the log. A stopping node accepts no new connections, except for
//! gossip.

use std::net::IpAddr;
use std::sync::Arc;

use shoal_core::admission::Account;
use shoal_core::cluster::issuers::KeyFetch;
use shoal_core::node::{Caller, ConnectionId, Input, LinkId, Principal};
use shoal_protocol::access::Right;
use shoal_protocol::client::{
    ClientHello, ClientRequest, ClientResponse, KeyspaceRequest, SessionGrant,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::feature::Features;
use shoal_protocol::id::{Actor, NodeId, RequestId, Tenant};
use shoal_protocol::member::Member;
use shoal_protocol::peer::PeerHello;
use shoal_protocol::time::{Instant, Now};
use tokio::task::spawn_local;
use tracing::{debug, info, warn};

use super::connections::Link;
use super::{EventLoop, StopStage, stopping};
use crate::auth::issued::IssuerLookup;
use crate::auth::{PresentedCredentials, jwks};
use crate::connection::command::{Command, OutboxId};
use crate::connection::event::{AdmittedClient, Event};
use crate::peer::PeerContact;
use crate::runtime::network::NetworkCommand;

impl EventLoop {
    /// Authenticates a client that has sent its hello, and returns the response to it.
    pub(super) fn accept_client(
        &mut self,
        now: Now,
        connection: ConnectionId,
        hello: &ClientHello,
        credentials: &PresentedCredentials,
    ) -> Result<AdmittedClient, RequestError> {
        if self.stage != StopStage::Serving {
            return Err(stopping());
        }
        let principal = self.authenticate(now, credentials)?;
        self.admit_operation(now, &principal)?;
        let welcome = self.node.welcome(now, hello, &principal)?;
        self.token_checks.add(connection, &principal);
        self.connections.add_client(connection);
        let account = self.node.budget().account(principal.tenant);
        Ok(AdmittedClient { welcome, principal, account })
    }

    /// Authenticates an HTTP caller, and checks the session that it presents.
    pub(super) fn http_caller(
        &mut self,
        now: Now,
        credentials: &PresentedCredentials,
    ) -> Result<Caller, RequestError> {
        let principal = self.authenticate(now, credentials)?;
        let session = match credentials.session {
            Some(grant) => self.node.check_session(now, grant, &principal).map(|()| grant.actor)?,
            // Session 0 stands for callers that do not bind operations.
            None => Actor::session(0, 0),
        };
        Ok(Caller { session, principal, features: Features::OWN })
    }

    /// Keeps the keyspace that an HTTP request looks up, so that later ones need not ask.
    pub(super) fn cache_keyspace(&self, request: &ClientRequest) {
        if let ClientRequest::Keyspace(KeyspaceRequest::Show { name }) = request
            && let Some(info) = self.node.established_keyspace(name)
        {
            self.web.cache.keep_keyspace(info);
        }
    }

    /// Grants a session to an HTTP caller.
    pub(super) fn grant_session(
        &mut self,
        now: Now,
        credentials: &PresentedCredentials,
    ) -> Result<SessionGrant, RequestError> {
        let principal = self.authenticate(now, credentials)?;
        self.admit_operation(now, &principal)?;
        self.node.grant_session(now, &principal)
    }

    /// Authenticates a client, and checks that its token has not expired or been revoked since.
    pub(super) fn authenticate(
        &mut self,
        now: Now,
        credentials: &PresentedCredentials,
    ) -> Result<Arc<Principal>, RequestError> {
        let is_new = credentials.principal().is_none();
        self.authenticator.admit_anonymous(credentials, self.node.policy());

        // Verify the token, and note what the result has depended on.
        let mut is_unknown = false;
        let mut issuers = IssuerLookup::new(self.node.policy(), self.node.issuer_keys());
        let principal = self.authenticator.recognize(
            credentials,
            |id| {
                let known = self.node.credential(id);
                is_unknown = known.is_none();
                known
            },
            &mut issuers,
            now.wall,
        );
        let may_lack_policy = issuers.has_used_policy && principal.is_err();

        // The token may be signed with a key that its provider has only just published.
        if let Some(url) = issuers.to_fetch {
            self.handle(Input::IssuerKeyMissing { url });
        }
        if is_new {
            self.web.cache.keep_principal(credentials);
        }

        // The token may be valid, and only this node's copy of the cluster metadata be behind.
        // Unless the node can exclude that, it responds `not_serving`, and the client tries again.
        if is_unknown {
            self.node.knows_new_credentials()?;
        } else if may_lack_policy {
            // A node that is cut off must still say that a login has expired, so that it is
            // renewed.
            self.node.knows_credentials()?;
        }
        // The result may have been cached before the token expired.
        let principal = principal
            .and_then(|principal| self.node.check_proof(now, &principal).map(|()| principal));
        let principal = principal.inspect_err(|error| {
            self.telemetry.audit.refused_unknown(now.instant, credentials.address(), error)
        })?;

        // An HTTP connection counts against its tenant's quota of connections from its first
        // authenticated request on.
        let counted = credentials.belongs_to(|| self.node.budget().account(principal.tenant));
        counted.inspect_err(|error| {
            self.telemetry.audit.throttled_client(now.instant, &principal, error)
        })?;
        Ok(principal)
    }

    /// Ends the connections whose principals are no longer valid. Their refusals must have been
    /// queued before.
    pub(super) fn check_tokens(&mut self, began: Instant) {
        let Self { node, now, io, token_checks, .. } = self;
        token_checks
            .run_if_due(io, began, node.policy(), |principal| node.check_proof(*now, principal));
    }

    /// Fetches the keys of a login provider in the background. The result returns as an input.
    pub(super) fn fetch_issuer_keys(&self, fetch: KeyFetch) {
        let sender = self.priority_sender.clone();
        spawn_local(async move {
            sender.send(Event::Input(Input::IssuerKeys(jwks::fetch(fetch).await))).await.is_ok()
        });
    }

    /// Counts a hello, or a similar action that is no request, against the rate limit of its
    /// credential.
    fn admit_operation(&mut self, now: Now, principal: &Principal) -> Result<(), RequestError> {
        let account = self.node.budget().account(principal.tenant);
        let admitted =
            account.admit_operations(now.instant, 1).map_err(|error| account.refuse(error));
        admitted.inspect_err(|error| {
            self.telemetry.audit.throttled_client(now.instant, principal, error)
        })
    }

    /// Counts a request that admission control has refused, or the refused items of a batch.
    pub(super) fn count_refusals(
        &mut self,
        key: (ConnectionId, RequestId),
        result: &Result<ClientResponse, RequestError>,
        now: Instant,
    ) {
        if let Ok(ClientResponse::Batch(items)) = result {
            for item in items.iter() {
                self.count_refusals(key, item, now);
            }
        } else if let Err(
            error @ (RequestError::Overloaded { .. } | RequestError::QuotaExceeded { .. }),
        ) = result
        {
            let tenant = self
                .telemetry
                .audit
                .principal(key)
                .map_or(Tenant::OPERATOR, |principal| principal.tenant);
            self.node.budget().account(tenant).refuse(error.clone());
            self.telemetry.audit.throttled(now, key, error);
        }
    }

    /// Checks that a caller has `right` on every keyspace, and returns its account. `None` only
    /// checks that the caller is authenticated.
    pub(super) fn authorize(
        &mut self,
        now: Now,
        credentials: &PresentedCredentials,
        right: Option<Right>,
    ) -> Result<Account, RequestError> {
        let known = self.authenticate(now, credentials)?;
        let account = self.node.budget().account(known.tenant);
        // An authentication-only check is followed by the real request, and that one is
        // rate-limited.
        let Some(right) = right else { return Ok(account) };
        self.admit_operation(now, &known)?;
        let permitted = known.rights.check_everywhere(right);
        permitted
            .inspect_err(|error| self.telemetry.audit.refused(now.instant, &known, None, error))?;
        Ok(account)
    }

    /// Keeps a link to a node.
    pub(super) fn learn(&mut self, member: Member, contact: Option<PeerContact>) {
        self.io.broadcast(NetworkCommand::Learn { member: Arc::new(member), contact });
    }

    /// Accepts the link of a node that has dialed this one, and returns this node's hello.
    pub(super) fn accept_peer(
        &mut self,
        link: LinkId,
        source: IpAddr,
        hello: &PeerHello,
    ) -> Result<PeerHello, RequestError> {
        if !self.is_self(hello) {
            let link = self.admit_link(link.into(), hello)?;
            self.connections.add_incoming(link);
            self.learn(hello.member.clone(), Some(PeerContact::Source(source)));
        }
        Ok(self.node.hello())
    }

    /// Notes which node has responded at a seed's address.
    pub(super) fn on_seed_found(
        &mut self,
        hello: &PeerHello,
        seed: String,
    ) -> Result<(), RequestError> {
        if !self.is_self(hello) {
            self.check_peer(hello)?;
            self.learn(hello.member.clone(), Some(PeerContact::Seed(seed.clone())));
        }
        self.handle(Input::SeedFound { seed, node: hello.member.node });
        Ok(())
    }

    /// Accepts a link that this node has dialed.
    pub(super) fn peer_up(&mut self, link: OutboxId, hello: PeerHello) -> Result<(), RequestError> {
        let link = self.admit_link(link, &hello)?;
        self.connections.add_outgoing(link);
        self.learn(hello.member.clone(), None);
        info!(node = %link.node, name = hello.member.name, "peer connected");
        self.handle(Input::PeerUp { hello: Box::new(hello) });
        Ok(())
    }

    /// Handles the end of a link that this node has dialed.
    pub(super) fn peer_down(&mut self, node: NodeId) {
        if self.connections.remove_outgoing(node) {
            debug!(%node, "peer disconnected");
            // The path may be broken, and gossip must not wait for the packets that were lost on
            // it.
            self.gossip_links.close(&mut self.io, |other| other == node);
            self.handle(Input::PeerDown { node });
        }
    }

    /// Accepts a gossip connection. A stopping node does so, too, because it tells the others by
    /// gossip that it leaves.
    pub(super) fn gossip_up(
        &mut self,
        id: OutboxId,
        hello: &PeerHello,
        is_incoming: bool,
    ) -> Result<(), RequestError> {
        if matches!(self.stage, StopStage::Closing(_)) {
            return Err(stopping());
        }
        self.check_trust(hello)?;
        let welcome = is_incoming.then(|| Box::new(self.node.hello()));
        self.io.send(id, Command::AcceptGossip { welcome });
        self.gossip_links.add(&mut self.io, hello.member.node, id);
        Ok(())
    }

    /// Returns whether a hello comes from this very process, as when a seed names its own address.
    fn is_self(&self, hello: &PeerHello) -> bool {
        (hello.member.node, hello.member.boot_nonce) == self.own
    }

    /// Admits the link of a process, and closes the links with other processes of its node. They
    /// are dead even if no error has shown it yet.
    fn admit_link(&mut self, id: OutboxId, hello: &PeerHello) -> Result<Link, RequestError> {
        self.check_peer(hello)?;
        let Member { node, boot_nonce, ref region, .. } = hello.member;
        let is_superseded = |link: &&Link| link.node == node && link.boot_nonce != boot_nonce;
        for link in self.connections.links().filter(is_superseded) {
            self.io.send(link.id, Command::Close);
        }

        // Traffic between regions has a metric of its own.
        if !region.is_empty() && *region != self.node.hello().member.region {
            self.io.send(id, Command::CountTraffic(self.telemetry.traffic.counter(region)));
        }
        Ok(Link { id, node, boot_nonce })
    }

    /// Checks that this node takes new links, and trusts the sender of the hello.
    fn check_peer(&mut self, hello: &PeerHello) -> Result<(), RequestError> {
        if self.stage != StopStage::Serving {
            return Err(stopping());
        }
        self.check_trust(hello)
    }

    /// Lets the node check a hello, unless fault injection has cut its sender off.
    fn check_trust(&mut self, hello: &PeerHello) -> Result<(), RequestError> {
        if self.cut.contains(&hello.member.node) {
            return Err(RequestError::NotServing {
                reason: "disconnected by fault injection".to_owned(),
            });
        }
        self.node.greet(self.now, hello, &mut self.effects).inspect_err(|error| {
            // The node tries again at once, so this is not worth a warning.
            if matches!(error, RequestError::NotServing { .. }) {
                debug!(node = %hello.member.node, %error, "deferred a peer connection");
            } else {
                warn!(node = %hello.member.node, %error, "refused a peer connection");
            }
        })
    }
}
