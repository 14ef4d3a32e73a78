//! The replicas of one document, and its online writers.
//!
//! Shape: a delta is stored by the replica that validates it. The others get it late, twice or
//! never, or by repair.
//!
//! A replica has a *gap* here if it has a change, but lacks one that this change had seen
//! (`Twin::has_gaps`). That is not the same as a gap in the context of its object.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use shoal_protocol::causality::Dot;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{
    Conflict, Limits, Mint, Object, Operation, Path, Totals, bind_with_totals, floors_known,
    validate_concurrent,
};
use shoal_protocol::time::{Day, Hlc, WallTime};
use shoal_testkit::fields::{Change, History, Json, Mode, Request, Writer};

use super::requests::{Dated, Dice};
use super::twin::{Twin, date_of};

#[derive(Clone)]
pub(super) struct Cluster {
    pub(super) conflict: Conflict,
    pub(super) now: WallTime,
    pub(super) horizon: Day,
    pub(super) replicas: [Twin; REPLICAS_COUNT],
    pub(super) log: Vec<String>,
    mode: Mode,
    /// The deltas of the actors that have not ended.
    deltas: Vec<Twin>,
    minters: BTreeMap<Actor, Minter>,
    last_dates: [Hlc; CLOCK_ERRORS_MS.len()],
    changes_count: u32,
}

/// What an actor remembers of its accepted writes.
#[derive(Clone)]
struct Minter {
    last_dot: u64,
    totals: BTreeMap<Path, Totals>,
    earlier: History,
}

impl Cluster {
    pub(super) fn new(mode: Mode) -> Self {
        let conflict = match mode {
            Mode::Lww => Conflict::Lww,
            Mode::DeleteWins => Conflict::DeleteWins,
            Mode::Siblings => Conflict::Siblings,
        };
        let (log, deltas, minters, last_dates) = Default::default();
        let now = WallTime(100 * WallTime::DAY_MS + 1_000);
        let replicas = std::array::from_fn(|_| Twin::new(mode));
        Self {
            conflict,
            now,
            horizon: Day::NONE,
            replicas,
            log,
            mode,
            deltas,
            minters,
            last_dates,
            changes_count: 0,
        }
    }

    /// Writes the first document. The last replica misses it.
    pub(super) fn create(&mut self) -> Result<(), TestCaseError> {
        let fields = [
            ("n".into(), Json::Number(10)),
            ("a".into(), Json::Array(vec!["a".into(), "b".into()])),
        ];
        let dated = self.date(1, Request::Put(fields.into()), Hlc::default(), None);
        let delta = self.bind(self.session(1), &dated, None, None)?;
        self.store(0, self.session(1), &dated, delta)?;
        self.repair(1, 0)
    }

    /// Lets an online client read a replica, or not, and write to it.
    pub(super) fn write(&mut self, at: usize, dice: &mut Dice) -> Result<(), TestCaseError> {
        let client = dice.below(3);
        let request = dice.request();
        let replica = &self.replicas[at];
        // What an addition replaces depends on what its writer is shown, which is not defined in a
        // gap.
        let adds = request
            .parts()
            .iter()
            .any(|(_, change)| matches!(change, Change::Add(_) | Change::Append(_)));
        let has_read = !(adds && (replica.has_gaps() || dice.below(4) == 0));
        let after = if has_read { replica.object.hlc_max() } else { Hlc::default() };
        let dated = self.date(client, request, after, dice.lifetime_ms());
        self.note(format_args!("replica {at} validates that; has read: {has_read}"));

        let session = self.session(client);
        let replica = &self.replicas[at];
        let delta = self.bind(session, &dated, has_read.then_some(replica), None)?;
        let is_accepted = replica
            .object
            .check_target(&dated.operation(self.conflict), self.conflict, self.now)
            .is_ok()
            && self.accepts(at, &delta.object, has_read);
        if has_read && !replica.has_gaps() {
            let refusal = replica.model.refusal(&dated.request, date_of(self.now));
            prop_assert_eq!(is_accepted, refusal.is_none(), "the model's refusal is {:?}", refusal);
        }
        if is_accepted { self.store(at, session, &dated, delta).map(drop) } else { Ok(()) }
    }

    /// Dates a request by the clock of `client`, and `after` what it has read. No two dates are
    /// equal.
    pub(super) fn date(
        &mut self,
        client: usize,
        request: Request,
        after: Hlc,
        lifetime_ms: Option<u64>,
    ) -> Dated {
        let clock = self.now.0.saturating_add_signed(CLOCK_ERRORS_MS[client]);
        let time = clock.max(after.max(self.last_dates[client]).wall().0 + 1);
        let date = Hlc(date_of(WallTime(time)) + client as u64);
        self.last_dates[client] = date;
        self.note(format_args!(
            "client {client}: {request:?}, date {}, lifetime {lifetime_ms:?}",
            time % WallTime::DAY_MS
        ));
        Dated {
            request,
            date,
            made_at: self.now,
            expires_at: lifetime_ms.map(|ms| WallTime(self.now.0 + ms)),
        }
    }

    pub(super) fn session(&self, client: usize) -> Actor {
        Actor::session(Day::of(self.now).0 + Actor::BIND_DAYS, client as u64)
    }

    pub(super) fn mint(&self, actor: Actor, operation: &Operation, hlc: Hlc) -> Mint {
        let prev = self.minters.get(&actor).map_or(0, |minter| minter.last_dot);
        Mint { dot: Dot { actor, n: prev + operation.dots_count() }, prev, hlc, total: None }
    }

    /// Binds a request to what was `seen`. Only the model knows what an offline write has `found`.
    pub(super) fn bind(
        &self,
        actor: Actor,
        dated: &Dated,
        seen: Option<&Twin>,
        found: Option<&History>,
    ) -> Result<Twin, TestCaseError> {
        let operation = dated.operation(self.conflict);
        let nothing = Twin::new(self.mode);
        let mint = self.mint(actor, &operation, dated.date);
        let observed = seen.unwrap_or(&nothing);
        let totals = Vec::from_iter(self.totals(actor, &operation).into_values());
        let object = bind_with_totals(&operation, &mint, &observed.object, &totals)?;

        let writer = Writer {
            actor: actor.0,
            date: dated.date.0,
            made_at: date_of(dated.made_at),
            expires_at: dated.expires_at.map(date_of),
            seen: seen.map(|seen| &seen.model),
            found,
        };
        let earlier = self.minters.get(&actor).map_or(&nothing.model, |minter| &minter.earlier);
        Ok(Twin {
            object,
            model: writer.bind(&dated.request, earlier),
            has: 0,
            follows: observed.past(),
        })
    }

    fn totals(&self, actor: Actor, operation: &Operation) -> BTreeMap<Path, Totals> {
        let totals = operation.additions().into_iter().map(|(path, by)| {
            let before =
                self.minters.get(&actor).and_then(|minter| minter.totals.get(&path).copied());
            (path, before.unwrap_or_default().plus(by).expect("the additions are small"))
        });
        totals.collect()
    }

    /// Runs the checks of a validating replica.
    pub(super) fn accepts(&self, at: usize, delta: &Object, has_read: bool) -> bool {
        let current = &self.replicas[at].object;
        floors_known(current, delta, self.horizon)
            && validate_concurrent(current, delta, &Limits::default(), self.now, has_read).is_ok()
            && !current.is_sum_split_by(delta, self.horizon)
            && !current.is_revived_by(delta)
    }

    /// Stores an accepted delta, and returns it with its bit.
    pub(super) fn store(
        &mut self,
        at: usize,
        actor: Actor,
        dated: &Dated,
        delta: Twin,
    ) -> Result<Twin, TestCaseError> {
        let delta = Twin {
            has: self.next_change(),
            object: Object::decode_delta(&delta.object.encode())?,
            ..delta
        };
        self.note(format_args!("accepted as delta {}", delta.has.ilog2()));
        let operation = dated.operation(self.conflict);
        let totals = self.totals(actor, &operation);
        let earlier = History::new(self.mode);
        let minter = self.minters.entry(actor).or_insert(Minter {
            last_dot: 0,
            totals: BTreeMap::new(),
            earlier,
        });
        minter.last_dot += operation.dots_count();
        minter.totals.extend(totals);
        minter.earlier.merge(&delta.model);

        self.deltas.push(delta.clone());
        self.replicas[at].merge(&delta);
        self.settle(at).map(|()| delta)
    }

    pub(super) fn deliver(&mut self, at: usize, dice: &mut Dice) -> Result<(), TestCaseError> {
        let Some(delta) = self.deltas.iter().rev().cycle().nth(dice.below(6)) else {
            return Ok(());
        };
        self.replicas[at].merge(delta);
        let number = delta.has.ilog2();
        self.note(format_args!("replica {at} gets delta {number}"));
        self.settle(at)
    }

    pub(super) fn repair(&mut self, at: usize, from: usize) -> Result<(), TestCaseError> {
        let Ok([replica, other]) = self.replicas.get_disjoint_mut([at, from]) else {
            return Ok(());
        };
        if replica.has == other.has && replica.object == other.object {
            return Ok(());
        }
        replica.merge(other);
        self.note(format_args!("replica {at} merges replica {from}"));
        self.settle(at)
    }

    /// Repairs a replica until it has no gaps, and has the changes of `past`.
    pub(super) fn catch_up(&mut self, at: usize, past: u128) -> Result<(), TestCaseError> {
        self.replicas[at].follows |= past;
        (0..REPLICAS_COUNT).try_for_each(|from| {
            if self.replicas[at].has_gaps() { self.repair(at, from) } else { Ok(()) }
        })
    }

    pub(super) fn converge(&mut self) -> Result<(), TestCaseError> {
        [(0, 1), (0, 2), (1, 0), (2, 0)]
            .into_iter()
            .try_for_each(|(at, from)| self.repair(at, from))?;
        prop_assert!(
            self.replicas
                .iter()
                .all(|replica| !replica.has_gaps() && replica.object == self.replicas[0].object)
        );
        self.replicas[0].check_encoding(self.conflict, self.now)
    }

    pub(super) fn sweep(&mut self, at: usize) -> Result<(), TestCaseError> {
        self.note(format_args!("replica {at} sweeps"));
        self.replicas[at].object.expire(self.conflict, self.now);
        self.replicas[at].check_encoding(self.conflict, self.now)?;
        self.settle(at)
    }

    /// Lets all actors end, and moves the horizon. Each replica purges them later, or never.
    pub(super) fn end_sessions(&mut self) -> Result<(), TestCaseError> {
        self.converge()?;
        self.note(format_args!("all actors end"));
        self.deltas.clear();
        self.horizon = self.session(0).last_day();
        self.now.0 += 20 * WallTime::DAY_MS;
        for replica in self.replicas.iter_mut() {
            replica.model.end(self.minters.keys().map(|actor| actor.0));
        }
        Ok(())
    }

    pub(super) fn purge(&mut self, at: usize) -> Result<(), TestCaseError> {
        if self.replicas[at].has_gaps()
            || self.replicas[at].object.context().floor() >= self.horizon
        {
            return Ok(());
        }
        self.sweep(at)?;
        self.note(format_args!("replica {at} purges"));
        let change = self.next_change();
        let Twin { object, model, has, .. } = &mut self.replicas[at];
        let before = object.view(self.conflict, self.now);
        object.purge(self.horizon);
        prop_assert_eq!(object.view(self.conflict, self.now), before);

        // The days are far apart, so each has its own sum.
        let days = BTreeSet::from_iter(self.minters.keys().map(|actor| actor.last_day()));
        for day in days.range(..=self.horizon) {
            let ended =
                self.minters.keys().filter(|actor| actor.last_day() == *day).map(|actor| actor.0);
            model.purge(ended, date_of(WallTime(u64::from(self.horizon.0) * WallTime::DAY_MS)));
        }
        model.drop_idle_marks(date_of(self.now));
        *has |= change;
        self.settle(at)
    }

    /// Compares a replica with the model, and under `lww` prunes the losing values of both, which
    /// counts as a new change. Does neither while the replica lacks a change that its others had
    /// seen (a gap): what it shows, and which values lose, is not defined then.
    fn settle(&mut self, at: usize) -> Result<(), TestCaseError> {
        let replica = &mut self.replicas[at];
        replica.check(self.conflict, self.now)?;
        if self.conflict.is_lww() && !replica.has_gaps() && !replica.object.lww_losers().is_empty()
        {
            replica.object.prune_lww();
            replica.model.prune();
            self.replicas[at].has |= self.next_change();
        }
        Ok(())
    }

    fn next_change(&mut self) -> u128 {
        self.changes_count += 1;
        1 << self.changes_count
    }

    pub(super) fn note(&mut self, line: std::fmt::Arguments<'_>) {
        self.log.push(format!("{} {line}", self.now.0 % WallTime::DAY_MS));
    }
}

pub(super) const REPLICAS_COUNT: usize = 3;
/// Those of three online clients and three devices.
const CLOCK_ERRORS_MS: [i64; 6] = [0, -60, 60, -30, 30, 0];
