//! Connections to several nodes, and the recent failures of each.
//!
//! Shape: one connection for each pair of node and session. A connection belongs to one session, so
//! an operation bound by an earlier session needs its own. If several callers need a new
//! connection, one of them opens it and the others wait. Nodes check the access token only when a
//! connection begins. So another token needs another connection; running requests finish on the old
//! one.
//! Invariant: every configured address is tried in the end. If its breaker is open, it is only
//! tried after the others.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use shoal_protocol::client::{
    ClientCall, ClientHello, ClientResponse, PROTOCOL_VERSIONS, SessionClaim, SessionGrant, Welcome,
};
use shoal_protocol::distance::Distance;
use shoal_protocol::error::RequestError;
use shoal_protocol::feature::Features;
use shoal_protocol::id::{Actor, NodeId};
use shoal_protocol::time::Instant;
use shoal_protocol::trace::TraceParent;

use super::connection::OpenError;
use super::tokens::{Token, Tokens};
use super::{AttemptState, Clock, Connection, Dial, DialError, RegionOrder, locked};
use crate::retry::{Breaker, End};

/// A node that a request can be sent to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Target {
    /// Addresses as `host:port`, in order of preference; never empty.
    pub(crate) addresses: Vec<String>,
    /// Empty if the node has none, or the routes do not name it.
    pub(crate) region: String,
}

impl Target {
    /// Returns the name of the node within the pool: its first address.
    pub(crate) fn name(&self) -> &str {
        self.addresses.first().map_or("", String::as_str)
    }
}

/// Content of every hello, except the session.
pub(crate) struct HelloFields {
    pub(crate) tokens: Tokens,
    pub(crate) software: String,
}

/// The application's function that returns the `traceparent` of the current span.
pub(crate) struct TraceSource(pub(crate) Box<dyn Fn() -> Option<String> + Send + Sync>);

impl std::fmt::Debug for TraceSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TraceSource")
    }
}

/// The nodes of a client.
pub(crate) struct Pool {
    dial: Arc<dyn Dial>,
    hello_fields: HelloFields,
    /// Corrected by the connections.
    clock: Clock,
    nodes: Mutex<BTreeMap<String, Node>>,
    regions: Mutex<RegionOrder>,
    /// Error of the latest connection attempt, reported if no node responds at all.
    failure: Mutex<Option<DialError>>,
    trace_source: Option<TraceSource>,
    is_closed: AtomicBool,
}

#[derive(Default)]
struct Node {
    breaker: Breaker,
    /// Id of the node that responded at this address.
    id: Option<NodeId>,
    /// As the latest connection has measured it. A node counts as near until then, so that it is
    /// tried.
    distance: Distance,
    slots: BTreeMap<Actor, Arc<Slot>>,
}

/// The connection of one session to one node. `dialing` is held while it is opened.
#[derive(Default)]
struct Slot {
    current: Mutex<Option<Arc<Connection>>>,
    dialing: tokio::sync::Mutex<()>,
}

impl Node {
    /// See `Pool::cost`.
    fn cost(&mut self, actor: Actor) -> (Distance, usize) {
        let Some(connection) = self.slots.get(&actor).and_then(|slot| slot.live()) else {
            return (self.distance, 0);
        };
        // The shortest round trip of a connection can only fall, so a near node need not be
        // measured again.
        if self.distance != Distance::NEAR {
            self.distance = connection.distance();
        }
        (self.distance, connection.in_flight_count())
    }
}

impl Slot {
    fn live(&self) -> Option<Arc<Connection>> {
        locked(&self.current)
            .clone()
            .filter(|connection| !connection.is_closed() && !connection.is_retired())
    }
}

impl Pool {
    pub(crate) fn new(dial: Arc<dyn Dial>, hello_fields: HelloFields, clock: Clock) -> Self {
        Self {
            dial,
            hello_fields,
            clock,
            nodes: Mutex::default(),
            regions: Mutex::default(),
            failure: Mutex::default(),
            trace_source: None,
            is_closed: AtomicBool::new(false),
        }
    }

    pub(crate) fn traced_by(self, trace_source: Option<TraceSource>) -> Self {
        Self { trace_source, ..self }
    }

    /// Closes all connections, and opens no further ones.
    pub(crate) async fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        let nodes = std::mem::take(&mut *locked(&self.nodes));
        for slot in nodes.values().flat_map(|node| node.slots.values()) {
            if let Some(connection) = locked(&slot.current).take() {
                connection.close();
            }
        }
        self.dial.close().await;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Returns the span in which a request is sent. An invalid text counts as none, as in HTTP.
    fn trace_parent(&self) -> Option<TraceParent> {
        self.trace_source.as_ref()?.0()?.parse().ok()
    }

    /// Locks the order of the regions, to which every new connection reports.
    pub(crate) fn regions(&self) -> MutexGuard<'_, RegionOrder> {
        locked(&self.regions)
    }

    /// Returns a connection of `grant`'s session to the node. Opens one if necessary.
    pub(crate) async fn connection(
        &self,
        target: &Target,
        grant: SessionGrant,
    ) -> Result<Arc<Connection>, End> {
        let live = locked(&self.nodes)
            .get(target.name())
            .and_then(|node| node.slots.get(&grant.actor)?.live());
        match live {
            Some(live) => Ok(live),
            // Boxed, because every request would otherwise copy the size of this future.
            None => Box::pin(self.connect(target, grant)).await,
        }
    }

    async fn connect(&self, target: &Target, grant: SessionGrant) -> Result<Arc<Connection>, End> {
        let slot = {
            let mut nodes = locked(&self.nodes);
            let slots = &mut nodes.entry(target.name().into()).or_default().slots;
            Arc::clone(slots.entry(grant.actor).or_default())
        };
        if let Some(live) = slot.live() {
            return Ok(live);
        }
        let Ok(_dialing) = slot.dialing.try_lock() else {
            // Another task is connecting: use its result.
            drop(slot.dialing.lock().await);
            return slot.live().ok_or(End::NotSent);
        };
        let connection = Arc::new(self.open(target, Some((grant, SessionClaim::InUse))).await?);
        *locked(&slot.current) = Some(Arc::clone(&connection));
        Ok(connection)
    }

    /// Sends a request to the node. Notes in `attempt_state` when the request may reach it. If the
    /// node refuses the access token, it has done nothing; so if there can be a newer token, the
    /// request is sent again with that.
    pub(crate) async fn call(
        &self,
        target: &Target,
        grant: SessionGrant,
        call: impl Fn() -> ClientCall,
        attempt_state: &Arc<AttemptState>,
    ) -> Result<ClientResponse, End> {
        let connection = self.connection(target, grant).await?;
        let parent = self.trace_parent();
        match connection.call(&call(), parent, attempt_state).await {
            Err(End::Responded(RequestError::Unauthenticated { .. }))
                if self.hello_fields.tokens.are_renewed() =>
            {
                Box::pin(self.hello_fields.tokens.present(Some(connection.token())))
                    .await
                    .map_err(End::Responded)?;
                connection.retire();
                self.connection(target, grant).await?.call(&call(), parent, attempt_state).await
            }
            response => response,
        }
    }

    /// Opens a connection with the session that the node chooses: a new one, or the one in `claim`.
    pub(crate) async fn greet(
        &self,
        target: &Target,
        claim: Option<(SessionGrant, SessionClaim)>,
    ) -> Result<Welcome, End> {
        let connection = self.open(target, claim).await?;
        let welcome = connection.welcome().clone();
        let slot = Slot { current: Mutex::new(Some(Arc::new(connection))), ..Slot::default() };
        locked(&self.nodes)
            .entry(target.name().into())
            .or_default()
            .slots
            .insert(welcome.session.actor, Arc::new(slot));
        Ok(welcome)
    }

    /// Drops the connections of the sessions that are not kept; running requests still finish.
    pub(crate) fn retain_sessions(&self, is_kept: impl Fn(Actor) -> bool) {
        for node in locked(&self.nodes).values_mut() {
            node.slots.retain(|of, _| is_kept(*of));
        }
    }

    /// Returns the id of the node that responded at `address`, if any.
    pub(crate) fn id_at(&self, address: &str) -> Option<NodeId> {
        locked(&self.nodes).get(address).and_then(|node| node.id)
    }

    /// Returns the distance of the node, and the number of in-flight requests to it on connections
    /// of `actor`.
    pub(crate) fn cost(&self, target: &Target, actor: Actor) -> (Distance, usize) {
        let mut nodes = locked(&self.nodes);
        nodes.get_mut(target.name()).map_or((Distance::NEAR, 0), |node| node.cost(actor))
    }

    /// Returns the first of the targets with the least `cost` that is not avoided. `None` if there
    /// is none, or if that node is new or needs a probe; `pick` decides then.
    pub(crate) fn cheapest<'a>(
        &self,
        targets: impl Iterator<Item = &'a Arc<Target>>,
        actor: Actor,
        now: Instant,
    ) -> Option<&'a Arc<Target>> {
        let mut nodes = locked(&self.nodes);
        let usable = targets.filter_map(|target| {
            let Some(node) = nodes.get_mut(target.name()) else {
                return Some((target, (Distance::NEAR, 0), false));
            };
            match node.breaker.open_until() {
                Some(until) if now < until => None,
                open_until => Some((target, node.cost(actor), open_until.is_none())),
            }
        });
        let (target, _, is_ready) = usable.min_by_key(|(_, cost, _)| *cost)?;
        is_ready.then_some(target)
    }

    /// Returns whether the node has lately responded to no request at all.
    pub(crate) fn is_avoided(&self, target: &Target) -> bool {
        locked(&self.nodes)
            .get(target.name())
            .is_some_and(|node| node.breaker.open_until().is_some())
    }

    /// Returns whether an avoided node may be tried again.
    pub(crate) fn has_due(&self) -> bool {
        locked(&self.nodes)
            .values()
            .filter_map(|node| node.breaker.open_until())
            .any(|at| at <= self.clock.instant())
    }

    /// Returns whether an avoided node may be tried again and has no connection of `actor`. Returns
    /// true to only one caller, which must then try the node.
    pub(crate) fn is_lost(
        &self,
        target: &Target,
        actor: Actor,
        now: Instant,
        rng: &mut ChaCha8Rng,
    ) -> bool {
        let mut nodes = locked(&self.nodes);
        let Some(node) = nodes.get_mut(target.name()) else { return false };
        let is_connected = node.slots.get(&actor).is_some_and(|slot| slot.live().is_some());
        node.breaker.open_until().is_some() && !is_connected && node.breaker.admit(now, rng)
    }

    /// Chooses the next of `targets`. Skips those in `tried` until all were tried.
    pub(crate) fn pick(
        &self,
        targets: &[Arc<Target>],
        tried: &mut Vec<usize>,
        now: Instant,
        rng: &mut ChaCha8Rng,
    ) -> Option<Arc<Target>> {
        if tried.len() >= targets.len() {
            tried.clear();
        }
        let mut nodes = locked(&self.nodes);
        let untried = (0..targets.len()).filter(|at| !tried.contains(at));
        // Take the first node that its breaker admits. If there is none, take the one whose pause
        // ends first.
        let admitted = untried.clone().find(|at| {
            nodes.get_mut(targets[*at].name()).is_none_or(|node| node.breaker.admit(now, rng))
        });
        let reopens =
            |at: &usize| nodes.get(targets[*at].name()).and_then(|node| node.breaker.open_until());
        let at = admitted.or_else(|| untried.min_by_key(|at| reopens(at)))?;
        tried.push(at);
        targets.get(at).cloned()
    }

    /// Notes that the node responded.
    pub(crate) fn on_response(&self, target: &Target) {
        if let Some(node) = locked(&self.nodes).get_mut(target.name()) {
            node.breaker.succeeded();
        }
    }

    /// Notes an unsuccessful attempt at the node.
    pub(crate) fn ended(&self, target: &Target, end: &End, now: Instant, rng: &mut ChaCha8Rng) {
        let mut nodes = locked(&self.nodes);
        let breaker = &mut nodes.entry(target.name().into()).or_default().breaker;
        match end {
            End::NotSent | End::Lost => breaker.disconnected(now, rng),
            End::Responded(RequestError::Overloaded { .. } | RequestError::NotServing { .. }) => {
                breaker.failed(now, rng);
            }
            // Any other error concerns the request, and shows that the node works.
            End::Responded(_) => breaker.succeeded(),
        }
    }

    /// Notes that the node did not respond in time.
    pub(crate) fn silent(&self, target: &Target, now: Instant, rng: &mut ChaCha8Rng) {
        locked(&self.nodes).entry(target.name().into()).or_default().breaker.failed(now, rng);
    }

    /// Returns the error of the latest connection attempt.
    pub(crate) fn failure(&self) -> Option<DialError> {
        locked(&self.failure).clone()
    }

    async fn open(
        &self,
        target: &Target,
        session: Option<(SessionGrant, SessionClaim)>,
    ) -> Result<Connection, End> {
        if self.is_closed() {
            // A final refusal ends the attempts. `Failure` reports it as `closed`.
            return Err(End::Responded(RequestError::BadRequest { reason: "closed".into() }));
        }
        let tokens = &self.hello_fields.tokens;
        let token = tokens.present(None).await.map_err(End::Responded)?;
        match self.open_with(target, session, &token).await {
            Err(End::Responded(RequestError::Unauthenticated { .. })) if tokens.are_renewed() => {
                let next = tokens.present(Some(&token)).await.map_err(End::Responded)?;
                self.open_with(target, session, &next).await
            }
            opened => opened,
        }
    }

    async fn open_with(
        &self,
        target: &Target,
        session: Option<(SessionGrant, SessionClaim)>,
        token: &Token,
    ) -> Result<Connection, End> {
        let hello = ClientHello {
            versions: PROTOCOL_VERSIONS,
            session: session.map(|(grant, _)| grant),
            access_token: token.text.clone(),
            software: self.hello_fields.software.clone(),
            features: Features::PROGRESS,
            claim: session.map_or(SessionClaim::InUse, |(_, claim)| claim),
        };

        for address in &target.addresses {
            let began = self.clock.instant();
            let opened = tokio::time::timeout(CONNECT_TIMEOUT, self.open_at(address, &hello)).await;
            let error = match opened {
                Ok(Ok(connection)) => {
                    self.clock.correct(connection.welcome().wall, began);
                    self.regions()
                        .reached(&connection.welcome().region, connection.distance().round_trip());
                    let mut nodes = locked(&self.nodes);
                    // Note the node under the address that has worked, too, so that the routes can
                    // prefer it.
                    for known in [address.as_str(), target.name()] {
                        let node = nodes.entry(known.into()).or_default();
                        node.id = Some(connection.welcome().node);
                        node.distance = connection.distance();
                    }
                    return Ok(connection.with_token(token.clone()).with_clock(self.clock.clone()));
                }
                Ok(Err(Failed::Refused(error))) => return Err(End::Responded(error)),
                Ok(Err(Failed::NoStream(error))) => error,
                Err(_elapsed) => DialError::Unreachable {
                    address: address.clone(),
                    reason: "no response in time".into(),
                },
            };
            tracing::debug!(%error, "connection failed");
            *locked(&self.failure) = Some(error);
        }
        Err(End::NotSent)
    }

    async fn open_at(&self, address: &str, hello: &ClientHello) -> Result<Connection, Failed> {
        let stream = self.dial.dial(address).await.map_err(Failed::NoStream)?;
        Connection::open(stream, hello).await.map_err(|error| match error {
            OpenError::Refused(error) => Failed::Refused(error),
            OpenError::Broken(reason) => {
                Failed::NoStream(DialError::Unreachable { address: address.into(), reason })
            }
        })
    }
}

enum Failed {
    Refused(RequestError),
    NoStream(DialError),
}

/// Time limit for one address, from resolving the name to the welcome. A working node responds
/// within a few round trips.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
