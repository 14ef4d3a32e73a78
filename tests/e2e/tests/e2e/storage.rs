//! The storage threads, with a real directory and with a disk that fails.

use shoal_protocol::id::Lsn;
use shoal_server::os::disk::DirectoryDisk;
use shoal_server::os::storage_threads::{CommitTimes, StorageThreads};
use shoal_sim::cluster::disk::{SimDisk, Survival};
use shoal_sim::storage::wal::{open_whole, record};
use shoal_sim::storage::{BUDGET, DIGEST_KEY, History, LWW, check, options, random};
use shoal_storage::engine::wal::files;
use shoal_storage::engine::{Disk, OpenError};
use shoal_storage::{LwwKeyspaces, Store, StoreDone, StoreEffect, StoreEvent, Visible};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// A store with an engine that runs in threads.
struct Running {
    store: Store,
    threads: StorageThreads,
    done: UnboundedReceiver<Vec<StoreDone>>,
    out: Vec<StoreEffect>,
    events: Vec<StoreEvent>,
}

impl Running {
    fn start<D: Disk>(disk: D) -> Result<Self, OpenError> {
        let (sender, done) = unbounded_channel();
        let (threads, recovered) =
            StorageThreads::start(disk, options(), sender, CommitTimes::default())?;
        let mut out = Vec::new();
        let mut store = Store::new(BUDGET, recovered, &mut out);
        store.set_lww(LwwKeyspaces([(LWW, None)].into()));
        store.set_digest_key(DIGEST_KEY, &mut out);
        Ok(Self { store, threads, done, out, events: Vec::new() })
    }

    fn has_seen(&self, what: impl Fn(&StoreEvent) -> bool) -> bool {
        self.events.iter().any(what)
    }

    /// Submits the requested effects and handles one batch of responses.
    fn step(&mut self) {
        for effect in self.out.drain(..) {
            self.threads.add(effect);
        }
        self.threads.submit(self.store.pressure());
        for done in self.done.blocking_recv().expect("the threads are running") {
            self.store.handle(done, &mut self.out, &mut self.events);
        }
    }
}

#[test]
fn a_directory_keeps_synced_data_and_accepts_one_process() {
    let directory = tempfile::tempdir().unwrap();
    let mut history = History::default();
    let mut running = Running::start(DirectoryDisk::open(directory.path()).unwrap()).unwrap();
    let mut random = random(1);
    for _ in 0..200 {
        let (key, delta) = history.next_delta(&mut random);
        let lsn = running.store.apply(&key, &delta, delta.encode(), &mut running.out);
        history.note_applied(key, delta, lsn);
        if history.applied.len().is_multiple_of(10) {
            while running.store.synced() < lsn {
                running.step();
            }
        }
    }
    assert!(matches!(DirectoryDisk::open(directory.path()).err(), Some(OpenError::Locked)));

    drop(running);
    let mut running = Running::start(DirectoryDisk::open(directory.path()).unwrap()).unwrap();
    for (key, object) in history.objects(history.applied.len()) {
        loop {
            match running.store.visible(&key, &mut running.out) {
                Visible::Ready(mut visible) => {
                    assert_eq!(*visible.object(), object);
                    break;
                }
                Visible::Loading => running.step(),
                other @ (Visible::Damaged | Visible::Failed) => panic!("{key:?}: {other:?}"),
            }
        }
    }
}

#[test]
fn a_failed_store_reopens_and_continues() {
    let disk = SimDisk::default();
    let mut running = Running::start(disk.clone()).unwrap();
    let mut history = History::default();
    let mut random = random(2);

    for round in 0..6 {
        while !running.has_seen(|event| matches!(event, StoreEvent::Failed(_))) {
            // Plan the error again each time: the threads may be past the last one, and redb can
            // sometimes continue after a failed write.
            disk.error_at(disk.operations() + 1 + round);
            let (key, delta) = history.next_delta(&mut random);
            let lsn = running.store.apply(&key, &delta, delta.encode(), &mut running.out);
            history.note_applied(key, delta, lsn);
            history.note_synced(running.store.synced());
            running.step();
        }
        // The records in the WAL are synced again once the first lease after the reopening is
        // durable.
        while !(running.store.is_serving()
            && running.has_seen(|event| matches!(event, StoreEvent::Leased)))
        {
            if running.has_seen(|event| matches!(event, StoreEvent::Failed(_))) {
                running.events.clear();
            }
            running.step();
        }

        let synced = running.store.synced();
        let kept = history.applied.iter().take_while(|applied| applied.lsn <= synced).count();
        assert!(kept >= history.synced_count, "an acknowledged delta is gone");
        history.applied.truncate(kept);
        running.events.clear();
    }

    history.note_synced(running.store.synced());
    drop(running);
    check(&disk.crash(Survival::Nothing, 1), &history, "after six failures");
}

#[test]
fn a_wal_in_a_real_directory_can_be_reopened() {
    let directory = tempfile::tempdir().unwrap();
    let disk = DirectoryDisk::open(directory.path()).unwrap();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    let written: Vec<_> = (1..=40).map(|lsn| record(lsn, 7_000)).collect();
    for few in written.chunks(3) {
        wal.append(&disk, few).unwrap();
    }
    wal.seal(&disk).unwrap();
    wal.release(&disk, Lsn(20)).unwrap();
    let names = files(&disk).unwrap();
    assert!(names.iter().all(|name| disk.exists(name).unwrap()) && disk.free_bytes().unwrap() > 0);
    drop(wal);
    let (mut wal, visited) = open_whole(&disk, 20, "again");
    assert_eq!(visited, written[20..]);
    wal.append(&disk, &[record(50, 10)]).unwrap();
    assert_eq!(open_whole(&disk, 40, "again").1, [record(50, 10)]);
}
