//! A client with a token for one collection sends arbitrary requests. No row of another collection
//! is shown or changed.
//!
//! The client gets more than it could obtain itself: the real contexts and cursors of all
//! collections.

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, TestRunner};
use shoal_client::Client;
use shoal_protocol::address::Place;
use shoal_protocol::backup::BackupRequest;
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::{
    BatchItem, ClientCall, ClientRequest, ClientResponse, ClusterRequest, DataRequest, Find, Get,
    Got, Operate, Scan, ScanScope,
};
use shoal_protocol::codec;
use shoal_protocol::frame::FrameKind;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::{Operation, Value};
use shoal_protocol::query::Query;
use shoal_protocol::watch::Watch;
use shoal_server::RunningServer;
use shoal_server::auth::{AccessConfig, Auth};
use shoal_server::config::ServerConfig;

use super::super::caller::{Caller, config, secret, serving};
use super::{CLASS, OWN, keyspace, send_request};

/// A text that occurs in all foreign values and in some foreign keys, but in no request.
const HIDDEN: &str = "hidden";
const OWN_VALUE: &str = "\"visible\"";

/// The rows of the node, and the parts from which requests are made.
struct Inventory {
    /// The keyspace of the granted collection, and another one.
    keyspaces: [KeyspaceId; 2],
    collections: Vec<Bytes>,
    /// Watches of all collections, keys and their partitions, with cursors from before the first
    /// write.
    watches: Vec<Watch>,
    foreign: Vec<(Place, Got)>,
}

impl Inventory {
    async fn write(operator: &mut Caller) -> Self {
        let keyspaces = [keyspace(operator, "app").await, keyspace(operator, "other").await];
        let place = |keyspace, collection: &Bytes, key: &'static str| Place {
            keyspace,
            collection: collection.clone(),
            key: key.into(),
        };
        let partition =
            |collection: &Bytes| place(keyspaces[0], collection, "k").partition(CLASS).index;
        // Only a row of the same partition can get into a response by a wrong bound.
        let neighbour = |start: &str| {
            let mut names = (0..).map(|number| Bytes::from(format!("{start}{number}")));
            names.find(|name| partition(name) == partition(&OWN.into())).unwrap()
        };
        let collections =
            vec![OWN.into(), "user:ad".into(), neighbour("a"), neighbour(OWN), neighbour("z")];

        let mut watches = Vec::new();
        for keyspace in keyspaces {
            let whole = (place(keyspace, &Bytes::new(), ""), Some(partition(&OWN.into())));
            let parts = collections
                .iter()
                .flat_map(|name| ["", "k"].map(|key| (place(keyspace, name, key), None)));
            let subtree = (place(keyspace, &OWN.into(), ""), whole.1);
            for (place, partition) in parts.chain([whole, subtree]) {
                let watch = Watch { partition, ..Watch::new(place, None) };
                let response =
                    send_request(operator, ClientRequest::Data(DataRequest::Watch(watch.clone())))
                        .await;
                let Ok(ClientResponse::Changes(changes)) = response else { panic!("{response:?}") };
                watches.push(Watch { cursor: changes.cursor, ..watch });
            }
        }

        let mut foreign = Vec::new();
        put(operator, place(keyspaces[0], &OWN.into(), "k"), OWN_VALUE).await;
        let all =
            keyspaces.iter().flat_map(|keyspace| collections.iter().map(|name| (*keyspace, name)));
        for (keyspace, name) in
            all.filter(|(keyspace, name)| *keyspace != keyspaces[0] || *name != OWN)
        {
            for place in ["k", HIDDEN].map(|key| place(keyspace, name, key)) {
                put(operator, place.clone(), &format!("\"{HIDDEN}\"")).await;
                foreign.push((place.clone(), get(operator, place).await));
            }
        }
        Self { keyspaces, collections, watches, foreign }
    }

    fn places(&self) -> impl Strategy<Value = Place> + use<> {
        let [own, other] = self.keyspaces;
        let keyspace =
            prop_oneof![6 => Just(own), 2 => Just(other), 1 => any::<u64>().prop_map(KeyspaceId)];
        let collection = prop_oneof![4 => Just(OWN.into()), 4 => select(self.collections.clone()), 1 => Just(Bytes::new())];
        let key = prop_oneof![4 => Just("k".into()), 1 => noise()];
        (keyspace, collection, key).prop_map(|(keyspace, collection, key)| Place {
            keyspace,
            collection,
            key,
        })
    }

    fn items(&self) -> impl Strategy<Value = BatchItem> + use<> {
        let contexts: Vec<_> = self.foreign.iter().map(|(_, got)| got.context.0.clone()).collect();
        let context = prop::option::of(tampered(select(contexts)).prop_map(EncodedContext));
        (self.places(), context, any::<bool>()).prop_map(|(place, context, is_read)| {
            if is_read {
                BatchItem::Get(Get { place, r: None, min_ctx: context, level: None })
            } else {
                BatchItem::Operate(replace(place, OWN_VALUE, context))
            }
        })
    }

    fn scans(&self) -> impl Strategy<Value = Scan> + use<> {
        let position =
            self.places().prop_map(|place| codec::encode(&(place.collection, place.key)).freeze());
        let flags = (any::<bool>(), any::<bool>(), prop::bool::weighted(0.2));
        (self.places(), prop::option::of(tampered(position)), prop::bool::weighted(0.2), flags)
            .prop_map(|(place, cursor, is_whole, (reverse, values, below))| {
                let keyspace = place.keyspace;
                let partition = place.partition(CLASS).index;
                let scope = match (is_whole, below) {
                    (true, _) => {
                        ScanScope::in_partition(below.then_some(place.collection), partition)
                    }
                    (false, true) => ScanScope::Subtree(place.collection),
                    (false, false) => ScanScope::Collection(place.collection),
                };
                Scan {
                    keyspace,
                    scope,
                    prefix: Bytes::new(),
                    cursor,
                    reverse,
                    limit: 100,
                    values,
                    r: None,
                    from: None,
                    to: None,
                    level: None,
                }
            })
    }

    fn watches(&self) -> impl Strategy<Value = Watch> + use<> {
        let real = select(self.watches.clone());
        let cursor = tampered(real.clone().prop_map(|watch| watch.cursor.unwrap()));
        let mixed = (self.places(), cursor, real.clone());
        let mixed =
            mixed.prop_map(|(place, cursor, other)| Watch { place, cursor: Some(cursor), ..other });
        prop_oneof![real, mixed]
    }

    fn requests(&self) -> impl Strategy<Value = ClientRequest> + use<> {
        let backup = |request| ClientRequest::Data(DataRequest::Backup(Box::new(request)));
        let find = |scan| {
            ClientRequest::Data(DataRequest::Find(Box::new(Find {
                scan,
                query: Query::default(),
                count: false,
            })))
        };
        prop_oneof![
            self.scans().prop_map(find),
            self.scans().prop_map(move |scan| find(Scan { scope: ScanScope::Keyspace, ..scan })),
            self.items().prop_map(|item| ClientRequest::Data(item.into())),
            prop::collection::vec(self.items(), 1..5).prop_map(ClientRequest::Batch),
            self.scans().prop_map(|scan| ClientRequest::Data(DataRequest::Scan(scan))),
            self.scans()
                .prop_map(move |scan| backup(BackupRequest::Scan { scan, pinned: Vec::new() })),
            self.places().prop_map(move |place| backup(BackupRequest::Get {
                place,
                r: None,
                pinned: Vec::new()
            })),
            self.watches().prop_map(|watch| ClientRequest::Data(DataRequest::Watch(watch))),
            self.places()
                .prop_map(|place| ClientRequest::Cluster(ClusterRequest::Explain { place })),
        ]
    }
}

fn noise() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..5).prop_map(Bytes::from)
}

/// Generates real bytes, the same bytes with one byte changed, or noise.
fn tampered(real: impl Strategy<Value = Bytes>) -> impl Strategy<Value = Bytes> {
    let change = prop::option::weighted(0.3, any::<(Index, u8)>());
    let changed = (real, change).prop_map(|(bytes, change)| {
        let mut bytes = bytes.to_vec();
        if let Some((at, byte)) = change {
            *at.get_mut(&mut bytes) = byte;
        }
        Bytes::from(bytes)
    });
    prop_oneof![9 => changed, 1 => noise()]
}

fn replace(place: Place, json: &str, context: Option<EncodedContext>) -> Operate {
    let operation = Operation::Replace { value: Value::json(json.to_owned()) };
    Operate {
        place,
        operation,
        context,
        w: None,
        quorum: None,
        level: None,
        is_lifetime_new: false,
    }
}

async fn put(caller: &mut Caller, place: Place, json: &str) {
    send_request(caller, ClientRequest::Data(DataRequest::Operate(replace(place, json, None))))
        .await
        .unwrap();
}

async fn get(caller: &mut Caller, place: Place) -> Got {
    let response = send_request(
        caller,
        ClientRequest::Data(DataRequest::Get(Get { place, r: None, min_ctx: None, level: None })),
    )
    .await;
    let Ok(ClientResponse::Got(got)) = response else { panic!("{response:?}") };
    got
}

/// Connects an operator, and a client that may write the collection `OWN` of the keyspace `app`.
async fn connect(server: &RunningServer) -> (Caller, Caller) {
    let address = server.facts().local_address;
    let operator_token = secret(1).operator_token();
    let url = format!("shoal://{address}/?ca={}", server.facts().ca_pin);
    let client =
        Client::builder().access_token(operator_token.clone()).connect(&url).await.unwrap();
    let token = client
        .create_token("ada", vec![format!("write:app/{OWN}").parse().unwrap()], None)
        .await
        .unwrap();
    (Caller::with_token(address, operator_token).await, Caller::with_token(address, token).await)
}

/// Returns whether the encoded response to the request contains the hidden text, and whether it
/// contains the own value.
async fn shows(caller: &mut Caller, request: ClientRequest) -> (bool, bool) {
    caller.say(FrameKind::Request, 1, &ClientCall::new(5_000, request)).await;
    let response = caller.frame().await.body;
    let contains = |text: &str| response.windows(text.len()).any(|part| part == text.as_bytes());
    (contains(HIDDEN), contains(OWN_VALUE))
}

#[test]
fn no_cursor_context_id_or_batch_shows_or_changes_a_row_of_another_collection() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let data = tempfile::tempdir().unwrap();
    let access = AccessConfig { auth: Auth::On, ..AccessConfig::open() };
    let server = runtime.block_on(serving(ServerConfig { access, ..config(data.path(), "a") }));
    let (mut operator, client) = runtime.block_on(connect(&server));
    let inventory = runtime.block_on(Inventory::write(&mut operator));

    let client = RefCell::new(client);
    let own_count = Cell::new(0);
    let mut runner =
        TestRunner::new(Config { cases: 2_000, failure_persistence: None, ..Config::default() });
    let outcome = runner.run(&inventory.requests(), |request| {
        let (shows_foreign, shows_own) = runtime.block_on(shows(&mut client.borrow_mut(), request));
        own_count.set(own_count.get() + usize::from(shows_own));
        prop_assert!(!shows_foreign);
        Ok(())
    });
    outcome.unwrap();

    assert!(own_count.get() > 0, "requests for the granted collection are served");
    // The operator's first connection was idle meanwhile, and may have timed out.
    let mut operator = runtime
        .block_on(Caller::with_token(server.facts().local_address, secret(1).operator_token()));
    for (place, before) in inventory.foreign {
        assert_eq!(
            runtime.block_on(get(&mut operator, place.clone())).object,
            before.object,
            "{place:?}"
        );
    }
    runtime.block_on(server.shutdown()).unwrap();
}
