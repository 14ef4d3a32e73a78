//! Saves the data that a restore is about to replace, and tells the operator how to return to it.
//!
//! Shape: the *way back* is an ordinary backup in the same repository. The restore makes it, unless
//! another process has the repository's lock. Then it waits for a backup of that process.
//! Invariant: before its first write, a restore has an intact backup with every write to the chosen
//! keys that was acknowledged before the command began, or the operator has accepted their loss.
//! Source: docs/design/backups.md#the-way-back.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use shoal_protocol::address::{KeyspaceName, encode_part};
use tokio::time::sleep;

use super::{Restore, RestoreTarget, scan_of};
use crate::bulk::backup::chain::{Chain, Selection};
use crate::bulk::backup::create;
use crate::bulk::backup::lock::{RepositoryLock, STALE_AFTER};
use crate::bulk::backup::manifest::{BackupId, Manifest};
use crate::bulk::backup::repository::Repository;
use crate::bulk::durable::{remove_progress, write_durably};
use crate::terminal::failure::{BACKUP, Failure};
use crate::terminal::output::note;
use crate::terminal::progress;

pub(super) struct WayBack<'a> {
    restore: &'a Restore<'a>,
    /// The targets whose data the restore replaces.
    targets: Vec<&'a RestoreTarget<'a>>,
}

/// Returns whether a restore with this progress has come as far as saving the present data.
pub(super) fn has_begun(progress_dir: &Path) -> bool {
    progress_dir.join(FILE).exists()
}

impl<'a> WayBack<'a> {
    pub(super) fn new(restore: &'a Restore<'a>, targets: &'a [RestoreTarget<'a>]) -> Self {
        let targets = targets.iter().filter(|target| restore.replaces(target)).collect();
        Self { restore, targets }
    }

    /// Saves the present data, and prints the way back. Returns the backup with the data from
    /// before the first run of this restore; `None` if nothing was saved.
    ///
    /// # Errors
    /// The data cannot be saved, and the operator has not accepted that.
    pub(super) async fn prepare(
        &self,
        is_other_cluster_accepted: bool,
    ) -> Result<Option<BackupId>, Failure> {
        let file = self.restore.progress_dir.join(FILE);
        let stored = std::fs::read_to_string(&file).ok();
        let mut first = stored.and_then(|text| BackupId::try_from(text).ok());

        // A run that continues saves the data again, because clients may have written meanwhile.
        let is_loss_accepted = self.restore.args.without_backup
            || (is_other_cluster_accepted && !self.is_own_repository().await?);
        if !is_loss_accepted && self.has_data().await? {
            let saved = self.save_or_refuse(first.as_ref()).await?;
            note(format_args!("saved the present data in backup {saved}"));
            if first.is_some() {
                note(format_args!(
                    "to undo only this run, and keep the writes since the interrupted one: {}",
                    self.command(&saved)
                ));
            }
            self.store(Some(first.get_or_insert(saved)))?;
        } else if !is_loss_accepted && !self.targets.is_empty() && first.is_none() {
            note(format_args!(
                "there is no present data to save; `shoal clear` undoes this restore"
            ));
        }

        if let Some(first) = &first {
            note(format_args!("to undo this restore: {}", self.command(first)));
        }
        Ok(first)
    }

    async fn is_own_repository(&self) -> Result<bool, Failure> {
        let cluster = self.restore.client.status().await?.cluster.to_string();
        let latest = self.restore.repository.latest_manifest().await?;
        Ok(latest.is_some_and(|latest| latest.cluster == cluster))
    }

    async fn has_data(&self) -> Result<bool, Failure> {
        for RestoreTarget { saved, into, .. } in &self.targets {
            let keyspace = self.restore.client.keyspace(into.as_str()).await?;
            let count = scan_of(&keyspace, saved)?.limit(1).count().await?;
            if count.rows > 0 || !count.complete {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn save_or_refuse(&self, first: Option<&BackupId>) -> Result<BackupId, Failure> {
        // From here on the repository gets later backups. If this run is interrupted, the file
        // tells the next one which backup it has chosen.
        let progress_dir = &self.restore.progress_dir;
        let is_first_run = !progress_dir.exists();
        self.store(first)?;

        let failure = match self.save().await {
            Ok(saved) => return Ok(saved),
            Err(failure) => failure,
        };
        if is_first_run {
            remove_progress(progress_dir)?;
        }
        let message =
            format!("cannot save the present data, so it was not replaced: {}", failure.message());
        Err(Failure::new(BACKUP, message).hint(
            "correct that or stop `backup run`, and run the restore again; \
             --without-backup restores nevertheless, and loses the writes that no backup has",
        ))
    }

    fn store(&self, first: Option<&BackupId>) -> Result<(), Failure> {
        let file = self.restore.progress_dir.join(FILE);
        let text = first.map(ToString::to_string).unwrap_or_default();
        write_durably(&file, text.as_bytes()).map_err(|error| Failure::file(&file, &error))
    }

    /// Returns a backup that has the present data of all targets.
    async fn save(&self) -> Result<BackupId, Failure> {
        let repository = &self.restore.repository;
        if !self.is_own_repository().await? {
            return Err(create::other_cluster(repository));
        }
        let manifest = self.next_backup().await?;
        self.check(&manifest).await?;
        Ok(manifest.id)
    }

    /// Returns a backup that has begun after this call: one of another process, or its own as soon
    /// as the lock is free.
    async fn next_backup(&self) -> Result<Manifest, Failure> {
        let Restore { client, repository, .. } = self.restore;
        let asked_at = client.ask_time().await?;
        let mut ids = repository.ids().await?;
        // This backup may be in progress already. Any later one is not.
        let running_number = BackupId::number_after(ids.last());
        let mut waiting_since = None;
        check_owner(repository)?;

        loop {
            match RepositoryLock::take(repository, STALE_AFTER).await {
                Ok(lock) => return self.create(Arc::new(lock)).await,
                Err(failure) if failure.code() != BACKUP.name() => return Err(failure),
                Err(_taken) => {}
            }
            let since = waiting_since.get_or_insert_with(|| {
                note(format_args!(
                    "waiting for the next backup of the process that writes to {repository}, to save the present data"
                ));
                Instant::now()
            });
            if since.elapsed() > WAIT_MAX {
                let span = progress::span(WAIT_MAX.as_secs());
                let message = format!(
                    "the process that writes to {repository} has added no backup for {span}"
                );
                return Err(Failure::new(BACKUP, message));
            }
            sleep(POLL_EVERY).await;

            let earlier = std::mem::replace(&mut ids, repository.ids().await?);
            let Some(latest) = ids.last().filter(|latest| earlier.last() < Some(*latest)) else {
                continue;
            };
            *since = Instant::now();
            let manifest = repository.manifest(latest).await?;
            if latest.number > running_number || manifest.began_at > asked_at.0 + SKEW_MS_MAX {
                return Ok(manifest);
            }
        }
    }

    /// Adds a backup of the targets and of the repository's other keyspaces. The next regular
    /// backup can then build on it.
    async fn create(&self, lock: Arc<RepositoryLock>) -> Result<Manifest, Failure> {
        let Restore { args, client, repository, .. } = self.restore;
        let create = async {
            let regular = repository.latest_regular_manifest().await?;
            let saved = regular.into_iter().flat_map(|manifest| manifest.keyspaces);
            let mut names: BTreeSet<KeyspaceName> = saved.map(|saved| saved.name).collect();
            names.extend(self.names());
            let existing = client.list_keyspaces().await?.into_iter().map(|info| info.name);
            let names = existing.filter(|name| names.contains(name)).collect();

            let backup = create::Args::before_restore(&args.choice.location, names, args.jobs);
            Box::pin(backup.create(client, repository, &lock, backup.schedule)).await
        };
        let created = create.await;
        lock.release(repository).await;
        created
    }

    /// Checks that a backup has all that the restore can destroy, and that its files are intact.
    async fn check(&self, manifest: &Manifest) -> Result<(), Failure> {
        let Restore { args, client, repository, chain: source, .. } = self.restore;
        let id = &manifest.id;
        let lacks = |what: &str| Failure::new(BACKUP, format!("backup {id} lacks `{what}`"));
        let names = self.names();
        for name in &names {
            let live = client.keyspace(name.as_str()).await?;
            if manifest.keyspace(&live.info().id.to_string()).is_none() {
                return Err(lacks(name.as_str()));
            }
        }

        let collections = args.collections();
        let selection = Selection { keyspaces: &names, collections: collections.as_ref() };
        let chain = Chain::read(repository, id, selection).await?;
        // The restore does not touch the keys that its own backup lacks.
        let untouched = source.left_out();
        if let Some(key) = chain.left_out().iter().find(|key| !untouched.contains(key)) {
            return Err(lacks(key));
        }
        chain.verify_after(source, repository).await
    }

    fn names(&self) -> Vec<KeyspaceName> {
        self.targets.iter().map(|target| target.into.clone()).collect()
    }

    /// Returns the command that takes the targets back to a backup.
    fn command(&self, id: &BackupId) -> String {
        let args = self.restore.args;
        let repository = shell_word(&args.choice.location.repository);
        let mut command = format!("shoal restore {repository} --backup {}", id.number);
        for name in self.names() {
            command += &format!(" --keyspace {name}");
        }
        if let Some(collection) = &args.collection {
            // A name that begins with a hyphen must not look like an option.
            let name = encode_part(collection);
            let name = name.strip_prefix('-').map_or(name.clone(), |rest| format!("%2D{rest}"));
            command += &format!(" --collection {}", shell_word(&name));
        }
        if args.below {
            command += " --below";
        }
        if let Some(url) = self.restore.connect.url_option() {
            command += &format!(" --url {}", shell_word(url));
        }
        command + " --in-place"
    }
}

/// Checks that this user owns a repository in a directory. The files of a backup are private, so
/// those that root adds would stop the backups of the owner.
#[cfg(unix)]
fn check_owner(repository: &Repository) -> Result<(), Failure> {
    use std::os::unix::fs::MetadataExt;

    let Some(directory) = &repository.directory else { return Ok(()) };
    let owner = directory.metadata().map_err(|error| Failure::file(directory, &error))?.uid();
    // A volume that root has made can be open to any user, who then owns its files.
    if owner == 0 || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let message = format!("{repository} belongs to the user {owner}; run the restore as that user");
    Err(Failure::new(BACKUP, message))
}

#[cfg(not(unix))]
fn check_owner(_: &Repository) -> Result<(), Failure> {
    Ok(())
}

/// Quotes a text for a shell, if that is needed.
fn shell_word(text: &str) -> String {
    if text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:@+%".contains(c)) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// In the directory of the progress. It has the id of the first backup that the restore has saved,
/// and is empty before that.
const FILE: &str = "way-back";
/// Each look takes a few requests to S3.
const POLL_EVERY: Duration = Duration::from_secs(1);
/// The longest wait for one backup of another process. It outlasts the lock of a killed one.
const WAIT_MAX: Duration = Duration::from_secs(STALE_AFTER.as_secs() + 60);
/// The other process may ask another node for the time. Each node is within 5 s of the majority.
const SKEW_MS_MAX: u64 = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_stays_one_word_in_a_shell() {
        assert_eq!(shell_word("s3://bucket/shoal-1"), "s3://bucket/shoal-1");
        assert_eq!(shell_word("~/ada's $HOME"), r"'~/ada'\''s $HOME'");
    }
}
