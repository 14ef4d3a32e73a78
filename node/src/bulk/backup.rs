//! `shoal backup` and `shoal restore`: copy a cluster's data into a directory, and from there into any
//! cluster.
//!
//! Shape: a backup reads the values key by key while clients keep writing. A restore writes the values as new
//! objects into empty keyspaces, so old clients hold no causal history of them. Choices: docs/decisions/0031.
//! Invariants: an interrupted backup or restore continues and counts nothing twice; a restore refuses a
//! directory in which a single byte has changed.

mod create;
mod directory;
mod manifest;
mod restore;

use std::path::PathBuf;

use indicatif::HumanBytes;
use serde_json::json;

use crate::connection::Connect;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, note};
use crate::terminal::progress;
use directory::BackupDirectory;
use manifest::{Manifest, Saved};
use shoal_server::os::clock::wall_time;

pub(crate) use restore::{Args as RestoreArgs, run as restore};

/// Write the cluster's data into a backup directory, or check such a directory.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Write all keyspaces into a directory while the cluster is in use. The same command continues an
    /// interrupted backup.
    ///
    /// The backup contains every write that was acknowledged before it began, and some of those made while it
    /// ran. It contains no access tokens, signing keys or cluster secret.
    Create(create::Args),
    /// Read a backup and compare every byte with its digest. This needs no cluster.
    Verify {
        /// The backup directory.
        dir: PathBuf,
    },
}

pub(crate) async fn run(command: Command, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    match command {
        Command::Create(args) => create::run(args, connect, out).await,
        Command::Verify { dir } => {
            let directory = BackupDirectory::new(dir);
            let manifest = directory.whole()?;
            verify(&directory, &manifest.keyspaces().iter().collect::<Vec<_>>())?;
            print(&manifest, out)?;
            let age_s = wall_time().0.saturating_sub(manifest.ended_at().0) / 1_000;
            note(format_args!("all files match their digests; the backup is {} old", progress::span(age_s)));
            Ok(())
        }
    }
}

/// Reads the files of these keyspaces and compares them with their digests.
fn verify(directory: &BackupDirectory, keyspaces: &[&Saved]) -> Result<(), Failure> {
    let bar = progress::bytes(Some(keyspaces.iter().map(|saved| saved.total().stored_bytes).sum()));
    let verified = keyspaces.iter().try_for_each(|saved| directory.verify(saved, &bar));
    bar.finish_and_clear();
    verified
}

fn print(manifest: &Manifest, out: &mut Output) -> Result<(), Failure> {
    let keyspaces = manifest.keyspaces();
    if out.is_json() {
        return keyspaces.iter().try_for_each(|saved| {
            let total = saved.total();
            out.document(&json!({
                "keyspace": saved.name, "records": total.records, "conflicts": total.conflicts, "bytes": total.bytes,
                "files": saved.parts.len(), "stored_bytes": total.stored_bytes,
            }))
        });
    }
    let head = ["KEYSPACE", "RECORDS", "BYTES", "FILES", "COMPRESSED"].map(str::to_owned).to_vec();
    let rows = keyspaces.iter().map(|saved| {
        let total = saved.total();
        let (bytes, stored) = (HumanBytes(total.bytes).to_string(), HumanBytes(total.stored_bytes).to_string());
        vec![saved.name.to_string(), total.records.to_string(), bytes, saved.parts.len().to_string(), stored]
    });
    out.table(&std::iter::once(head).chain(rows).collect::<Vec<_>>())
}
