//! The definitions of indexes in a backup. Their entries are not saved, because nodes derive them from the rows.

use serde::{Deserialize, Serialize};
use shoal_client::{Client, FieldPath, IndexInfo, IndexSpec, Keyspace};
use shoal_protocol::address::{KeyspaceName, decode_part, encode_part};

use crate::terminal::failure::Failure;
use crate::terminal::output::note;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedIndex {
    name: String,
    /// Percent-encoded; empty for all collections.
    collection: String,
    /// Older backups do not escape commas.
    path: String,
    across: bool,
}

/// Returns the indexes of a keyspace; none if it was just dropped.
pub(super) async fn read(client: &Client, keyspace: &KeyspaceName) -> Result<Vec<SavedIndex>, Failure> {
    let saved = |info: IndexInfo| {
        let IndexSpec { collection, path, across } = info.index.spec;
        SavedIndex { name: info.index.name, collection: encode_part(&collection), path: path.to_string(), across }
    };
    match async { client.keyspace(keyspace.as_str()).await?.indexes().await }.await {
        Err(error) if error.code() == "unknown_keyspace" => Ok(Vec::new()),
        indexes => Ok(indexes?.into_iter().map(saved).collect()),
    }
}

/// Creates indexes. Those that the keyspace has already take precedence.
pub(super) async fn restore(indexes: &[SavedIndex], keyspace: &Keyspace) -> Result<(), Failure> {
    for SavedIndex { name, collection, path, across } in indexes {
        let Ok(parsed) = FieldPath::parse(path).or_else(|_| FieldPath::parse(&path.replace(',', r"\,"))) else {
            note(format_args!("warning: the index {name} was not restored: `{path}` is not a valid path"));
            continue;
        };
        let spec = IndexSpec { collection: decode_part(collection).into(), path: parsed, across: *across };
        match keyspace.create_index(name, spec).await {
            Err(error) if matches!(error.code(), "bad_request" | "limit") => {
                note(format_args!("warning: the index {name} of `{path}` was not restored: {error}"));
            }
            created => drop(created?),
        }
    }
    Ok(())
}
