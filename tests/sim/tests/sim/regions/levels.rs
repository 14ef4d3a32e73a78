//! Sessions, contexts, expiry, quotas and watches in a split. Nodes 0 and 1 are in eu, and node 2
//! is in us.

use std::time::Duration;

use shoal_protocol::client::{ClientResponse, DataRequest, Get, Operate};
use shoal_protocol::document::{merge_patch, whole_write};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::{Conflict, Operation, Value, View};
use shoal_protocol::quota::QuotaRequest;
use shoal_protocol::region::Level;
use shoal_protocol::time::WallTime;
use shoal_sim::cluster::faults::Act;
use shoal_sim::cluster::stage::{Stage, USUAL};
use shoal_sim::cluster::world::client_clock;

fn shop() -> (Stage, KeyspaceId) {
    let mut stage = Stage::in_regions(&[("eu", 2), ("us", 1)]);
    let shop = stage.create_as("shop", USUAL);
    stage.pause(5);
    (stage, shop)
}

#[test]
fn each_side_of_a_split_uses_the_room_of_a_quota_once_and_no_write_is_lost() {
    let (mut stage, shop) = shop();
    stage.quotas(0, QuotaRequest::Set { scope: "shop".parse().unwrap(), bytes: Some(2_500) });
    stage.pause(15);
    stage.cut_off("us");
    stage.pause(30);

    let mut written = Vec::new();
    for (node, keys) in [(0, 0..5), (2, 5..10)] {
        for key in keys {
            match stage.operate(
                node,
                shop,
                key,
                Operation::Put { value: Value::json("1".repeat(1_000)) },
            ) {
                Ok(()) => written.push(key),
                Err(error) => {
                    assert!(matches!(error, RequestError::QuotaExceeded { .. }), "{error}")
                }
            }
            stage.pause(15);
        }
    }
    assert_eq!([1, 4, 6, 9].map(|key| written.contains(&key)), [true, false, true, false]);

    stage.reconnect("us");
    stage.rest();
    for key in written {
        assert_eq!(
            [0, 2].map(|node| stage.finds(node, shop, key, Level::Local)),
            [Ok(true), Ok(true)]
        );
    }
}

#[test]
fn a_watch_shows_the_writes_of_another_region_and_goes_on_without_it() {
    let (mut stage, shop) = shop();
    let cursor = stage.watch(shop, 1, None).cursor;
    stage.write_at(2, shop, 1, Level::Each).unwrap();
    stage.cut_off("us");
    stage.pause(30);
    assert_eq!(stage.watch(shop, 1, cursor).rows.len(), 1);
}

#[test]
fn a_numbered_addition_that_is_repeated_across_a_split_counts_once() {
    let (mut stage, shop) = shop();
    stage.cut_off("us");
    stage.pause(30);
    for node in [0, 2] {
        let place = Stage::place(shop, 1);
        let operation = Operation::CounterAdd { by: 5 };
        let operate = Box::new(Operate {
            place,
            operation,
            context: None,
            w: None,
            quorum: None,
            level: None,
            is_lifetime_new: false,
        });
        let attempt =
            stage.begin(node, DataRequest::Numbered { operate, number: 1, is_exact: false });
        stage.finish(attempt);
    }

    stage.reconnect("us");
    stage.rest();
    for node in [0, 2] {
        assert_eq!(
            stage.read_through(node, shop, 1).unwrap().view(Conflict::Siblings, WallTime(0)),
            View::Counter(5)
        );
    }
}

#[test]
fn a_value_expires_on_both_sides_of_a_split_and_does_not_return() {
    let (mut stage, shop) = shop();
    let absences = |stage: &mut Stage| {
        let wall = client_clock(stage.now(), 0).wall;
        [0, 2].map(|node| {
            stage.read_through(node, shop, 0).unwrap().is_absent(Conflict::Siblings, wall)
        })
    };
    stage.write(shop, 0..1, Some(Duration::from_secs(20)));
    stage.pause(1);
    stage.cut_off("us");
    assert_eq!(absences(&mut stage), [false; 2]);
    stage.pause(60);
    assert_eq!(absences(&mut stage), [true; 2]);
    stage.reconnect("us");
    stage.rest();
    assert_eq!(absences(&mut stage), [true; 2]);
}

#[test]
fn a_context_from_beyond_a_split_is_stale_and_not_lost() {
    let (mut stage, shop) = shop();
    stage.cut_off("us");
    stage.pause(30);
    let place = Stage::place(shop, 0);
    let operation = Operation::Enable;
    let operate = Operate {
        place: place.clone(),
        operation,
        context: None,
        w: None,
        quorum: None,
        level: None,
        is_lifetime_new: false,
    };
    let Ok(ClientResponse::Written(written)) = stage.send(2, DataRequest::Operate(operate)) else {
        panic!("no ack")
    };
    let get = DataRequest::Get(Get { place, r: None, min_ctx: Some(written.context), level: None });
    assert_eq!(stage.send(0, get.clone()).unwrap_err().code(), "stale");

    stage.reconnect("us");
    stage.rest();
    stage.send(0, get).unwrap();
}

#[test]
fn a_repeated_write_hides_no_field_in_a_region_that_has_missed_its_replacement() {
    let changes = [merge_patch(r#"{"price":25}"#), whole_write(r#"{"price":25}"#)];
    let eu = 0;
    let us = 1;
    let ap = 2;
    let mut stage = Stage::in_regions(&[("eu", 1), ("us", 1), ("ap", 1)]);
    let shop = stage.create_as("shop", USUAL);
    stage.pause(5);
    let operate = |key, operation, level| {
        let place = Stage::place(shop, key);
        Operate {
            place,
            operation,
            context: None,
            w: None,
            quorum: None,
            level: Some(level),
            is_lifetime_new: false,
        }
    };
    for key in 0..2 {
        let created = operate(key, whole_write(r#"{"price":30}"#).unwrap(), Level::Each);
        stage.send(eu, DataRequest::Operate(created)).unwrap();
    }
    stage.act(Act::Stop(stage.links("eu", "us")));

    for (key, change) in (0..).zip(changes) {
        stage.send(us, DataRequest::Operate(operate(key, change.unwrap(), Level::Local))).unwrap();
        stage.pause(1);
        let sold = Box::new(operate(key, merge_patch(r#"{"sold":true}"#).unwrap(), Level::Local));
        for attempt in ["the write", "its repetition"] {
            let attempt_id = stage.begin(
                ap,
                DataRequest::Numbered { operate: sold.clone(), number: 1, is_exact: false },
            );
            stage.finish(attempt_id);
            stage.pause(1);
            let view =
                stage.read_through(eu, shop, key).unwrap().view(Conflict::Siblings, WallTime(0));
            let has_price = matches!(&view, View::Map(fields) if fields.contains_key("price"));
            assert!(has_price, "after {attempt}, key {key} is {view:?}");
        }
    }
}
