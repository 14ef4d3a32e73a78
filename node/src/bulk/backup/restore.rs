//! `shoal restore`: writes the records of a backup into empty keyspaces or, with `--as-new`, over
//! existing data.
//!
//! Shape: all files are checked first. Then the merged records are imported, and the progress is
//! stored beside the sessions until the restore is complete. Invariants: without `--as-new`, only a
//! keyspace that is empty, or that holds an interrupted restore of the same backup, is written to;
//! `ttl` is set last, because it would otherwise apply to values that have none.

mod placement;

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde_json::json;
use shoal_client::{Client, Keyspace, KeyspaceChange, KeyspaceInfo};
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::policy::ACCESS_KEYSPACE;
use shoal_protocol::time::WallTime;

use super::chain::{Chain, KeyspaceContent};

use super::manifest::BackupId;
use super::merge::MergedRecords;
use super::repository::Repository;
use super::{
    BackupChoice, check_nothing_left_out, hint_at_intact, indexes, policy, quotas, scratch_dir,
};
use crate::bulk::durable::remove_progress;
use crate::bulk::import::{BATCH_BYTES, Batches, ImportOptions, Importer, LineBatch, LineCounts};
use crate::bulk::jobs;
use crate::cluster::keyspace::name;
use crate::connection::Connect;
use crate::connection::session_file::state_dir;
use crate::terminal::failure::{CONFIG, Failure, IMPORT, INCOMPLETE, NOT_EMPTY};
use crate::terminal::output::{Output, note, plural, plural_as};
use crate::terminal::progress;

/// Write a backup into keyspaces that do not exist yet or are empty.
///
/// The cluster can have any number of nodes. A keyspace that the restore creates itself is filled
/// several times as fast as an existing one. To continue an interrupted restore, run the same
/// command again. Let clients write only after it has ended.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    choice: BackupChoice,
    /// Restore only this keyspace; can be given several times.
    #[arg(long = "keyspace", value_name = "NAME", value_parser = name)]
    keyspaces: Vec<KeyspaceName>,
    /// Restore the chosen keyspace under this name.
    #[arg(long, value_name = "KEYSPACE", value_parser = name)]
    into: Option<KeyspaceName>,
    /// Write into a keyspace that is in use. For keys of the backup, values are replaced and
    /// counters are set to the saved number; newer set elements and map fields stay, as do all
    /// other keys. Try --dry-run first.
    #[arg(long, requires = "into")]
    as_new: bool,
    /// Restore values without their expiry, also those that have expired since the backup. In a
    /// keyspace with --ttl-max they begin a new life instead.
    #[arg(long)]
    without_expiry: bool,
    /// Threads that write records, each with 4 MiB of them in flight [default: the processors, from
    /// 4 to 32].
    #[arg(long, value_name = "COUNT", default_value_t = jobs::default_count(), hide_default_value = true, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// Check everything and print what would be done, without writing.
    #[arg(long)]
    dry_run: bool,
}

/// The state of the keyspace to restore into.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TargetState {
    Missing,
    Empty,
    /// It contains an interrupted restore of the same backup.
    Begun,
    /// It contains data of clients, and `--as-new` allows writing over it.
    InUse,
}

/// A saved keyspace and the keyspace to write it into.
struct RestoreTarget<'a> {
    saved: &'a KeyspaceContent,
    into: &'a KeyspaceName,
    state: TargetState,
    /// Number of records, and of those that differ from the current data; counted only in a dry
    /// run.
    records: usize,
    differing: Option<u64>,
}

/// A running restore.
struct Restore<'a> {
    args: &'a Args,
    connect: &'a Connect,
    client: Client,
    repository: Repository,
    /// When the backup began.
    saved_at: WallTime,
    /// Directory with the progress of the restore.
    progress_dir: PathBuf,
}

pub(crate) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let repository = args.choice.location.open().await?;
    let client = connect.open().await?;
    let id = args.choose(connect, &client, &repository).await?;
    let chain = Chain::read(&repository, &id, &args.keyspaces).await.map_err(hint_at_intact)?;
    if args.into.is_some() && chain.keyspaces.len() != 1 {
        return Err(Failure::usage("--into needs exactly one keyspace; choose it with --keyspace"));
    }
    note(format_args!("using backup {id}"));

    // Check all files and all target keyspaces before anything is written.
    chain.verify(&repository).await.map_err(hint_at_intact)?;
    let progress_dir = args.progress_dir(connect, &id)?;
    let restore = Restore {
        args: &args,
        connect,
        client,
        repository,
        saved_at: chain.began_at,
        progress_dir,
    };
    let mut targets = Vec::new();
    for saved in &chain.keyspaces {
        let into = args.into.as_ref().unwrap_or(&saved.name);
        let state = restore.check_target(saved, into).await?;
        if into.as_str() == ACCESS_KEYSPACE {
            note(
                "warning: restoring `access` returns all groups to the time of the backup: removed members return, \
                 as do deleted profiles, and used invitations work again; keep users away until you have repeated the later changes",
            );
        }
        let (records, differing) =
            if args.dry_run { restore.count(saved, into).await? } else { (0, None) };
        targets.push(RestoreTarget { saved, into, state, records, differing });
    }
    if args.dry_run {
        return print(&targets, out).and_then(|()| check_nothing_left_out(&chain.left_out));
    }

    let mut all = LineCounts::default();
    for RestoreTarget { saved, into, state, .. } in targets {
        let counts = restore.restore(saved, into, state).await?;
        let LineCounts { lines, imported, expired, failed, .. } = counts;
        let superseded = saved.records.saturating_sub(lines);
        if out.is_json() {
            out.document(&json!({
                "backup": id,
                "keyspace": saved.name,
                "into": into,
                "records": imported,
                "superseded": superseded,
                "expired": expired,
                "failed": failed,
            }))?;
        } else {
            note(format_args!(
                "restored {} of {} into {into}",
                plural(imported, "record"),
                saved.name
            ));
            if superseded > 0 {
                let records = plural(superseded, "superseded record");
                note(format_args!(
                    "note: left out {records}; the backup also has a later state of each such key"
                ));
            }
            counts.note_left_out();
        }
        if saved.settings.spec.kind.has_versions() {
            note(format_args!(
                "note: the backup has no locks, and its sequences repeat the numbers that were taken since; \
                 stop earlier holders and advance the sequences before clients use {into}"
            ));
        }
        all = all.and(counts);
    }
    policy::note_difference(chain.policy.as_deref(), &restore.client).await;

    // The progress is deleted only at the end: until then the same command needs it to recognise
    // its own writes. An empty backup has none.
    if restore.progress_dir.exists() {
        remove_progress(&restore.progress_dir)?;
    }

    let LineCounts { lines, failed, .. } = all;
    let is_whole = check_nothing_left_out(&chain.left_out);
    if failed == 0 {
        is_whole
    } else {
        Err(Failure::new(
            IMPORT,
            format!("{failed} of {} could not be restored", plural(lines, "record")),
        ))
    }
}

impl Args {
    /// Returns the backup to restore. An interrupted restore keeps its backup, even if the
    /// repository has a later one now.
    async fn choose(
        &self,
        connect: &Connect,
        client: &Client,
        repository: &Repository,
    ) -> Result<BackupId, Failure> {
        if self.choice.backup.is_none() {
            let keyspaces = client.list_keyspaces().await?;
            for (age, id) in repository.ids().await?.into_iter().rev().enumerate() {
                let progress_dir = self.progress_dir(connect, &id)?;
                if keyspaces.iter().any(|info| progress_dir.join(info.id.to_string()).exists()) {
                    // That restore may have been given up long ago, and the latest backup may have
                    // what it was to undo.
                    if self.as_new && age > 0 {
                        return Err(Failure::usage(format!(
                            "a restore of backup {id} was interrupted"
                        ))
                        .hint("choose a backup with --backup"));
                    }
                    return Ok(id);
                }
            }
        }
        repository.choose(self.choice.backup.as_deref()).await
    }

    /// Returns the directory for the progress, whose name depends on the cluster, the backup and
    /// the options.
    fn progress_dir(&self, connect: &Connect, id: &BackupId) -> Result<PathBuf, Failure> {
        let mut hash = blake3::Hasher::new();
        hash.update(format!("{} {id} {BATCH_BYTES}", connect.url()?.ca).as_bytes());
        let names: BTreeSet<&KeyspaceName> = self.keyspaces.iter().collect();
        hash.update(
            format!("{names:?} {:?} {} {}", self.into, self.as_new, self.without_expiry).as_bytes(),
        );
        let name: String = hash.finalize().to_hex().chars().take(NAME_DIGITS).collect();
        Ok(std::path::absolute(state_dir()?)?.join("restores").join(name))
    }
}

impl Restore<'_> {
    /// Determines the state of the keyspace to restore into, and fails if the restore must not
    /// write to it.
    async fn check_target(
        &self,
        saved: &KeyspaceContent,
        into: &KeyspaceName,
    ) -> Result<TargetState, Failure> {
        let info = match self.client.show_keyspace(into.as_str()).await {
            Err(error) if error.code() == "unknown_keyspace" && !self.args.as_new => {
                return placement::check_new(&self.client, saved, into)
                    .await
                    .map(|()| TargetState::Missing);
            }
            found => found?,
        };
        placement::check_existing(saved, &info)?;
        if self.progress_dir_of(saved, &info).exists() {
            return Ok(TargetState::Begun);
        }

        if self.args.as_new {
            if info.spec.ttl_s().is_some() && info.spec.ttl_max_s().is_none() {
                let failure = format!(
                    "`{into}` has a default ttl, so restored values without an expiry would get one"
                );
                let hint = format!(
                    "`shoal keyspace set {into} --ttl none` removes it; set it again after the restore"
                );
                return Err(Failure::new(CONFIG, failure).hint(hint));
            }
            let is_same = info.spec.layout == saved.settings.spec.layout;
            let failure = || {
                Failure::new(
                    CONFIG,
                    format!("`{into}` and the saved `{}` have different layouts", saved.name),
                )
            };
            return if is_same { Ok(TargetState::InUse) } else { Err(failure()) };
        }

        // An existing keyspace must be empty, and have matching settings.
        let elsewhere = "`--keyspace NAME --into OTHER` restores it under another name; `--as-new` writes over the existing data";
        let count = self.client.keyspace(into.as_str()).await?.scan().limit(1).count().await?;
        if count.rows > 0 {
            return Err(Failure::new(NOT_EMPTY, format!("`{into}` is not empty")).hint(elsewhere));
        }
        if !count.complete {
            return Err(Failure::new(
                INCOMPLETE,
                format!("`{into}` has an object that is too large to be read"),
            ));
        }

        let existing = info.spec;
        let wanted = saved.settings.spec;
        // A default ttl would shorten the life of values without an expiry. An expiring keyspace
        // has no such values.
        let is_ttl_right = existing.ttl_s().is_none() || existing.ttl_max_s().is_some();
        // The quorum and the ttl are set at the end of the restore, so they may differ now.
        let kind = existing.changed(wanted.quorum(), wanted.ttl_s()).map(|spec| spec.kind);
        let is_same_kind = existing.layout == wanted.layout && kind == Some(wanted.kind);
        let is_dictionary_right = existing.no_dictionary || !wanted.no_dictionary;
        if !(is_same_kind && is_ttl_right && is_dictionary_right) {
            let failure = format!(
                "`{into}` is empty, but its kind, layout, conflict mode, ttl or dictionary differs from the backup"
            );
            return Err(Failure::new(CONFIG, failure)
                .hint("drop it; the restore then creates it with the saved settings"));
        }
        Ok(TargetState::Empty)
    }

    /// Writes all records of a keyspace.
    async fn restore(
        &self,
        saved: &KeyspaceContent,
        into: &KeyspaceName,
        state: TargetState,
    ) -> Result<LineCounts, Failure> {
        let settings = saved.settings.spec;
        match state {
            TargetState::Missing => {
                // The default ttl is set at the end, except in an expiring keyspace, where every
                // value has an expiry anyway.
                let ttl_s = settings.ttl_max_s().and(settings.ttl_s());
                let area = placement::area(saved, into);
                self.client
                    .create_keyspace_in(into.as_str(), settings.with_ttl(ttl_s), area)
                    .await?;
            }
            TargetState::Empty | TargetState::InUse => {}
            TargetState::Begun => {
                note(format_args!("note: continuing the interrupted restore into {into}"))
            }
        }

        let keyspace = self.client.keyspace(into.as_str()).await?;
        let progress_dir = self.progress_dir_of(saved, keyspace.info());
        let importer = self.importer(saved, keyspace.clone());
        let mut batches = Batches::open(importer, progress_dir.clone(), self.args.jobs)?;
        if state == TargetState::Missing {
            batches.note_created()?;
        }
        // Indexes come first, so that they are ready when the last record is written.
        if !self.args.as_new {
            indexes::restore(&saved.indexes, &keyspace).await?;
        }

        batches.bar = progress::bytes(Some(saved.bytes)).with_message(into.to_string());
        let mut records = MergedRecords::start(&self.repository, saved, progress_dir);
        let mut lines_count = 0;
        while let Some(text) = records.next().await? {
            let first = lines_count + 1;
            lines_count += count_lines(&text) as u64;
            batches.add(LineBatch { text, numbers: (first..=lines_count).collect() }).await?;
        }
        let counts = batches.finish().await?;

        if !self.args.as_new {
            // Quotas come after the records, because the saved data can exceed them.
            quotas::restore(&saved.quotas, &self.client, into).await?;
            let level = Some(settings.level).filter(|level| !level.is_local());
            let change = KeyspaceChange {
                quorum: Some(settings.quorum()),
                ttl_s: Some(settings.ttl_s()),
                level,
            };
            self.client.set_keyspace(into.as_str(), change).await?;
        }
        Ok(counts)
    }

    /// Counts the records, and with `--as-new` those that differ from the current data.
    async fn count(
        &self,
        saved: &KeyspaceContent,
        into: &KeyspaceName,
    ) -> Result<(usize, Option<u64>), Failure> {
        let scratch = tempfile::tempdir_in(scratch_dir()?)?;
        let mut importer = None;
        if self.args.as_new {
            importer = Some(self.importer(saved, self.client.keyspace(into.as_str()).await?));
        }
        let ledger = scratch.path().join("ledger");
        let import = importer.as_ref().map(|importer| importer.open(&ledger)).transpose()?;

        let mut records = MergedRecords::start(&self.repository, saved, scratch.path().to_owned());
        let mut count = 0;
        let mut differing = 0;
        while let Some(batch) = records.next().await? {
            count += count_lines(&batch);
            if let Some(import) = &import {
                differing += import.differing(&batch[..]).await?;
            }
        }
        Ok((count, import.map(|_| differing)))
    }

    fn importer(&self, saved: &KeyspaceContent, keyspace: Keyspace) -> Importer {
        let mut options =
            ImportOptions::of_restore(saved.name.as_str(), self.saved_at, self.args.without_expiry);
        if self.args.as_new {
            options = options.setting_counters();
        }
        Importer { connect: self.connect.clone(), client: self.client.clone(), keyspace, options }
    }

    /// Returns the directory with the progress for one keyspace. Another repository can have a
    /// backup with the same id.
    fn progress_dir_of(&self, saved: &KeyspaceContent, into: &KeyspaceInfo) -> PathBuf {
        self.progress_dir.join(into.id.to_string()).join(saved.digest())
    }
}

fn count_lines(batch: &[u8]) -> usize {
    batch.split_inclusive(|byte| *byte == b'\n').count()
}

fn print(targets: &[RestoreTarget<'_>], out: &mut Output) -> Result<(), Failure> {
    let word = |state| match state {
        TargetState::Missing => "new",
        TargetState::Empty => "empty",
        TargetState::Begun => "begun",
        TargetState::InUse => "in use",
    };

    if out.is_json() {
        for RestoreTarget { saved, into, state, records, differing } in targets {
            out.document(&json!({
                "keyspace": saved.name,
                "into": into,
                "records": records,
                "state": word(*state),
                "differing": differing,
            }))?;
        }
        return Ok(());
    }

    let head = ["KEYSPACE", "RECORDS", "INTO", "STATE"].map(str::to_owned).to_vec();
    let rows = targets.iter().map(|RestoreTarget { saved, into, state, records, differing }| {
        let differing = differing.map_or_else(String::new, |count| {
            format!(", {}", plural_as(count, "record differs", "records differ"))
        });
        let state = format!("{}{differing}", word(*state));
        vec![saved.name.to_string(), records.to_string(), into.to_string(), state]
    });
    out.table(&std::iter::once(head).chain(rows).collect::<Vec<_>>())?;
    note("dry run: nothing was written");
    Ok(())
}

const NAME_DIGITS: usize = 32;
