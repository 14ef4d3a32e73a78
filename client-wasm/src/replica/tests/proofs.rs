//! A few proofs are enough for all that a write has seen.

use shoal_protocol::causality::{Context, Dot, EncodedContext};
use shoal_protocol::client::CONTEXTS_COUNT_MAX;
use shoal_protocol::id::Actor;

use super::*;
use crate::replica::seen::Proofs;

#[test]
fn a_delete_behind_many_writes_removes_what_it_has_seen() {
    let (mut server, mut browser) = pair();
    let insert = |n| {
        shoal_client::nested::wrap(&["s".into()], Operation::SetAdd { element: Element::Int(n) })
    };
    let mut other = Browser::holding(start(), &keyspace(), &collection("notes"));
    other.write(&note(), insert(0));
    other.settle(&mut server);
    browser.settle(&mut server);
    // The delete is bound only when the addition is acknowledged.
    let addition = shoal_client::nested::wrap(&["c".into()], add(1));
    for operation in (1..=20).map(insert).chain([addition, Operation::Delete]) {
        browser.write(&note(), operation);
        browser.settle_store();
    }
    browser.settle(&mut server);
    assert_eq!(browser.view(&note()).unwrap(), View::Absent);
}

#[test]
fn a_removal_behind_many_writes_to_a_crowded_key_takes_them_all_and_nothing_unseen() {
    let (mut server, mut browser) = pair();
    let (_, mut other) = pair();
    server.limits.crowd_sessions_max = 1;
    other.write(&note(), element(0));
    other.settle(&mut server);
    browser.settle(&mut server);
    for operation in (1..=70).map(element).chain([Operation::SetClear]) {
        browser.write(&note(), operation);
        browser.settle_store();
    }
    // The server mints this one, too, so the acknowledgements prove it.
    let (_, mut third) = pair();
    third.write(&note(), element(-1));
    third.settle(&mut server);
    browser.settle(&mut server);
    assert_eq!(browser.view(&note()), Ok(set(&[-1])));
}

#[test]
fn a_new_session_removes_the_writes_that_the_subscription_has_not_brought() {
    let (mut server, mut browser) = pair();
    browser.settle(&mut server);
    for n in 0..70 {
        browser.write(&note(), element(n));
        browser.settle_store();
        assert!(browser.deliver(&mut server));
    }
    browser.disconnect();
    browser.now.wall.0 += 40 * DAY_MS;
    browser.write(&note(), Operation::Delete);
    browser.settle(&mut server);
    assert_eq!(browser.view(&note()), Ok(View::Absent));
}

#[test]
fn the_proofs_of_ended_rows_make_room_for_the_latest_one() {
    let mut proofs = Proofs::default();
    for number in 0..70 {
        let dot = Dot { actor: Actor::session(20_000, number), n: 1 };
        proofs.add(&Context::from_iter([dot]), &EncodedContext(Bytes::new()));
        assert!(proofs.proven().covers(dot));
    }
    assert_eq!(proofs.sealed().len(), CONTEXTS_COUNT_MAX);
}
