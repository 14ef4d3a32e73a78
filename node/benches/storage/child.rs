//! Tasks that need a process of their own.
//!
//! Shape: the benchmark starts itself with `--child TASK DIR`. The child works, prints one number
//! and waits until its standard input closes. `write` fills the WAL and is killed; `touch` reads
//! and writes everywhere and prints its memory use. Invariant: no child outlives the benchmark,
//! because its input closes then.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use shoal_storage::StoreBudget;

use crate::closed_loop::{End, puts};
use crate::keys::Keys;
use crate::meter::resident_bytes;
use crate::shoal::{Memory, ShoalStore};
use crate::{Options, Outcome, disk};

/// A child that has finished its task and waits.
pub(crate) struct Child {
    process: std::process::Child,
    number: u64,
}

impl Child {
    /// Starts a child and waits until its task is done.
    pub(crate) fn start(task: &str, directory: &Path, options: &Options) -> Outcome<Self> {
        let mut process = Command::new(std::env::current_exe()?)
            .args(["--keys".into(), options.keys.to_string()])
            .args(["--value-bytes".into(), options.value_bytes.to_string()])
            .args(["--wal-records".into(), options.wal_records.to_string()])
            .args(["--generation".into(), options.generation.to_string()])
            .args(["--child", task])
            .arg(directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;

        let mut line = String::new();
        let stdout = process.stdout.take().ok_or("the child has no output")?;
        BufReader::new(stdout).read_line(&mut line)?;
        match line.trim().parse() {
            Ok(number) => Ok(Self { process, number }),
            Err(_) => {
                process.wait()?;
                Err(format!("the child `{task}` ended early").into())
            }
        }
    }

    pub(crate) fn kill(mut self) -> Outcome<()> {
        self.process.kill()?;
        self.process.wait()?;
        Ok(())
    }

    /// Ends the child and returns the number that it printed.
    pub(crate) fn resident_bytes(mut self) -> Outcome<u64> {
        drop(self.process.stdin.take());
        self.process.wait()?;
        Ok(self.number)
    }
}

/// Runs a task in the child process.
pub(crate) fn run(task: &str, directory: &Path, options: &Options) -> Outcome<()> {
    let number = match task {
        "write" => return write(directory, options),
        "touch" => touch(directory, options)?,
        other => return Err(format!("no task `{other}`").into()),
    };
    wait(number)
}

/// Writes records of different keys to the WAL without a flush.
fn write(directory: &Path, options: &Options) -> Outcome<()> {
    let memory = Memory {
        budget: StoreBudget { bytes: 8 << 30, wal_bytes: 8 << 30 },
        cache_bytes: 64 << 20,
    };
    let mut keys = Keys::new(options.keys, options.value_bytes, options.generation);
    let mut store = ShoalStore::open(&disk(directory)?, memory)?;
    let mut order = keys.shuffled().into_iter().cycle();
    puts(&mut store, WRITERS, End::Count(options.wal_records as u64), || {
        Some(keys.put(order.next()?))
    })?;
    wait(options.wal_records as u64)
}

fn touch(directory: &Path, options: &Options) -> Outcome<u64> {
    let mut keys = Keys::new(options.keys, options.value_bytes, options.generation);
    let mut store = ShoalStore::open(&disk(directory)?, TOUCH_MEMORY)?;
    let touches = (options.keys as u64).min(TOUCHES_MAX);
    puts(&mut store, WRITERS, End::Count(touches), || Some(keys.random_put()))?;
    store.reads(&mut keys, WRITERS, TOUCH_TIME)?;
    Ok(resident_bytes().saturating_sub(keys.resident_bytes()))
}

fn wait(number: u64) -> Outcome<()> {
    println!("{number}");
    std::io::stdout().flush()?;
    std::io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

/// Small compared with the keys, so that the memory is full in both runs.
pub(crate) const TOUCH_MEMORY: Memory =
    Memory { budget: StoreBudget { bytes: 64 << 20, wal_bytes: 512 << 20 }, cache_bytes: 64 << 20 };
const TOUCHES_MAX: u64 = 300_000;
const TOUCH_TIME: std::time::Duration = std::time::Duration::from_secs(3);
const WRITERS: usize = 64;
