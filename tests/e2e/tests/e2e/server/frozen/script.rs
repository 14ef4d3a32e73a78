//! The session that is recorded: two nodes, and a client that sends the main kinds of requests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};

use futures_util::StreamExt;
use shoal_client::{
    Action, Address, Client, Keyspace, KeyspaceChange, KeyspaceLayout, KeyspaceSpec, Level,
    Operation, Patch, ReplicationClass, Value, WatchFrom,
};
use shoal_protocol::frame::FrameKind;
use shoal_protocol::id::RequestId;
use shoal_server::auth::secret::ClusterSecrets;
use shoal_server::config::ServerConfig;
use shoal_server::{RunningServer, Server};
use shoal_sim::cluster::stage::{CONSISTENT, USUAL};
use shoal_testkit::ports::Ports;

use super::super::caller::{config, secret};
use super::Line;
use super::relay::{Heard, Post, Tape, relay};
use super::shape::variant;

/// A cluster of two nodes.
pub(super) struct Pair {
    pub(super) a: RunningServer,
    _b: RunningServer,
    _ports: Ports,
    _data: tempfile::TempDir,
}

impl Pair {
    /// Starts both nodes. With `relays`, everything that is sent to them goes over these and is
    /// recorded.
    pub(super) async fn start(relays: Option<([UdpSocket; 2], Tape)>) -> Self {
        let data = tempfile::tempdir().unwrap();
        let ports = Ports::reserve();
        let listen = [0, 1].map(|node| SocketAddr::from((Ipv4Addr::LOCALHOST, ports.base + node)));
        let known: [SocketAddr; 2] = match &relays {
            Some((sockets, _)) => [0, 1].map(|node| sockets[node].local_addr().unwrap()),
            None => listen,
        };

        let start = |node: usize, name: &str| {
            Server::start(ServerConfig {
                listen: listen[node],
                seeds: vec![known[1 - node].to_string()],
                expect: 2,
                found_alone: false,
                from_snapshot: false,
                secrets: Some(ClusterSecrets::one(secret(1))),
                advertise_peer: vec![known[node].to_string()],
                advertise_client: vec![known[node].to_string()],
                ..config(&data.path().join(name), name)
            })
        };
        let a = start(0, "a").await.unwrap();
        let b = start(1, "b").await.unwrap();

        if let Some(([to_a, to_b], tape)) = relays {
            let node_a = a.facts().node;
            let node_b = b.facts().node;
            tokio::spawn(relay(
                to_a,
                Post { node: node_a, address: listen[0], other: node_b },
                Tape::clone(&tape),
            ));
            tokio::spawn(relay(
                to_b,
                Post { node: node_b, address: listen[1], other: node_a },
                tape,
            ));
        }
        assert!(a.serves().await && b.serves().await);
        Self { a, _b: b, _ports: ports, _data: data }
    }
}

/// Plays the session, and returns what is worth keeping: everything that the client and node a have
/// said to each other, and samples of what the nodes have.
pub(super) async fn record() -> Vec<Line> {
    let tape = Tape::default();
    let sockets = [0, 1].map(|_| UdpSocket::bind("127.0.0.1:0").unwrap());
    for socket in sockets.iter() {
        socket.set_nonblocking(true).unwrap();
    }
    let to_a = sockets[0].local_addr().unwrap();
    let pair = Pair::start(Some((sockets, Tape::clone(&tape)))).await;
    let url = format!("shoal://{to_a}/?ca={}", pair.a.facts().ca_pin);
    play(&Client::builder().unrouted().connect(&url).await.unwrap()).await;

    let heard = tape.lock().unwrap().clone();
    let (clients, nodes): (Vec<_>, Vec<_>) = heard.into_iter().partition(|heard| heard.is_client);
    clients.into_iter().map(Line::from).chain(samples(nodes)).collect()
}

async fn play(client: &Client) {
    let class = ReplicationClass::new(2, 0, 0);
    let spec = KeyspaceSpec { class, layout: KeyspaceLayout::Collection, ..USUAL };
    client.create_keyspace("app", spec).await.unwrap();
    client
        .set_keyspace("app", KeyspaceChange { ttl_s: Some(None), ..KeyspaceChange::default() })
        .await
        .unwrap();
    client.show_keyspace("app").await.unwrap();
    client.list_keyspaces().await.unwrap();
    write_and_read(&client.keyspace("app").await.unwrap(), client).await;
    patch_and_find(&client.keyspace("app").await.unwrap()).await;
    transact(client).await;

    client.explain(&Address::parse("app/all/register").unwrap()).await.unwrap();
    client.routes(class).await.unwrap();
    client.status().await.unwrap();
    client.member_views().await.unwrap();
    client.layouts().await.unwrap();
    client.layouts_weighed().await.unwrap();
    client.repair().await.unwrap();
    client.create_token("ada", vec!["read:app".parse().unwrap()], None).await.unwrap();
    let credentials = client.credentials().await.unwrap();
    client.revoke(credentials[0].id()).await.unwrap();
    client.drop_keyspace("app").await.unwrap();
}

async fn write_and_read(app: &Keyspace, client: &Client) {
    let all = app.collection("all").unwrap();
    let mut watch = all.watch(WatchFrom::Now).await.unwrap();
    let register = all.register("register").unwrap();
    register
        .update(|_: Vec<BTreeMap<String, u8>>| BTreeMap::from([("a".to_owned(), 1)]))
        .await
        .unwrap();
    watch.next().await.unwrap().unwrap();
    drop(watch);
    register.add_sibling(&2).await.unwrap();
    register.read().await.unwrap();
    register.delete().await.unwrap();

    all.counter("counter").unwrap().add(5).await.unwrap();
    all.counter("counter").unwrap().add(-2).await.unwrap();
    all.set("set").unwrap().add("a").await.unwrap();
    all.set("set").unwrap().remove("a").await.unwrap();
    all.flag("flag").unwrap().enable().await.unwrap();
    let map = all.map("map").unwrap();
    map.register("name").update(|_: Vec<String>| "Ada".into()).await.unwrap();
    map.map("inner").counter("visits").add(3).await.unwrap();
    map.read().await.unwrap();

    let mut batch = client.batch();
    batch.read(&app.collection("all").unwrap().key("counter").unwrap());
    batch.operate(&all.key("new").unwrap(), Operation::AddSibling { value: Value::json("1") });
    for response in batch.send().await.unwrap() {
        drop(response.unwrap());
    }
    let keys: BTreeSet<_> =
        all.scan().page().await.unwrap().rows.into_iter().map(|row| row.key).collect();
    assert_eq!(keys.len(), 4);
    assert!(all.register("counter").unwrap().update(|_: Vec<u8>| 1).await.is_err());
}

async fn patch_and_find(app: &Keyspace) {
    let todos = app.collection("todos").unwrap();
    let milk = todos.document("milk").unwrap().level(Level::Each);
    milk.patch(Patch::new().put("due", 12).add("votes", 1)).await.unwrap();
    let found = todos.find().lt("due", 20).order("due").level(Level::Global).page().await.unwrap();
    assert_eq!(found.rows.len(), 1);
}

async fn transact(client: &Client) {
    let spec = KeyspaceSpec { class: ReplicationClass { n: 1, ..CONSISTENT.class }, ..CONSISTENT };
    client.create_keyspace("core", spec).await.unwrap();
    let core = client.keyspace("core").await.unwrap();
    let sold = core.versioned("sold").unwrap();
    let order = core.versioned("order").unwrap();
    let ban = core.versioned("ban").unwrap();
    let sale = [
        Action::add(&sold, 1, ..=1),
        Action::put(&order, "lamp").unwrap().if_absent(),
        Action::check(&ban).if_absent(),
    ];
    client.commit(sale.clone()).await.unwrap();
    assert_eq!(client.commit(sale).await.unwrap_err().code(), "refused");
    client.snapshot([&sold, &order, &ban]).await.unwrap();
}

/// Keeps one request of each kind with its responses, one hello with its welcome, and gossip of
/// each kind.
fn samples(nodes: Vec<Heard>) -> Vec<Line> {
    let mut seen = BTreeSet::new();
    let mut kept = BTreeMap::new();
    let mut lines = Vec::new();
    let responded: BTreeSet<_> = nodes
        .iter()
        .filter(|heard| heard.frame.kind == FrameKind::Response)
        .map(|heard| (heard.connection, heard.frame.request))
        .collect();

    for mut heard in nodes {
        let id = (heard.connection, heard.frame.request);
        let is_kept = match heard.frame.kind {
            FrameKind::Response => kept.contains_key(&id),
            FrameKind::Request => {
                responded.contains(&id) && seen.insert(variant(&heard.frame.body))
            }
            // The second byte is the kind.
            FrameKind::Gossip => seen.insert(format!("gossip {}", heard.frame.body[1])),
            // If both nodes connect at once, the first hello and the first welcome can come from
            // the same one.
            FrameKind::Hello => true,
            // These have no body, and depend on the speed of the machine.
            FrameKind::Progress | FrameKind::Receipt => false,
            FrameKind::Welcome | FrameKind::Goodbye | FrameKind::Trace => {
                seen.insert(format!("{:?}", heard.frame.kind))
            }
        };
        if is_kept {
            if matches!(heard.frame.kind, FrameKind::Request | FrameKind::Response) {
                let next = RequestId(kept.len() as u64 + 1);
                heard.frame.request = *kept.entry(id).or_insert(next);
            }
            lines.push(Line::from(heard));
        }
    }
    lines
}

impl From<Heard> for Line {
    fn from(Heard { is_client, frame, .. }: Heard) -> Self {
        Self { is_client, frame }
    }
}
