//! Completions that arrive late and in any order, scans during flushes, and engines that fail in
//! between.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand_chacha::ChaCha8Rng;
use shoal_protocol::id::Lsn;
use shoal_protocol::object::Object;
use shoal_protocol::peer::PeerScan;
use shoal_sim::cluster::disk::{SimDisk, Survival};
use shoal_sim::storage::{
    History, KEYS_COUNT, LWW, Rig, SIBLINGS, below, key, options, partition, random,
};
use shoal_storage::engine::Engine;
use shoal_storage::{
    RepairEvent, RowKey, ScanId, ScanPage, StoreDone, StoreEffect, StoreEvent, StoreFailure,
    Visible,
};
use shoal_testkit::tier;

/// A running scan: its request, the rows returned so far, and the rows that it must return.
struct Walk {
    scan: PeerScan,
    rows: Vec<RowKey>,
    expected: BTreeSet<RowKey>,
}

/// A store with an engine that performs effects at random times, and with responses that arrive at
/// random times.
struct World {
    disk: SimDisk,
    rig: Rig,
    history: History,
    random: ChaCha8Rng,
    wal_effects: VecDeque<StoreEffect>,
    rows: VecDeque<StoreEffect>,
    reads: VecDeque<StoreEffect>,
    /// Responses by kind; responses of one kind arrive in order, unless they are reads.
    done: BTreeMap<u8, VecDeque<StoreDone>>,
    /// The last durable record of the engine.
    appended: Lsn,
    walks: BTreeMap<ScanId, Walk>,
    walks_finished: usize,
    failures: usize,
    /// The lsns of deltas that were applied while no engine was running.
    refused: Vec<Lsn>,
}

#[test]
fn in_any_order_of_completions_reads_are_current_and_only_durable_writes_are_acknowledged() {
    let mut walks_finished = 0;
    let mut failures = 0;
    let mut synced = 0;
    for seed in tier::seeds([1, 10, 60]) {
        let mut world = World::new(seed);
        for _ in 0..900 {
            world.step();
        }
        world.drain();
        synced += world.history.synced_count;
        walks_finished += world.walks_finished;
        failures += world.failures;
    }
    tier::coverage(|| {
        assert!(
            walks_finished > 500 && failures > 100 && synced > 5_000,
            "{walks_finished} {failures} {synced}"
        )
    });
}

impl World {
    fn new(seed: u64) -> Self {
        let disk = SimDisk::default();
        let rig = Rig::open(&disk).unwrap();
        Self {
            disk,
            rig,
            history: History::default(),
            random: random(seed),
            wal_effects: VecDeque::new(),
            rows: VecDeque::new(),
            reads: VecDeque::new(),
            done: BTreeMap::new(),
            appended: Lsn::default(),
            walks: BTreeMap::new(),
            walks_finished: 0,
            failures: 0,
            refused: Vec::new(),
        }
    }

    fn step(&mut self) {
        match below(&mut self.random, 100) {
            0 => self.fail_and_reopen(),
            1..25 => {
                let (key, delta) = self.history.next_delta(&mut self.random);
                self.history.apply(&mut self.rig, key, delta);
            }
            25..40 => self.look(),
            40..48 => self.begin_walk(),
            48..62 => self.perform_wal(),
            62..66 => self.write_rows(),
            66..80 => self.read(),
            _ => self.deliver(),
        }
        self.take_events();
        self.sort_effects();

        let synced = self.rig.store.synced();
        assert!(
            self.refused.iter().all(|lsn| *lsn > synced),
            "a delta that was never stored is reported as synced"
        );
        assert!(synced <= self.appended, "a record is reported as synced before it is durable");
        assert!(
            synced.0 == 0 || synced.0 < self.rig.store.leases().lsns_end,
            "a record is reported as synced before its lease is durable"
        );
        self.history.note(&self.rig);
    }

    fn drain(&mut self) {
        while !(self.wal_effects.is_empty()
            && self.rows.is_empty()
            && self.reads.is_empty()
            && self.done.values().all(VecDeque::is_empty))
        {
            self.perform_wal();
            self.write_rows();
            self.read();
            self.deliver();
            self.take_events();
            self.sort_effects();
        }
        self.history.note(&self.rig);
        assert_eq!(
            self.history.synced_count,
            self.history.applied.len(),
            "everything is synced in the end"
        );
        assert!(self.walks.is_empty(), "every scan ends");
    }

    fn look(&mut self) {
        let key = key(below(&mut self.random, KEYS_COUNT));
        if let Visible::Ready(mut visible) = self.rig.store.visible(&key, &mut self.rig.out) {
            let objects = self.history.objects(self.history.applied.len());
            assert_eq!(
                *visible.object(),
                objects.get(&key).cloned().unwrap_or_default(),
                "{key:?}"
            );
            let last = self.history.applied.iter().rev().find(|applied| applied.key == key);
            assert!(
                last.is_none_or(|applied| applied.lsn <= visible.lsn()),
                "{key:?} is visible before it is synced"
            );
        }
    }

    fn begin_walk(&mut self) {
        let random = &mut self.random;
        let scan = PeerScan {
            partition: partition(),
            keyspace: if below(random, 2) == 0 { SIBLINGS } else { LWW },
            collection: [None, Some("".into()), Some("rooms".into())][below(random, 3) as usize]
                .clone(),
            prefix: ["", "key-0", "key-1"][below(random, 3) as usize].into(),
            after: None,
            reverse: below(random, 2) == 0,
            keys_only: false,
            rows_max: 1 + below(random, 4) as u32,
            bytes_max: [100, 1 << 20][below(random, 2) as usize],
            from: None,
            to: None,
            summarize: None,
            subtree: None,
            further: Vec::new(),
        };
        let expected = self
            .history
            .applied
            .iter()
            .map(|applied| applied.key.clone())
            .filter(|key| covers(&scan, key));
        let walk = Walk { expected: expected.collect(), scan, rows: Vec::new() };
        self.request(walk);
    }

    fn request(&mut self, walk: Walk) {
        let id = self.rig.store.scan(&walk.scan, &mut self.rig.out);
        self.walks.insert(id, walk);
    }

    fn take_events(&mut self) {
        for event in std::mem::take(&mut self.rig.events) {
            if let StoreEvent::Scanned { id, page } = event {
                let walk = self.walks.remove(&id).expect("a scan gets one response");
                self.page(walk, page);
            }
        }
    }

    fn page(&mut self, mut walk: Walk, page: ScanPage) {
        assert!(page.finished || !page.rows.is_empty(), "an empty page must be the last");
        assert!(page.rows.len() <= walk.scan.rows_max as usize);
        for row in page.rows {
            assert!(row.lsn <= self.rig.store.synced(), "a row is visible before it is synced");
            assert!(covers(&walk.scan, &row.key), "{:?} was not asked for", row.key);
            let versions =
                (0..=self.history.applied.len()).map(|count| self.history.objects(count));
            let mut versions =
                versions.map(|mut objects| objects.remove(&row.key).unwrap_or_default().encode());
            assert!(
                versions.any(|version| version == row.object),
                "{:?} never had this content",
                row.key
            );
            walk.rows.push(row.key);
        }

        let in_order =
            |pair: &[RowKey]| if walk.scan.reverse { pair[0] > pair[1] } else { pair[0] < pair[1] };
        assert!(walk.rows.windows(2).all(in_order));
        if page.finished {
            let missing = walk.expected.difference(&walk.rows.iter().cloned().collect()).count();
            assert_eq!(missing, 0, "{:?} gave {:?}", walk.scan, walk.rows);
            self.walks_finished += 1;
        } else {
            let place = walk.rows.last().unwrap().place();
            walk.scan.after = Some((place.collection, place.key));
            self.request(walk);
        }
    }

    fn sort_effects(&mut self) {
        for effect in std::mem::take(&mut self.rig.out) {
            match effect {
                StoreEffect::Wal(_) | StoreEffect::Reopen => self.wal_effects.push_back(effect),
                StoreEffect::Rows(_) => self.rows.push_back(effect),
                StoreEffect::Reads(_) => self.reads.push_back(effect),
            }
        }
    }

    fn perform_wal(&mut self) {
        let count = self.wal_effects.len().min(1 + below(&mut self.random, 4) as usize);
        let effects = self.wal_effects.drain(..count).collect();
        self.perform(effects);
    }

    fn write_rows(&mut self) {
        let effects = self.rows.pop_front().into_iter().collect();
        self.perform(effects);
    }

    fn read(&mut self) {
        let index = below(&mut self.random, self.reads.len().max(1) as u64) as usize;
        let effect = self.reads.remove(index);
        self.perform(effect.into_iter().collect());
    }

    fn perform(&mut self, effects: Vec<StoreEffect>) {
        for done in self.rig.engine.perform(effects) {
            if let StoreDone::Synced { through, .. } = &done {
                self.appended = *through;
            }

            let kind = match &done {
                StoreDone::Synced { .. } => 0,
                StoreDone::Loaded { .. } => 1,
                StoreDone::Scanned(_) | StoreDone::Examined(..) | StoreDone::LookedUp(_) => 2,
                StoreDone::Flushed { .. } => 3,
                StoreDone::Leased(_) => 4,
                StoreDone::Persisted { .. } => 5,
                StoreDone::FeedRead { .. } => 6,
                StoreDone::Held { .. } => 7,
                StoreDone::Ingested { .. } => 8,
                StoreDone::RangesRepaired(_)
                | StoreDone::Repair(RepairEvent::Quarantined { .. }) => 9,
                StoreDone::Dropped { .. } => 11,
                StoreDone::Swept(_) => 13,
                StoreDone::Weighed { .. } => 14,
                StoreDone::Space(_) | StoreDone::SetAside { .. } => 10,
                StoreDone::Repair(RepairEvent::Partitions { .. }) => 11,
                StoreDone::Repair(_) => 12,
                StoreDone::Failed(_) | StoreDone::Reopened(_) => {
                    unreachable!("this disk has no errors")
                }
            };
            let overtakes = matches!(kind, 1 | 2 | 6) && below(&mut self.random, 2) == 0;
            let queue = self.done.entry(kind).or_default();
            if overtakes { queue.push_front(done) } else { queue.push_back(done) }
        }
    }

    fn deliver(&mut self) {
        let kind = below(&mut self.random, 13) as u8;
        let done = self.done.get_mut(&kind).and_then(VecDeque::pop_front);
        if let Some(done) = done {
            self.rig.take_in(done);
        }
    }

    /// The power fails between two calls of the engine. Completed but unreported work is lost, and
    /// responses to running reads arrive late.
    fn fail_and_reopen(&mut self) {
        self.failures += 1;
        self.rig.take_in(StoreDone::Failed(StoreFailure::Io { reason: "power".into() }));
        assert!(matches!(self.rig.store.visible(&key(0), &mut self.rig.out), Visible::Failed));
        let nothing = Object::default();
        self.refused.push(self.rig.store.apply(
            &key(0),
            &nothing,
            nothing.encode(),
            &mut self.rig.out,
        ));

        self.disk = self.disk.crash(Survival::Nothing, 0);
        let (engine, recovered) = Engine::open(&self.disk, &options()).unwrap();
        self.rig.engine = engine;
        self.rig.out.clear();
        self.rig.events.clear();
        self.wal_effects.clear();
        self.rows.clear();
        self.reads.clear();
        self.done.retain(|kind, _| *kind == 1 || *kind == 2);
        self.walks.clear();

        let survived =
            self.history.applied.iter().take_while(|applied| applied.lsn <= self.appended).count();
        assert!(survived >= self.history.synced_count);
        self.history.applied.truncate(survived);
        self.rig.take_in(StoreDone::Reopened(Box::new(recovered)));
        self.appended = self.appended.max(self.rig.store.synced());
    }
}

fn covers(scan: &PeerScan, key: &RowKey) -> bool {
    let place = key.place();
    place.keyspace == scan.keyspace
        && scan.collection.as_ref().is_none_or(|collection| *collection == place.collection)
        && place.key.starts_with(&scan.prefix)
}
