//! A simulated browser, the host of a replica: it has a database with its history,
//! a connection, subscriptions, and the outcomes that the application got.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use shoal_protocol::client::{KeyspaceInfo, SessionGrant};
use shoal_protocol::id::RequestId;

use super::server::Server;
use super::*;

type Database = BTreeMap<(Table, Bytes), Bytes>;

pub(super) struct Browser {
    pub(super) replica: Replica,
    pub(super) now: Now,
    /// Every state of the database, the current one last.
    pub(super) history: Vec<Database>,
    pub(super) commit: Option<Vec<StoredRecord>>,
    pub(super) connection: Option<SessionGrant>,
    pub(super) flying: VecDeque<(RequestId, DataRequest)>,
    /// The requests that name a past session.
    past_sessions: BTreeMap<RequestId, SessionGrant>,
    watches: BTreeMap<Collection, Watch>,
    pub(super) outcomes: BTreeMap<WriteId, Vec<Outcome>>,
    pub(super) changed: BTreeSet<Place>,
    last_write: u64,
}

struct Watch {
    /// Position in the server's list of changes. A new subscriber begins at 0 and gets everything.
    position: usize,
    has_caught_up: bool,
}

impl Browser {
    pub(super) fn new(now: Now) -> Self {
        let replica = Replica::load(Vec::new(), next_seed()).unwrap();
        Self {
            replica,
            now,
            history: vec![Database::new()],
            commit: None,
            connection: None,
            flying: VecDeque::new(),
            past_sessions: BTreeMap::new(),
            watches: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            changed: BTreeSet::new(),
            last_write: 0,
        }
    }

    /// Returns a browser that knows `keyspace` and holds `collection`, with everything durable.
    pub(super) fn holding(now: Now, keyspace: &KeyspaceInfo, collection: &Collection) -> Self {
        let mut browser = Self::new(now);
        browser.give(Input::Keyspace(keyspace.clone()));
        browser.give(Input::Hold(collection.clone(), KeyRange::all().into()));
        browser.settle_store();
        browser
    }

    pub(super) fn give(&mut self, input: Input) {
        let mut effects = Vec::new();
        self.replica.handle(self.now, input, &mut effects);
        self.perform(effects);
    }

    fn perform(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Commit(records) => {
                    assert!(self.commit.replace(records).is_none(), "two commits at once")
                }
                Effect::Send { request, body, session } => {
                    self.past_sessions.extend(session.map(|session| (request, session)));
                    self.flying.push_back((request, body));
                }
                Effect::Watch { collection, cursor } => {
                    self.watches.insert(collection, Watch::from(cursor));
                }
                Effect::Unwatch(collection) => drop(self.watches.remove(&collection)),
                Effect::Reconnect => self.cut(),
                Effect::Changed(place) => drop(self.changed.insert(place)),
                Effect::CollectionChanged(_) | Effect::PageChanged(_) => {}
                Effect::Resolved { write, outcome } => {
                    self.outcomes.entry(write).or_default().push(outcome)
                }
            }
        }
    }

    /// Ends the connection without telling the replica.
    fn cut(&mut self) {
        self.connection = None;
        self.flying.clear();
        self.past_sessions.clear();
        self.watches.clear();
    }

    pub(super) fn write(&mut self, place: &Place, operation: Operation) -> WriteId {
        self.write_on(place, operation, Basis::Now)
    }

    pub(super) fn write_on(
        &mut self,
        place: &Place,
        operation: Operation,
        basis: Basis,
    ) -> WriteId {
        self.last_write += 1;
        let id = WriteId(self.last_write);
        self.give(Input::Write(LocalWrite {
            id,
            place: place.clone(),
            operation,
            basis,
            level: None,
        }));
        id
    }

    pub(super) fn connect(&mut self, server: &mut Server) {
        if self.connection.is_some() {
            return;
        }
        let welcome = loop {
            match server.welcome(self.now.wall, self.replica.session(self.now.wall)) {
                Some(welcome) => break welcome,
                None => self.give(Input::SessionRefused),
            }
        };
        self.connection = Some(welcome);
        self.give(Input::Connected(welcome));
    }

    pub(super) fn disconnect(&mut self) {
        self.cut();
        self.give(Input::Disconnected);
    }

    /// Performs the running commit.
    pub(super) fn store(&mut self) {
        if let Some(records) = self.commit.take() {
            self.history.push(self.after(&records));
            self.give(Input::Committed);
        }
    }

    pub(super) fn settle_store(&mut self) {
        while self.commit.is_some() {
            self.store();
        }
    }

    fn after(&self, records: &[StoredRecord]) -> Database {
        let mut database = self.history.last().unwrap().clone();
        for StoredRecord { table, key, value } in records {
            match value {
                Some(value) => database.insert((*table, key.clone()), value.clone()),
                None => database.remove(&(*table, key.clone())),
            };
        }
        database
    }

    /// Crashes the tab and opens it again, with the database as it was `back` states ago.
    /// `got_through`: the running commit was durable.
    pub(super) fn restart(&mut self, got_through: bool, back: usize) {
        // Loading a page takes time.
        self.now.wall.0 += 1;
        self.cut();
        if let Some(records) = self.commit.take().filter(|_| got_through) {
            self.history.push(self.after(&records));
        }
        let kept = (self.history.len() - back.min(self.history.len() - 1)).max(1);
        self.history.truncate(kept);
        let stored = self.history.last().unwrap().iter();
        let records = stored.map(|((table, key), value)| StoredRecord {
            table: *table,
            key: key.clone(),
            value: Some(value.clone()),
        });
        self.replica = Replica::load(records.collect(), next_seed()).unwrap();
    }

    /// Opens a copy of the browser's profile.
    pub(super) fn copy(&self) -> Self {
        let history = self.history.clone();
        let mut copy = Self { history, last_write: self.last_write, ..Self::new(self.now) };
        // Copying a profile takes time.
        copy.now.wall.0 += 10_000;
        copy.restart(false, 0);
        copy
    }

    /// Delivers the next request to the server. Returns whether there was one.
    pub(super) fn deliver(&mut self, server: &mut Server) -> bool {
        let Some((request, write)) = self.flying.pop_front() else { return false };
        let session = self.past_sessions.remove(&request).or(self.connection).unwrap();
        let response = server.serve(self.now.wall, session, &write);
        self.give(Input::Response { request, response });
        true
    }

    /// Delivers the next message of a subscription. Returns whether there was one.
    pub(super) fn hear(&mut self, server: &Server) -> bool {
        for (collection, watch) in &mut self.watches {
            if let Some(input) = watch.next(server, collection) {
                self.give(input);
                return true;
            }
        }
        false
    }

    /// Connects, and continues until nothing is left to do.
    pub(super) fn settle(&mut self, server: &mut Server) {
        loop {
            self.connect(server);
            self.settle_store();
            if self.deliver(server)
                || self.hear(server)
                || self.connection.is_none()
                || self.commit.is_some()
            {
                continue;
            }
            let Some(deadline) = self.replica.next_deadline() else { return };
            self.now.instant = self.now.instant.max(deadline);
            self.give(Input::Tick);
        }
    }

    pub(super) fn view(&self, place: &Place) -> Result<View, NotAvailableOffline> {
        self.replica
            .read(place)
            .map(|reading| reading.object.view(Conflict::Siblings, self.now.wall))
    }
}

/// Returns another seed for each page of a test, so that each begins a family of its own.
fn next_seed() -> u64 {
    thread_local!(static LAST: Cell<u64> = const { Cell::new(0) });
    // The numbers in between are for `next_family`.
    LAST.set(LAST.get() + 100);
    LAST.get()
}

impl Watch {
    fn from(cursor: Option<Bytes>) -> Self {
        let position = cursor
            .as_ref()
            .map_or(0, |cursor| std::str::from_utf8(cursor).unwrap().parse().unwrap());
        Self { position, has_caught_up: false }
    }

    /// Returns the next message. A changed key is sent in its current state.
    fn next(&mut self, server: &Server, collection: &Collection) -> Option<Input> {
        while let Some(place) = server.feed.get(self.position) {
            self.position += 1;
            if Collection::of(place) == *collection {
                let (object, context) = server.told(place);
                let cursor = Some(Bytes::from(self.position.to_string()));
                return Some(Input::Rows(ServerRows {
                    cursor,
                    ..ServerRows::one(place, object.encode(), context, Day::NONE)
                }));
            }
        }
        if self.has_caught_up {
            return None;
        }
        self.has_caught_up = true;
        let range = KeyRange::all();
        Some(Input::Listed(ListedRange {
            collection: collection.clone(),
            range,
            gone: Default::default(),
        }))
    }
}
