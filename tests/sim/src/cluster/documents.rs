//! Histories of real nodes in which an application writes and queries documents, and changes
//! indexes, while all faults happen.
//!
//! Shape: requests overlap, and each goes to a random node. When the faults have ended, every index
//! must be built, and is read whole. Then all responses are checked, because only then is the
//! outcome of each write known.
//! Rules: those of `ledger` for reads, those of `search` for queries, and those of `hot` for
//! numbers and arrays with edits.

mod consistent;
mod filter;
mod hot;
mod ledger;
mod search;
mod totals;
mod writing;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use shoal_client::session::{BoundOperation, Observed, Session};
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::{
    ClientCall, ClientRequest, ClientResponse, DataRequest, Get, KeyspaceKind, KeyspaceLayout,
    KeyspaceRequest, KeyspaceSpec, Page, Scan, ScanScope, SessionGrant,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Actor, PARTITIONS_COUNT};
use shoal_protocol::index::{IndexInfo, IndexRequest, IndexSpec, IndexStage};
use shoal_protocol::object::{Conflict, Limits, Object};
use shoal_protocol::region::Level;
use shoal_protocol::time::Instant;

use self::filter::{COMPOUNDS, Filter, PATHS};
use self::hot::HotDocument;
use self::ledger::{Document, Form, SKEW_MS_MAX, Window};
use self::search::{Search, explain};
use self::writing::Unsettled;
use super::Sim;
use super::days::WORK_DAYS;
use super::dice::Dice;
use super::ending::metric;
use super::faults::{Act, Talk};
use super::scenario::Scenario;
use super::stage::CONSISTENT;
use super::world::{ClientMessage, Outcome};

impl Scenario {
    /// Keeps one keyspace of each layout, adds one for hot documents, and lets replicas stay
    /// different for longer.
    pub(super) fn hold_documents(&mut self, dice: &mut Dice, is_consistent: bool) {
        self.limits = Limits::default();
        self.skew_ms = self.skew_ms.min(SKEW_MS_MAX.unsigned_abs());
        self.keyspaces.truncate(2);
        self.keyspaces.push((KeyspaceName::new("hot").expect("a name"), self.keyspaces[1].1));
        for (_, spec) in &mut self.keyspaces {
            let quorum = spec.quorum();
            let conflict = dice.pick(&[Conflict::Siblings, Conflict::Lww, Conflict::DeleteWins]);
            spec.kind = KeyspaceKind::Merging { conflict, quorum, ttl_max_s: None };
            spec.ttl_s = None;
        }
        for (_, spec) in self.keyspaces.iter_mut().take(if is_consistent { 2 } else { 0 }) {
            *spec = KeyspaceSpec { layout: spec.layout, ..CONSISTENT };
        }

        // Disks are lost, and nodes join, when there are documents and indexes.
        for at in self.planned_times() {
            *at += WORK / 4;
        }
        // A second process would take the place of an original that is cut off.
        for _ in 0..if self.duplicates.is_empty() { 3 } else { 0 } {
            let node = dice.index(self.nodes);
            let from = dice.millis((0, WORK.as_millis() as u64));
            let links = self.draw_split(dice, node);
            let until = from + dice.millis((300, 2_000));
            self.script.extend([(from, Act::Stop(links.clone())), (until, Act::Free(links))]);
            self.script.extend([
                (from, Act::Hush(node, Talk::Handoff)),
                (until + WORK / 4, Act::Hear(node)),
            ]);
        }
    }
}

impl Sim {
    /// Lets the application work, for some weeks if `has_days`, and checks its responses.
    pub(super) fn query_documents(&mut self, has_days: bool) {
        let weeks = Duration::from_millis(self.scenario.tombstone_gc.day_ms as u64 * WORK_DAYS);
        let documents = (0..DOCUMENTS_COUNT).map(|index| self.draw_document(index)).collect();
        let space = &self.history.spaces[2];
        let hot = std::array::from_fn(|key| HotDocument::new(space.id, space.spec, key as u64));
        let (sessions, in_flight, outbox, reads, searches) = Default::default();
        let mut application = Application {
            sim: self,
            documents,
            hot,
            sessions,
            in_flight,
            outbox,
            reads,
            searches,
            latest: 0,
            deadline: DEADLINE,
        };
        application.work(if has_days { weeks } else { WORK }, STEPS_COUNT);

        application.sim.calm();
        application.drain();
        let sim = &mut *application.sim;
        sim.admin.forget_session();
        if sim.see_leavers_off()
            && sim.wait_until_serving()
            && (!has_days || sim.await_horizon(Actor::BIND_DAYS))
        {
            application.work(WORK / 10, STEPS_COUNT / 10);
            application.drain();
            // The first pass may have to repeat writes.
            for _ in 0..2 {
                for index in 0..HOT_COUNT {
                    application.advance_hot(index, true);
                }
                application.drain();
            }
            for space in 0..=usize::from(application.must_read_keyspaces()) {
                application.read_indexes(space);
            }
        }

        let Application { documents, reads, searches, .. } = application;
        for (index, window, object) in reads {
            match explain(&documents[index], &window, &object) {
                Ok(readings) => self.world.count(if readings.is_empty() {
                    "reads not judged"
                } else {
                    "reads judged"
                }),
                Err(fault) => self.world.find("documents", fault),
            }
        }
        for search in searches.iter() {
            search.check(&mut self.world, &documents);
        }
        self.world.inspect();
    }

    fn draw_document(&mut self, index: usize) -> Document {
        let collection = COLLECTIONS[index % COLLECTIONS.len()];
        let dice = &mut self.world.dice;
        let space = &self.history.spaces[usize::from(collection.is_empty())];
        let form =
            dice.pick(&[Form::Plain, Form::Register, Form::Register, Form::Counter, Form::Set]);
        Document {
            place: Place {
                keyspace: space.id,
                collection: collection.into(),
                key: index.to_string().into(),
            },
            spec: space.spec,
            form: if space.spec.kind.has_versions() { Form::Plain } else { form },
            writes_max: dice.pick(&[3, 60, 60, 60, 60]),
            writes: Vec::new(),
        }
    }
}

/// The client of a history, with all that it has sent and received.
struct Application<'a> {
    sim: &'a mut Sim,
    documents: Vec<Document>,
    hot: [HotDocument; HOT_COUNT],
    /// The last two bind new writes.
    sessions: Vec<Session>,
    /// Requests by attempt, each with the time at which it was sent.
    in_flight: BTreeMap<u64, (Instant, Awaited)>,
    outbox: VecDeque<Unsettled>,
    /// The objects that reads have returned, each with the index of its document.
    reads: Vec<(usize, Window, Bytes)>,
    searches: Vec<Search>,
    /// The document of the last step.
    latest: usize,
    /// The time that each request has.
    deadline: Duration,
}

/// What a response belongs to.
#[derive(Debug)]
enum Awaited {
    Session,
    /// A read of this document, which a write follows.
    Read(usize),
    Write(Unsettled),
    /// A write to a consistent keyspace: the indexes of its document and of its entry in the
    /// ledger.
    Decision(usize, usize),
    /// A read of a hot document. Writes follow all but the last.
    HotRead {
        index: usize,
        is_last: bool,
    },
    HotWrite(usize, BoundOperation),
    /// The next page of this search.
    Page(usize),
    /// A change of indexes, which is counted under this name.
    Indexes(&'static str),
}

impl Application<'_> {
    fn work(&mut self, time: Duration, steps_count: u32) {
        let mut leavers =
            if self.sim.is_stormy { self.sim.scenario.leavers.clone() } else { Vec::new() };
        for step in 0..steps_count {
            self.step();
            let pause =
                self.sim.world.dice.micros((0, (2 * time / steps_count).as_micros() as u64));
            self.receive_for(pause);
            if step > steps_count / 4 && self.sim.world.dice.percent(1) {
                self.sim.admin.forget_session();
                leavers.retain(|node| !self.sim.let_any_leave(*node));
            }
        }
    }

    /// Begins one random request.
    fn step(&mut self) {
        let dice = &mut self.sim.world.dice;
        if !self.sessions.is_empty() && dice.percent(HOT_PERCENT) {
            let index = dice.index(HOT_COUNT);
            return self.advance_hot(index, false);
        }
        if dice.percent(50) {
            self.latest = dice.index(self.documents.len());
        }
        let index = self.latest;
        let document = &self.documents[self.latest];
        match if self.sessions.is_empty() { 0 } else { dice.index(100) } {
            0..=5 => self.post(ClientMessage::Hello, Awaited::Session),
            6..=9 => self.change_index(),
            10..=25 => self.repeat(),
            // After an unknown outcome of such a write, its document cannot be judged.
            26..=58 if index.is_multiple_of(5) && !document.spec.kind.has_versions() => {
                self.write_without_session(index)
            }
            26..=33 => self.write(index, &Observed::default(), 0),
            34..=67 => {
                let get =
                    Get { place: document.place.clone(), r: None, min_ctx: None, level: None };
                self.send(DataRequest::Get(get), Awaited::Read(index));
            }
            _ if document.spec.layout == KeyspaceLayout::Key && dice.percent(75) => {}
            _ => {
                let search = Search::draw(dice, document);
                if !search.scan.scope.spans_partitions() || self.searches_keyspaces() {
                    self.searches.push(search);
                    self.ask(self.searches.len() - 1);
                }
            }
        }
    }

    /// A scanned page of a whole keyspace costs as much as a hundred others. So they are rare, and
    /// only odd seeds without regions have any.
    fn searches_keyspaces(&self) -> bool {
        self.sim.scenario.seed % 2 == 1 && self.sim.scenario.regions.is_empty()
    }

    /// Returns whether such pages must succeed in the end. Each horizon makes a page begin again,
    /// so it must fit into a day.
    fn must_read_keyspaces(&self) -> bool {
        let storage = &self.sim.scenario.storage;
        let day_ms = self.sim.scenario.tombstone_gc.day_ms;
        let lookup_us = storage.read_us.1 / 2 + storage.done_us.1 / 2;
        self.searches_keyspaces() && lookup_us * u64::from(PARTITIONS_COUNT) < day_ms as u64 * 1_000
    }

    fn change_index(&mut self) {
        let dice = &mut self.sim.world.dice;
        let space = dice.pick(&[0, 0, 1]);
        let paths =
            if dice.percent(35) { dice.pick(&COMPOUNDS).to_vec() } else { vec![dice.pick(&PATHS)] };
        let scopes = [("", true), ("", false), ("room", false)];
        let (collection, across) = if space == 0 { dice.pick(&scopes) } else { scopes[0] };
        let name = format!("{}-{collection}-{across}", paths.join("_"));
        let paths = paths.iter().map(|path| path.parse().expect("a path")).collect();
        let spec = IndexSpec { collection: collection.into(), paths, across };
        let (request, event) = if dice.percent(65) {
            (IndexRequest::Create { name, spec }, "indexes created")
        } else {
            (IndexRequest::Drop { name }, "indexes dropped")
        };
        self.call(self.grant(), self.about_indexes(space, request), Awaited::Indexes(event));
    }

    fn about_indexes(&self, space: usize, request: IndexRequest) -> ClientRequest {
        ClientRequest::Keyspace(KeyspaceRequest::Indexes {
            name: self.sim.history.spaces[space].name.clone(),
            request,
        })
    }

    /// Waits until the indexes of a keyspace are built, and reads each one whole.
    fn read_indexes(&mut self, space: usize) {
        let built = (0..BUILD_S_MAX).find_map(|_| {
            self.sim.run_for(Duration::from_secs(1));
            self.sim.admin.forget_session();
            match self.sim.insist(0, &self.about_indexes(space, IndexRequest::List))? {
                Ok(ClientResponse::Indexes(all)) if all.iter().all(IndexInfo::is_ready) => {
                    Some(all)
                }
                _ => None,
            }
        });
        let Some(built) = built else {
            return self.sim.world.find("progress", "an index is not built");
        };

        for IndexInfo { index, .. } in built {
            let is_wide = index.spec.across && self.must_read_keyspaces();
            let scope =
                if is_wide { ScanScope::Keyspace } else { ScanScope::Collection("room".into()) };
            self.deadline = if is_wide { WIDE_DEADLINE } else { DEADLINE };
            let names = index.spec.paths.iter().map(ToString::to_string);
            let paths: Vec<_> =
                names.filter_map(|name| PATHS.into_iter().find(|path| *path == name)).collect();
            if paths.len() == 1 && index.stage == IndexStage::Merged {
                self.sim.world.count("indexes with sums");
            }
            let scan = Scan::new(self.sim.history.spaces[space].id, scope, 100);
            let is_used = (0..TRIES_MAX).any(|attempt| {
                // With regions, an index of merged values serves only `local` queries.
                let level = (attempt % 2 == 1 && !self.sim.scenario.regions.is_empty())
                    .then_some(Level::Local);
                let filter = Filter::served_by(&mut self.sim.world.dice, &paths);
                let scan = Scan { level, ..scan.clone() };
                let number = self.searches.len();
                self.searches.push(Search { scan, filter, counts: false, pages: Vec::new() });
                self.post(ClientMessage::Hello, Awaited::Session);
                self.ask(number);
                self.drain();
                let search = &mut self.searches[number];
                let is_served = search.is_finished()
                    && search.pages.iter().all(|(_, page)| page.index.is_some());
                if level.is_some() {
                    // The ledger expects the writes of all regions, which this level does not
                    // promise.
                    search.pages.clear();
                }
                is_served
            });
            if !is_used {
                self.sim.world.find(
                    "progress",
                    format!("{index:?} serves no query, long after the faults stopped"),
                );
            }
        }
    }

    fn ask(&mut self, search: usize) {
        self.send(self.searches[search].request(), Awaited::Page(search));
    }

    fn grant(&self) -> SessionGrant {
        self.sessions.last().expect("the first step gets a session").grant()
    }

    fn send(&mut self, request: DataRequest, awaited: Awaited) {
        self.send_as(self.grant(), request, awaited);
    }

    fn send_as(&mut self, grant: SessionGrant, request: DataRequest, awaited: Awaited) {
        self.call(grant, ClientRequest::Data(request), awaited);
    }

    fn call(&mut self, grant: SessionGrant, request: ClientRequest, awaited: Awaited) {
        let call = ClientCall::new(self.deadline.as_millis() as u32, request);
        self.post(ClientMessage::Call(grant, Box::new(call)), awaited);
    }

    fn post(&mut self, message: ClientMessage, awaited: Awaited) {
        let node = self.sim.running_node().unwrap_or_default();
        self.in_flight.insert(self.sim.send(node, message), (self.sim.world.now, awaited));
    }

    /// Repeats the outbox once, and waits for all responses.
    fn drain(&mut self) {
        for _ in 0..self.outbox.len() {
            self.repeat();
        }
        while !self.in_flight.is_empty() && self.sim.world.findings.is_empty() {
            self.receive_for(DEADLINE / 20);
        }
    }

    fn receive_for(&mut self, time: Duration) {
        let until = self.sim.world.now + time;
        while self.sim.run_until(until, |sim| !sim.admin.inbox.is_empty()) {
            for (attempt, outcome) in std::mem::take(&mut self.sim.admin.inbox) {
                self.on_outcome(attempt, outcome);
            }
        }
        while let Some((attempt, _)) =
            self.in_flight.first_key_value().filter(|(_, (at, _))| *at + self.deadline < until)
        {
            self.on_outcome(*attempt, Outcome::Lost);
        }
    }

    fn on_outcome(&mut self, attempt: u64, outcome: Outcome) {
        let Some((sent_at, awaited)) = self.in_flight.remove(&attempt) else { return };
        let response = match outcome {
            Outcome::Welcome(welcome) => return self.sessions.push(Session::new(welcome.session)),
            Outcome::Response(response) => Some(response),
            Outcome::NotSent => {
                Some(Err(RequestError::Unavailable { replied: 0, needed: 1, region: None }))
            }
            Outcome::Lost => None,
        };
        let world = &mut self.sim.world;
        if let Some(Err(error)) = &response {
            world.count(error.code());
            if !error.is_retryable()
                && !REFUSALS.contains(&error.code())
                && !matches!(awaited, Awaited::Indexes(_))
            {
                world.find("honest responses", format!("{error:?} to {awaited:?}"));
            }
        }

        let time = sent_at..=world.now;
        match (awaited, response) {
            (Awaited::Write(unsettled), response) => self.on_written(unsettled, response),
            (Awaited::Decision(index, write), response) => self.on_decided(index, write, response),
            (Awaited::HotRead { index, is_last }, response) => {
                self.on_hot_read(index, is_last, response)
            }
            (Awaited::HotWrite(index, bound), response) => {
                self.on_hot_written(index, bound, response)
            }
            (Awaited::Read(index), Some(Ok(ClientResponse::Got(got)))) => {
                let object = Object::decode(&got.object).expect("nodes send canonical objects");
                self.reads.push((index, Window { time }, got.object));
                self.write(
                    index,
                    &Observed { object, contexts: vec![got.context] },
                    self.documents[index].settled_by(sent_at),
                );
            }
            (Awaited::Page(search), Some(Ok(ClientResponse::Page(page)))) if page.complete => {
                self.on_page(search, Window { time }, page);
            }
            (Awaited::Page(search), _) => {
                world.count("pages failed");
                if !self.searches[search].pages.is_empty() && world.dice.percent(70) {
                    self.ask(search);
                }
            }
            (Awaited::Indexes(event), Some(Ok(_))) => world.count(event),
            (Awaited::Session | Awaited::Read(_) | Awaited::Indexes(_), _) => {}
        }
    }

    fn on_page(&mut self, number: usize, window: Window, page: Page) {
        self.count_circumstances(number, &page);
        let search = &mut self.searches[number];
        search.pages.push((window, page));
        if search.pages.len() > PAGES_MAX {
            self.sim.world.find("progress", format!("{:?} does not end", search.request()));
        } else if !search.is_finished() {
            self.ask(number);
        }
    }

    /// Counts what a page has met, so that tests can check the reach of their histories. No checker
    /// uses this.
    fn count_circumstances(&mut self, search: usize, page: &Page) {
        let world = &mut self.sim.world;
        let search = &self.searches[search];
        if search
            .pages
            .last()
            .is_some_and(|(_, before)| before.index.is_some() != page.index.is_some())
        {
            world.count("cursors between index and scan");
        }
        if page.index.as_ref().is_some_and(|name| name.contains('_')) {
            world.count("pages of a compound index");
        }
        let has_collections = search.scan.keyspace == self.sim.history.spaces[0].id;
        world.count(match (page.index.is_some(), &search.scan.scope) {
            (false, ScanScope::Keyspace) => "scanned pages of a keyspace",
            (false, ScanScope::Subtree(_)) => "scanned pages of a subtree",
            (true, ScanScope::Subtree(_)) => "indexed pages of a subtree",
            (false, _) => "scanned pages of a collection",
            (true, ScanScope::Keyspace) if has_collections => "indexed pages across collections",
            (true, ScanScope::Keyspace) => "indexed pages under layout key",
            (true, _) => "indexed pages of a collection",
        });

        // A status takes long to compute, so only one node is asked, and not always.
        let node = world.dice.index(3 * world.nodes());
        if page.index.is_some()
            && node < world.nodes()
            && let Some(status) = world.status(node)
        {
            let circumstances = [
                ("indexed pages while replicas differ", metric(&status, "pending_handoffs") > 0),
                ("indexed pages while hints wait", metric(&status, "hints_pending") > 0),
                ("indexed pages during rebalancing", metric(&status, "layouts") > 1),
                (
                    "indexed pages while a node catches up",
                    status.members.iter().any(|member| member.catching_up),
                ),
                ("indexed pages after a purge", metric(&status, "gc_purged_rows") > 0),
            ];
            for (event, _) in circumstances.into_iter().filter(|(_, holds)| *holds) {
                world.count(event);
            }
        }
    }
}

/// Documents are spread over these collections. The empty name stands for the keyspace with layout
/// `key`.
const COLLECTIONS: [&str; 8] = ["room", "", "room", "room:a", "room", "", "room", "hall"];
const DOCUMENTS_COUNT: usize = 24;
const HOT_COUNT: usize = 2;
/// The share of the steps that go to hot documents.
const HOT_PERCENT: u32 = 8;
/// The application takes so many steps in this time, unless it works for weeks.
const STEPS_COUNT: u32 = 800;
const WORK: Duration = Duration::from_secs(20);
const DEADLINE: Duration = Duration::from_secs(2);
/// Time for a page of a whole keyspace that must succeed. The slowest simulated store needs 2 s for
/// its 256 lookups alone.
const WIDE_DEADLINE: Duration = Duration::from_secs(10);
/// The final errors that a correct application can get for its data.
const REFUSALS: [&str; 5] =
    ["conflict", "session_expired", "not_found", "counter_changed", "superseded"];
/// Time in which a cluster without faults builds its indexes.
const BUILD_S_MAX: usize = 120;
/// Limit on the attempts of a query when the faults have ended.
const TRIES_MAX: usize = 20;
/// A search with more pages is an endless loop.
const PAGES_MAX: usize = 1_000;
