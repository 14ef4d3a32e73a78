//! Ends a backup so that it has each transaction whole or not at all.
//!
//! Shape: a partition is *stale* if a transaction may have prepared one of its keys after the
//! backup's position, or if it has no position. `passes` decides when to save such partitions.
//! Source: docs/design/transactions.md#backups.

use futures_util::future::try_join_all;
use shoal_client::{BackupPosition, Keyspace, KeyspaceInfo};
use shoal_protocol::backup::{PAUSE_MAX, PauseCommand};
use shoal_protocol::id::PARTITIONS_COUNT;

use super::passes::{self, PassSteps};
use super::{RunningBackup, read_settings};
use crate::bulk::backup::manifest::SavedKeyspace;
use crate::bulk::backup::partition::with_retries;
use crate::terminal::failure::{BACKUP, Failure};
use crate::terminal::output::note;

struct FinalPasses<'a, 'w> {
    backup: &'a RunningBackup<'w>,
    keyspaces: Vec<CheckedKeyspace>,
}

/// A consistent keyspace of the backup.
struct CheckedKeyspace {
    info: KeyspaceInfo,
    /// The stale partitions at the last check.
    stale: Vec<u16>,
    /// Whether no check has found any.
    is_idle: bool,
}

/// Adds the missing parts of transactions to a backup that has saved the `chosen` keyspaces.
pub(super) async fn complete(
    backup: &RunningBackup<'_>,
    chosen: &[KeyspaceInfo],
) -> Result<(), Failure> {
    let consistent = chosen.iter().filter(|info| info.spec.kind.has_votes());
    let mut ending =
        FinalPasses { backup, keyspaces: consistent.cloned().map(CheckedKeyspace::new).collect() };
    if ending.keyspaces.is_empty() || passes::run(&mut ending, backup.args.jobs.into()).await? {
        return Ok(());
    }

    let names: Vec<_> =
        ending.stale().map(|keyspace| format!("`{}`", keyspace.info.name)).collect();
    let names = names.join(", ");
    let seconds = PAUSE_MAX.as_secs();
    let message = format!(
        "cannot save whole transactions of {names} within a pause of {seconds} s; no backup was added"
    );
    Err(Failure::new(BACKUP, message).hint(HINT))
}

impl PassSteps for FinalPasses<'_, '_> {
    async fn check(&mut self, is_paused: bool) -> Result<bool, Failure> {
        let backup = self.backup;
        let mut is_whole = true;
        if backup.args.keyspaces.is_empty() {
            self.add_new_keyspaces().await?;
        }

        // Idle keyspaces come last, because their check can also pass after the end of a pause.
        self.keyspaces.sort_by_key(|keyspace| keyspace.is_idle);
        for CheckedKeyspace { info, stale, is_idle } in &mut self.keyspaces {
            if is_paused && *is_idle && !is_whole {
                break;
            }
            *stale = backup
                .in_keyspace(info, async |keyspace| stale_partitions(backup, &keyspace).await)
                .await?;
            *is_idle &= stale.is_empty();
            is_whole &= stale.is_empty();
        }
        Ok(is_whole)
    }

    async fn save_stale(&mut self, jobs: usize) -> Result<(), Failure> {
        for keyspace in self.stale() {
            self.backup.save(&keyspace.info, &keyspace.stale, jobs).await?;
        }
        Ok(())
    }

    async fn command(&mut self, command: PauseCommand) -> Result<(), Failure> {
        let client = self.backup.client;
        let names: Vec<_> =
            self.keyspaces.iter().map(|keyspace| keyspace.info.name.clone()).collect();
        match command {
            PauseCommand::Pause => {
                // Otherwise an upload could take the time of the pause.
                self.backup.writer.lock().await.store_parts().await?;
                with_retries(async || client.pause_transactions(names.clone(), command).await).await
            }
            PauseCommand::Resume => Ok(client.pause_transactions(names, command).await?),
        }
    }
}

impl FinalPasses<'_, '_> {
    /// Adds the consistent keyspaces that were created during the backup. It may have read the
    /// other part of their transactions.
    async fn add_new_keyspaces(&mut self) -> Result<(), Failure> {
        let client = self.backup.client;
        for info in with_retries(async || client.list_keyspaces().await).await? {
            if info.spec.kind.has_votes()
                && self.keyspaces.iter().all(|known| known.info.id != info.id)
            {
                note(format_args!(
                    "note: `{}` was created during the backup, and is saved, too",
                    info.name
                ));
                // This makes the client forget a dropped keyspace of that name. Otherwise
                // `in_keyspace` fails.
                drop(client.show_keyspace(info.name.as_str()).await);
                let mut saved = SavedKeyspace::new(&info);
                read_settings(client, std::slice::from_mut(&mut saved)).await?;
                self.backup.writer.lock().await.add_keyspace(saved);
                self.keyspaces.push(CheckedKeyspace::new(info));
            }
        }
        Ok(())
    }

    fn stale(&self) -> impl Iterator<Item = &CheckedKeyspace> {
        self.keyspaces.iter().filter(|keyspace| !keyspace.stale.is_empty())
    }
}

impl CheckedKeyspace {
    const fn new(info: KeyspaceInfo) -> Self {
        Self { info, stale: Vec::new(), is_idle: true }
    }
}

/// Checks all partitions at once. Replicas respond from memory.
async fn stale_partitions(
    backup: &RunningBackup<'_>,
    keyspace: &Keyspace,
) -> Result<Vec<u16>, Failure> {
    let checks = (0..PARTITIONS_COUNT).map(|index| async move {
        let position: BackupPosition =
            backup.writer.lock().await.partition(index).position.parse().unwrap_or_default();
        let reader = keyspace.partition_reader(index, None);
        with_retries(async || reader.has_intents(&position).await)
            .await
            .map(|is_stale| is_stale.then_some(index))
    });
    Ok(try_join_all(checks).await?.into_iter().flatten().collect())
}

const HINT: &str = "check `shoal status`, and run the command again near the nodes or under less load; \
    --allow-partial-transactions accepts a backup with parts of transactions";
