//! Tests of writes to a key that has no capacity for the browser's session.

use shoal_protocol::object::Limits;
use shoal_protocol::time::Hlc;

use super::*;

/// Returns a server on which another browser has crowded `note` with `first`, and a browser that
/// has read it.
fn crowded_by(first: Operation) -> (Server, Browser) {
    let (mut server, mut other) = pair();
    server.limits.crowd_sessions_max = 1;
    other.write(&note(), first);
    other.settle(&mut server);
    let (_, mut browser) = pair();
    browser.settle(&mut server);
    (server, browser)
}

fn on_server(server: &Server) -> View {
    server.object(&note()).view(Conflict::Siblings, start().wall)
}

/// Lets the key refuse the browser's write, so that the next request is the one without a session.
fn refuse(server: &mut Server, browser: &mut Browser) {
    browser.settle_store();
    browser.deliver(server);
    assert!(browser.flying.is_empty(), "the new stage is not durable yet");
    browser.settle_store();
    assert!(matches!(browser.flying.make_contiguous(), [(_, DataRequest::OperateOnCopy(_))]));
}

#[test]
fn a_click_on_a_crowded_counter_shows_once_whether_the_response_or_the_subscription_comes_first() {
    for is_subscription_first in [false, true] {
        let (mut server, mut browser) = crowded_by(add(10));
        let write = browser.write(&note(), add(1));
        refuse(&mut server, &mut browser);
        assert_eq!(browser.view(&note()), Ok(View::Counter(11)));

        let (request, body) = browser.flying.pop_front().unwrap();
        let response = server.write(browser.now.wall, browser.connection.unwrap(), &body);
        while is_subscription_first && browser.hear(&server) {}
        assert_eq!(browser.view(&note()), Ok(View::Counter(11)));
        browser.write(&note(), add(100));
        browser.give(Input::Response { request, response: response.map(ClientResponse::Written) });
        assert_eq!(browser.view(&note()), Ok(View::Counter(111)));

        browser.settle(&mut server);
        assert_eq!(
            (browser.view(&note()), on_server(&server)),
            (Ok(View::Counter(111)), View::Counter(111))
        );
        assert_eq!(browser.outcomes[&write], [Outcome::Durable, Outcome::AckedAtLeastOnce]);
        assert_eq!(
            server.object(&note()).context().actors().count(),
            2,
            "the first session, and the server"
        );
    }
}

#[test]
fn an_addition_without_a_session_is_uncertain_once_its_response_is_lost() {
    let losses: [fn(&mut Browser); 3] = [
        |browser| browser.disconnect(),
        |browser| browser.restart(false, 0),
        |browser| {
            let (request, _) = browser.flying.pop_front().unwrap();
            let response = Err(RequestError::Unknown { acked: 1, needed: 2 });
            browser.give(Input::Response { request, response });
        },
    ];
    for lose_response in losses {
        let (mut server, mut browser) = crowded_by(add(10));
        let write = browser.write(&note(), add(1));
        refuse(&mut server, &mut browser);
        server.write(browser.now.wall, browser.connection.unwrap(), &browser.flying[0].1).unwrap();
        lose_response(&mut browser);
        browser.write(&note(), add(100));

        browser.settle(&mut server);
        assert_eq!(on_server(&server), View::Counter(111));
        assert_eq!(browser.view(&note()), Ok(View::Counter(111)));
        assert_eq!(browser.outcomes[&write].last(), Some(&Outcome::GivenUp(Failure::Uncertain)));
    }
}

#[test]
fn an_addition_that_a_subscription_has_brought_shows_once_after_a_reload() {
    let (mut server, mut browser) = crowded_by(add(10));
    browser.write(&note(), add(1));
    refuse(&mut server, &mut browser);
    server.write(browser.now.wall, browser.connection.unwrap(), &browser.flying[0].1).unwrap();
    while browser.hear(&server) {}
    browser.restart(true, 0);
    assert_eq!(browser.view(&note()), Ok(View::Counter(11)));
}

#[test]
fn a_bound_addition_that_may_be_stored_does_not_fall_back() {
    let (mut server, mut browser) = crowded_by(add(10));
    let write = browser.write(&note(), add(1));
    browser.settle_store();
    browser.disconnect();
    browser.settle(&mut server);
    assert_eq!(on_server(&server), View::Counter(10));
    assert_eq!(browser.outcomes[&write].last(), Some(&Outcome::GivenUp(Failure::Uncertain)));
}

/// Returns a page with an addition of 1 that it has made offline, and a copy of its profile.
fn copied_with_unsent_addition(mut original: Browser) -> (Browser, Browser) {
    original.disconnect();
    original.write(&note(), add(1));
    original.settle_store();
    let copy = original.copy();
    (original, copy)
}

fn failures(browser: &Browser) -> Vec<Failure> {
    browser.replica.given_up().into_iter().map(|given_up| given_up.failure).collect()
}

#[test]
fn a_restored_profile_does_not_repeat_an_addition_to_a_crowded_key() {
    for is_reloaded in [false, true] {
        let (mut server, browser) = crowded_by(add(10));
        let (mut original, mut copy) = copied_with_unsent_addition(browser);
        if is_reloaded {
            original.restart(false, 0);
        }
        original.settle(&mut server);
        copy.settle(&mut server);

        assert_eq!(on_server(&server), View::Counter(11));
        assert_eq!([failures(&original), failures(&copy)], [vec![], vec![Failure::Uncertain]]);
    }
}

#[test]
fn at_the_limit_of_sessions_only_the_page_that_has_made_an_addition_sends_it() {
    let (mut server, browser) = crowded_by(add(10));
    server.add_sessions(&note(), 2 * Limits::default().session_actors_max);
    let (mut original, mut copy) = copied_with_unsent_addition(browser);
    original.settle(&mut server);
    copy.settle(&mut server);

    assert_eq!(on_server(&server), View::Counter(11));
    assert_eq!([failures(&original), failures(&copy)], [vec![], vec![Failure::Uncertain]]);
}

#[test]
fn only_a_late_addition_brings_its_session_into_a_crowded_key() {
    let (mut server, _) = crowded_by(add(10));

    // A page counts its visit while it connects, and a click after it has reconnected.
    let (_, mut page) = pair();
    let visit = page.write(&note(), add(1));
    page.settle(&mut server);
    page.disconnect();
    page.connect(&mut server);
    let click = page.write(&note(), add(1));
    page.settle(&mut server);
    page.disconnect();
    let late = page.write(&note(), add(1));
    page.settle(&mut server);

    let outcomes = [visit, click, late].map(|write| page.outcomes[&write][1].clone());
    assert_eq!(outcomes, [Outcome::AckedAtLeastOnce, Outcome::AckedAtLeastOnce, Outcome::Acked]);
}

#[test]
fn an_element_without_a_session_is_added_again_after_a_reload() {
    let (mut server, mut browser) = crowded_by(element(1));
    let write = browser.write(&note(), element(2));
    refuse(&mut server, &mut browser);
    browser.restart(false, 0);
    server.forget_sessions();
    browser.settle(&mut server);
    assert_eq!(on_server(&server), set(&[1, 2]));
    assert_eq!(browser.outcomes[&write].last(), Some(&Outcome::AckedAtLeastOnce));
}

#[test]
fn writes_to_a_crowded_set_keep_their_order_across_a_reload_at_any_moment() {
    for steps in 0..10 {
        let (mut server, mut browser) = crowded_by(element(1));
        let remove = |n| Operation::SetRemove { element: Element::Int(n) };
        for operation in [element(2), remove(2), remove(1), element(3)] {
            browser.write(&note(), operation);
        }
        for _ in 0..steps {
            browser.settle_store();
            browser.deliver(&mut server);
            assert_eq!(browser.view(&note()), Ok(set(&[3])));
        }
        browser.settle_store();
        browser.restart(false, 0);
        assert_eq!(browser.view(&note()), Ok(set(&[3])));
        browser.settle(&mut server);
        assert_eq!(
            (on_server(&server), browser.replica.pending_count()),
            (set(&[3]), 0),
            "after {steps} steps"
        );
    }
}

#[test]
fn a_write_without_a_session_replaces_only_what_its_writer_had_read() {
    let (mut server, mut browser) = crowded_by(replace("1"));
    let reading = browser.replica.read(&note()).unwrap().context;
    let (_, mut other) = pair();
    other.write(&note(), replace("2"));
    other.settle(&mut server);
    browser.settle(&mut server);
    assert_eq!(
        browser.view(&note()),
        Ok(register(&["2", "1"])),
        "the other browser had read nothing"
    );

    browser.write_on(&note(), replace("3"), Basis::Reading(reading));
    browser.settle(&mut server);
    assert_eq!(on_server(&server), register(&["2", "3"]));
}

#[test]
fn a_key_that_has_reached_the_limit_of_sessions_takes_the_writes_of_a_browser() {
    let (mut server, mut browser) = crowded_by(element(1));
    server.add_sessions(&note(), 2 * Limits::default().session_actors_max);
    browser.settle(&mut server);

    browser.write(&note(), element(2));
    browser.write(&note(), Operation::SetRemove { element: Element::Int(1) });
    browser.settle(&mut server);
    assert_eq!(on_server(&server), set(&[2]));
}

#[test]
fn a_refused_write_stays_in_its_session_if_the_key_takes_a_later_one() {
    let (mut server, mut browser) = crowded_by(element(1));
    let write = browser.write(&note(), element(2));
    browser.write(&note(), Operation::SetRemove { element: Element::Int(2) });
    browser.settle_store();
    browser.deliver(&mut server);
    server.limits.crowd_sessions_max = 2;
    browser.settle(&mut server);
    assert_eq!(on_server(&server), set(&[1]));
    assert_eq!(browser.outcomes[&write], [Outcome::Durable, Outcome::Acked]);
}

/// A key with many gaps refuses the writes of a session that it knows.
#[test]
fn writes_that_fall_back_between_exact_ones_count_once() {
    let (mut server, mut browser) = pair();
    browser.write(&note(), add(1));
    browser.settle(&mut server);

    let write = browser.write(&note(), add(10));
    browser.settle_store();
    let (request, _) = browser.flying.pop_front().unwrap();
    browser.give(Input::Response { request, response: Err(RequestError::Crowded) });
    browser.settle(&mut server);
    assert_eq!(browser.outcomes[&write], [Outcome::Durable, Outcome::AckedAtLeastOnce]);

    let write = browser.write(&note(), add(100));
    browser.settle(&mut server);
    assert_eq!(browser.outcomes[&write], [Outcome::Durable, Outcome::Acked]);
    assert_eq!(on_server(&server), View::Counter(111));
    assert_eq!(browser.view(&note()), Ok(View::Counter(111)));
}

#[test]
fn a_put_must_win_if_it_was_written_online_and_falls_back_if_it_would_lose() {
    let (mut server, mut browser) = pair();
    for (is_online, text) in [(false, "offline"), (true, "online")] {
        let write = browser.write(&note(), Operation::Put { value: Value::json(text) });
        if !is_online {
            browser.connect(&mut server);
        }
        browser.settle_store();
        let Some((request, DataRequest::Write(sent))) = browser.flying.pop_front() else {
            panic!("no write")
        };
        assert_eq!(sent.must_win, is_online);

        browser.give(Input::Response {
            request,
            response: Err(RequestError::Superseded { hlc: Hlc(u64::MAX) }),
        });
        browser.settle(&mut server);
        assert_eq!(browser.outcomes[&write], [Outcome::Durable, Outcome::AckedAtLeastOnce]);
        assert_eq!(on_server(&server), register(&[text]));
    }
}

#[test]
fn a_click_shows_once_also_if_the_page_has_seen_its_crowded_key_as_absent() {
    let (mut server, mut browser) = pair();
    server.limits.crowd_sessions_max = 1;
    browser.settle(&mut server);
    let (_, mut other) = pair();
    other.write(&note(), add(10));
    other.settle(&mut server);

    browser.write(&note(), add(1));
    refuse(&mut server, &mut browser);
    let (request, body) = browser.flying.pop_front().unwrap();
    let response = server.write(browser.now.wall, browser.connection.unwrap(), &body);
    while browser.hear(&server) {}
    assert_eq!(browser.view(&note()), Ok(View::Counter(1)));
    browser.give(Input::Response { request, response: response.map(ClientResponse::Written) });
    assert_eq!(browser.view(&note()), Ok(View::Counter(11)));
}

#[test]
fn a_click_shows_once_if_its_crowded_key_first_arrives_while_it_is_in_flight() {
    let (mut server, _) = crowded_by(add(10));
    let (_, mut browser) = pair();
    browser.connect(&mut server);
    browser.write(&note(), add(1));

    // The subscription is so slow that the addition is stored first.
    let (request, body) = loop {
        browser.settle_store();
        if matches!(browser.flying.front(), Some((_, DataRequest::OperateOnCopy(_)))) {
            break browser.flying.pop_front().unwrap();
        }
        assert!(browser.deliver(&mut server));
    };
    let response = server.write(browser.now.wall, browser.connection.unwrap(), &body);
    while browser.hear(&server) {}
    assert_eq!(browser.view(&note()), Ok(View::Counter(11)));

    browser.give(Input::Response { request, response: response.map(ClientResponse::Written) });
    assert_eq!(browser.view(&note()), Ok(View::Counter(11)));
}

#[test]
fn a_reset_behind_a_click_on_a_crowded_counter_is_refused_if_it_would_take_an_unseen_addition() {
    for reset in [Operation::CounterReset, Operation::Delete] {
        let (mut server, mut browser) = crowded_by(add(10));
        let (_, mut other) = pair();
        other.write(&note(), add(100));
        other.settle(&mut server);

        browser.write(&note(), add(1));
        browser.write(&note(), reset);
        browser.settle(&mut server);
        assert_eq!(failures(&browser), [Failure::Refused(RequestError::CounterChanged)]);
        assert_eq!(on_server(&server), View::Counter(111));
        assert_eq!(browser.view(&note()), Ok(View::Counter(111)));
    }
}

#[test]
fn of_two_pages_that_add_and_reset_at_a_crowded_key_each_takes_its_addition_or_is_refused() {
    let (mut server, mut first) = crowded_by(add(1_000));
    let (_, mut second) = pair();
    second.settle(&mut server);
    for (page, by) in [(&mut first, 1), (&mut second, 10)] {
        page.write(&note(), add(by));
        page.write(&note(), Operation::CounterReset);
    }
    first.settle(&mut server);
    second.settle(&mut server);

    assert_eq!(failures(&first), []);
    assert_eq!(failures(&second), [Failure::Refused(RequestError::CounterChanged)]);
    assert_eq!(on_server(&server), View::Counter(10));
}

#[test]
fn an_addition_whose_read_has_become_needless_is_uncertain_after_an_unknown_outcome() {
    let (mut server, _) = crowded_by(add(10));
    let (_, mut browser) = pair();
    browser.connect(&mut server);
    let write = browser.write(&note(), add(1));
    browser.settle_store();
    browser.deliver(&mut server);
    browser.settle_store();

    // The read fails, and the key arrives by the subscription before the next attempt.
    let Some((request, DataRequest::Get(_))) = browser.flying.pop_front() else {
        panic!("no read")
    };
    let unavailable = RequestError::Unavailable { replied: 1, needed: 2, region: None };
    browser.give(Input::Response { request, response: Err(unavailable) });
    while browser.hear(&server) {}
    browser.now.instant = browser.replica.next_deadline().unwrap();
    browser.give(Input::Tick);

    let (request, body) = browser.flying.pop_front().unwrap();
    server.write(browser.now.wall, browser.connection.unwrap(), &body).unwrap();
    let response = Err(RequestError::Unknown { acked: 1, needed: 2 });
    browser.give(Input::Response { request, response });
    browser.settle(&mut server);
    assert_eq!(on_server(&server), View::Counter(11));
    assert_eq!(browser.outcomes[&write].last(), Some(&Outcome::GivenUp(Failure::Uncertain)));
}
