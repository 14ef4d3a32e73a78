//! Keeps the files of a repository from being deleted while a command reads a chain.
//!
//! Shape: a *hold* is an empty file that its reader writes again each minute. While there is one,
//! pruning deletes nothing. The hold of an interrupted restore stays, so that the restore can be
//! continued, until it is `STALE_AFTER` old.
//! Invariant: a reader writes its hold before it reads a manifest, and pruning looks for holds
//! between deleting manifests and deleting parts. So a reader that has found its manifests also
//! finds their parts.

use std::time::Duration;

use shoal_protocol::time::WallTime;
use tokio::task::JoinHandle;

use super::repository::{HOLD_PREFIX, MANIFESTS, Repository, unique_name};
use crate::terminal::failure::Failure;

pub(super) struct Hold {
    repository: Repository,
    path: String,
    /// `None` if the file could not be written.
    renewing: Option<JoinHandle<()>>,
}

impl Hold {
    /// Writes the hold with this name of 16 hexadecimal digits. A reader needs no right to write,
    /// and goes on unprotected without it.
    pub(super) async fn take(repository: &Repository, name: &str) -> Self {
        let path = format!("{HOLD_PREFIX}{name}");
        let is_written = repository.put(&path, Vec::new()).await.is_ok();
        let renewing = is_written.then(|| tokio::spawn(renew(repository.clone(), path.clone())));
        Self { repository: repository.clone(), path, renewing }
    }

    /// Reads the repository under a hold of its own.
    pub(super) async fn during<T>(
        repository: &Repository,
        read: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let hold = Self::take(repository, &unique_name()?).await;
        let result = read.await;
        hold.release().await;
        result
    }

    pub(super) const fn is_effective(&self) -> bool {
        self.renewing.is_some()
    }

    pub(super) async fn release(self) {
        let Some(renewing) = self.renewing else { return };
        renewing.abort();
        // A file that stays becomes stale.
        let _ = self.repository.delete(&self.path).await;
    }

    /// Returns the paths of the holds that are in force, and those of the stale ones.
    pub(super) async fn list(
        repository: &Repository,
        now: WallTime,
    ) -> Result<(Vec<String>, Vec<String>), Failure> {
        let mut fresh = Vec::new();
        let mut stale = Vec::new();
        for file in repository.list(MANIFESTS).await? {
            let path = String::from(file.location);
            if !path.starts_with(HOLD_PREFIX) {
                continue;
            }
            let written_ms = u64::try_from(file.last_modified.timestamp_millis()).unwrap_or(0);
            if Duration::from_millis(now.0.saturating_sub(written_ms)) < STALE_AFTER {
                fresh.push(path);
            } else {
                stale.push(path);
            }
        }
        Ok((fresh, stale))
    }
}

async fn renew(repository: Repository, path: String) {
    loop {
        tokio::time::sleep(RENEW_EVERY).await;
        // The next renewal can make up for this one.
        let _ = repository.put(&path, Vec::new()).await;
    }
}

const RENEW_EVERY: Duration = Duration::from_secs(60);
/// A night, after which an operator continues an interrupted restore. With more, a restore that was
/// given up makes the repository grow for longer.
const STALE_AFTER: Duration = Duration::from_secs(12 * 3_600);
