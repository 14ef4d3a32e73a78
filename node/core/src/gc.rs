//! Tombstone garbage collection (tombstone GC): decides when this node's stores may purge the actors that have ended,
//! and with them their tombstones.
//!
//! Shape: a *check* runs when the cluster metadata has changed, and at regular times. It takes every step that is
//! possible:
//!
//! - begin the next day (`days`);
//! - *close* the day before: replicas refuse the actors that ended with it, and their hints are delivered;
//! - *settle* that day: run anti-entropy on every partition with its other holders in the *round* (`round`,
//!   `settling`);
//! - move the *horizon* to a day that all stores of a round have settled;
//! - follow a new horizon: *take over* the partitions that this store has not settled, then let the stores purge
//!   (`following`).
//!
//! Source: docs/design/tombstone-gc.md.
//! Invariants: clocks decide only when a step is taken, never whether it is safe. A store attests only what is durable.

mod days;
mod following;
mod input;
mod record;
mod report;
mod round;
mod settling;
mod view;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_protocol::id::{Lsn, Partition};
use shoal_protocol::time::{Day, Instant};

use self::days::Days;
use self::following::Following;
pub(crate) use self::input::{Effect, Input};
use self::record::Record;
pub use self::record::RecordError;
use self::settling::Settling;
pub(crate) use self::view::{GcView, StoreReadiness};
use shoal_storage::CellId;
use shoal_storage::rules::Rule;

use crate::cluster::metadata::{RoundId, Stability};
use crate::replica::Unshared;

/// The settings of tombstone GC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GcConfig {
    /// Length of a day, in ms. Only tests make it shorter.
    pub day_ms: usize,
    /// Days for which the horizon waits for a member that does not run.
    pub away_days: usize,
}

impl Default for GcConfig {
    /// Guess: a machine that fails on a Friday is repaired by Monday.
    fn default() -> Self {
        Self { day_ms: 86_400_000, away_days: 3 }
    }
}

/// This node's part in tombstone GC.
#[derive(Debug)]
pub(crate) struct TombstoneGc {
    config: GcConfig,
    record: Record,
    /// The record as it was last passed to the home store, and whether that write is durable.
    written: (Record, bool),
    days: Days,
    settling: Settling,
    following: Following,
    next_at: Instant,
    /// Since when this process has not reached a majority.
    isolated_since: Option<Instant>,
}

impl TombstoneGc {
    /// Reads the record that the home store has kept; `None` if it has none. `flushed` says how far the rows of each store go.
    pub(crate) fn open(config: GcConfig, stored: Option<&[u8]>, flushed: &[Lsn]) -> Result<Self, RecordError> {
        let mut record = stored.map(Record::decode).transpose()?.unwrap_or_default();
        let written = (record.clone(), true);
        record.check_rows(flushed);
        let (days, settling, following) = Default::default();
        Ok(Self { config, written, record, days, settling, following, next_at: Instant(0), isolated_since: None })
    }

    /// Handles one input, and appends the effects to `out` in order.
    pub(crate) fn handle(&mut self, view: &GcView<'_>, input: Input, out: &mut Vec<Effect>) {
        let is_step = match input {
            Input::HorizonKnown => {
                self.following.begin(view, &mut self.record, out);
                false
            }
            Input::Changed => true,
            Input::Listed { cell, partitions } => self.following.listed(cell, partitions, out),
            Input::StoreReopened { cell } => {
                // The failure may have lost the write of the record.
                let (record, is_durable) = &self.written;
                out.extend((cell.is_home() && !is_durable).then(|| Effect::Persist(record.encode())));
                self.following.interrupt(out);
                if self.record.check_rows(&view.own.flushed) {
                    self.following = Following::default();
                    self.following.begin(view, &mut self.record, out);
                }
                true
            }
            Input::Equal { partition, with, is_complete } => {
                let is_taken_over = is_complete && self.following.completed(&mut self.record, partition);
                self.settling.exchanged(partition, with) | is_taken_over
            }
            Input::NoSource(refusal) => self.following.refused(view, refusal, out),
            Input::Lost(partitions) => {
                self.record.lose(|partition| partitions.contains(partition));
                self.following.interrupt(out);
                self.settling.give_up();
                true
            }
            Input::Persisted => {
                self.written.1 = true;
                true
            }
        };
        if is_step {
            self.check(view, out);
        }
    }

    /// Returns when the module needs the next `Changed`.
    pub(crate) const fn next_deadline(&self) -> Instant {
        self.next_at
    }

    /// Returns whether the rows of a partition may contain values whose removal the other holders have purged.
    pub(crate) fn is_behind(&self, partition: Partition) -> bool {
        self.following.is_behind(partition) && !Rule::BehindWaits.is_broken()
    }

    /// Returns whether no partition is behind.
    pub(crate) fn is_in_step(&self) -> bool {
        self.following.is_in_step()
    }

    /// Returns whether the stores are still following a new horizon.
    pub(crate) const fn is_purging(&self) -> bool {
        self.following.is_purging()
    }

    /// Returns the partitions that have every write of the actors that ended by the horizon.
    pub(crate) const fn complete(&self) -> &BTreeSet<Partition> {
        &self.record.complete
    }

    /// Returns the part of a store that must be saved before it is dropped.
    pub(crate) fn unshared(&self, view: &GcView<'_>, cell: CellId) -> Unshared {
        let of_cell = |lsns: &[Lsn]| lsns.get(usize::from(cell.0)).copied();
        let after = |lsns| Lsn(of_cell(lsns).map_or(u64::MAX, |lsn| lsn.0 + 1));
        let Record { counted, isolated: (from, until), .. } = &self.record;
        let settled =
            counted.as_ref().and_then(|counted| Some((counted.day, of_cell(&counted.synced)?))).unwrap_or_default();
        let attested = self.record.settled.as_ref().filter(|settled| settled.day > view.stability().horizon.day);
        Unshared {
            partitions: Arc::clone(&self.following.unshared),
            settled,
            has_late_hints: settled.0 < view.stability().horizon.day,
            isolated: after(from)..after(until),
            settling: self.settling.day(),
            attested: attested.map(|settled| (settled.partitions.clone(), settled.day)).unwrap_or_default(),
        }
    }

    fn check(&mut self, view: &GcView<'_>, out: &mut Vec<Effect>) {
        let mut news = view.stability().clone();
        self.days.advance(view, self.config, &mut self.record, &mut news);
        report::note_names(view, &mut news);
        self.isolated_since = (!view.has_majority()).then(|| self.isolated_since.unwrap_or(view.now));
        if !view.stability().today.is_none() {
            self.record.belongs_to(view.own.incarnation);
            self.following.advance(view, &mut self.record, out);
            self.take_part(view, &mut news, out);
        }

        if self.record != self.written.0 && self.written.1 {
            self.written = (self.record.clone(), false);
            out.push(Effect::Persist(self.record.encode()));
        }
        if news != *view.stability() {
            out.push(Effect::Attest(Box::new(news)));
        }

        let calendar = view.metadata.calendar();
        let is_busy =
            !self.is_in_step() || self.record.swept < calendar.horizon || calendar.horizon < calendar.closed();
        let period = (Duration::from_millis(self.config.day_ms as u64) / CHECKS_PER_DAY_MIN).min(IDLE_PERIOD);
        self.next_at = view.now + if is_busy { period.min(BUSY_PERIOD) } else { period };
    }

    /// Closes and settles days, and moves the horizon.
    fn take_part(&mut self, view: &GcView<'_>, news: &mut Stability, out: &mut Vec<Effect>) {
        if !view.own.is_proven {
            return self.settling.give_up();
        }
        days::attend(view, news);
        self.record.note_majority(view.has_majority(), &view.own.synced);

        let round = round::Round::of(view, self.config);
        let is_ready = self.is_in_step() && self.record.swept == view.stability().horizon.day && view.own.is_complete;
        if is_ready {
            self.settling.advance(view, round.as_ref(), &mut self.record, out);
            self.settling.attest(view, self.durable_settlement(), news);
        } else {
            self.settling.give_up();
        }
        if let Some(horizon) = round.and_then(|round| round.horizon(view)) {
            tracing::info!(day = horizon.day.0, stores = horizon.stores.len(), "the horizon moves");
            for node in view.members().filter(|node| self.config.is_away(view.stability(), *node)) {
                tracing::warn!(%node, "the horizon moves without a node that is away");
            }
            news.horizon = horizon;
        }
    }

    fn durable_settlement(&self) -> Option<(Day, RoundId)> {
        let (record, is_durable) = &self.written;
        record.settled.as_ref().filter(|_| *is_durable).map(|settled| (settled.day, settled.round))
    }
}

/// Time between two checks while the horizon is where it can be.
const IDLE_PERIOD: Duration = Duration::from_secs(60);
/// Time between two checks while a step waits for stores or for hints.
const BUSY_PERIOD: Duration = Duration::from_millis(500);
/// Fewest checks in a day, however short it is.
const CHECKS_PER_DAY_MIN: u32 = 16;
/// Time after which anti-entropy exchanges that a step waits for are requested again.
const ANTI_ENTROPY_RETRY: Duration = Duration::from_secs(10);
