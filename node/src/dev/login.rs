//! The development login: an OpenID Connect provider that takes the place of a policy's issuers.
//!
//! Shape: the policy is applied with this provider's URLs and with its key pinned, so nodes need
//! not reach it. The file is applied again whenever its content changes.
//! Source: docs/guides/login.md#the-development-login.
//! Invariants: nodes never serve this login. `shoal dev login` needs the cluster secret, and
//! replaces no real issuer.

mod provider;
mod routes;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use serde_json::{Value as Json, json};
use shoal_client::Client;
use shoal_protocol::client::{KeyspaceKind, KeyspaceLayout};
use shoal_protocol::object::Conflict;
use shoal_protocol::policy::Policy;
use shoal_server::auth::jwks;
use shoal_server::os::bounded;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use url::form_urlencoded;

use self::provider::{Claims, Provider, Ticket};
use super::{POLL_EVERY, control, readiness};
use crate::cluster::policy;
use crate::connection::{Connect, DevInfo, dev_does_not_run};
use crate::terminal::failure::{CONFIG, Failure, LISTEN, NOT_SERVING, SYSTEM};
use crate::terminal::output::{Output, note};
use crate::terminal::signals::stop_ordered;

#[derive(Debug, clap::Args)]
pub(super) struct LoginArgs {
    /// The policy, in TOML.
    #[arg(long, value_name = "FILE")]
    policy: PathBuf,
    /// Address to listen on. Every program that reaches it can log in as any user.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7399")]
    listen: SocketAddr,
}

#[derive(Debug, clap::Args)]
pub(super) struct DevTokenArgs {
    /// The name that the user would type into the form.
    name: String,
    /// Name of the issuer in the policy [default: the first one by name].
    #[arg(long, value_name = "NAME")]
    issuer: Option<String>,
    /// Add or replace a claim. A value that is not JSON is a string.
    #[arg(long, value_name = "NAME=VALUE", value_parser = claim)]
    claim: Vec<(String, Json)>,
}

/// A running development login. Clones share it.
#[derive(Clone)]
pub(super) struct DevLogin {
    provider: Arc<Provider>,
    file: PathBuf,
}

impl DevLogin {
    /// Checks the policy, and listens until the process ends.
    pub(super) async fn listen(
        file: PathBuf,
        address: SocketAddr,
        operator_token: &str,
    ) -> Result<Self, Failure> {
        let issuers = needed_claims(&policy::read(&file)?);
        let listener = TcpListener::bind(address).await;
        let listener = listener.map_err(|error| {
            Failure::new(LISTEN, format!("the login cannot listen on {address}: {error}"))
        })?;
        let provider = Arc::new(Provider::new(listener.local_addr()?.port(), operator_token));
        // An open page can renew its token before the nodes serve, and a refusal would end its
        // login.
        *provider.issuers() = issuers;
        control::serve(listener, routes::routes(Arc::clone(&provider)));
        Ok(Self { provider, file })
    }

    pub(super) fn origin(&self) -> String {
        self.provider.origin.clone()
    }

    /// Returns the URL of each issuer, by its name.
    pub(super) fn urls(&self) -> BTreeMap<String, String> {
        self.provider.issuers().keys().map(|name| (name.clone(), self.provider.url(name))).collect()
    }

    /// Applies the policy now, and after each change of its file until the process ends.
    pub(super) async fn follow_file(&self, client: Client) -> Result<(), Failure> {
        let content = bounded::read_settings(&self.file).unwrap_or_default();
        self.apply(&client).await?;
        tokio::spawn(self.clone().apply_changes(client, content));
        Ok(())
    }

    async fn apply_changes(self, client: Client, mut applied: Vec<u8>) {
        let mut previous = applied.clone();
        let mut reported = None;
        loop {
            sleep(READ_EVERY).await;
            // An editor may have written only a part so far, so two readings must agree.
            let Ok(content) = bounded::read_settings(&self.file) else { continue };
            if std::mem::replace(&mut previous, content.clone()) != content
                || (content == applied && reported.is_none())
            {
                continue;
            }
            match self.apply(&client).await {
                Ok(()) => {
                    note(format_args!("{} is applied", self.file.display()));
                    applied = content;
                    reported = None;
                }
                Err(failure) if reported.as_deref() != Some(failure.message()) => {
                    note(format_args!("the policy is not applied: {}", failure.message()));
                    reported = Some(failure.message().to_owned());
                }
                Err(_) => {}
            }
        }
    }

    async fn apply(&self, client: &Client) -> Result<(), Failure> {
        let mut file = policy::read(&self.file)?.file().clone();
        for (name, issuer) in &mut file.issuer {
            issuer.url = self.provider.url(name);
            issuer.former_url = Some(former_url(name));
            issuer.jwks = Some(self.provider.key_set().to_string());
        }
        let policy = Policy::new(file).map_err(|error| Failure::new(CONFIG, error))?;

        let before = client.list_keyspaces().await.ok();
        for name in policy.keyspaces() {
            let kind = KeyspaceKind::merging(Conflict::DeleteWins);
            readiness::ensure_keyspace(client, name.as_str(), KeyspaceLayout::Collection, kind)
                .await?;
            if before
                .as_ref()
                .is_some_and(|all| all.iter().all(|info| info.name.as_str() != name.as_str()))
            {
                note(format_args!("note: created the keyspace `{name}`, which the policy names"));
            }
        }
        client.apply_policy(&policy).await?;
        *self.provider.issuers() = needed_claims(&policy);
        Ok(())
    }

    /// Waits until the node at `address` accepts the tokens of each issuer.
    pub(super) async fn until_accepted(&self, address: &str) -> Result<(), Failure> {
        let accepted = async {
            for issuer in self.urls().into_keys() {
                let ticket = Ticket { issuer, name: "shoal dev".into(), ..Ticket::default() };
                let tokens = self.provider.tokens(ticket, 3_600).map_err(Failure::usage)?;
                let url = format!("http://{address}/v1/keyspaces");
                let token = tokens["access_token"].as_str().unwrap_or_default();
                while !request(Method::GET, &url)?
                    .bearer_auth(token)
                    .send()
                    .await
                    .is_ok_and(|response| response.status().is_success())
                {
                    sleep(POLL_EVERY).await;
                }
            }
            Ok(())
        };
        let late = |_| {
            Failure::new(NOT_SERVING, format!("the node at {address} refuses the login's tokens"))
        };
        timeout(readiness::SERVE_WITHIN, accepted).await.map_err(late)?
    }
}

/// `shoal dev login`.
pub(super) async fn run(
    args: LoginArgs,
    connect: &Connect,
    out: &mut Output,
) -> Result<(), Failure> {
    let no_secret = || {
        Failure::new(CONFIG, "the development login needs the cluster secret")
            .hint("set SHOAL_SECRET_FILE")
    };
    let operator = connect.operator(&connect.url()?)?.ok_or_else(no_secret)?;
    let client = connect.open().await?;
    let current = client.policy().await?;
    if let Some((_, real)) =
        current.file().issuer.iter().find(|(name, one)| one.former_url != Some(former_url(name)))
    {
        return Err(Failure::new(
            CONFIG,
            format!("the users of this cluster log in at {}", real.url),
        )
        .hint("if the cluster is only for development, run `shoal policy remove` first"));
    }

    let login =
        DevLogin::listen(args.policy, args.listen, &operator.secrets.first().operator_token())
            .await?;
    login.follow_file(client).await?;
    if out.is_json() {
        out.document(&json!({ "login": login.urls() }))?;
    } else {
        login.urls().values().try_for_each(|url| out.line(format_args!("Login    {url}")))?;
    }
    out.flush()?;
    Ok(stop_ordered().await?)
}

/// `shoal dev token`.
pub(super) async fn token(
    args: DevTokenArgs,
    info: &DevInfo,
    out: &mut Output,
) -> Result<(), Failure> {
    let no_login = || {
        Failure::new(CONFIG, "this `shoal dev` has no login").hint("start it with --policy FILE")
    };
    let url = format!("{}/token", info.login.as_ref().ok_or_else(no_login)?);
    let claims = json!(Claims::from_iter(args.claim)).to_string();
    let form = form_urlencoded::Serializer::new(String::new())
        .extend_pairs([("grant_type", "password"), ("username", &args.name), ("claims", &claims)])
        .extend_pairs(args.issuer.map(|name| ("issuer", name)))
        .finish();

    let response =
        request(Method::POST, &url)?.body(form).send().await.map_err(|_| dev_does_not_run())?;
    let body: Json =
        serde_json::from_slice(&response.bytes().await.unwrap_or_default()).unwrap_or_default();
    let refused =
        || body["error_description"].as_str().map_or_else(dev_does_not_run, Failure::usage);
    let token = body["access_token"].as_str().ok_or_else(refused)?;
    if out.is_json() { out.document(&json!({ "token": token })) } else { out.line(token) }
}

/// Returns the address of the login for nodes from `port_base` on. Added nodes take the ports
/// above.
pub(super) fn address(port: Option<u16>, port_base: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port.unwrap_or(port_base - 1)).into()
}

/// Returns the claims that each issuer's access tokens need, by its name.
fn needed_claims(policy: &Policy) -> BTreeMap<String, Claims> {
    let mut issuers = BTreeMap::new();
    for (name, issuer) in &policy.file().issuer {
        let required = issuer.require.clone().into_iter();
        issuers.insert(
            name.clone(),
            required.chain([("aud".into(), json!(issuer.audience))]).collect(),
        );
    }
    issuers
}

/// Returns the URL from which the ids of an issuer's users follow. It is the same on every port,
/// and no real provider's.
fn former_url(issuer: &str) -> String {
    format!("https://development.invalid/{issuer}")
}

fn request(method: Method, url: &str) -> Result<RequestBuilder, Failure> {
    let url = url.parse().map_err(|error: url::ParseError| Failure::new(CONFIG, error))?;
    Ok(jwks::client(&url).map_err(|error| Failure::new(SYSTEM, error))?.request(method, url))
}

fn claim(text: &str) -> Result<(String, Json), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), serde_json::from_str(value).unwrap_or_else(|_| json!(value))))
}

/// Interval of reading the policy file. Guess: a change is applied before its author has reloaded
/// the page. With a shorter one, a half-written file is more often taken for complete.
const READ_EVERY: Duration = Duration::from_millis(250);
