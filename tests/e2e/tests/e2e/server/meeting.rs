//! Nodes that look for each other: with different secrets, with a seed that starts later or is
//! replaced, and without the seed.

use std::net::SocketAddr;
use std::path::Path;

use shoal_client::Client;
use shoal_protocol::client::Status;
use shoal_server::auth::secret::ClusterSecrets;
use shoal_server::auth::{AccessConfig, Auth};
use shoal_server::config::ServerConfig;
use shoal_server::testing::Cluster;
use shoal_server::{RunningServer, Server};
use shoal_testkit::ports::Ports;

use super::api::send_to;
use super::caller::{config, secret};

const ANOTHER_SECRET: &str = "its certificate is not of this cluster";

/// Returns a loopback address with a port that was just free.
pub(super) fn free_address() -> SocketAddr {
    // The port stays reserved until the test ends.
    let ports = Box::leak(Box::new(Ports::reserve()));
    SocketAddr::from(([127, 0, 0, 1], ports.base))
}

/// Configures one of two nodes that form a cluster together.
fn one_of_two(
    data_dir: &Path,
    name: &str,
    listen: SocketAddr,
    seed: SocketAddr,
    secret_byte: u8,
) -> ServerConfig {
    ServerConfig {
        listen,
        seeds: vec![seed.to_string()],
        expect: 2,
        found_alone: false,
        from_snapshot: false,
        secrets: Some(ClusterSecrets::one(secret(secret_byte))),
        ..config(data_dir, name)
    }
}

/// Waits until the status is as wanted; the test runner ends a test that never gets there.
pub(super) async fn status_when(server: &RunningServer, is_so: impl Fn(&Status) -> bool) -> Status {
    loop {
        let status = server.status().await.unwrap();
        if is_so(&status) {
            return status;
        }
        tokio::task::yield_now().await;
    }
}

pub(super) fn warns(status: &Status, of: &str) -> bool {
    status.warnings.iter().any(|warning| warning.contains(of))
}

#[tokio::test]
async fn nodes_with_different_secrets_never_join_and_report_the_reason() {
    let data = tempfile::tempdir().unwrap();
    let at_a = free_address();
    let at_b = free_address();
    let a = Server::start(one_of_two(&data.path().join("a"), "a", at_a, at_b, 1)).await.unwrap();
    let b = Server::start(one_of_two(&data.path().join("b"), "b", at_b, at_a, 2)).await.unwrap();
    for (server, other) in [(&a, at_b), (&b, at_a)] {
        let status = status_when(server, |status| warns(status, ANOTHER_SECRET)).await;
        assert!(warns(&status, &format!("seed {other}: ")), "{status:?}");
        assert_eq!(status.members.len(), 1, "the node must know only itself");
        let why = status.serving.unwrap_err();
        assert!(why.contains("1 of 2 members") && why.contains(ANOTHER_SECRET), "{why}");
    }
    // Clients receive the same reason.
    let url = format!("shoal://{at_a}/?ca={}", a.facts().ca_pin);
    let error = Client::connect(&url).await.unwrap_err();
    assert_eq!(error.code(), "not_serving");
    assert!(error.to_string().contains(ANOTHER_SECRET), "{error}");
}

#[tokio::test]
async fn a_node_with_another_secret_does_not_join_a_running_cluster() {
    let data = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_empty(3).await.unwrap();
    let outsider = one_of_two(data.path(), "a", free_address(), cluster.address(0), 1);
    let outsider = Server::start(outsider).await.unwrap();
    status_when(&outsider, |status| warns(status, ANOTHER_SECRET)).await;
    for index in 0..3 {
        assert_eq!(cluster.running(index).unwrap().status().await.unwrap().members.len(), 3);
    }
}

#[tokio::test]
async fn a_node_with_the_same_secret_but_another_cluster_reports_the_reason() {
    let data = tempfile::tempdir().unwrap();
    let at_a = free_address();
    let at_b = free_address();
    let a = one_of_two(&data.path().join("a"), "a", at_a, at_b, 1);
    let b = one_of_two(&data.path().join("b"), "b", at_b, at_a, 1);
    let a = Server::start(a).await.unwrap();
    let b = Server::start(ServerConfig { cluster: "another".to_owned(), ..b }).await.unwrap();
    for (server, other) in [(&a, &b), (&b, &a)] {
        let other = other.facts().cluster.to_string();
        let status = status_when(server, |status| warns(status, "incompatible")).await;
        assert!(warns(&status, &other) && status.members.len() == 1, "{status:?}");
    }
}

#[tokio::test]
async fn a_seed_that_starts_later_is_found() {
    let data = tempfile::tempdir().unwrap();
    let at_a = free_address();
    let at_b = free_address();
    let a = Server::start(one_of_two(&data.path().join("a"), "a", at_a, at_b, 1)).await.unwrap();
    status_when(&a, |status| warns(status, &format!("seed {at_b}: "))).await;
    // This node has only itself as a seed, so the other one must try again.
    let b = Server::start(one_of_two(&data.path().join("b"), "b", at_b, at_b, 1)).await.unwrap();
    assert!(a.serves().await && b.serves().await);
    status_when(&a, |status| !warns(status, "seed ")).await;
}

#[tokio::test]
async fn a_seed_is_found_once_its_certificate_is_corrected() {
    let data = tempfile::tempdir().unwrap();
    let at_a = free_address();
    let at_b = free_address();
    let a = Server::start(one_of_two(&data.path().join("a"), "a", at_a, at_b, 1)).await.unwrap();
    let wrong =
        Server::start(one_of_two(&data.path().join("wrong"), "b", at_b, at_b, 2)).await.unwrap();
    status_when(&a, |status| warns(status, ANOTHER_SECRET)).await;
    wrong.kill().await;
    let b = Server::start(one_of_two(&data.path().join("b"), "b", at_b, at_b, 1)).await.unwrap();
    assert!(a.serves().await && b.serves().await);
    status_when(&a, |status| !warns(status, "seed ")).await;
}

/// Unlike here, all nodes of `Cluster` have its first node as their seed.
#[tokio::test]
async fn any_two_nodes_find_each_other_again_in_any_order_without_the_third() {
    let mut cluster = Cluster::start_empty(3).await.unwrap();
    for (first, second, third) in [(1, 2, 0), (2, 1, 0), (0, 2, 1), (2, 0, 1), (0, 1, 2), (1, 0, 2)]
    {
        for index in 0..3 {
            cluster.kill(index).await;
        }
        cluster.restart(first).await.unwrap();
        cluster.restart(second).await.unwrap();
        cluster.settled().await.unwrap();
        cluster.restart(third).await.unwrap();
        cluster.settled().await.unwrap();
    }
}

#[tokio::test]
async fn a_node_refuses_an_unknown_token_only_while_it_is_in_touch_with_a_majority() {
    let data = tempfile::tempdir().unwrap();
    let at_a = free_address();
    let at_b = free_address();
    let start = async |name: &str, listen, seed| {
        let access = AccessConfig { auth: Auth::On, ..AccessConfig::open() };
        let config = one_of_two(&data.path().join(name), name, listen, seed, 1);
        Server::start(ServerConfig { access, ..config }).await.unwrap()
    };
    let bearer = format!("Bearer {}", shoal_protocol::access::token(&[7; 32]));
    let status =
        async || send_to(at_a, "GET /v1/me", &[("authorization", &bearer)], "").await.status;
    let until = async |wanted: u16| while status().await != wanted {};

    let _a = start("a", at_a, at_b).await;
    let b = start("b", at_b, at_a).await;
    until(401).await;

    // The others could create the token now.
    b.shutdown().await.unwrap();
    until(503).await;

    let _b = start("b", at_b, at_a).await;
    until(401).await;
}

#[tokio::test]
async fn weights_reach_the_first_layout() {
    let data = tempfile::tempdir().unwrap();
    let at_a = free_address();
    let at_b = free_address();
    let a = one_of_two(&data.path().join("a"), "a", at_a, at_a, 1);
    let b = one_of_two(&data.path().join("b"), "b", at_b, at_a, 1);
    let a = Server::start(ServerConfig { weight: 30, ..a }).await.unwrap();
    let b_data = ServerConfig { weight: 70, ..b };
    let b = Server::start(b_data.clone()).await.unwrap();
    for server in [&a, &b] {
        assert!(server.serves().await);
        let status =
            status_when(server, |status| status.members.iter().all(|member| member.is_reachable()))
                .await;
        let weights: Vec<_> = status
            .members
            .iter()
            .map(|member| (&*member.endpoint.name, member.endpoint.weight))
            .collect();
        assert!(weights.contains(&("a", 30)) && weights.contains(&("b", 70)), "{weights:?}");
    }
    // The layout keeps the weights from its formation; a changed setting does not affect it.
    b.shutdown().await.unwrap();
    let b = Server::start(ServerConfig { weight: 1, ..b_data }).await.unwrap();
    let status = status_when(&b, |status| status.members.len() == 2).await;
    assert_eq!(status.members[0].endpoint.weight, 70);
}

/// The name `localhost` acts as a stale record: it does not resolve to the address on which the
/// node listens.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_node_is_reached_although_its_name_resolves_to_another_address() {
    let data = tempfile::tempdir().unwrap();
    let at_a = free_address();
    let at_b = SocketAddr::from(([127, 0, 0, 23], free_address().port()));
    let a = Server::start(one_of_two(&data.path().join("a"), "a", at_a, at_a, 1)).await.unwrap();
    let advertise_peer = vec![format!("localhost:{}", at_b.port())];
    let b =
        ServerConfig { advertise_peer, ..one_of_two(&data.path().join("b"), "b", at_b, at_a, 1) };
    let _b = Server::start(b).await.unwrap();
    status_when(&a, |status| {
        status.members.iter().filter(|member| member.is_reachable()).count() == 2
    })
    .await;
}
