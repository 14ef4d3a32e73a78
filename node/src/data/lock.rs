//! `shoal lock`: runs a command while it holds a lock.
//!
//! Invariant: the lock is released only after the command has ended. If the lease is lost, the command is ended. But this process
//! can stand still or be killed, so only the fencing token protects what the command writes.

mod family;

use std::ffi::OsString;
use std::path::Path;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use shoal_client::{Error, Lease, Lock, Unmet};
use shoal_protocol::address::Address;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use self::family::{Force, ProcessFamily};
use super::conditional::versioned;
use crate::connection::{Connect, address, seconds};
use crate::terminal::environment::FENCE_VARIABLE;
use crate::terminal::failure::Failure;
use crate::terminal::output::note;
use crate::terminal::signals::endings;

/// Run a command while holding a lock in a consistent keyspace.
///
/// The command gets the lock's fencing token in SHOAL_FENCE, and should pass it with each write (`--fence`). Its exit code becomes
/// that of `shoal lock`. If the lock is lost, the command is ended, and the exit code is 5.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KEYSPACE/COLLECTION/KEY or KEYSPACE/KEY
    #[arg(value_parser = address)]
    address: Address,
    /// Length of the lease, which is renewed while the command runs. If this process dies, the lock is free after this time.
    #[arg(long = "for", value_name = "SECONDS", default_value = "10", value_parser = length)]
    length: Duration,
    /// Wait at most this long for the lock; 0 tries once [default: for ever].
    #[arg(long, value_name = "SECONDS", value_parser = wait)]
    wait: Option<Duration>,
    /// The text that `shoal get` prints while the lock is held [default: the command and the id of this process].
    #[arg(long, value_name = "TEXT")]
    holder: Option<String>,
    /// The command with its arguments.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

pub(crate) async fn run(args: Args, connect: &Connect) -> Result<(), Failure> {
    let program = Path::new(&args.command[0]);
    let holder =
        args.holder.clone().unwrap_or_else(|| format!("{}, process {}", program.display(), std::process::id()));
    let key = versioned(&connect.open().await?, &args.address).await?;
    let lease =
        acquire(&key.key().lock().hold_for(args.length).holder(&holder)?, args.wait).await.map_err(|error| {
            if matches!(error, Error::Unmet(Unmet::Exists { .. })) {
                Failure::from(error).hint("the key has a value and is not a lock; `shoal del` frees it")
            } else if matches!(error, Error::Unmet(Unmet::Held { .. })) {
                Failure::from(error).hint(format_args!("`shoal get {}` prints its holder", args.address))
            } else {
                error.into()
            }
        })?;

    let ended = run_command(&args.command, &lease).await;
    if !lease.is_held() {
        let lost = Failure::from(Error::Unmet(Unmet::NotHeld));
        return Err(lost.hint("the lock was lost while the command ran; another holder may have begun"));
    }
    match lease.release().await {
        Ok(()) => {}
        Err(error @ Error::Unmet(_)) => return Err(error.into()),
        Err(error) => note(format_args!("note: the lock stays taken until its lease ends: {error}")),
    }

    let status = ended?;
    if status.success() { Ok(()) } else { Err(Failure::exit(exit_code(status))) }
}

async fn acquire(lock: &Lock, wait: Option<Duration>) -> Result<Lease, Error> {
    match lock.try_acquire().await {
        Err(held @ Error::Unmet(Unmet::Held { .. })) if wait != Some(Duration::ZERO) => {
            note(format_args!("waiting: {held}"))
        }
        Err(_) if wait != Some(Duration::ZERO) => {}
        first => return first,
    }
    match wait {
        None => lock.acquire().await,
        // The last attempt says why the lock cannot be had.
        Some(wait) => match timeout(wait, lock.acquire()).await {
            Ok(acquired) => acquired,
            Err(_) => lock.try_acquire().await,
        },
    }
}

/// Runs the command to its end. It is asked to stop when this process is, and killed soon after the lease is lost.
async fn run_command(words: &[OsString], lease: &Lease) -> Result<ExitStatus, Failure> {
    let mut stop_ordered = endings()?;
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).env(FENCE_VARIABLE, lease.fence().to_string());
    let (mut child, family) =
        ProcessFamily::spawn(&mut command).map_err(|error| Failure::file(Path::new(&words[0]), &error))?;

    let (mut lost, mut is_stopping) = (pin!(lease.lost()), false);
    loop {
        tokio::select! {
            status = child.wait() => if is_stopping { break } else { return Ok(status?) },
            () = stop_ordered() => is_stopping |= family.stop(&mut child, Some(Force::Terminate)),
            () = &mut lost => {
                family.stop(&mut child, Some(Force::Terminate));
                break;
            }
        }
    }

    // The children of the command may still be cleaning up.
    let patience = if lease.is_held() { CLEAN_UP_WITHIN } else { KILL_AFTER };
    if timeout(patience, end_all(family, &mut child, None)).await.is_err() {
        // A process can start another one between being found and being killed.
        let _ = timeout(KILL_AFTER, end_all(family, &mut child, Some(Force::Kill))).await;
    }
    Ok(child.wait().await?)
}

/// Waits until the command and its children have ended, and repeats a signal meanwhile.
async fn end_all(family: ProcessFamily, child: &mut Child, force: Option<Force>) {
    family.stop(child, force);
    let _ = child.wait().await;
    while family.stop(child, force) {
        sleep(LOOK_EVERY).await;
    }
}

/// Returns the exit code as a shell reports it.
fn exit_code(status: ExitStatus) -> u8 {
    #[cfg(unix)]
    let code = status.code().or_else(|| Some(128 + std::os::unix::process::ExitStatusExt::signal(&status)?));
    #[cfg(not(unix))]
    let code = status.code();
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

/// Parses seconds, with or without the unit `s`.
fn length(text: &str) -> Result<Duration, String> {
    seconds(text.strip_suffix('s').unwrap_or(text))
        .map_err(|_| "must be a number of seconds up to 86400, such as 10 or 0.5".into())
}

fn wait(text: &str) -> Result<Duration, String> {
    if matches!(text, "0" | "0s") { Ok(Duration::ZERO) } else { length(text) }
}

/// Time in which the command can end by itself after the lock was lost.
const KILL_AFTER: Duration = Duration::from_secs(1);
/// Time in which the children of a command that was asked to stop can end, while the lock is kept.
const CLEAN_UP_WITHIN: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(20);
