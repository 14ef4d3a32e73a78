//! Ends a backup so that it has each transaction whole or not at all.
//!
//! Shape: a partition is *stale* if a transaction may have prepared one of its keys after the backup's position. A *pass*
//! saves the changes of the stale partitions, and checks again. If passes do not catch up, new transactions are paused.
//! Source: docs/design/transactions.md#backups.
//! Invariant: success needs a check of all partitions that began after the last read, and found none stale.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use shoal_client::{BackupPosition, Keyspace, KeyspaceInfo};
use shoal_protocol::backup::{PAUSE_COOLDOWN_FACTOR, PAUSE_MAX, PauseCommand};
use shoal_protocol::id::PARTITIONS_COUNT;

use super::RunningBackup;
use crate::bulk::backup::partition::insist;
use crate::terminal::failure::{BACKUP, Failure};
use crate::terminal::output::note;

struct FinalPasses<'a, 'w> {
    backup: &'a RunningBackup<'w>,
    keyspaces: Vec<CheckedKeyspace<'a>>,
    is_paused: bool,
}

/// A consistent keyspace of the backup.
struct CheckedKeyspace<'a> {
    info: &'a KeyspaceInfo,
    /// The stale partitions at the last check.
    stale: Vec<u16>,
    /// Whether no check has found any.
    is_idle: bool,
}

/// Adds the missing parts of transactions to a backup that has saved the `chosen` keyspaces.
pub(super) async fn complete(backup: &RunningBackup<'_>, chosen: &[KeyspaceInfo]) -> Result<(), Failure> {
    let consistent = chosen.iter().filter(|info| info.spec.kind.has_votes());
    let keyspaces = consistent.map(|info| CheckedKeyspace { info, stale: Vec::new(), is_idle: true }).collect();
    let mut passes = FinalPasses { backup, keyspaces, is_paused: false };
    for attempt in 0..ATTEMPTS_MAX {
        if attempt > 0 {
            note("note: transactions have outrun the backup; trying again");
            tokio::time::sleep(PAUSE_MAX * PAUSE_COOLDOWN_FACTOR).await;
        }
        if passes.catch_up().await? || passes.pause().await? {
            if passes.keyspaces.iter().any(|keyspace| !keyspace.is_idle) {
                warn_of_new_keyspaces(backup, chosen).await;
            }
            return Ok(());
        }
    }

    let names: Vec<_> = passes.stale().map(|keyspace| format!("`{}`", keyspace.info.name)).collect();
    let (names, seconds) = (names.join(", "), PAUSE_MAX.as_secs());
    let message =
        format!("cannot save whole transactions of {names} within a pause of {seconds} s; no backup was added");
    Err(Failure::new(BACKUP, message).hint(HINT))
}

impl<'a> FinalPasses<'a, '_> {
    /// Makes passes while they get shorter. Returns whether the backup is whole.
    async fn catch_up(&mut self) -> Result<bool, Failure> {
        if self.check().await? {
            return Ok(true);
        }
        // The first pass can have the changes of hours, which each job keeps in memory.
        let (mut jobs, mut previous) = (self.backup.args.jobs, Duration::MAX);
        loop {
            let began = Instant::now();
            if self.pass(jobs).await? {
                return Ok(true);
            }
            let took = began.elapsed();
            if took < SHORT_PASS || took > previous / 10 * 9 {
                return Ok(false);
            }
            (jobs, previous) = (if took < LONG_PASS { jobs.max(FAST_JOBS) } else { jobs }, took);
        }
    }

    /// Makes passes during one pause. Returns whether the backup is whole.
    async fn pause(&mut self) -> Result<bool, Failure> {
        // Otherwise an upload could take the time of the pause.
        self.backup.writer.lock().await.store_parts().await?;
        let client = self.backup.client;
        let names: Vec<_> = self.keyspaces.iter().map(|keyspace| keyspace.info.name.clone()).collect();
        insist(async || client.pause_transactions(names.clone(), PauseCommand::Pause).await).await?;

        // Open transactions end during the first check.
        let began = Instant::now();
        self.is_paused = true;
        let mut is_whole = self.check().await;
        while matches!(is_whole, Ok(false)) && began.elapsed() < PAUSE_MAX {
            is_whole = self.pass(self.backup.args.jobs.max(FAST_JOBS)).await;
        }
        self.is_paused = false;

        let is_resumed =
            began.elapsed() < PAUSE_MAX && client.pause_transactions(names, PauseCommand::Resume).await.is_ok();
        let paused = if is_resumed { began.elapsed().min(PAUSE_MAX) } else { PAUSE_MAX };
        note(format_args!("note: paused new transactions for {} ms", paused.as_millis()));
        is_whole
    }

    async fn pass(&mut self, jobs: u8) -> Result<bool, Failure> {
        for keyspace in self.stale() {
            self.backup.save(keyspace.info, &keyspace.stale, jobs).await?;
        }
        self.check().await
    }

    /// Finds the stale partitions, and returns whether there are none.
    async fn check(&mut self) -> Result<bool, Failure> {
        let (backup, mut is_whole) = (self.backup, true);
        // Idle keyspaces come last, because their check can also pass after the end of a pause.
        self.keyspaces.sort_by_key(|keyspace| keyspace.is_idle);
        for CheckedKeyspace { info, stale, is_idle } in &mut self.keyspaces {
            if self.is_paused && *is_idle && !is_whole {
                break;
            }
            *stale = backup.in_keyspace(info, async |keyspace| stale_partitions(backup, &keyspace).await).await?;
            *is_idle &= stale.is_empty();
            is_whole &= stale.is_empty();
        }
        Ok(is_whole)
    }

    fn stale(&self) -> impl Iterator<Item = &CheckedKeyspace<'a>> {
        self.keyspaces.iter().filter(|keyspace| !keyspace.stale.is_empty())
    }
}

async fn stale_partitions(backup: &RunningBackup<'_>, keyspace: &Keyspace) -> Result<Vec<u16>, Failure> {
    let checks = stream::iter(0..PARTITIONS_COUNT).map(|index| async move {
        let position: BackupPosition = backup.writer.lock().await.partition(index).position.parse().unwrap_or_default();
        let reader = keyspace.partition_reader(index, None);
        insist(async || reader.has_intents(&position).await).await.map(|is_stale| is_stale.then_some(index))
    });
    let checked: Vec<Option<u16>> = checks.buffer_unordered(CHECKS_MAX).try_collect().await?;
    Ok(checked.into_iter().flatten().collect())
}

/// Names the consistent keyspaces that were created during a backup of all keyspaces.
async fn warn_of_new_keyspaces(backup: &RunningBackup<'_>, chosen: &[KeyspaceInfo]) {
    if !backup.args.keyspaces.is_empty() {
        return;
    }
    for info in backup.client.list_keyspaces().await.unwrap_or_default() {
        if info.spec.kind.has_votes() && chosen.iter().all(|saved| saved.id != info.id) {
            note(format_args!(
                "warning: `{}` is newer than this backup, which lacks its part of transactions",
                info.name
            ));
        }
    }
}

const HINT: &str = "check `shoal status`, and run the command again with more --jobs or under less load; \
    --allow-partial-transactions accepts a backup with parts of transactions";
/// Pauses after which a backup fails.
const ATTEMPTS_MAX: usize = 3;
/// A pause has time for several such passes.
const SHORT_PASS: Duration = Duration::from_millis(500);
/// The keys that change in less than this time fit into memory for `FAST_JOBS` partitions.
const LONG_PASS: Duration = Duration::from_secs(60);
/// The least number of partitions at a time in a pass with few changes, whose time is that of its round trips. Guess.
const FAST_JOBS: u8 = 32;
/// Checks in flight. Replicas respond to them from memory.
const CHECKS_MAX: usize = 128;
