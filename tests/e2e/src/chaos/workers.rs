//! The clients: each writes and reads at random, and records its requests and the responses.
//!
//! Shape: all clients share `Work`. Each `Worker` has its own client, and some of these have no
//! session. Without a session a write cannot be repeated, so an unknown outcome stays unknown.
//! Units: time is counted in completed operations, so that faults do not depend on the speed of the
//! machine.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use futures_util::StreamExt;
use shoal_client::{BoundOperation, Client, Element, Error, Keyspace, Written};
use shoal_sim::cluster::dice::Dice;
use tokio::sync::watch;

use super::history::{Change, Fate, History, Kind, Place, Shown, WriteId};

/// The history and the counters that all clients share.
#[derive(Debug, Default)]
pub(super) struct Work {
    history: Mutex<History>,
    /// Number of completed operations.
    ended: watch::Sender<u64>,
    is_over: AtomicBool,
    /// Refusals of valid requests.
    wrong_refusals: Mutex<BTreeSet<String>>,
}

/// One client.
pub(super) struct Worker<'a> {
    name: String,
    client: Client,
    keyspace: Keyspace,
    dice: Dice,
    work: &'a Work,
    /// Elements that this client has added and not removed; their additions were acknowledged.
    own: Vec<(Place, i64)>,
    /// Writes with an unknown outcome, which the client repeats at the end.
    unknown: Vec<(WriteId, BoundOperation)>,
}

impl Work {
    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap()
    }

    /// Waits until `count` more operations have ended.
    pub(super) async fn operations(&self, count: u64) {
        let mut ended = self.ended.subscribe();
        let until = *ended.borrow() + count;
        ended
            .wait_for(|ended| *ended >= until)
            .await
            .expect("it is not dropped while it is borrowed");
    }

    /// Tells all workers to end.
    pub(super) fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);
        self.ended.send_modify(|_| {});
    }

    /// Waits until another operation has ended, and returns whether the work goes on.
    pub(super) async fn goes_on(&self) -> bool {
        let mut ended = self.ended.subscribe();
        !self.is_over.load(Ordering::Relaxed) && ended.changed().await.is_ok()
    }

    /// Returns the responses that cannot be correct.
    pub(super) fn findings(&self) -> Vec<String> {
        let refusals = self.wrong_refusals.lock().unwrap();
        refusals.iter().cloned().chain(self.history().findings()).collect()
    }

    /// Records an error unless the cluster may fail in this way: it may be unavailable, or the
    /// outcome may be unknown.
    pub(super) fn note(&self, error: &Error) {
        if !matches!(error.exit_code(), UNAVAILABLE | TIMEOUT_OR_UNKNOWN) {
            self.wrong_refusals
                .lock()
                .unwrap()
                .insert(format!("a valid request was refused: {error}"));
        }
    }
}

impl<'a> Worker<'a> {
    pub(super) async fn new(name: String, client: Client, seed: u64, work: &'a Work) -> Self {
        let keyspace = client.keyspace(KEYSPACE).await.unwrap();
        Self {
            name,
            client,
            keyspace,
            dice: Dice::new(seed),
            work,
            own: Vec::new(),
            unknown: Vec::new(),
        }
    }

    /// Works until `Work::end`. Then it repeats all writes with an unknown outcome until they are
    /// acknowledged.
    pub(super) async fn run(mut self) {
        while !self.work.is_over.load(Ordering::Relaxed) {
            match self.dice.index(10) {
                0..=4 => self.add().await,
                5 => self.remove().await,
                _ => self.look().await,
            }
            self.work.ended.send_modify(|ended| *ended += 1);
        }
        for (write, operation) in &self.unknown {
            while let Err(error) = self.client.repeat(operation).await {
                println!("{} repeats a write: {error}", self.name);
            }
            self.work.history().end_write(*write, Fate::Acknowledged);
        }
    }

    async fn add(&mut self) {
        let place = self.place();
        let change = match place.kind {
            Kind::Counter => {
                Change::Count(i64::try_from(self.dice.between(1, 9)).expect("it is small") - 3)
            }
            // The moment serves as the element, because no two writes have the same one.
            Kind::Register | Kind::Set | Kind::Collection => {
                Change::Add(self.work.history().now().cast_signed())
            }
        };
        let is_done = self.write(place, change).await;
        if let (true, Kind::Set | Kind::Collection, Change::Add(element)) =
            (is_done, place.kind, change)
        {
            self.own.push((place, element));
        }
    }

    async fn remove(&mut self) {
        if !self.own.is_empty() {
            let (place, element) = self.own.swap_remove(self.dice.index(self.own.len()));
            self.write(place, Change::Remove(element)).await;
        }
    }

    async fn look(&mut self) {
        let latest = self.place();
        // Old writes must still be there, too.
        let number =
            if self.dice.percent(50) { latest.number } else { self.dice.below(latest.number + 1) };
        if let Err(error) =
            read(&self.keyspace, Place { number, ..latest }, self.work, &self.name).await
        {
            self.work.note(&error);
        }
    }

    /// Returns the place for the next write. Places change, so that none grows for ever.
    fn place(&mut self) -> Place {
        let kind = self.dice.pick(&[Kind::Register, Kind::Set, Kind::Collection, Kind::Counter]);
        Place { kind, number: *self.work.ended.borrow() / OPERATIONS_PER_PLACE }
    }

    /// Performs a write and records it. Returns whether it was acknowledged.
    async fn write(&mut self, place: Place, change: Change) -> bool {
        let write = self.work.history().begin_write(place, change);
        let fate = match apply(&self.keyspace, place, change).await {
            Ok(_) => Fate::Acknowledged,
            Err(error) => {
                self.work.note(&error);
                self.unknown.extend(error.operation().map(|operation| (write, operation.clone())));
                if error.may_have_happened() { Fate::Unknown } else { Fate::Refused }
            }
        };
        if fate != Fate::Unknown {
            self.work.history().end_write(write, fate);
        }
        fate == Fate::Acknowledged
    }
}

async fn apply(keyspace: &Keyspace, place: Place, change: Change) -> Result<Written, Error> {
    let all = keyspace.collection(place.to_string())?;
    match (place.kind, change) {
        (Kind::Register, Change::Add(element)) => {
            let merge = |siblings: Vec<BTreeSet<i64>>| {
                siblings.into_iter().flatten().chain([element]).collect()
            };
            all.register(KEY)?.update(merge).await
        }
        (Kind::Set, Change::Add(element)) => all.set(KEY)?.add(element).await,
        (Kind::Set, Change::Remove(element)) => all.set(KEY)?.remove(element).await,
        (Kind::Collection, Change::Add(element)) => {
            all.register(element.to_string())?.add_sibling(&element).await
        }
        (Kind::Collection, Change::Remove(element)) => {
            all.register(element.to_string())?.delete().await
        }
        (Kind::Counter, Change::Count(by)) => all.counter(KEY)?.add(by).await,
        (Kind::Register | Kind::Counter, Change::Remove(_))
        | (Kind::Counter, Change::Add(_))
        | (Kind::Register | Kind::Set | Kind::Collection, Change::Count(_)) => {
            unreachable!("no worker draws that")
        }
    }
}

/// Reads a place and records the result. Returns `false` and records nothing if a scan was
/// incomplete.
pub(super) async fn read(
    keyspace: &Keyspace,
    place: Place,
    work: &Work,
    reader: &str,
) -> Result<bool, Error> {
    let began = work.history().now();
    let all = keyspace.collection(place.to_string())?;
    let shown = match place.kind {
        Kind::Register => {
            let siblings = all.register(KEY)?.read().await?.siblings::<BTreeSet<i64>>()?;
            Shown::Elements(siblings.into_iter().flatten().collect())
        }
        Kind::Set => {
            let number = |element| {
                if let Element::Int(number) = element {
                    number
                } else {
                    panic!("no client adds {element:?}")
                }
            };
            Shown::Elements(all.set(KEY)?.read().await?.into_iter().map(number).collect())
        }
        Kind::Collection => {
            let mut rows = all.scan().keys_only().rows();
            let mut keys = BTreeSet::new();
            while let Some(row) = rows.next().await {
                keys.insert(
                    String::from_utf8_lossy(&row?.key).parse().expect("clients write numbers"),
                );
            }
            if !rows.is_complete() {
                return Ok(false);
            }
            Shown::Elements(keys)
        }
        Kind::Counter => Shown::Sum(all.counter(KEY)?.read().await?),
    };

    work.history().note_read(place, began, shown, reader);
    Ok(true)
}

/// The keyspace that all clients use.
pub(super) const KEYSPACE: &str = "app";
/// The key of each register, set and counter. Each of them has its own collection.
pub(super) const KEY: &str = "all";
/// Number of operations after which the clients go on to new places, one of each kind.
const OPERATIONS_PER_PLACE: u64 = 200;
/// Exit codes of docs/reference/errors.md.
const UNAVAILABLE: u8 = 4;
const TIMEOUT_OR_UNKNOWN: u8 = 6;
