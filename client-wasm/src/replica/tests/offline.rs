//! Offline writes: at purged keys, and the rows of the table in docs/design/fields.md, also at
//! crowded keys and across a reload.

use shoal_protocol::document::{Document, merge_patch, whole_write};

use super::documents::{holding, write};
use super::*;

/// The first value of the field `f`, the steps of a `desk` and an offline `phone`, and what `f`
/// then shows under `lww` and under `siblings`. `blind` is a phone that does not hold the key.
const ROWS: &[[&str; 4]] = &[
    ["10", "desk add -3; phone write 50", "50", "47"],
    ["10", "desk add -3; blind write 50", "50", "50"],
    ["10", "desk add -3; phone single 50", "50", "47"],
    ["10", "phone write 50; desk add -3", "47", "47"],
    ["10", "blind write 50; desk add -3", "47", "47"],
    ["10", "phone add -3; desk write 50", "47", "47"],
    ["10", "desk add -3; phone write 50; desk add -1", "46", "46"],
    ["10", "desk add -3; phone write 50; phone add -1", "49", "46"],
    ["10", "desk add -3; phone put 10", "7", "7"],
    ["10", "phone add -3; desk put 10", "7", "7"],
    ["10", "desk add -3; desk put 7; phone put 10", "7", "7"],
    ["[1]", "desk append 9; desk put [1,9]; phone put [1]", "[1,9]", "[1,9]"],
    ["[1,2]", "desk remove 1; desk put [2]; phone put [1,2]", "[2]", "[2]"],
    ["10", "phone write true; desk write false", "false", "true false"],
    ["10", "blind write true; desk write false", "false", "true false"],
    ["10", r#"phone write true; desk write {"a":1}"#, r#"true {"a":1}"#, r#"true {"a":1}"#],
    ["10", r#"desk write {"a":1}; phone write true"#, "true", r#"{"a":1} true"#],
    ["", "desk write 0; desk add 1; phone write 0; phone add 2", "3", "3"],
    ["10", "phone write 50; desk write null", "50", "50"],
    ["10", "desk add -3; phone write null", "", "-3"],
    ["10", "desk put 50; phone delete", "", "50"],
    ["10", "phone delete; desk put 50", "50", "50"],
    ["10", "blind delete; desk put 50", "50", "50"],
    ["[3,1,2]", "desk remove 1; phone remove 2", "[3]", "[3]"],
    ["[3,1,3]", "phone append 9; desk append 8; phone append 8", "[3,1,3,9,8]", "[3,1,3,9,8]"],
    ["[1]", "desk append 9; phone remove 9", "[1]", "[1,9]"],
    ["[1]", "phone remove 9; desk append 9", "[1,9]", "[1,9]"],
    ["[1,2]", "phone remove 1; desk put [1,2]", "[2]", "[2]"],
    ["[1,2]", "desk remove 1; phone write [1,7]", "[1,7]", "[7]"],
    ["", "desk lease 10; phone add -1; desk wait", "", ""],
    ["", "desk lease 10; desk add -1; desk wait; desk add 5", "5", "5"],
    ["", "desk count 1; phone count 2; phone count 4", "7", "7"],
    ["", "desk count 1; phone count 2; desk wait", "", ""],
    ["", "desk count 1; desk wait; desk count 2", "2", "2"],
    ["", "desk count 1; desk wait; blind count 2", "2", "2"],
    ["", "desk count 1; desk wait; phone count 2", "2", "2"],
    ["", "phone count 1; desk wait; phone count 2", "2", "2"],
    ["", "desk lease 10; desk wait; desk count 2; desk wait", "", ""],
    ["", "desk lease 10; desk wait; phone count 2; desk wait", "", ""],
    ["10", "desk count 1; desk wait; desk count 2; desk wait", "13", "13"],
    ["10", "phone count 1; desk wait; phone count 2", "13", "13"],
    ["10", "blind count 1; desk wait; blind count 2", "13", "13"],
];

#[test]
fn offline_writes_show_at_a_key_that_tombstone_gc_has_purged() {
    for (first, offline, expected) in [
        (add(1), vec![add(2)], View::Counter(3)),
        (add(1), vec![add(2), Operation::CounterReset, add(4)], View::Counter(4)),
        (element(1), vec![element(2), element(3)], set(&[1, 2, 3])),
        (element(1), vec![element(2), Operation::Delete, element(3)], set(&[3])),
        (replace("1"), vec![replace("2")], register(&["2"])),
    ] {
        let (mut server, mut browser) = pair();
        browser.write(&note(), first);
        browser.settle(&mut server);
        server.purge(&note(), Day(900));
        browser.settle(&mut server);

        browser.disconnect();
        for operation in offline {
            browser.write(&note(), operation);
        }
        assert_eq!(browser.view(&note()).as_ref(), Ok(&expected));
        browser.settle(&mut server);
        assert_eq!(server.object(&note()).view(Conflict::Siblings, browser.now.wall), expected);
    }
}

#[test]
fn an_offline_write_replaces_what_is_older_and_nothing_newer() {
    for [first, steps, latest, all] in ROWS {
        for (conflict, expected) in
            [(Conflict::Lww, latest), (Conflict::DeleteWins, latest), (Conflict::Siblings, all)]
        {
            for is_crowded in [false, true] {
                assert_eq!(
                    play(conflict, first, steps, is_crowded),
                    *expected,
                    "{steps}, {conflict:?}, crowded: {is_crowded}"
                );
            }
        }
    }
}

#[test]
fn an_offline_write_replaces_the_earlier_writes_of_its_session_after_the_clock_has_gone_back() {
    for earlier in ["append 1", "add 1", "write true"] {
        let (mut server, mut phone, _) = holding(Conflict::Lww, "{}");
        phone.give(Input::Release(collection("notes")));
        phone.now.wall.0 += 30_000;
        let operation = operation(earlier, phone.now.wall);
        write(&mut phone, operation);
        phone.settle(&mut server);

        phone.now.wall.0 -= 25_000;
        for _ in 0..3 {
            phone.settle(&mut server);
            phone.restart(false, 0);
        }
        write(&mut phone, Operation::Delete);
        phone.settle(&mut server);
        assert_eq!(
            server.object(&note()).view(Conflict::Lww, phone.now.wall),
            View::Absent,
            "{earlier}"
        );
    }
}

/// Returns all values of `f`, with the shown one last.
fn play(conflict: Conflict, first: &str, steps: &str, is_crowded: bool) -> String {
    let (mut server, mut phone, mut desk) =
        holding(conflict, &if first.is_empty() { "{}".into() } else { document(first) });
    if is_crowded {
        server.limits.crowd_sessions_max = 1;
    }
    if steps.contains("blind") {
        phone.give(Input::Release(collection("notes")));
    }
    phone.disconnect();

    for step in steps.split("; ") {
        let (who, what) = step.split_once(' ').unwrap();
        desk.now.wall.0 += if what == "wait" { LEASE_MS } else { 10 };
        phone.now.wall = desk.now.wall;
        if let Some(value) = what.strip_prefix("single ") {
            phone.write(
                &note(),
                field("f", Operation::Replace { value: Value::json(value.to_owned()) }),
            );
        } else if what != "wait" {
            let operation = operation(what, desk.now.wall);
            write(if who == "desk" { &mut desk } else { &mut phone }, operation);
        }
        desk.settle(&mut server);
    }
    phone.settle_store();
    phone.restart(false, 0);
    phone.settle(&mut server);
    assert_eq!([phone.replica.given_up(), desk.replica.given_up()], [[], []], "{steps}");

    let Some(shown) = Document::of(&server.object(&note()).view(conflict, desk.now.wall)) else {
        return String::new();
    };
    let only = shown
        .json
        .strip_prefix(r#"{"f":"#)
        .and_then(|rest| rest.strip_suffix('}'))
        .unwrap_or_default();
    shown.conflicts.get("f").map_or(only.to_owned(), |values| values.join(" "))
}

fn operation(text: &str, wall: WallTime) -> Operation {
    let Some((verb, argument)) = text.split_once(' ') else { return Operation::Delete };
    let edit = |edit: fn(i64) -> Operation| {
        Operation::Patch(
            Patch::new(vec![(vec!["f".into()], edit(argument.parse().unwrap()))]).unwrap(),
        )
    };
    let mut operation = match verb {
        "add" | "count" => edit(add),
        "append" => edit(element),
        "remove" => edit(|n| Operation::SetRemove { element: Element::Int(n) }),
        "put" => whole_write(&document(argument)).unwrap(),
        _ => merge_patch(&document(argument)).unwrap(),
    };
    operation.expire_by_default(
        matches!(verb, "lease" | "count").then_some(WallTime(wall.0 + LEASE_MS)),
    );
    operation
}

fn document(value: &str) -> String {
    format!(r#"{{"f":{value}}}"#)
}

/// The lifetime of a value that is written with `lease`, and of an addition with `count`.
const LEASE_MS: u64 = 1_000;
