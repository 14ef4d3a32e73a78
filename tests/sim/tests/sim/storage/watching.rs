//! Watches of a store: a watcher that asks again after each response receives the last state of
//! every key, and is not woken by other changes.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::id::Lsn;
use shoal_protocol::object::{Element, Object, Operation};
use shoal_sim::cluster::disk::SimDisk;
use shoal_sim::storage::{History, KEYS_COUNT, Rig, below, key, partition, random};
use shoal_storage::{Changed, NewWatch, RowKey, StoreEffect, StoreEvent, WatchId};
use shoal_testkit::tier;

/// Watches a key or a collection.
struct Watcher {
    place: Place,
    after: Lsn,
    waiting: Option<WatchId>,
    seen: BTreeMap<RowKey, Object>,
}

impl Watcher {
    fn new(place: Place) -> Self {
        Self { place, after: Lsn(0), waiting: None, seen: BTreeMap::new() }
    }

    fn is_of(&self, key: &RowKey) -> bool {
        let Place { keyspace, collection, key } = key.place();
        let is_inside =
            (keyspace, collection) == (self.place.keyspace, self.place.collection.clone());
        is_inside && (self.place.key.is_empty() || self.place.key == key)
    }

    /// Handles all changes and asks again. Returns the number of changes.
    fn go_on(&mut self, rig: &mut Rig) -> usize {
        let mut told = 0;
        while let Some(Changed { keys, through, is_gap, .. }) = self.take(rig) {
            assert!(
                !is_gap
                    && !keys.is_empty()
                    && through > self.after
                    && through <= rig.store.synced()
            );
            for (key, lsn) in keys {
                assert!(self.is_of(&key) && lsn > self.after && lsn <= through);
                let object = rig.read(&key).unwrap();
                self.seen.insert(key, object);
                told += 1;
            }
            self.after = through;
            self.waiting = None;
        }
        if self.waiting.is_none() {
            self.waiting = Some(rig.store.watch(request(&self.place, self.after), &mut rig.out));
        }
        told
    }

    /// Returns the position of the response to the current watch.
    fn told(&self, rig: &Rig) -> Option<usize> {
        let is_mine = |event: &StoreEvent| matches!(event, StoreEvent::Changed(c) if Some(c.id) == self.waiting);
        rig.events.iter().position(is_mine)
    }

    fn take(&self, rig: &mut Rig) -> Option<Changed> {
        let at = self.told(rig)?;
        match rig.events.swap_remove(at) {
            StoreEvent::Changed(changed) => Some(changed),
            other => unreachable!("expected a change, found {other:?}"),
        }
    }
}

#[test]
fn a_watcher_receives_the_last_state_of_every_key() {
    let mut told = 0;
    for seed in tier::seeds([4, 40, 40]) {
        let mut rig = Rig::open(&SimDisk::default()).unwrap();
        let mut history = History::default();
        let mut random = random(seed);
        let room = key(1).place();
        let one = key(3).place();
        let mut watchers = [Watcher::new(Place { key: Bytes::new(), ..room }), Watcher::new(one)];

        for _ in 0..200 {
            match below(&mut random, 8) {
                0 => rig.store.flush(&mut rig.out),
                1 => {
                    let (key, delta) = history.next_delta(&mut random);
                    history.note_applied(key.clone(), delta.clone(), Lsn(0));
                    rig.store.ingest(vec![(key, delta.encode())], &mut rig.out);
                }
                2 | 3 => rig.step(),
                4 => {
                    let watcher = &mut watchers[usize::try_from(below(&mut random, 2)).unwrap()];
                    told += watcher.go_on(&mut rig);
                }
                5 => {
                    // The watch times out; the next one continues after the part of the feed
                    // without changes.
                    let watcher = &mut watchers[usize::try_from(below(&mut random, 2)).unwrap()];
                    told += watcher.go_on(&mut rig);
                    if let Some(through) =
                        watcher.waiting.take().and_then(|id| rig.store.unwatch(id))
                    {
                        watcher.after = through;
                    }
                }
                _ => {
                    let (key, delta) = history.next_delta(&mut random);
                    history.apply(&mut rig, key, delta);
                }
            }
        }

        for watcher in &mut watchers {
            loop {
                rig.settle();
                let now = watcher.go_on(&mut rig);
                rig.settle();
                told += now;
                if now == 0 && watcher.told(&rig).is_none() {
                    break;
                }
            }
            let keys: Vec<RowKey> =
                (0..KEYS_COUNT).map(key).filter(|key| watcher.is_of(key)).collect();
            for key in keys {
                let seen = watcher.seen.remove(&key).unwrap_or_default();
                assert_eq!(seen, rig.read(&key).unwrap(), "seed {seed}, {key:?}");
            }
        }
    }

    tier::coverage(|| assert!(told > 500, "only {told} changes were delivered"));
}

#[test]
fn a_watch_is_not_woken_by_changes_to_other_keys() {
    let mut rig = Rig::open(&SimDisk::default()).unwrap();
    let mut history = History::default();
    rig.settle();
    let one = key(3).place();
    let id = rig.store.watch(request(&one, Lsn(0)), &mut rig.out);
    rig.settle();
    for number in [0, 6, 9] {
        let delta = history.delta(&key(number), Operation::SetClear);
        history.apply(&mut rig, key(number), delta);
        rig.step();
        assert!(rig.out.is_empty(), "the watch causes unnecessary reads: {:?}", rig.out);
    }
    assert!(!rig.events.iter().any(|event| matches!(event, StoreEvent::Changed(_))));
    assert_eq!(rig.store.unwatch(id), Some(rig.store.feed_limit()));
    assert_eq!(rig.store.unwatch(id), None);
}

#[test]
fn rows_that_wait_to_be_ingested_hold_back_only_their_own_watches() {
    let mut rig = Rig::open(&SimDisk::default()).unwrap();
    let mut history = History::default();
    rig.settle();
    let mut own = Watcher::new(Place { key: Bytes::new(), ..key(1).place() });
    let mut other = Watcher::new(key(3).place());
    let add = || Operation::SetAdd { element: Element::Int(1) };
    rig.store.ingest(vec![(key(1), history.delta(&key(1), add()).encode())], &mut rig.out);
    let waiting: Vec<_> =
        rig.out.extract_if(.., |effect| matches!(effect, StoreEffect::Rows(_))).collect();
    for number in [4, 3] {
        let delta = history.delta(&key(number), add());
        history.apply(&mut rig, key(number), delta);
    }

    let mut told = |rig: &mut Rig| {
        rig.settle();
        [&mut own, &mut other].map(|watcher| watcher.go_on(rig))
    };
    assert_eq!([told(&mut rig), told(&mut rig)], [[0, 0], [0, 1]]);
    rig.out.extend(waiting);
    assert_eq!(told(&mut rig), [2, 0]);
}

#[test]
fn many_old_watches_read_only_a_few_pages_at_a_time() {
    let mut rig = Rig::open(&SimDisk::default()).unwrap();
    let mut history = History::default();
    let delta = history.delta(&key(3), Operation::SetClear);
    history.apply(&mut rig, key(3), delta);
    rig.settle();
    for _ in 0..100 {
        rig.store.watch(request(&key(3).place(), Lsn(0)), &mut rig.out);
    }
    assert!(rig.out.len() < 10, "{} reads at once", rig.out.len());
    rig.settle();
    let told = rig.events.iter().filter(|event| matches!(event, StoreEvent::Changed(_))).count();
    assert_eq!(told, 100);
}

fn request(place: &Place, after: Lsn) -> NewWatch<'_> {
    NewWatch { partition: partition(), place, below: false, after, tenant: None, waits: true }
}
