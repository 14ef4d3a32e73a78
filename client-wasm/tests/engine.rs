//! Tests of the module's JavaScript interface in a browser: the exchanged values, the records of
//! the store, and the continued session.
//!
//! `scripts/wasm-test` runs this in headless Chromium. The engine's decisions are tested natively,
//! and whole pages in `npm/test`.

#![cfg(target_arch = "wasm32")]

use bytes::BytesMut;
use js_sys::{Array, Uint8Array};
use shoal_client_wasm::web::Engine;
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::{
    ClientCall, ClientHello, ClientRequest, ClientResponse, DataRequest, KeyspaceInfo,
    KeyspaceLayout, KeyspaceRequest,
};
use shoal_protocol::client::{KeyspaceKind, KeyspaceSpec, SessionGrant, Welcome};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::feature::Features;
use shoal_protocol::frame::{Frame, FrameKind, FrameReader, PEER_FRAME_BYTES_MAX, write_frame};
use shoal_protocol::id::{Actor, ClusterId, KeyspaceId, NodeId, RequestId};
use shoal_protocol::object::Conflict;
use shoal_protocol::time::WallTime;
use wasm_bindgen::{JsCast, JsValue};
use wasm_bindgen_test::{wasm_bindgen_test, wasm_bindgen_test_configure};

wasm_bindgen_test_configure!(run_in_browser);

/// A page with its store and the frames that it sent.
struct Page {
    engine: Engine,
    records: Vec<Array>,
    sent: Vec<Frame>,
}

impl Page {
    fn open(records: Vec<Array>) -> Self {
        let engine = Engine::new(records.iter().collect()).expect("a store that an engine wrote");
        Self { engine, records, sent: Vec::new() }
    }

    /// Performs actions as `npm/src/replica/leader.js` does.
    fn perform(&mut self, actions: Array) {
        for action in actions.iter().map(|action| Array::from(&action)) {
            match &*text(&action.get(0)) {
                "commit" => {
                    for record in Array::from(&action.get(1)).iter() {
                        self.store(Array::from(&record));
                    }
                    let next = self.engine.committed(true);
                    self.perform(next);
                }
                "send" => {
                    let mut frames = FrameReader::new(PEER_FRAME_BYTES_MAX);
                    frames.buffer().extend_from_slice(&Uint8Array::new(&action.get(1)).to_vec());
                    self.sent.push(frames.next_frame().unwrap().unwrap());
                }
                _ => {}
            }
        }
    }

    fn store(&mut self, record: Array) {
        let key = |record: &Array| (text(&record.get(0)), Uint8Array::new(&record.get(1)).to_vec());
        self.records.retain(|known| key(known) != key(&record));
        if !record.get(2).is_undefined() {
            self.records.push(record);
        }
    }

    fn hear(&mut self, kind: FrameKind, request: RequestId, body: impl FnOnce(&mut BytesMut)) {
        let mut bytes = BytesMut::new();
        write_frame(&mut bytes, kind, request, body);
        let actions = self.engine.received(Uint8Array::from(&bytes[..]));
        self.perform(actions);
    }

    /// Connects. Returns the session that the page presented.
    fn connect(&mut self) -> Option<SessionGrant> {
        let actions = self.engine.opened(JsValue::UNDEFINED);
        self.perform(actions);
        let hello: ClientHello = codec::decode(&self.sent.remove(0).body).unwrap();
        // A page that has loaded a store gets the next session.
        let actor =
            hello.session.map_or(Actor::session(u16::MAX, 1), |last| Actor(last.actor.0 + 1));
        let session = SessionGrant { actor, mac: [1; 16], lag_days: 0 };
        let welcome = Welcome {
            version: 1,
            cluster: ClusterId(1),
            node: NodeId(2),
            session,
            wall: WallTime(3),
            features: Features::OWN,
            region: String::new(),
            ticket: Default::default(),
        };
        self.hear(FrameKind::Welcome, RequestId(0), |out| codec::encode_to(&welcome, out));
        hello.session
    }

    /// Returns the next request, decoded as a node does it.
    fn request(&mut self) -> (RequestId, ClientRequest) {
        let frame = self.sent.remove(0);
        (frame.request, codec::decode::<ClientCall>(&frame.body).unwrap().request)
    }

    fn add(&mut self, key: &str, by: &str) {
        let change = texts(&["add", "int", by]);
        let actions = self.engine.write(1.0, texts(&["app", "list", key]), texts(&[]), change);
        self.perform(actions.unwrap());
    }
}

/// Returns a page that knows the keyspace `app`.
fn page() -> Page {
    let mut page = Page::open(Vec::new());
    assert_eq!(page.connect(), None);
    let actions = page.engine.look_up(7.0, texts(&["app"])).unwrap();
    page.perform(actions);
    let (request, body) = page.request();
    let name = KeyspaceName::new("app").unwrap();
    assert_eq!(body, ClientRequest::Keyspace(KeyspaceRequest::Show { name: name.clone() }));
    let spec =
        KeyspaceSpec::new(KeyspaceLayout::Collection, KeyspaceKind::merging(Conflict::Siblings));
    let info = KeyspaceInfo { id: KeyspaceId(1), name, spec, area: None, is_renamed: false };
    let response: Result<ClientResponse, RequestError> = Ok(ClientResponse::Keyspace(info));
    page.hear(FrameKind::Response, request, |out| codec::encode_to(&response, out));
    page
}

fn texts(parts: &[&str]) -> Array {
    parts.iter().copied().map(JsValue::from).collect()
}

fn text(value: &JsValue) -> String {
    value.as_string().expect("a text")
}

fn code(error: JsValue) -> String {
    text(&error.unchecked_into::<Array>().get(0))
}

#[wasm_bindgen_test]
fn a_write_from_javascript_reaches_the_node_with_its_place() {
    let mut page = page();
    page.add("milk", "9223372036854775807");
    let (_, ClientRequest::Data(DataRequest::Write(write))) = page.request() else {
        panic!("no write")
    };
    assert_eq!((&write.place.collection[..], &write.place.key[..]), (&b"list"[..], &b"milk"[..]));
    assert_eq!(page.engine.pending(), 1);
}

#[wasm_bindgen_test]
fn a_loaded_store_sends_the_same_bytes_of_a_bound_write_with_a_check_for_copies() {
    let mut first = page();
    first.add("milk", "1");
    let (_, ClientRequest::Data(DataRequest::Write(mut sent))) = first.request() else {
        panic!("no write")
    };
    let mut second = Page::open(first.records);
    assert_eq!(second.engine.pending(), 1);
    assert!(second.connect().is_some());
    let (_, ClientRequest::Data(DataRequest::Write(mut repeated))) = second.request() else {
        panic!("no repetition")
    };
    assert!(repeated.copy_check.take().is_some());
    // A repetition is ordered by its date, because other values may be newer by now.
    sent.must_win = false;
    assert_eq!(repeated, sent);
}

#[wasm_bindgen_test]
fn damaged_stores_and_unknown_operations_have_error_codes() {
    let record = |table: &str, value: &[u8]| {
        let bytes = |bytes: &[u8]| JsValue::from(Uint8Array::from(bytes));
        Array::of3(&table.into(), &bytes(&codec::encode(&"Format")), &bytes(value))
    };
    let open = |record: Array| Engine::new(Array::of1(&record)).map(drop).map_err(code);
    assert_eq!(open(record("meta", &[10])), Ok(()));
    assert_eq!(open(record("meta", &[4])), Err("store_older".into()));
    assert_eq!(open(record("meta", &[99])), Err("store_newer".into()));
    assert_eq!(open(record("meta", &[0xc1])), Err("store_damaged".into()));
    assert_eq!(open(record("other", &[1])), Err("store_damaged".into()));
    let mut page = page();
    let mut write = |keyspace, what| {
        let change = texts(&[what, "int", "1"]);
        page.engine
            .write(1.0, texts(&[keyspace, "list", "milk"]), Array::new(), change)
            .map(drop)
            .map_err(code)
    };
    assert_eq!(write("app", "subtract"), Err("bad_request".into()));
    assert_eq!(write("other", "add"), Err("unknown_keyspace".into()));
}
