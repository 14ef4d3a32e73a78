//! `shoal backup prune`: deletes old chains, and the parts that interrupted backups have left.
//!
//! Invariants: the parent of a backup that stays also stays, even if the command is interrupted. A
//! running backup builds on the latest one and writes under a higher number. Neither is touched, so
//! this command needs no lock.

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::HumanBytes;
use serde_json::json;
use shoal_protocol::time::WallTime;
use shoal_server::os::clock::wall_time;

use super::catalog::{BackupSummary, Catalog};
use super::manifest::BackupId;
use super::repository::{Location, REQUESTS_MAX, Repository, manifest_path, number_of_part};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, note, plural};

/// Delete old chains.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    location: Location,
    #[command(flatten)]
    retention: Retention,
    /// Print what would be deleted.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct Retention {
    /// Keep this many full backups, and all later ones. Broken backups do not count.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) keep_full: u32,
    /// Also keep every backup of this many days, and those that it builds on. The days end with the
    /// latest intact backup, or now if that is earlier.
    #[arg(long, value_name = "DAYS")]
    pub(super) keep_days: Option<u32>,
    /// Also delete old backups of other clusters than that of the latest backup.
    #[arg(long)]
    pub(super) other_clusters: bool,
}

/// The files to delete.
pub(super) struct Pruning {
    /// Oldest first.
    pub(super) backups: Vec<BackupId>,
    parts: Vec<(String, u64)>,
}

pub(super) async fn run(args: Args, out: &mut Output) -> Result<(), Failure> {
    let repository = args.location.open().await?;
    let pruning = args.retention.plan(&repository, wall_time()).await?;
    if !args.dry_run {
        pruning.delete(&repository).await?;
    }

    let bytes = pruning.parts.iter().map(|(_, bytes)| bytes).sum();
    if out.is_json() {
        return out.document(
            &json!({ "backups": pruning.backups, "stored_bytes": bytes, "dry_run": args.dry_run }),
        );
    }
    pruning.backups.iter().try_for_each(|id| out.line(id))?;
    out.flush()?;
    let verb = if args.dry_run { "would delete" } else { "deleted" };
    note(format_args!(
        "{verb} {} and {}",
        plural(pruning.backups.len(), "backup"),
        HumanBytes(bytes)
    ));
    Ok(())
}

impl Retention {
    pub(super) async fn plan(
        self,
        repository: &Repository,
        now: WallTime,
    ) -> Result<Pruning, Failure> {
        let mut catalog = Catalog::read(repository, None).await?;
        let spared = if self.other_clusters {
            BTreeSet::new()
        } else {
            take_other_clusters(&mut catalog.backups)
        };
        // Only a backup that matches its digests can replace another one.
        if self.first_kept(&catalog.backups, now) > 0 {
            catalog.verify(repository).await?;
        }
        if let Some(damage) = catalog.damage() {
            note(format_args!("warning: {damage}"));
        }

        let Catalog { backups, files } = catalog;
        let (old, kept) = backups.split_at(self.first_kept(&backups, now));
        let named: BTreeSet<&str> =
            kept.iter().flat_map(|backup| &backup.parts).map(|part| &*part.path).collect();

        // The parts of a manifest that is damaged or missing can still be of use, until their chain
        // is old.
        let intact: BTreeSet<u64> =
            kept.iter().filter(|it| it.damage.is_none()).map(|it| it.id.number).collect();
        let first =
            kept.first().filter(|first| first.damage.is_none()).map_or(0, |first| first.id.number);
        let is_garbage = |path: &str| {
            let may_clean_up = |number: u64| {
                (number < first || intact.contains(&number)) && !spared.contains(&number)
            };
            number_of_part(path).is_some_and(may_clean_up) && !named.contains(path)
        };
        Ok(Pruning {
            backups: old.iter().map(|backup| backup.id.clone()).collect(),
            parts: files.into_iter().filter(|(path, _)| is_garbage(path)).collect(),
        })
    }

    /// Returns the index of the oldest backup that stays. All later ones stay, too.
    fn first_kept(self, backups: &[BackupSummary], now: WallTime) -> usize {
        let is_intact_full =
            |index: &usize| backups[*index].parent.is_none() && backups[*index].damage.is_none();
        let by_count = (0..backups.len())
            .rev()
            .filter(is_intact_full)
            .nth(self.keep_full as usize - 1)
            .unwrap_or(0);

        // Neither a clock that is ahead nor a time without backups makes a backup old.
        let until = backups
            .iter()
            .rfind(|backup| backup.damage.is_none())
            .map_or(0, |it| it.ended_at)
            .min(now.0);
        let since = self
            .keep_days
            .map_or(u64::MAX, |days| until.saturating_sub(u64::from(days) * WallTime::DAY_MS));
        let mut first = backups[..by_count]
            .iter()
            .position(|backup| backup.ended_at >= since)
            .unwrap_or(by_count);

        // A backup that stays needs its parent, and so on back to a full one.
        for (index, backup) in backups.iter().enumerate().rev() {
            if let Some(parent) = backup.parent.as_ref().filter(|_| index >= first) {
                first = first.min(backups.partition_point(|earlier| earlier.id < *parent));
            }
        }
        first
    }
}

impl Pruning {
    /// Deletes each manifest before that of its parent, and the parts last.
    pub(super) async fn delete(&self, repository: &Repository) -> Result<(), Failure> {
        for id in self.backups.iter().rev() {
            repository.delete(&manifest_path(id)).await?;
        }
        stream::iter(&self.parts)
            .map(|(path, _)| repository.delete(path))
            .buffer_unordered(REQUESTS_MAX)
            .try_collect()
            .await
    }
}

/// Leaves only the backups of the latest one's cluster, and returns the numbers of the others.
fn take_other_clusters(backups: &mut Vec<BackupSummary>) -> BTreeSet<u64> {
    let latest = backups.iter().rev().find_map(|backup| backup.cluster.clone());
    if backups.iter().all(|backup| backup.cluster.is_none() || backup.cluster == latest) {
        return BTreeSet::new();
    }

    // A damaged manifest can be of any of the clusters.
    let others: BTreeSet<u64> =
        backups.extract_if(.., |it| it.cluster != latest).map(|it| it.id.number).collect();
    let count = plural(others.len(), "backup");
    note(format_args!(
        "note: keeping {count} of other clusters; prune those with --other-clusters"
    ));
    others
}
