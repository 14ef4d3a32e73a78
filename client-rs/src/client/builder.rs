//! Settings of a client.

use std::io::Read;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_protocol::region::Level;

use super::Client;
use super::engine::{Engine, Settings};
use super::own_writes::OwnWrites;
use super::queues::CounterQueues;
use super::sticky_keys::StickyKeys;
use super::versioned::LocalTurns;
use crate::error::Error;
use crate::quic::QuicDial;
use crate::retry::RetryBudget;
use crate::session::StoredSession;
use crate::slots::SequenceSlots;
use crate::transport::{
    Clock, Dial, Fetching, HelloFields, Pool, RegionOrder, RouteTable, TokenSource, Tokens,
    TraceSource,
};
use crate::url::ClusterUrl;

/// Settings of a client; [`Client::builder`] creates them.
///
/// ```
/// # use std::time::Duration;
/// # use shoal_client::Client;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = shoal_server::testing::Cluster::start(1).await?;
/// # let url = cluster.url();
/// let builder = Client::builder().deadline(Duration::from_secs(30)).software("shop/1.0");
/// let client = builder.connect(&url).await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Builder {
    access_token: Option<TokenSource>,
    deadline: Duration,
    session: Option<StoredSession>,
    sessionless: bool,
    restoring: bool,
    unrouted: bool,
    pins_keyspaces: bool,
    trace_source: Option<TraceSource>,
    software: String,
    regions: RegionOrder,
    level: Option<Level>,
}

impl Default for Builder {
    fn default() -> Self {
        Self {
            access_token: None,
            deadline: DEADLINE_DEFAULT,
            session: None,
            sessionless: false,
            restoring: false,
            unrouted: false,
            pins_keyspaces: false,
            trace_source: None,
            regions: RegionOrder::default(),
            level: None,
            software: concat!("shoal-client/", env!("CARGO_PKG_VERSION")).into(),
        }
    }
}

impl Builder {
    /// Sets the access token. By default, the client uses `SHOAL_TOKEN` or the file named in
    /// `SHOAL_TOKEN_FILE`. It reads the file again when its token is no longer accepted.
    #[must_use]
    pub fn access_token(self, token: impl Into<String>) -> Self {
        Self { access_token: Some(TokenSource::Fixed(token.into())), ..self }
    }

    /// Sets a function that fetches access tokens, for example short-lived tokens signed by a
    /// backend. The client calls it at the start, before a token with a known end expires, and
    /// after a refusal. If it fails, requests fail with `unauthenticated` and its error.
    ///
    /// ```
    /// # async fn ask_backend() -> Result<String, std::io::Error> { Ok(String::new()) }
    /// let builder =
    ///     shoal_client::Client::builder().access_tokens(|| async { ask_backend().await });
    /// ```
    #[must_use]
    pub fn access_tokens<F, E>(self, fetch: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: ToString,
    {
        let fetch = move || -> Fetching {
            let token = fetch();
            Box::pin(async move { token.await.map_err(|error| error.to_string()) })
        };
        Self { access_token: Some(TokenSource::Fetched(Box::new(fetch))), ..self }
    }

    /// Sets the default deadline of requests, including retries. 5 s unless set.
    #[must_use]
    pub fn deadline(self, deadline: Duration) -> Self {
        Self { deadline, ..self }
    }

    /// Continues a session that another process has suspended. The client takes a new session
    /// instead if a copy of this one was continued already, or if the node at which it began has
    /// restarted or does not respond.
    #[must_use]
    pub fn session(self, session: StoredSession) -> Self {
        Self { session: Some(session), ..self }
    }

    /// Sends writes without a session, so that nodes give them their identities. Such a write may
    /// count twice, and the client does not retry it once it may have been stored. Only for
    /// programs that cannot keep any state; all others should use a session.
    #[must_use]
    pub fn sessionless(self) -> Self {
        Self { sessionless: true, ..self }
    }

    /// Lets writes exceed the limits of objects, and put a second type beside the first, as
    /// concurrent writes can. Only for restoring a backup. The client uses a session, and its
    /// writes fail with `forbidden` without the grant `admin:*`.
    #[must_use]
    pub fn restoring(self) -> Self {
        Self { restoring: true, sessionless: false, ..self }
    }

    /// Uses only the nodes in the URL, not those that the client learns of. For use behind a
    /// tunnel, or to test one node's view.
    #[must_use]
    pub fn unrouted(self) -> Self {
        Self { unrouted: true, ..self }
    }

    /// Uses this region instead of the nearest one, for the keyspaces that are stored in it. If the
    /// cluster has no such region, the client logs a warning; without failover,
    /// [`Client::keyspace`] fails with `config`. It has no effect with `unrouted`.
    #[must_use]
    pub fn region(mut self, name: impl Into<String>) -> Self {
        self.regions.preferred = Some(name.into());
        self
    }

    /// Sets whether the client moves to another region when all replicas of a key in its own have
    /// failed; by default it does. After a move, reads at [`Level::Local`] can miss recent writes
    /// of other clients.
    #[must_use]
    pub fn failover(mut self, is_allowed: bool) -> Self {
        self.regions.is_fixed = !is_allowed;
        self
    }

    /// Sets the level of all reads, writes and scans that name none, instead of that of their
    /// keyspace.
    #[must_use]
    pub fn level(self, level: Level) -> Self {
        Self { level: Some(level), ..self }
    }

    /// Lets the trace of each call continue in the nodes. The client calls `current` inside the
    /// call's span, and sends the W3C `traceparent` that it returns. With `None`, it sends none.
    ///
    /// With the crates `opentelemetry`, `opentelemetry_sdk` and `tracing-opentelemetry`:
    ///
    /// ```text
    /// Client::builder().traceparent(|| {
    ///     let mut headers = HashMap::new();
    ///     TraceContextPropagator::new().inject_context(&Span::current().context(), &mut headers);
    ///     headers.remove("traceparent")
    /// })
    /// ```
    ///
    /// It is a function, so that the client does not tie you to one version of these crates.
    #[must_use]
    pub fn traceparent(self, current: impl Fn() -> Option<String> + Send + Sync + 'static) -> Self {
        Self { trace_source: Some(TraceSource(Box::new(current))), ..self }
    }

    /// Keeps handles with their keyspace after its drop. A backup or an import must not go on in
    /// another keyspace.
    #[doc(hidden)]
    #[must_use]
    pub fn pin_keyspaces(self) -> Self {
        Self { pins_keyspaces: true, ..self }
    }

    /// Sets the program's name in the logs of the nodes.
    #[must_use]
    pub fn software(self, name_and_version: impl Into<String>) -> Self {
        Self { software: name_and_version.into(), ..self }
    }

    /// Connects to a node of the cluster.
    ///
    /// # Errors
    /// `config`, `connect`, `untrusted`, or the node's refusal.
    pub async fn connect(self, url: &str) -> Result<Client, Error> {
        let url: ClusterUrl = url.parse()?;
        let dial = Arc::new(QuicDial::new(url.ca)?);
        let builder = if self.access_token.is_some() { self } else { self.token_of_environment() };
        builder.connect_over(dial, url.addresses).await
    }

    /// Reads the token from the environment. An empty variable counts as not set.
    fn token_of_environment(self) -> Self {
        if let Some(token) = std::env::var("SHOAL_TOKEN").ok().filter(|token| !token.is_empty()) {
            return self.access_token(token);
        }
        let path = std::env::var_os("SHOAL_TOKEN_FILE").filter(|path| !path.is_empty());
        let Some(path) = path else { return self };
        self.access_tokens(move || std::future::ready(token_in(Path::new(&path))))
    }

    pub(crate) async fn connect_over(
        self,
        dial: Arc<dyn Dial>,
        addresses: Vec<String>,
    ) -> Result<Client, Error> {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).map_err(|error| Error::Config {
            reason: format!("cannot get random bytes: {error}"),
        })?;
        let tokens = Tokens::new(self.access_token.unwrap_or(TokenSource::None));
        let clock = Clock::start();
        let mut rng = ChaCha8Rng::from_seed(seed);
        let engine = Engine {
            settings: Settings {
                deadline: self.deadline,
                sessionless: self.sessionless,
                restoring: self.restoring,
                unrouted: self.unrouted,
                pins_keyspaces: self.pins_keyspaces,
                level: self.level,
            },
            pool: Pool::new(dial, HelloFields { tokens, software: self.software }, clock.clone())
                .traced_by(self.trace_source),
            clock,
            slots: SequenceSlots::new(rng.next_u64()),
            turns: LocalTurns::default(),
            turn: (rng.next_u32() as usize).into(),
            rng: Mutex::new(rng),
            budget: Mutex::new(RetryBudget::default()),
            read_latency: Mutex::default(),
            write_latency: Mutex::default(),
            scan_latency: Mutex::default(),
            sticky_keys: StickyKeys::default(),
            routes: RouteTable::new(&addresses),
            own_writes: OwnWrites::default(),
            keyspaces: Mutex::default(),
            // A client that restores is given the keys that another one has looked up.
            expects_original_names: (!self.restoring).into(),
            session: Mutex::default(),
            spare_sessions: Mutex::default(),
            counter_queues: CounterQueues::default(),
            renewing: tokio::sync::Mutex::default(),
        };
        *engine.pool.regions() = self.regions;
        engine.reach(self.session).await?;
        Ok(Client { engine: Arc::new(engine) })
    }
}

#[expect(
    clippy::disallowed_types,
    reason = "the client's one reading of a file: the access token its user named"
)]
fn token_in(file: &Path) -> Result<String, String> {
    let wrong = |reason: &str| format!("SHOAL_TOKEN_FILE: {reason}");
    let mut bytes = Vec::new();
    std::fs::File::open(file)
        .and_then(|file| file.take(TOKEN_FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| wrong(&error.to_string()))?;
    if bytes.len() as u64 > TOKEN_FILE_BYTES_MAX {
        return Err(wrong("limit `settings_file` exceeded: the file is too large for a token"));
    }
    Ok(String::from_utf8(bytes).map_err(|_| wrong("the file is not UTF-8 text"))?.trim().to_owned())
}

/// As for the files of settings that a node reads.
const TOKEN_FILE_BYTES_MAX: u64 = 512 << 10;
/// Guess: longer than a node takes to notice that another one is gone. With less, requests fail
/// that a failover would have saved. With more, callers wait longer for the error of an outage.
const DEADLINE_DEFAULT: Duration = Duration::from_secs(5);
