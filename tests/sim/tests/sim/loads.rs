//! Bulk loads while nodes fail, leave and purge tombstones. All times are virtual.
//!
//! Random histories: `cargo run -p shoal-sim --bin sim -- 0 --count 100 --days`.

use std::ops::Range;

use shoal_client::load::LoadAuthor;
use shoal_core::gc::GcConfig;
use shoal_core::rules::Rule;
use shoal_protocol::address::Place;
use shoal_protocol::client::{
    ClientResponse, DataRequest, Get, KeyspaceLayout, KeyspaceSpec, LoadPage, Operate,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Actor, KeyspaceId};
use shoal_protocol::object::{Conflict, Object, Operation, View};
use shoal_protocol::quota::QuotaRequest;
use shoal_protocol::region::Area;
use shoal_protocol::time::WallTime;
use shoal_protocol::watch::Watch;
use shoal_sim::cluster::faults::{Act, DiskAct};
use shoal_sim::cluster::stage::{Stage, USUAL};

use crate::gc::scripts;

const SPEC: KeyspaceSpec = KeyspaceSpec { layout: KeyspaceLayout::Collection, ..USUAL };
const KEYS: Range<u32> = 0..50;

/// One page that adds 7 to each of `KEYS`.
struct Loading {
    stage: Stage,
    keyspace: KeyspaceId,
    author: LoadAuthor,
    page: LoadPage,
}

fn place(keyspace: KeyspaceId, key: u32) -> Place {
    Place { keyspace, collection: "room".into(), key: key.to_string().into() }
}

impl Loading {
    fn on(mut stage: Stage) -> Self {
        let keyspace = stage.create_as("app", SPEC);
        Self::into(stage, keyspace)
    }

    fn into(mut stage: Stage, keyspace: KeyspaceId) -> Self {
        let places: Vec<Place> = KEYS.map(|key| place(keyspace, key)).collect();
        let (author, mut pages) = stage.make_pages(SPEC, &places, &Operation::CounterAdd { by: 7 });
        Self { stage, keyspace, author, page: pages.remove(0) }
    }

    fn send(&mut self, node: usize) -> Result<(), RequestError> {
        self.stage.load(node, &self.author, &self.page)
    }

    fn operate(&mut self, key: u32, operation: Operation) {
        let place = place(self.keyspace, key);
        let operate = Operate {
            place,
            operation,
            context: None,
            w: None,
            quorum: None,
            level: None,
            is_lifetime_new: false,
        };
        self.stage.send(0, DataRequest::Operate(operate)).unwrap();
    }

    fn read(&mut self, node: usize, key: u32, r: Option<u8>) -> View {
        let get = Get { place: place(self.keyspace, key), r, min_ctx: None, level: None };
        let Ok(ClientResponse::Got(got)) = self.stage.send(node, DataRequest::Get(get)) else {
            panic!("node {node} cannot read");
        };
        Object::decode(&got.object).unwrap().view(Conflict::Siblings, WallTime(0))
    }
}

#[test]
fn a_repeated_page_counts_once_and_merges_with_the_writes_of_clients() {
    let mut loading = Loading::on(Stage::new(3));
    loading.operate(0, Operation::CounterAdd { by: 100 });
    loading.send(0).unwrap();
    loading.operate(1, Operation::Delete);
    loading.send(1).unwrap();

    let shown = [0, 1, 2].map(|key| loading.read(2, key, None));
    assert_eq!(shown, [View::Counter(107), View::Absent, View::Counter(7)]);
}

#[test]
fn a_replica_that_has_missed_a_page_is_repaired() {
    let mut loading = Loading::on(Stage::new(3));
    loading.stage.act(Act::Crash(2));
    loading.send(0).unwrap();
    loading.stage.pause(10);
    assert_eq!(loading.stage.sum("pending_handoffs"), 1);
    loading.stage.act(Act::Boot(2));
    loading.stage.pause(60);
    for key in KEYS {
        assert_eq!(loading.read(2, key, Some(1)), View::Counter(7), "key {key}");
    }
}

#[test]
fn a_page_waits_for_a_slow_replica_but_not_for_a_hung_one() {
    let mut loading = Loading::on(Stage::new(3));
    loading.stage.act(Act::Disk(2, DiskAct::Slow(20)));
    loading.send(0).unwrap();
    assert_eq!(loading.stage.sum("replica_requests_waiting"), 0);

    loading.stage.act(Act::Disk(2, DiskAct::Slow(u32::MAX)));
    loading.send(0).unwrap();
}

#[test]
fn a_page_is_refused_without_a_quorum() {
    let mut loading = Loading::on(Stage::new(3));
    loading.stage.act(Act::Crash(1));
    loading.stage.act(Act::Crash(2));
    loading.stage.pause(30);
    assert!(loading.send(0).is_err());
}

#[test]
fn a_page_with_foreign_dots_or_keys_of_two_partitions_stores_nothing() {
    let mut loading = Loading::on(Stage::new(3));
    let places = [place(loading.keyspace, 0)];
    let (_, others) = loading.stage.make_pages(SPEC, &places, &Operation::CounterAdd { by: 1 });
    let own = loading.page.clone();

    let mut mixed = Object::decode(&own.rows[0].object).unwrap();
    mixed.merge_into(&Object::decode(&others[0].rows[0].object).unwrap());
    loading.page.rows[9].object = mixed.encode();
    assert_eq!(loading.send(0), Err(RequestError::ForgedContext));

    let faults: [fn(&mut LoadPage); 3] = [
        |page| page.rows[9].object = "no object".into(),
        |page| page.rows.swap(8, 9),
        |page| page.rows.last_mut().unwrap().collection = "z".into(),
    ];
    for fault in faults {
        loading.page = own.clone();
        fault(&mut loading.page);
        assert_eq!(loading.send(0).unwrap_err().code(), "bad_request");
    }
    assert_eq!(loading.read(0, 0, Some(3)), View::Absent);
}

#[test]
fn watches_quotas_and_other_regions_get_the_rows_of_a_page() {
    let mut stage = Stage::in_regions(&[("eu", 3), ("us", 3)]);
    let regions = vec!["eu".into(), "us".into()];
    let area = Area { name: "both".into(), regions, is_confined: false, consistent_regions: None };
    let keyspace = stage.create_in("app", SPEC, area);
    stage.quotas(0, QuotaRequest::Set { scope: "app".parse().unwrap(), bytes: Some(1 << 20) });
    let mut loading = Loading::into(stage, keyspace);
    let watch = |loading: &mut Loading, cursor| {
        let watch = Watch::new(place(keyspace, 3), cursor);
        match loading.stage.send(0, DataRequest::Watch(watch)) {
            Ok(ClientResponse::Changes(changes)) => changes,
            other => panic!("{other:?}"),
        }
    };
    let before = watch(&mut loading, None);

    loading.send(0).unwrap();
    assert_eq!(loading.read(4, 3, None), View::Counter(7));
    assert_eq!(watch(&mut loading, before.cursor).rows.len(), 1);
    loading.stage.pause(40);
    let used_bytes = loading.stage.quotas(0, QuotaRequest::List)[0].used_bytes;
    assert!(used_bytes > Some(loading.page.bytes_count() as u64 / 2), "{used_bytes:?}");
}

fn an_acknowledged_page_survives_a_power_cut() -> bool {
    let mut loading = Loading::on(Stage::new(3));
    for node in 0..3 {
        loading.stage.act(Act::Disk(node, DiskAct::Slow(20)));
    }
    loading.send(0).unwrap();
    for act in [Act::Crash, Act::Boot] {
        for node in 0..3 {
            loading.stage.act(act(node));
        }
    }
    loading.stage.pause(60);
    loading.read(0, 0, None) == View::Counter(7)
}

fn a_late_page_does_not_bring_back_a_purged_key() -> bool {
    let mut stage = Stage::with_days(3, GcConfig { day_ms: 5_000 });
    stage.purge(0);
    let mut loading = Loading::on(stage);
    loading.send(0).unwrap();
    loading.operate(0, Operation::Delete);
    loading.stage.purge(Actor::BIND_DAYS + Actor::REPEAT_DAYS);

    let _ = loading.send(0);
    loading.read(0, 0, None) == View::Absent
}

scripts! {
    a_page_is_acknowledged_after_its_commit: an_acknowledged_page_survives_a_power_cut needs PagesAreCommitted;
    the_pages_of_an_ended_session_are_refused: a_late_page_does_not_bring_back_a_purged_key needs PagesEnd;
}
