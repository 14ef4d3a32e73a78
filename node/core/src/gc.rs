//! Tombstone garbage collection (tombstone GC): decides when this node's store may purge the
//! actors that have ended, and with them their tombstones.
//!
//! Shape: a *check* runs when the cluster metadata has changed, and at regular times. It takes
//! every step that is possible:
//!
//! - begin the next day (`days`);
//! - *close* the day before: all writes of the actors that ended with it are on their holders
//!   (`closing`);
//! - *settle* that day: run anti-entropy on every partition with its other holders (`settling`);
//! - move the *horizon* to a day that all members have settled in one *round* (`round`);
//! - let the store purge, or have its files set aside if it has missed that round.
//!
//! Source: docs/design/tombstone-gc.md.
//! Invariants: clocks decide only when a step is taken, never whether it is safe. A store attests
//! only what is durable.

mod closing;
mod days;
mod input;
mod record;
mod report;
mod round;
mod settling;
mod view;

use std::time::Duration;

use shoal_protocol::id::Lsn;
use shoal_protocol::time::{Day, Instant};

use self::closing::Closing;
pub(crate) use self::closing::is_closed_to;
use self::days::Days;
pub(crate) use self::input::{Effect, Input};
use self::record::Record;
pub use self::record::RecordError;
use self::settling::Settling;
pub(crate) use self::view::{GcView, StoreReadiness};

use crate::cluster::metadata::Stability;
use crate::rules::Rule;

/// The settings of tombstone GC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GcConfig {
    /// Length of a day, in ms. Only tests make it shorter.
    pub day_ms: usize,
}

impl Default for GcConfig {
    fn default() -> Self {
        Self { day_ms: 86_400_000 }
    }
}

/// This node's part in tombstone GC.
#[derive(Debug)]
pub(crate) struct TombstoneGc {
    config: GcConfig,
    record: Record,
    /// The record as it was last passed to the store, and whether that write is durable.
    written: (Record, bool),
    days: Days,
    settling: Settling,
    closing: Closing,
    /// The horizon of the last `Effect::Horizon`.
    horizon: Day,
    /// Whether the store is working on an `Effect::Purge`.
    is_sweeping: bool,
    is_outdated: bool,
    next_at: Instant,
}

impl TombstoneGc {
    /// Reads the record that the store has kept; `None` if it has none. `flushed` says how far
    /// the rows go.
    pub(crate) fn open(
        config: GcConfig,
        stored: Option<&[u8]>,
        flushed: Lsn,
    ) -> Result<Self, RecordError> {
        let mut record = stored.map(Record::decode).transpose()?.unwrap_or_default();
        let written = (record.clone(), true);
        record.check_rows(flushed);
        let (days, closing, settling, horizon, is_sweeping) = Default::default();
        Ok(Self {
            config,
            written,
            record,
            days,
            closing,
            settling,
            horizon,
            is_sweeping,
            is_outdated: false,
            next_at: Instant(0),
        })
    }

    /// Handles one input, and appends the effects to `out` in order.
    pub(crate) fn handle(&mut self, view: &GcView<'_>, input: Input, out: &mut Vec<Effect>) {
        let is_step = match input {
            Input::HorizonKnown => {
                self.follow_horizon(view, out);
                false
            }
            Input::Changed => true,
            Input::StoreReopened => {
                // The failure may have lost the write of the record.
                let (record, is_durable) = &self.written;
                out.extend((!is_durable).then(|| Effect::Persist(record.encode())));
                self.interrupt(out);
                self.record.check_rows(view.own.flushed);
                self.follow_horizon(view, out);
                true
            }
            Input::Equal { partition, with } => self.settling.exchanged(partition, with),
            Input::Lost(partitions) => {
                self.record.lose(|partition| partitions.contains(partition));
                self.interrupt(out);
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

    /// Returns whether the store may contain values whose tombstones the other nodes have purged.
    /// If so, no row may leave them.
    pub(crate) const fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    /// Returns whether the store is removing the tombstones of a new horizon.
    pub(crate) const fn is_purging(&self) -> bool {
        self.is_sweeping
    }

    fn must_purge(&self) -> bool {
        self.record.swept < self.horizon
    }

    fn follow_horizon(&mut self, view: &GcView<'_>, out: &mut Vec<Effect>) {
        let horizon = view.stability().horizon.day;
        let unlisted = view.rings.map(|rings| view.revision().filter(|_| !rings.lists(view.me)));
        let follows = unlisted.is_none_or(|unlisted| {
            self.record.follow(&view.stability().horizon, view.me, unlisted)
        });
        if !follows && !self.is_outdated() && !Rule::OutdatedIsSetAside.is_broken() {
            tracing::warn!(
                "this data directory has missed tombstone GC: the node stops serving, and sets its files aside once each \
                 partition has a complete replica; start the other nodes (docs/runbooks/away-node.md#an-outdated-data-directory)"
            );
            self.is_outdated = true;
            out.push(Effect::SetAside);
        }
        if std::mem::replace(&mut self.horizon, horizon) != horizon {
            self.is_sweeping = false;
            out.push(Effect::Horizon(horizon));
        }
    }

    /// Has the present step repeated, because a store has failed or a partition has lost rows.
    fn interrupt(&mut self, out: &mut Vec<Effect>) {
        (self.closing, self.settling) = Default::default();
        if std::mem::take(&mut self.is_sweeping) {
            out.push(Effect::Flush);
        }
    }

    fn check(&mut self, view: &GcView<'_>, out: &mut Vec<Effect>) {
        let mut news = view.stability().clone();
        self.days.advance(view, self.config, &mut self.record, &mut news);
        report::note_names(view, &mut news);
        if !self.is_outdated && view.own.is_complete {
            self.record.belongs_to(view.own.incarnation);
            self.purge(view, out);
            self.take_part(view, &mut news, out);
        } else {
            (self.closing, self.settling) = Default::default();
        }

        if self.record != self.written.0 && self.written.1 {
            self.written = (self.record.clone(), false);
            out.push(Effect::Persist(self.record.encode()));
        }
        if news != *view.stability() {
            out.push(Effect::Attest(Box::new(news)));
        }

        let calendar = view.metadata.calendar();
        let is_leaving = view.past_owners().any(|node| node == view.me);
        let is_busy = self.must_purge() || is_leaving || calendar.horizon < calendar.closed();
        let period = (Duration::from_millis(self.config.day_ms as u64) / CHECKS_PER_DAY_MIN)
            .min(IDLE_PERIOD);
        self.next_at = view.now + if is_busy { period.min(BUSY_PERIOD) } else { period };
    }

    fn purge(&mut self, view: &GcView<'_>, out: &mut Vec<Effect>) {
        if self.is_sweeping && view.own.purged == self.horizon {
            tracing::debug!(horizon = self.horizon.0, "tombstone GC: purge finished");
            self.record.swept = self.horizon;
            self.is_sweeping = false;
        } else if self.must_purge() && !self.is_sweeping {
            tracing::debug!(horizon = self.horizon.0, "tombstone GC: purge started");
            self.is_sweeping = true;
            let settled =
                self.record.settled.as_ref().filter(|settled| settled.day >= self.horizon);
            out.push(Effect::Purge(
                self.horizon,
                settled.map(|settled| settled.partitions.clone()).unwrap_or_default(),
            ));
        }
    }

    /// Closes and settles days, and moves the horizon.
    fn take_part(&mut self, view: &GcView<'_>, news: &mut Stability, out: &mut Vec<Effect>) {
        let round = round::Round::of(view);
        if self.must_purge() {
            self.settling = Settling::default();
        } else {
            self.settling.advance(view, round.as_ref(), &mut self.record, out);
            // The round's day must stay the same until the slowest store has settled it.
            if !self.settling.is_running() {
                self.closing.advance(view, &mut self.record, news, out);
            }
        }

        if let (durable, true) = &self.written {
            durable.attest(view.me, news);
        }
        if let Some(horizon) = round.and_then(|round| round.horizon(view)) {
            tracing::info!(day = horizon.day.0, "tombstone GC advanced its horizon");
            news.horizon = horizon;
        }
    }
}

/// Time between two checks while the horizon is where it can be.
const IDLE_PERIOD: Duration = Duration::from_secs(60);
/// Time between two checks while a step waits for the store or for hints.
const BUSY_PERIOD: Duration = Duration::from_millis(500);
/// Fewest checks in a day, however short it is.
const CHECKS_PER_DAY_MIN: u32 = 16;
