//! Benchmark of the storage engine, compared with redb alone and with the write-ahead log alone.
//!
//! Shape: first an alternating run (`rounds`), in which each system is measured with each number of
//! writers in every round, so that a slow moment of the machine affects all of them. Then long-term
//! costs (`lasting`): overwriting, loading, restarting, memory. The medians and the goals are
//! printed at the end (`report`). The benchmark has no limits on time.
//!
//!     cargo bench -p shoal-node --bench storage              about ten minutes
//!     cargo bench -p shoal-node --bench storage -- --quick   seconds, to check that it works

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a benchmark uses the clock, threads and files"
)]

mod child;
mod closed_loop;
mod counted_disk;
mod group_commit;
mod keys;
mod lasting;
mod meter;
mod report;
mod rounds;
mod shoal;

use std::alloc::System as SystemAllocator;
use std::error::Error;
use std::path::{Path, PathBuf};

use clap::Parser;
use shoal_server::os::disk::DirectoryDisk;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

use counted_disk::CountedDisk;

/// The same allocator as in the `shoal` binary.
#[global_allocator]
static ALLOCATOR: &StatsAlloc<SystemAllocator> = &INSTRUMENTED_SYSTEM;

/// Any error ends the benchmark.
type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// Measures the storage engine.
#[derive(Clone, Debug, Parser)]
struct Options {
    /// Number of keys.
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
    /// Size of a value in bytes.
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Numbers of concurrent writers, one after the other.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 64, 256])]
    writers: Vec<usize>,
    /// Number of concurrent readers.
    #[arg(long, default_value_t = 64)]
    readers: usize,
    /// Rounds of the alternating run.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Seconds per measurement of one system.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Number of times that every key is overwritten.
    #[arg(long, default_value_t = 10)]
    overwrites: usize,
    /// Records in the WAL when the process is killed.
    #[arg(long, default_value_t = 500_000)]
    wal_records: usize,
    /// Parent of a temporary directory for all files.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Run only these parts.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
    /// Use few keys and little time; the results are meaningless.
    #[arg(long)]
    quick: bool,
    /// Number of the run over the same store.
    #[arg(long, hide = true, default_value_t = 0)]
    generation: u64,
    /// The task of a child process, and its directory.
    #[arg(long, hide = true, num_args = 2, value_names = ["TASK", "DIR"])]
    child: Vec<String>,
    /// Passed by cargo.
    #[arg(long, hide = true)]
    #[allow(dead_code, reason = "cargo passes this flag, but it has no effect")]
    bench: bool,
}

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// The alternating run.
    Rounds,
    /// Loading, overwriting, restarting, memory.
    Lasting,
}

impl Options {
    fn scaled(self) -> Self {
        if !self.quick {
            return self;
        }
        Self { keys: 20_000, rounds: 1, seconds: 0.2, overwrites: 2, wal_records: 5_000, ..self }
    }

    fn runs(&self, part: Part) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }
}

fn disk(path: &Path) -> Outcome<CountedDisk> {
    Ok(CountedDisk::new(DirectoryDisk::open(path)?))
}

fn main() -> Outcome<()> {
    let options = Options::parse().scaled();
    if let [task, directory] = &options.child[..] {
        return child::run(task, Path::new(directory), &options);
    }

    let directory = match &options.dir {
        Some(parent) => tempfile::tempdir_in(parent)?,
        None => tempfile::tempdir()?,
    };
    println!(
        "{} keys, {} B values, load average {} at the start",
        options.keys,
        options.value_bytes,
        meter::load_average()
    );

    let rounds =
        options.runs(Part::Rounds).then(|| rounds::run(directory.path(), &options)).transpose()?;
    let lasting = options
        .runs(Part::Lasting)
        .then(|| lasting::run(directory.path(), &options))
        .transpose()?;

    if let Some(rounds) = &rounds {
        report::print_rounds(rounds);
    }
    if let Some(lasting) = &lasting {
        report::print_lasting(lasting);
    }
    report::print_goals(rounds.as_ref(), lasting.as_ref());
    println!("load average {} at the end", meter::load_average());
    Ok(())
}
