//! The schedule at the end of a backup, which makes sure that no transaction is saved in part.
//!
//! Partitions are read at different times, so a transaction can fall between two reads. A partition
//! is *stale* if a transaction may have written to it since it was saved. A *pass* saves the stale
//! partitions, and checks again. If the passes do not catch up with the writers, new transactions
//! are paused for a moment.
//!
//! Source: docs/design/transactions.md#backups.
//! Invariant: success needs a check that began after the last read, and found no stale partition.

use std::time::Duration;

use shoal_protocol::backup::{PAUSE_COOLDOWN_FACTOR, PAUSE_MAX, PauseCommand};
use shoal_protocol::id::PARTITIONS_COUNT;
use tokio::time::{Instant, sleep};

use crate::terminal::failure::Failure;
use crate::terminal::output::note;

/// What the schedule asks of a backup.
pub(super) trait PassSteps {
    /// Finds the stale partitions, and returns whether there are none.
    async fn check(&mut self, is_paused: bool) -> Result<bool, Failure>;
    /// Saves those that the last check has found, `jobs` at a time.
    async fn save_stale(&mut self, jobs: usize) -> Result<(), Failure>;
    async fn command(&mut self, command: PauseCommand) -> Result<(), Failure>;
}

/// Returns whether the backup has become whole within `PAUSES_MAX` pauses.
pub(super) async fn run(backup: &mut impl PassSteps, jobs_min: usize) -> Result<bool, Failure> {
    for attempt in 0..PAUSES_MAX {
        if attempt > 0 {
            note("note: transactions have outrun the backup; trying again");
            sleep(PAUSE_MAX * PAUSE_COOLDOWN_FACTOR).await;
        }
        let Some(jobs) = catch_up(backup, jobs_min).await? else { return Ok(true) };
        if pause(backup, jobs).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Makes passes while they get shorter. Returns the jobs for the next one; `None` if the backup is
/// whole.
async fn catch_up(backup: &mut impl PassSteps, jobs_min: usize) -> Result<Option<usize>, Failure> {
    let mut jobs = jobs_min;
    let mut previous = Duration::MAX;
    let mut is_shrinking = true;
    while !backup.check(false).await? {
        if !is_shrinking {
            return Ok(Some(jobs));
        }
        let began = Instant::now();
        backup.save_stale(jobs).await?;
        let took = began.elapsed();
        is_shrinking = took >= SHORT_PASS && took < previous / 10 * 9;

        // The next pass must save the changes that were made during this one. After a short pass
        // they are few, so more partitions fit into memory at once, and their round trips overlap.
        let fitting = (HELD_CHANGES_S / took.as_secs().max(1)).min(PARTITIONS_COUNT.into());
        jobs = jobs_min.max(usize::try_from(fitting).unwrap_or(0));
        previous = took;
    }
    Ok(None)
}

/// Makes passes during one pause. Returns whether the backup is whole.
async fn pause(backup: &mut impl PassSteps, jobs: usize) -> Result<bool, Failure> {
    backup.command(PauseCommand::Pause).await?;
    let began = Instant::now();
    let is_whole = pass_until(backup, jobs, began + PAUSE_MAX).await;

    let is_resumed =
        began.elapsed() < PAUSE_MAX && backup.command(PauseCommand::Resume).await.is_ok();
    let paused = if is_resumed { began.elapsed().min(PAUSE_MAX) } else { PAUSE_MAX };
    note(format_args!("note: paused new transactions for {} ms", paused.as_millis()));
    is_whole
}

async fn pass_until(
    backup: &mut impl PassSteps,
    jobs: usize,
    end: Instant,
) -> Result<bool, Failure> {
    while !backup.check(true).await? {
        if Instant::now() >= end {
            return Ok(false);
        }
        backup.save_stale(jobs).await?;
    }
    Ok(true)
}

/// Pauses after which a backup fails.
const PAUSES_MAX: usize = 3;
/// A pause has time for several such passes.
const SHORT_PASS: Duration = Duration::from_millis(500);
/// Seconds of one partition's changes that all jobs together keep in memory. Guess: a minute for
/// each of 32. More needs more memory; with less, fewer partitions are saved at once, and passes
/// shrink more slowly.
const HELD_CHANGES_S: u64 = 32 * 60;

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// A keyspace in which transactions make every partition stale, except during a pause. All
    /// times are virtual.
    struct BusyKeyspace {
        round_trip: Duration,
        paused_at: Option<Instant>,
        saved_at: Option<Instant>,
        commands: Vec<PauseCommand>,
    }

    impl PassSteps for BusyKeyspace {
        async fn check(&mut self, _: bool) -> Result<bool, Failure> {
            advance(self.round_trip).await;
            Ok(self
                .paused_at
                .is_some_and(|at| at.elapsed() < PAUSE_MAX && self.saved_at > Some(at)))
        }

        async fn save_stale(&mut self, jobs: usize) -> Result<(), Failure> {
            self.saved_at = Some(Instant::now());
            // Each partition takes a position, a listing, a pinned read and the read through a
            // proposer.
            let waves_count = u32::from(PARTITIONS_COUNT).div_ceil(u32::try_from(jobs).unwrap());
            advance(self.round_trip * 5 * waves_count).await;
            Ok(())
        }

        async fn command(&mut self, command: PauseCommand) -> Result<(), Failure> {
            advance(self.round_trip).await;
            self.paused_at = (command == PauseCommand::Pause).then(Instant::now);
            self.commands.push(command);
            Ok(())
        }
    }

    async fn outcome(round_trip: Duration) -> (bool, Vec<PauseCommand>) {
        let mut backup =
            BusyKeyspace { round_trip, paused_at: None, saved_at: None, commands: Vec::new() };
        (run(&mut backup, 4).await.unwrap(), backup.commands)
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_pass_saves_all_partitions_at_once_so_far_replicas_fit_into_a_pause() {
        let commands = vec![PauseCommand::Pause, PauseCommand::Resume];
        assert_eq!(outcome(Duration::from_millis(150)).await, (true, commands));
    }

    #[tokio::test(start_paused = true)]
    async fn a_backup_gives_up_after_three_pauses_that_are_too_short() {
        assert_eq!(outcome(Duration::from_secs(1)).await, (false, vec![PauseCommand::Pause; 3]));
    }
}
