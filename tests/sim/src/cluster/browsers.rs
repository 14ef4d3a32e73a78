//! Browsers in a history: the real `Tab` of the browser client, with its replica, outbox and
//! watches, against real nodes.
//!
//! Shape: two browsers write to a keyspace of their own while the faults of the history happen.
//! They go offline, also for days, and reload from their stores, which can be restored or
//! cloned. `device`
//! is what a browser gives to its tab, `link` is its connection, and `ledger` has what the pages
//! wrote and were told. When the faults end, both go offline. They return after all other checks,
//! so in a history of days the cluster has purged the tombstones that they missed.
//! Rules: those of the ledger. In the end no write is pending, and each copy shows what the cluster
//! shows.
//! Source: docs/design/testing.md#browsers. Invariant: browsers draw their steps from generators of
//! their own.

mod device;
mod ledger;
mod link;
mod visit;

use std::ops::Range;
use std::time::Duration;

use shoal_core::rules::Rule;
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::{Get, KeyspaceInfo, KeyspaceLayout, KeyspaceSpec};
use shoal_protocol::object::{Limits, Object, View};
use shoal_protocol::region::Level;

use self::device::BrowserDevice;
use self::ledger::{BrowserLedger, view};
use self::visit::Visit;
use super::Sim;
use super::dice::Dice;
use super::mutant::Mutant;
use super::paper::quiet_with;
use super::stage::USUAL;
use super::world::{Outcome, World};

/// The browsers of one history.
#[derive(Debug)]
pub(super) struct Browsers {
    visits: [Visit; 2],
    ledger: BrowserLedger,
}

/// What the cluster of a history does while browsers work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Backdrop {
    /// Nothing fails but the browsers, so their views are also checked after each event.
    Quiet,
    /// Nodes fail, join and leave.
    Mix,
    /// The same, and they purge tombstones.
    Days,
}

/// What a browser acts on.
struct BrowserContext<'a> {
    world: &'a mut World,
    ledger: &'a mut BrowserLedger,
}

/// Plays a short history of browsers for each seed, all on one cluster without faults. Stops at the
/// first one with findings. With `is_crowded`, a key has room for only one session, so that further
/// writers must write without theirs. Returns the world, which has the findings and the metrics.
#[must_use]
pub fn on_a_quiet_cluster(seeds: Range<u64>, is_crowded: bool, mutant: Option<Mutant>) -> World {
    Rule::break_only(mutant.and_then(Mutant::rule));
    let mut sim = quiet_with(3, 0, |scenario| {
        scenario.keyspaces[0].1 = USUAL;
        if is_crowded {
            scenario.limits.crowd_sessions_max = 1;
        }
    });
    sim.world.mutant = mutant;
    assert!(sim.wait_until_serving(), "the cluster does not form");
    let keyspace = sim.make_browsers_keyspace().expect("a quiet cluster creates a keyspace");
    for seed in seeds {
        sim.open_browsers(&keyspace, seed, Backdrop::Quiet);
        let is_done = |sim: &Sim| {
            sim.browsers.iter().flat_map(|browsers| &browsers.visits).all(Visit::is_over)
        };
        sim.run_until(sim.world.now + SETTLE_MAX, is_done);
        sim.check_browsers();
        if !sim.world.findings.is_empty() {
            sim.world.find("browsers", format!("this was seed {seed}"));
            break;
        }
    }
    sim.world
}

impl Browsers {
    /// Lets a browser handle the end of an attempt, if there is one, and do all that is due.
    pub(super) fn drive(&mut self, world: &mut World, index: usize, ended: Option<(u64, Outcome)>) {
        let mut cx = BrowserContext { world, ledger: &mut self.ledger };
        self.visits[index].drive(&mut cx, ended);

        // Only the first browser becomes a clone, because it holds all that the second one does.
        let [first, second] = &mut self.visits;
        if std::mem::take(&mut first.wants_clone) {
            first.device.become_clone_of(&mut cx, &second.device);
            first.drive(&mut cx, None);
        }
    }

    /// Ends the users' steps. The browsers stay online or offline from now on.
    pub(super) fn rest(&mut self, world: &mut World, is_online: bool) {
        for visit in &mut self.visits {
            visit.rest(
                &mut BrowserContext { world: &mut *world, ledger: &mut self.ledger },
                is_online,
            );
        }
    }

    /// Describes a key whose copy differs from its view in `stored`. `may_lose`: a disk was lost,
    /// perhaps with the only replica of a write that was never acknowledged, and that a browser has
    /// seen.
    fn difference(&self, stored: &[View], may_lose: bool) -> Option<String> {
        for (index, visit) in self.visits.iter().enumerate() {
            for (key, stored) in stored.iter().enumerate() {
                let place = self.ledger.place(key);
                let copy = visit.device.view(place);
                let agrees = |copy: &View| {
                    copy == stored || may_lose && self.ledger.agree_on_certain(key, copy, stored)
                };
                let is_right = if visit.device.holds(place) {
                    copy.as_ref().is_some_and(agrees)
                } else {
                    copy.is_none()
                };
                if !is_right {
                    return Some(format!(
                        "the copy of {place:?} in browser {index} shows {copy:?}, the cluster {stored:?}"
                    ));
                }
            }
        }
        None
    }
}

impl Sim {
    /// Starts the browsers, unless faults keep their keyspace from being created.
    pub(super) fn begin_browsers(&mut self, backdrop: Backdrop) {
        if let Some(keyspace) = self.make_browsers_keyspace() {
            self.open_browsers(&keyspace, self.scenario.seed, backdrop);
        }
    }

    fn make_browsers_keyspace(&mut self) -> Option<KeyspaceInfo> {
        let class = self.scenario.keyspaces[0].1.class;
        // The ledger allows the loss of no acknowledged write.
        let level =
            if self.scenario.doomed_region().is_some() { Level::Global } else { Level::Local };
        let spec = KeyspaceSpec { class, level, layout: KeyspaceLayout::Collection, ..USUAL };
        let name = KeyspaceName::new("browsers").expect("a name");
        (0..TRIES_MAX).find_map(|_| self.make(&name, spec))
    }

    fn open_browsers(&mut self, keyspace: &KeyspaceInfo, seed: u64, backdrop: Backdrop) {
        let mut dice = Dice::new(seed ^ STREAM);
        let is_crowded =
            self.scenario.limits.crowd_sessions_max < Limits::default().crowd_sessions_max;
        let collections = ledger::collections(keyspace.id, seed);
        let mut ledger = BrowserLedger::draw(&mut dice, &collections, backdrop, is_crowded);
        let pace_ms = match backdrop {
            Backdrop::Quiet => 50,
            Backdrop::Mix => 300,
            Backdrop::Days => self.scenario.tombstone_gc.day_ms as u64,
        };

        // The second browser writes to the last collection without holding it, and holds changing
        // ranges of the first.
        let mut cx = BrowserContext { world: &mut self.world, ledger: &mut ledger };
        let visits = [0, 1].map(|index: usize| {
            let held = collections[..2 - index].to_vec();
            let device = BrowserDevice::open(
                &mut cx,
                index,
                keyspace.clone(),
                held,
                Dice::new(dice.number()),
            );
            Visit::begin(&mut cx, device, pace_ms)
        });
        self.browsers = Some(Browsers { visits, ledger });
    }

    /// Brings the browsers back to a cluster without faults, and checks the rules.
    pub(super) fn check_browsers(&mut self) {
        let Some(browsers) = self.browsers.as_mut().filter(|_| self.world.findings.is_empty())
        else {
            return;
        };
        self.world.prolong();
        browsers.rest(&mut self.world, true);
        let stored = self.await_copies();

        let Some(mut browsers) = self.browsers.take() else { return };
        browsers.rest(&mut self.world, false);
        browsers.ledger.has_wrong_dates = self.wrong_clocks.is_some();
        for (key, stored) in stored.iter().flatten().enumerate() {
            self.world.count("browser keys judged");
            if let Err(fault) = browsers.ledger.check(key, stored) {
                self.world.find("browsers", fault);
            }
        }
    }

    /// Waits until no write is pending and the copies equal the cluster. Returns what the cluster
    /// shows of each key.
    fn await_copies(&mut self) -> Option<Vec<View>> {
        let until = self.world.now + SETTLE_MAX;
        let is_idle = |sim: &Self| {
            sim.browsers.iter().flat_map(|all| &all.visits).all(|visit| visit.device.is_idle())
        };
        if !self.run_until(until, is_idle) {
            self.world.find("browsers", "writes are still pending, long after the faults stopped");
            return None;
        }

        let mut pause = Duration::from_millis(100);
        loop {
            self.run_for(pause);
            let mut stored = Vec::new();
            for key in 0..self.browsers.as_ref()?.ledger.keys_count() {
                let place = self.browsers.as_ref()?.ledger.place(key).clone();
                // A region can have fewer than N replicas.
                let r = self
                    .scenario
                    .regions
                    .is_empty()
                    .then_some(self.scenario.keyspaces[0].1.class.n);
                let level = r.is_none().then_some(Level::Each);
                let (_, got) = self.read_patiently(Get { place, r, min_ctx: None, level })?;
                let object = Object::decode(&got.object).expect("nodes send canonical objects");
                if !object.context().floor().is_none() {
                    self.world.count("browser keys with a floor");
                }
                stored.push(view(&object));
            }
            let Some(fault) = self.browsers.as_ref()?.difference(&stored, self.world.is_risky())
            else {
                return Some(stored);
            };
            if self.world.now > until {
                self.world.find("browsers", fault);
                return Some(stored);
            }
            pause = (pause * 2).min(Duration::from_secs(10));
        }
    }
}

/// The number of the first browser among all clients.
pub(super) const FIRST_CLIENT: usize = 10_000;
/// Makes the browsers' generator differ from the world's.
const STREAM: u64 = 0xb0 << 56;
/// Limit on the attempts to create the keyspace during faults.
const TRIES_MAX: usize = 8;
/// Time in which a watch reports a change, also if the messages of its shared poll were lost.
const SETTLE_MAX: Duration = Duration::from_secs(260);
