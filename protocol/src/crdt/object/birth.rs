//! Births: which document a marker belongs to, when a key has held several.
//!
//! An offline phone marks Ada's booking of a room as paid. Meanwhile the office deletes it, and
//! creates Ben's under the same key. The patch must not change Ben's booking. So a whole write that
//! finds no document stores its *birth* in the marker, and later whole writes copy that. A writer
//! has seen this document if it has seen the birth.
//!
//! Two clients can create a key at once, and only one marker stays. The other client has not seen
//! that birth, but its document is the same one. So a birth also counts the dots that its write has
//! found. A reader of an earlier document has seen at most those, and a concurrent creator more.
//!
//! Shape: the marker's value is one to four MessagePack integers; see `Birth::encode`. A marker
//! from 0.3.0 is `{}`, and takes all patches.
//! Source: docs/design/data-model.md#delete-wins.

use bytes::Bytes;

use crate::causality::{Context, Dot};
use crate::id::Actor;
use crate::msgpack::{Reader, write_array, write_uint};
use crate::object::body::Body;
use crate::object::register::Entry;
use crate::object::{ContentType, MARKER_FIELD, Object, Operation, Value};
use crate::time::{Hlc, WallTime};

/// The write that has created a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Birth {
    /// The dot of the marker that it wrote.
    dot: Dot,
    date: Hlc,
    /// The number of dots in the context that it found.
    earlier_count: u64,
}

impl Birth {
    /// Returns `[earlier_count, actor, n, date]`. The creating write leaves out the last three,
    /// because they are those of its own entry.
    fn encode(earlier_count: u64, creation: Option<(Dot, Hlc)>) -> Bytes {
        let mut bytes = Vec::new();
        write_array(&mut bytes, if creation.is_some() { 4 } else { 1 });
        write_uint(&mut bytes, earlier_count);
        if let Some((dot, date)) = creation {
            for number in [dot.actor.0, dot.n, date.0] {
                write_uint(&mut bytes, number);
            }
        }
        bytes.into()
    }

    /// Reads the birth in the marker `entry`, whose dot is `dot`.
    pub(crate) fn decode(dot: Dot, entry: &Entry) -> Option<Self> {
        if entry.value.content_type != ContentType::MessagePack {
            return None;
        }
        let mut reader = Reader::new(&entry.value.bytes);
        let is_creation = reader.array().ok()? == 1;
        let mut next = || reader.uint().ok();
        let mut birth = Self { dot, date: entry.hlc, earlier_count: next()? };
        if !is_creation {
            birth.dot = Dot { actor: Actor(next()?), n: next()? };
            birth.date = Hlc(next()?).min(entry.hlc);
        }
        reader.finish().ok().map(|()| birth)
    }
}

impl Object {
    /// Returns whether a writer that has `seen` these writes has seen the present document, and not
    /// only an earlier one of the key.
    #[must_use]
    pub fn is_document_of(&self, seen: &Context) -> bool {
        self.known_birth().is_none_or(|birth| {
            seen.covers(birth.dot) || shared_count(seen, &self.context) > birth.earlier_count
        })
    }

    /// Returns whether the present document was created after `date`.
    #[must_use]
    pub fn is_born_after(&self, date: Hlc) -> bool {
        self.birth().is_some_and(|birth| birth.date > date)
    }

    /// Returns the context with the birth of the document. A copy can know the birth from a later
    /// marker alone.
    #[must_use]
    pub fn context_with_birth(&self) -> Context {
        let mut context = self.context.clone();
        if let Some(birth) = self.birth() {
            context.insert(birth.dot);
        }
        context
    }

    /// Returns the dot of the birth, if the key has held something before this document. The dots
    /// of a patch alone would then not show `is_document_of` which document they belong to.
    pub(super) fn rebirth(&self) -> Context {
        self.known_birth()
            .filter(|birth| birth.earlier_count > 0)
            .map(|birth| birth.dot)
            .into_iter()
            .collect()
    }

    /// Lets a whole write continue the document that this object shows at `wall`, or else create a
    /// new one. Binding does that by itself, from what its writer has observed.
    pub fn set_birth_in(&self, operation: &mut Operation, wall: WallTime) {
        let Operation::Patch(patch) = operation else { return };
        for (path, part) in &mut patch.parts {
            if path == &[MARKER_FIELD] {
                part.change_values(&|marker| *marker = self.next_marker(marker, wall));
            }
        }
    }

    /// Returns `marker` with the birth for a whole write at `wall`.
    pub(super) fn next_marker(&self, marker: &Value, wall: WallTime) -> Value {
        let expires_at = marker.expires_at;
        let present = self.marker().and_then(|field| latest_entry(field, wall));
        let bytes = match present.map(|(dot, entry)| Birth::decode(dot, entry)) {
            None => Birth::encode(shared_count(&self.context, &self.context), None),
            Some(Some(birth)) => Birth::encode(birth.earlier_count, Some((birth.dot, birth.date))),
            // The creation of a document from 0.3.0 is unknown.
            Some(None) => return Value { expires_at, ..Value::json("{}") },
        };
        Value { content_type: ContentType::MessagePack, bytes, expires_at }
    }

    /// Returns the birth if it is a write that this object has seen. A client can name any dot.
    fn known_birth(&self) -> Option<Birth> {
        self.birth().filter(|birth| self.context.covers(birth.dot))
    }

    fn birth(&self) -> Option<Birth> {
        let (dot, entry) = latest_entry(self.marker()?, WallTime(0))?;
        Birth::decode(dot, entry)
    }
}

/// Returns the latest entry of the marker that has not expired at `wall`.
fn latest_entry(marker: &Body, wall: WallTime) -> Option<(Dot, &Entry)> {
    let live = marker.written().filter(|(_, entry)| !entry.value.is_expired(wall));
    live.max_by_key(|(dot, entry)| (entry.hlc, *dot))
}

/// Returns how many dots both contexts list. Floors do not count: they also cover the documents
/// that the key held before tombstone GC removed its row.
fn shared_count(one: &Context, other: &Context) -> u64 {
    let listed = one.after(one.floor().max(other.floor()));
    let shared = listed.minus(&listed.minus(other));
    shared.ranges().fold(0, |count: u64, (_, lo, hi)| count.saturating_add(hi - lo))
}
