//! Content that is saved before tombstone GC drops it.

use std::sync::Arc;

use shoal_protocol::address::KeyspaceName;
use shoal_protocol::causality::Context;
use shoal_protocol::client::{KeyspaceInfo, KeyspaceKind, KeyspaceLayout, KeyspaceSpec};
use shoal_protocol::object::{Conflict, Totals, merge};
use shoal_protocol::time::Day;
use shoal_storage::WalEffect;

use super::*;

/// Returns a replica that is behind the horizon of day 5, and has made all its changes without a majority.
fn behind(conflict: Conflict) -> Bench {
    let spec = KeyspaceSpec {
        class: PARTITION.class,
        ..KeyspaceSpec::new(KeyspaceLayout::Key, KeyspaceKind::merging(conflict))
    };
    let info = KeyspaceInfo { id: KeyspaceId(1), name: KeyspaceName::new("app").unwrap(), spec };
    let mut bench = Bench::new();
    bench.replica.set_calendar(Calendar { today: Day(6), horizon: Day(5), trusted: Some(Day(6)) });
    let salvage = &mut bench.replica.salvage;
    salvage.keyspaces = Arc::new([(info.id, info)].into());
    salvage.record_lines = Some(|_, view, _| Some(format!("{view:?}")));
    salvage.unshared.partitions = Arc::new([(PARTITION, false)].into());
    salvage.unshared.isolated = Lsn(0)..Lsn(u64::MAX);
    bench
}

/// Returns the write of an actor that ends on day 3. Its number is also the date.
fn written(number: u64, operation: &Operation) -> Object {
    let dot = Dot { actor: Actor::incarnation(number << 32).until(Day(3)), n: 1 };
    let total = operation.counter_by().and_then(|by| Totals::default().plus(by));
    bind(operation, &Mint { dot, prev: 0, hlc: Hlc(number), total }, &Object::default()).unwrap()
}

fn added(number: u64, by: i64) -> Object {
    written(number, &Operation::CounterAdd { by })
}

fn purged(mut object: Object) -> Object {
    object.purge(Day(5));
    object
}

/// Applies a delta, and returns what the WAL's thread is to write.
fn apply(bench: &mut Bench, delta: &Object, cause: ApplyCause) -> Vec<String> {
    bench.get(HOG, 0);
    bench.complete(&Object::default());
    bench.request(HOG, ReplicaRequest::Apply { place: place(0), delta: delta.encode(), cause });
    let describe = |effect| {
        if let StoreEffect::Wal(WalEffect::Salvage { name, lines }) = &effect {
            return Some(format!("{name} {}", String::from_utf8_lossy(lines)));
        }
        matches!(effect, StoreEffect::Wal(WalEffect::Append(_))).then(|| "append".to_owned())
    };
    bench.replica.store_effects().filter_map(describe).collect()
}

fn take_over(conflict: Conflict, ours: &Object, theirs: Object) -> Vec<String> {
    let mut bench = behind(conflict);
    apply(&mut bench, ours, ApplyCause::AntiEntropy);
    apply(&mut bench, &purged(theirs), ApplyCause::AntiEntropy)
}

#[test]
fn an_addition_is_unsure_if_a_sum_may_contain_it() {
    let saved = |theirs| take_over(Conflict::Siblings, &added(1, 7), theirs);
    assert_eq!(saved(Object::default()), ["app.lost Counter(7)", "append"]);
    assert_eq!(saved(added(2, 7)), ["app.unsure Counter(7)", "append"]);
}

#[test]
fn under_lww_only_a_value_that_would_have_won_is_saved() {
    let put = |number| written(number, &Operation::Put { value: Value::json("1") });
    assert_eq!([1, 3].map(|number| take_over(Conflict::Lww, &put(2), put(number)).len()), [2, 1]);
}

#[test]
fn a_value_that_only_a_wrong_clock_takes_for_expired_is_saved() {
    let saved_count = |last_day: u64| {
        let mut bench = behind(Conflict::Siblings);
        bench.now.wall = WallTime(365 * WallTime::DAY_MS);
        let value = Value { expires_at: Some(WallTime(last_day * WallTime::DAY_MS)), ..Value::json("1") };
        apply(&mut bench, &written(1, &Operation::Put { value }), ApplyCause::AntiEntropy);
        apply(&mut bench, &purged(Object::default()), ApplyCause::AntiEntropy).len() - 1
    };
    assert_eq!([4, 90].map(saved_count), [0, 1]);
}

#[test]
fn nothing_is_dropped_while_there_is_no_space_to_save_it() {
    let (mut bench, floor) = (behind(Conflict::Siblings), Object::of_context(Context::of_floor(Day(5))));
    apply(&mut bench, &added(1, 7), ApplyCause::AntiEntropy);
    bench.replica.stored(bench.now, StoreDone::Space(DiskSpace::Low), &mut bench.out);
    assert_eq!(apply(&mut bench, &floor, ApplyCause::AntiEntropy), [""; 0]);
    bench.replica.stored(bench.now, StoreDone::Space(DiskSpace::Enough), &mut bench.out);
    assert_eq!(apply(&mut bench, &floor, ApplyCause::AntiEntropy), ["app.lost Counter(7)", "append"]);
}

#[test]
fn the_part_of_a_late_hint_that_its_holder_lacks_is_saved_once() {
    let (mut bench, hint) = (behind(Conflict::Siblings), merge(&added(1, 7), &added(2, 5)));
    apply(&mut bench, &added(1, 7), ApplyCause::AntiEntropy);
    assert_eq!(apply(&mut bench, &hint, ApplyCause::Hint), ["app.unsure Counter(5)", "append"]);
    assert_eq!(apply(&mut bench, &hint, ApplyCause::Hint), ["append"]);
}

#[test]
fn a_row_that_could_drop_content_is_not_ingested() {
    let ingest = |row: Object| {
        behind(Conflict::Siblings)
            .replica
            .ingest(PARTITION, vec![(RowKey::new(PARTITION, &place(0)), row.encode())])
            .err()
    };
    assert_eq!([added(1, 7), purged(added(1, 7))].map(ingest), [None, Some(Refusal::NotSynced)]);
}

#[test]
fn only_the_new_part_of_a_late_write_is_saved_and_it_is_not_ingested() {
    let (mut bench, both) = (behind(Conflict::Siblings), merge(&added(1, 7), &added(2, 5)));
    bench.replica.set_calendar(Calendar { today: Day(6), horizon: Day(2), trusted: Some(Day(6)) });
    apply(&mut bench, &added(1, 7), ApplyCause::AntiEntropy);
    bench.replica.salvage.unshared = Unshared { attested: ([PARTITION].into(), Day(3)), ..Unshared::default() };

    let rows = vec![(RowKey::new(PARTITION, &place(0)), both.encode())];
    assert_eq!(bench.replica.ingest(PARTITION, rows).err(), Some(Refusal::NotSynced));
    assert_eq!(apply(&mut bench, &both, ApplyCause::ReadRepair), ["app.unsure Counter(5)", "append"]);
    assert_eq!(apply(&mut bench, &both, ApplyCause::Handoff), ["append"]);
    assert_eq!(bench.replica.salvage.late_count, 1);
}
