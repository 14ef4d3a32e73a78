//! A store, its engine, and the history of the operations on them.
//!
//! `Rig` runs one open store. `History` outlives it and knows the content that must be found again.
//! `workload` creates both from a seed.

pub mod wal;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::cluster::disk::SimDisk;
use bytes::Bytes;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_protocol::address::Place;
use shoal_protocol::causality::Dot;
use shoal_protocol::id::{Actor, KeyspaceId, Lsn, NodeId, Partition, ReplicationClass};
use shoal_protocol::index::{IndexEntry, IndexRanges, IndexSpec, LookupRange, PeerLookup};
use shoal_protocol::object::{DigestKey, Element, Mint, Object, Operation, Value, bind};
use shoal_protocol::peer::PeerScan;
use shoal_protocol::query::IndexTerms;
use shoal_protocol::time::Hlc;
use shoal_storage::engine::inspect::StoppedStore;
use shoal_storage::engine::wal::WalOptions;
use shoal_storage::engine::{Doubt, Engine, OpenError, OpenOptions};
use shoal_storage::invariants::Violation;
use shoal_storage::{
    LwwKeyspaces, PersistId, Recovered, RowKey, ScanPage, Store, StoreBudget, StoreDone,
    StoreEffect, StoreEvent, StoreFailure, Visible,
};

pub const DIGEST_KEY: DigestKey = DigestKey([7; 32]);
pub const SIBLINGS: KeyspaceId = KeyspaceId(1);
pub const LWW: KeyspaceId = KeyspaceId(2);
const SESSION: Actor = Actor::session(30_000, 1);

/// Small enough for several flushes during a hundred deltas.
pub const BUDGET: StoreBudget = StoreBudget { bytes: 16 << 10, wal_bytes: 256 << 10 };

pub fn options() -> OpenOptions {
    OpenOptions {
        node: NodeId(5),
        cluster: None,
        incarnation: Actor::incarnation(77),
        cache_bytes: 1 << 20,
        wal: WalOptions { segment_bytes: 32 << 10, secret: 0 },
        reserve_bytes: 0,
        fanout: shoal_storage::Fanout::PAIRS,
        compaction_bytes_min: 1 << 20,
        feed_bytes_min: 1 << 20,
        doubt: Doubt::Nothing,
        file_bytes_max: u64::MAX,
    }
}

pub const fn partition() -> Partition {
    Partition { class: ReplicationClass::new(3, 0, 0), index: 9 }
}

/// Twelve keys in two keyspaces, the first of which has two collections.
pub fn key(number: u64) -> RowKey {
    let keyspace = if number % 3 == 2 { LWW } else { SIBLINGS };
    let collection = if number % 3 == 1 { "rooms" } else { "" };
    let place =
        Place { keyspace, collection: collection.into(), key: format!("key-{number:02}").into() };
    RowKey::new(partition(), &place)
}

/// The index of both keyspaces.
fn index() -> IndexSpec {
    IndexSpec { collection: Bytes::new(), paths: vec!["a".parse().unwrap()], across: true }
}

pub const KEYS_COUNT: u64 = 12;

/// A store with its engine.
pub struct Rig {
    pub store: Store,
    pub engine: Engine<SimDisk>,
    pub recovered: Recovered,
    pub out: Vec<StoreEffect>,
    pub events: Vec<StoreEvent>,
}

impl Rig {
    pub fn open(disk: &SimDisk) -> Result<Self, OpenError> {
        Self::open_with(disk, &options())
    }

    pub fn open_with(disk: &SimDisk, options: &OpenOptions) -> Result<Self, OpenError> {
        Self::open_within(disk, options, BUDGET)
    }

    pub fn open_within(
        disk: &SimDisk,
        options: &OpenOptions,
        budget: StoreBudget,
    ) -> Result<Self, OpenError> {
        let (engine, recovered) = Engine::open(disk, options)?;
        let mut out = Vec::new();
        let mut store = Store::new(budget, recovered.clone(), &mut out);
        store.set_lww(LwwKeyspaces([(LWW, None)].into()));
        store.set_indexes(&Arc::new(
            [SIBLINGS, LWW].map(|id| (id, [(index().id(), index())].into())).into(),
        ));
        store.set_digest_key(DIGEST_KEY, &mut out);
        Ok(Self { store, engine, recovered, out, events: Vec::new() })
    }

    /// Performs all requested effects.
    pub fn step(&mut self) {
        let effects = std::mem::take(&mut self.out);
        for done in self.engine.perform(effects) {
            self.take_in(done);
        }
    }

    pub fn take_in(&mut self, done: StoreDone) {
        self.store.handle(done, &mut self.out, &mut self.events);
    }

    /// Performs effects until there are none left.
    pub fn settle(&mut self) {
        while !self.out.is_empty() && !self.engine.is_dead() {
            self.step();
        }
    }

    /// Reads an object, from disk if necessary; `None` if it is damaged or the engine failed.
    pub fn read(&mut self, key: &RowKey) -> Option<Object> {
        loop {
            match self.store.visible(key, &mut self.out) {
                Visible::Ready(mut visible) => return Some(visible.object().clone()),
                Visible::Damaged | Visible::Failed => return None,
                Visible::Loading => {
                    // A refusal lasts only until its range was checked, so look at once, as the
                    // replica does.
                    self.step();
                    let is_refused =
                        matches!(self.store.visible(key, &mut self.out), Visible::Damaged);
                    self.settle();
                    if is_refused {
                        return None;
                    }
                }
            }
        }
    }

    /// Returns all rows of a keyspace in one page; an empty page if the engine failed.
    pub fn scan_all(&mut self, keyspace: KeyspaceId) -> ScanPage {
        let scan = PeerScan {
            partition: partition(),
            keyspace,
            collection: None,
            prefix: Bytes::new(),
            after: None,
            reverse: false,
            keys_only: false,
            rows_max: 1_000,
            bytes_max: u32::MAX,
            from: None,
            to: None,
            summarize: None,
            subtree: None,
            further: Vec::new(),
        };
        let wanted = self.store.scan(&scan, &mut self.out);
        self.settle();
        let page = self.events.iter().find_map(|event| match event {
            StoreEvent::Scanned { id, page } if *id == wanted => Some(page.clone()),
            _ => None,
        });
        page.unwrap_or_default()
    }

    /// Checks that the index names a key under each term of its visible object.
    pub fn check_index(&mut self, row: &RowKey, what: &str) {
        let object = self.read(row).unwrap();
        let Place { keyspace, collection, key } = row.place();
        for term in IndexTerms::of(&object, &index().paths[0]).into_keys() {
            let entry =
                IndexEntry { term: term.0, collection: collection.clone(), key: key.clone() };
            let ranges = vec![LookupRange { from: entry.clone(), ..LookupRange::default() }];
            let lookup = PeerLookup {
                class: row.partition().class,
                partitions: vec![row.partition().index],
                keyspace,
                indexes: vec![IndexRanges { index: index().id(), ranges }],
                collection: Bytes::new(),
                reverse: false,
                entries_max: 1,
                below: false,
                by_key: None,
                rows: None,
            };
            self.store.look_up(&lookup, &mut self.out).unwrap();
            self.settle();
            let found = self
                .events
                .extract_if(.., |event| matches!(event, StoreEvent::LookedUp { .. }))
                .last();
            let is_named = matches!(&found, Some(StoreEvent::LookedUp { page: Ok(page), .. }) if page.entries == [entry]);
            assert!(is_named, "{what}: the index lacks {row:?}: {found:?}");
        }
    }

    pub fn failure(&self) -> Option<StoreFailure> {
        self.events.iter().find_map(|event| match event {
            StoreEvent::Failed(failure) => Some(failure.clone()),
            _ => None,
        })
    }

    pub fn has_failed(&self) -> bool {
        self.failure().is_some()
    }
}

/// One applied delta.
pub struct Applied {
    pub key: RowKey,
    pub delta: Object,
    pub lsn: Lsn,
}

/// The applied deltas, and those that were reported as synced.
#[derive(Default)]
pub struct History {
    pub applied: Vec<Applied>,
    /// How many of `applied` were reported as synced.
    pub synced_count: usize,
    pub blobs_requested: u64,
    pub blobs_persisted: u64,
    /// The ids of the blobs given to the store that is open now.
    persist_ids: BTreeMap<PersistId, u64>,
    previous: BTreeMap<RowKey, u64>,
    session_dot: u64,
    /// The first invariant that the store has broken. `check` reports it, because it knows the seed
    /// and the fault.
    violation: Option<Violation>,
}

impl History {
    /// Returns the visible objects after the first `count` deltas.
    pub fn objects(&self, count: usize) -> BTreeMap<RowKey, Object> {
        let mut objects: BTreeMap<RowKey, Object> = BTreeMap::new();
        for Applied { key, delta, .. } in &self.applied[..count] {
            let object = objects.entry(key.clone()).or_default();
            object.merge_into(delta);
            if key.keyspace() == LWW {
                object.prune_lww();
            }
        }
        objects
    }

    /// Creates a random operation on a random key, bound to the key's current state.
    pub fn next_delta(&mut self, random: &mut ChaCha8Rng) -> (RowKey, Object) {
        let key = key(below(random, KEYS_COUNT));
        // A long value needs a piece.
        let text = if below(random, 12) == 0 {
            noise(self.session_dot, 5_500)
        } else {
            "x".repeat(usize::try_from(below(random, 200)).unwrap())
        };
        let text = format!(r#"{{"a":"{}-{text}"}}"#, self.session_dot);
        let value = Value::json(text);
        let element = Element::Int(i64::try_from(below(random, 5)).unwrap());
        let operation = match below(random, 6) {
            0 => Operation::Put { value },
            1 => Operation::Replace { value },
            2 => Operation::AddSibling { value },
            3 => Operation::SetAdd { element },
            4 => Operation::SetRemove { element },
            _ => Operation::Delete,
        };
        let delta = self.delta(&key, operation);
        (key, delta)
    }

    /// Binds an operation with the next dot to the current state of `key`.
    pub fn delta(&mut self, key: &RowKey, operation: Operation) -> Object {
        let observed = self.objects(self.applied.len()).remove(key).unwrap_or_default();
        self.session_dot += 1;
        let dot = Dot { actor: SESSION, n: self.session_dot };
        let prev = self.previous.insert(key.clone(), dot.n).unwrap_or(0);
        let mint = Mint { dot, prev, hlc: Hlc(dot.n), total: None };
        bind(&operation, &mint, &observed).unwrap()
    }

    pub fn apply(&mut self, rig: &mut Rig, key: RowKey, delta: Object) -> Lsn {
        let lsn = rig.store.apply(&key, &delta, delta.encode(), &mut rig.out);
        self.note_applied(key, delta, lsn);
        lsn
    }

    /// Performs random operations until `iterations` are done or the store fails.
    pub fn go_on(&mut self, rig: &mut Rig, random: &mut ChaCha8Rng, iterations: usize) {
        for _ in 0..iterations {
            if rig.has_failed() {
                break;
            }
            for _ in 0..=below(random, 6) {
                let (key, delta) = self.next_delta(random);
                self.apply(rig, key, delta);
            }
            match below(random, 6) {
                0 => rig.store.flush(&mut rig.out),
                1 => {
                    self.blobs_requested += 1;
                    let blob = Bytes::copy_from_slice(&self.blobs_requested.to_be_bytes());
                    let persist_id = rig.store.persist("state", blob, &mut rig.out);
                    self.persist_ids.insert(persist_id, self.blobs_requested);
                }
                3 => {
                    rig.store.visible(&key(below(random, KEYS_COUNT)), &mut rig.out);
                }
                _ => {}
            }

            rig.step();
            self.note(rig);
        }
    }

    /// Removes the deltas that a reopened store has lost.
    pub fn forget_lost(&mut self, rig: &mut Rig, what: &str) {
        rig.settle();
        self.persist_ids.clear();
        self.applied.truncate(check_objects(rig, self, what));
    }

    pub fn note_applied(&mut self, key: RowKey, delta: Object, lsn: Lsn) {
        self.applied.push(Applied { key, delta, lsn });
    }

    pub fn note_synced(&mut self, synced: Lsn) {
        self.synced_count = self.applied.iter().take_while(|applied| applied.lsn <= synced).count();
    }

    pub fn note(&mut self, rig: &Rig) {
        self.violation = self.violation.or_else(|| rig.store.check_invariants().err());
        self.note_synced(rig.store.synced());
        for event in &rig.events {
            if let StoreEvent::Persisted { persist_id } = event {
                self.blobs_persisted = self
                    .blobs_persisted
                    .max(self.persist_ids.get(persist_id).copied().unwrap_or(0));
            }
        }
    }
}

/// Opens the disk and works until `iterations` are done or the disk stops.
pub fn workload(disk: &SimDisk, seed: u64, iterations: usize) -> History {
    let mut history = History::default();
    if let Ok(mut rig) = Rig::open(disk) {
        rig.step();
        history.go_on(&mut rig, &mut random(seed), iterations);
    }
    history
}

/// Opens a store after a crash and checks it against the history.
pub fn check(image: &SimDisk, history: &History, what: &str) {
    let mut rig = Rig::open(image).unwrap_or_else(|error| panic!("{what}: does not open: {error}"));
    assert_eq!(rig.recovered.damaged_records, 0, "{what}");

    // Verify the files as the crash left them, before the first flush.
    drop(rig);
    verify(image, what);
    rig = Rig::open(image).unwrap_or_else(|error| panic!("{what}: does not open twice: {error}"));
    rig.settle();
    check_objects(&mut rig, history, what);
    for number in 0..KEYS_COUNT {
        rig.check_index(&key(number), what);
    }

    let blob = rig
        .recovered
        .blobs
        .get("state")
        .map_or(0, |bytes| u64::from_be_bytes(bytes[..].try_into().unwrap()));
    assert!(
        (history.blobs_persisted..=history.blobs_requested).contains(&blob),
        "{what}: blob {blob}"
    );

    // The store must continue to work: flush everything, so that the WAL is empty, and find it all
    // again.
    rig.store.flush(&mut rig.out);
    rig.settle();
    assert!(!rig.has_failed(), "{what}");
    drop(rig);
    let mut rig =
        Rig::open(image).unwrap_or_else(|error| panic!("{what}: does not open again: {error}"));
    assert!(rig.recovered.memtable.is_empty(), "{what}: the WAL was not trimmed");
    check_objects(&mut rig, history, what);
    drop(rig);
    verify(image, what);
}

/// Checks that digests, change feed and checksums match the rows.
pub fn verify(image: &SimDisk, what: &str) {
    let store = StoppedStore::open(image)
        .unwrap_or_else(|error| panic!("{what}: does not open for looking: {error}"));
    let found = store.verify(&mut |_, _| {}).unwrap();
    assert_eq!(
        (found.first_damage(), &found.rows.uncounted[..]),
        (None, &[][..]),
        "{what}: {found:?}"
    );
}

/// Checks that the visible objects are the result of some prefix of the applied deltas that
/// includes all synced ones. Returns the length of the prefix.
fn check_objects(rig: &mut Rig, history: &History, what: &str) -> usize {
    let found: BTreeMap<RowKey, Object> = (0..KEYS_COUNT)
        .map(key)
        .map(|key| {
            let object = rig.read(&key).unwrap_or_else(|| panic!("{what}: {key:?} cannot be read"));
            let digest = object.digest(&DIGEST_KEY, &key.place());
            let Visible::Ready(mut shown) = rig.store.visible(&key, &mut rig.out) else {
                panic!("{what}: the object was just read")
            };
            assert_eq!(shown.digest(), Some(digest), "{what}: digest of {key:?}");
            (key, object)
        })
        .collect();
    if let Some(violation) = history.violation.or_else(|| rig.store.check_invariants().err()) {
        panic!("{what}: {violation}");
    }

    let matches = |count: &usize| {
        let objects = history.objects(*count);
        found.iter().all(|(key, object)| *object == objects.get(key).cloned().unwrap_or_default())
    };
    let synced = history.synced_count;
    let applied = history.applied.len();
    let prefix = (synced..=applied).find(matches);
    prefix.unwrap_or_else(|| panic!("{what}: no prefix of {synced}..={applied} deltas"))
}

/// Returns text for a JSON string that compresses to no less than three quarters.
pub fn noise(seed: u64, bytes: usize) -> String {
    let mut text = vec![0; bytes];
    random(seed).fill_bytes(&mut text);
    text.into_iter()
        .map(|byte| char::from(b'>' + byte % 64))
        .map(|sign| if sign == '\\' { '~' } else { sign })
        .collect()
}

pub fn random(seed: u64) -> ChaCha8Rng {
    ChaCha8Rng::seed_from_u64(seed)
}

pub fn below(random: &mut ChaCha8Rng, bound: u64) -> u64 {
    random.next_u64() % bound
}
