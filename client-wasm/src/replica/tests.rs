//! Tests of single rules of the replica. The simulator checks them together, against real nodes
//! (docs/design/testing.md#browsers).

mod browser;
mod copies;
mod crowded;
mod documents;
mod offline;
mod proofs;
mod reads;
mod server;
mod store;

use shoal_protocol::client::{KeyspaceKind, KeyspaceLayout, KeyspaceSpec};
use shoal_protocol::id::ReplicationClass;
use shoal_protocol::object::{Conflict, Element, Object, Patch, Value, View, merge};
use shoal_protocol::time::{Day, WallTime};

use super::journal::Record;
use super::*;
use browser::Browser;
use server::Server;

const DAY_MS: u64 = 86_400_000;

fn start() -> Now {
    Now { instant: Instant(0), wall: WallTime(1_000 * DAY_MS) }
}

pub(crate) fn keyspace() -> KeyspaceInfo {
    let spec = KeyspaceSpec {
        class: ReplicationClass::new(2, 0, 0),
        ..KeyspaceSpec::new(KeyspaceLayout::Collection, KeyspaceKind::merging(Conflict::Siblings))
    };
    KeyspaceInfo {
        id: KeyspaceId(1),
        name: shoal_protocol::address::KeyspaceName::new("app").unwrap(),
        spec,
        area: None,
        is_renamed: false,
    }
}

fn collection(name: &'static str) -> Collection {
    Collection { keyspace: KeyspaceId(1), name: Bytes::from_static(name.as_bytes()) }
}

fn place(collection: &'static str, key: &'static str) -> Place {
    let collection = Bytes::from_static(collection.as_bytes());
    let key = Bytes::from_static(key.as_bytes());
    Place { keyspace: KeyspaceId(1), collection, key }
}

fn note() -> Place {
    place("notes", "a")
}

/// Returns a server, and a browser that holds `notes`.
fn pair() -> (Server, Browser) {
    (Server::new(), Browser::holding(start(), &keyspace(), &collection("notes")))
}

fn add(by: i64) -> Operation {
    Operation::CounterAdd { by }
}

fn element(n: i64) -> Operation {
    Operation::SetAdd { element: Element::Int(n) }
}

fn field(name: &str, operation: Operation) -> Operation {
    Operation::MapUpdate { field: name.into(), operation: Box::new(operation) }
}

fn patch<const N: usize>(parts: [(&str, Operation); N]) -> Operation {
    Operation::Patch(
        Patch::new(parts.map(|(name, part)| (vec![name.to_owned()], part)).into()).unwrap(),
    )
}

fn replace(text: &'static str) -> Operation {
    Operation::Replace { value: Value::json(text) }
}

fn register(texts: &[&'static str]) -> View {
    View::Register { values: texts.iter().copied().map(Value::json).collect() }
}

fn set(elements: &[i64]) -> View {
    View::Set(elements.iter().copied().map(Element::Int).collect())
}

#[test]
fn a_key_is_called_absent_only_after_a_node_has_said_so() {
    let (mut server, mut browser) = pair();
    assert_eq!(browser.view(&note()), Err(NotAvailableOffline));
    browser.write(&note(), add(1));
    assert_eq!(
        browser.view(&note()),
        Err(NotAvailableOffline),
        "an own write says nothing of the rest"
    );
    browser.settle(&mut server);
    assert_eq!(browser.view(&note()), Ok(View::Counter(1)));
    assert_eq!(browser.view(&place("notes", "b")), Ok(View::Absent));
    assert_eq!(browser.view(&place("other", "b")), Err(NotAvailableOffline), "it is not held");
}

#[test]
fn a_hundred_clicks_without_a_connection_are_one_request() {
    let (mut server, mut browser) = pair();
    browser.settle(&mut server);
    browser.disconnect();
    for _ in 0..100 {
        browser.write(&note(), add(1));
    }
    assert_eq!(browser.view(&note()), Ok(View::Counter(100)));
    browser.settle_store();
    browser.connect(&mut server);
    browser.settle_store();
    assert_eq!(browser.flying.len(), 1);
    browser.settle(&mut server);
    assert_eq!(
        server.object(&note()).view(Conflict::Siblings, browser.now.wall),
        View::Counter(100)
    );
    assert!(
        browser.outcomes.values().all(|outcomes| *outcomes == [Outcome::Durable, Outcome::Acked])
    );
}

#[test]
fn writes_to_two_fields_of_a_map_are_sent_together() {
    let (mut server, mut browser) = pair();
    browser.settle(&mut server);
    for name in ["title", "place"] {
        browser.write(&note(), field(name, replace("true")));
    }
    browser.settle_store();
    assert_eq!(browser.flying.len(), 2);
}

#[test]
fn the_work_for_a_waiting_write_does_not_depend_on_the_number_of_others() {
    let looks = |maps_count: usize| {
        let (mut server, mut browser) = pair();
        browser.settle(&mut server);
        for n in 0..maps_count {
            let place = Place { key: Bytes::from(format!("{n}")), ..note() };
            browser.write(&place, field("votes", add(1)));
            browser.write(&place, field("views", add(1)));
        }
        browser.settle(&mut server);
        assert_eq!(browser.replica.pending_count(), 0);
        browser.replica.outbox.looks_count.get() / maps_count
    };
    assert_eq!(looks(200), looks(20));
}

#[test]
fn nothing_is_sent_before_it_is_durable() {
    let (mut server, mut browser) = pair();
    browser.settle(&mut server);
    browser.write(&note(), add(1));
    assert!(browser.flying.is_empty());
    assert_eq!(browser.view(&note()), Ok(View::Counter(1)), "it shows at once");
    browser.store();
    assert_eq!(browser.flying.len(), 1);
}

#[test]
fn a_write_to_a_collection_that_is_not_held_replaces_nothing() {
    let (mut server, mut browser) = pair();
    let mut other = Browser::holding(start(), &keyspace(), &collection("other"));
    let there = place("other", "a");
    other.write(&there, replace("1"));
    other.settle(&mut server);
    browser.write(&there, replace("2"));
    browser.settle(&mut server);
    other.settle(&mut server);
    assert_eq!(other.view(&there), Ok(register(&["2", "1"])));
}

#[test]
fn an_offline_removal_covers_an_offline_addition_and_nothing_newer() {
    let (mut server, mut browser) = pair();
    let mut other = Browser::holding(start(), &keyspace(), &collection("notes"));
    other.write(&note(), element(1));
    other.settle(&mut server);
    browser.settle(&mut server);
    browser.disconnect();
    browser.write(&note(), element(2));
    browser.write(&note(), Operation::SetClear);
    browser.write(&note(), element(3));
    assert_eq!(browser.view(&note()), Ok(set(&[3])));
    other.write(&note(), element(4));
    other.settle(&mut server);
    browser.settle(&mut server);
    assert_eq!(browser.view(&note()), Ok(set(&[3, 4])));
}

#[test]
fn a_removal_reaches_the_older_entry_of_a_node_that_missed_its_replacement() {
    let (mut server, mut browser) = pair();
    let mut other = Browser::holding(start(), &keyspace(), &collection("notes"));
    other.write(&note(), element(1));
    other.settle(&mut server);
    let (older, _) = server.told(&note());
    other.write(&note(), element(1));
    other.settle(&mut server);
    browser.settle(&mut server);
    browser.write(&note(), Operation::SetRemove { element: Element::Int(1) });
    browser.settle_store();
    let Some((_, DataRequest::Write(removal))) = browser.flying.front() else {
        panic!("nothing was sent")
    };
    let removed = merge(&older, &Object::decode(&removal.delta).unwrap());
    assert_eq!(removed.view(Conflict::Siblings, browser.now.wall), View::Absent);
}

#[test]
fn a_reading_replaces_what_it_read_and_what_this_replica_wrote() {
    let (mut server, mut browser) = pair();
    browser.write(&note(), replace("1"));
    browser.settle(&mut server);
    let reading = browser.replica.read(&note()).unwrap();
    browser.write(&note(), replace("2"));
    let mut other = Browser::holding(start(), &keyspace(), &collection("notes"));
    other.write(&note(), Operation::AddSibling { value: Value::json("3") });
    other.settle(&mut server);
    browser.settle(&mut server);
    browser.write_on(&note(), replace("4"), Basis::Reading(reading.context));
    browser.settle(&mut server);
    let View::Register { mut values } = browser.view(&note()).unwrap() else {
        panic!("no register")
    };
    values.sort();
    assert_eq!(values, [Value::json("3"), Value::json("4")]);
}

#[test]
fn a_reset_at_a_crowded_key_takes_the_additions_that_it_has_seen() {
    let (mut server, mut browser) = pair();
    let (_, mut other) = pair();
    server.limits.crowd_sessions_max = 1;
    other.write(&note(), add(5));
    other.settle(&mut server);
    browser.settle(&mut server);
    browser.write(&note(), Operation::CounterReset);
    browser.settle(&mut server);
    assert!(server.object(&note()).is_vacant());
}

#[test]
fn a_reset_does_not_take_an_addition_that_its_tab_had_not_shown() {
    let (mut server, mut browser) = pair();
    let (_, mut other) = pair();
    let mut add_and_read = |by| {
        other.write(&note(), add(by));
        other.settle(&mut server);
        browser.settle(&mut server);
        Basis::Reading(browser.replica.read(&note()).unwrap().context)
    };
    let old = add_and_read(5);
    let new = add_and_read(3);
    let refused = browser.write_on(&note(), Operation::CounterReset, old);
    assert_eq!(
        browser.outcomes[&refused],
        [Outcome::NotTaken(WriteError::Unmet(RequestError::CounterChanged))]
    );
    browser.write_on(&note(), Operation::CounterReset, new);
    assert_eq!(browser.view(&note()), Ok(View::Absent));
}

#[test]
fn a_refused_write_leaves_the_view_and_stays_in_the_outbox_with_its_value() {
    let (mut server, mut browser) = pair();
    let mut other = Browser::holding(start(), &keyspace(), &collection("notes"));
    browser.settle(&mut server);
    browser.disconnect();

    let write = browser.write(&note(), element(1));
    other.write(&note(), add(1));
    other.settle(&mut server);
    browser.settle(&mut server);

    assert_eq!(browser.view(&note()), Ok(View::Counter(1)));
    let given_up = browser.replica.given_up();
    assert_eq!(given_up.len(), 1);
    assert_eq!(given_up[0].operation, element(1));
    assert!(matches!(given_up[0].failure, Failure::Refused(_)));
    assert_eq!(
        browser.outcomes[&write].last(),
        Some(&Outcome::GivenUp(given_up[0].failure.clone()))
    );

    browser.restart(true, 0);
    assert_eq!(browser.replica.given_up(), given_up);

    browser.give(Input::Discard(given_up[0].entry));
    browser.settle_store();
    browser.restart(true, 0);
    assert_eq!(browser.replica.given_up(), []);
}

#[test]
fn an_acknowledged_write_stays_in_view_without_the_subscription() {
    let (mut server, mut browser) = pair();
    browser.settle(&mut server);
    let write = browser.write(&note(), element(1));
    browser.store();
    let reading = browser.replica.read(&note()).unwrap();
    assert_eq!((reading.is_pending, reading.last_writes), (true, vec![write]));
    assert!(browser.deliver(&mut server));
    assert_eq!(browser.view(&note()), Ok(set(&[1])));
    let reading = browser.replica.read(&note()).unwrap();
    assert_eq!((reading.is_pending, reading.last_writes), (false, vec![]));
    browser.settle_store();
    browser.restart(true, 0);
    assert_eq!(browser.view(&note()), Ok(set(&[1])));
}

#[test]
fn a_lost_response_is_requested_again_and_counts_once() {
    let (mut server, mut browser) = pair();
    browser.settle(&mut server);
    browser.write(&note(), add(5));
    browser.store();
    let (_, write) = browser.flying[0].clone();
    server.write(browser.now.wall, browser.connection.unwrap(), &write).unwrap();
    browser.restart(true, 0);
    browser.write(&note(), add(1));
    browser.settle(&mut server);
    assert_eq!(browser.view(&note()), Ok(View::Counter(6)));
    assert_eq!(browser.replica.pending_count(), 0);
}

#[test]
fn an_expired_session_delivers_its_bound_writes_before_it_is_replaced() {
    let (mut server, mut browser) = pair();
    browser.settle(&mut server);
    browser.write(&note(), add(1));
    browser.settle_store();
    let old = browser.connection.unwrap();
    browser.disconnect();
    browser.write(&note(), add(1));
    browser.now.wall.0 += 40 * DAY_MS;
    browser.connect(&mut server);
    assert_eq!(browser.connection, Some(old));
    browser.settle(&mut server);
    assert_ne!(browser.connection, Some(old));
    assert_eq!(browser.view(&note()), Ok(View::Counter(2)));
    assert_eq!(browser.replica.given_up(), []);
}

#[test]
fn a_write_that_is_refused_for_gaps_waits_until_other_writes_need_a_new_session() {
    let (mut server, mut browser) = pair();
    browser.settle(&mut server);
    browser.write(&note(), add(1));
    let refuse = |browser: &mut Browser| {
        browser.settle_store();
        let (request, _) = browser.flying.pop_front().unwrap();
        let response = Err(RequestError::Limit { limit: "ranges".into(), actual: 65, max: 64 });
        browser.give(Input::Response { request, response });
        browser.replica.given_up().len()
    };
    assert_eq!(refuse(&mut browser), 0);

    browser.disconnect();
    browser.now.wall.0 += 40 * DAY_MS;
    browser.now.instant = browser.now.instant + std::time::Duration::from_secs(60);
    let private = place("notes", "private");
    browser.write(&private, add(2));
    browser.connect(&mut server);
    assert_eq!(refuse(&mut browser), 1);
    browser.settle(&mut server);
    assert_eq!(
        server.object(&private).view(Conflict::Siblings, browser.now.wall),
        View::Counter(2)
    );
}

#[test]
fn writes_sent_under_a_refused_session_are_uncertain_and_later_ones_are_sent() {
    let (mut server, mut browser) = pair();
    browser.settle(&mut server);
    browser.write(&note(), element(1));
    browser.settle_store();
    browser.disconnect();
    browser.write(&note(), element(2));
    browser.now.wall.0 += 100 * DAY_MS;
    browser.settle(&mut server);
    assert_eq!(browser.view(&note()), Ok(set(&[2])));
    let given_up = browser.replica.given_up();
    assert_eq!((given_up.len(), &given_up[0].operation), (1, &element(1)));
    assert_eq!(given_up[0].failure, Failure::Uncertain);
}

#[test]
fn the_time_of_writing_decides_between_values_and_not_the_time_of_sending() {
    let (mut server, mut browser) = pair();
    let mut other = Browser::holding(start(), &keyspace(), &collection("notes"));
    other.now.wall.0 += 1_000;
    browser.write(&note(), Operation::Put { value: Value::json("early") });
    other.write(&note(), Operation::Put { value: Value::json("late") });
    other.settle(&mut server);
    browser.now.wall.0 += 2_000;
    browser.settle(&mut server);
    let shown = browser.replica.read(&note()).unwrap().object.view(Conflict::Lww, browser.now.wall);
    assert_eq!(shown, register(&["late"]));
}

#[test]
fn a_value_that_is_dated_ahead_changes_the_dates_of_later_writes_to_its_own_key_only() {
    let (mut server, mut browser) = pair();
    let mut other = Browser::holding(start(), &keyspace(), &collection("notes"));
    other.now.wall.0 += 59_000;
    other.write(&note(), replace("ahead"));
    other.settle(&mut server);
    browser.settle(&mut server);
    let keys = [note(), place("notes", "b")];
    for key in &keys {
        browser.write(key, replace("later"));
    }
    browser.settle(&mut server);
    let ahead_ms = keys.map(|key| server.object(&key).hlc_max().wall().0 - start().wall.0);
    assert_eq!(ahead_ms, [59_000, 0]);
}

#[test]
fn a_full_outbox_takes_no_more_and_changes_nothing() {
    let mut browser = Browser::holding(start(), &keyspace(), &collection("notes"));
    let large =
        |n: usize| Operation::SetAdd { element: Element::Text(format!("{n:0>2}").repeat(500_000)) };
    let keys: Vec<Place> =
        (0..40).map(|n| Place { key: Bytes::from(format!("{n}")), ..note() }).collect();
    let taken = keys.iter().enumerate().filter(|(n, place)| {
        let write = browser.write(place, large(*n));
        browser.settle_store();
        browser.outcomes[&write] == [Outcome::Durable]
    });
    assert_eq!(taken.count(), 33, "of a million bytes each");
    assert_eq!(browser.replica.pending_count(), 33);
    let write = browser.write(&note(), large(1));
    let full = WriteError::OutboxFull { limit: "bytes", max: OUTBOX_BYTES_MAX };
    assert_eq!(browser.outcomes[&write], [Outcome::NotTaken(full)]);

    // A retry needs no space.
    let entry = browser.replica.outbox.last();
    browser.replica.give_up(entry, Failure::Uncertain, &mut Vec::new());
    browser.give(Input::Retry(entry, WriteId(100)));
    browser.settle_store();
    assert_eq!(browser.outcomes[&WriteId(100)], [Outcome::Durable]);
    assert_eq!((browser.replica.pending_count(), browser.replica.given_up_count()), (33, 0));
}

#[test]
fn an_invalid_write_is_refused_before_anything_changes() {
    let (mut server, mut browser) = pair();
    browser.write(&note(), add(1));
    browser.settle(&mut server);
    let wrong = browser.write(&note(), element(1));
    assert!(matches!(browser.outcomes[&wrong][..], [Outcome::NotTaken(WriteError::Refused(_))]));
    let unknown = browser.write(&Place { keyspace: KeyspaceId(9), ..note() }, add(1));
    assert!(matches!(
        browser.outcomes[&unknown][..],
        [Outcome::NotTaken(WriteError::UnknownKeyspace { .. })]
    ));
    assert_eq!(browser.commit, None);
}

#[test]
fn a_hundred_clicks_are_two_requests() {
    let (mut server, mut browser) = pair();
    browser.settle(&mut server);
    browser.disconnect();
    for _ in 0..100 {
        browser.write(&note(), add(1));
    }
    assert_eq!(
        (browser.replica.pending_count(), browser.view(&note())),
        (2, Ok(View::Counter(100)))
    );
}
