//! `shoal restore`: writes the records of a backup into empty keyspaces or, with `--in-place` or
//! `--as-new`, over existing data.
//!
//! Shape: all files are checked first, and the data that will be replaced is saved (`way_back`).
//! Then the merged records are imported, and the progress is stored beside the sessions until the
//! restore is complete. A restore in place first removes the keys that the backup does not have.
//! Invariants: without one of these options, only a keyspace that is empty, or that holds an
//! interrupted restore of the same backup, is written to; `ttl` is set last, because it would
//! otherwise apply to values that have none.

mod newer_keys;
mod placement;
mod way_back;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde_json::json;
use shoal_client::{Client, Keyspace, KeyspaceChange, KeyspaceInfo, Scan};
use shoal_protocol::address::{COLLECTION_BYTES_MAX, KeyspaceName, decode_part, encode_part};
use shoal_protocol::client::BulkAction;
use shoal_protocol::policy::ACCESS_KEYSPACE;

use self::newer_keys::{NewerKeys, RemovedKeys};
use self::way_back::WayBack;
use super::chain::{Chain, Collections, KeyspaceContent, Selection};
use super::hold::Hold;
use super::manifest::BackupId;
use super::merge::MergedRecords;
use super::repository::Repository;
use super::{
    BackupChoice, check_nothing_left_out, hint_at_intact, indexes, policy, quotas, scratch_dir,
    time_text,
};
use crate::bulk::durable::{lock_directory, remove_progress, write_durably};
use crate::bulk::import::{BATCH_BYTES, Batches, ImportOptions, Importer, LineBatch, LineCounts};
use crate::bulk::jobs;
use crate::cluster::keyspace::name;
use crate::connection::Connect;
use crate::connection::session_file::state_dir;
use crate::terminal::failure::{BACKUP, CONFIG, Failure, IMPORT, INCOMPLETE, NOT_EMPTY};
use crate::terminal::output::{Output, confirms, note, plural, plural_as};
use crate::terminal::progress;

/// Take a cluster, a keyspace or a collection back to a backup.
///
/// Without --in-place or --as-new, the keyspaces must not exist yet or be empty. With them, the
/// command first adds a backup of the present data to the repository, or waits for the next one of
/// `shoal backup run`, and prints how to go back to it.
///
/// The cluster can have any number of nodes. A keyspace that the restore creates itself is filled
/// several times as fast as an existing one. To continue an interrupted restore, run the same
/// command again. Start clients only after it has ended, because they would miss the keys that are
/// still to come.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("moment").args(["backup", "at"]))]
#[command(group = clap::ArgGroup::new("overwriting").args(["in_place", "as_new"]))]
pub(crate) struct Args {
    #[command(flatten)]
    choice: BackupChoice,
    /// Restore only this keyspace; can be given several times.
    #[arg(long = "keyspace", value_name = "NAME", value_parser = name)]
    keyspaces: Vec<KeyspaceName>,
    /// Restore only this collection of the chosen keyspace, such as `orders`.
    #[arg(long, value_name = "NAME", value_parser = collection_name)]
    collection: Option<Bytes>,
    /// Include the collections below that one, such as site:1:ada for site:1.
    #[arg(long, requires = "collection")]
    below: bool,
    /// Make the existing data equal to the backup: also remove the keys, fields and set elements
    /// that were added since. Needs --at or --backup, and leaves `access` alone unless --keyspace
    /// names it. Try --dry-run first.
    #[arg(long, requires = "moment", conflicts_with_all = ["into", "as_new"])]
    in_place: bool,
    /// Restore the chosen keyspace under this name.
    #[arg(long, value_name = "KEYSPACE", value_parser = name)]
    into: Option<KeyspaceName>,
    /// Write into a keyspace that is in use. For keys of the backup, values are replaced and
    /// counters are set to the saved number; newer set elements and map fields stay, as do all
    /// other keys. Try --dry-run first.
    #[arg(long, requires = "into")]
    as_new: bool,
    /// Replace the present data without saving it first. Writes that no backup has are lost.
    #[arg(long, requires = "overwriting")]
    without_backup: bool,
    /// Restore values without their expiry, also those that have expired since the backup. In a
    /// keyspace with --ttl-max they begin a new life instead.
    #[arg(long)]
    without_expiry: bool,
    /// Threads that write records, each with 4 MiB of them in flight [default: the CPUs, from
    /// 4 to 32].
    #[arg(long, value_name = "COUNT", default_value_t = jobs::default_count(), hide_default_value = true, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// Check everything and print what would be done, without writing.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before a restore in place from the backup of another cluster, although that
    /// cluster's repository cannot save the present data.
    #[arg(long, short, requires = "in_place")]
    yes: bool,
}

/// The state of the keyspace to restore into.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TargetState {
    Missing,
    Empty,
    /// It contains an interrupted restore of the same backup.
    Begun,
    /// It contains data of clients, and an option allows writing over it.
    InUse,
}

/// A saved keyspace and the keyspace to write it into.
struct RestoreTarget<'a> {
    saved: &'a KeyspaceContent,
    into: &'a KeyspaceName,
    state: TargetState,
}

/// What a restore has done to one target.
#[derive(Clone, Copy)]
struct RestoredCounts<'a> {
    counts: &'a LineCounts,
    /// The keys that were removed, because the backup lacks them.
    removed_count: u64,
}

/// What a dry run has found for one target.
#[derive(Default)]
struct PlannedChanges {
    records: usize,
    /// The records that differ from the current data, if the restore would write over it.
    differing: Option<u64>,
    /// The keys that a restore in place would remove.
    newer: Option<u64>,
}

/// A running restore.
struct Restore<'a> {
    args: &'a Args,
    connect: &'a Connect,
    client: Client,
    repository: Repository,
    id: BackupId,
    chain: Chain,
    /// Directory with the progress of the restore.
    progress_dir: PathBuf,
}

pub(crate) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let repository = args.choice.location.open().await?;
    let client = connect.open().await?;
    let id = args.choose(connect, &client, &repository).await?;
    let progress_dir = args.progress_dir(connect, &id)?;

    // A restore that continues takes over the hold of the interrupted one.
    let name = args.progress_name(connect, &id)?;
    let hold =
        if args.dry_run { None } else { Some(Hold::take(&repository, &name[..HOLD_DIGITS]).await) };
    if hold.as_ref().is_some_and(|hold| !hold.is_effective()) {
        note(format_args!(
            "note: cannot write to {repository}, so its pruning does not wait for this restore"
        ));
    }

    let restore = async {
        let chain = args.read_chain(&repository, &id).await?;
        let progress_dir = progress_dir.clone();
        Restore { args: &args, connect, client, repository, id, chain, progress_dir }.run(out).await
    };
    let result = restore.await;
    if let Some(hold) = hold.filter(|_| !progress_dir.exists()) {
        hold.release().await;
    }
    result
}

fn collection_name(text: &str) -> Result<Bytes, String> {
    let name = decode_part(text);
    if (1..=COLLECTION_BYTES_MAX).contains(&name.len()) {
        Ok(name.into())
    } else {
        Err(format!("a name has 1 to {COLLECTION_BYTES_MAX} bytes"))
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
        if let Some(at) = self.choice.at {
            let now = client.ask_time().await?;
            if at > now {
                let now = time_text(now.0);
                return Err(Failure::usage(format!("--at is in the future; it is now {now}")));
            }
        }
        if self.choice.backup.is_some() {
            return self.choice.choose(repository).await;
        }

        let ids = repository.ids().await?;
        let keyspaces = client.list_keyspaces().await?;
        for id in ids.iter().rev() {
            let progress_dir = self.progress_dir(connect, id)?;
            if way_back::has_begun(&progress_dir)
                || keyspaces.iter().any(|info| progress_dir.join(info.id.to_string()).exists())
            {
                return Ok(id.clone());
            }
        }

        // A command that is run twice must not bring back what it has replaced the first time.
        if self.as_new && self.choice.at.is_none() {
            for id in ids.into_iter().rev() {
                if !repository.manifest(&id).await.map_err(hint_at_intact)?.precedes_restore {
                    return Ok(id);
                }
            }
        }
        self.choice.choose(repository).await
    }

    /// Finds the data to restore.
    async fn read_chain(&self, repository: &Repository, id: &BackupId) -> Result<Chain, Failure> {
        let collections = self.collections();
        let selection = Selection { keyspaces: &self.keyspaces, collections: collections.as_ref() };
        let mut chain = Chain::read(repository, id, selection).await.map_err(hint_at_intact)?;

        // Like the policy, the groups say who may read. Undoing a mistake must not widen that.
        if self.in_place && self.keyspaces.is_empty() {
            chain.keyspaces.retain(|saved| saved.name.as_str() != ACCESS_KEYSPACE);
            if chain.keyspaces.is_empty() {
                return Err(Failure::usage(format!("backup {id} has nothing to restore in place"))
                    .hint("`access` is restored only with `--keyspace access`"));
            }
        }
        Ok(chain)
    }

    fn collections(&self) -> Option<Collections> {
        self.collection.clone().map(|root| Collections { root, below: self.below })
    }

    fn progress_dir(&self, connect: &Connect, id: &BackupId) -> Result<PathBuf, Failure> {
        let name = self.progress_name(connect, id)?;
        Ok(std::path::absolute(state_dir()?)?.join("restores").join(name))
    }

    /// Returns a name for the progress, which depends on the cluster, the backup and the options.
    fn progress_name(&self, connect: &Connect, id: &BackupId) -> Result<String, Failure> {
        let Self { choice, collection, in_place, into, as_new, without_expiry, .. } = self;
        let names: BTreeSet<&KeyspaceName> = self.keyspaces.iter().collect();
        let mut hash = blake3::Hasher::new();
        hash.update(format!("{} {id} {BATCH_BYTES} {:?}", connect.url()?.ca, choice.at).as_bytes());
        hash.update(format!("{names:?} {collection:?} {into:?}").as_bytes());
        hash.update(format!("{in_place} {as_new} {without_expiry}").as_bytes());
        if self.below {
            hash.update(b" below");
        }
        Ok(hash.finalize().to_hex().chars().take(NAME_DIGITS).collect())
    }
}

impl Restore<'_> {
    async fn run(&self, out: &mut Output) -> Result<(), Failure> {
        let Self { args, chain, id, .. } = self;
        if args.into.is_some() && chain.keyspaces.len() != 1 {
            return Err(Failure::usage(
                "--into needs exactly one keyspace; choose it with --keyspace",
            ));
        }
        note(format_args!("using backup {id}, which ended at {}", time_text(chain.ended_at.0)));

        // Check all files and all target keyspaces before anything is written.
        chain.verify(&self.repository).await.map_err(hint_at_intact)?;
        let mut targets = Vec::new();
        for saved in &chain.keyspaces {
            let into = args.into.as_ref().unwrap_or(&saved.name);
            targets.push(RestoreTarget {
                saved,
                into,
                state: self.check_target(saved, into).await?,
            });
        }
        for target in &targets {
            self.check_collection(target).await?;
        }
        self.warn(&targets).await?;
        if args.dry_run {
            let mut changes = Vec::new();
            for target in &targets {
                changes.push(self.count(target).await?);
            }
            return print(&targets, &changes, out)
                .and_then(|()| check_nothing_left_out(&chain.left_out()));
        }

        let is_other_cluster_accepted = self.confirm_other_cluster(&targets).await?;
        let way_back = WayBack::new(self, &targets).prepare(is_other_cluster_accepted).await?;

        let mut all = LineCounts::default();
        for target in &targets {
            let (counts, removed) = self.restore(target).await?;
            let restored = RestoredCounts { counts: &counts, removed_count: removed.count };
            self.report(target, restored, way_back.as_ref(), out)?;
            all = all.and(counts);
            all.lines += removed.failed_count;
            all.failed += removed.failed_count;
        }
        policy::note_difference(chain.policy.as_deref(), &self.client).await;

        // The progress is deleted only at the end: until then the same command needs it to
        // recognise its own writes. An empty backup has none.
        if self.progress_dir.exists() {
            remove_progress(&self.progress_dir)?;
        }

        let LineCounts { lines, failed, .. } = all;
        let is_whole = check_nothing_left_out(&chain.left_out());
        if failed == 0 {
            is_whole
        } else {
            Err(Failure::new(
                IMPORT,
                format!("{failed} of {} could not be restored", plural(lines, "record")),
            ))
        }
    }

    /// Fails if the chosen collection gives the restore nothing to do. Its name is then probably
    /// wrong, or the backup is from after the mistake.
    async fn check_collection(&self, target: &RestoreTarget<'_>) -> Result<(), Failure> {
        let RestoreTarget { saved, into, state } = *target;
        if saved.collections.is_none() {
            return Ok(());
        }
        // A restore that continues has passed this check, and may have removed all keys since.
        if state == TargetState::Begun {
            return Ok(());
        }

        let scratch = tempfile::tempdir_in(scratch_dir()?)?;
        let mut records =
            MergedRecords::start(&self.repository, saved, scratch.path().to_owned()).await?;
        while let Some(batch) = records.next().await? {
            if !batch.is_empty() {
                return Ok(());
            }
        }

        // A restore in place also removes a collection that is newer than the backup.
        if self.args.in_place && state != TargetState::Missing {
            let keyspace = self.client.keyspace(into.as_str()).await?;
            if scan_of(&keyspace, saved)?.limit(1).count().await?.rows > 0 {
                return Ok(());
            }
        }
        let failure = format!("backup {} has no key in {}", self.id, scope_of(saved, &saved.name));
        Err(Failure::new(BACKUP, failure)
            .hint("check the name of the collection, or choose an earlier backup with --at"))
    }

    /// Asks before the backup of one cluster replaces the data of another. With the repository of a
    /// test cluster and the URL of production, nearly all keys would be removed. Returns whether
    /// the operator has agreed to that.
    async fn confirm_other_cluster(&self, targets: &[RestoreTarget<'_>]) -> Result<bool, Failure> {
        if !self.args.in_place
            || !targets.iter().any(|target| self.replaces(target))
            || self.client.status().await?.cluster.to_string() == self.chain.cluster
        {
            return Ok(false);
        }
        let question = "The backup is of another cluster, whose repository cannot save the data of this one. Replace that data?";
        if self.args.yes || confirms(question)? {
            return Ok(true);
        }
        Err(Failure::usage("the backup is of another cluster; nothing was changed")
            .hint("--yes replaces the data of this cluster with it, for good"))
    }

    /// Tells the operator what the restore can break, and what it does not undo.
    async fn warn(&self, targets: &[RestoreTarget<'_>]) -> Result<(), Failure> {
        let gap_s =
            self.args.choice.at.map_or(0, |at| at.0.saturating_sub(self.chain.ended_at.0) / 1_000);
        if gap_s > USUAL_GAP_S_MAX {
            note(format_args!(
                "warning: the backup ended {} before --at, and lacks the writes of that time",
                progress::span(gap_s)
            ));
        }

        let is_consistent =
            |target: &RestoreTarget<'_>| target.saved.settings.spec.kind.has_versions();
        if self.chain.omits_consistent_data && targets.iter().any(is_consistent) {
            note(
                "warning: restoring a part of the consistent data can split transactions and repeat sequence numbers",
            );
        }
        for target in targets {
            let into = target.into;
            if into.as_str() == ACCESS_KEYSPACE {
                note(
                    "warning: restoring `access` returns all groups to the time of the backup: removed members return, \
                     as do deleted profiles, and used invitations work again; keep users away until you have repeated the later changes",
                );
            }
            if is_consistent(target) {
                note(format_args!(
                    "note: the backup has no locks, and its sequences repeat the numbers that were taken since; \
                     stop earlier holders and advance the sequences before clients use {into}"
                ));
            }
        }

        if self.args.in_place && self.args.keyspaces.is_empty() {
            for KeyspaceInfo { name, .. } in self.client.list_keyspaces().await? {
                if name.as_str() == ACCESS_KEYSPACE {
                    note("note: `access` stays as it is, unless --keyspace names it");
                } else if targets.iter().all(|target| *target.into != name) {
                    note(format_args!("note: `{name}` is not in the backup, and stays as it is"));
                }
            }
        }
        Ok(())
    }

    fn report(
        &self,
        target: &RestoreTarget<'_>,
        RestoredCounts { counts, removed_count }: RestoredCounts<'_>,
        way_back: Option<&BackupId>,
        out: &mut Output,
    ) -> Result<(), Failure> {
        let RestoreTarget { saved, into, .. } = target;
        let LineCounts { lines, imported, skipped, expired, failed, .. } = *counts;
        // The runs of a collection also have the records of others.
        let superseded = saved.collections.is_none().then(|| saved.records.saturating_sub(lines));
        if out.is_json() {
            return out.document(&json!({
                "backup": self.id,
                "way_back": way_back,
                "keyspace": saved.name,
                "into": into,
                "records": imported,
                "unchanged": skipped,
                "removed": removed_count,
                "superseded": superseded,
                "expired": expired,
                "failed": failed,
            }));
        }

        let records = plural(imported, "record");
        let source = scope_of(saved, &saved.name);
        if self.args.in_place {
            let removed = plural(removed_count, "newer key");
            let unchanged = plural_as(skipped, "record was", "records were");
            note(format_args!(
                "restored {records} of {source} and removed {removed}; {unchanged} unchanged"
            ));
        } else {
            note(format_args!("restored {records} of {source} into {into}"));
        }
        if let Some(count @ 1..) = superseded {
            let records = plural(count, "superseded record");
            note(format_args!(
                "note: left out {records}; the backup also has a later state of each such key"
            ));
        }
        counts.note_left_out();
        Ok(())
    }

    /// Returns whether the restore writes over the data of clients. In place, it does so unless it
    /// has had to create the keyspace.
    fn overwrites(&self, into: &KeyspaceName) -> bool {
        self.args.as_new || (self.args.in_place && !self.creation_marker(into).exists())
    }

    /// Returns whether a target exists, and the restore writes over its data.
    fn replaces(&self, target: &RestoreTarget<'_>) -> bool {
        target.state != TargetState::Missing && self.overwrites(target.into)
    }

    fn creation_marker(&self, into: &KeyspaceName) -> PathBuf {
        self.progress_dir.join(format!("created.{into}"))
    }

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

        // An earlier run was about to create the keyspace. If that has keys, it is not its own.
        let marker = self.creation_marker(into);
        if marker.exists() {
            let keyspace = self.client.keyspace(into.as_str()).await?;
            if keyspace.scan().limit(1).count().await?.rows > 0 {
                std::fs::remove_file(&marker).map_err(|error| Failure::file(&marker, &error))?;
            }
        }

        if self.overwrites(into) {
            if info.spec.ttl_s().is_some() && info.spec.ttl_max_s().is_none() {
                let failure = format!(
                    "`{into}` has a default ttl, so restored values without an expiry would get one"
                );
                let hint = format!(
                    "`shoal keyspace set {into} --ttl none` removes it; set it again after the restore"
                );
                return Err(Failure::new(CONFIG, failure).hint(hint));
            }
            let wanted = saved.settings.spec;
            let is_same_kind = info.spec.kind.has_versions() == wanted.kind.has_versions()
                && info.spec.conflict() == wanted.conflict();
            if self.args.in_place && !is_same_kind {
                let failure =
                    format!("`{into}` now has another kind or conflict mode than in the backup");
                return Err(
                    Failure::new(CONFIG, failure).hint("restore it under another name with --into")
                );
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
        let elsewhere = "`--keyspace NAME --into OTHER` restores it under another name; `--into NAME --as-new` writes over the existing data, and `--in-place` also removes newer keys";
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
        target: &RestoreTarget<'_>,
    ) -> Result<(LineCounts, RemovedKeys), Failure> {
        let RestoreTarget { saved, into, state } = *target;
        let settings = saved.settings.spec;
        let began_at = self.client.time();
        match state {
            TargetState::Missing => {
                if self.args.in_place {
                    let marker = self.creation_marker(into);
                    write_durably(&marker, &[]).map_err(|error| Failure::file(&marker, &error))?;
                }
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
        let action = BulkAction::Restore(self.id.to_string());
        self.client.announce(into.clone(), self.args.collection.clone(), action).await?;

        let progress_dir = self.progress_dir_of(saved, keyspace.info());
        let importer = self.importer(saved, keyspace.clone());
        let mut batches = Batches::open(importer, progress_dir.clone(), self.args.jobs)?;
        if state == TargetState::Missing {
            batches.note_created(began_at)?;
        }
        // Indexes come first, so that they are ready when the last record is written.
        let overwrites = self.overwrites(into);
        if !overwrites {
            indexes::restore(&saved.indexes, &keyspace).await?;
        }
        // Removals come first, because they make room under a quota.
        let mut removed = RemovedKeys::default();
        if overwrites && self.args.in_place {
            self.forget_other_restores(keyspace.info())?;
            removed = self.remove_newer_keys(saved, &keyspace, progress_dir.clone()).await?;
        }

        batches.bar = progress::bytes(Some(saved.bytes)).with_message(into.to_string());
        let mut records = MergedRecords::start(&self.repository, saved, progress_dir).await?;
        let mut lines_count = 0;
        while let Some(text) = records.next().await? {
            let first = lines_count + 1;
            lines_count += count_lines(&text) as u64;
            batches.add(LineBatch { text, numbers: (first..=lines_count).collect() }).await?;
        }
        let counts = batches.finish().await?;

        if !overwrites {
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
        Ok((counts, removed))
    }

    /// Removes the progress of other interrupted restores into a keyspace. If one of them continued
    /// after this one, it would take the counters that it has set for unchanged.
    fn forget_other_restores(&self, into: &KeyspaceInfo) -> Result<(), Failure> {
        let Some(all) = self.progress_dir.parent() else { return Ok(()) };
        let children = |directory: &Path| {
            let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
            entries.map(|entry| entry.path())
        };
        for other in children(all).filter(|other| *other != self.progress_dir) {
            for batches in children(&other.join(into.id.to_string())) {
                // A restore that is running, as for another collection, has the lock.
                if let Some(_lock) = lock_directory(&batches)? {
                    remove_progress(&batches)?;
                }
            }
        }
        Ok(())
    }

    async fn remove_newer_keys(
        &self,
        saved: &KeyspaceContent,
        keyspace: &Keyspace,
        scratch: PathBuf,
    ) -> Result<RemovedKeys, Failure> {
        let records = MergedRecords::start(&self.repository, saved, scratch).await?;
        let is_dry_run = self.args.dry_run;
        NewerKeys { client: &self.client, keyspace, saved, is_dry_run }.remove(records).await
    }

    /// Counts the records, and what they would change in a keyspace that is in use.
    async fn count(&self, target: &RestoreTarget<'_>) -> Result<PlannedChanges, Failure> {
        let RestoreTarget { saved, into, .. } = *target;
        let scratch = tempfile::tempdir_in(scratch_dir()?)?;
        let mut changes = PlannedChanges::default();
        let mut importer = None;
        if self.replaces(target) {
            let keyspace = self.client.keyspace(into.as_str()).await?;
            if self.args.in_place {
                let newer = self.remove_newer_keys(saved, &keyspace, scratch.path().to_owned());
                changes.newer = Some(newer.await?.count);
            }
            importer = Some(self.importer(saved, keyspace));
        }
        let ledger = scratch.path().join("ledger");
        let import = importer.as_ref().map(|importer| importer.open(&ledger)).transpose()?;

        let mut records =
            MergedRecords::start(&self.repository, saved, scratch.path().to_owned()).await?;
        while let Some(batch) = records.next().await? {
            changes.records += count_lines(&batch);
            if let Some(import) = &import {
                *changes.differing.get_or_insert(0) += import.differing(&batch[..]).await?;
            }
        }
        Ok(changes)
    }

    fn importer(&self, saved: &KeyspaceContent, keyspace: Keyspace) -> Importer {
        let saved_at = self.chain.began_at;
        let mut options =
            ImportOptions::of_restore(saved.name.as_str(), saved_at, self.args.without_expiry);
        if self.overwrites(&keyspace.info().name) {
            options = if self.args.in_place { options.exact() } else { options.replacing_types() };
        }
        Importer { connect: self.connect.clone(), client: self.client.clone(), keyspace, options }
    }

    /// Returns the directory with the progress for one keyspace. Another repository can have a
    /// backup with the same id, but not with the same times. Its files would not identify it,
    /// because a merge changes them.
    fn progress_dir_of(&self, saved: &KeyspaceContent, into: &KeyspaceInfo) -> PathBuf {
        let Chain { began_at, ended_at, .. } = &self.chain;
        let source = format!("{}-{}-{}", saved.id, began_at.0, ended_at.0);
        self.progress_dir
            .join(into.id.to_string())
            .join(blake3::hash(source.as_bytes()).to_string())
    }
}

/// Returns the address of what is restored: a keyspace, or some collections of it.
fn scope_of(saved: &KeyspaceContent, keyspace: &KeyspaceName) -> String {
    let Some(Collections { root, below }) = &saved.collections else { return keyspace.to_string() };
    format!("{keyspace}/{}{}", encode_part(root), if *below { " and below" } else { "" })
}

/// Returns the scan of the live keys that correspond to the chosen ones of a backup.
fn scan_of(keyspace: &Keyspace, saved: &KeyspaceContent) -> Result<Scan, Failure> {
    let Some(Collections { root, below }) = &saved.collections else { return Ok(keyspace.scan()) };
    let root = keyspace.collection(root.clone())?;
    Ok(if *below { root.below().scan() } else { root.scan() })
}

fn count_lines(batch: &[u8]) -> usize {
    batch.split_inclusive(|byte| *byte == b'\n').count()
}

fn print(
    targets: &[RestoreTarget<'_>],
    changes: &[PlannedChanges],
    out: &mut Output,
) -> Result<(), Failure> {
    let word = |state| match state {
        TargetState::Missing => "new",
        TargetState::Empty => "empty",
        TargetState::Begun => "begun",
        TargetState::InUse => "in use",
    };

    if out.is_json() {
        for (RestoreTarget { saved, into, state }, changes) in targets.iter().zip(changes) {
            out.document(&json!({
                "keyspace": saved.name,
                "into": into,
                "records": changes.records,
                "state": word(*state),
                "differing": changes.differing,
                "removed": changes.newer,
            }))?;
        }
        return Ok(());
    }

    let mut rows = vec![["KEYSPACE", "RECORDS", "INTO", "STATE"].map(str::to_owned).to_vec()];
    for (RestoreTarget { saved, into, state }, changes) in targets.iter().zip(changes) {
        let mut state = vec![word(*state).to_owned()];
        state.extend(
            changes.differing.map(|count| plural_as(count, "record differs", "records differ")),
        );
        state.extend(
            changes.newer.map(|count| format!("{} would be removed", plural(count, "newer key"))),
        );
        let records = changes.records.to_string();
        rows.push(vec![scope_of(saved, &saved.name), records, into.to_string(), state.join(", ")]);
    }
    out.table(&rows)?;
    note("dry run: nothing was written");
    Ok(())
}

/// A longer time from the chosen backup to `--at` means that `backup run` was not at work.
const USUAL_GAP_S_MAX: u64 = 5 * 60;
const NAME_DIGITS: usize = 32;
const HOLD_DIGITS: usize = 16;
