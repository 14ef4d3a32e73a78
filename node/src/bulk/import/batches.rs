//! Imports batches of lines on several threads, for restores and first imports.
//!
//! Shape: the caller cuts its input into batches, and each *job* imports one. Into a keyspace that
//! the command has created, a job sends pages (`load`); into any other, ordinary writes.
//! Invariants: no key is in two batches, so their order does not matter. A command that continues
//! passes the same batches again, and the finished ones are skipped.

mod progress;

use std::path::{Path, PathBuf};

use indicatif::ProgressBar;
use shoal_client::load::LoadAuthor;
use shoal_client::{Client, Keyspace};
use shoal_protocol::client::SessionGrant;
use shoal_protocol::time::WallTime;

use self::progress::FinishedBatches;
use super::{Import, ImportOptions, LineCounts, load};
use crate::bulk::jobs::Jobs;
use crate::connection::Connect;
use crate::terminal::failure::Failure;

/// Whole lines, in the order of their keys.
#[derive(Default)]
pub(crate) struct LineBatch {
    pub(crate) text: Vec<u8>,
    /// The number of each line in the user's input.
    pub(crate) numbers: Vec<u64>,
}

/// All that is needed to begin an import, also on another thread.
#[derive(Clone)]
pub(crate) struct Importer {
    pub(crate) connect: Connect,
    pub(crate) client: Client,
    pub(crate) keyspace: Keyspace,
    pub(crate) options: ImportOptions,
}

/// The batches of one keyspace.
pub(crate) struct Batches {
    importer: Importer,
    finished: FinishedBatches,
    jobs: Jobs<FinishedJob>,
    jobs_max: usize,
    next_number: u64,
    /// The session that makes the pages of new batches.
    session: Option<SessionGrant>,
    /// Shows how many bytes of lines are done.
    pub(crate) bar: ProgressBar,
}

struct FinishedJob {
    number: u64,
    counts: LineCounts,
    /// The session of the batch, if the cluster takes its pages no more.
    ended_session: Option<SessionGrant>,
}

impl Importer {
    /// Starts or continues the import whose progress is stored in `ledger`.
    pub(crate) fn open(&self, ledger: &Path) -> Result<Import<'_>, Failure> {
        Import::open(self, ledger)
    }
}

impl Batches {
    /// Starts or continues the batches whose progress is in `directory`, an absolute path.
    pub(crate) fn open(importer: Importer, directory: PathBuf, jobs: u8) -> Result<Self, Failure> {
        let mut finished = FinishedBatches::open(directory)?;
        // Keys may have changed since an interrupted restore in place has passed them. So it
        // compares all of them again.
        if importer.options.is_exact {
            finished.count = 0;
            finished.lines = LineCounts::default();
        }
        Ok(Self {
            importer,
            finished,
            jobs: Jobs::new(),
            jobs_max: jobs.into(),
            next_number: 0,
            session: None,
            bar: ProgressBar::hidden(),
        })
    }

    /// Notes that the command has created the keyspace, just after `began_at`. If that merges, all
    /// batches are then sent as pages with this date, also after an interruption.
    pub(crate) fn note_created(&mut self, began_at: WallTime) -> Result<(), Failure> {
        if self.importer.keyspace.info().spec.kind.has_versions() {
            return Ok(());
        }
        self.finished.begin_load(began_at)
    }

    /// Starts the next batch, as soon as a job is free.
    pub(crate) async fn add(&mut self, batch: LineBatch) -> Result<(), Failure> {
        let number = self.next_number;
        self.next_number += 1;
        let bytes_count = batch.text.len() as u64;

        // The batches that are skipped must not count towards the rate.
        if number < self.finished.count {
            self.bar.inc(bytes_count);
            self.bar.reset_eta();
            return Ok(());
        }
        if self.jobs.len() >= self.jobs_max {
            self.collect_job().await?;
        }

        let author = self.author().await?;
        let importer = self.importer.clone();
        let ledger = self.finished.ledger(number);
        let bar = self.bar.clone();
        self.jobs.start(async move || {
            let job = import_batch(&importer, &ledger, author, batch).await;
            bar.inc(bytes_count);
            job.map(|(counts, ended_session)| FinishedJob { number, counts, ended_session })
        });
        Ok(())
    }

    /// Waits for all batches. Returns their counts, with those from before an interruption.
    pub(crate) async fn finish(&mut self) -> Result<LineCounts, Failure> {
        while self.jobs.len() > 0 {
            self.collect_job().await?;
        }
        self.bar.finish_and_clear();
        Ok(self.finished.lines)
    }

    async fn collect_job(&mut self) -> Result<(), Failure> {
        let Some(job) = self.jobs.next().await? else { return Ok(()) };
        if job.ended_session == self.session {
            self.session = None;
        }
        self.finished.add(job.number, job.counts)
    }

    /// Returns the author for the pages of a new batch; `None` if the batches are no load.
    async fn author(&mut self) -> Result<Option<LoadAuthor>, Failure> {
        let Some(wall) = self.finished.load_date else { return Ok(None) };
        let grant = self.session().await?;
        Ok(Some(LoadAuthor { grant, wall, spec: self.importer.keyspace.info().spec }))
    }

    /// Returns the session for a new batch. A load can last longer than one session.
    async fn session(&mut self) -> Result<SessionGrant, Failure> {
        let now = self.importer.client.time();
        match self.session {
            Some(session) if now < session.expires_at() => Ok(session),
            Some(_) | None => {
                let session = self.importer.connect.new_session().await?;
                Ok(*self.session.insert(session.grant()))
            }
        }
    }
}

/// Imports one batch, by pages if it has an author for them. Returns its counts, and the session of
/// pages that could not be sent.
async fn import_batch(
    importer: &Importer,
    ledger: &Path,
    author: Option<LoadAuthor>,
    batch: LineBatch,
) -> Result<(LineCounts, Option<SessionGrant>), Failure> {
    let LineBatch { text, numbers } = batch;
    let lines = numbers.len() as u64;
    let mut import = importer.open(ledger)?;
    import.numbers = numbers;
    if importer.options.is_exact {
        forget_earlier_run(&mut import, &text).await?;
    }
    let Some(author) = author else {
        return Ok((import.run(&text[..]).await?, None));
    };

    let loaded = load::send_batch(&import.applier, author, &text).await?;
    let loaded_count = loaded.lines.len();
    let mut counts = LineCounts::default();
    if loaded_count < lines {
        // An earlier run may have loaded other lines, and its pages may have stored these keys. So
        // the rest begins at its first line, and replaces what it finds.
        import.applier.ledger().rewind()?;
        import.applier.options = import.applier.options.clone().replacing_types();
        import.loaded = loaded.lines;
        counts = import.run(&text[..]).await?;
    }
    let counts = LineCounts { lines, imported: counts.imported + loaded_count, ..counts };
    Ok((counts, loaded.ended_session))
}

/// Makes a batch of a restore in place start over, whatever an interrupted run has done of it.
async fn forget_earlier_run(import: &mut Import<'_>, text: &[u8]) -> Result<(), Failure> {
    // An addition with an unknown outcome may still arrive. So it is completed first.
    let has_unknown_outcome = import.applier.ledger().has_bound();
    if has_unknown_outcome {
        import.run(text).await?;
    }
    import.finish()
}
