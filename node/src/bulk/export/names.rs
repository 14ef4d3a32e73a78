//! Checks that the collection and the fields that an export names exist.
//!
//! Why: neither is declared anywhere, so a misspelt one matches nothing. The export would succeed,
//! and replace a good file by an empty one.
//! Invariant: a range of keys or a condition without matches is no mistake.

use futures_util::StreamExt;
use serde_json::Value;
use shoal_client::{FieldPath, Filter, Keyspace, Scan};

use super::Args;
use crate::terminal::failure::{Failure, NOT_FOUND};

/// Fails if the collection has no key, or if none of its rows has a named field.
pub(super) async fn check(args: &Args, keyspace: &Keyspace) -> Result<(), Failure> {
    let address = args.rows.address();
    let mut paths: Vec<_> = args.select.concat().iter().map(FieldPath::to_string).collect();
    if !args.rows.has_collection() && paths.is_empty() && !args.filter.is_given() {
        return Ok(());
    }

    // An empty keyspace exists, but shows nothing about its fields.
    let all_rows = args.rows.all_rows(keyspace)?;
    if is_empty(all_rows.clone()).await? {
        if !args.rows.has_collection() {
            return Ok(());
        }
        let failure = Failure::new(NOT_FOUND, format!("{address} has no keys"));
        return Err(
            failure.hint(format!("`shoal ls {}` lists the collections", keyspace.info().name))
        );
    }

    let filter = args.filter.read()?;
    if let Some(conditions) = filter.where_json().map_err(shoal_client::Error::from)? {
        // A match shows that most fields are real, and its query can use an index.
        let has_match = !is_empty(args.rows.scan_in(keyspace)?.filter(filter)).await?;
        add_paths(&serde_json::from_str(&conditions).unwrap_or_default(), has_match, &mut paths);
    }
    for path in paths.iter().filter(|path| *path != "__key__") {
        if is_empty(all_rows.clone().filter(Filter::new().exists(path, true))).await? {
            return Err(Failure::new(
                NOT_FOUND,
                format!("no row of {address} has the field `{path}`"),
            ));
        }
    }
    Ok(())
}

/// Returns whether a scan certainly has no row. The export may need fewer rights than this scan, or
/// an order that needs no index.
async fn is_empty(scan: Scan) -> Result<bool, Failure> {
    let mut rows = scan.keys_only().limit(1).rows();
    match rows.next().await {
        None => Ok(rows.is_complete()),
        Some(Ok(_)) => Ok(false),
        Some(Err(error)) if matches!(error.code(), "forbidden" | "needs_index" | "limit") => {
            Ok(false)
        }
        Some(Err(error)) => Err(error.into()),
    }
}

/// Adds the fields that conditions name, except those that a match of all conditions must have.
fn add_paths(conditions: &Value, has_match: bool, paths: &mut Vec<String>) {
    for (name, tests) in conditions.as_object().into_iter().flatten() {
        if let Some(branches) = tests.as_array().filter(|_| name == "or") {
            for branch in branches {
                add_paths(branch, false, paths);
            }
            continue;
        }

        // `ne` is also true of a missing field. `exists: false` asks for one.
        let is_in_doubt = !has_match || tests.get("ne").is_some();
        if is_in_doubt && tests["exists"] != false {
            paths.push(name.clone());
        }
    }
}
