//! `shoal backup create`: saves the keyspaces one after the other, each in several files.
//!
//! A file is closed after the first page that exceeds `part_bytes`; then the manifest names the file and the
//! cursor of the next one. An interruption therefore costs only the current file, and memory holds one page of rows.

use std::collections::BTreeSet;
use std::path::PathBuf;

use indicatif::ProgressBar;
use shoal_client::{Client, Cursor, Keyspace, View};
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::KeyspaceSpec;
use shoal_server::json::record;
use shoal_server::json::reports::is_weak;
use shoal_server::os::clock::wall_time;

use super::directory::{BackupDirectory, PartWriter};
use super::manifest::{Manifest, Part, Saved};
use super::print;
use crate::bulk::export::note_left_out;
use crate::bulk::whole_scan::WholeScan;
use crate::cluster::keyspace::name;
use crate::cluster::layout::unaccepted_losses;
use crate::connection::Connect;
use crate::terminal::failure::{BACKUP, Failure, INCOMPLETE};
use crate::terminal::output::{Output, note, plural, plural_as};
use crate::terminal::progress;

/// Write all keyspaces into a directory.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The backup directory; created if missing.
    dir: PathBuf,
    /// Save only this keyspace; can be given several times.
    #[arg(long = "keyspace", value_name = "NAME", value_parser = name)]
    keyspaces: Vec<KeyspaceName>,
    /// Replies to wait for [default: the keyspace's].
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    r: Option<u8>,
    /// Bytes of records per file. An interruption loses at most the current file.
    #[arg(long, value_name = "BYTES", default_value_t = PART_BYTES)]
    part_bytes: u64,
}

pub(super) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let client = connect.open().await?;
    let directory = BackupDirectory::new(args.dir.clone());
    let _lock = directory.lock()?;
    let mut manifest = match directory.manifest()? {
        Some(manifest) => args.go_on(manifest)?,
        None => Manifest::new(&args.chosen(&client).await?, wall_time()),
    };
    directory.keep(&manifest)?;

    if client.status().await.is_ok_and(|status| !unaccepted_losses(status).is_empty()) {
        note(
            "warning: `shoal status` reports lost data, which this backup can lack; begin a new one if the disks return",
        );
    }

    // A keyspace that is missing from the start may be a sign of the wrong cluster, so it is never left out.
    let at_start = if args.keyspaces.is_empty() { keyspace_ids(&client).await? } else { BTreeSet::new() };
    let bar = progress::bytes(None);
    let mut scan = None;
    while let Some((saved, next)) = manifest.next() {
        bar.set_message(format!("of {}", saved.name));
        let part = async {
            let keyspace = same(&client, saved).await?;
            let cursor = next.cursor.as_deref().map(str::parse).transpose()?;
            // The scan keeps its listing from one file of a keyspace to the next.
            let continued = scan.take().filter(|_| cursor.is_some());
            let scan = scan.insert(continued.unwrap_or_else(|| WholeScan::new(&keyspace, args.r, cursor)));
            args.part(scan, directory.begin(saved)?, &bar).await
        };
        match part.await {
            Ok((part, cursor)) => manifest.add(part, cursor.map(|cursor| cursor.to_string()), wall_time()),
            Err(_) if at_start.contains(&saved.id) && is_dropped(&client, saved).await => {
                note(format_args!("note: `{}` was dropped during the backup, and is left out", saved.name));
                manifest.leave_out();
            }
            Err(failure) => return Err(failure),
        }
        directory.keep(&manifest)?;
    }
    bar.finish_and_clear();

    if manifest.keyspaces().iter().any(|saved| is_weak(args.r, KeyspaceSpec::from(saved.settings).class)) {
        note("note: --r is lower than the keyspaces require; the newest records may be missing");
    }
    print(&manifest, out)?;
    match manifest.keyspaces().iter().map(|saved| saved.total().left_out).sum() {
        0_u64 => Ok(()),
        count => {
            let objects = plural_as(count, "object that is", "objects that are");
            Err(Failure::new(INCOMPLETE, format!("the backup lacks {objects} too large to be read"))
                .hint("all other keys can be restored from it"))
        }
    }
}

impl Args {
    /// Returns the keyspaces to save, sorted by name.
    async fn chosen(&self, client: &Client) -> Result<Vec<shoal_client::KeyspaceInfo>, Failure> {
        let mut chosen = Vec::new();
        for name in &self.keyspaces {
            chosen.push(client.show_keyspace(name.as_str()).await?);
        }
        if self.keyspaces.is_empty() {
            chosen = client.list_keyspaces().await?;
            // The layouts need the same grant as a list of all keyspaces.
            if client.layouts().await.is_err_and(|error| error.code() == "forbidden") {
                note("note: the token lacks `read:*`, so the backup has only the keyspaces that its grants name");
            }
        }
        chosen.sort_by(|a, b| a.name.cmp(&b.name));
        chosen.dedup_by(|a, b| a.name == b.name);
        Ok(chosen)
    }

    /// Continues an interrupted backup.
    fn go_on(&self, manifest: Manifest) -> Result<Manifest, Failure> {
        let place = self.dir.display();
        if manifest.next().is_none() {
            let failure = Failure::new(BACKUP, format!("{place} already contains a complete backup"));
            return Err(failure.hint("choose another directory"));
        }
        let names = || manifest.keyspaces().iter().map(|saved| &saved.name);
        if !self.keyspaces.is_empty() && !names().all(|name| self.keyspaces.contains(name)) {
            let names = names().map(KeyspaceName::as_str).collect::<Vec<_>>().join(", ");
            let failure = Failure::new(BACKUP, format!("{place} contains an unfinished backup of {names}"));
            return Err(failure.hint("choose another directory, or omit --keyspace to continue this backup"));
        }
        let records: u64 = manifest.keyspaces().iter().map(|saved| saved.total().records).sum();
        note(format_args!("note: continuing after {}", plural(records, "record")));
        Ok(manifest)
    }

    /// Reads pages until the file is full or the keyspace ends. Returns no cursor at the end of the keyspace.
    async fn part(
        &self,
        scan: &mut WholeScan,
        mut file: PartWriter,
        bar: &ProgressBar,
    ) -> Result<(Part, Option<Cursor>), Failure> {
        loop {
            let page = scan.page().await.map_err(|error| Failure::from(error).hint(GOES_ON))?;
            if let Some((collection, key)) = &page.left_out {
                note_left_out(collection, key);
                file.leave_out();
            } else if !page.complete {
                return Err(
                    Failure::new(INCOMPLETE, "too few replicas responded; records may be missing").hint(GOES_ON)
                );
            }
            let before = file.part().bytes;
            for row in page.rows {
                file.add(&record::lines(&row.collection, &row.key, &row.view.unwrap_or(View::Absent))?)?;
            }
            bar.inc(file.part().bytes - before);
            if page.cursor.is_none() || file.part().bytes >= self.part_bytes {
                return Ok((file.finish()?, page.cursor));
            }
        }
    }
}

async fn keyspace_ids(client: &Client) -> Result<BTreeSet<String>, Failure> {
    Ok(client.list_keyspaces().await?.iter().map(|info| info.id.to_string()).collect())
}

/// Returns whether the cluster confirms that it no longer has a keyspace.
async fn is_dropped(client: &Client, saved: &Saved) -> bool {
    keyspace_ids(client).await.is_ok_and(|ids| !ids.contains(&saved.id))
}

/// Opens the keyspace, and fails if it is not the one that the backup began with.
async fn same(client: &Client, saved: &Saved) -> Result<Keyspace, Failure> {
    let keyspace = client.keyspace(saved.name.as_str()).await?;
    if keyspace.info().id.to_string() == saved.id {
        return Ok(keyspace);
    }
    let failure =
        Failure::new(BACKUP, format!("`{}` was dropped and created again since this backup began", saved.name));
    Err(failure.hint("start a new backup in another directory"))
}

const GOES_ON: &str = "nothing is lost; run the same command again to continue";
/// An interrupted restore stores its progress per file, which usually takes a few times the size of the file.
const PART_BYTES: u64 = 128 << 20;
