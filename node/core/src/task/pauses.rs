//! The keyspaces in which new transactions wait, so that a backup can end. A backup must not
//! contain half of a transaction, so it reads changes again until it finds no new one. Under steady
//! load, only a short pause lets that happen.
//!
//! Source: docs/design/transactions.md#backups.
//! Invariants: a pause ends by itself within `PAUSE_MAX`, and a keyspace is paused for a quarter of
//! the time at most. No guarantee depends on a pause, so it is neither stored nor confirmed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use shoal_protocol::backup::{PAUSE_COOLDOWN_FACTOR, PAUSE_MAX, PauseCommand};
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::time::Instant;

/// The last pause of each keyspace.
#[derive(Debug, Default)]
pub(crate) struct TransactionPauses(BTreeMap<KeyspaceId, Range<Instant>>);

impl TransactionPauses {
    /// Returns when the pause of a keyspace ends at the latest; `None` if it is not paused.
    pub(crate) fn end(&self, now: Instant, keyspace: KeyspaceId) -> Option<Instant> {
        self.0.get(&keyspace).map(|pause| pause.end).filter(|end| now < *end)
    }

    /// Returns the time until a keyspace whose pause has ended can be paused again.
    pub(crate) fn cooldown(&self, now: Instant, keyspace: KeyspaceId) -> Option<Duration> {
        let ended = self.0.get(&keyspace).filter(|pause| pause.end <= now)?;
        Some(cooldown_end(ended).since(now)).filter(|left| !left.is_zero())
    }

    /// Carries out a command. `Pause` changes nothing during a pause or its cooldown.
    pub(crate) fn apply(&mut self, now: Instant, keyspaces: &[KeyspaceId], command: PauseCommand) {
        self.0.retain(|_, pause| now < cooldown_end(pause));
        for keyspace in keyspaces {
            let entry = self.0.entry(*keyspace);
            match command {
                PauseCommand::Pause => _ = entry.or_insert(now..now + PAUSE_MAX),
                PauseCommand::Resume => {
                    _ = entry.and_modify(|pause| pause.end = pause.end.min(now))
                }
            }
        }
    }
}

fn cooldown_end(pause: &Range<Instant>) -> Instant {
    pause.end + pause.end.since(pause.start) * PAUSE_COOLDOWN_FACTOR
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds in which a keyspace is paused, if it gets a command each second.
    fn paused_seconds(command_at: impl Fn(u64) -> PauseCommand) -> Vec<u64> {
        let mut pauses = TransactionPauses::default();
        let is_paused = |second: &u64| {
            let now = Instant(second * 1_000_000);
            pauses.apply(now, &[KeyspaceId(1)], command_at(*second));
            assert_eq!(pauses.end(now, KeyspaceId(2)), None);
            pauses.end(now, KeyspaceId(1)).is_some()
        };
        (0..16).filter(is_paused).collect()
    }

    #[test]
    fn repeated_commands_neither_extend_a_pause_nor_skip_its_cooldown() {
        assert_eq!(paused_seconds(|_| PauseCommand::Pause), [0, 1, 2, 12, 13, 14]);
        let in_turn = |second: u64| {
            if second.is_multiple_of(2) { PauseCommand::Pause } else { PauseCommand::Resume }
        };
        assert_eq!(paused_seconds(in_turn), [0, 4, 8, 12]);
    }
}
