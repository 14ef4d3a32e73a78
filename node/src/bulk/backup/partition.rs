//! Saves one partition of a keyspace: its changes since the last position, or else all of it.
//!
//! Each replica has a *change feed*, which lists the keys that it has changed lately. A *position*
//! says how far the backup has followed the feed of each replica. A *pinned* read includes every
//! replica of the position, so it sees all writes that their feeds have listed.
//!
//! Source: docs/design/backups.md. Bound: memory holds two frames for each job, and
//! `KEYS_BYTES_MAX` of changed keys.
//! Invariant: each replica in a stored position took part in all reads before it. A replica that
//! fails is dropped from the position, until it rejoins (`position`) or the partition is scanned.

mod awaited;
mod frames;

use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::TryFutureExt;
use futures_util::future::join_all;
use indicatif::ProgressBar;
use shoal_client::{
    BackupPosition, Cursor, Error, Keyspace, PartitionChanges, PartitionReader, Row, View,
};
use shoal_server::json::record;
use tokio::sync::{Mutex, Semaphore};

use self::frames::FrameQueue;
use super::position::PartitionPosition;
use super::writer::{BackupWriter, PartitionProgress, RunKind};
use crate::bulk::import::is_transient;
use crate::bulk::whole_scan::{WholeScan, is_saved, name_of};
use crate::cluster::locate::replicas_max;
use crate::terminal::failure::Failure;

pub(super) use awaited::AwaitedNodes;

/// What the partitions of one keyspace share.
pub(super) struct KeyspaceBackup {
    pub(super) keyspace: Keyspace,
    pub(super) r: Option<u8>,
    /// Bytes of lines after which a frame ends.
    pub(super) frame_bytes: usize,
    pub(super) limits: ReadLimits,
    pub(super) writer: Arc<Mutex<BackupWriter>>,
    pub(super) awaited_nodes: Arc<AwaitedNodes>,
    pub(super) bar: ProgressBar,
}

/// Bounds the load of the last passes, which work on more partitions than `--jobs`.
pub(super) struct ReadLimits {
    jobs: usize,
    scans: Semaphore,
    keys: Semaphore,
    encoders: Arc<Semaphore>,
}

impl ReadLimits {
    pub(super) fn new(jobs: usize) -> Self {
        Self {
            jobs,
            encoders: Arc::new(Semaphore::new(jobs)),
            scans: Semaphore::new(jobs),
            keys: Semaphore::new(SHARED_READS_MIN.max(jobs * READS_MAX)),
        }
    }
}

struct PartitionBackup<'a> {
    shared: &'a KeyspaceBackup,
    index: u16,
    reader: PartitionReader,
    /// The position that the current run will reach. Reads are pinned to its replicas.
    position: BackupPosition,
    lines: Vec<u8>,
    progress: PartitionProgress,
}

/// The failures since the last progress.
#[derive(Default)]
struct Retries {
    since: Option<Instant>,
    count: u32,
    /// Failures after which a quorum has responded.
    pinned_count: u32,
}

impl KeyspaceBackup {
    /// Saves all writes to a partition that are acknowledged by now, also if an interrupted backup
    /// has begun with it.
    pub(super) async fn save(&self, index: u16) -> Result<(), Failure> {
        let writer = self.writer.lock().await;
        let saved = PartitionPosition::parse(writer.current().positions.of(index));
        let cursor = writer.current().partitions[usize::from(index)].cursor.clone();
        drop(writer);
        let mut partition = PartitionBackup {
            shared: self,
            index,
            reader: self.keyspace.partition_reader(index, self.r),
            position: saved.followed,
            lines: Vec::new(),
            progress: PartitionProgress::default(),
        };

        // An interrupted scan continues only if the feeds still reach back to its beginning.
        // Otherwise the changes to the rows that it has saved cannot be found.
        if let Some(cursor) = cursor {
            if partition.changes(&partition.position, 0).await?.is_none() {
                return partition.save_whole().await;
            }
            partition.scan(Some(cursor.parse().map_err(Error::Request)?)).await?;
        }
        if partition.save_changes(saved.before_outage).await? {
            return Ok(());
        }
        partition.save_whole().await
    }
}

impl PartitionBackup<'_> {
    async fn save_whole(&mut self) -> Result<(), Failure> {
        let shared = self.shared;
        let _permit = shared.limits.scans.acquire().await;
        self.position = with_retries(async || self.reader.position().await).await?;
        self.begin(RunKind::Whole);
        self.scan(None).await
    }

    /// Saves the rows after `cursor`.
    async fn scan(&mut self, mut cursor: Option<Cursor>) -> Result<(), Failure> {
        let mut scan = self.scan_from(cursor.clone());
        let mut retries = Retries::default();
        let mut compared_at = self.position.clone();
        let mut pages_count = 0_u64;
        let mut rows_count = 0;
        let ReadLimits { jobs, encoders, .. } = &self.shared.limits;
        let mut frames = FrameQueue::new(Arc::clone(encoders), *jobs);
        // The rows of the next frame.
        let mut rows = Vec::new();
        let mut rows_bytes = 0;
        loop {
            let page = match scan.page().await {
                Ok(page) => page,
                Err(error) => {
                    self.recover(&mut retries, error).await?;
                    scan = self.scan_from(cursor.clone());
                    continue;
                }
            };
            cursor = page.cursor;
            retries = Retries::default();
            pages_count += 1;
            rows_count += page.rows.len() as u64;
            self.progress
                .left_out
                .extend(page.left_out.map(|(collection, key)| name_of(&collection, &key)));
            rows_bytes +=
                page.rows.iter().map(|row| row.key.len() + row.object.len()).sum::<usize>();
            rows.extend(page.rows);

            if cursor.is_none() || rows_bytes * LINE_EXPANSION >= self.shared.frame_bytes {
                let progress = PartitionProgress {
                    position: self.position.to_string(),
                    cursor: cursor.as_ref().map(Cursor::to_string),
                    ..take(&mut self.progress)
                };
                frames.push(scan.decoder(), take(&mut rows), progress).await;
                rows_bytes = 0;
            }
            while let Some(progress) = frames.pop_ready().await? {
                self.store(progress).await?;
            }
            if cursor.is_none() {
                break;
            }

            // A listing makes the replicas read all rows twice, so it is only for writers that
            // could outrun the scan.
            if pages_count.is_multiple_of(COMPARED_PAGES)
                && !self.shared.keyspace.info().spec.kind.has_votes()
            {
                let present = with_retries(async || self.reader.position().await).await?;
                scan.can_list = present.writes_since(&compared_at) > take(&mut rows_count) / 2;
                compared_at = present;
            }
        }

        while let Some(progress) = frames.pop().await? {
            self.store(progress).await?;
        }
        Ok(())
    }

    fn scan_from(&self, cursor: Option<Cursor>) -> WholeScan {
        let page_rows = u32::try_from(self.shared.frame_bytes / ROW_BYTES_MIN)
            .unwrap_or(u32::MAX)
            .min(PAGE_ROWS_MAX);
        WholeScan::new(self.reader.scan(&self.position).page_rows(page_rows), cursor)
    }

    /// Saves the keys that have changed after the position. Returns false if the whole partition
    /// must be saved instead.
    async fn save_changes(&mut self, before_outage: BackupPosition) -> Result<bool, Failure> {
        let mut since = PartitionPosition { followed: take(&mut self.position), before_outage };
        for _ in 0..RUNS_MAX {
            let changes = match self.changes_to_rejoin(&mut since).await? {
                Some(changes) => Some(changes),
                None => self.changes(&since.followed, KEYS_BYTES_MAX).await?,
            };
            let Some(PartitionChanges { keys, position, finished }) = changes else { break };
            self.position = position;
            self.begin(RunKind::Changes);

            for keys in Vec::from_iter(keys).chunks(READS_MAX) {
                match self.save_keys(keys).await {
                    // A scan can exceed the client's share of memory, and names an object that is
                    // too large even for that.
                    Err(failure) if ["limit", "overloaded"].contains(&failure.code()) => {
                        // A cluster that also refuses a small request needs no more load.
                        return self.reader.position().await.map(|_| false).map_err(|_| failure);
                    }
                    saved => saved?,
                }
                if self.lines.len() >= self.shared.frame_bytes {
                    let unchanged = since.moved_to(since.followed.within(&self.position));
                    self.flush(unchanged.to_string()).await?;
                }
            }
            since = since.moved_to(self.position.clone());
            self.flush(since.to_string()).await?;
            if finished {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Lists all keys that have changed since an outage began, if its replicas are back.
    async fn changes_to_rejoin(
        &self,
        since: &mut PartitionPosition,
    ) -> Result<Option<PartitionChanges>, Failure> {
        let can_rejoin = async || since.can_rejoin(&self.reader).await;
        if !with_retries(&can_rejoin).await? {
            return Ok(None);
        }
        let start = &since.before_outage;
        let changes =
            with_retries(async || self.reader.changes(start, KEYS_BYTES_MAX).await).await?;
        let changes = changes.filter(|it| it.finished && it.position.has_stores_of(start));

        // Unless a replica has failed again, the feeds do not reach back that far, and never will.
        if changes.is_none() && with_retries(&can_rejoin).await? {
            since.before_outage = BackupPosition::default();
        }
        Ok(changes)
    }

    /// Lists changed keys. A replica that restarts is awaited, if the partition would be saved
    /// whole without it.
    async fn changes(
        &self,
        since: &BackupPosition,
        bytes_max: usize,
    ) -> Result<Option<PartitionChanges>, Failure> {
        let list = async || self.reader.changes(since, bytes_max).await;
        if since.is_empty() {
            return Ok(None);
        }
        if let Some(changes) = with_retries(&list).await? {
            return Ok(Some(changes));
        }
        with_retries(async || self.await_replicas(since).await).await?;
        with_retries(&list).await
    }

    /// Returns the present position once it has all nodes of `followed`, except those that were
    /// awaited for long enough.
    async fn await_replicas(&self, followed: &BackupPosition) -> Result<BackupPosition, Error> {
        let is_awaited = |node| self.shared.awaited_nodes.is_awaited(node, &self.shared.bar);
        let info = self.shared.keyspace.info();
        let listed_count =
            if info.spec.level.is_local() { info.spec.class.n.into() } else { replicas_max(info) };
        loop {
            let present = self.reader.position().await?;
            // If a full set of replicas responds, the missing node no longer holds the partition,
            // and waiting for it is useless.
            let replicas_count = present.missing_in(&BackupPosition::default()).len();
            let has_all = replicas_count >= listed_count;
            if has_all || !followed.missing_in(&present).into_iter().any(is_awaited) {
                return Ok(present);
            }
            tokio::time::sleep(PAUSE_STEP).await;
        }
    }

    /// Reads keys at the same time, and saves each value or its absence.
    async fn save_keys(&mut self, keys: &[(Bytes, Bytes)]) -> Result<(), Failure> {
        let shared = self.shared;
        let _permits =
            shared.limits.keys.acquire_many(u32::try_from(keys.len()).unwrap_or(1)).await;
        let mut rows = vec![None; keys.len()];
        let mut unread = Vec::from_iter(0..keys.len());
        let mut retries = Retries::default();
        while !unread.is_empty() {
            let get =
                |at: usize| self.reader.get(&self.position, keys[at].0.clone(), keys[at].1.clone());
            // Lines take less memory than decoded rows.
            let read = |at: &usize| get(*at).map_ok(|row| row.filter(is_saved).map(lines_of));
            let results = join_all(unread.iter().map(read)).await;
            let mut failure = None;
            for (at, result) in take(&mut unread).into_iter().zip(results) {
                match result {
                    Ok(lines) => (rows[at], retries) = (lines, Retries::default()),
                    Err(error) => {
                        unread.push(at);
                        failure = Some(error);
                    }
                }
            }
            if let Some(error) = failure {
                self.recover(&mut retries, error).await?;
            }
        }

        for ((collection, key), lines) in keys.iter().zip(rows) {
            if let Some(lines) = lines {
                self.add(lines);
            } else {
                self.progress.counts.deleted += 1;
                self.add_line(&record::deleted(collection, key));
            }
        }
        Ok(())
    }

    /// Prepares the next attempt of a pinned read, without the replicas that have failed.
    async fn recover(&mut self, retries: &mut Retries, error: Error) -> Result<(), Failure> {
        let is_busy = error.retry_after().is_some();
        retries.pause(error).await?;
        if !is_busy && let Ok(present) = self.await_replicas(&self.position).await {
            retries.pinned_count += 1;
            // A replica can report its position and still refuse a row. Any quorum then finishes
            // this backup.
            let must_unpin = retries.pinned_count >= PINNED_FAILURES_MAX
                && retries.since.is_some_and(|since| since.elapsed() >= RETRY_FOR / 2);
            self.position =
                if must_unpin { BackupPosition::default() } else { self.position.within(&present) };
        }
        Ok(())
    }

    fn begin(&mut self, run: RunKind) {
        self.lines = Vec::new();
        self.progress = PartitionProgress { run, ..PartitionProgress::default() };
    }

    fn add(&mut self, lines: Vec<String>) {
        for line in lines {
            self.progress.counts.records += 1;
            self.add_line(&line);
        }
    }

    fn add_line(&mut self, line: &str) {
        self.lines.extend_from_slice(line.as_bytes());
        self.lines.push(b'\n');
    }

    /// Passes the lines so far to the writer. An interrupted backup will continue at `position`.
    async fn flush(&mut self, position: String) -> Result<(), Failure> {
        let lines = take(&mut self.lines);
        let mut progress = PartitionProgress { position, ..take(&mut self.progress) };
        progress.set_frame(&lines)?;
        self.store(progress).await
    }

    async fn store(&self, progress: PartitionProgress) -> Result<(), Failure> {
        self.shared.bar.inc(progress.counts.bytes);
        self.shared.writer.lock().await.add(self.index, progress).await
    }
}

impl Retries {
    /// Waits for the next attempt, or returns the error if there is to be none.
    async fn pause(&mut self, error: Error) -> Result<(), Failure> {
        if !is_transient(&error)
            || self.since.get_or_insert_with(Instant::now).elapsed() >= RETRY_FOR
        {
            return Err(error.into());
        }
        self.count += 1;
        tokio::time::sleep(PAUSE_STEP * self.count).await;
        Ok(())
    }
}

fn lines_of(row: Row) -> Vec<String> {
    record::saved_lines(&row.collection, &row.key, &row.view.unwrap_or(View::Absent), row.lifetime)
}

/// Repeats a request that is not pinned.
pub(super) async fn with_retries<T>(
    request: impl AsyncFn() -> Result<T, Error>,
) -> Result<T, Failure> {
    let mut retries = Retries::default();
    loop {
        match request().await {
            Ok(response) => return Ok(response),
            Err(error) => retries.pause(error).await?,
        }
    }
}

/// Memory of the changed keys that are sorted into one run.
const KEYS_BYTES_MAX: usize = 32 << 20;
/// Runs after which writers count as faster than the reads of single keys: about ten million keys.
const RUNS_MAX: usize = 64;
/// Reads of changed keys at a time.
const READS_MAX: usize = 32;
/// The same for all partitions together, unless `--jobs` allows more. Guess. More put more load on
/// the cluster; with fewer, the last passes take longer, during which transactions may be paused.
const SHARED_READS_MIN: usize = 1_024;
/// Rows of a page: as many as a coordinator asks of a replica at a time, or fewer for small frames.
const PAGE_ROWS_MAX: u32 = 2_000;
const ROW_BYTES_MIN: usize = 100;
/// About how many bytes of lines one byte of a row makes.
const LINE_EXPANSION: usize = 2;
/// Pages between two comparisons of the scan's speed with that of the writers.
const COMPARED_PAGES: u64 = 32;
/// The longest time without progress. It allows for `PINNED_FAILURES_MAX` requests that run into
/// their timeouts.
const RETRY_FOR: Duration = Duration::from_secs(120);
const PINNED_FAILURES_MAX: u32 = 6;
/// How long one backup waits for a followed node. Guess: the time of a restart. With less, a
/// restart makes the backup save partitions whole; with more, a node that is down delays it for
/// longer.
pub(super) const RESTART_WITHIN: Duration = Duration::from_secs(30);
/// Each pause is this much longer than the one before.
const PAUSE_STEP: Duration = Duration::from_millis(200);
