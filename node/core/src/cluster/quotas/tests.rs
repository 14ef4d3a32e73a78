//! The rules of storage quotas, with measurements that the test supplies.

use std::collections::BTreeSet;

use shoal_protocol::causality::Dot;
use shoal_protocol::id::{Actor, NodeId, Partition};
use shoal_protocol::object::{Element, Mint, Operation, Patch, Value, bind};
use shoal_protocol::time::Hlc;

use super::*;

const APP: KeyspaceId = KeyspaceId(1);
const CLASS: ReplicationClass = ReplicationClass::new(3, 0, 0);
const NOW: Instant = Instant(1_000_000);

fn quotas(limits: &[(&str, u64)]) -> Quotas {
    let limits = limits
        .iter()
        .map(|(scope, bytes)| (scope.parse::<QuotaScope>().unwrap().target, *bytes))
        .collect();
    let mut quotas = Quotas::default();
    let name = KeyspaceName::new("app").unwrap();
    quotas.set_limits(
        NOW,
        [(APP, KeyspaceQuotas { name, class: CLASS, is_lww: false, is_hidden: false, limits })]
            .into(),
    );
    quotas
}

fn subtree(collection: &str) -> Subtree {
    Subtree { keyspace: APP, collection: collection.to_owned().into() }
}

const fn live(live: u64) -> SubtreeBytes {
    SubtreeBytes { live, deleted: 0 }
}

fn place(collection: &str) -> Place {
    Place { keyspace: APP, collection: subtree(collection).collection, key: "k".into() }
}

fn key() -> RowKey {
    RowKey::new(Partition { class: CLASS, index: 0 }, &place("c"))
}

/// Returns the delta of a value of `bytes`, or of a delete if that is 0.
fn write(n: u64, bytes: usize, seen: &Object) -> Object {
    let operation = if bytes == 0 {
        Operation::Delete
    } else {
        Operation::Replace { value: Value::json("1".repeat(bytes)) }
    };
    bind(
        &operation,
        &Mint { dot: Dot { actor: Actor(1), n }, prev: n - 1, hlc: Hlc(n), total: None },
        seen,
    )
    .unwrap()
}

/// Returns the delta of a patch of one field.
fn patch(actor: u64, parts: Vec<Operation>, seen: &Object) -> Object {
    let parts = parts.into_iter().map(|part| (vec!["tags".to_owned()], part)).collect();
    let mint =
        Mint { dot: Dot { actor: Actor(actor), n: 256 }, prev: 0, hlc: Hlc(actor), total: None };
    bind(&Operation::Patch(Patch::new(parts).unwrap()), &mint, seen).unwrap()
}

#[test]
fn all_enclosing_quotas_apply_and_an_own_quota_replaces_the_pattern() {
    let quotas = quotas(&[("app", 1), ("app/*", 2), ("app/user:*", 3), ("app/user:ada", 4)]);
    let limits = |name| {
        quotas
            .limits_of(&place(name))
            .iter()
            .map(|limit| limit.bytes.to_string())
            .collect::<String>()
    };
    assert_eq!(
        ["", ":x", "users", "user:adam", "user:ada/lists", "user::x"].map(limits),
        ["1", "12", "12", "123", "124", "123"]
    );
}

#[test]
fn a_full_quota_admits_repetitions_and_deletes_and_bounds_the_rest() {
    let quotas = quotas(&[("app/c", 10_000)]);
    let absent = Object::default();
    let stored = write(1, 100, &absent);
    let admitted = |used| {
        quotas.note_totals(NOW, &[(subtree("c"), live(used))]);
        let larger = write(2, 200, &stored);
        let smaller = write(2, 50, &stored);
        let delete = write(2, 0, &stored);
        let cases = [
            (&stored, &larger),
            (&stored, &smaller),
            (&absent, &delete),
            (&stored, &delete),
            (&stored, &stored),
        ];
        cases.map(|(current, delta)| quotas.admit(NOW, &key(), current, delta).is_ok())
    };
    assert_eq!(admitted(10_000), [false, true, true, true, true]);
    assert_eq!(admitted(10_000 + FAR_BYTES_MIN), [false, false, false, true, true]);
    assert_eq!(admitted(9_999), [true; 5]);
}

#[test]
fn far_above_a_quota_a_delete_cannot_leave_much_more_than_it_removes() {
    let quotas = quotas(&[("app/c", 10_000)]);
    let absent = Object::default();
    let stored = write(1, 1, &absent);
    let invented = (2..40).fold(stored.clone(), |seen, actor| {
        let mint =
            Mint { dot: Dot { actor: Actor(actor), n: 1 }, prev: 0, hlc: Hlc(1), total: None };
        merge(
            &seen,
            &bind(&Operation::Replace { value: Value::json("1".repeat(2)) }, &mint, &absent)
                .unwrap(),
        )
    });
    quotas.note_totals(NOW, &[(subtree("c"), live(10_000 + FAR_BYTES_MIN))]);
    let admitted = [&stored, &invented]
        .map(|seen| quotas.admit(NOW, &key(), &stored, &write(2, 0, seen)).is_ok());
    assert_eq!(admitted, [true, false]);
}

#[test]
fn a_full_quota_admits_the_removal_of_the_elements_that_an_array_shows() {
    let removals = |from: i64, to: i64| -> Vec<Operation> {
        (from..to).map(|n| Operation::SetRemove { element: Element::Int(n) }).collect()
    };
    let value = Value::json(format!("{:?}", Vec::from_iter(0..200)));
    let written = patch(1, vec![Operation::Put { value }], &Object::default());
    let stored = merge(&written, &patch(2, removals(0, 1), &written));

    let quotas = quotas(&[("app/c", 10_000)]);
    let admitted = |used| {
        quotas.note_totals(NOW, &[(subtree("c"), live(used))]);
        [(1, 2), (0, 200), (200, 201), (199, 400)].map(|(from, to)| {
            quotas.admit(NOW, &key(), &stored, &patch(3, removals(from, to), &stored)).is_ok()
        })
    };
    assert_eq!(admitted(10_000), [true, true, true, false]);
    assert_eq!(admitted(10_000 + FAR_BYTES_MIN), [true, true, false, false]);
}

#[test]
fn removed_elements_are_residue_and_make_no_room_in_a_full_quota() {
    let put = |count| vec![Operation::Put { value: Value::json(format!("{:?}", vec![1; count])) }];
    let written = patch(1, put(1_000), &Object::default());
    let stored = merge(
        &written,
        &patch(2, vec![Operation::SetRemove { element: Element::Int(1) }], &written),
    );
    assert!([&written, &stored].iter().all(|object| residue_bytes(&key(), object) > 3_000));

    let quotas = quotas(&[("app/c", 10_000)]);
    quotas.note_totals(NOW, &[(subtree("c"), live(10_000))]);
    let admitted = [&written, &stored]
        .map(|row| quotas.admit(NOW, &key(), row, &patch(3, put(500), row)).is_ok());
    assert_eq!(admitted, [true, false]);
}

#[test]
fn new_rows_count_before_they_are_measured_and_nothing_counts_twice() {
    let quotas = quotas(&[("app/*", 10_000)]);
    let absent = Object::default();
    let row = write(1, 1_000, &absent);
    let admitted = |count, current, delta: &Object| {
        (0..count).filter(|_| quotas.admit(NOW, &key(), current, delta).is_ok()).count()
    };
    assert_eq!([admitted(100, &row, &write(2, 1_001, &row)), admitted(6, &absent, &row)], [100, 6]);
    quotas.note_totals(NOW, &[(subtree("c"), live(6_300))]);
    assert_eq!(admitted(100, &absent, &row), 4);
    quotas.note_merged(NOW, &key(), &write(2, 0, &row));
    assert_eq!(admitted(1, &absent, &row), 1);
}

#[test]
fn a_flood_of_collections_neither_displaces_a_full_one_nor_delays_a_growing_one() {
    let quotas = quotas(&[("app/*", 1 << 30)]);
    quotas.note_totals(NOW, &[(subtree("full"), live(1 << 30))]);
    quotas.admit_unread(NOW, &place("growing"), 1 << 27, true).unwrap();
    for user in 0..2 * ledger::ENTRIES_MAX {
        quotas.admit_unread(NOW, &place(&user.to_string()), 9, true).unwrap();
    }

    let due = quotas.ledger().due(NOW, 4);
    assert!(due.len() == 2 && due.contains(&subtree("growing")), "{due:?}");
    assert!(quotas.ledger().backlog_count < ledger::ENTRIES_MAX / 2);
    assert!(quotas.admit_unread(NOW, &place("full"), 9, true).is_err());
}

#[test]
fn a_round_that_misses_a_node_lowers_no_use_and_the_next_one_asks_another() {
    let quotas = quotas(&[("app", 100)]);
    let mut rounds = UsageRounds::default();
    let alive = BTreeSet::from([NodeId(1), NodeId(2)]);
    quotas.note_totals(NOW, &[(subtree(""), live(100))]);
    for (seconds, node, response, used) in
        [(5, NodeId(1), None, 100), (10, NodeId(2), Some(&[live(7)][..]), 7)]
    {
        let now = Instant(seconds * 1_000_000);
        assert!(
            rounds
                .begin(now, &quotas, &alive, |_| vec![NodeId(1), NodeId(2)])
                .into_keys()
                .eq([node])
        );
        rounds.on_response(now, &quotas, node, response);
        assert_eq!(quotas.report()[0].used_bytes, Some(used));
    }
}

#[test]
fn deleted_keys_count_neither_before_nor_after_their_measurement() {
    let quotas = quotas(&[("app/c", 1_000)]);
    let absent = Object::default();
    quotas.note_totals(
        NOW,
        &[(subtree("c"), SubtreeBytes { live: 0, deleted: throttle::ALLOWANCE_BYTES_MIN })],
    );
    let row = write(1, 1, &absent);
    let delete = write(2, 0, &row);
    for _ in 0..2_000 {
        for (current, delta) in [(&absent, &row), (&row, &delete), (&absent, &delete)] {
            quotas.admit(NOW, &key(), current, delta).unwrap();
        }
    }
    let info = quotas.report().remove(0);
    assert_eq!((info.used_bytes, info.deleted_bytes), (Some(0), throttle::ALLOWANCE_BYTES_MIN));
}

#[test]
fn beyond_their_allowance_deleted_keys_only_delay_new_ones() {
    let quotas = quotas(&[("app/c", 10 << 20)]);
    let absent = Object::default();
    quotas.note_totals(NOW, &[(subtree("c"), SubtreeBytes { live: 0, deleted: u64::MAX })]);
    let row = write(1, 1_000, &absent);
    let admitted_count =
        (0..5_000).take_while(|_| quotas.admit(NOW, &key(), &absent, &row).is_ok()).count();
    assert!((500..5_000).contains(&admitted_count), "{admitted_count}");

    let larger = write(2, 2_000, &row);
    let delete = write(2, 0, &row);
    let cases = [(&row, &row), (&row, &larger), (&row, &delete), (&absent, &delete)];
    assert_eq!(
        cases.map(|(current, delta)| quotas.admit(NOW, &key(), current, delta).is_ok()),
        [true, true, true, false]
    );
    assert_eq!(
        ["c", "d"].map(|name| quotas.throttle_new_row(NOW, &place(name), 0).is_ok()),
        [false, true]
    );

    let error = quotas.admit(NOW, &key(), &absent, &row).unwrap_err();
    let wait_ms = u64::from(error.retry_after_ms().unwrap());
    assert!(error.is_retryable() && wait_ms < 1_000, "{error:?}");
    quotas.admit(Instant(NOW.0 + 1_000 * wait_ms), &key(), &absent, &row).unwrap();
}
