//! Callers without a token on every transport, and changes of the policy while they are connected.

use std::net::SocketAddr;

use serde_json::json;
use shoal_client::{Client, Conflict, KeyspaceKind, KeyspaceLayout, KeyspaceSpec, Policy};
use shoal_protocol::address::Place;
use shoal_protocol::client::{
    ClientCall, ClientRequest, ClientResponse, ClusterRequest, DataRequest, Get, Operate,
};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::frame::FrameKind;
use shoal_protocol::id::{KeyspaceId, ReplicationClass};
use shoal_protocol::object::Operation;
use shoal_protocol::watch::Watch;
use shoal_server::RunningServer;
use shoal_server::auth::{AccessConfig, Auth};
use shoal_server::config::ServerConfig;
use shoal_sim::cluster::stage::USUAL;
use tokio::net::TcpStream;

use super::super::caller::{Caller, config, secret, serving};
use super::page::{Page, fetch, send_over, websocket, webtransport};

/// A node with access control, and the keyspace `app`.
struct PublicSite {
    operator: Client,
    address: SocketAddr,
    url: String,
    keyspace: KeyspaceId,
    _node: (RunningServer, tempfile::TempDir),
}

impl PublicSite {
    async fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        let access = AccessConfig { auth: Auth::On, ..AccessConfig::open() };
        let server = serving(ServerConfig { access, ..config(data.path(), "a") }).await;
        let address = server.facts().local_address;
        let url = format!("shoal://{address}/?ca={}", server.facts().ca_pin);
        let operator =
            Client::builder().access_token(secret(1).operator_token()).connect(&url).await.unwrap();
        let class = ReplicationClass::new(1, 0, 0);
        let spec = KeyspaceSpec {
            class,
            layout: KeyspaceLayout::Collection,
            kind: KeyspaceKind::merging(Conflict::Lww),
            ..USUAL
        };
        let keyspace = operator.create_keyspace("app", spec).await.unwrap().id;
        Self { operator, address, url, keyspace, _node: (server, data) }
    }

    async fn publish(&self, grants: &[&str]) {
        let policy = Policy::from_json(&json!({ "anonymous": grants }).to_string()).unwrap();
        self.operator.apply_policy(&policy).await.unwrap();
    }

    fn place(&self, collection: &'static str) -> Place {
        Place { keyspace: self.keyspace, collection: collection.into(), key: "k".into() }
    }

    fn get(&self, collection: &'static str) -> ClientRequest {
        ClientRequest::Data(DataRequest::Get(Get {
            place: self.place(collection),
            r: None,
            min_ctx: None,
            level: None,
        }))
    }

    fn add(&self, collection: &'static str) -> ClientRequest {
        let place = self.place(collection);
        let operation = Operation::CounterAdd { by: 1 };
        ClientRequest::Data(DataRequest::Operate(Operate {
            place,
            operation,
            context: None,
            w: None,
            quorum: None,
            level: None,
            is_lifetime_new: false,
        }))
    }
}

#[tokio::test]
async fn only_a_caller_without_any_token_is_anonymous_and_it_only_reads() {
    let site = PublicSite::start().await;
    let address = site.address;
    assert_eq!(fetch(address, "/v1/me", &[]).await.status, 401);
    site.publish(&["read:app/news"]).await;

    let mut native = Caller::client(address).await;
    let mut pages = [
        Page::welcomed(websocket(address, None).await.unwrap()).await,
        Page::welcomed(
            webtransport(address, "/shoal/wt", &format!("http://{address}")).await.unwrap(),
        )
        .await,
    ];
    let cases = [
        (site.get("news"), None),
        (site.get("private"), Some("forbidden")),
        (site.add("news"), Some("unauthenticated")),
        (ClientRequest::Cluster(ClusterRequest::Status), Some("unauthenticated")),
    ];
    for (number, (request, code)) in (1..).zip(cases) {
        for page in &mut pages {
            assert_eq!(
                page.send_request(request.clone()).await.err().map(|error| error.code()),
                code
            );
        }
        native.send_request(number, request).await;
        assert_eq!(native.response().await.1.err().map(|error| error.code()), code);
    }

    for (line, status) in [
        ("GET /v1/me", 200),
        ("GET /v1/data/app/news/", 200),
        ("GET /v1/data/app/private/", 401),
        ("PUT /v1/data/app/news/k", 401),
        ("PUT /v1/data/other/news/k", 401),
        ("DELETE /v1/data/app/private/k", 401),
        ("GET /v1/keyspaces/app/collections", 401),
        ("GET /v1/status", 401),
        ("GET /metrics", 401),
    ] {
        let body = if line.starts_with("PUT") { "1" } else { "" };
        let stream = TcpStream::connect(address).await.unwrap();
        assert_eq!(
            send_over(stream, line, &[("host", "localhost")], body.as_bytes()).await.status,
            status,
            "{line}"
        );
    }
    for header in [
        "Bearer shoal_x",
        "Bearer a.b.c",
        "Bearer undefined",
        "Bearer",
        "Basic YTpi",
        "Bearer ä",
        "",
    ] {
        assert_eq!(
            fetch(address, "/v1/data/app/news/", &[("authorization", header)]).await.status,
            401,
            "{header}"
        );
    }
    let refused = Client::builder().access_token("a.b.c").connect(&site.url).await.unwrap_err();
    assert_eq!(refused.code(), "unauthenticated");
}

#[tokio::test]
async fn a_changed_policy_reaches_open_connections_and_watches() {
    let site = PublicSite::start().await;
    site.publish(&["read:app/news"]).await;
    let app = Client::builder().connect(&site.url).await.unwrap().keyspace("app").await.unwrap();
    let read = async |name: &'static str| {
        app.collection(name)
            .unwrap()
            .scan()
            .count()
            .await
            .err()
            .map(|error| error.code().to_owned())
    };
    assert_eq!([read("news").await, read("blog").await], [None, Some("forbidden".into())]);
    assert_eq!(fetch(site.address, "/v1/data/app/news/", &[]).await.status, 200);

    let mut watcher = Caller::client(site.address).await;
    let place = Place { key: "".into(), ..site.place("news") };
    let watch = |cursor| ClientRequest::Data(DataRequest::Watch(Watch::new(place.clone(), cursor)));
    // The same policy again ends no connection.
    site.publish(&["read:app/news"]).await;
    watcher.send_request(1, watch(None)).await;
    let (_, Ok(ClientResponse::Changes(changes))) = watcher.response().await else {
        panic!("the watch is refused")
    };
    watcher.say(FrameKind::Request, 2, &ClientCall::new(120_000, watch(changes.cursor))).await;

    site.publish(&["read:app/blog"]).await;
    let mut operator = Caller::with_token(site.address, secret(1).operator_token()).await;
    operator.send_request(1, site.add("news")).await;
    operator.response().await.1.unwrap();
    let mut frame = watcher.frame().await;
    if frame.kind == FrameKind::Response {
        let response: Result<ClientResponse, RequestError> = codec::decode(&frame.body).unwrap();
        assert!(
            !matches!(&response, Ok(ClientResponse::Changes(changes)) if !changes.rows.is_empty()),
            "{response:?}"
        );
        frame = watcher.frame().await;
    }
    let goodbye: RequestError = codec::decode(&frame.body).unwrap();
    assert_eq!((frame.kind, goodbye.code()), (FrameKind::Goodbye, "not_serving"));

    assert_eq!([read("blog").await, read("news").await], [None, Some("forbidden".into())]);
    assert_eq!(fetch(site.address, "/v1/data/app/news/", &[]).await.status, 401);
}
