//! A request reaches only rows of its own collection, even with a manipulated cursor.

mod any_request;

use bytes::Bytes;
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::{
    ClientRequest, ClientResponse, DataRequest, KeyspaceLayout, KeyspaceRequest, KeyspaceSpec,
    Operate, Scan, ScanScope,
};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{KeyspaceId, PARTITIONS_COUNT, ReplicationClass};
use shoal_protocol::object::{Operation, Value};
use shoal_sim::cluster::stage::USUAL;

use super::caller::{Caller, Lone};

const OWN: &str = "user:ada";
const CLASS: ReplicationClass = ReplicationClass::new(1, 0, 0);

fn scan(
    keyspace: KeyspaceId,
    scope: ScanScope,
    cursor: Option<Bytes>,
    reverse: bool,
) -> ClientRequest {
    let prefix = Bytes::new();
    let limit = 1_000;
    let values = true;
    let r = None;
    ClientRequest::Data(DataRequest::Scan(Scan {
        keyspace,
        scope,
        prefix,
        cursor,
        reverse,
        limit,
        values,
        r,
        from: None,
        to: None,
        level: None,
    }))
}

async fn keyspace(caller: &mut Caller, name: &str) -> KeyspaceId {
    let spec = KeyspaceSpec { class: CLASS, layout: KeyspaceLayout::Collection, ..USUAL };
    let creation = ClientRequest::Keyspace(KeyspaceRequest::Create {
        name: KeyspaceName::new(name).unwrap(),
        spec,
        area: None,
    });
    let Ok(ClientResponse::Keyspace(keyspace)) = send_request(caller, creation).await else {
        panic!("no keyspace")
    };
    keyspace.id
}

async fn send_request(
    caller: &mut Caller,
    request: ClientRequest,
) -> Result<ClientResponse, RequestError> {
    caller.send_request(1, request).await;
    caller.response().await.1
}

#[tokio::test]
async fn a_scan_with_any_cursor_returns_no_row_of_another_collection() {
    let node = Lone::start().await;
    let mut caller = Caller::client(node.address()).await;
    let keyspace = keyspace(&mut caller, "app").await;
    // With this many collections, some share a partition with the scanned one.
    let others = (0..2 * u32::from(PARTITIONS_COUNT)).map(|number| format!("user:{number}"));
    for collection in others.chain([OWN.to_owned(), OWN.to_owned()]) {
        let place = Place { keyspace, collection: collection.into(), key: "k".into() };
        let operation = Operation::AddSibling { value: Value::json("1") };
        let write = Operate {
            place,
            operation,
            context: None,
            w: None,
            quorum: None,
            level: None,
            is_lifetime_new: false,
        };
        assert!(
            send_request(&mut caller, ClientRequest::Data(DataRequest::Operate(write)))
                .await
                .is_ok()
        );
    }

    let names = ["", "\0", "a", OWN, "user:ad", "user:ada\0", "user:adb", "user:0", "\u{10ffff}"];
    let mut pages_count = 0;
    for collection in names {
        for key in names {
            let position = (Bytes::from(collection), Bytes::from(key));
            let cursor = Some(codec::encode(&position).freeze());
            for reverse in [false, true] {
                let scope = ScanScope::Collection(OWN.into());
                match send_request(&mut caller, scan(keyspace, scope, cursor.clone(), reverse))
                    .await
                {
                    Ok(ClientResponse::Page(page)) => {
                        assert!(
                            page.rows.iter().all(|row| row.collection == OWN),
                            "{position:?}: {page:?}"
                        );
                        pages_count += 1;
                    }
                    Err(RequestError::BadRequest { reason }) => {
                        assert!(reason.contains("another collection"))
                    }
                    other => panic!("{other:?}"),
                }
            }
        }
    }
    assert_eq!(pages_count, 2 * names.len(), "cursors of the collection itself are served");
}
