//! Waits until the nodes of a development cluster serve, and creates the keyspaces that the
//! examples use.

use std::time::Duration;

use shoal_client::url::ClusterUrl;
use shoal_client::{Client, Error};
use shoal_protocol::client::{KeyspaceKind, KeyspaceLayout, KeyspaceSpec, MemberStatus, Status};
use shoal_server::testing::DEV_KEYSPACES;

use tokio::time::{Instant, sleep};

use super::POLL_EVERY;
use super::login::DevLogin;
use crate::terminal::failure::{Failure, NOT_SERVING};
use crate::terminal::output::plural;

/// Waits until every node serves and reaches all others, then creates the missing keyspaces and
/// applies the policy.
pub(super) async fn of_cluster(
    url: &ClusterUrl,
    token: &str,
    login: Option<&DevLogin>,
) -> Result<(), Failure> {
    for address in &url.addresses {
        of_node(url, address, token, async || Ok(url.addresses.len())).await?;
    }

    let client = Client::builder().access_token(token).connect(&url.to_string()).await?;
    let [others @ .., (app, app_spec)] = DEV_KEYSPACES;
    for (name, spec) in others {
        ensure_keyspace(&client, name, spec.layout, spec.kind).await?;
    }

    if let Some(login) = login {
        login.follow_file(client.clone()).await?;
        for address in &url.addresses {
            login.until_accepted(address).await?;
        }
    }
    // A policy that names `app` has created it for documents.
    ensure_keyspace(&client, app, app_spec.layout, app_spec.kind).await
}

/// Creates a keyspace, unless one of this name exists.
pub(super) async fn ensure_keyspace(
    client: &Client,
    name: &str,
    layout: KeyspaceLayout,
    kind: KeyspaceKind,
) -> Result<(), Failure> {
    match client.create_keyspace(name, KeyspaceSpec::new(layout, kind)).await {
        Err(error) if error.code() != "keyspace_exists" => Err(error.into()),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Waits until the node at `address` serves and reaches all running nodes. `running_count` is
/// called before each attempt, and can end the wait with a failure.
pub(super) async fn of_node(
    cluster: &ClusterUrl,
    address: &str,
    token: &str,
    running_count: impl AsyncFn() -> Result<usize, Failure>,
) -> Result<(), Failure> {
    let deadline = Instant::now() + SERVE_WITHIN;
    let url = format!("shoal://{address}/?ca={}", cluster.ca);
    loop {
        let reason = match missing(&url, token, running_count().await?).await {
            Ok(None) => return Ok(()),
            Ok(Some(reason)) => reason,
            Err(error @ (Error::Untrusted { .. } | Error::Config { .. })) => {
                return Err(error.into());
            }
            Err(error) => error.to_string(),
        };
        if Instant::now() >= deadline {
            return Err(Failure::new(
                NOT_SERVING,
                format!("the node at {address} does not serve: {reason}"),
            ));
        }
        sleep(POLL_EVERY).await;
    }
}

/// Returns `None` if the node at `url` serves and reaches all others, otherwise what is missing. A
/// node that has just restarted serves before it has found the others, and would then respond from
/// one replica.
async fn missing(url: &str, token: &str, nodes_count: usize) -> Result<Option<String>, Error> {
    let client =
        Client::builder().deadline(REQUEST_TIMEOUT).access_token(token).connect(url).await?;
    let status = client.status().await?;
    let alive_count = status.members.iter().filter(|member| member.is_reachable()).count();
    let alone = || {
        (alive_count < nodes_count)
            .then(|| format!("it reaches {alive_count} of {}", plural(nodes_count, "node")))
    };
    // Without a majority, a node that starts can serve only weak and sloppy requests.
    let is_enough = status.serves_relaxed && is_in_minority(&status);
    Ok(status.serving.err().filter(|_| !is_enough).or_else(alone))
}

/// Returns whether a node reaches too few of the members that confirm its directory
/// (docs/design/regions.md#starting-in-a-split).
fn is_in_minority(status: &Status) -> bool {
    let own = status.members.iter().find(|member| member.endpoint.node == status.node);
    let is_near = |member: &MemberStatus| {
        own.is_some_and(|own| own.endpoint.region == member.endpoint.region)
    };

    // In a region of three or more members, only these confirm each other.
    let mut voters: Vec<_> = status.members.iter().filter(|member| member.in_layout).collect();
    if voters.iter().filter(|member| is_near(member)).count() >= 3 {
        voters.retain(|member| is_near(member));
    }
    !voters.is_empty()
        && 2 * voters.iter().filter(|member| member.is_reachable()).count() <= voters.len()
}

/// From the start of a process until its node serves.
pub(super) const SERVE_WITHIN: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
