//! Fits a node that was started by hand to the development cluster of its seeds.
//!
//! Why: such a cluster has a secret and usually needs no tokens, while a node with a secret asks
//! for tokens by default. Clients would be refused by one node and served by the others.
//! Invariants: only the default of `auth` is replaced, never a setting. Access control goes off
//! only for a node that no other machine or proxy can reach, and only if seeds that prove the
//! cluster secret belong to a development cluster and all of those that respond need no token.

use std::time::Duration;

use futures_util::future::join_all;
use shoal_client::{Client, Error};
use shoal_protocol::id::ClusterId;
use shoal_server::auth::{AccessConfig, Auth};
use shoal_server::config::ServerConfig;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tracing::warn;

use super::CLUSTER_NAME;
use crate::terminal::failure::{CONFIG, Failure};

/// Checks the cluster's name against the seeds and, unless `is_auth_set`, takes over their access
/// control.
pub(crate) async fn fit(config: &mut ServerConfig, is_auth_set: bool) -> Result<(), Failure> {
    let Some(secrets) = config.secrets.as_ref().filter(|_| config.listen.ip().is_loopback()) else {
        return Ok(());
    };
    let dev = secrets.first().cluster_id(CLUSTER_NAME);
    let is_dev = config.cluster() == dev;
    let is_default =
        !is_auth_set && config.access == AccessConfig { auth: Auth::On, ..AccessConfig::open() };

    // Catch a forgotten `--cluster`, with which this node could never join its seeds.
    if !is_dev {
        let responses = query_seeds(config, &secrets.first().operator_token()).await?;
        if responses.iter().any(|response| response.as_ref().is_ok_and(|cluster| *cluster == dev)) {
            let message =
                format!("the seeds belong to a development cluster, not to `{}`", config.cluster);
            return Err(Failure::new(CONFIG, message).hint(format_args!(
                "add --cluster {CLUSTER_NAME}, or let `shoal dev add` start the node"
            )));
        }
    } else if is_default {
        // A seed that accepts an invalid token has no access control.
        let responses = query_seeds(config, INVALID_TOKEN).await?;
        if !responses.is_empty()
            && responses
                .iter()
                .all(|response| response.as_ref().is_ok_and(|cluster| *cluster == dev))
        {
            warn!("access control is off, as at the seeds; --auth on overrides this");
            config.access.auth = Auth::Off;
        } else if responses.is_empty() {
            warn!(
                "access control stays on, because no seed says that it is off; --auth off overrides this"
            );
        }
    }
    Ok(())
}

/// Asks each seed for its cluster with this token. Seeds that do not respond are left out.
async fn query_seeds(
    config: &ServerConfig,
    token: &str,
) -> Result<Vec<Result<ClusterId, Error>>, Failure> {
    let ca = &config.ca_pin()?;
    let send = async |seed: &String| {
        // A closed TCP port is noticed at once, and a closed UDP port only by the deadline.
        TcpStream::connect(seed)
            .await
            .ok()
            .filter(|stream| stream.peer_addr().is_ok_and(|at| at.ip().is_loopback()))?;
        let client = Client::builder()
            .access_token(token)
            .connect(&format!("shoal://{seed}/?ca={ca}"))
            .await;
        Some(async { Ok(client?.status().await?.cluster) }.await)
    };
    let responses =
        join_all(config.seeds.iter().map(|seed| timeout(RESPONSE_TIMEOUT, send(seed)))).await;
    Ok(responses.into_iter().flatten().flatten().collect())
}

/// Only a node without access control accepts this token. With no token at all, the client would
/// use `SHOAL_TOKEN`.
const INVALID_TOKEN: &str = "shoal_none";
/// How long a seed has to respond. Guess: a multiple of what a busy machine needs. With less, a
/// slow seed is left out; with more, a seed that hangs delays the node's start for longer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
