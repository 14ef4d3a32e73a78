//! `shoal backup run`: makes a backup each minute, until it is stopped.
//!
//! Shape: one loop publishes all backups, one after the other, as `create` does. Two kinds of
//! background work would take too long for it:
//! - A *full backup* saves all keys under a checkpoint of its own, and catches up with the writers.
//!   The loop then finishes it in the place of an incremental one, as if it had been interrupted.
//! - The *upkeep* merges the backups of the last hour, and prunes old ones.
//!
//! Invariants: only the loop adds backups and pauses transactions, so the numbers of backups are in
//! the order of their ends. A failure is reported, and the work is tried again later.
//! Source: docs/design/backups.md#continuous-backups.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{Either, select};
use indicatif::HumanBytes;
use shoal_client::Client;
use shoal_server::os::clock::wall_time;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::catalog::{BackupSummary, Catalog};
use super::compaction::{self, GROUP_COUNT_MAX, MERGE_EVERY_MS};
use super::create::{self, FullSchedule};
use super::lock::{RepositoryLock, STALE_AFTER};
use super::manifest::{BackupId, Manifest};
use super::merge::RunReader;
use super::prune::{Retention, Thinning};
use super::repository::{BACKGROUND_CHECKPOINT, CHECKPOINT, Repository};
use super::{print, scratch_dir, time_text};
use crate::bulk::jobs::Jobs;
use crate::connection::{Connect, seconds};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, note, plural};
use crate::terminal::signals::stop_ordered;

/// Make backups until a signal ends the command.
#[derive(Debug, clap::Args)]
#[group(id = "continuous")]
pub(crate) struct Args {
    #[command(flatten)]
    backup: create::Args,
    /// The time from the beginning of one backup to that of the next.
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    every: Duration,
    /// Make the repository if there is none. A disk that is not mounted is then no error.
    #[arg(long)]
    init: bool,
    /// Keep all backups of this many hours. Of older ones, one for each hour stays.
    #[arg(long, value_name = "HOURS", default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..))]
    keep_hours: u32,
    /// Keep the hourly backups of this many days, and those that they build on.
    #[arg(long, value_name = "DAYS", default_value_t = 14)]
    keep_days: u32,
    /// Keep this many full backups and the later hourly ones, however old they are.
    #[arg(long, value_name = "COUNT", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    keep_full: u32,
}

/// What the loop and the background work share.
struct Surroundings {
    args: Args,
    client: Client,
    repository: Repository,
    lock: Arc<RepositoryLock>,
}

/// The state of the loop.
struct ContinuousBackup {
    shared: Arc<Surroundings>,
    /// Whether `--full` still asks for a full backup.
    is_full_ordered: bool,
    /// At most one job each.
    full: Jobs<Manifest>,
    upkeep: Jobs<()>,
    /// When the last upkeep began, and the number of backups since.
    upkeep_at: Option<Instant>,
    unmerged_count: usize,
}

pub(super) async fn run(
    mut args: Args,
    connect: &Connect,
    out: &mut Output,
) -> Result<(), Failure> {
    args.backup.restart_within = RESTART_WITHIN;
    let client = connect.open().await?;
    let location = &args.backup.location;
    let repository =
        if args.init { location.open_or_init().await? } else { location.open().await? };
    let lock = Arc::new(RepositoryLock::take(&repository, STALE_AFTER).await?);
    let shared = Arc::new(Surroundings { args, client, repository, lock });

    let backup = ContinuousBackup {
        shared: Arc::clone(&shared),
        is_full_ordered: shared.args.backup.schedule.full,
        full: Jobs::new(),
        upkeep: Jobs::new(),
        upkeep_at: None,
        unmerged_count: 0,
    };
    // The next run continues the work that a signal interrupts.
    let ended = match select(pin!(stop_ordered()), Box::pin(backup.run(out))).await {
        Either::Left((ordered, _)) => ordered.map_err(Failure::from),
        Either::Right((failed, _)) => failed,
    };
    shared.lock.release(&shared.repository).await;
    ended
}

impl ContinuousBackup {
    /// Makes backups until a failure that waiting cannot cure.
    async fn run(mut self, out: &mut Output) -> Result<(), Failure> {
        let shared = Arc::clone(&self.shared);
        let mut is_new_cluster = self.check_cluster().await?;
        let mut ticks = interval(shared.args.every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            ticks.tick().await;
            match self.back_up(is_new_cluster).await {
                Ok(backup) => {
                    is_new_cluster = false;
                    report(&backup, out)?;
                    shared.args.backup.conclude(&shared.client, &backup).await.unwrap_or_else(warn);
                    self.start_background_work(&backup).await.unwrap_or_else(warn);
                }
                Err(failure) if FATAL_CODES.contains(&failure.code()) => return Err(failure),
                Err(failure) => {
                    if shared.lock.is_lost(&shared.repository).await {
                        return Err(failure);
                    }
                    warn(failure);
                }
            }
        }
    }

    /// Returns whether the repository has the backups of another cluster. That needs `--full`.
    async fn check_cluster(&self) -> Result<bool, Failure> {
        let Surroundings { client, repository, .. } = &*self.shared;
        let cluster = client.status().await?.cluster.to_string();
        let is_new = repository.latest_manifest().await?.is_some_and(|it| it.cluster != cluster);
        if is_new && !self.is_full_ordered {
            return Err(create::other_cluster(repository));
        }
        Ok(is_new)
    }

    /// Publishes the next backup. It is a full one if that is ready, or if there is nothing to
    /// build on.
    async fn back_up(&mut self, is_new_cluster: bool) -> Result<BackupSummary, Failure> {
        let Surroundings { args, client, repository, lock } = &*self.shared;
        if !repository.exists().await? {
            return Err(args.backup.location.no_repository());
        }
        lock.check(repository).await?;

        if let Some(mut full) = finished(&mut self.full) {
            full.id.number = BackupId::number_after(repository.ids().await?.last());
            repository.put(CHECKPOINT, full.encode()?).await?;
            repository.delete(BACKGROUND_CHECKPOINT).await?;
        }
        let schedule = FullSchedule { full: is_new_cluster, full_every: u32::MAX };
        let manifest = args.backup.create(client, repository, lock, schedule).await?;
        self.is_full_ordered &= manifest.parent.is_some();
        self.unmerged_count += 1;
        Ok(BackupSummary::of(&manifest))
    }

    /// Starts a full backup and the upkeep, if they are due.
    async fn start_background_work(&mut self, latest: &BackupSummary) -> Result<(), Failure> {
        let Surroundings { args, client, repository, .. } = &*self.shared;
        finished(&mut self.upkeep);
        // An upkeep may be deleting the parts that no manifest names, so no full backup may begin.
        if self.upkeep.len() > 0 {
            return Ok(());
        }

        let chain = Catalog::read(repository, Some(&latest.id)).await?;
        let is_old = |full: &BackupSummary| args.backup.schedule.is_due(full, client.time());
        if self.full.len() == 0
            && (self.is_full_ordered || chain.backups.first().is_some_and(is_old))
        {
            note("note: a full backup begins; the incremental ones go on meanwhile");
            let shared = Arc::clone(&self.shared);
            self.full.start(async move || {
                let Surroundings { args, client, repository, lock } = &*shared;
                args.backup.prepare_full(client, repository, lock, args.every).await
            });
        }

        // Half an interval of slack keeps the upkeep from slipping by one backup each hour.
        let is_late =
            |at: Instant| at.elapsed() + args.every / 2 >= Duration::from_millis(MERGE_EVERY_MS);
        if self.unmerged_count >= GROUP_COUNT_MAX || self.upkeep_at.is_none_or(is_late) {
            self.unmerged_count = 0;
            self.upkeep_at = Some(Instant::now());
            let shared = Arc::clone(&self.shared);
            let last = latest.id.number;
            let is_alone = self.full.len() == 0;
            self.upkeep.start(async move || shared.keep_up(last, is_alone).await);
        }
        Ok(())
    }
}

impl Surroundings {
    /// Merges the backups up to the number `last`, and deletes old ones. `is_alone` says that no
    /// full backup is being prepared.
    async fn keep_up(&self, last: u64, is_alone: bool) -> Result<(), Failure> {
        let Self { args, repository, lock, .. } = self;
        if is_alone {
            repository.delete(BACKGROUND_CHECKPOINT).await?;
        }
        // A manifest can be damaged without a change of its size or time.
        repository.summaries.clear();

        // A full disk fails the merge, and only pruning can cure that.
        let merge = async {
            compaction::merge_all(&RunReader::new(repository, scratch_dir()?), lock, last).await
        };
        merge.await.unwrap_or_else(warn);

        let retention = Retention {
            keep_full: args.keep_full,
            keep_days: Some(args.keep_days),
            other_clusters: false,
            thinning: Some(Thinning { keep_hours: args.keep_hours, is_alone }),
        };
        retention.plan(repository, wall_time()).await?.delete(repository, wall_time()).await
    }
}

/// Returns the result of a job that has succeeded, and reports one that has failed.
fn finished<T: Send + 'static>(jobs: &mut Jobs<T>) -> Option<T> {
    jobs.next().now_or_never()?.map_err(warn).ok()?
}

fn warn(failure: Failure) {
    note(format_args!("warning: {} ({}); the command goes on", failure.message(), failure.code()));
}

fn report(backup: &BackupSummary, out: &mut Output) -> Result<(), Failure> {
    if out.is_json() {
        return print(std::slice::from_ref(backup), out);
    }
    let counts = backup.counts();
    out.line(format_args!(
        "{} backup {} ended at {}: {}, {} deleted, {}",
        backup.kind(),
        backup.id,
        time_text(backup.ended_at),
        plural(counts.records, "record"),
        counts.deleted,
        HumanBytes(backup.stored_bytes)
    ))?;
    out.flush()
}

/// How long a backup waits for a node. With a backup each minute, every restart meets one, and
/// saving partitions whole would stop the minutes for far longer. Guess: the time of a reboot.
const RESTART_WITHIN: Duration = Duration::from_secs(10 * 60);
/// The command needs another token, which only a new process reads.
const FATAL_CODES: [&str; 2] = ["unauthenticated", "forbidden"];
