//! Finds the live documents in CouchDB's `_all_docs`, and in the files of couchbackup and
//! pouchdb-dump.
//!
//! Shape: a backup has all leaf revisions of a document, one after the other. As in CouchDB, the
//! winner is the one that is not deleted and has the highest number, then the highest hash. The
//! others are *obsolete*. A document stays as it is written.

use std::io;

use super::columns::{ObjectMembers, member};
use super::{InputRow, RowSource};
use crate::bulk::import::decoding::invalid;
use crate::bulk::import::notes::InputNotes;

/// Returns the member with the rows, if these are the members of a response of `_all_docs`.
pub(super) fn rows_member(names: &[String]) -> Option<&'static str> {
    let is_known =
        |name: &String| ["total_rows", "offset", "update_seq", "rows"].contains(&name.as_str());
    (names.iter().all(is_known) && names.iter().any(|name| name == "rows")).then_some("rows")
}

/// Returns whether these are the members of the first line of pouchdb-dump. Its other lines have
/// `DUMP_ROWS`, or only a sequence number.
pub(super) fn is_dump_header(names: &[String]) -> bool {
    ["db_type", "db_info"].iter().all(|wanted| names.iter().any(|name| name == wanted))
}

/// The member that has the documents in a line of pouchdb-dump.
pub(super) const DUMP_ROWS: &str = "docs";

/// Returns whether the first row of an input is one of CouchDB.
pub(super) fn recognizes(row: &str) -> bool {
    let is_listed = member(row, "key").is_some_and(|key| member(row, "id") == Some(key))
        && in_value(row, "rev").is_some();
    let document =
        member(row, "doc").filter(|document| member(document, "_id") == member(row, "id"));
    is_listed || is_marker(row) || revision(row).or_else(|| revision(document?)).is_some()
}

/// Returns the documents of these rows.
pub(super) fn documents(mut rows: RowSource, notes: InputNotes) -> RowSource {
    let mut ahead = None;
    Box::new(move || {
        let row = if ahead.is_some() { ahead.take() } else { next_document(&mut rows)? };
        let Some((number, Ok(Some(document)))) = row else { return Ok(row) };

        // The better of two revisions takes the place of the second, where it meets the third.
        ahead = next_document(&mut rows)?;
        if let Some((_, Ok(Some(next)))) = &mut ahead
            && member(next, "_id") == member(&document, "_id")
            && revision(next) != revision(&document)
        {
            if rank(&document, next) > rank(next, &document) {
                *next = document;
            }
            return Ok(Some((number, Ok(None))));
        }
        if !is_live(&document) {
            return Ok(Some((number, Ok(None))));
        }

        if lacks_attachments(&document) {
            notes.add(number, STUBS);
        }
        if member(&document, "_id").is_some_and(|id| id.starts_with("\"_design/")) {
            notes.add(number, DESIGN);
        }
        Ok(Some((number, Ok(Some(document)))))
    })
}

/// Returns whether a document only describes one of its attachments.
fn lacks_attachments(document: &str) -> bool {
    let attachments = member(document, "_attachments").unwrap_or("{}");
    serde_json::from_str(attachments).is_ok_and(|ObjectMembers(attachments)| {
        attachments.iter().any(|(_, attachment)| member(attachment.get(), "data").is_none())
    })
}

fn next_document(rows: &mut RowSource) -> io::Result<Option<InputRow>> {
    loop {
        let next = rows()?;
        let Some((number, Ok(Some(row)))) = next else { return Ok(next) };
        let document = if member(&row, "_id").is_some() {
            Ok(Some(row))
        } else if let Some(document) =
            member(&row, "doc").filter(|document| member(document, "_id").is_some())
        {
            Ok(Some(document.to_owned()))
        } else if in_value(&row, "deleted") == Some("true") || member(&row, "doc") == Some("null") {
            Ok(None)
        } else if is_marker(&row) {
            continue;
        } else if in_value(&row, "rev").is_some() {
            return Err(invalid(
                "the rows have no documents; request `_all_docs?include_docs=true`",
            ));
        } else {
            Err("expected a document with `_id`; if the rows are inside this object, name them with --rows".to_owned())
        };
        return Ok(Some((number, document)));
    }
}

/// Returns whether couchbackup has written this row about itself.
fn is_marker(row: &str) -> bool {
    member(row, "marker") == Some(r#""@cloudant/couchbackup:resume""#)
        || (member(row, "name") == Some(r#""@cloudant/couchbackup""#)
            && member(row, "mode").is_some())
}

fn in_value<'a>(row: &'a str, name: &str) -> Option<&'a str> {
    member(member(row, "value")?, name)
}

/// Returns how a revision compares with another one of its document. A descendant wins even if it
/// is a deletion.
fn rank<'a>(document: &'a str, other: &str) -> (bool, bool, Option<(u64, &'a str)>) {
    let history = member(document, "_revisions").and_then(|revisions| member(revisions, "ids"));
    let descends = history
        .zip(revision(other))
        .is_some_and(|(ids, (_, hash))| ids.contains(&format!("\"{hash}\"")));
    (descends, is_live(document), revision(document))
}

fn is_live(document: &str) -> bool {
    member(document, "_deleted") != Some("true")
}

fn revision(document: &str) -> Option<(u64, &str)> {
    let (number, hash) =
        member(document, "_id").and(member(document, "_rev"))?.trim_matches('"').split_once('-')?;
    Some((number.parse().ok()?, hash))
}

const STUBS: &str = "the content of the document's attachments is not in the file, and is not imported; dump with `attachments=true`";
const DESIGN: &str =
    "a design document is an ordinary row in Shoal; its views and rules have no effect";
