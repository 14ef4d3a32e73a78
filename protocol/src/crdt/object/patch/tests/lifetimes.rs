//! Tests of documents and additions with a lifetime.

use super::*;
use crate::object::Footprint;

fn until(end: u64, mut operation: Operation) -> Operation {
    operation.expire_by_default(Some(WallTime(end)));
    operation
}

pub(crate) fn delta_at(wall: u64, number: u16, operation: &Operation, seen: &Object) -> Object {
    let actor = writer(number);
    let hlc = Hlc(0).next(WallTime(wall));
    let prev = seen.context.max(actor);
    let mint =
        Mint { dot: Dot { actor, n: prev + operation.dots_count() }, prev, hlc, total: None };
    let delta = bind(operation, &mint, &seen.excerpt(&Footprint::of(operation).unwrap())).unwrap();
    delta.authored_by(actor, &seen.context, Day::NONE).unwrap();
    validate(seen, &delta, &Limits::default(), WallTime(wall)).unwrap();
    delta
}

#[test]
fn the_marker_expires_with_the_values_of_its_write() {
    let mut creation = whole(&[("a", put("1")), ("b", put("1"))]);
    creation.expire_by_default(Some(NOW));
    let expired = state(&[creation]);
    assert_eq!(shown(&expired, Conflict::Lww), "absent");
    let patched = concurrently(&expired, &[patch(&[("b", put("2"))])]);
    assert_eq!(
        [Conflict::Lww, Conflict::DeleteWins].map(|conflict| shown(&patched, conflict)),
        ["{b:2}", "absent"]
    );
}

#[test]
fn an_addition_after_an_expiry_resets_its_own_cell_or_is_noticed() {
    let mut creation = whole(&[("m.n", put("10"))]);
    creation.expire_by_default(Some(WallTime(9)));
    let mut expired = state(&[creation, patch(&[("m.n", add(-1))])]);
    expired.expire(Conflict::Siblings, WallTime(9));
    assert_eq!(shown(&expired, Conflict::Siblings), "absent");

    let dot = Dot { actor: writer(1), n: 4 };
    let total = Some(Totals { p: 5, n: 1 });
    let mint = Mint { dot, prev: 3, hlc: Hlc(0).next(WallTime(9)), total };
    let blind = bind(&patch(&[("m.n", add(5))]), &mint, &Object::default()).unwrap();
    let read = bind(&patch(&[("m.n", add(5))]), &mint, &expired).unwrap();
    assert!(expired.is_revived_by(&blind) && !expired.is_revived_by(&read));
    assert_eq!(shown(&merge(&expired, &read), Conflict::Siblings), "{m:{n:#5}}");
    let sibling = update("m", update("n", Operation::AddSibling { value: Value::json("50") }));
    assert_eq!(shown(&concurrently(&expired, &[sibling]), Conflict::Siblings), "{m:{n:50}}");
    for other_type in [patch(&[("m.n", insert(1))]), update("m", add(1)), add(1)] {
        assert!(applied(&expired, &delta(2, &other_type, &Object::default())).is_ok());
    }
}

#[test]
fn an_addition_to_an_expired_null_brings_no_expired_edit_back() {
    let mut null = patch(&[("n", put("null"))]);
    null.expire_by_default(Some(WallTime(9)));
    let found = merge(&state(&[null]), &delta(2, &patch(&[("n", add(-1))]), &Object::default()));
    let mint = Mint {
        dot: Dot { actor: writer(3), n: 1 },
        prev: 0,
        hlc: Hlc(0).next(WallTime(9)),
        total: None,
    };
    let added = merge(&found, &bind(&patch(&[("n", add(5))]), &mint, &found).unwrap());
    assert_eq!(text(&added.view(Conflict::Lww, WallTime(9))), "{n:#5}");
}

#[test]
fn new_counters_and_sets_end_with_their_lifetime_and_leave_nothing() {
    let base = state(&[until(9, whole(&[("z", put("null"))]))]);
    let edits =
        until(9, patch(&[("m.n", add(1)), ("s", insert(2)), ("s", insert(1)), ("z", add(2))]));
    assert_eq!(until(99, edits.clone()), edits);
    for conflict in [Conflict::Lww, Conflict::Siblings] {
        let mut all = concurrently(&base, &vec![edits.clone(); 70]);
        assert_eq!(shown(&all, conflict), "{m:{n:70} s:[1,2] z:140}");
        all.merge_into(&delta_at(20, 99, &edits, &base));
        assert!(all.is_absent(conflict, WallTime(9)), "also an addition that was made too late");
        all.expire(conflict, WallTime(9));
        for days in [1, 99] {
            all.purge(writer(99).last_day().plus(days));
        }
        assert!(all.is_gone_at(KeyspaceId(1), Day::LAST), "{all:?}");
    }
}

#[test]
fn an_expiry_mark_is_no_content_and_replaces_none() {
    let emptied = state(&[until(9, patch(&[("s", insert(1))])), patch(&[("s", remove(1))])]);
    assert_eq!((shown(&emptied, Conflict::Lww), emptied.is_emptied()), ("absent".into(), false));

    let base = state(&[whole(&[("n", put("1")), ("t", put("true"))])]);
    for field in ["t", "t.n"] {
        assert!(applied(&base, &delta(2, &until(9, patch(&[(field, add(1))])), &base)).is_err());
    }
    assert_eq!(
        base.superseding(&delta(2, &until(9, patch(&[("n", add(1))])), &base), true, NOW),
        None
    );

    let weight = |count| state(&vec![until(9, patch(&[("n", add(1))])); count]).weight();
    assert_eq!(weight(9), weight(1));
}
