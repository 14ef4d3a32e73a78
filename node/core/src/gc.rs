//! Tombstone garbage collection (GC): decides when this node's store may forget what was deleted.
//!
//! A key lives on n1, n2 and n3, and is deleted while n3 is down. n1 and n2 keep a *tombstone*. If
//! they dropped it too early, n3 would return with a value that looks like a write which they have
//! missed, and repair would bring it back. So a tombstone may go only when every holder has it, and
//! no old copy of the value can still arrive.
//!
//! Shoal proves that without a timeout. Every writer (*actor*) ends on a fixed day, after which
//! replicas refuse its writes. For each day that is over, all members take these steps in a
//! *round*:
//!
//! 1. *Close* the day: deliver all hints, and all rows of partitions that were given away. Its
//!    writes are then on their holders (`closing`).
//! 2. When all have closed it, *settle* the day: run anti-entropy on every partition with every
//!    other holder. Each holder then has all of its writes (`settling`).
//! 3. When all have settled it, the day becomes the *horizon* (`round`). Each store then *purges*
//!    the actors that have ended by that day, and with them their tombstones.
//!
//! Members publish their progress in the cluster metadata (`Stability`). `TombstoneGc::check` runs
//! when that has changed, and at regular times, and takes every step that is possible. `days` keeps
//! the calendar. What is purged from an object is in `protocol/src/crdt/object/gc.rs`. See also
//! docs/design/tombstone-gc.md.
//!
//! # Invariants
//!
//! - A clock decides only when a step is taken, never whether it is safe. A wrong clock must not
//!   remove data.
//! - The horizon waits for every member, and for every node that has left but not handed everything
//!   over. Any of them may have the only copy of a write, or an old copy of a deleted value.
//! - A store trusts only its own `record` of what it has settled. If its disk was restored from a
//!   snapshot, the cluster metadata describes a later state. A store that has missed a round is
//!   *outdated*: it stops serving, and its files are set aside.
//! - A store publishes only progress that is durable.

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
    written: WrittenRecord,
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

/// The record as it was last passed to the store.
#[derive(Debug)]
struct WrittenRecord {
    record: Record,
    is_durable: bool,
}

impl TombstoneGc {
    /// Reads the record that the store has kept; `None` if it has none. `flushed` is the lsn up to
    /// which the rows files have all writes.
    pub(crate) fn open(
        config: GcConfig,
        stored: Option<&[u8]>,
        flushed: Lsn,
    ) -> Result<Self, RecordError> {
        let mut record = stored.map(Record::decode).transpose()?.unwrap_or_default();
        let written = WrittenRecord { record: record.clone(), is_durable: true };
        record.check_rows(flushed);
        Ok(Self {
            config,
            written,
            record,
            days: Days::default(),
            closing: Closing::default(),
            settling: Settling::default(),
            horizon: Day::default(),
            is_sweeping: false,
            is_outdated: false,
            next_at: Instant(0),
        })
    }

    /// Handles one input, and appends the effects to `out` in order.
    pub(crate) fn handle(&mut self, view: &GcView<'_>, input: Input, out: &mut Vec<Effect>) {
        let needs_check = match input {
            Input::HorizonKnown => {
                self.follow_horizon(view, out);
                false
            }
            Input::Changed => true,
            Input::StoreReopened => {
                // The failure may have lost the write of the record.
                if !self.written.is_durable {
                    out.push(Effect::Persist(self.written.record.encode()));
                }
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
                self.written.is_durable = true;
                true
            }
        };
        if needs_check {
            self.check(view, out);
        }
    }

    /// Returns when the module needs the next `Changed`.
    pub(crate) const fn next_deadline(&self) -> Instant {
        self.next_at
    }

    /// Returns whether the store may contain values whose tombstones the other nodes have purged.
    /// If so, it must send no row to any other node.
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

    /// Adopts the cluster's horizon, and finds out whether this data directory has missed its
    /// round.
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
        self.closing = Closing::default();
        self.settling = Settling::default();
        if std::mem::take(&mut self.is_sweeping) {
            out.push(Effect::Flush);
        }
    }

    /// Takes every step that is possible now. The steps note their progress in a copy of the shared
    /// state, which is published if it has changed.
    fn check(&mut self, view: &GcView<'_>, out: &mut Vec<Effect>) {
        let mut stability = view.stability().clone();
        self.days.advance(view, self.config, &mut self.record, &mut stability);
        report::note_names(view, &mut stability);
        if !self.is_outdated && view.own.is_complete {
            self.record.belongs_to(view.own.incarnation);
            self.purge(view, out);
            self.take_part(view, &mut stability, out);
        } else {
            self.closing = Closing::default();
            self.settling = Settling::default();
        }

        // One write of the record at a time. Its completion causes another check.
        if self.record != self.written.record && self.written.is_durable {
            self.written = WrittenRecord { record: self.record.clone(), is_durable: false };
            out.push(Effect::Persist(self.record.encode()));
        }
        if stability != *view.stability() {
            out.push(Effect::Attest(Box::new(stability)));
        }

        let calendar = view.metadata.calendar();
        let is_leaving = view.past_owners().any(|node| node == view.me);
        let is_busy = self.must_purge() || is_leaving || calendar.horizon < calendar.closed();
        let period = (Duration::from_millis(self.config.day_ms as u64) / CHECKS_PER_DAY_MIN)
            .min(IDLE_PERIOD);
        self.next_at = view.now + if is_busy { period.min(BUSY_PERIOD) } else { period };
    }

    /// Starts the store's purge at a new horizon, or notes that it has finished.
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
    fn take_part(&mut self, view: &GcView<'_>, stability: &mut Stability, out: &mut Vec<Effect>) {
        let round = round::Round::of(view);
        if self.must_purge() {
            // The purge of the last round comes before the next round.
            self.settling = Settling::default();
        } else {
            self.settling.advance(view, round.as_ref(), &mut self.record, out);
            // The round's day must stay the same until the slowest store has settled it.
            if !self.settling.is_running() {
                self.closing.advance(view, &mut self.record, stability, out);
            }
        }

        if self.written.is_durable {
            self.written.record.attest(view.me, stability);
        }
        if let Some(horizon) = round.and_then(|round| round.horizon(view)) {
            tracing::info!(day = horizon.day.0, "tombstone GC advanced its horizon");
            stability.horizon = horizon;
        }
    }
}

/// Time between two checks while the horizon is where it can be.
const IDLE_PERIOD: Duration = Duration::from_secs(60);
/// Time between two checks while a step waits for the store or for hints.
const BUSY_PERIOD: Duration = Duration::from_millis(500);
/// Fewest checks in a day, however short it is.
const CHECKS_PER_DAY_MIN: u32 = 16;
