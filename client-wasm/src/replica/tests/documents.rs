//! Tests of the writes of documents.

use shoal_protocol::document::{Document, merge_patch, whole_write};

use super::*;

/// Returns a server with the document `json` at `note`, and two browsers that hold it.
pub(super) fn holding(conflict: Conflict, json: &str) -> (Server, Browser, Browser) {
    let info = KeyspaceInfo {
        spec: KeyspaceSpec { kind: KeyspaceKind::merging(conflict), ..keyspace().spec },
        ..keyspace()
    };
    let mut browser = Browser::holding(start(), &info, &collection("notes"));
    let mut other = Browser::holding(start(), &info, &collection("notes"));
    let mut server = Server::new();
    write(&mut other, whole_write(json).unwrap());
    other.settle(&mut server);
    browser.settle(&mut server);
    (server, browser, other)
}

pub(super) fn write(browser: &mut Browser, operation: Operation) -> WriteId {
    browser.write_on(&note(), operation, Basis::Document(None))
}

/// Returns a patch that adds to `n`, and sets the field `name`.
pub(super) fn vote(name: &str) -> Operation {
    patch([("n", add(1)), (name, Operation::Put { value: Value::json("true") })])
}

pub(super) fn json(object: &Object) -> String {
    Document::of(&object.view(Conflict::DeleteWins, start().wall))
        .map_or_else(String::new, |document| document.json)
}

fn shown(browser: &Browser) -> String {
    json(&browser.replica.fetched(&note()).object)
}

/// Responds to the reads that come before the next write.
pub(super) fn finish_reads(server: &mut Server, browser: &mut Browser) {
    browser.settle_store();
    while matches!(browser.flying.front(), Some((_, DataRequest::Get(_)))) {
        browser.deliver(server);
        browser.settle_store();
    }
}

/// Responds to the next write with an error, and lets the pause after it pass. `is_stored`: the
/// server has taken it.
pub(super) fn fail(
    server: &mut Server,
    browser: &mut Browser,
    is_stored: bool,
    error: RequestError,
) {
    finish_reads(server, browser);
    let (request, body) = browser.flying.pop_front().unwrap();
    if is_stored {
        server.write(browser.now.wall, browser.connection.unwrap(), &body).unwrap();
    }
    browser.give(Input::Response { request, response: Err(error) });
    browser.now.instant = browser.replica.next_deadline().unwrap_or(browser.now.instant);
    browser.give(Input::Tick);
}

const UNKNOWN: RequestError = RequestError::Unknown { acked: 1, needed: 2 };

#[test]
fn an_offline_vote_does_not_revive_a_deleted_document_or_show_in_the_next_one() {
    let (mut server, mut browser, mut other) = holding(Conflict::DeleteWins, r#"{"n":5}"#);
    browser.disconnect();
    write(&mut browser, vote("a"));
    assert_eq!(shown(&browser), r#"{"a":true,"n":6}"#);
    write(&mut other, Operation::Delete);
    other.settle(&mut server);
    browser.settle(&mut server);
    assert_eq!([shown(&browser), json(&server.object(&note()))], ["", ""]);

    let late = write(&mut browser, vote("b"));
    assert_eq!(
        browser.outcomes[&late],
        [Outcome::NotTaken(WriteError::Unmet(RequestError::NoDocument))]
    );
    write(&mut browser, whole_write("{}").unwrap());
    browser.settle(&mut server);
    assert_eq!(shown(&browser), "{}");
}

#[test]
fn a_patch_that_meets_another_type_reads_and_stays_before_later_writes() {
    let (mut server, mut browser, mut other) = holding(Conflict::Lww, r#"{"a":1}"#);
    browser.disconnect();
    browser.now.wall.0 += 1;
    let first = write(&mut browser, vote("a"));
    browser.write(&note(), field("b", replace("2")));
    write(&mut other, merge_patch(r#"{"a":{"x":1}}"#).unwrap());
    other.settle(&mut server);

    browser.connect(&mut server);
    browser.settle_store();
    assert_eq!(browser.flying.len(), 1);
    browser.settle(&mut server);
    assert_eq!(json(&server.object(&note())), r#"{"a":true,"b":2,"n":1}"#);
    assert_eq!(browser.outcomes[&first], [Outcome::Durable, Outcome::Acked]);
}

#[test]
fn writes_of_a_document_that_is_not_held_read_first_across_a_reload_at_any_moment() {
    for steps in 0..7 {
        let (mut server, mut browser, _) = holding(Conflict::DeleteWins, r#"{"old":1}"#);
        browser.give(Input::Release(collection("notes")));
        browser.now.wall.0 += 1;
        write(&mut browser, whole_write(r#"{"n":1,"x":1}"#).unwrap());
        write(&mut browser, vote("a"));
        write(&mut browser, merge_patch(r#"{"x":null}"#).unwrap());
        let (object, context) = server.told(&note());
        browser.give(Input::Rows(ServerRows::one(&note(), object.encode(), context, Day::NONE)));

        for _ in 0..steps {
            assert_eq!(shown(&browser), r#"{"a":true,"n":2}"#);
            browser.settle_store();
            browser.deliver(&mut server);
        }
        browser.settle_store();
        browser.restart(false, 0);
        browser.settle(&mut server);
        assert_eq!(json(&server.object(&note())), r#"{"a":true,"n":2}"#, "after {steps} steps");
    }
}

#[test]
fn a_lost_read_does_not_make_a_refusal_uncertain() {
    let (mut server, mut browser, _) = holding(Conflict::DeleteWins, "{}");
    browser.write_on(&place("other", "absent"), vote("a"), Basis::Document(None));
    browser.disconnect();
    browser.settle(&mut server);
    assert_eq!(browser.replica.given_up()[0].failure, Failure::Refused(RequestError::NoDocument));
}

#[test]
fn the_next_addition_does_not_deliver_a_part_of_a_patch_that_was_given_up() {
    for is_uncertain in [false, true] {
        let (mut server, mut browser, _) = holding(Conflict::Lww, "{}");
        let session = browser.connection;
        write(&mut browser, vote("a"));
        if is_uncertain {
            fail(&mut server, &mut browser, false, UNKNOWN);
        }
        fail(&mut server, &mut browser, false, RequestError::ForgedContext);
        assert_eq!(shown(&browser), "{}");

        browser.settle_store();
        write(&mut browser, vote("b"));
        browser.settle(&mut server);
        assert_eq!(json(&server.object(&note())), r#"{"b":true,"n":1}"#);
        assert_ne!(browser.connection, session);
    }
}

#[test]
fn a_superseded_patch_counts_once_also_if_an_earlier_attempt_was_stored() {
    for is_stored in [false, true] {
        let (mut server, mut browser, _) = holding(Conflict::Lww, "{}");
        let id = write(&mut browser, vote("a"));
        if is_stored {
            fail(&mut server, &mut browser, true, UNKNOWN);
        }
        fail(&mut server, &mut browser, false, RequestError::Superseded { hlc: Hlc(1) });
        browser.settle(&mut server);
        assert_eq!(json(&server.object(&note())), r#"{"a":true,"n":1}"#);
        assert_eq!(browser.outcomes[&id], [Outcome::Durable, Outcome::Acked]);
    }
}

#[test]
fn a_patch_that_may_be_stored_is_uncertain_if_its_date_stays_refused() {
    let (mut server, mut browser, _) = holding(Conflict::Lww, "{}");
    let id = write(&mut browser, vote("a"));
    fail(&mut server, &mut browser, true, UNKNOWN);
    for _ in 0..2 {
        fail(&mut server, &mut browser, false, RequestError::Superseded { hlc: Hlc(u64::MAX) });
    }
    browser.settle(&mut server);
    assert_eq!(json(&server.object(&note())), r#"{"a":true,"n":1}"#);
    assert_eq!(browser.outcomes[&id], [Outcome::Durable, Outcome::GivenUp(Failure::Uncertain)]);
}

#[test]
fn a_crowded_document_takes_whole_patches_and_a_delete_that_has_missed_a_vote() {
    let (mut server, mut browser, mut other) = holding(Conflict::DeleteWins, r#"{"a":{"x":1}}"#);
    server.limits.crowd_sessions_max = 1;
    let id = write(&mut browser, vote("a"));
    browser.settle(&mut server);
    assert_eq!([shown(&browser), json(&server.object(&note()))], [r#"{"a":true,"n":1}"#; 2]);
    assert_eq!(browser.outcomes[&id], [Outcome::Durable, Outcome::AckedAtLeastOnce]);

    write(&mut browser, Operation::Delete);
    write(&mut other, vote("b"));
    other.settle(&mut server);
    fail(&mut server, &mut browser, false, RequestError::Crowded);
    browser.settle(&mut server);
    assert!(server.object(&note()).is_vacant());
}

#[test]
fn a_put_is_taken_although_its_tab_has_not_shown_the_last_vote_yet() {
    let (mut server, mut browser, mut other) = holding(Conflict::Lww, "{}");
    let context = browser.replica.read(&note()).unwrap().context;
    write(&mut other, vote("a"));
    other.settle(&mut server);
    browser.settle(&mut server);
    browser.write_on(&note(), whole_write(r#"{"n":7}"#).unwrap(), Basis::Document(Some(context)));
    assert_eq!(shown(&browser), r#"{"n":7}"#);
}

#[test]
fn waiting_patches_of_the_same_fields_are_one_entry() {
    let (mut server, mut browser, _) = holding(Conflict::Siblings, "{}");
    browser.disconnect();
    for name in ["a", "a", "a", "b"] {
        write(&mut browser, vote(name));
    }
    assert_eq!(browser.replica.pending_count(), 2);
    browser.settle(&mut server);
    assert_eq!(json(&server.object(&note())), r#"{"a":true,"b":true,"n":4}"#);
}

pub(super) fn over_quota() -> RequestError {
    RequestError::QuotaExceeded {
        quota: shoal_protocol::error::Quota::StoredBytes,
        scope: "app".into(),
        limit: 1,
    }
}

#[test]
fn a_write_over_a_quota_is_kept_beyond_its_session_and_delivered_when_there_is_room() {
    for days in [0, 40] {
        let (mut server, mut browser, _) = holding(Conflict::Siblings, r#"{"n":5}"#);
        let kept = write(&mut browser, vote("a"));
        fail(&mut server, &mut browser, false, over_quota());
        browser.now.wall.0 += days * DAY_MS;
        for _ in 0..3 {
            browser.connect(&mut server);
            browser.settle_store();
            fail(&mut server, &mut browser, false, over_quota());
        }
        assert_eq!(shown(&browser), r#"{"a":true,"n":6}"#);

        browser.settle(&mut server);
        assert_eq!(browser.outcomes[&kept], [Outcome::Durable, Outcome::Acked]);
        assert_eq!(json(&server.object(&note())), r#"{"a":true,"n":6}"#);
    }
}

#[test]
fn writes_over_a_quota_do_not_hold_up_the_delete_of_their_document() {
    let (mut server, mut browser, _) = holding(Conflict::Siblings, r#"{"n":5}"#);
    let writes =
        [vote("a"), vote("b"), Operation::Delete].map(|operation| write(&mut browser, operation));
    for _ in 0..2 {
        // An addition after one that was given up takes a new session.
        finish_reads(&mut server, &mut browser);
        browser.connect(&mut server);
        fail(&mut server, &mut browser, false, over_quota());
    }
    browser.settle_store();
    assert!(browser.deliver(&mut server) && server.object(&note()).is_vacant());
    assert!(
        writes.iter().all(|write| browser.outcomes[write] == [Outcome::Durable, Outcome::Acked])
    );
}

#[test]
fn a_delete_removes_a_patch_that_had_an_unknown_outcome_and_then_met_a_quota() {
    for is_stored in [true, false] {
        let (mut server, mut browser, _) = holding(Conflict::Siblings, r#"{"n":5}"#);
        write(&mut browser, vote("a"));
        write(&mut browser, Operation::Delete);
        fail(&mut server, &mut browser, is_stored, UNKNOWN);
        fail(&mut server, &mut browser, false, over_quota());
        browser.settle(&mut server);
        assert!(server.object(&note()).is_vacant());
    }
}

#[test]
fn a_write_over_a_quota_outlives_a_reload_and_its_session_unless_another_attempt_has_begun() {
    for (is_repeated, outcome) in
        [(false, Outcome::Acked), (true, Outcome::GivenUp(Failure::Uncertain))]
    {
        let (mut server, mut browser, _) = holding(Conflict::Siblings, r#"{"n":5}"#);
        let kept = write(&mut browser, vote("a"));
        fail(&mut server, &mut browser, false, over_quota());
        assert!(browser.flying.is_empty(), "the next attempt waits for its commit");
        if is_repeated {
            browser.settle_store();
            let (_, body) = browser.flying.pop_front().unwrap();
            server.write(browser.now.wall, browser.connection.unwrap(), &body).unwrap();
        }
        browser.restart(true, 0);
        write(&mut browser, vote("b"));
        browser.now.wall.0 += 100 * DAY_MS;
        browser.settle(&mut server);
        assert_eq!(browser.outcomes[&kept].last(), Some(&outcome));
        assert_eq!(json(&server.object(&note())), r#"{"a":true,"b":true,"n":7}"#);
    }
}

#[test]
fn a_write_that_is_forbidden_after_a_lost_ack_is_uncertain() {
    let (mut server, mut browser, _) = holding(Conflict::Lww, "{}");
    write(&mut browser, vote("a"));
    fail(&mut server, &mut browser, true, UNKNOWN);
    fail(&mut server, &mut browser, false, RequestError::Forbidden { grant: "write:app".into() });
    browser.settle_store();
    assert_eq!(browser.replica.given_up()[0].failure, Failure::Uncertain);
}

#[test]
fn a_rejected_write_is_retried_once() {
    let (mut server, mut browser, _) = holding(Conflict::DeleteWins, r#"{"n":5}"#);
    write(&mut browser, vote("a"));
    fail(&mut server, &mut browser, false, RequestError::Forbidden { grant: "write:app".into() });
    browser.settle_store();
    let entry = browser.replica.given_up()[0].entry;
    for id in [100, 101] {
        browser.give(Input::Retry(entry, WriteId(id)));
        browser.restart(true, 0);
    }
    browser.settle(&mut server);
    assert_eq!(json(&server.object(&note())), r#"{"a":true,"n":6}"#);
}

#[test]
fn writes_to_an_unavailable_collection_wait_and_let_others_pass() {
    let (mut server, mut browser, _) = holding(Conflict::Siblings, "{}");
    for key in 0..100 {
        browser.write(&Place { key: key.to_string().into(), ..place("cut off", "") }, add(1));
    }
    for _ in 0..32 {
        fail(
            &mut server,
            &mut browser,
            false,
            RequestError::Unavailable { replied: 1, needed: 2, region: None },
        );
    }
    write(&mut browser, vote("a"));
    browser.settle_store();
    assert!(
        matches!(browser.flying.back(), Some((_, DataRequest::Get(get))) if get.place == note())
    );
    browser.settle(&mut server);
    assert_eq!((browser.replica.pending_count(), browser.replica.given_up_count()), (0, 0));
}

#[test]
fn a_put_keeps_an_atomic_value_whole_online_and_offline() {
    let (mut server, mut browser, mut other) = holding(Conflict::DeleteWins, r#"{"n":1}"#);
    let atomic = |json| {
        let put = (vec!["state".to_owned()], Operation::Put { value: Value::json(json) });
        Operation::Patch(Patch::new(vec![put]).unwrap())
    };
    write(&mut other, atomic(r#"{"Open":{"until":9,"by":1}}"#));
    other.settle(&mut server);
    browser.settle(&mut server);

    // The office pays, and later the offline phone puts back the state that it still shows. As in
    // any field, the later value wins.
    browser.disconnect();
    write(&mut other, atomic(r#"{"Paid":{}}"#));
    other.settle(&mut server);
    browser.now.wall.0 += 1_000;
    write(&mut browser, whole_write(r#"{"n":2,"state":{"Open":{"by":1,"until":9}}}"#).unwrap());
    browser.settle(&mut server);
    other.settle(&mut server);
    assert_eq!(json(&server.object(&note())), r#"{"n":2,"state":{"Open":{"until":9,"by":1}}}"#);

    // Two puts without marks are concurrent.
    write(&mut browser, whole_write(r#"{"n":3,"state":{"A":{"x":1}}}"#).unwrap());
    write(&mut other, whole_write(r#"{"n":3,"state":{"B":{"y":1}}}"#).unwrap());
    browser.settle(&mut server);
    other.settle(&mut server);
    let both = json(&server.object(&note()));
    let variants = [r#"{"n":3,"state":{"A":{"x":1}}}"#, r#"{"n":3,"state":{"B":{"y":1}}}"#];
    assert!(variants.contains(&both.as_str()), "{both}");
}
