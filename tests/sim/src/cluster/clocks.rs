//! Wrong clocks in random histories: one, most or all nodes start with clocks that are wrong by
//! years, and are corrected soon.
//!
//! Shape: a keyspace of its own gets values before, while and after the clocks are wrong. The other
//! faults go on meanwhile. Rules, once the faults have ended: no value has lost its bytes early; no
//! day and no actor lies years ahead; a blind put is read afterwards; a reset by a context keeps a
//! later addition or is refused.
//! Source: docs/design/membership.md#trusted-time. Units: virtual time.

use std::time::Duration;

use shoal_client::session::{Intent, Observed};
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::{KeyspaceKind, KeyspaceSpec};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::{Conflict, Operation, Value, View};
use shoal_protocol::region::Level;
use shoal_protocol::time::{Day, Instant, WallTime};

use super::Sim;
use super::faults::Act;
use super::stage::USUAL;
use super::sweeps::place;
use super::world::client_clock;
use crate::days::{Cluster, Outcome};

/// What was written around the wrong clocks of a history.
#[derive(Clone, Copy, Debug)]
pub(super) struct WrongClocks {
    keyspace: KeyspaceId,
    /// Whether the value of the key `LASTING` was acknowledged.
    has_lasting: bool,
}

impl Sim {
    /// Starts some nodes with wrong clocks, lets `work` go on for some seconds, and corrects the
    /// clocks. They are behind only if they `may_lag`, because nodes then refuse the dates of
    /// simulated clients.
    pub(super) fn start_with_wrong_clocks(
        &mut self,
        may_lag: bool,
        mut work: impl FnMut(&mut Self),
    ) {
        // A second process would take the place of an original that restarts.
        if !self.scenario.duplicates.is_empty() {
            return;
        }
        let has_regions = !self.scenario.regions.is_empty();
        let level = if has_regions { Level::Global } else { Level::Local };
        let spec = KeyspaceSpec { class: self.scenario.keyspaces[0].1.class, level, ..LWW };
        let name = KeyspaceName::new("clocks").expect("a name");
        let Some(info) = (0..TRIES_MAX).find_map(|_| self.make(&name, spec)) else { return };
        let has_lasting =
            self.operate(&place(info.id, LASTING), put(LASTING), None) == Outcome::Acked;
        self.wrong_clocks = Some(WrongClocks { keyspace: info.id, has_lasting });
        self.world.count("starts with wrong clocks");

        let running = (0..self.world.nodes()).filter(|node| self.world.is_running(*node)).collect();
        let mut wrong: Vec<usize> = self.world.dice.shuffled(running);
        if has_regions && self.world.dice.percent(50) {
            let region = self.world.dice.pick(&self.scenario.regions);
            wrong.retain(|node| self.scenario.region_of(*node) == region);
        } else {
            wrong.truncate(self.world.dice.pick(&[1, wrong.len() / 2 + 1, wrong.len()]));
        }
        let set =
            if may_lag && self.world.dice.percent(30) { Act::SetClockBack } else { Act::SetClock };
        for (error, restarts) in [(ERROR, true), (Duration::ZERO, self.world.dice.percent(50))] {
            for node in wrong.iter().filter(|_| restarts) {
                self.world.act(Act::Crash(*node));
            }
            for act in wrong.iter().flat_map(|node| [set(*node, error), Act::Boot(*node)]) {
                self.world.act(act);
            }
            for _ in 0..if error.is_zero() { 2 } else { 8 } {
                self.run_for(Duration::from_millis(700));
                let key = self.world.dice.pick(&PUT_KEYS);
                self.operate(&place(info.id, key), put(key), None);
                work(self);
            }
        }
    }

    /// Checks the rules, in a cluster without faults whose replicas are equal.
    pub(super) fn check_clocks(&mut self) {
        let Some(WrongClocks { keyspace, has_lasting }) = self.wrong_clocks else { return };
        if has_lasting && self.shown(&place(keyspace, LASTING)) == Some(View::Absent) {
            self.world.find("clocks", "a value has lost its bytes before its expiry");
        }

        let limit = Day::of(client_clock(self.world.now + ERROR / 2, 0).wall);
        let statuses = (0..self.world.nodes()).filter_map(|node| self.world.status(node));
        let mut days: Vec<Day> = statuses.map(|status| status.tombstone_gc.today).collect();
        for place in PUT_KEYS.map(|key| place(keyspace, key)) {
            if !self.scenario.regions.is_empty() && self.await_equal(&place).is_none() {
                return;
            }
            let object = self.read(&place).map(|(observed, _)| observed.object).unwrap_or_default();
            days.extend(object.context().actors().map(|actor| actor.last_day()));

            // The second client's clock is a little behind the first value.
            for (number, skew_ms) in [(10, 0), (11, -3_000)] {
                let Some(node) = self.running_node() else { return };
                if self.put_blind(node, &place, number, skew_ms).is_err() {
                    break;
                }
                self.world.count("blind puts after wrong clocks");
                let wanted =
                    View::Register { values: put(number).value().into_iter().cloned().collect() };
                if let Some(shown) = self.shown(&place).filter(|shown| *shown != wanted) {
                    self.world.find(
                        "clocks",
                        format!("put {number} was acknowledged, and a read shows {shown:?}"),
                    );
                }
                self.run_for(Duration::from_millis(500));
            }
        }
        if days.iter().any(|day| *day > limit) {
            self.world.find("clocks", format!("the calendar or an actor is years ahead: {days:?}"));
        }
        self.check_reset(&place(keyspace, COUNTER));
    }

    /// Puts a number as a client does whose clock is wrong by `skew_ms`.
    pub(super) fn put_blind(
        &mut self,
        node: usize,
        place: &Place,
        number: u32,
        skew_ms: i64,
    ) -> Result<(), RequestError> {
        let operation = put(number);
        let observed = &Observed::default();
        let intent = Intent {
            place,
            spec: &LWW,
            operation: &operation,
            observed,
            w: None,
            quorum: None,
            level: None,
        };
        self.write_as_visitor(node, &intent, skew_ms).map(drop)
    }

    fn check_reset(&mut self, place: &Place) {
        self.operate(place, Operation::CounterAdd { by: 4 }, None);
        let Some((observed, _)) = self.read(place) else { return };
        if self.operate(place, Operation::CounterAdd { by: 1 }, None) == Outcome::Acked {
            self.operate(place, Operation::CounterReset, Some(&observed));
            if let Some(shown) =
                self.shown(place).filter(|shown| !matches!(shown, View::Counter(1 | 5)))
            {
                self.world.find("clocks", format!("a reset has taken a later addition: {shown:?}"));
            }
        }
    }

    fn shown(&mut self, place: &Place) -> Option<View> {
        Some(self.read(place)?.0.object.view(Conflict::Lww, WallTime(0)))
    }
}

/// Returns the put of a number. Only `LASTING` has an expiry, which a wrong clock has passed.
fn put(number: u32) -> Operation {
    let expires_at = (number == LASTING).then(|| client_clock(Instant(0) + ERROR / 2, 0).wall);
    Operation::Put { value: Value { expires_at, ..Value::json(number.to_string()) } }
}

const LWW: KeyspaceSpec = KeyspaceSpec { kind: KeyspaceKind::merging(Conflict::Lww), ..USUAL };
/// The error of a wrong clock. Half of it is more than the short days of any history.
pub(super) const ERROR: Duration = Duration::from_secs(10 * 365 * 86_400);
const LASTING: u32 = 0;
const PUT_KEYS: [u32; 3] = [1, 2, 3];
const COUNTER: u32 = 4;
/// Limit on the attempts to create the keyspace during faults.
const TRIES_MAX: usize = 8;
