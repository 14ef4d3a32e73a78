//! Positions in a stream of events: each one as a short edit of the text before it.
//!
//! Why: a position has 170 characters for a collection, and thousands for a keyspace, but one event
//! changes little of it.
//! Shape: the text of a position can go on with *steps*, each after a `~`. A step gives one part a
//! new position. The step of a response's last row stays in the text, and that of any other row is
//! replaced by the next one. When the steps have become as long as the position before them, the
//! stream sends a whole position again.
//! Source: docs/design/requests.md#positions.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::codec;
use shoal_protocol::id::Lsn;
use shoal_protocol::watch::CursorContent;

use super::Stage;
use super::part::{HandledChanges, HandledRows, PartPosition, RowName};
use super::position::WatchPosition;

/// Writes the positions of one stream.
#[derive(Debug)]
pub struct PositionEditor {
    /// The position after the steps that stay.
    position: WatchPosition,
    /// The length of the whole position that was sent last.
    whole_length: usize,
    /// The length of the steps that stay.
    steps_length: usize,
    /// The step after those, which the next one replaces.
    last_step: String,
}

/// The text of a position: the first `kept` characters of the previous one, and then `added`.
#[derive(Debug, PartialEq, Eq)]
pub struct PositionEdit {
    /// The number of characters that stay.
    pub kept: usize,
    /// The text that follows them.
    pub added: String,
}

impl PositionEditor {
    /// Begins after a whole position, whose text has `length` characters.
    #[must_use]
    pub const fn new(position: WatchPosition, length: usize) -> Self {
        Self { position, whole_length: length, steps_length: 0, last_step: String::new() }
    }

    /// Returns the edit that leads to the position after an event. `ends_response` says whether
    /// that is the last row of its response. Returns `None` if it is time for a whole position.
    pub fn edit(&mut self, next: &PartPosition, ends_response: bool) -> Option<PositionEdit> {
        if self.steps_length >= self.whole_length.min(STEPS_LENGTH_MAX) {
            return None;
        }
        let step = PositionStep::to(next, &self.position)?;
        let step = format!("{SEPARATOR}{}", URL_SAFE_NO_PAD.encode(codec::encode(&step)));

        // The steps of one response differ only at their end, where the key is.
        let pairs = step.bytes().zip(self.last_step.bytes());
        let shared = pairs.take_while(|(new, old)| new == old).count();
        let kept = self.whole_length + self.steps_length + shared;
        let edit = PositionEdit { kept, added: step[shared..].to_owned() };

        if ends_response {
            self.position.set(next.clone());
            self.steps_length += step.len();
            self.last_step.clear();
        } else {
            self.last_step = step;
        }
        Some(edit)
    }
}

/// Applies the text of one step, without its separator. Returns `None` if it is damaged.
pub(super) fn apply(position: &mut WatchPosition, text: &str) -> Option<()> {
    let step: PositionStep = codec::decode(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()?;
    position.set(step.after(position)?);
    Some(())
}

/// The new position of one part. The names of rows come last, because they change most often.
#[derive(Serialize, Deserialize)]
struct PositionStep {
    part: u16,
    cursor: CursorChange,
    is_listing: bool,
    /// The cursor of the listing.
    page: Option<Bytes>,
    changes: Option<(CursorChange, RowName)>,
    listed: Option<RowName>,
}

/// A cursor, compared with the part's previous one.
#[derive(Serialize, Deserialize)]
enum CursorChange {
    /// The cursor names the same replicas, and only their places in the change feeds differ.
    #[serde(rename = "m")]
    Moved(Vec<Lsn>),
    #[serde(rename = "r")]
    Replaced(Bytes),
}

impl PositionStep {
    /// Returns the step from `position` to `next`; `None` if the part has no cursor in one of them.
    fn to(next: &PartPosition, position: &WatchPosition) -> Option<Self> {
        let previous = position.stages[usize::from(next.part)].cursor()?;
        let (is_listing, page) = match &next.stage {
            Stage::Listing { page, .. } => (true, page.clone()),
            Stage::Beginning { .. } | Stage::Following { .. } => (false, None),
        };
        let HandledRows { listed, changes } = next.handled.clone();
        Some(Self {
            part: next.part,
            cursor: CursorChange::to(next.stage.cursor()?, previous),
            is_listing,
            page,
            changes: changes
                .map(|handled| (CursorChange::to(&handled.until, previous), handled.last)),
            listed,
        })
    }

    /// Returns the part's position after this step.
    fn after(self, position: &WatchPosition) -> Option<PartPosition> {
        let previous = position.stages.get(usize::from(self.part))?.cursor()?;
        let cursor = self.cursor.after(previous)?;
        let stage = if self.is_listing {
            Stage::Listing { cursor, page: self.page }
        } else {
            Stage::Following { cursor }
        };
        let changes = match self.changes {
            Some((until, last)) => Some(HandledChanges { until: until.after(previous)?, last }),
            None => None,
        };
        Some(PartPosition {
            part: self.part,
            stage,
            handled: HandledRows { listed: self.listed, changes },
        })
    }
}

impl CursorChange {
    fn to(cursor: &Bytes, previous: &Bytes) -> Self {
        let lsns = CursorContent::decode(cursor).map(|content| content.lsns()).unwrap_or_default();
        if moved(previous, &lsns).as_ref() == Some(cursor) {
            Self::Moved(lsns)
        } else {
            Self::Replaced(cursor.clone())
        }
    }

    fn after(self, previous: &Bytes) -> Option<Bytes> {
        match self {
            Self::Moved(lsns) => moved(previous, &lsns),
            Self::Replaced(cursor) => Some(cursor),
        }
    }
}

/// Returns `cursor` with these places in the change feeds of its replicas.
fn moved(cursor: &Bytes, lsns: &[Lsn]) -> Option<Bytes> {
    Some(CursorContent::decode(cursor)?.with_lsns(lsns)?.encode())
}

/// Comes before each step. It is safe in URLs, and not a character of base64url.
pub(super) const SEPARATOR: char = '~';
/// The longest text of steps. With the position of a keyspace, it must fit into a request's
/// headers.
const STEPS_LENGTH_MAX: usize = 4 << 10;
