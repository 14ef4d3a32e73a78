//! `shoal store export`: prints one node's copy of a keyspace from its files, as records for
//! `shoal import`.

use std::mem::ManuallyDrop;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use shoal_core::cluster::metadata::MetadataState;
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::object::{Conflict, Object, View};
use shoal_protocol::time::WallTime;
use shoal_server::json::record;
use shoal_server::os::disk::DirectoryDisk;
use shoal_storage::engine::OpenError;
use shoal_storage::engine::inspect::StoppedStore;

use crate::terminal::failure::{DAMAGED, Failure, NOT_FOUND};
use crate::terminal::output::Output;

#[derive(Debug, clap::Args)]
pub(crate) struct ExportArgs {
    /// The data directory, or a directory `set-aside-N` in it.
    pub(super) data_dir: PathBuf,
    /// The name of the keyspace.
    keyspace: String,
}

pub(super) fn run(
    args: &ExportArgs,
    disk: &DirectoryDisk,
    out: &mut Output,
    refused: impl Fn(OpenError) -> Failure,
) -> Result<(), Failure> {
    // redb commits when it closes a file, and can abort on a damaged one. So the store stays open.
    let store = ManuallyDrop::new(StoppedStore::open(disk).map_err(&refused)?);
    let state =
        MetadataState::from_blobs(&store.blobs).map_err(|error| Failure::new(DAMAGED, error))?;
    let Some(info) = state.keyspace_by_name(&KeyspaceName::new(args.keyspace.as_str())?) else {
        let names: Vec<String> =
            state.keyspaces().values().map(|info| info.name.to_string()).collect();
        let unknown =
            Failure::new(NOT_FOUND, format!("these files have no keyspace `{}`", args.keyspace));
        return Err(unknown.hint(format!("their keyspaces are [{}]", names.join(", "))));
    };

    let mut printed = Ok(());
    let exported = store.export(info.id, &mut |place, object| {
        printed = print(&place, &object, info.spec.conflict(), out);
        if printed.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    printed?;
    let is_whole = exported.map_err(&refused)?;
    if is_whole {
        return Ok(());
    }
    Err(Failure::new(
        DAMAGED,
        "the files are damaged; the rows that could be reached were exported",
    )
    .hint("`shoal store verify` shows the damage"))
}

fn print(
    place: &Place,
    object: &Object,
    conflict: Conflict,
    out: &mut Output,
) -> Result<(), Failure> {
    let wall = WallTime(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() * 1_000);
    // A hint can have the fields of a patch without the marker of their document.
    let shown_as = if conflict.is_lww() { Conflict::Lww } else { conflict };
    let view = object.client_view(shown_as, wall);
    let lifetime = object.document_lifetime(shown_as, wall);
    if view != View::Absent {
        for line in record::saved_lines(&place.collection, &place.key, &view, lifetime) {
            out.json(&record::marked(&line, conflict))?;
        }
    }
    Ok(())
}
