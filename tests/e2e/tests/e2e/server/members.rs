//! The nodes' views of each other, and the detection of copied and old data directories.

use std::fs;
use std::path::Path;

use shoal_client::{Client, KeyspaceSpec, Liveness, MemberView, ReplicationClass};
use shoal_protocol::client::Status;
use shoal_protocol::id::NodeId;
use shoal_server::auth::secret::ClusterSecrets;
use shoal_server::config::ServerConfig;
use shoal_server::testing::Cluster;
use shoal_server::{Facts, RunningServer, Server};
use shoal_sim::cluster::stage::USUAL;

use super::caller::{config, secret};
use super::meeting::{free_address, status_when, warns};

/// Whether `viewer` can reach `seen`, according to its own view.
fn reaches(views: &[MemberView], viewer: NodeId, seen: NodeId) -> Option<bool> {
    let members = views.iter().find(|view| view.node == viewer)?.members.as_ref()?;
    Some(members.iter().find(|member| member.endpoint.node == seen)?.is_reachable())
}

#[tokio::test]
async fn a_broken_path_is_reported_only_by_the_two_nodes_at_its_ends() {
    let mut cluster = Cluster::start_empty(3).await.unwrap();
    cluster.cut(0, 1).await;
    cluster.settled().await.unwrap();
    let views = cluster.client_of(2).await.unwrap().member_views().await.unwrap();
    let a = cluster.node(0);
    let b = cluster.node(1);
    let c = cluster.node(2);
    for (viewer, seen, is_reachable) in
        [(a, b, false), (b, a, false), (a, c, true), (c, a, true), (b, c, true), (c, b, true)]
    {
        assert_eq!(
            reaches(&views, viewer, seen),
            Some(is_reachable),
            "{viewer} of {seen}: {views:?}"
        );
    }
    // Asked from node 0, node 1 cannot be reached and is listed without a view.
    let views = cluster.client_of(0).await.unwrap().member_views().await.unwrap();
    assert_eq!(views.len(), 3);
    assert!(views.iter().all(|view| view.members.is_some() == (view.node != b)), "{views:?}");
}

#[tokio::test]
async fn a_node_that_was_stopped_properly_is_reported_as_left_and_can_return() {
    let mut cluster = Cluster::start_empty(3).await.unwrap();
    let left = cluster.node(1);
    cluster.stop(1).await.unwrap();
    let other = cluster.running(0).unwrap();
    let is_gone = |status: &Status| {
        let member = status.members.iter().find(|member| member.endpoint.node == left).unwrap();
        member.liveness == Liveness::Left
    };
    status_when(other, is_gone).await;
    cluster.restart(1).await.unwrap();
    cluster.settled().await.unwrap();
}

/// Two nodes, each of which needs the other to confirm its data directory.
struct Two {
    a: RunningServer,
    b: Option<RunningServer>,
    config_of_a: ServerConfig,
    config_of_b: ServerConfig,
    _data: tempfile::TempDir,
}

impl Two {
    async fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        let at_a = free_address();
        let at_b = free_address();
        let node = |name: &str, listen| ServerConfig {
            listen,
            seeds: vec![at_a.to_string()],
            expect: 2,
            found_alone: false,
            from_snapshot: false,
            secrets: Some(ClusterSecrets::one(secret(1))),
            ..config(&data.path().join(name), name)
        };
        let config_of_a = node("a", at_a);
        let config_of_b = node("b", at_b);
        let a = Server::start(config_of_a.clone()).await.unwrap();
        let b = Server::start(config_of_b.clone()).await.unwrap();
        assert!(a.serves().await && b.serves().await);
        Self { a, b: Some(b), config_of_a, config_of_b, _data: data }
    }

    /// Adds to a counter without a session, so that a node must mint the dot. Both nodes
    /// acknowledge the write.
    async fn mint(&self, by: &RunningServer) {
        let Facts { local_address, ca_pin, .. } = by.facts();
        let builder = Client::builder().sessionless();
        let client =
            builder.connect(&format!("shoal://{local_address}/?ca={ca_pin}")).await.unwrap();
        if client.keyspace("app").await.is_err() {
            client.create_keyspace("app", ON_BOTH).await.unwrap();
        }
        client.keyspace("app").await.unwrap().counter("hits").unwrap().add(1).await.unwrap();
    }

    async fn kill_b(&mut self) {
        self.b.take().unwrap().kill().await;
    }

    /// Starts b with so low a rate of repair that it does not finish catching up during the test.
    async fn start_b_without_repair(&mut self) -> &RunningServer {
        self.config_of_b.limits.node.repair.bytes_per_s = 1;
        self.start_b().await
    }

    async fn start_b(&mut self) -> &RunningServer {
        let b = Server::start(self.config_of_b.clone()).await.unwrap();
        assert!(b.serves().await);
        self.b.insert(b)
    }
}

#[tokio::test]
async fn a_restarted_node_with_its_own_data_keeps_its_incarnation() {
    let mut two = Two::start().await;
    two.mint(two.b.as_ref().unwrap()).await;
    let before = two.b.as_ref().unwrap().status().await.unwrap().incarnation;
    for _ in 0..3 {
        two.kill_b().await;
        two.start_b().await;
        two.mint(two.b.as_ref().unwrap()).await;
    }
    let status = two.b.as_ref().unwrap().status().await.unwrap();
    assert_eq!(status.incarnation, before);
    assert!(!status.members[0].catching_up);
}

#[tokio::test]
async fn a_restored_data_directory_is_detected_and_gets_a_new_incarnation() {
    let mut two = Two::start().await;
    two.mint(two.b.as_ref().unwrap()).await;
    two.kill_b().await;
    let data = two.config_of_b.data_dir.clone();
    let backup = tempfile::tempdir().unwrap();
    copy(&data, backup.path());

    // The node runs again, so the other node knows a process that the backup lacks.
    let before = two.start_b().await.status().await.unwrap().incarnation;
    two.mint(two.b.as_ref().unwrap()).await;
    two.kill_b().await;
    fs::remove_dir_all(&data).unwrap();
    copy(backup.path(), &data);

    let b = two.start_b_without_repair().await;
    let is_found_out =
        |status: &Status| status.members[0].catching_up && status.incarnation != before;
    let status = status_when(b, is_found_out).await;
    // The other node learns of it.
    let node = status.node;
    let knows = |status: &Status| {
        status.members.iter().any(|member| member.endpoint.node == node && member.catching_up)
    };
    status_when(&two.a, knows).await;
}

/// A copy made while the node runs, like the snapshot of a virtual machine. It has the same list of
/// processes as the original, so only the later acknowledged writes reveal it.
#[tokio::test]
async fn a_copy_without_the_latest_acknowledged_writes_is_detected() {
    let mut two = Two::start().await;
    two.mint(&two.a).await;
    let before = two.b.as_ref().unwrap().status().await.unwrap().incarnation;
    let data = two.config_of_b.data_dir.clone();
    let snapshot = tempfile::tempdir().unwrap();
    copy(&data, snapshot.path());
    two.mint(&two.a).await;
    two.kill_b().await;
    fs::remove_dir_all(&data).unwrap();
    copy(snapshot.path(), &data);

    let is_found_out =
        |status: &Status| status.members[0].catching_up && status.incarnation != before;
    status_when(two.start_b_without_repair().await, is_found_out).await;
}

#[tokio::test]
async fn a_second_process_with_a_copy_of_the_data_waits_until_the_first_has_ended() {
    let mut two = Two::start().await;
    two.kill_b().await;
    let copied = tempfile::tempdir().unwrap();
    copy(&two.config_of_b.data_dir, copied.path());
    let before = two.start_b().await.status().await.unwrap().incarnation;

    let duplicate = start_again(&two.config_of_b, copied.path()).await;
    status_when(&duplicate, waits_for_another).await;
    two.mint(two.b.as_ref().unwrap()).await;
    let b = two.b.as_ref().unwrap().status().await.unwrap();
    assert_eq!((b.incarnation, b.members[0].catching_up), (before, false));

    two.kill_b().await;
    assert!(duplicate.serves().await);
}

/// This happens if the files of a deployment are copied to another machine and started there.
#[tokio::test]
async fn a_second_copy_of_a_deployment_does_not_affect_the_running_cluster() {
    let two = Two::start().await;
    two.mint(&two.a).await;
    let b = two.b.as_ref().unwrap();
    let before = [two.a.status().await.unwrap(), b.status().await.unwrap()];

    let empty_a = tempfile::tempdir().unwrap();
    let empty_b = tempfile::tempdir().unwrap();
    let duplicate_of_a = start_again(&two.config_of_a, empty_a.path()).await;
    let duplicate_of_b = start_again(&two.config_of_b, empty_b.path()).await;
    status_when(&duplicate_of_a, waits_for_another).await;
    status_when(&duplicate_of_b, waits_for_another).await;
    two.mint(b).await;
    duplicate_of_a.kill().await;
    duplicate_of_b.kill().await;

    two.mint(&two.a).await;
    for (server, before) in [(&two.a, &before[0]), (b, &before[1])] {
        let status = server.status().await.unwrap();
        assert_eq!((status.incarnation, status.layout), (before.incarnation, before.layout));
        assert!(
            status.serving.is_ok() && status.members.iter().all(|member| !member.catching_up),
            "{status:?}"
        );
        assert!(!warns(&status, "another process"), "{status:?}");
    }
}

/// Starts another process of a node with this data directory.
async fn start_again(config: &ServerConfig, data_dir: &Path) -> RunningServer {
    let config =
        ServerConfig { data_dir: data_dir.to_owned(), listen: free_address(), ..config.clone() };
    Server::start(config).await.unwrap()
}

fn waits_for_another(status: &Status) -> bool {
    status.serving.as_ref().is_err_and(|why| why.contains("another process runs as this node"))
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else if let Err(error) = fs::copy(entry.path(), target) {
            // A running node renames a spare WAL segment once it has prepared it.
            assert!(!entry.path().exists(), "{error}");
        }
    }
}

const ON_BOTH: KeyspaceSpec = KeyspaceSpec { class: ReplicationClass::new(2, 0, 0), ..USUAL };
