//! Replicas that have lost votes: empty disks, missing files and snapshots. All times are virtual.
//!
//! In each test, nodes 1 and 2 give out the first number of some sequences while node 0 is down.

use shoal_core::gc::GcConfig;
use shoal_core::rules::Rule;
use shoal_protocol::client::KeyspaceSpec;
use shoal_protocol::conditional::Change;
use shoal_protocol::id::{KeyspaceId, ReplicationClass};
use shoal_sim::cluster::faults::Act::{
    self, Boot, Crash, DeclareSnapshot, LoseWal, Mount, Snapshot, Unmount, Wipe,
};
use shoal_sim::cluster::faults::Talk;
use shoal_sim::cluster::stage::{CONSISTENT, Stage, USUAL};
use shoal_storage::rules::StorageRule;

struct Sequences {
    stage: Stage,
    core: KeyspaceId,
    app: KeyspaceId,
}

impl Sequences {
    fn begun() -> Self {
        Self::begun_on(3, &[Crash(0), Snapshot(1)])
    }

    /// Starts so many nodes, each a replica of every sequence, and takes the first numbers after
    /// `acts`.
    fn begun_on(n: u8, acts: &[Act]) -> Self {
        let mut stage = Stage::new(n.into());
        let class = ReplicationClass::new(n, 0, 0);
        let core = stage.create_as("core", KeyspaceSpec { class, ..CONSISTENT });
        let app = stage.create_as("app", KeyspaceSpec { class, ..USUAL });
        stage.write(app, 0..1, None);

        let mut sequences = Self { stage, core, app };
        assert_eq!(sequences.after(acts).next(2), Some(1));
        sequences
    }

    /// Performs the acts at once, and lets the cluster react.
    fn after(&mut self, acts: &[Act]) -> &mut Self {
        for act in acts.iter() {
            self.stage.act(act.clone());
        }
        self.stage.pause(20);
        self
    }

    /// Asks a node for the next number of each sequence, and returns the least one; `None` if it
    /// gives out none.
    fn next(&mut self, node: usize) -> Option<i64> {
        let increment = Change::Add { by: 1, least: None, most: None };
        (0..4)
            .filter_map(|key| {
                self.stage.decide(node, self.core, key, increment.clone()).ok()?.ok()?.number
            })
            .min()
    }
}

/// Checks that no number is given out twice, and that this is due to the rule.
pub(crate) fn needs(rule: Rule, expected: Option<i64>, history: impl Fn() -> Option<i64>) {
    assert_eq!(history(), expected);
    Rule::break_only(Some(rule));
    assert_eq!(history(), Some(1));
    Rule::break_only(None);
}

const TWO_EMPTY: &[Act] = &[Unmount(1), Unmount(2), Boot(0), Boot(1), Boot(2)];
const RESTART: &[Act] = &[Crash(0), Crash(1), Crash(2), Boot(0), Boot(1), Boot(2)];

#[test]
fn two_empty_disks_do_not_vote() {
    needs(Rule::LostVotesNeedConsent, None, || Sequences::begun().after(TWO_EMPTY).next(0));
}

#[test]
fn only_consistent_keys_wait_until_an_operator_accepts_the_loss() {
    let mut sequences = Sequences::begun();
    assert_eq!(sequences.after(TWO_EMPTY).after(RESTART).next(1), None);
    let Sequences { stage, app, .. } = &mut sequences;
    for node in 0..3 {
        assert!(
            stage
                .warnings(node)
                .contains("256 partitions are unavailable, because node-1, node-2 lost data")
        );
        assert!(stage.warnings(node).contains("keyspaces that merge"));
        assert!(!stage.read_through(node, *app, 0).unwrap().is_vacant());
        stage.write_through(node, *app, 1).unwrap();
    }

    stage.accept_data_loss().unwrap();
    stage.rest();
    assert_eq!(
        (stage.warnings(0).as_str(), stage.accept_data_loss().unwrap_err().code()),
        ("", "layout_refused")
    );
    assert_eq!(sequences.next(0), Some(1));
    assert_eq!(sequences.after(TWO_EMPTY).next(0), None, "the consent was for one loss");
}

#[test]
fn votes_are_recovered_without_an_operator_when_one_or_both_disks_return() {
    for back in [&[Mount(1), Boot(1)][..], &[Mount(1), Mount(2), Boot(1), Boot(2)]] {
        assert_eq!(
            Sequences::begun().after(TWO_EMPTY).after(back).after(&[Crash(1)]).next(0),
            Some(2),
            "{back:?}"
        );
    }
}

#[test]
fn of_five_replicas_the_empty_ones_recover_from_the_disk_that_has_returned() {
    let mut sequences = Sequences::begun_on(5, &[Crash(0), Crash(4)]);
    sequences.after(&[
        Unmount(1),
        Unmount(2),
        Unmount(3),
        Boot(0),
        Boot(4),
        Boot(1),
        Boot(2),
        Boot(3),
    ]);
    assert_eq!(sequences.next(0), None);
    assert_eq!(sequences.after(&[Mount(3), Boot(3)]).after(&[Crash(3)]).next(0), Some(2));
}

#[test]
fn tombstone_gc_waits_for_the_disks_with_the_votes() {
    let mut stage = Stage::with_days(3, GcConfig { day_ms: 5_000 });
    let core = stage.create_as("core", CONSISTENT);
    let app = stage.create_as("app", USUAL);
    stage.purge(1);
    stage.act(Crash(0));
    stage.write_through(1, app, 0).unwrap();

    let mut sequences = Sequences { stage, core, app };
    sequences.after(TWO_EMPTY).after(&[]).after(&[Mount(1), Mount(2), Boot(1), Boot(2)]);
    assert!(!sequences.stage.read_through(0, app, 0).unwrap().is_vacant());
}

#[test]
fn a_disk_that_returns_damaged_recovers_no_votes() {
    assert_eq!(
        Sequences::begun().after(TWO_EMPTY).after(&[Mount(1), LoseWal(1), Boot(1)]).next(0),
        None
    );
}

#[test]
fn a_node_without_its_wal_does_not_vote() {
    needs(Rule::Storage(StorageRule::WalEndIsRecorded), None, || {
        Sequences::begun().after(&[Crash(2), LoseWal(1), Boot(0), Boot(1)]).next(0)
    });
}

#[test]
fn a_snapshot_is_recognized_by_a_peer_that_has_lost_power() {
    needs(Rule::PositionsAreStored, None, || {
        let mut sequences = Sequences::begun();
        sequences.stage.pause(5);
        // Without repair, the snapshot does not get its votes back by chance.
        let no_repair = Act::Hush(1, Talk::Repair);
        sequences
            .after(&[no_repair, Crash(2), Mount(1), Boot(2), Boot(1)])
            .after(&[Crash(2), Boot(0)])
            .next(0)
    });
}

#[test]
fn a_snapshot_that_no_peer_can_recognize_waits_for_its_votes_if_it_is_declared() {
    let start = [Crash(2), Mount(1), Boot(0), Boot(1)];
    assert_eq!(Sequences::begun().after(&start).next(0), Some(1));

    let mut sequences = Sequences::begun();
    assert_eq!(sequences.after(&[DeclareSnapshot(1)]).after(&start).next(0), None);
    assert!(sequences.stage.warnings(0).contains("node-1 lost data, and cannot vote"));
    assert_eq!(sequences.after(&[Boot(2)]).next(0), Some(2));
}

#[test]
fn restarts_and_one_lost_disk_at_a_time_need_no_operator() {
    let mut sequences = Sequences::begun();
    sequences
        .after(RESTART)
        .after(&[Wipe(1), Boot(1)])
        .after(&[LoseWal(2), Boot(2)])
        .after(RESTART);
    assert_eq!((sequences.next(0), sequences.stage.warnings(0).as_str()), (Some(2), ""));
}

#[test]
fn every_node_warns_of_a_loss_in_keyspaces_that_merge_until_it_is_accepted() {
    let mut sequences = Sequences::begun_on(3, &[]);
    sequences.stage.drop_keyspace("core");
    let stage = &mut sequences.after(&[]).after(TWO_EMPTY).after(RESTART).stage;
    assert!((0..3).all(|node| stage.warnings(node).contains("are gone")));
    stage.accept_data_loss().unwrap();
    assert!((0..3).all(|node| stage.warnings(node).is_empty()));
}
