//! A node that purges tombstones, and clients that do not know of it.

use shoal_core::gc::ForgettingConfig;
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::{
    ClientHello, ClientRequest, ClientResponse, DataRequest, Get, KeyspaceRequest, Operate, PROTOCOL_VERSIONS, Welcome,
};
use shoal_protocol::feature::Features;
use shoal_protocol::frame::FrameKind;
use shoal_protocol::object::{Conflict, Element, Object, Operation};
use shoal_protocol::time::WallTime;
use shoal_sim::cluster::stage::USUAL;

use super::caller::{Caller, client_hello, config, serving};

async fn answer(caller: &mut Caller, request: ClientRequest) -> ClientResponse {
    caller.ask(1, request).await;
    caller.answer().await.1.unwrap()
}

async fn read(caller: &mut Caller, place: &Place) -> Object {
    let get = Get { place: place.clone(), r: None, min_ctx: None };
    let ClientResponse::Got(got) = answer(caller, ClientRequest::Data(DataRequest::Get(get))).await else { panic!() };
    Object::decode(&got.object).unwrap()
}

#[tokio::test]
async fn a_client_of_the_first_version_reads_an_object_that_has_forgotten() {
    let data = tempfile::tempdir().unwrap();
    let mut config = config(data.path(), "a");
    config.limits.node.forgetting = ForgettingConfig { day_ms: 200, ..ForgettingConfig::default() };
    let server = serving(config).await;
    let address = server.facts().local_address;

    let mut new = Caller::client(address).await;
    let create = KeyspaceRequest::Create { name: KeyspaceName::new("app").unwrap(), spec: USUAL };
    let ClientResponse::Keyspace(info) = answer(&mut new, ClientRequest::Keyspace(create)).await else { panic!() };
    let place = Place { keyspace: info.id, collection: "".into(), key: "set".into() };

    // The store writes under another actor each day, so the set gets several.
    let mut element = 0;
    while read(&mut new, &place).await.context().floor().is_none() {
        element = (element + 1) % 10;
        let operation = Operation::SetAdd { element: Element::Int(element) };
        let operate = Operate { place: place.clone(), operation, context: None, w: None, quorum: None };
        answer(&mut new, ClientRequest::Data(DataRequest::Operate(operate))).await;
    }

    let mut old = Caller::stranger(address).await;
    old.say(FrameKind::Hello, 0, &ClientHello { features: Features(0), ..client_hello(PROTOCOL_VERSIONS) }).await;
    let _: Welcome = old.hear(FrameKind::Welcome).await;
    let (for_old, for_new) = (read(&mut old, &place).await, read(&mut new, &place).await);
    assert!(for_old.context().floor().is_none());
    assert_eq!(for_old.view(Conflict::Siblings, WallTime(0)), for_new.view(Conflict::Siblings, WallTime(0)));
}
