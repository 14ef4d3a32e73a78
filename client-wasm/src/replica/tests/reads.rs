//! What the read before the write of a document decides: which document it changes, which edits it
//! replaces, and when its fields end.

use shoal_protocol::codec;
use shoal_protocol::document::{Document, merge_patch, whole_write};

use super::documents::{fail, finish_reads, holding, json, vote, write};
use super::*;
use crate::replica::documents::Reads;
use crate::replica::journal::Record;
use crate::replica::outbox::Entry;

const CONFLICTS: [Conflict; 3] = [Conflict::Lww, Conflict::DeleteWins, Conflict::Siblings];

/// Lets a millisecond pass for all.
fn tick(browsers: [&mut Browser; 2]) {
    for browser in browsers {
        browser.now.wall.0 += 1;
    }
}

fn deliver(browser: &mut Browser, server: &mut Server, operation: Operation) {
    write(browser, operation);
    browser.settle(server);
}

fn assert_not_found(browser: &Browser, operation: &Operation) {
    let given_up = browser.replica.given_up();
    assert_eq!(given_up.len(), 1);
    assert_eq!(given_up[0].failure, Failure::Refused(RequestError::NoDocument));
    assert_eq!(given_up[0].operation, *operation);
}

#[test]
fn an_offline_change_of_a_deleted_document_is_rejected_with_its_value() {
    let changes = [(vote("paid"), Basis::Document(None)), (field("n", add(1)), Basis::Now)];
    for (change, basis) in changes {
        let (mut server, mut phone, mut office) = holding(Conflict::DeleteWins, r#"{"n":5}"#);
        phone.disconnect();
        phone.write_on(&note(), change.clone(), basis);
        deliver(&mut office, &mut server, Operation::Delete);
        phone.settle(&mut server);
        assert_not_found(&phone, &change);
        assert!(server.object(&note()).is_vacant());
    }
}

#[test]
fn a_document_that_is_created_again_takes_no_patch_of_the_deleted_one() {
    for (is_held, is_row_purged) in [(true, false), (true, true), (false, false)] {
        let (mut server, mut phone, mut office) = holding(Conflict::DeleteWins, r#"{"guest":1}"#);
        if !is_held {
            phone.give(Input::Release(collection("notes")));
        }
        phone.disconnect();
        write(&mut phone, vote("paid"));
        tick([&mut phone, &mut office]);
        deliver(&mut office, &mut server, Operation::Delete);
        if is_row_purged {
            server.remove_row(&note(), Day(1_037));
            let info = office.replica.keyspaces().next().unwrap().clone();
            office = Browser::holding(office.now, &info, &collection("notes"));
            for browser in [&mut phone, &mut office] {
                browser.now.wall.0 += 40 * DAY_MS;
            }
        }

        // The later put must pass on which document it is.
        for _ in 0..2 {
            deliver(&mut office, &mut server, whole_write(r#"{"guest":2}"#).unwrap());
        }
        phone.settle(&mut server);
        assert_not_found(&phone, &vote("paid"));
        assert_eq!(json(&server.object(&note())), r#"{"guest":2}"#);
    }
}

#[test]
fn an_offline_patch_outlives_the_puts_of_its_document() {
    let (mut server, mut phone, mut office) = holding(Conflict::DeleteWins, r#"{"guest":1}"#);
    deliver(&mut office, &mut server, Operation::Delete);
    deliver(&mut office, &mut server, whole_write(r#"{"guest":2}"#).unwrap());
    phone.settle(&mut server);

    phone.disconnect();
    write(&mut phone, vote("paid"));
    deliver(&mut office, &mut server, whole_write(r#"{"guest":3}"#).unwrap());
    phone.settle(&mut server);
    assert_eq!(json(&server.object(&note())), r#"{"guest":3,"n":1,"paid":true}"#);
}

#[test]
fn two_devices_that_create_a_document_at_once_can_both_patch_it() {
    let (mut server, mut one, mut other) = holding(Conflict::DeleteWins, "{}");
    deliver(&mut one, &mut server, Operation::Delete);
    other.settle(&mut server);

    // Both find the key absent before either has written it.
    for (browser, by) in [(&mut one, 1), (&mut other, 2)] {
        write(browser, whole_write(r#"{"n":0}"#).unwrap());
        write(browser, patch([("n", add(by))]));
        finish_reads(&mut server, browser);
    }
    for browser in [&mut one, &mut other] {
        browser.deliver(&mut server);
    }
    for browser in [&mut one, &mut other] {
        browser.settle(&mut server);
    }
    assert_eq!(json(&server.object(&note())), r#"{"n":3}"#);
}

#[test]
fn a_new_document_removes_the_hidden_fields_that_its_device_has_not_seen() {
    let (mut server, mut phone, mut office) = holding(Conflict::DeleteWins, r#"{"guest":1}"#);
    phone.disconnect();
    write(&mut phone, Operation::Delete);
    write(&mut phone, whole_write(r#"{"guest":2}"#).unwrap());
    office.now.wall.0 += 1_000;
    deliver(&mut office, &mut server, vote("paid"));
    phone.settle(&mut server);
    assert_eq!(json(&server.object(&note())), r#"{"guest":2}"#);
}

#[test]
fn a_connected_page_replaces_the_sales_before_its_write_and_keeps_those_after_it() {
    for conflict in CONFLICTS {
        for (is_sale_first, expected) in [(true, r#"{"n":50}"#), (false, r#"{"n":47}"#)] {
            for is_cut_off in [false, true] {
                let (mut server, mut page, mut shop) = holding(conflict, r#"{"n":10}"#);
                for is_sale in [is_sale_first, !is_sale_first] {
                    tick([&mut page, &mut shop]);
                    if is_sale {
                        deliver(&mut shop, &mut server, patch([("n", add(-3))]));
                    } else {
                        write(&mut page, merge_patch(r#"{"n":50}"#).unwrap());
                    }
                }
                // The page notices only now that its connection is gone.
                if is_cut_off {
                    page.disconnect();
                }
                page.settle(&mut server);
                assert_eq!(json(&server.object(&note())), expected, "{conflict:?}, {is_cut_off}");
            }
        }
    }
}

#[test]
fn a_write_is_not_bound_to_a_read_that_began_before_it() {
    let (mut server, mut page, mut shop) = holding(Conflict::Lww, r#"{"n":10}"#);
    write(&mut page, merge_patch(r#"{"n":40}"#).unwrap());
    page.settle_store();
    let (request, read) = page.flying.pop_front().unwrap();
    let response = server.serve(page.now.wall, page.connection.unwrap(), &read);

    tick([&mut page, &mut shop]);
    deliver(&mut shop, &mut server, patch([("n", add(-3))]));
    tick([&mut page, &mut shop]);
    write(&mut page, merge_patch(r#"{"n":50}"#).unwrap());
    page.give(Input::Response { request, response });
    page.settle(&mut server);
    assert_eq!(json(&server.object(&note())), r#"{"n":50}"#);
}

#[test]
fn a_connected_put_keeps_the_unseen_edits_of_its_unchanged_fields() {
    let superseded = RequestError::Superseded { hlc: Hlc(1) };
    for conflict in CONFLICTS {
        for refusal in [None, Some(superseded.clone()), Some(RequestError::Crowded)] {
            let (mut server, mut page, mut site) = holding(conflict, r#"{"n":0,"tags":[1]}"#);
            deliver(&mut site, &mut server, patch([("n", add(100)), ("tags", element(2))]));
            deliver(&mut site, &mut server, whole_write(r#"{"n":100,"tags":[1,2]}"#).unwrap());
            tick([&mut page, &mut site]);
            write(&mut page, whole_write(r#"{"n":0,"tags":[1],"title":true}"#).unwrap());
            if let Some(refusal) = refusal.clone() {
                fail(&mut server, &mut page, false, refusal);
            }
            page.settle(&mut server);
            let expected = r#"{"n":100,"tags":[1,2],"title":true}"#;
            assert_eq!(json(&server.object(&note())), expected, "{conflict:?}, {refusal:?}");
        }
    }
}

#[test]
fn the_fields_of_a_patch_end_with_their_document_also_if_it_arrives_after_that() {
    for conflict in [Conflict::Lww, Conflict::Siblings] {
        for (is_held, is_late) in [(true, false), (false, false), (false, true)] {
            let (mut server, mut phone, mut office) = holding(conflict, "{}");
            let end = WallTime(start().wall.0 + 5_000);
            let mut session = whole_write(r#"{"user":1}"#).unwrap();
            session.expire_by_default(Some(end));
            deliver(&mut office, &mut server, session);
            if !is_held {
                phone.give(Input::Release(collection("notes")));
            }

            phone.disconnect();
            tick([&mut phone, &mut office]);
            write(&mut phone, vote("seen"));
            phone.now.wall.0 += if is_late { 10_000 } else { 0 };
            phone.settle(&mut server);

            let shown_at = |wall| Document::of(&server.object(&note()).view(conflict, wall));
            assert_eq!(shown_at(start().wall).unwrap().json, r#"{"n":1,"seen":true,"user":1}"#);
            assert_eq!(shown_at(end), None, "{conflict:?}, {is_held}, {is_late}");
        }
    }
}

#[test]
fn a_keyspace_with_one_ack_takes_a_patch_without_a_read_quorum() {
    for (w, is_written) in [(1, true), (2, false)] {
        let (mut server, mut page, _) = holding(Conflict::DeleteWins, "{}");
        let class = ReplicationClass::new(3, 3, w);
        let kind = KeyspaceKind::merging(Conflict::DeleteWins);
        let spec = KeyspaceSpec { class, kind, ..keyspace().spec };
        page.give(Input::Keyspace(KeyspaceInfo { spec, ..keyspace() }));
        page.settle(&mut server);

        write(&mut page, vote("a"));
        page.settle_store();
        let (request, _) = page.flying.pop_front().unwrap();
        let error = RequestError::Unavailable { replied: 2, needed: 3, region: None };
        page.give(Input::Response { request, response: Err(error) });
        page.settle_store();
        assert_eq!(matches!(page.flying.front(), Some((_, DataRequest::Write(_)))), is_written);
    }
}

#[test]
fn a_slow_welcome_does_not_set_a_right_clock_back() {
    let (_, mut page) = pair();
    let wall = page.now.wall;
    let round_trip = std::time::Duration::from_secs(3);
    page.give(Input::Time(NodeTime { wall: WallTime(wall.0 - 2_900), round_trip }));
    assert_eq!(page.replica.time(wall), wall);

    // A node that is ahead proves that the clock is behind.
    let round_trip = std::time::Duration::from_millis(100);
    page.give(Input::Time(NodeTime { wall: WallTime(wall.0 + 400), round_trip }));
    assert_eq!(page.replica.time(wall), WallTime(wall.0 + 450));
}

#[test]
fn a_patch_that_was_in_flight_at_a_disconnection_reaches_no_other_document() {
    let next_documents = [None, Some(r#"{"guest":2}"#)];
    for (next, is_stored) in
        next_documents.into_iter().flat_map(|next| [(next, false), (next, true)])
    {
        let (mut server, mut phone, mut office) = holding(Conflict::DeleteWins, r#"{"guest":1}"#);
        write(&mut phone, vote("paid"));
        finish_reads(&mut server, &mut phone);
        if is_stored {
            let (_, request) = phone.flying.front().unwrap();
            server.write(phone.now.wall, phone.connection.unwrap(), request).unwrap();
        }
        phone.disconnect();

        deliver(&mut office, &mut server, Operation::Delete);
        if let Some(next) = next {
            deliver(&mut office, &mut server, whole_write(next).unwrap());
        }
        phone.settle(&mut server);
        assert_eq!(json(&server.object(&note())), next.unwrap_or_default());
        let failures: Vec<_> = phone.replica.given_up().into_iter().map(|it| it.failure).collect();
        assert_eq!(failures, Vec::from_iter((!is_stored).then_some(Failure::Uncertain)));
    }
}

#[test]
fn a_put_behind_an_addition_to_a_crowded_key_keeps_the_additions_of_others() {
    for conflict in CONFLICTS {
        let (mut server, mut phone, _) = holding(conflict, r#"{"n":10}"#);
        server.limits.crowd_sessions_max = 1;
        let info = phone.replica.keyspaces().next().unwrap().clone();
        let mut visitor = Browser::holding(start(), &info, &collection("notes"));
        deliver(&mut visitor, &mut server, patch([("n", add(20))]));
        phone.settle(&mut server);

        phone.disconnect();
        for shown in [31, 32] {
            write(&mut phone, patch([("n", add(1))]));
            write(&mut phone, whole_write(&format!(r#"{{"n":{shown},"seen":true}}"#)).unwrap());
        }
        deliver(&mut visitor, &mut server, patch([("n", add(100))]));
        phone.settle(&mut server);
        assert_eq!(json(&server.object(&note())), r#"{"n":132,"seen":true}"#, "{conflict:?}");
    }
}

#[test]
fn behind_a_vote_at_a_busy_crowded_key_only_a_write_of_its_number_is_refused() {
    let cases = [
        (merge_patch(r#"{"n":0}"#).unwrap(), r#"{"n":111}"#, 1),
        (merge_patch(r#"{"m":0}"#).unwrap(), r#"{"m":0,"n":111}"#, 0),
        (Operation::Delete, "", 0),
    ];
    for (operation, expected, refused_count) in cases {
        let (mut server, mut page, _) = holding(Conflict::DeleteWins, r#"{"n":10}"#);
        server.limits.crowd_sessions_max = 1;
        let info = page.replica.keyspaces().next().unwrap().clone();
        let mut visitor = Browser::holding(start(), &info, &collection("notes"));
        deliver(&mut visitor, &mut server, patch([("n", add(100))]));

        write(&mut page, patch([("n", add(1))]));
        write(&mut page, operation);
        page.settle(&mut server);
        assert_eq!(json(&server.object(&note())), expected);
        assert_eq!(page.replica.given_up_count(), refused_count);
    }
}

#[test]
fn a_field_of_a_map_that_the_page_does_not_hold_ends_with_its_document() {
    let (mut server, mut page, mut office) = holding(Conflict::Lww, "{}");
    let end = WallTime(start().wall.0 + 5_000);
    let mut session = whole_write(r#"{"user":1}"#).unwrap();
    session.expire_by_default(Some(end));
    deliver(&mut office, &mut server, session);
    page.give(Input::Release(collection("notes")));

    page.write(&note(), field("seen", Operation::Put { value: Value::json("true") }));
    page.settle(&mut server);
    assert_eq!(json(&server.object(&note())), r#"{"seen":true,"user":1}"#);
    assert!(server.object(&note()).is_absent(Conflict::Lww, end));
}

#[test]
fn a_restored_page_repeats_its_own_patch_although_the_original_has_written_the_key() {
    let (mut server, mut original, _) = holding(Conflict::DeleteWins, "{}");
    original.disconnect();
    original.write(&place("other", "count"), add(1));
    original.settle_store();
    let mut copy = original.copy();
    original.restart(true, 0);
    deliver(&mut original, &mut server, vote("a"));
    copy.settle(&mut server);
    let given_up_count = copy.replica.given_up().len();

    write(&mut copy, vote("b"));
    finish_reads(&mut server, &mut copy);
    copy.disconnect();
    copy.settle(&mut server);
    assert_eq!(json(&server.object(&note())), r#"{"a":true,"b":true,"n":2}"#);
    assert_eq!(copy.replica.given_up().len(), given_up_count);
}

#[test]
fn an_offline_update_ends_with_its_document_also_if_that_was_prolonged_before() {
    let (mut server, mut phone, mut office) = holding(Conflict::Lww, "{}");
    let early = WallTime(start().wall.0 + 5_000);
    let late = WallTime(start().wall.0 + 9_000);
    let until = |end, mut operation: Operation| {
        operation.expire_by_default(Some(end));
        operation
    };
    deliver(&mut office, &mut server, until(early, whole_write(r#"{"email":1}"#).unwrap()));
    phone.settle(&mut server);
    phone.disconnect();
    tick([&mut phone, &mut office]);
    deliver(&mut office, &mut server, until(late, whole_write(r#"{"email":1}"#).unwrap()));

    tick([&mut phone, &mut office]);
    write(&mut phone, until(early, merge_patch(r#"{"email":2}"#).unwrap()));
    phone.settle(&mut server);
    let stored = server.object(&note());
    assert_eq!(json(&stored), r#"{"email":2}"#);
    assert_eq!(stored.expiry_at(&["email".into()], Conflict::Lww, start().wall), Some(late));
}

#[test]
fn an_addition_that_format_10_has_stored_without_a_read_is_rejected_if_its_document_is_gone() {
    let (mut server, mut phone, mut office) = holding(Conflict::DeleteWins, r#"{"n":5}"#);
    phone.disconnect();
    let addition = patch([("n", add(1))]);
    write(&mut phone, addition.clone());
    phone.settle_store();
    let key = Record::Entry(EntryId(1)).key();
    let stored = phone.history.last_mut().unwrap().get_mut(&key).unwrap();
    let entry: Entry = codec::decode(stored).unwrap();
    let reads = Some(Reads { is_due: false, count: 0 });
    *stored = codec::encode(&Entry { reads, ..entry }).freeze();

    deliver(&mut office, &mut server, Operation::Delete);
    phone.restart(true, 0);
    phone.settle(&mut server);
    assert_not_found(&phone, &addition);
}
