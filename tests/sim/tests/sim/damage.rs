//! Rows that a disk has lost together with their keys, and the mutants of the rules for damaged
//! ranges.
//!
//! In most tests, nodes 1 and 2 give out the first number of a sequence while node 0 is down. Then
//! node 1 loses that row.

mod stores;

use shoal_core::rules::Rule;
use shoal_protocol::client::KeyspaceSpec;
use shoal_protocol::conditional::Change;
use shoal_protocol::id::{KeyspaceId, ReplicationClass};
use shoal_sim::cluster::faults::Act::{self, Boot, Crash, Halt, Hush, Wipe};
use shoal_sim::cluster::faults::Talk;
use shoal_sim::cluster::stage::{CONSISTENT, Stage, USUAL};
use shoal_storage::RowKey;
use shoal_storage::engine::Disk;
use shoal_storage::rules::StorageRule;

use crate::lost_votes::needs;

#[derive(Clone, Copy)]
enum Loss {
    FlippedKey,
    /// The row is gone without a trace, as after a write that the disk has dropped.
    Row,
    /// All sums are gone, and no row.
    Sums,
}

struct Sequence {
    stage: Stage,
    core: KeyspaceId,
}

impl Sequence {
    /// Returns the cluster with all nodes down.
    fn with(loss: Loss) -> Self {
        let mut stage = Stage::new(3);
        let mut sequence = Self { core: stage.create_as("core", CONSISTENT), stage };
        sequence.stage.act(Crash(0));
        assert_eq!(sequence.next(2, 0), Some(1));
        sequence.stage.act(Crash(2));
        lose(&mut sequence.stage, 1, &row_key(sequence.core, CONSISTENT.class, 0), loss);
        sequence
    }

    fn after(&mut self, acts: &[Act]) -> &mut Self {
        play(&mut self.stage, acts);
        self
    }

    fn next(&mut self, node: usize, key: u32) -> Option<i64> {
        self.stage
            .decide(node, self.core, key, Change::Add { by: 1, least: None, most: None })
            .ok()?
            .ok()?
            .number
    }
}

fn play(stage: &mut Stage, acts: &[Act]) {
    for act in acts.iter() {
        stage.act(act.clone());
    }
    stage.pause(20);
}

fn row_key(keyspace: KeyspaceId, class: ReplicationClass, key: u32) -> RowKey {
    let place = Stage::place(keyspace, key);
    RowKey::new(place.partition(class), &place)
}

/// Stops a node, and damages its rows. A restart flushes its memtable first.
fn lose(stage: &mut Stage, node: usize, key: &RowKey, loss: Loss) {
    play(stage, &[Halt(node), Boot(node)]);
    stage.act(Halt(node));
    let disk = stage.disk(node);
    let key = key.as_bytes();
    let table = match loss {
        Loss::FlippedKey => {
            let file = disk.bytes("rows.redb");
            let places = (0..file.len()).filter(|at| file[*at..].starts_with(key));
            for at in places {
                disk.flip("rows.redb", at + key.len() - 1, 0);
            }
            return;
        }
        Loss::Row => "rows",
        Loss::Sums => "ranges",
    };
    let database =
        redb::Database::builder().create_with_backend(disk.open("rows.redb").unwrap()).unwrap();
    let transaction = database.begin_write().unwrap();
    transaction
        .open_table(redb::TableDefinition::<&[u8], &[u8]>::new(table))
        .unwrap()
        .retain(|_, _| false)
        .unwrap();
    transaction.commit().unwrap();
}

#[test]
fn a_vote_does_not_take_a_damaged_key_for_absent() {
    let start = [Hush(1, Talk::Repair), Boot(0), Boot(1)];
    needs(Rule::Storage(StorageRule::KeysAreVerified), None, || {
        Sequence::with(Loss::FlippedKey).after(&start).next(0, 0)
    });
}

#[test]
fn a_damaged_range_does_not_vote_before_it_was_pulled_from_enough_holders() {
    needs(Rule::QuarantineAwaitsPull, None, || {
        Sequence::with(Loss::Row).after(&[Boot(0), Boot(1)]).next(0, 0)
    });
}

#[test]
fn a_split_does_not_hide_a_lost_row() {
    needs(Rule::Storage(StorageRule::SplitsAreChecked), None, || {
        let mut sequence = Sequence::with(Loss::Row);
        let core = sequence.after(&[Hush(1, Talk::Repair), Boot(0), Boot(1)]).core;
        let partition = |key| row_key(core, CONSISTENT.class, key).partition();
        for key in (1..).filter(|key| partition(*key) == partition(0)).take(12) {
            _ = sequence.next(0, key);
        }
        sequence.after(&[Halt(1), Boot(1)]).next(0, 0)
    });
}

#[test]
fn a_new_disk_does_not_catch_up_from_a_range_in_quarantine() {
    needs(Rule::Storage(StorageRule::QuarantineEqualsNothing), None, || {
        // Node 1 has not reached enough holders when it has to serve the pull.
        Sequence::with(Loss::Row)
            .after(&[Boot(0), Boot(1)])
            .after(&[Wipe(2), Boot(2)])
            .after(&[])
            .next(0, 0)
    });
}

#[test]
fn a_quarantine_outlasts_a_crash_and_ends_when_enough_holders_are_back() {
    for loss in [Loss::FlippedKey, Loss::Row, Loss::Sums] {
        let mut sequence = Sequence::with(loss);
        assert_eq!(
            sequence
                .after(&[Boot(0), Boot(1)])
                .after(&[Crash(1), Boot(1)])
                .stage
                .sum("damaged_rows"),
            1
        );
        assert_eq!(sequence.after(&[Boot(2)]).stage.sum("damaged_rows"), 0);
        sequence.stage.rest();
        assert_eq!(sequence.after(&[Crash(2)]).next(1, 0), Some(2));
    }
}

#[test]
fn damage_that_is_found_during_a_rebuild_does_not_stop_keyspaces_that_merge() {
    let mut stage = Stage::new(3);
    let app = stage.create_as("app", USUAL);
    stage.write(app, 0..1, None);
    lose(&mut stage, 1, &row_key(app, USUAL.class, 0), Loss::FlippedKey);
    // The new disk meets the damage before it has the row from node 0.
    play(&mut stage, &[Crash(0), Wipe(2), Boot(1), Boot(2)]);
    stage.copies_count(app, 0);
    play(&mut stage, &[Boot(0)]);
    stage.rest();
    assert_eq!(stage.copies_count(app, 0), 3);
}

#[test]
fn a_single_copy_goes_on_without_a_lost_row_unless_it_is_consistent() {
    let class = ReplicationClass::new(1, 0, 0);
    let mut stage = Stage::new(1);
    let app = stage.create_as("app", KeyspaceSpec { class, ..USUAL });
    let mut sequence =
        Sequence { core: stage.create_as("core", KeyspaceSpec { class, ..CONSISTENT }), stage };
    sequence.stage.write(app, 0..1, None);
    assert_eq!(sequence.next(0, 0), Some(1));
    for (keyspace, is_spread) in [(app, false), (sequence.core, true)] {
        let class = ReplicationClass { is_spread, ..class };
        lose(&mut sequence.stage, 0, &row_key(keyspace, class, 0), Loss::FlippedKey);
        sequence.after(&[Boot(0)]);
    }
    assert_eq!(sequence.next(0, 0), None);
    assert!(sequence.stage.read_through(0, app, 0).unwrap().is_vacant());
    assert!(sequence.stage.sum("damaged_rows") > 0);
}
