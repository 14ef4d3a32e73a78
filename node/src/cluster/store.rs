//! `shoal store`: inspects the data directory of a stopped node.

mod export;

use std::path::PathBuf;

use serde_json::{Value, json};
use shoal_server::StartError;
use shoal_server::os::disk::DirectoryDisk;
use shoal_storage::engine::damage;
use shoal_storage::engine::inspect::{
    FileSize, IdentityReport, Inspection, StoppedStore, Verification,
};
use shoal_storage::engine::wal::{SegmentInfo, SegmentState};
use shoal_storage::engine::{META_FILE, OpenError, WalMode, set_aside};

use crate::terminal::failure::{DAMAGED, DATA_DIR, Failure};
use crate::terminal::output::{Output, note, plural, plural_as};
use crate::terminal::progress;

/// Inspect the data directory of a stopped node.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Print file sizes, write-ahead log segments, and the numbers of rows and digests.
    Inspect(Args),
    /// Read and check all data; fail with the first damage.
    Verify(Args),
    /// Print the records of a keyspace for `shoal import`, also from files that a running node has
    /// set aside.
    Export(export::ExportArgs),
    /// Move the files into `set-aside-N`, so that the node starts empty and catches up.
    SetAside(Args),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The data directory.
    data_dir: PathBuf,
}

pub(crate) fn run(command: Command, out: &mut Output) -> Result<(), Failure> {
    let data_dir = match &command {
        Command::Inspect(args) | Command::Verify(args) | Command::SetAside(args) => &args.data_dir,
        Command::Export(args) => &args.data_dir,
    };
    let refused = |error| Failure::from(StartError::Store { path: data_dir.clone(), error });
    if !data_dir.is_dir() {
        return Err(Failure::file(data_dir, &std::io::ErrorKind::NotFound.into()));
    }
    report_panics_as_damage(data_dir.clone());
    let disk = DirectoryDisk::open(data_dir).map_err(refused)?;
    match &command {
        Command::Inspect(_) => inspect(&disk, out, refused),
        Command::Verify(_) => verify(&disk, out, refused),
        Command::Export(args) => export::run(args, &disk, out, refused),
        Command::SetAside(_) => {
            if !data_dir.join(META_FILE).exists() {
                let failure = Failure::new(
                    DATA_DIR,
                    format!("{} is not a data directory", data_dir.display()),
                );
                return Err(
                    failure.hint("mount its disk, or start the node with an empty directory")
                );
            }
            let moved = move_aside(&disk).map_err(refused)?;
            let directory = data_dir.join(moved).display().to_string();
            if out.is_json() {
                out.document(&json!({ "directory": directory }))
            } else {
                out.line(directory)
            }
        }
    }
}

/// Silences the panics of redb on damaged pages, which the store returns as errors. One that would
/// abort ends the command.
fn report_panics_as_damage(data_dir: PathBuf) {
    let earlier_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if !damage::is_guarded() {
            earlier_hook(panic);
        } else if damage::note_panic().is_some() {
            note(Failure::new(
                DAMAGED,
                format!("a file in {} is damaged; the output is incomplete", data_dir.display()),
            ));
            std::process::exit(1);
        }
    }));
}

/// Sets the files aside, and returns the name of their directory.
fn move_aside(disk: &DirectoryDisk) -> Result<String, OpenError> {
    let failed = |error: std::io::Error| OpenError::Disk(error.into());
    let earlier = set_aside::numbers(disk).map_err(failed)?;
    // The node may have begun a move itself.
    set_aside::finish(disk).map_err(failed)?;
    if set_aside::numbers(disk).map_err(failed)? == earlier {
        set_aside::begin(disk, None)?;
        set_aside::finish(disk).map_err(failed)?;
    }
    let new = set_aside::numbers(disk)
        .map_err(failed)?
        .into_iter()
        .find(|number| !earlier.contains(number));
    Ok(new.map(set_aside::name).unwrap_or_default())
}

fn inspect(
    disk: &DirectoryDisk,
    out: &mut Output,
    refused: impl Fn(OpenError) -> Failure,
) -> Result<(), Failure> {
    let store = StoppedStore::open(disk).map_err(&refused)?;
    let inspection = store.inspect().map_err(&refused)?;
    if out.is_json() {
        out.document(&document(&store.identity, &inspection))
    } else {
        print(&store.identity, &inspection, out)
    }
}

fn document(identity: &IdentityReport, inspection: &Inspection) -> Value {
    let files = inspection.files.iter().map(|FileSize { name, bytes, allocated_bytes }| {
    json!({ "name": name, "bytes": bytes, "allocated_bytes": allocated_bytes })
});
    json!({
        "node": identity.node.to_string(),
        "cluster": identity.cluster.map(|cluster| cluster.to_string()),
        "format": identity.format,
        "incarnation": identity.leases.incarnation.to_string(),
        "files": files.collect::<Vec<_>>(),
        "wal": {
            "mode": wal_mode(inspection.wal_mode),
            "records": inspection.wal_records_count,
            "segments": inspection.segments.iter().map(segment).collect::<Vec<_>>(),
        },
        "replay_from": inspection.at.replay_from.0,
        "plain_bytes": inspection.plain_bytes,
        "stored_bytes": inspection.stored_bytes,
        "pieces": inspection.pieces_count,
        "dictionaries": inspection.dictionaries_count,
        "partitions": inspection.partitions_count,
        "rows": inspection.rows_count,
        "hints": inspection.hints_count,
    })
}

fn print(
    identity: &IdentityReport,
    inspection: &Inspection,
    out: &mut Output,
) -> Result<(), Failure> {
    let cluster = identity.cluster.map(|cluster| cluster.to_string());
    out.line(format_args!("node         {}", identity.node))?;
    out.line(format_args!("cluster      {}", cluster.as_deref().unwrap_or("none")))?;
    out.line(format_args!("format       {}", identity.format))?;
    out.line(format_args!("incarnation  {}", identity.leases.incarnation))?;
    out.line(format_args!(
        "bytes        {} plain, {} stored",
        inspection.plain_bytes, inspection.stored_bytes
    ))?;
    out.line(format_args!("pieces       {}", inspection.pieces_count))?;
    out.line(format_args!("dictionaries {}", inspection.dictionaries_count))?;
    out.line(format_args!("hints        {}", inspection.hints_count))?;
    out.line(format_args!(
        "rows         {} in {}",
        inspection.rows_count,
        plural(inspection.partitions_count, "partition")
    ))?;
    let records = plural(inspection.wal_records_count, "record");
    let after = inspection.at.replay_from.0;
    let mode = wal_mode(inspection.wal_mode);
    out.line(format_args!("wal          {records} after lsn {after}, written {mode}"))?;
    let mut files =
        vec![["FILE", "BYTES", "ALLOCATED", "STATE", "LSNS"].map(str::to_owned).to_vec()];
    for FileSize { name, bytes, allocated_bytes } in &inspection.files {
        let segment = inspection.segments.iter().find(|segment| segment.name == *name);
        let lsns = segment
            .and_then(|segment| segment.records)
            .map(|(first, last)| format!("{}..{}", first.0, last.0));
        let state = segment.map_or("", |segment| state(segment.state));
        files.push(vec![
            name.clone(),
            bytes.to_string(),
            allocated_bytes.to_string(),
            state.to_owned(),
            lsns.unwrap_or_default(),
        ]);
    }
    out.table(&files)
}

fn segment(segment: &SegmentInfo) -> Value {
    json!({
        "name": segment.name,
        "bytes": segment.bytes,
        "epoch": segment.epoch,
        "state": state(segment.state),
        "lsns": segment.records.map(|(first, last)| [first.0, last.0]),
    })
}

const fn wal_mode(mode: WalMode) -> &'static str {
    match mode {
        WalMode::Direct => "direct",
        WalMode::Synced => "fdatasync",
    }
}

/// Describes a segment of a stopped store. Nothing is appended to it, so every segment that is not
/// free is needed.
const fn state(state: SegmentState) -> &'static str {
    match state {
        SegmentState::Free => "free",
        SegmentState::Full | SegmentState::Active => "needed",
    }
}

/// Reads and checks all data.
fn verify(
    disk: &DirectoryDisk,
    out: &mut Output,
    refused: impl Fn(OpenError) -> Failure,
) -> Result<(), Failure> {
    let damaged_file = match StoppedStore::check_pages(disk) {
        Ok(()) => None,
        Err(error @ OpenError::Damaged { .. }) => Some(error.to_string()),
        Err(error) => return Err(refused(error)),
    };
    let store = StoppedStore::open(disk).map_err(&refused)?;
    let bar = progress::count();
    let verified = store.verify(&mut |_, partitions_count| {
        bar.set_length(partitions_count as u64);
        bar.inc(1);
    });
    bar.finish_and_clear();
    if damaged_file.is_some() {
        // redb commits when it closes a file, and can abort on a damaged one.
        std::mem::forget(store);
    }
    let found = verified.map_err(&refused)?;

    let first_damage = found.first_damage().or(damaged_file);
    if out.is_json() {
        out.document(&verdict(&found, first_damage.as_deref()))?;
    } else {
        print_verdict(&found, out)?;
    }

    match first_damage {
        None => Ok(()),
        Some(damage) => Err(Failure::new(DAMAGED, damage)
            .hint("a node repairs this from other replicas when it meets the damage (docs/runbooks/damaged-disk.md)")),
    }
}

fn verdict(found: &Verification, first_damage: Option<&str>) -> Value {
    let rows = &found.rows;
    json!({
        "rows": rows.rows,
        "rows_bytes": rows.rows_bytes,
        "rows_damaged": rows.damaged_rows.len(),
        "partitions": rows.partitions,
        "ranges_wrong": rows.ranges_wrong.len() + rows.counts_wrong.len(),
        "feed_entries": rows.feed_entries,
        "feed_wrong": rows.feed_missing,
        "wal_records": found.wal_records_count,
        "wal_damage": found.wal_damage.len() as u64 + found.wal_records_wrong,
        "first_damage": first_damage,
    })
}

fn print_verdict(found: &Verification, out: &mut Output) -> Result<(), Failure> {
    let rows = &found.rows;
    let damaged = rows.damaged_rows.len();
    out.line(format_args!(
        "rows     {} ({} bytes), {damaged} damaged",
        rows.rows, rows.rows_bytes
    ))?;
    let wrong = rows.ranges_wrong.len() + rows.counts_wrong.len();
    out.line(format_args!("trees    {}, {wrong} wrong", plural(rows.partitions, "partition")))?;
    let feed_wrong = rows.feed_missing;
    let entries = plural_as(rows.feed_entries, "entry", "entries");
    out.line(format_args!("feed     {entries}, {feed_wrong} damaged or missing"))?;
    let wal_wrong = found.wal_damage.len() as u64 + found.wal_records_wrong;
    out.line(format_args!(
        "wal      {}, {} damaged",
        plural(found.wal_records_count, "record"),
        plural(wal_wrong, "place")
    ))
}
