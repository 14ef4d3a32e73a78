//! Roles with `create` and `fields=`, and the groups of a service.

use shoal_protocol::client::{BatchItem, OfflineTerms, Operate, OperateOnCopy};
use shoal_protocol::conditional::Version;
use shoal_protocol::document::{merge_patch, whole_write};
use shoal_protocol::id::Actor;
use shoal_protocol::object::Operation;
use shoal_protocol::transaction::{ActionKind, KeyAction, Transaction};
use shoal_sim::cluster::teams::addition;

use super::*;

const TITLE: &str = r#"{"title":"a"}"#;
const STATE: &str = r#"{"state":"approved"}"#;

fn operate(place: Place, operation: Operation) -> ClientRequest {
    ClientRequest::Data(DataRequest::Operate(Operate { operation, ..addition(place) }))
}

fn transact(teams: &mut Teams, places: &[Place], change: &Change) -> ClientRequest {
    let action = |place: &Place| KeyAction {
        place: place.clone(),
        kind: ActionKind::Write(change.clone()),
        fence: None,
        options: Default::default(),
    };
    let actions = places.iter().map(action).collect();
    let idempotency_key = fresh_key(teams);
    ClientRequest::Transaction(Box::new(Transaction {
        actions,
        idempotency_key,
        is_sent_once: true,
        turn: None,
    }))
}

fn overwrite(json: &'static str) -> Change {
    Change::Put { value: Value::json(json), condition: Condition::Always }
}

#[test]
fn an_author_only_creates_and_a_drafter_never_changes_the_state() {
    play(&[Rule::CreatesNeedAbsentKeys, Rule::UnlistedFieldsStay], |teams| {
        let group = teams.project(&[(BOB, "author"), (EVE, "drafter")]);
        for (user, operation, wanted) in [
            (BOB, whole_write(STATE), "forbidden"),
            (BOB, whole_write(TITLE), "ok"),
            (BOB, whole_write(TITLE), "forbidden"),
            (BOB, Ok(Operation::Delete), "forbidden"),
            (EVE, whole_write(TITLE), "ok"),
            (EVE, merge_patch(STATE), "forbidden"),
            (ADA, merge_patch(STATE), "ok"),
            (EVE, merge_patch(TITLE), "ok"),
            (EVE, merge_patch(r#"{"state":null}"#), "forbidden"),
            (EVE, whole_write(TITLE), "forbidden"),
            (EVE, Ok(Operation::Delete), "forbidden"),
        ] {
            let request = operate(teams.place(group, "k"), operation.unwrap());
            expect(teams, user, request, wanted)?;
        }

        let item = |key| {
            BatchItem::Operate(Operate {
                operation: whole_write(TITLE).unwrap(),
                ..addition(teams.place(group, key))
            })
        };
        let batch = ClientRequest::Batch(vec![item("k"), item("new")]);
        expect(teams, BOB, batch, "forbidden ok")
    });
}

#[test]
fn an_outdated_row_does_not_restrict_a_promoted_member() {
    play(&[Rule::DenialsNeedLaterReads], |teams| {
        let group = teams.project(&[(BOB, "author")]);
        let put = operate(teams.place(group, "k"), whole_write(TITLE).unwrap());
        expect(teams, BOB, put.clone(), "ok")?;
        teams.demand(
            ADA,
            1,
            &change(group, SetRole { user: user_id(BOB), role: "drafter".into() }),
        );
        expect(teams, BOB, put, "ok")
    });
}

#[test]
fn an_action_of_a_transaction_is_restricted_like_its_single_write() {
    play(&[], |teams| {
        let group = teams.project(&[(BOB, "author"), (EVE, "drafter")]);
        let place = Place { keyspace: teams.stock, ..teams.place(group, "k") };
        let put = |json: &'static str, condition| {
            ActionKind::Write(Change::Put { value: Value::json(json), condition })
        };
        let patch = |json: &'static str| {
            ActionKind::Write(Change::Patch {
                patch: Value::json(json),
                filter: None,
                condition: Condition::Always,
                rules: None,
            })
        };
        for (user, kind, fence, wanted) in [
            (BOB, put(STATE, Condition::Absent), None, "forbidden"),
            (BOB, put(TITLE, Condition::Absent), Some(Version(9)), "forbidden"),
            (BOB, put(TITLE, Condition::Absent), None, "ok"),
            (BOB, patch(TITLE), None, "forbidden"),
            (EVE, patch(TITLE), None, "ok"),
            (EVE, patch(STATE), None, "forbidden"),
            (EVE, put(TITLE, Condition::Always), None, "forbidden"),
            (
                EVE,
                ActionKind::Write(Change::Delete { condition: Condition::Always }),
                None,
                "forbidden",
            ),
            (EVE, ActionKind::Get, None, "forbidden"),
        ] {
            if let ActionKind::Write(change) = kind.clone() {
                let write = Some(Box::new(ConditionalWrite {
                    change,
                    fence,
                    idempotency_key: fresh_key(teams),
                    options: Default::default(),
                }));
                let proposal = Proposal {
                    place: Place { key: "single".into(), ..place.clone() },
                    write,
                    is_failover: false,
                };
                expect(teams, user, ClientRequest::Data(DataRequest::Propose(proposal)), wanted)?;
            }

            let idempotency_key = fresh_key(teams);
            let other = Place { key: idempotency_key.slot.to_string().into(), ..place.clone() };
            let actions = vec![
                KeyAction { place: place.clone(), kind, fence, options: Default::default() },
                KeyAction {
                    place: other.clone(),
                    kind: put(TITLE, Condition::Absent),
                    fence: None,
                    options: Default::default(),
                },
            ];
            let transaction =
                Transaction { actions, idempotency_key, is_sent_once: true, turn: None };
            expect(teams, user, ClientRequest::Transaction(Box::new(transaction)), wanted)?;
            same(state_at(teams, ADA, other).value.is_some(), wanted == "ok")?;
        }

        let lock = propose(
            teams,
            place,
            Some(Change::Acquire { value: Value::json(TITLE), lease_ms: 5_000 }),
        );
        expect(teams, EVE, lock, "forbidden")
    });
}

#[test]
fn a_restricted_patch_replaces_no_parent_and_ends_no_lease() {
    const CITY: &str = r#"{"place":{"city":"x"}}"#;
    play(&[Rule::UnlistedFieldsStay], |teams| {
        let group = teams.project(&[(EVE, "drafter")]);
        for (user, before, json, wanted) in [
            (EVE, overwrite("[1]"), "{}", "not_an_object"),
            (EVE, overwrite(r#"{"place":"secret"}"#), CITY, "not_an_object"),
            (ADA, overwrite(r#"{"place":"secret"}"#), CITY, "ok"),
            (EVE, overwrite(r#"{"place":"secret","extra":1}"#), r#"{"extra":{"a":1}}"#, "ok"),
            (EVE, overwrite(r#" {"place": {"zip":1}}"#), CITY, "ok"),
            (EVE, overwrite(STATE), CITY, "ok"),
            (EVE, Change::Acquire { value: Value::json(STATE), lease_ms: 60_000 }, TITLE, "held"),
        ] {
            let patch = Change::Patch {
                patch: Value::json(json),
                filter: None,
                condition: Condition::Always,
                rules: None,
            };
            for is_single in [true, false] {
                let key = fresh_key(teams).slot.to_string().into();
                let other = Place { keyspace: teams.stock, ..teams.place(group, "other") };
                let place = Place { key, ..other.clone() };
                let setup = propose(teams, place.clone(), Some(before.clone()));
                expect(teams, ADA, setup, "ok")?;

                let request = if is_single {
                    propose(teams, place.clone(), Some(patch.clone()))
                } else {
                    transact(teams, &[place.clone(), other], &patch)
                };
                let found = match teams.call(user, 0, request) {
                    Ok(ClientResponse::Decided(Err(unmet))) => unmet.code().to_owned(),
                    Ok(ClientResponse::Transacted(Err(actions))) => {
                        actions[0].unmet.code().to_owned()
                    }
                    response => code(&response),
                };
                same(found, wanted)?;
                same(state_at(teams, ADA, place).value.as_ref() != before.value(), wanted == "ok")?;
            }
        }
        Ok(())
    });
}

#[test]
fn a_transaction_that_only_deletes_needs_the_right_to_delete() {
    play(&[], |teams| {
        let group = teams.project(&[(BOB, "moderator"), (EVE, "drafter")]);
        let places =
            ["a", "b"].map(|key| Place { keyspace: teams.stock, ..teams.place(group, key) });
        let put = overwrite(TITLE);
        let delete = Change::Delete { condition: Condition::Always };
        for (user, change, wanted, exists) in [
            (ADA, &put, "ok", true),
            (EVE, &delete, "forbidden", true),
            (BOB, &delete, "ok", false),
            (BOB, &put, "forbidden", false),
        ] {
            let request = transact(teams, &places, change);
            expect(teams, user, request, wanted)?;
            same(
                places.clone().map(|place| state_at(teams, ADA, place).value.is_some()),
                [exists; 2],
            )?;
        }
        Ok(())
    });
}

#[test]
fn the_removal_of_an_offline_write_takes_only_listed_fields() {
    play(&[Rule::UnlistedFieldsStay], |teams| {
        let group = teams.project(&[(EVE, "drafter")]);
        for (key, stored, wanted) in [("a", TITLE, "ok"), ("b", STATE, "forbidden")] {
            let place = teams.place(group, key);
            expect(teams, ADA, operate(place.clone(), merge_patch(stored).unwrap()), "ok")?;
            let Ok(ClientResponse::Got(got)) = teams.call(EVE, 0, read(place.clone())) else {
                panic!()
            };
            let seen = Object::decode(&got.object).unwrap();

            let terms =
                OfflineTerms { date: seen.hlc_max(), removal: seen.removal(Actor(0)).encode() };
            let request = OperateOnCopy {
                place,
                operation: merge_patch(TITLE).unwrap(),
                seen: None,
                contexts: vec![got.context],
                offline: Some(Box::new(terms)),
                level: None,
                addition: None,
            };
            expect(teams, EVE, ClientRequest::Data(DataRequest::OperateOnCopy(request)), wanted)?;
        }
        Ok(())
    });
}

#[test]
fn a_service_adds_and_removes_members_of_a_group_that_needs_no_admin() {
    play(&[], |teams| {
        let group = Nonce([1; 16]).service_group_id("project");
        let add =
            |user, role: &str| change(group, SetRole { user: user_id(user), role: role.into() });
        for (user, request, wanted) in [
            (OPERATOR, add(BOB, "editor"), "not_found"),
            (OPERATOR, create("guild", 1), "bad_request"),
            (OPERATOR, create("project", 1), "ok"),
            (OPERATOR, add(BOB, "editor"), "ok"),
            (OPERATOR, create("project", 1), "ok"),
            (BOB, write(teams.place(group, "k")), "ok"),
            (BOB, change(group, Leave), "ok"),
            (OPERATOR, add(EVE, "admin"), "ok"),
            (EVE, change(group, Leave), "last_admin"),
            (OPERATOR, change(group, Remove(user_id(EVE))), "ok"),
            (OPERATOR, add(EVE, "viewer"), "ok"),
        ] {
            expect(teams, user, request, wanted)?;
        }
        same([BOB, EVE].map(|user| is_listed(teams, user, group)), [false, true])
    });
}
