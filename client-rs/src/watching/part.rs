//! The position of one part of a watch, also in the middle of a response.
//!
//! Why: a response has up to 500 rows and one cursor. A job that handles 100 rows in each run must
//! still get further.
//! Shape: a position in the middle keeps the cursor from before the response, and names the last
//! row that was handled. A watch that continues there repeats the request, and leaves out the rows
//! up to that one.
//! Source: docs/design/requests.md#positions.
//! Invariant: a row is left out only if its change was handled, or will be reported again.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::client::Row;
use shoal_protocol::watch::CursorContent;

use super::{Stage, WatchEvent};

/// The position of one part, after one event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartPosition {
    pub(super) part: u16,
    pub(super) stage: Stage,
    pub(super) handled: HandledRows,
}

/// The rows of the next responses that were handled already.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HandledRows {
    /// The last row that was handled of the next page of the content.
    pub(super) listed: Option<RowName>,
    pub(super) changes: Option<HandledChanges>,
}

/// The changes after a cursor that were handled: those of the rows up to `last`, as far as `until`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HandledChanges {
    /// The cursor of the response that was handled in part.
    pub(super) until: Bytes,
    pub(super) last: RowName,
}

/// The collection and the key of a row.
pub(super) type RowName = (Bytes, Bytes);

impl HandledRows {
    pub(super) const fn is_empty(&self) -> bool {
        self.listed.is_none() && self.changes.is_none()
    }
}

/// Returns the name of an event's row, if it has one.
pub(super) fn row_name(event: &WatchEvent) -> Option<RowName> {
    let WatchEvent::Changed(Row { collection, key, .. }) = event else { return None };
    Some((collection.clone(), key.clone()))
}

/// Removes the rows up to `last` from a page of the content. Changes of these rows follow the
/// listing in any case.
pub(super) fn skip_listed(events: &mut Vec<WatchEvent>, last: &RowName) {
    // If that row was deleted meanwhile, the whole page comes again.
    if let Some(index) = events.iter().position(|event| row_name(event).as_ref() == Some(last)) {
        events.drain(..=index);
    }
}

/// Removes the changes that were handled from a response with `cursor`. Returns the cursor at which
/// the watch goes on.
pub(super) fn skip_changes(
    events: &mut Vec<WatchEvent>,
    cursor: Bytes,
    handled: &HandledChanges,
) -> Bytes {
    let (Some(new), Some(old)) =
        (CursorContent::decode(&cursor), CursorContent::decode(&handled.until))
    else {
        return cursor;
    };
    events.retain(|event| row_name(event).is_none_or(|name| name > handled.last));

    // The new response can reach further than the old one, and a row that is left out may have
    // changed again in between. So the watch goes on no further than both.
    new.earlier_of(&old).encode()
}
