//! A model of tombstone GC: three replicas of one key, with real objects and sessions, and without
//! nodes.
//!
//! Shape: a round is one step, and so is each anti-entropy exchange. Writes can arrive late, and
//! each replica purges at a time of its own. A replica can be restored from a copy, which is set
//! aside if it is from before the horizon.

use shoal_client::session::{BoundOperation, Observed};
use shoal_protocol::address::Place;
use shoal_protocol::causality::Dot;
use shoal_protocol::client::{KeyspaceKind, KeyspaceSpec, SessionGrant};
use shoal_protocol::id::{Actor, KeyspaceId};
use shoal_protocol::object::{
    Conflict, Mint, Object, Operation, Purged, bind_seen, floors_known, merge, own_total,
};
use shoal_protocol::time::{Calendar, Day, Hlc, Instant, Now, WallTime};

use super::{Cluster, Key, Kind, Outcome, Users};
use crate::cluster::dice::Dice;
use crate::cluster::stage::USUAL;

/// A deliberate violation of a rule of tombstone GC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// Replicas accept the writes of actors that have ended.
    ActorsLive,
    /// A round compares nothing.
    NoAntiEntropy,
    /// A copy from before the horizon keeps its row.
    KeepsOutdated,
    /// A replica removes a row as soon as it shows nothing.
    PurgesAtOnce,
    /// Clients are not told the horizon.
    NoHorizon,
    /// A reset by a context takes all additions that its replica has.
    ResetsAll,
}

/// Plays the history of a seed. Returns the broken rules.
#[must_use]
pub fn run(seed: u64, mutant: Option<Mutant>) -> Vec<String> {
    let mut dice = Dice::new(seed);
    let spec = KeyspaceSpec {
        kind: KeyspaceKind::merging(dice.pick(&[Conflict::Siblings, Conflict::Lww])),
        ..USUAL
    };
    let place = Place { keyspace: KeyspaceId(1), collection: "".into(), key: "key".into() };
    let kind = dice.pick(&Kind::ALL);
    let mut users = Users::new(vec![Key::new(place, spec, kind)]);
    let user_percent = dice.pick(&[20, 40, 60]);
    let day_percent = dice.pick(&[15, 40]);
    let calendar = Calendar { today: Day(20_000), ..Calendar::default() };
    let replicas = Default::default();
    let late = Vec::new();
    let has_counters = matches!(kind, Kind::Counter | Kind::Map);
    let mut model = Model { dice, mutant, calendar, replicas, late, last_dot: 0, has_counters };

    for _ in 0..STEPS {
        if model.dice.percent(user_percent) {
            users.step(&mut model);
        } else if model.dice.percent(day_percent) {
            model.calendar.today = model.calendar.today.plus(1);
        } else {
            model.step();
        }
    }

    // All replicas must become equal, and nothing may be left of a deleted key.
    model.rest();
    users.read(&mut model, 0);
    while !users.delete(&mut model, 0) {}
    let are_equal = model.rest();
    if !are_equal || model.replicas.iter().any(|replica| replica.row != Object::default()) {
        users.findings.push(format!("replicas differed, or rows are left: {:?}", model.replicas));
    }
    users.findings
}

struct Model {
    dice: Dice,
    mutant: Option<Mutant>,
    calendar: Calendar,
    replicas: [Replica; 3],
    /// Writes that are on their way to a replica.
    late: Vec<(usize, Object)>,
    last_dot: u64,
    /// If so, each removal reaches two replicas. A reset that only one has is not exact
    /// (docs/design/tombstone-gc.md#counters).
    has_counters: bool,
}

#[derive(Debug, Default)]
struct Replica {
    row: Object,
    /// An earlier row, with the horizon of its time.
    copy: (Object, Day),
}

impl Model {
    /// Lets the replicas do one random thing.
    fn step(&mut self) {
        let [a, b] = self.quorum();
        match self.dice.index(8) {
            0 if !self.late.is_empty() => {
                let (to, delta) = self.late.swap_remove(self.dice.index(self.late.len()));
                self.apply(to, &delta);
            }
            1 => self.exchange(a, b),
            2 => self.restore(a),
            3 | 4 => self.settle(),
            _ => self.purge(a),
        }
    }

    /// Lets all actors end, and all replicas purge them. Returns whether the replicas are equal.
    fn rest(&mut self) -> bool {
        self.calendar.today = self.calendar.today.plus(Actor::BIND_DAYS + Actor::REPEAT_DAYS + 2);
        self.exchange_all();
        self.settle();
        for replica in 0..3 {
            self.purge(replica);
        }
        self.exchange_all();
        self.replicas.iter().all(|replica| replica.row == self.replicas[0].row)
    }

    /// Runs a round, if it is possible.
    fn settle(&mut self) {
        if self.calendar.horizon == self.calendar.closed() {
            return;
        }
        if self.mutant != Some(Mutant::NoAntiEntropy) {
            self.exchange_all();
        }
        self.calendar.horizon = self.calendar.closed();
    }

    /// Starts a replica from its last copy, lets it catch up, and copies it again. It has no write
    /// that the others lack.
    fn restore(&mut self, at: usize) {
        self.exchange_all();
        let (copy, horizon) = std::mem::take(&mut self.replicas[at].copy);
        let is_kept =
            horizon == self.calendar.horizon || self.mutant == Some(Mutant::KeepsOutdated);
        self.replicas[at].row = if is_kept { copy } else { Object::default() };
        self.exchange_all();
        self.replicas[at].copy = (self.replicas[at].row.clone(), self.calendar.horizon);
    }

    fn purge(&mut self, at: usize) {
        let row = &mut self.replicas[at].row;
        if self.calendar.horizon.is_none() {
            return;
        }
        // A store reads the row in each pass from its day on, and in none before.
        let changes = |day| row.clone().purged(day) != Purged::Unchanged;
        assert_eq!(row.purge_day().is_some(), changes(Day::LAST), "{row:?}");
        assert!(
            row.purge_day() <= Some(self.calendar.horizon) || !changes(self.calendar.horizon),
            "{row:?}"
        );

        let is_hasty = self.mutant == Some(Mutant::PurgesAtOnce) && row.is_vacant();
        match if is_hasty { Purged::Gone } else { row.clone().purged(self.calendar.horizon) } {
            Purged::Unchanged => {}
            Purged::Smaller(smaller) => {
                *row = Object::decode(&smaller.encode()).expect("a row is canonical")
            }
            Purged::Gone => *row = Object::default(),
        }
    }

    fn exchange_all(&mut self) {
        for (here, there) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            self.exchange(here, there);
        }
    }

    /// Makes two replicas equal.
    fn exchange(&mut self, here: usize, there: usize) {
        self.repair(&merge(&self.replicas[here].row, &self.replicas[there].row), [here, there]);
    }

    fn repair(&mut self, merged: &Object, replicas: [usize; 2]) {
        for at in replicas {
            let row = &mut self.replicas[at].row;
            if !merged.is_purged_by(row, KeyspaceId(1), self.calendar.horizon) {
                row.merge_into(
                    &Object::decode(&merged.delta_for(row).encode()).expect("a delta is canonical"),
                );
            }
        }
    }

    /// Returns two replicas.
    fn quorum(&mut self) -> [usize; 2] {
        let replicas = self.dice.shuffled(vec![0, 1, 2]);
        [replicas[0], replicas[1]]
    }

    fn has_ended(&self, delta: &Object) -> bool {
        delta.is_of_ended_actor(self.calendar.closed()) && self.mutant != Some(Mutant::ActorsLive)
    }

    fn apply(&mut self, at: usize, delta: &Object) {
        if !self.has_ended(delta) {
            self.replicas[at].row.merge_into(delta);
        }
    }

    /// Applies a write at `first`, and sends it to the others.
    fn replicate(&mut self, first: usize, delta: &Object) -> Outcome {
        self.apply(first, delta);
        let must_spread = self.has_counters && delta.is_removal();
        let mut outcome = Outcome::Unknown;
        for other in (0..3).filter(|other| *other != first) {
            if self.dice.percent(65) || must_spread && outcome == Outcome::Unknown {
                self.apply(other, delta);
                outcome = Outcome::Acked;
            } else if self.dice.percent(50) {
                self.late.push((other, delta.clone()));
            }
        }
        outcome
    }
}

impl Cluster for Model {
    fn dice(&mut self) -> &mut Dice {
        &mut self.dice
    }

    fn now(&self) -> Now {
        Now { instant: Instant(0), wall: WallTime(u64::from(self.calendar.today.0) * 86_400_000) }
    }

    fn session(&mut self) -> Option<SessionGrant> {
        let actor =
            Actor::session(self.calendar.today.plus(Actor::BIND_DAYS).0, self.dice.number());
        Some(SessionGrant { actor, mac: [0; 16], lag_days: 0 })
    }

    fn read(&mut self, _: &Place) -> Option<(Observed, Day)> {
        let quorum = self.quorum();
        let object = merge(&self.replicas[quorum[0]].row, &self.replicas[quorum[1]].row);
        if self.dice.percent(50) {
            self.repair(&object, quorum);
        }
        let horizon =
            if self.mutant == Some(Mutant::NoHorizon) { Day::NONE } else { self.calendar.horizon };
        Some((Observed { object, contexts: Vec::new() }, horizon))
    }

    fn write_bound(&mut self, bound: &BoundOperation) -> Outcome {
        let delta = Object::decode(&bound.delta).expect("a delta is canonical");
        if self.has_ended(&delta) {
            return Outcome::Expired;
        }
        let [first, _] = self.quorum();
        let row = &self.replicas[first].row;
        let horizon = self.calendar.horizon;
        let is_validated =
            floors_known(row, &delta, horizon) && !row.is_sum_split_by(&delta, horizon);
        if is_validated { self.replicate(first, &delta) } else { Outcome::Unknown }
    }

    fn operate(&mut self, _: &Place, operation: Operation, observed: Option<&Observed>) -> Outcome {
        let [at, _] = self.quorum();
        let row = &self.replicas[at].row;
        let seen = observed.map_or(row.context(), |observed| observed.object.context());
        let takes_more =
            row.resets_unseen(&operation, seen) && self.mutant != Some(Mutant::ResetsAll);
        if !row.context().covers_all_after(seen, self.calendar.horizon) || takes_more {
            return Outcome::Expired;
        }

        self.last_dot += 1;
        let actor = Actor::incarnation((at as u64) << 8).until(self.calendar.today.plus(1));
        let added = operation.counter_path().zip(operation.counter_by());
        let total = added.and_then(|(path, by)| own_total(row, actor, &path).plus(by));
        let hlc: Hlc = row.hlc_max().next_write(self.now().wall);
        let mint = Mint {
            dot: Dot { actor, n: self.last_dot },
            prev: row.context().max(actor),
            hlc,
            total,
        };
        let delta = bind_seen(&operation, &mint, row, seen).expect("the operation is valid");
        if row.is_sum_split_by(&delta, self.calendar.horizon) {
            return Outcome::Expired;
        }
        self.replicate(at, &delta)
    }
}

/// Steps of one history.
const STEPS: usize = 200;
