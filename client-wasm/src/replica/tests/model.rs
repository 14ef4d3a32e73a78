//! Checks the replica in random histories against a record of what each write may have done. Two browsers and
//! one server go through lost requests and responses, crashes, rolled-back stores and lost sessions. At the end
//! all of them are connected and idle.
//!
//! Shape: every write adds at most one *item* of its own (a set element, a value, or a bit of a counter) and
//! removes items that its replica showed. The bits of a counter are two apart, so an addition that counted
//! twice sets a bit between them. A patch adds its item to a counter and to a set, which must always agree.

mod moves;

use std::collections::BTreeSet;

use proptest::prelude::*;
use shoal_protocol::object::Limits;

use super::*;
use moves::{Fate, Move, moves};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Counter,
    Set,
    Register,
    Map,
    Flag,
    Document,
}

/// The first browser holds both collections, the second one holds only `notes`.
const KEYS: [(&str, &str, Kind); 9] = [
    ("notes", "counter", Kind::Counter),
    ("notes", "set", Kind::Set),
    ("notes", "register", Kind::Register),
    ("notes", "map", Kind::Map),
    ("notes", "flag", Kind::Flag),
    ("other", "counter", Kind::Counter),
    ("other", "register", Kind::Register),
    ("notes", "document", Kind::Document),
    ("other", "document", Kind::Document),
];

type Items = BTreeSet<u32>;

/// A write, and what the test knows about it.
struct Known {
    browser: usize,
    id: WriteId,
    key: usize,
    item: Option<u32>,
    /// The items that its replica showed and that this write removes.
    saw: Items,
    /// Whether its replica held the place.
    is_held: bool,
    /// Whether the store was rolled back since. Then its durability is not promised any more.
    excused: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fact {
    Happened,
    Never,
    Open,
}

struct World {
    server: Server,
    browsers: [Browser; 2],
    writes: Vec<Known>,
    items: u32,
    bits: [u32; KEYS.len()],
    uncertain: BTreeSet<(usize, u32)>,
}

impl World {
    fn new() -> Self {
        let holding = || Browser::holding(start(), &keyspace(), &collection("notes"));
        let mut browsers = [holding(), holding()];
        browsers[0].give(Input::Hold(collection("other")));
        let writes = Vec::new();
        let uncertain = BTreeSet::new();
        Self { server: Server::new(), browsers, writes, items: 1_000, bits: [0; KEYS.len()], uncertain }
    }

    fn step(&mut self, at: usize, step: Move) {
        let browser = &mut self.browsers[at];
        let server = &mut self.server;
        match step {
            Move::Write { key, kind } => self.write(at, key, kind),
            Move::Store => self.keeping_views(at, Browser::store),
            Move::CommitFails if browser.commit.take().is_some() => browser.give(Input::CommitFailed),
            Move::CommitFails => {}
            Move::Connect => browser.connect(server),
            Move::Disconnect => browser.disconnect(),
            Move::Response(fate) => self.respond(at, fate),
            Move::Hear { node } => drop(browser.hear(server, node)),
            Move::Settle => browser.settle(server),
            Move::Restart { got_through, back } => {
                // If the witness is lost as well, the replica cannot detect an older store.
                let back = if browser.witness.is_some() { back } else { 0 };
                browser.restart(got_through, back);
                let own = self.writes.iter_mut().filter(|write| write.browser == at);
                own.for_each(|write| write.excused |= back > 0);
            }
            Move::WitnessIsLost => {
                browser.now.instant.0 += 10_000_000;
                browser.give(Input::Tick);
                browser.settle_store();
                browser.witness = None;
                browser.restart(true, 0);
            }
            Move::Stray => {
                if let Some((grant, write)) = browser.astray.pop() {
                    drop(server.serve(browser.now.wall, grant, &write, None));
                }
            }
            Move::Days(days) => self.browsers.iter_mut().for_each(|browser| browser.now.wall.0 += days * DAY_MS),
            Move::SessionsAreForgotten => server.forget_sessions(),
            Move::Repair => server.repair(),
        }

        self.note_uncertain();
        self.check_patches(at);
    }

    /// Checks that neither the server nor this browser shows a part of a patch.
    fn check_patches(&self, at: usize) {
        for (key, (collection, name, _)) in KEYS.into_iter().enumerate().filter(|(_, key)| key.2 == Kind::Document) {
            let place = place(collection, name);
            // A removal by date takes an older element, but cannot split the cell of a session that has added again since.
            let is_dated = self.writes.iter().any(|write| write.key == key && write.item.is_none() && !write.is_held);
            let stored = self.server.object(&place).view(Conflict::Siblings, start().wall);
            for view in [Ok(stored), self.browsers[at].view(&place)] {
                let Ok(View::Map(fields)) = view else { continue };
                let [added, listed] =
                    ["c", "s"].map(|name| fields.get(&name.to_owned()).map_or(Items::new(), |views| items(&views[0])));
                assert!(added == listed || is_dated && listed.is_subset(&added), "half a patch: {added:?}, {listed:?}");
            }
        }
    }

    /// Remembers uncertain writes for good, because their outbox entries can be lost with the store.
    fn note_uncertain(&mut self) {
        for given_up in self.browsers.iter().flat_map(|browser| browser.replica.given_up()) {
            if given_up.failure == Failure::Uncertain {
                let key = KEYS.iter().position(|key| place(key.0, key.1) == given_up.place).unwrap();
                self.uncertain.extend(brought(&given_up.operation).into_iter().map(|item| (key, item)));
            }
        }
    }

    fn write(&mut self, browser: usize, key: usize, kind: u8) {
        let (within, name, of) = KEYS[key];
        let place = place(within, name);
        let shown = self.browsers[browser].view(&place);
        let is_held = shown.is_ok();
        let shown = shown.map(|view| items(&view)).unwrap_or_default();

        self.items += 1;
        let item = self.items;
        let is_counter = |item: &u32| *item < 1_000;
        let mut bit = || {
            self.bits[key] += 1;
            (self.bits[key] <= BITS_MAX)
                .then(|| (Operation::CounterAdd { by: 1 << (2 * (self.bits[key] - 1)) }, self.bits[key] - 1))
        };
        let text = || Value::json(item.to_string());
        let some = shown.iter().copied().filter(|item| !is_counter(item)).nth(usize::from(kind / 16) % 4);
        let one = |item: Option<u32>| item.into_iter().collect::<Items>();

        let (operation, item, saw) = match (of, kind % 6) {
            (Kind::Counter | Kind::Set | Kind::Register | Kind::Map | Kind::Document, 0) if kind > 128 => {
                (Operation::Delete, None, shown)
            }
            (Kind::Counter, 1) => (Operation::CounterReset, None, shown),
            (Kind::Counter, _) => match bit() {
                Some((add, item)) => (add, Some(item), Items::new()),
                None => return,
            },
            (Kind::Set, 1) => (Operation::SetClear, None, shown),
            (Kind::Set, 2) => {
                let element = Element::Int(some.unwrap_or(0).into());
                (Operation::SetRemove { element }, None, one(some))
            }
            (Kind::Set, _) => (element(item.into()), Some(item), Items::new()),
            (Kind::Register, 1 | 2) => (Operation::Replace { value: text() }, Some(item), shown),
            (Kind::Register, 3) => (Operation::Put { value: text() }, Some(item), shown),
            (Kind::Register, _) => (Operation::AddSibling { value: text() }, Some(item), Items::new()),
            (Kind::Map, 1) => {
                (Operation::MapRemove { field: "c".into() }, None, shown.into_iter().filter(is_counter).collect())
            }
            (Kind::Map, 2) => {
                (field("s", Operation::SetClear), None, shown.into_iter().filter(|i| !is_counter(i)).collect())
            }
            (Kind::Map, 3) => (field("s", element(item.into())), Some(item), Items::new()),
            (Kind::Map, _) => match bit() {
                Some((add, item)) => (field("c", add), Some(item), Items::new()),
                None => return,
            },
            (Kind::Document, 0) => (Operation::Patch(Patch::whole(Vec::new()).unwrap()), None, shown),
            (Kind::Document, 1) => (patch([("c", Operation::Delete), ("s", Operation::Delete)]), None, shown),
            (Kind::Document, _) => match bit() {
                Some((add, item)) => (patch([("c", add), ("s", element(item.into()))]), Some(item), Items::new()),
                None => return,
            },
            (Kind::Flag, 0 | 1) => (Operation::Disable, None, Items::new()),
            (Kind::Flag, _) => (Operation::Enable, None, Items::new()),
        };

        let basis = if of == Kind::Document { Basis::Document(None) } else { Basis::Now };
        let id = self.browsers[browser].write_on(&place, operation, basis);
        self.writes.push(Known { browser, id, key, item, saw, is_held, excused: false });
    }

    fn respond(&mut self, at: usize, fate: Fate) {
        let browser = &mut self.browsers[at];
        let server = &mut self.server;
        let Some((request, write)) = browser.flying.front().cloned() else { return };
        let grant = browser.connection.unwrap();
        let wall = browser.now.wall;

        let error = match fate {
            Fate::Taken => return self.keeping_views_unless_expired(at, &write),
            Fate::Cut { arrived } => {
                if arrived {
                    drop(server.serve(wall, grant, &write, None));
                }
                return browser.disconnect();
            }
            Fate::Unknown { node } => {
                drop(server.serve(wall, grant, &write, Some(node)));
                RequestError::Unknown { acked: 1, needed: 2 }
            }
            Fate::Unavailable => RequestError::Unavailable { replied: 0, needed: 2 },
            Fate::Refused => RequestError::ForgedContext,
        };

        browser.flying.pop_front();
        browser.give(Input::Response { request, response: Err(error) });
    }

    fn keeping_views_unless_expired(&mut self, at: usize, write: &DataRequest) {
        let browser = &mut self.browsers[at];
        let server = &mut self.server;
        let grant = browser.connection.unwrap();
        // The response to a write without a session ends the freeze of its key, so other changes may show. That to a
        // read changes what a write replaces.
        if !matches!(write, DataRequest::Write(_)) || server.welcome(browser.now.wall, Some(grant)).is_none() {
            browser.deliver(server);
            return;
        }
        let before = self.views(at);
        self.browsers[at].deliver(&mut self.server);
        assert_eq!(self.views(at), before, "an acknowledgement changed a view: {write:?}");
    }

    /// Runs `act`, which must not change what the browser shows.
    fn keeping_views(&mut self, at: usize, act: impl Fn(&mut Browser)) {
        let before = self.views(at);
        act(&mut self.browsers[at]);
        assert_eq!(self.views(at), before);
    }

    fn views(&self, at: usize) -> Vec<Option<Items>> {
        let view = |(collection, name, _)| self.browsers[at].view(&place(collection, name)).ok();
        KEYS.into_iter().map(|key| view(key).map(|view| items(&view))).collect()
    }

    /// Connects all browsers, and delivers everything that is still on its way.
    fn settle(&mut self) {
        for browser in &mut self.browsers {
            browser.settle(&mut self.server);
            for (grant, write) in std::mem::take(&mut browser.astray) {
                drop(self.server.serve(browser.now.wall, grant, &write, None));
            }
        }
        self.server.repair();
        self.browsers.iter_mut().for_each(|browser| browser.settle(&mut self.server));
        self.note_uncertain();
    }

    /// Returns what must be true of a write, judging by what its application was told.
    fn fact(&self, write: &Known) -> Fact {
        let browser = &self.browsers[write.browser];
        let outcomes = browser.outcomes.get(&write.id).map_or(&[][..], Vec::as_slice);
        let place = place(KEYS[write.key].0, KEYS[write.key].1);

        let is_it = |given_up: &&GivenUp| {
            given_up.place == place && write.item.is_some_and(|item| brought(&given_up.operation).contains(&item))
        };
        let given_up = browser.replica.given_up();
        let listed = given_up.iter().find(is_it).map(|given_up| &given_up.failure);
        let told = outcomes.iter().find_map(|outcome| match outcome {
            Outcome::GivenUp(failure) => Some(failure),
            Outcome::Durable | Outcome::Acked | Outcome::AckedAtLeastOnce | Outcome::NotTaken(_) => None,
        });

        // Of values that were combined while they waited, the outbox lists only the last one.
        let mut own = self.writes.iter().filter(|own| own.browser == write.browser && own.key == write.key);
        let is_replaced = own.any(|own| write.item.is_some_and(|item| own.saw.contains(&item)));

        match (outcomes, told.or(listed)) {
            (outcomes, _) if outcomes.contains(&Outcome::Acked) || outcomes.contains(&Outcome::AckedAtLeastOnce) => {
                Fact::Happened
            }
            ([Outcome::NotTaken(_)], _) => Fact::Never,
            // An older store has forgotten the refusal, and sends the write again.
            (_, Some(Failure::Refused(_))) => {
                if write.excused {
                    Fact::Open
                } else {
                    Fact::Never
                }
            }
            (_, Some(Failure::Uncertain)) => Fact::Open,
            ([Outcome::Durable, ..], None) if !write.excused && write.item.is_some() && !is_replaced => Fact::Happened,
            (_, None) => Fact::Open,
        }
    }

    fn check(&self) {
        for (key, (collection, name, _)) in KEYS.into_iter().enumerate() {
            let place = place(collection, name);
            let wall = self.browsers[0].now.wall;
            let view = self.server.object(&place).view(Conflict::Siblings, wall);
            for browser in &self.browsers {
                assert_eq!(browser.replica.pending_count(), 0);
                assert_eq!(browser.view(&place).unwrap_or(view.clone()), view, "{name}");
            }
            self.check_items(key, &items(&view));
        }
        self.check_patches(0);
    }

    fn check_items(&self, key: usize, shown: &Items) {
        let writes: Vec<(&Known, Fact)> =
            self.writes.iter().filter(|write| write.key == key).map(|write| (write, self.fact(write))).collect();
        for (write, fact) in &writes {
            let Some(item) = write.item else { continue };
            let others = || writes.iter().filter(|(other, _)| other.id != write.id || other.browser != write.browser);
            if shown.contains(&item) {
                assert_ne!(*fact, Fact::Never, "{item} was refused, but is shown");
                let is_removed = others().any(|(other, fact)| other.saw.contains(&item) && *fact == Fact::Happened);
                // An attempt without a session that arrives late adds its item again.
                let may_return = self.uncertain.contains(&(key, item)) || self.server.limits != Limits::default();
                assert!(!is_removed || may_return, "{item} was removed, but is shown");
            } else if *fact == Fact::Happened {
                // A browser that does not hold the place still removes what waits in its own outbox, or what it reads.
                let removes = |other: &Known| {
                    if KEYS[key].2 == Kind::Document { other.item.is_none() } else { other.browser == write.browser }
                };
                let is_removed =
                    others().any(|(other, _)| other.saw.contains(&item) || (!other.is_held && removes(other)));
                assert!(is_removed, "{item} was written, but is missing");
            }
        }
    }
}

/// Returns the items that a view shows.
fn items(view: &View) -> Items {
    match view {
        View::Absent | View::Flag(_) => Items::new(),
        View::Register { values } => values.iter().map(text_item).collect(),
        View::Set(elements) => elements.iter().filter_map(element_item).collect(),
        View::Counter(sum) => bits(*sum),
        View::Map(fields) => fields.values().flatten().flat_map(items).collect(),
        View::Conflict(views) => views.iter().flat_map(items).collect(),
    }
}

/// Returns the items that an operation adds.
fn brought(operation: &Operation) -> Items {
    match operation {
        Operation::CounterAdd { by } => bits(*by),
        Operation::SetAdd { element } => element_item(element).into_iter().collect(),
        Operation::Put { value } | Operation::Replace { value } | Operation::AddSibling { value } => {
            Items::from([text_item(value)])
        }
        Operation::MapUpdate { operation, .. } => brought(operation),
        Operation::Patch(patch) => patch.parts().flat_map(|(_, part)| brought(part)).collect(),
        Operation::Delete
        | Operation::Enable
        | Operation::Disable
        | Operation::SetRemove { .. }
        | Operation::SetClear
        | Operation::CounterReset
        | Operation::MapRemove { .. } => Items::new(),
    }
}

fn text_item(value: &Value) -> u32 {
    std::str::from_utf8(&value.bytes).unwrap().parse().unwrap()
}

fn element_item(element: &Element) -> Option<u32> {
    if let Element::Int(n) = element { u32::try_from(*n).ok() } else { None }
}

fn bits(sum: i64) -> Items {
    assert!(sum >= 0, "{sum}");
    assert!((0..BITS_MAX).all(|bit| sum >> (2 * bit) & 3 < 2), "an addition counted twice: {sum:b}");
    (0..BITS_MAX).filter(|bit| sum >> (2 * bit) & 1 == 1).collect()
}

#[test]
fn no_write_counts_twice_if_the_witness_is_lost_and_the_store_is_later_rolled_back() {
    let [clear, add] = [Move::Write { key: 8, kind: 0 }, Move::Write { key: 7, kind: 2 }];
    for back in 1..16 {
        let mut world = World::new();
        let restart = Move::Restart { got_through: false, back };
        for step in [clear, add, Move::Settle, Move::WitnessIsLost, clear, Move::Settle, restart] {
            world.step(1, step);
        }
        world.settle();
        world.check();
    }
}

/// Number of additions to one counter that can be told apart.
const BITS_MAX: u32 = 31;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(shoal_testkit::tier::count("cases", [200, 1_000, 5_000])))]

    /// An acknowledged write happened once, and so did a write that was durable in a browser whose store was
    /// never rolled back. A refused write never happened, an uncertain one at most once. All browsers show the
    /// same.
    #[test]
    fn all_views_agree_and_every_write_has_its_reported_outcome(history in moves()) {
        let mut world = World::new();
        for (browser, step) in history {
            world.step(browser, step);
        }
        world.settle();
        world.check();
    }

    /// Here the first session crowds a key. No counters are written, because additions may count twice.
    #[test]
    fn no_write_to_a_crowded_key_is_lost_and_all_views_agree(history in moves()) {
        let mut world = World::new();
        world.server.limits.crowd_sessions_max = 1;
        for (browser, step) in history {
            if !matches!(step, Move::Write { key, .. } if matches!(KEYS[key].2, Kind::Counter | Kind::Map | Kind::Document)) {
                world.step(browser, step);
            }
        }
        world.settle();
        world.check();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(shoal_testkit::tier::count("cases", [100, 400, 5_000])))]

    /// Here all writes go to the two documents, so that their patches meet more faults.
    #[test]
    fn a_patch_shows_whole_or_not_at_all(history in moves()) {
        let mut world = World::new();
        for (browser, mut step) in history {
            if let Move::Write { key, .. } = &mut step {
                *key = KEYS.len() - 1 - *key % 2;
            }
            world.step(browser, step);
        }
        world.settle();
        world.check();
    }
}
