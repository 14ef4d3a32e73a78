//! Tests of a tab; the test plays the node, frame by frame.

mod listing;
mod regions;
mod tokens;

use bytes::BytesMut;
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::causality::{Context, Dot, EncodedContext};
use shoal_protocol::client::ClientRequest::{self, Data};
use shoal_protocol::client::{
    ClientCall, Got, KeyspaceInfo, KeyspaceRequest, Page, Row, SessionGrant, Welcome,
};
use shoal_protocol::codec;
use shoal_protocol::feature::Features;
use shoal_protocol::frame::{FrameKind, FrameReader, PEER_FRAME_BYTES_MAX, write_frame};
use shoal_protocol::id::{Actor, ClusterId};
use shoal_protocol::object::{Conflict, Mint, Operation, Value, View, bind};
use shoal_protocol::time::{Day, Hlc, WallTime};
use shoal_protocol::watch::Changes;

use super::*;
use crate::replica::tests::keyspace;
use crate::replica::{Basis, Failure, KeyRange};

/// A connected tab, its open requests, and the actions that it returned.
struct Rig {
    tab: Tab,
    in_flight: Vec<(RequestId, ClientRequest)>,
    /// That of the latest request.
    deadline_ms: u32,
    told: Vec<Action>,
    commits: Vec<Vec<StoredRecord>>,
}

fn now() -> Now {
    Now { instant: Instant(0), wall: WallTime(1_000 * 86_400_000) }
}

fn collection() -> Collection {
    Collection { keyspace: KeyspaceId(1), name: "list".into() }
}

fn place(key: &'static str) -> Place {
    Place { keyspace: KeyspaceId(1), collection: "list".into(), key: key.into() }
}

fn object(n: u64) -> Object {
    let mint = Mint { dot: Dot { actor: Actor(7), n }, prev: n - 1, hlc: Hlc(n), total: None };
    bind(&Operation::Replace { value: Value::json(n.to_string()) }, &mint, &Object::default())
        .unwrap()
}

fn row(key: &'static str, n: u64) -> Row {
    let context = Some(EncodedContext(Bytes::from_static(b"sealed")));
    Row { collection: "list".into(), key: key.into(), object: object(n).encode(), context }
}

impl Rig {
    fn new() -> Self {
        let mut rig = Self {
            tab: Tab::load(Vec::new(), 1).unwrap(),
            in_flight: Vec::new(),
            deadline_ms: 0,
            told: Vec::new(),
            commits: Vec::new(),
        };
        rig.act(|tab, out| tab.handle(now(), Input::Keyspace(keyspace()), out));
        rig.connect();
        rig
    }

    fn act(&mut self, act: impl FnOnce(&mut Tab, &mut Vec<Action>)) {
        let mut actions = Vec::new();
        act(&mut self.tab, &mut actions);
        for action in actions {
            match action {
                Action::Send(bytes) => self.hear(&bytes),
                Action::Commit(records) => self.commit(records),
                told @ (Action::HangUp(_)
                | Action::Welcomed(_)
                | Action::Changed(_)
                | Action::PageChanged(_)
                | Action::CollectionChanged(_)
                | Action::Subscription(..)
                | Action::CheckToken(_)
                | Action::Delayed(_)
                | Action::Resolved { .. }
                | Action::Responded { .. }) => self.told.push(told),
            }
        }
    }

    fn commit(&mut self, records: Vec<StoredRecord>) {
        self.commits.push(records);
        self.act(|tab, out| tab.handle(now(), Input::Committed, out));
    }

    fn hear(&mut self, bytes: &[u8]) {
        let mut frames = FrameReader::new(PEER_FRAME_BYTES_MAX);
        frames.buffer().extend_from_slice(bytes);
        let frame = frames.next_frame().unwrap().unwrap();
        if frame.kind == FrameKind::Request {
            let call: ClientCall = codec::decode(&frame.body).unwrap();
            self.deadline_ms = call.deadline_ms;
            self.in_flight.push((frame.request, call.request));
        }
    }

    fn connect(&mut self) {
        self.connect_at(now().wall);
    }

    /// Connects to a node whose time is `wall`.
    fn connect_at(&mut self, wall: WallTime) {
        self.connect_in("", Actor::session(20_000, 1), wall);
    }

    fn say(&mut self, kind: FrameKind, request: RequestId, body: impl FnOnce(&mut BytesMut)) {
        let mut bytes = BytesMut::new();
        write_frame(&mut bytes, kind, request, body);
        self.act(|tab, out| tab.received(now(), &bytes, out));
    }

    /// Responds to the oldest request, and returns it.
    fn respond(&mut self, response: ClientResponse) -> ClientRequest {
        self.respond_with(Ok(response))
    }

    fn respond_with(&mut self, response: Result<ClientResponse, RequestError>) -> ClientRequest {
        let (request, body) = self.in_flight.remove(0);
        self.say(FrameKind::Response, request, |out| codec::encode_to(&response, out));
        body
    }

    fn changes(&mut self, rows: Vec<Row>, cursor: Option<&'static str>) -> ClientRequest {
        self.respond(ClientResponse::Changes(Changes {
            rows,
            cursor: cursor.map(Into::into),
            horizon: Day::NONE,
            has_more: false,
        }))
    }

    fn list(&mut self, rows: Vec<Row>) {
        assert!(
            matches!(self.changes(vec![], Some("begin")), Data(DataRequest::Watch(watch)) if watch.cursor.is_none())
        );
        let request = self.respond(ClientResponse::Page(Page {
            rows,
            complete: true,
            horizon: Day::NONE,
            ..Page::default()
        }));
        assert!(matches!(request, Data(DataRequest::Scan(_))));
    }

    /// Returns a tab that holds a collection with the key `a`.
    fn holding() -> Self {
        let mut rig = Self::new();
        rig.act(|tab, out| {
            tab.handle(now(), Input::Hold(collection(), KeyRange::all().into()), out)
        });
        rig.list(vec![row("a", 1)]);
        rig
    }

    /// Returns the last state of a subscription that was reported.
    fn state(&self) -> SubscriptionState {
        let state = |action: &Action| {
            if let Action::Subscription(_, state) = action { Some(state.clone()) } else { None }
        };
        self.told.iter().rev().find_map(state).unwrap()
    }

    /// Forbids the oldest request, and returns the number of the refusal.
    fn forbid(&mut self) -> u64 {
        self.respond_with(Err(forbidden()));
        let Some(Action::CheckToken(number)) = self.told.last() else { panic!("{:?}", self.told) };
        *number
    }

    fn view(&self, key: &'static str) -> Option<View> {
        Some(self.tab.replica().read(&place(key)).ok()?.object.view(Conflict::Siblings, now().wall))
    }
}

/// Returns the cursor of a page that ends at this key.
fn page_cursor(key: &'static str) -> Bytes {
    codec::encode(&(collection().name, Bytes::from(key))).freeze()
}

fn shown(n: u64) -> Option<View> {
    Some(View::Register { values: vec![Value::json(n.to_string())] })
}

#[test]
fn a_held_collection_is_listed_and_then_followed() {
    let mut rig = Rig::new();
    rig.act(|tab, out| tab.handle(now(), Input::Hold(collection(), KeyRange::all().into()), out));
    assert_eq!(rig.view("b"), None, "no node has said that it does not exist");
    rig.list(vec![row("a", 1)]);
    assert_eq!((rig.view("a"), rig.view("b")), (shown(1), Some(View::Absent)));
    rig.changes(vec![row("b", 2)], Some("next"));
    assert_eq!(rig.view("b"), shown(2));
    // After a new connection, the subscription continues from its cursor.
    rig.in_flight.clear();
    rig.connect();
    assert!(
        matches!(&rig.in_flight[..], [(_, Data(DataRequest::Watch(watch)))] if watch.cursor == Some("next".into()))
    );
}

#[test]
fn a_large_write_gives_the_nodes_time_for_a_narrow_link() {
    let mut rig = Rig::holding();
    let mut deadline_ms_of = |id, key, text: String| {
        let operation = Operation::Replace { value: Value::json(format!("\"{text}\"")) };
        let basis = Basis::Now;
        let write =
            LocalWrite { id: WriteId(id), place: place(key), operation, basis, level: None };
        rig.act(|tab, out| tab.write(now(), write, out));
        rig.deadline_ms
    };
    assert!((5_000..5_100).contains(&deadline_ms_of(1, "small", "x".into())));
    assert!(deadline_ms_of(2, "large", "x".repeat(1_000_000)) > 30_000);
}

#[test]
fn a_first_listing_continues_where_it_was_interrupted() {
    let mut rig = Rig::new();
    rig.act(|tab, out| tab.handle(now(), Input::Hold(collection(), KeyRange::all().into()), out));
    rig.changes(vec![], Some("begin"));
    rig.respond(ClientResponse::Page(Page {
        rows: vec![row("b", 2)],
        cursor: Some(page_cursor("b")),
        complete: true,
        horizon: Day::NONE,
        ..Page::default()
    }));
    rig.in_flight.clear();
    rig.connect();
    assert_eq!((rig.view("a"), rig.view("c")), (None, Some(View::Absent)));
    let request = rig.respond(ClientResponse::Page(Page {
        rows: vec![row("a", 1)],
        complete: true,
        horizon: Day::NONE,
        ..Page::default()
    }));
    assert!(
        matches!(request, Data(DataRequest::Scan(scan)) if scan.reverse && scan.cursor == Some(page_cursor("b")))
    );
    assert_eq!(
        (rig.view("a"), rig.view("b"), rig.view("c")),
        (shown(1), shown(2), Some(View::Absent))
    );
    // Changes during the listing come after the first cursor.
    assert!(
        matches!(rig.changes(vec![], Some("next")), Data(DataRequest::Watch(watch)) if watch.cursor == Some("begin".into()))
    );
}

#[test]
fn keys_that_a_new_listing_does_not_have_are_gone() {
    let mut rig = Rig::new();
    rig.act(|tab, out| tab.handle(now(), Input::Hold(collection(), KeyRange::all().into()), out));
    rig.list(vec![row("a", 1), row("b", 1)]);
    rig.changes(vec![], None);
    rig.list(vec![row("b", 2)]);
    assert_eq!(rig.view("a"), Some(View::Absent));
    assert!(rig.told.contains(&Action::Changed(place("a"))));
}

#[test]
fn a_query_without_a_response_fails_with_its_connection() {
    let mut rig = Rig::new();
    rig.act(|tab, out| tab.look_up(5, KeyspaceName::new("more").unwrap(), out));
    rig.act(|tab, out| tab.closed(now(), out));
    rig.act(|tab, out| tab.fetch(6, place("a"), None, out));
    for query in [5, 6] {
        assert!(
            rig.told
                .contains(&Action::Responded { query, response: Err(QueryError::ConnectionLost) })
        );
    }
}

#[test]
fn a_write_replaces_the_values_that_its_writer_fetched_from_a_collection_that_is_not_held() {
    // `false`: the write comes from another tab, which has not read the key.
    for has_read in [true, false] {
        let mut rig = Rig::new();
        rig.act(|tab, out| tab.fetch(5, place("a"), None, out));
        let context = EncodedContext(Bytes::from_static(b"sealed"));
        rig.respond(ClientResponse::Got(Got {
            object: object(3).encode(),
            context,
            replies: 2,
            weak: false,
            horizon: Day::NONE,
        }));
        let read = rig.told.iter().find_map(|action| {
            let Action::Responded { response: Ok(QueryResult::Object(_, reading)), .. } = action
            else {
                return None;
            };
            Some(reading.context.clone())
        });
        let basis = if has_read { Basis::Reading(read.unwrap()) } else { Basis::Now };
        let operation = Operation::Replace { value: Value::json("4") };
        let write = LocalWrite { id: WriteId(1), place: place("a"), operation, basis, level: None };
        rig.act(|tab, out| tab.write(now(), write, out));
        let Some((_, Data(DataRequest::Write(sent)))) = rig.in_flight.first() else {
            panic!("{:?}", rig.in_flight)
        };
        let removed: Context = Object::decode(&sent.delta).unwrap().context().clone();
        assert_eq!(removed.covers(Dot { actor: Actor(7), n: 3 }), has_read);
    }
}

/// Returns a tab that holds a collection with one row and has sent one write, after the node has
/// responded to both that the keyspace is gone.
fn dropped() -> Rig {
    let mut rig = Rig::holding();
    let operation = Operation::CounterAdd { by: 4 };
    let write =
        LocalWrite { id: WriteId(1), place: place("b"), operation, basis: Basis::Now, level: None };
    rig.act(|tab, out| tab.write(now(), write, out));
    let gone = || Err(RequestError::KeyspaceGone { id: KeyspaceId(1) });
    assert!(matches!(rig.respond_with(gone()), Data(DataRequest::Watch(_))));
    assert!(matches!(rig.respond_with(gone()), Data(DataRequest::Write(_))));
    assert_eq!(rig.view("a"), shown(1), "this node may not have heard of it yet");
    rig
}

fn gave_up(rig: &Rig) -> bool {
    let failure = Failure::Refused(RequestError::KeyspaceGone { id: KeyspaceId(1) });
    matches!(&rig.tab.replica().given_up()[..], [one] if one.failure == failure && one.operation == Operation::CounterAdd { by: 4 })
}

#[test]
fn a_dropped_keyspace_is_replaced_by_its_successor_and_its_open_writes_are_given_up() {
    let mut rig = dropped();
    let successor = KeyspaceInfo { id: KeyspaceId(2), ..keyspace() };
    let request = rig.respond(ClientResponse::Keyspace(successor.clone()));
    assert_eq!(
        request,
        ClientRequest::Keyspace(KeyspaceRequest::Show { name: successor.name.clone() })
    );
    assert!(gave_up(&rig));
    assert!(rig.tab.replica().keyspaces().eq([&successor]));
    let held = Collection { keyspace: KeyspaceId(2), ..collection() };
    assert!(rig.tab.replica().collections().eq([&held]));
    assert!(rig.told.contains(&Action::CollectionChanged(held)));
    assert!(
        matches!(&rig.in_flight[..], [(_, Data(DataRequest::Watch(watch)))] if watch.place.keyspace == KeyspaceId(2))
    );
}

#[test]
fn a_write_in_flight_to_a_dropped_keyspace_is_given_up_only_after_its_response() {
    let mut rig = Rig::new();
    rig.act(|tab, out| tab.handle(now(), Input::Hold(collection(), KeyRange::all().into()), out));
    let operation = Operation::CounterAdd { by: 4 };
    let write =
        LocalWrite { id: WriteId(1), place: place("b"), operation, basis: Basis::Now, level: None };
    rig.act(|tab, out| tab.write(now(), write, out));
    let successor = KeyspaceInfo { id: KeyspaceId(2), ..keyspace() };
    rig.act(|tab, out| tab.handle(now(), Input::Keyspace(successor), out));
    assert!(!gave_up(&rig));
    rig.in_flight.retain(|(_, request)| matches!(request, Data(DataRequest::Write(_))));
    rig.respond_with(Err(RequestError::KeyspaceGone { id: KeyspaceId(1) }));
    assert!(gave_up(&rig));
}

#[test]
fn a_keyspace_without_a_successor_is_empty_and_waits_for_one() {
    let mut rig = dropped();
    let name = keyspace().name;
    rig.respond_with(Err(RequestError::UnknownKeyspace { name }));
    assert!(gave_up(&rig));
    assert_eq!(rig.view("a"), None);
    assert_eq!(rig.state(), failed(RequestError::KeyspaceGone { id: KeyspaceId(1) }));
    assert!(rig.in_flight.is_empty());
    let later = Now { instant: rig.tab.next_deadline().unwrap(), ..now() };
    rig.act(|tab, out| tab.handle(later, Input::Tick, out));
    assert!(
        matches!(&rig.in_flight[..], [(_, Data(DataRequest::Watch(watch)))] if watch.cursor.is_none())
    );
}

#[test]
fn a_node_that_has_not_heard_of_a_keyspace_yet_changes_nothing() {
    let mut rig = dropped();
    rig.respond(ClientResponse::Keyspace(keyspace()));
    assert_eq!(rig.view("a"), shown(1));
    let later = Now { instant: Instant(10_000_000), ..now() };
    rig.act(|tab, out| tab.handle(later, Input::Tick, out));
    let requested: Vec<_> = rig.in_flight.iter().map(|(_, request)| request).collect();
    assert!(
        matches!(requested[..], [Data(DataRequest::Write(_)), Data(DataRequest::Watch(watch))] if watch.cursor.is_some())
    );
}

/// Writes a register while the browser's clock shows `wall`.
fn write_at(rig: &mut Rig, wall: WallTime) {
    let operation = Operation::Replace { value: Value::json("4") };
    let write =
        LocalWrite { id: WriteId(1), place: place("a"), operation, basis: Basis::Now, level: None };
    rig.act(|tab, out| tab.write(Now { wall, ..now() }, write, out));
}

/// Returns the date of the first write that was sent.
fn date_sent(rig: &Rig) -> WallTime {
    let Some((_, Data(DataRequest::Write(sent)))) = rig.in_flight.first() else {
        panic!("{:?}", rig.in_flight)
    };
    Object::decode(&sent.delta).unwrap().hlc_max().wall()
}

#[test]
fn a_write_has_the_date_of_the_node_if_the_clock_of_the_browser_is_wrong() {
    for node_time in [now().wall.0 - 300_000, now().wall.0 + 300_000].map(WallTime) {
        let mut rig = Rig::new();
        rig.connect_at(node_time);
        rig.act(|tab, out| tab.closed(now(), out));
        write_at(&mut rig, now().wall);
        rig.connect_at(node_time);
        assert_eq!(date_sent(&rig), node_time);
    }
}

#[test]
fn a_write_after_the_clock_of_the_browser_was_set_ahead_waits_for_the_time_of_a_node() {
    let mut rig = Rig::new();
    write_at(&mut rig, WallTime(now().wall.0 + 300_000));
    assert!(rig.in_flight.is_empty() && rig.told.contains(&Action::HangUp(None)));
    rig.connect();
    assert_eq!(date_sent(&rig), now().wall);
}

#[test]
fn a_value_whose_removal_the_cluster_has_purged_leaves_the_copy() {
    let mut rig = Rig::holding();

    // The key was deleted, purged, and written again by an actor that never saw the first value.
    let mint = Mint {
        dot: Dot { actor: Actor::session(20_000, 9), n: 1 },
        prev: 0,
        hlc: Hlc(2),
        total: None,
    };
    let again = bind(&Operation::AddSibling { value: Value::json("2") }, &mint, &Object::default())
        .unwrap();
    let rows = vec![Row { object: again.encode(), ..row("a", 2) }];
    rig.respond(ClientResponse::Changes(Changes {
        rows,
        cursor: Some("next".into()),
        horizon: Day(19_990),
        has_more: false,
    }));
    assert_eq!(rig.view("a"), shown(2));
}

fn forbidden() -> RequestError {
    RequestError::Forbidden { grant: "write:app".into() }
}

fn failed(error: RequestError) -> SubscriptionState {
    SubscriptionState::Failed(QueryError::Refused(error))
}

#[test]
fn a_subscription_reports_its_failure_and_is_live_again_after_its_backlog() {
    let mut rig = Rig::holding();
    assert_eq!(rig.state(), SubscriptionState::Live);
    let error = RequestError::Unavailable { replied: 1, needed: 2, region: None };
    rig.respond_with(Err(error.clone()));
    assert_eq!(rig.state(), failed(error));

    rig.told.clear();
    rig.connect();
    let filtered =
        Changes { rows: vec![], cursor: Some("full".into()), horizon: Day::NONE, has_more: true };
    rig.respond(ClientResponse::Changes(filtered));
    assert_eq!(rig.state(), SubscriptionState::Behind);
    rig.changes(vec![row("c", 1)], Some("rest"));
    assert_eq!(rig.state(), SubscriptionState::Live);
    assert!(
        !rig.told.contains(&Action::CollectionChanged(collection())),
        "the page would read all rows again"
    );
    rig.changes(vec![], None);
    assert_eq!(rig.state(), SubscriptionState::Behind);
}

#[test]
fn no_commit_stores_a_cursor_before_its_rows() {
    let mut rig = Rig::holding();
    rig.changes(vec![row("b", 2), row("c", 3)], Some("next"));
    for count in 1..=rig.commits.len() {
        let tab = Tab::load(rig.commits[..count].concat(), 1).unwrap();
        let mut next = Rig { tab, ..Rig::new() };
        next.connect();
        let is_past = matches!(&next.in_flight[..], [(_, Data(DataRequest::Watch(watch)))] if watch.cursor == Some("next".into()));
        assert_eq!(is_past, next.view("c") == shown(3));
    }
}

#[test]
fn a_forbidden_collection_loses_its_rows_and_is_listed_again_on_request() {
    let mut rig = Rig::holding();
    let number = rig.forbid();
    assert_eq!(rig.view("a"), shown(1), "a newer token may allow it");
    rig.act(|tab, out| tab.confirm_refusal(now(), number, out));
    assert_eq!(
        (rig.view("a"), rig.state(), rig.tab.next_deadline()),
        (None, failed(forbidden()), None)
    );

    rig.act(|tab, out| tab.handle(now(), Input::Hold(collection(), KeyRange::all().into()), out));
    rig.list(vec![row("a", 1)]);
    assert_eq!((rig.view("a"), rig.state()), (shown(1), SubscriptionState::Live));
}
