//! Incremental backups have every write that was acknowledged before they began. All times are
//! virtual.

mod transactions;

use std::collections::BTreeSet;

use bytes::Bytes;
use shoal_core::gc::GcConfig;
use shoal_core::rules::Rule;
use shoal_protocol::address::Place;
use shoal_protocol::backup::{BackupRequest, ChangedKeys, FeedPosition, ListChanges};
use shoal_protocol::causality::Dot;
use shoal_protocol::client::{ClientResponse, DataRequest, KeyspaceSpec, Scan, ScanScope};
use shoal_protocol::conditional::{Change, Condition};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Actor, KeyspaceId, NodeId};
use shoal_protocol::object::{Conflict, Mint, Object, Operation, bind};
use shoal_protocol::peer::{ApplyCause, PeerRequest, PeerResponse, ReplicaRequest};
use shoal_protocol::time::{Hlc, WallTime};
use shoal_sim::cluster::faults::Act::{self, Boot, Crash, Hush, Wipe};
use shoal_sim::cluster::faults::Talk;
use shoal_sim::cluster::stage::{CONSISTENT, Stage, USUAL};

/// A cluster, and the backups of partition 0 of one keyspace.
struct BackedUp {
    stage: Stage,
    keyspace: KeyspaceId,
    /// The numbers of some keys in this partition. Tests name a key by its index here.
    keys: Vec<u32>,
    /// The node that coordinates.
    via: usize,
    positions: Vec<FeedPosition>,
    /// The keys that a restore would write.
    saved: BTreeSet<Bytes>,
}

impl BackedUp {
    fn new(mut stage: Stage, spec: KeyspaceSpec) -> Self {
        let keyspace = stage.create_as("app", spec);
        let keys = (0..)
            .filter(|key| Stage::place(keyspace, *key).partition(spec.class).index == 0)
            .take(4)
            .collect();
        Self { stage, keyspace, keys, via: 0, positions: Vec::new(), saved: BTreeSet::new() }
    }

    /// Starts with a full backup of the keys 0 and 1.
    fn begun(stage: Stage) -> Self {
        let mut cluster = Self::new(stage, USUAL);
        cluster.write(0, Operation::Enable).write(1, Operation::Enable).after(&[]);
        assert_eq!(cluster.back_up(), None);
        cluster
    }

    fn after(&mut self, acts: &[Act]) -> &mut Self {
        for act in acts.iter() {
            self.stage.act(act.clone());
        }
        self.stage.pause(10);
        self
    }

    fn write(&mut self, key: usize, operation: Operation) -> &mut Self {
        self.stage.operate(self.via, self.keyspace, self.keys[key], operation).unwrap();
        self
    }

    /// Lets a write that is under way arrive at one replica.
    fn deliver(&mut self, key: usize, node: usize) -> &mut Self {
        let mint = Mint { dot: Dot { actor: Actor(7), n: 1 }, prev: 0, hlc: Hlc(1), total: None };
        let delta = bind(&Operation::Enable, &mint, &Object::default()).unwrap().encode();
        let apply =
            ReplicaRequest::Apply { place: self.place(key), delta, cause: ApplyCause::Write };
        let response = self.stage.request_as((node + 1) % 3, node, PeerRequest::Replica(apply));
        assert!(matches!(response, PeerResponse::Applied(_)), "{response:?}");
        self
    }

    /// Makes a backup, and returns the number of keys that have changed; `None` if it has saved the
    /// whole partition.
    fn back_up(&mut self) -> Option<usize> {
        let present = self.list(None).unwrap().next;
        let changes = self.list(Some(self.positions.clone())).unwrap();
        let keyspace = self.keyspace;
        let is_whole = changes.next.is_empty();
        self.positions = present;
        self.positions
            .retain(|at| is_whole || changes.next.iter().any(|next| next.node == at.node));
        let pinned: Vec<NodeId> = self.positions.iter().map(|at| at.node).collect();

        if is_whole {
            self.saved.clear();
            self.save(BackupRequest::Scan { scan: scan_of(keyspace, 0), pinned });
            return None;
        }
        assert!(changes.finished);
        for (collection, key) in changes.keys.clone() {
            self.saved.remove(&key);
            self.save(BackupRequest::Get {
                place: Place { keyspace, collection, key },
                r: None,
                pinned: pinned.clone(),
            });
        }
        Some(changes.keys.len())
    }

    fn restored(&self) -> Vec<usize> {
        (0..self.keys.len()).filter(|key| self.saved.contains(&self.place(*key).key)).collect()
    }

    fn list(&mut self, after: Option<Vec<FeedPosition>>) -> Result<ChangedKeys, RequestError> {
        let list = BackupRequest::Changes(ListChanges {
            keyspace: self.keyspace,
            partition: 0,
            after,
            r: None,
        });
        let response = self.stage.send(self.via, DataRequest::Backup(Box::new(list)))?;
        if let ClientResponse::ChangedKeys(page) = response {
            Ok(page)
        } else {
            panic!("{response:?}")
        }
    }

    fn save(&mut self, request: BackupRequest) {
        let response = self.stage.send(self.via, DataRequest::Backup(Box::new(request)));
        let Ok(ClientResponse::Page(mut page)) = response else { panic!("{response:?}") };
        assert!(page.complete && page.cursor.is_none());
        page.rows.retain(|row| {
            Object::is_absent_in(&row.object, Conflict::Siblings, WallTime(0)) == Ok(false)
        });
        self.saved.extend(page.rows.into_iter().map(|row| row.key));
    }

    fn place(&self, key: usize) -> Place {
        Stage::place(self.keyspace, self.keys[key])
    }
}

fn scan_of(keyspace: KeyspaceId, partition: u16) -> Scan {
    let scope = ScanScope::Partition(partition);
    let prefix = Bytes::new();
    Scan {
        keyspace,
        scope,
        prefix,
        cursor: None,
        reverse: false,
        limit: 99,
        values: true,
        r: None,
        from: None,
        to: None,
        level: None,
    }
}

/// Checks that a history ends well, and that this is due to the rule.
fn needs(rule: Rule, ends_well: impl Fn() -> bool) {
    assert!(ends_well());
    Rule::break_only(Some(rule));
    assert!(!ends_well(), "{rule:?} is broken");
    Rule::break_only(None);
}

const NO_REPAIR: &[Act] = &[Hush(0, Talk::Repair), Hush(1, Talk::Repair)];

#[test]
fn a_write_that_is_under_way_during_one_backup_is_in_the_next() {
    for is_full in [true, false] {
        needs(Rule::BackupReadsArePinned, || {
            let mut cluster = BackedUp::begun(Stage::new(3));
            cluster.positions.retain(|_| !is_full);
            cluster.after(NO_REPAIR).deliver(2, 1).deliver(3, 2).back_up();

            // Node 0 gives each write its second ack, and only its feed names them again.
            cluster.deliver(2, 0).deliver(3, 0).after(&[Crash(0)]).via = 1;
            cluster.back_up().is_some() && cluster.restored() == [0, 1, 2, 3]
        });
    }
}

#[test]
fn a_partition_is_saved_whole_when_its_followed_replicas_are_no_quorum() {
    needs(Rule::FeedsNeedQuorum, || {
        let mut cluster = BackedUp::begun(Stage::new(3));
        assert_eq!(cluster.after(&[Crash(2)]).write(1, Operation::Delete).back_up(), Some(1));
        cluster
            .after(&[Boot(2)])
            .after(NO_REPAIR)
            .deliver(2, 1)
            .deliver(2, 2)
            .after(&[Crash(1)])
            .back_up();
        cluster.restored() == [0, 2]
    });
}

#[test]
fn a_position_does_not_count_after_a_refill_or_in_another_store() {
    needs(Rule::PositionsNameTheirStores, || {
        let mut cluster = BackedUp::begun(Stage::new(3));
        cluster.positions[0].store.refill.0 += 1;
        cluster.positions[1].store.incarnation.0 += 1;
        cluster.back_up().is_none()
    });
}

#[test]
fn backups_stay_incremental_through_an_outage_of_all_nodes_and_the_loss_of_one_disk() {
    let mut cluster = BackedUp::begun(Stage::new(3));
    let positions = Some(cluster.positions.clone());
    cluster.write(2, Operation::Enable).after(&[Crash(1), Crash(2)]);
    assert_eq!(cluster.list(positions).unwrap_err().code(), "unavailable");
    assert_eq!(cluster.after(&[Crash(0), Boot(0), Boot(1), Boot(2)]).back_up(), Some(1));

    cluster.write(0, Operation::Delete).after(&[]).after(&[Wipe(1), Boot(1)]).stage.rest();
    assert_eq!(
        (cluster.back_up(), cluster.positions.len(), cluster.restored()),
        (Some(1), 2, vec![1, 2])
    );
    cluster.write(1, Operation::Delete).after(&[]).after(&[Wipe(2), Boot(2)]).stage.rest();
    assert_eq!(
        (cluster.back_up(), cluster.positions.len(), cluster.restored()),
        (None, 3, vec![2])
    );
}

#[test]
fn backups_follow_a_partition_through_changes_of_the_layout() {
    let mut cluster = BackedUp::begun(Stage::new(5));
    let holds =
        |node: &usize| cluster.positions.iter().any(|at| at.node == cluster.stage.id(*node));
    let holders: Vec<usize> = (1..5).filter(holds).collect();

    cluster.stage.begin_leave(holders[0]);
    cluster.write(2, Operation::Enable).back_up();
    assert_eq!(cluster.restored(), [0, 1, 2]);
    cluster.stage.let_leave(holders[0]);
    cluster.write(0, Operation::Delete).back_up();
    assert_eq!(cluster.restored(), [1, 2]);
    cluster.write(1, Operation::Delete).stage.let_leave(holders[1]);
    cluster.write(3, Operation::Enable).back_up();
    assert_eq!(cluster.restored(), [2, 3]);
}

#[test]
fn an_increment_has_a_deletion_whose_tombstone_was_purged() {
    let mut stage = Stage::with_days(3, GcConfig { day_ms: 5_000 });
    stage.purge(0);
    let mut cluster = BackedUp::begun(stage);
    cluster.write(0, Operation::Delete).stage.purge(2);
    assert_eq!(
        cluster.stage.read_through(0, cluster.keyspace, cluster.keys[0]),
        Ok(Object::default())
    );
    assert_eq!((cluster.back_up(), cluster.restored()), (Some(1), vec![1]));
}

#[test]
fn an_increment_has_the_changes_of_consistent_keys() {
    let mut cluster = BackedUp::new(Stage::new(3), CONSISTENT);
    let add = Change::Add { by: 1, least: None, most: None };
    let delete = Change::Delete { condition: Condition::Always };
    for (key, change, restored) in
        [(0, add.clone(), &[0][..]), (1, add, &[0, 1]), (0, delete, &[1])]
    {
        let is_first = cluster.positions.is_empty();
        cluster.stage.decide(0, cluster.keyspace, cluster.keys[key], change).unwrap().unwrap();
        assert_eq!((cluster.back_up().is_none(), &cluster.restored()[..]), (is_first, restored));
    }
}
