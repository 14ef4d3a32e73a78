//! Tests of a browser whose profile was restored or cloned.

use shoal_protocol::client::CopyCheck;
use shoal_protocol::time::WallTime;

use super::documents::over_quota;
use super::server::day_of;
use super::*;

fn on_server(server: &Server, place: &Place) -> View {
    server.object(place).view(Conflict::Siblings, start().wall)
}

fn failures(browser: &Browser) -> Vec<Failure> {
    browser.replica.given_up().into_iter().map(|given_up| given_up.failure).collect()
}

#[test]
fn a_clone_and_its_original_lose_nothing_although_neither_sees_the_other() {
    let (mut server, mut original) = pair();
    let count = place("other", "count");
    let elements = place("other", "elements");
    original.write(&count, add(1));
    original.settle(&mut server);
    let mut clone = original.copy();
    clone.settle(&mut server);

    // Both have bound their writes before a node has any of them.
    for round in 0..3 {
        original.write(&count, add(10));
        original.write(&elements, element(round));
        clone.write(&elements, element(10 + round));
        clone.write(&count, add(100));
        original.settle(&mut server);
        clone.settle(&mut server);
    }
    assert_eq!(on_server(&server, &count), View::Counter(331));
    assert_eq!(on_server(&server, &elements), set(&[0, 1, 2, 10, 11, 12]));
    assert_eq!((failures(&original), failures(&clone)), (vec![], vec![]));
}

#[test]
fn a_waiting_write_that_the_original_has_delivered_is_uncertain_in_the_copy() {
    for reloads_count in [0, 1, 2, 100] {
        let (mut server, mut original) = pair();
        original.settle(&mut server);
        original.disconnect();
        original.write(&note(), add(5));
        original.settle_store();
        let mut copy = original.copy();

        // Each of these pages gets a session, and closes before it has sent the write.
        for _ in 0..reloads_count {
            original.restart(true, 0);
            original.connect(&mut server);
            original.settle_store();
        }
        original.settle(&mut server);
        assert_eq!(failures(&original), []);

        copy.write(&note(), add(1));
        copy.settle(&mut server);
        assert_eq!(on_server(&server, &note()), View::Counter(6), "{reloads_count} reloads");
        assert_eq!(failures(&copy), [Failure::Uncertain]);
    }
}

#[test]
fn a_waiting_write_is_sent_although_its_key_has_writes_of_earlier_pages() {
    let (mut server, mut browser) = pair();
    for _ in 0..100 {
        browser.settle(&mut server);
        browser.disconnect();
        browser.write(&note(), add(1));
        browser.restart(true, 0);
    }
    browser.settle(&mut server);
    assert_eq!((on_server(&server, &note()), failures(&browser)), (View::Counter(100), vec![]));
}

#[test]
fn a_bound_write_that_the_original_has_delivered_counts_once() {
    let (mut server, mut original) = pair();
    original.settle(&mut server);
    let write = original.write(&note(), add(5));
    original.settle_store();
    let mut copy = original.copy();
    original.settle(&mut server);

    copy.settle(&mut server);
    assert_eq!(on_server(&server, &note()), View::Counter(5));
    assert_eq!(copy.outcomes[&write], [Outcome::Acked]);
}

#[test]
fn an_addition_that_the_original_has_taken_back_does_not_hide_its_later_ones() {
    let (mut server, mut original) = pair();
    original.settle(&mut server);
    original.write(&note(), add(5));
    original.settle_store();
    let mut copy = original.copy();
    let (request, _) = original.flying.pop_front().unwrap();
    original
        .give(Input::Response { request, response: Err(RequestError::ClockSkew { ahead_ms: 0 }) });
    original.write(&note(), add(1));
    original.settle(&mut server);

    copy.settle(&mut server);
    assert_eq!(on_server(&server, &note()), View::Counter(1));
    assert_eq!(failures(&copy), [Failure::Uncertain]);
}

#[test]
fn a_store_that_has_its_whole_session_delivers_its_writes_once_under_a_new_one() {
    let (mut server, mut browser) = pair();
    browser.write(&note(), add(1));
    browser.settle(&mut server);
    browser.write(&note(), add(10));
    browser.write(&note(), add(100));
    browser.settle_store();

    // Format 10 has the session, the session of a witness, the clock's correction and an entry.
    let session = browser.replica.minter.session.clone().unwrap();
    let old = session.grant();
    let identity = (Some(session.suspend()), Some(old.actor), 0_i64, EntryId(2));
    let database = browser.history.last_mut().unwrap();
    database.insert(Record::Identity.key(), shoal_protocol::codec::encode(&identity).freeze());

    browser.restart(false, 0);
    browser.settle(&mut server);
    assert_eq!((on_server(&server, &note()), failures(&browser)), (View::Counter(111), vec![]));
    assert_ne!(browser.connection, Some(old));
}

#[test]
fn a_loaded_write_that_cannot_be_delivered_holds_up_no_other_key() {
    let (mut server, mut browser) = pair();
    browser.settle(&mut server);
    browser.write(&note(), add(1));
    browser.restart(true, 0);
    browser.connect(&mut server);
    browser.flying.clear();

    let write = browser.write(&place("notes", "b"), add(2));
    browser.settle(&mut server);
    assert_eq!(browser.outcomes[&write], [Outcome::Durable, Outcome::Acked]);
    assert_eq!(browser.replica.pending_count(), 1);
}

/// Returns a browser that has added 5 without a connection, and a copy of its profile.
fn with_unsent_addition() -> (Server, Browser, Browser) {
    let (mut server, mut original) = pair();
    original.settle(&mut server);
    original.disconnect();
    original.write(&note(), add(5));
    original.settle_store();
    let copy = original.copy();
    (server, original, copy)
}

#[test]
fn a_copy_does_not_show_an_addition_twice_while_it_waits_for_its_refusal() {
    let (mut server, mut original, mut copy) = with_unsent_addition();
    original.settle(&mut server);
    copy.connect(&mut server);
    copy.settle_store();
    while copy.hear(&server) {}
    assert_eq!(
        (copy.view(&note()), failures(&copy)),
        (Ok(View::Counter(5)), vec![Failure::Uncertain])
    );
}

/// Lets a year pass, in which tombstone GC purges all sessions from the key.
fn reopen_after_a_year(server: &mut Server, browser: &mut Browser) {
    browser.now.wall.0 += 365 * WallTime::DAY_MS;
    server.purge(&note(), day_of(browser.now.wall));
    assert_eq!(server.object(&note()).context().actors().count(), 0);
    browser.restart(false, 0);
    browser.settle(server);
}

/// Lets `count` other browsers each deliver an addition of 100 that they have made offline.
fn add_offline_elsewhere(server: &mut Server, count: usize) {
    for _ in 0..count {
        let (_, mut other) = pair();
        other.disconnect();
        other.write(&note(), add(100));
        other.settle(server);
    }
}

#[test]
fn an_addition_counts_once_if_a_copy_is_restored_after_a_year() {
    // With 64 others, the key has forgotten the trace of the original.
    for others_count in [0, 63, 64] {
        let (mut server, mut original, mut copy) = with_unsent_addition();
        original.settle(&mut server);
        add_offline_elsewhere(&mut server, others_count);

        reopen_after_a_year(&mut server, &mut copy);
        let total = View::Counter(5 + 100 * others_count as i64);
        assert_eq!(
            (on_server(&server, &note()), failures(&copy)),
            (total, vec![Failure::Uncertain])
        );
    }
}

#[test]
fn an_addition_is_delivered_after_a_year_offline_although_others_have_added_meanwhile() {
    let (mut server, mut browser, _) = with_unsent_addition();
    add_offline_elsewhere(&mut server, 63);

    reopen_after_a_year(&mut server, &mut browser);
    assert_eq!((on_server(&server, &note()), failures(&browser)), (View::Counter(6305), vec![]));
}

#[test]
fn an_addition_that_has_left_no_trace_is_uncertain_in_a_copy_after_a_year() {
    let (mut server, mut original) = pair();
    original.settle(&mut server);
    // The second one waits for the outcome of the first, and is then sent without a check.
    original.write(&note(), add(1));
    original.write(&note(), add(5));
    original.settle_store();
    let mut copy = original.copy();
    original.settle(&mut server);

    reopen_after_a_year(&mut server, &mut copy);
    assert_eq!(on_server(&server, &note()), View::Counter(6));
    assert_eq!(failures(&copy), [Failure::Uncertain, Failure::Uncertain]);
}

#[test]
fn an_addition_that_has_left_its_session_is_uncertain_in_a_copy_when_its_key_has_room_again() {
    for is_late in [false, true] {
        let (mut server, mut original) = pair();
        server.limits.crowd_sessions_max = 0;
        original.settle(&mut server);
        if is_late {
            original.disconnect();
        }
        original.write(&note(), add(5));
        original.settle_store();
        let mut copy = original.copy();
        if is_late {
            let limit = RequestError::Limit { limit: "actors".into(), actual: 2, max: 1 };
            original.connect(&mut server);
            refuse_next_write(&mut original, limit);
        }
        original.settle(&mut server);

        server.limits.crowd_sessions_max = 200;
        server.purge(&note(), day_of(copy.now.wall));
        copy.settle(&mut server);
        assert_eq!(on_server(&server, &note()), View::Counter(5), "{is_late}");
        assert_eq!(failures(&copy), [Failure::Uncertain]);
    }
}

fn refuse_next_write(browser: &mut Browser, error: RequestError) {
    browser.settle_store();
    let (request, _) = browser.flying.pop_front().unwrap();
    browser.give(Input::Response { request, response: Err(error) });
}

#[test]
fn an_addition_that_a_quota_has_held_beyond_its_session_counts_once() {
    let (mut server, mut original, mut copy) = with_unsent_addition();
    original.connect(&mut server);
    original.settle_store();
    original.now.wall.0 += 31 * WallTime::DAY_MS;
    refuse_next_write(&mut original, over_quota());
    original.settle(&mut server);

    copy.now = original.now;
    copy.settle(&mut server);
    assert_eq!((on_server(&server, &note()), failures(&original)), (View::Counter(5), vec![]));
    assert_eq!(failures(&copy), [Failure::Uncertain]);
}

#[test]
fn the_trace_of_its_original_refuses_no_later_write_of_a_restored_browser() {
    let (mut server, mut original, mut copy) = with_unsent_addition();
    original.settle(&mut server);
    reopen_after_a_year(&mut server, &mut copy);

    copy.disconnect();
    copy.write(&note(), add(1));
    copy.restart(true, 0);
    copy.settle(&mut server);
    assert_eq!(on_server(&server, &note()), View::Counter(6));
    assert_eq!(failures(&copy), [Failure::Uncertain]);
}

#[test]
fn a_removed_element_does_not_return_from_a_copy_after_a_year() {
    let (mut server, mut original) = pair();
    original.settle(&mut server);
    original.disconnect();
    original.write(&note(), element(1));
    original.settle_store();
    let mut copy = original.copy();
    original.write(&note(), element(2));
    original.settle(&mut server);
    original.write(&note(), Operation::SetRemove { element: Element::Int(1) });
    original.settle(&mut server);

    reopen_after_a_year(&mut server, &mut copy);
    assert_eq!(
        (on_server(&server, &note()), failures(&copy)),
        (set(&[2]), vec![Failure::Uncertain])
    );
}

#[test]
fn a_waiting_write_that_a_clone_has_delivered_is_uncertain_in_the_page_that_has_stayed_open() {
    let (mut server, mut original, mut clone) = with_unsent_addition();
    clone.settle(&mut server);
    original.settle(&mut server);
    assert_eq!(on_server(&server, &note()), View::Counter(5));
    assert_eq!((failures(&original), failures(&clone)), (vec![Failure::Uncertain], vec![]));

    // The clone has none of the later writes, although both are still of one family.
    original.now.wall.0 += 60_000;
    original.disconnect();
    original.write(&note(), add(1));
    original.settle(&mut server);
    assert_eq!(on_server(&server, &note()), View::Counter(6));
}

#[test]
fn a_waiting_write_that_two_clones_send_at_the_same_moment_counts_once() {
    let (mut server, original, mut first) = with_unsent_addition();
    let mut second = original.copy();
    for clone in [&mut first, &mut second] {
        clone.connect(&mut server);
        clone.settle_store();
    }
    while first.deliver(&mut server) | second.deliver(&mut server) {
        first.settle_store();
        second.settle_store();
    }
    assert_eq!(on_server(&server, &note()), View::Counter(5));
    assert_eq!((failures(&first), failures(&second)), (vec![], vec![Failure::Uncertain]));
}

#[test]
fn a_write_that_has_waited_for_its_replicas_is_uncertain_if_a_clone_has_delivered_it() {
    let (mut server, mut original) = pair();
    original.settle(&mut server);
    original.write(&note(), add(5));
    original.write(&note(), add(2));
    original.settle_store();
    let (request, _) = original.flying.pop_front().unwrap();
    let response = Err(RequestError::Unavailable { replied: 1, needed: 2, region: None });
    original.give(Input::Response { request, response });

    original.copy().settle(&mut server);
    original.settle(&mut server);
    assert_eq!(on_server(&server, &note()), View::Counter(7));
}

#[test]
fn a_write_from_before_the_first_session_counts_once() {
    let (mut server, mut original) = pair();
    original.write(&note(), add(5));
    original.settle_store();
    let mut copy = original.copy();
    original.settle(&mut server);

    copy.settle(&mut server);
    assert_eq!(on_server(&server, &note()), View::Counter(5));
    assert_eq!(failures(&copy), [Failure::Uncertain]);
}

#[test]
fn a_write_that_has_waited_in_the_inbox_counts_once_even_at_a_crowded_key() {
    let (mut server, mut original) = pair();
    server.limits.crowd_sessions_max = 0;
    original.disconnect();
    original.give(Input::Waited { is_inherited: false });
    original.settle_store();
    let mut copy = original.copy();
    copy.give(Input::Waited { is_inherited: true });

    for (browser, is_copy) in [(&mut copy, true), (&mut original, false)] {
        browser.settle(&mut server);
        if is_copy {
            browser.give(Input::Inherited);
        }
        browser.write(&note(), add(5));
        browser.give(Input::Waited { is_inherited: false });
        browser.settle(&mut server);
    }
    assert_eq!(on_server(&server, &note()), View::Counter(5));
    assert_eq!((failures(&original), failures(&copy)), (vec![], vec![Failure::Uncertain]));
}

#[test]
fn an_addition_that_a_connected_page_has_sent_to_a_crowded_key_is_uncertain_in_a_copy() {
    let (mut server, mut original) = pair();
    server.limits.crowd_sessions_max = 0;
    original.settle(&mut server);
    // The second addition waits for the first one, so it is stored without being bound.
    original.write(&note(), add(5));
    original.write(&note(), add(2));
    original.settle_store();
    let mut copy = original.copy();
    original.settle(&mut server);

    copy.settle(&mut server);
    assert_eq!(on_server(&server, &note()), View::Counter(7));
    assert_eq!(failures(&copy), [Failure::Uncertain, Failure::Uncertain]);
}

#[test]
fn an_offline_addition_to_a_crowded_key_is_delivered_with_one_from_after_the_outage() {
    let (mut server, mut browser) = pair();
    server.limits.crowd_sessions_max = 0;
    browser.disconnect();
    browser.write(&note(), add(1));
    browser.connect(&mut server);
    browser.disconnect();
    browser.write(&note(), add(2));
    browser.connect(&mut server);
    browser.write(&note(), add(4));

    browser.settle(&mut server);
    assert_eq!(on_server(&server, &note()), View::Counter(7));
}

#[test]
fn the_next_page_delivers_an_addition_to_a_crowded_key_if_it_has_outlasted_its_connection() {
    let (mut server, mut browser) = pair();
    server.limits.crowd_sessions_max = 0;
    browser.write(&note(), add(5));
    browser.disconnect();
    browser.settle_store();

    let mut next = browser.copy();
    next.settle(&mut server);
    assert_eq!(on_server(&server, &note()), View::Counter(5));
    assert_eq!(failures(&next), []);
}

#[test]
fn an_addition_that_only_a_clone_could_deliver_hides_no_later_one_of_the_original() {
    let (mut server, mut original) = pair();
    original.settle(&mut server);
    original.write(&note(), add(5));
    original.settle_store();
    let mut clone = original.copy();
    let (request, _) = original.flying.pop_front().unwrap();
    let response = Err(RequestError::ClockSkew { ahead_ms: 0 });
    original.give(Input::Response { request, response });
    clone.settle(&mut server);

    original.write(&note(), add(1));
    original.settle(&mut server);
    assert_eq!(on_server(&server, &note()), View::Counter(6));
}

#[test]
fn a_page_does_not_use_a_session_that_equals_an_earlier_one() {
    let (mut server, mut browser) = pair();
    browser.write(&note(), add(1));
    browser.settle(&mut server);
    let earlier = browser.connection;
    browser.restart(true, 0);
    browser.connection = earlier;
    browser.give(Input::Connected(earlier.unwrap()));

    browser.write(&note(), add(1));
    browser.settle(&mut server);
    assert_eq!(on_server(&server, &note()), View::Counter(2));
}

/// Loads a page, and delivers all its writes except those to `stuck`.
fn load_page(server: &mut Server, browser: &mut Browser, stuck: &Place) {
    browser.restart(true, 0);
    browser.connect(server);
    loop {
        browser.settle_store();
        browser.flying.retain(
            |(_, body)| !matches!(body, DataRequest::Write(write) if write.place == *stuck),
        );
        if !browser.deliver(server) {
            return;
        }
    }
}

#[test]
fn an_entry_that_stays_open_through_many_pages_makes_no_other_write_uncertain() {
    for does_each_page_write in [false, true] {
        let (mut server, mut browser) = pair();
        let stuck = place("other", "stuck");
        browser.write(&stuck, add(1));
        browser.write(&note(), add(1));
        browser.settle_store();
        for _ in 0..150 {
            load_page(&mut server, &mut browser, &stuck);
            if does_each_page_write {
                browser.write(&place("other", "visits"), add(1));
                browser.settle_store();
            }
        }
        // A page that has not written leaves no session to list.
        assert!(does_each_page_write || browser.replica.minter.minted_in_family().len() <= 3);

        browser.disconnect();
        browser.write(&note(), add(1));
        browser.settle_store();
        browser.restart(true, 0);
        browser.settle(&mut server);
        assert_eq!((on_server(&server, &note()), failures(&browser)), (View::Counter(2), vec![]));
        assert_eq!(on_server(&server, &stuck), View::Counter(1));
    }
}

#[test]
fn a_write_that_waits_through_many_pages_of_the_original_counts_once() {
    for pages_count in [100, CopyCheck::SESSIONS_MAX + 1] {
        let (mut server, mut original, mut copy) = with_unsent_addition();
        for _ in 0..pages_count {
            load_page(&mut server, &mut original, &note());
            original.write(&place("other", "visits"), add(1));
            original.settle_store();
        }
        original.restart(true, 0);
        original.settle(&mut server);
        copy.settle(&mut server);

        assert_eq!(on_server(&server, &note()), View::Counter(5));
        let first = if pages_count == 100 { &original } else { &copy };
        assert_eq!(failures(first), []);
    }
}

#[test]
fn a_large_family_goes_on_while_the_inbox_may_have_a_write() {
    let (mut server, mut browser) = pair();
    for _ in 0..40 {
        browser.restart(true, 0);
        browser.give(Input::Waited { is_inherited: true });
        browser.write(&note(), add(1));
        browser.settle(&mut server);
    }
    assert!(browser.replica.minter.minted_in_family().len() >= 40);
}

#[test]
fn the_writes_of_forgotten_sessions_are_not_taken_for_those_of_a_copy() {
    let (mut server, mut browser) = pair();
    browser.write(&note(), add(1));
    browser.settle(&mut server);
    browser.disconnect();
    browser.write(&note(), add(1));
    browser.restart(true, 0);

    // A hello with the token of another user is refused. Then the first user is back.
    browser.give(Input::SessionRefused);
    browser.settle(&mut server);
    assert_eq!((on_server(&server, &note()), failures(&browser)), (View::Counter(2), vec![]));
}
