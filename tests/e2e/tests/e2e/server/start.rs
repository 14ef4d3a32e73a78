//! Errors that prevent a node from starting, and starts after a kill.

use shoal_protocol::id::ClusterId;
use shoal_server::auth::secret::ClusterSecrets;
use shoal_server::config::{ConfigError, ServerConfig};

use shoal_server::{Server, StartError};
use shoal_storage::engine::OpenError;

use super::caller::{Caller, config, secret, serving};

#[tokio::test]
async fn the_error_for_a_used_port_names_it() {
    let data = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    let server = Server::start(config(data.path(), "a")).await.unwrap();
    let mut second = config(other.path(), "b");
    second.listen = server.facts().local_address;
    match Server::start(second).await {
        Err(StartError::PortInUse { address, .. }) => {
            assert_eq!(address, server.facts().local_address)
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_data_directory_in_use_is_refused() {
    let data = tempfile::tempdir().unwrap();
    let server = serving(config(data.path(), "a")).await;
    let error = Server::start(config(data.path(), "a")).await.unwrap_err();
    assert!(matches!(error, StartError::Store { error: OpenError::Locked, .. }), "{error}");
    Caller::client(server.facts().local_address).await.status().await;
}

#[tokio::test]
async fn data_of_another_node_or_cluster_is_refused_and_not_changed() {
    let data = tempfile::tempdir().unwrap();
    Server::start(config(data.path(), "a")).await.unwrap().shutdown().await.unwrap();

    let error = Server::start(config(data.path(), "b")).await.unwrap_err();
    assert!(
        matches!(error, StartError::Store { error: OpenError::OtherNode { .. }, .. }),
        "{error}"
    );
    let mut foreign = config(data.path(), "a");
    foreign.secrets = Some(ClusterSecrets::one(secret(2)));
    let error = Server::start(foreign).await.unwrap_err();
    // A node's id depends on its cluster, so the same name stands for another node there.
    assert!(
        matches!(error, StartError::Store { error: OpenError::OtherNode { .. }, .. }),
        "{error}"
    );

    Server::start(config(data.path(), "a")).await.unwrap().shutdown().await.unwrap();
}

#[tokio::test]
async fn a_file_as_data_directory_is_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let error = Server::start(config(file.path(), "a")).await.unwrap_err();
    assert!(matches!(error, StartError::Store { error: OpenError::Disk(_), .. }), "{error}");
}

#[tokio::test]
async fn the_configuration_is_checked_before_any_file_is_changed() {
    let data = tempfile::tempdir().unwrap();
    let absent = data.path().join("absent");
    let mut open = config(&absent, "a");
    open.secrets = None;
    open.listen = "0.0.0.0:0".parse().unwrap();
    let error = Server::start(open).await.unwrap_err();
    assert!(matches!(error, StartError::Config(ConfigError::NoSecret { .. })), "{error}");
    assert!(!absent.exists());
}

#[tokio::test]
async fn a_killed_node_can_be_started_again_at_once() {
    let data = tempfile::tempdir().unwrap();
    let mut again = config(data.path(), "a");
    for _ in 0..3 {
        let server = serving(again.clone()).await;
        again.listen = server.facts().local_address;
        Caller::client(again.listen).await.status().await;
        server.kill().await;
    }
}

#[tokio::test]
async fn nodes_trust_each_other_while_the_secret_is_replaced() {
    let data_a = tempfile::tempdir().unwrap();
    let data_b = tempfile::tempdir().unwrap();
    let both = |newest: u8, oldest: u8| {
        let line = |byte: u8| format!("{byte:02x}").repeat(32);
        ClusterSecrets::parse(&format!("{}\n{}", line(newest), line(oldest))).ok()
    };
    let mut a = config(data_a.path(), "a");
    a.expect = 2;
    a.found_alone = false;
    a.cluster_id = Some(ClusterId(5));
    a.secrets = both(1, 2);
    let mut b =
        ServerConfig { data_dir: data_b.path().to_owned(), name: "b".to_owned(), ..a.clone() };
    b.secrets = both(2, 1);
    let a = Server::start(a).await.unwrap();
    b.seeds = vec![a.facts().local_address.to_string()];
    let b = Server::start(b).await.unwrap();
    assert_ne!(a.facts().ca_pin, b.facts().ca_pin);
    // They form a cluster, so each has accepted the other's certificate.
    assert!(a.serves().await && b.serves().await);
}

#[tokio::test]
async fn nodes_with_one_common_seed_find_each_other() {
    let data: Vec<_> = (0..4).map(|_| tempfile::tempdir().unwrap()).collect();
    let node = |index: usize, seeds: Vec<String>| ServerConfig {
        expect: 4,
        found_alone: false,
        from_snapshot: false,
        seeds,
        ..config(data[index].path(), &format!("node{index}"))
    };
    let seed = Server::start(node(0, Vec::new())).await.unwrap();
    let address = seed.facts().local_address.to_string();
    let mut servers = vec![seed];
    for index in 1..4 {
        servers.push(Server::start(node(index, vec![address.clone()])).await.unwrap());
    }
    for server in &servers {
        assert!(server.serves().await);
    }
}
