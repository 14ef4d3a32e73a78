//! The option `--plain` of `export` and `watch`: a key with its content as plain JSON, and the time
//! of its change.
//!
//! Shape: `{collection?, key, value, conflicts?, lifetime?, version?, written_at?, seen_at?}`,
//! which is a row of `find --json` with times. A deleted key has `"deleted": true` and no `value`.
//! Source: docs/design/data-model.md#timestamps.

use std::io;

use serde::Serialize;
use serde_json::value::RawValue;
use shoal_client::lifetime::Lifetime;
use shoal_client::{FieldPath, Row, View};
use shoal_protocol::object::Conflict;
use shoal_protocol::query::Query;
use shoal_protocol::time::WallTime;
use shoal_server::json::record::Name;
use shoal_server::json::reports::Versioning;

use crate::terminal::value::iso_time;

/// One line of plain JSON.
#[derive(Serialize)]
pub(crate) struct PlainRow {
    #[serde(skip_serializing_if = "Option::is_none")]
    collection: Option<Name>,
    key: Name,
    #[serde(flatten)]
    content: PlainContent,
    #[serde(skip_serializing_if = "Option::is_none")]
    conflicts: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lifetime: Option<Lifetime>,
    #[serde(flatten)]
    versioning: Versioning,
    #[serde(skip_serializing_if = "Option::is_none")]
    written_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    seen_at: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum PlainContent {
    Value(Box<RawValue>),
    /// A part of the value. It has another name, so that no program takes it for the document.
    Fields(Box<RawValue>),
    Deleted(bool),
}

impl PlainRow {
    pub(crate) fn of(row: &Row, conflict: Conflict) -> io::Result<Self> {
        let view = row.view.as_ref().unwrap_or(&View::Absent);
        let document = shoal_client::value::plain(view);
        let conflicts = document.as_ref().and_then(|document| document.conflicts_json());
        let content = match document {
            Some(document) => PlainContent::Value(RawValue::from_string(document.json)?),
            None => PlainContent::Deleted(true),
        };
        Ok(Self {
            collection: (!row.collection.is_empty()).then(|| Name::of(&row.collection)),
            key: Name::of(&row.key),
            content,
            conflicts: conflicts.map(RawValue::from_string).transpose()?,
            lifetime: Lifetime::under(conflict, view, row.lifetime),
            versioning: Versioning::new(row.version, row.lease),
            written_at: row.written_at.and_then(time_text),
            seen_at: None,
        })
    }

    /// Keeps only these fields, as `find --select` does. Without any, it keeps all.
    pub(crate) fn select(self, paths: &[FieldPath]) -> io::Result<Self> {
        let PlainContent::Value(value) = &self.content else { return Ok(self) };
        if paths.is_empty() {
            return Ok(self);
        }
        let query = Query { select: paths.to_vec(), ..Query::default() };
        let fields = RawValue::from_string(query.project_json(value.get()))?;
        Ok(Self { content: PlainContent::Fields(fields), conflicts: None, lifetime: None, ..self })
    }

    /// Adds the time at which a watch has received the change.
    pub(crate) fn seen_at(self, time: WallTime) -> Self {
        Self { seen_at: time_text(time), ..self }
    }

    pub(crate) fn line(&self) -> io::Result<String> {
        Ok(serde_json::to_string(self)?)
    }
}

/// Formats the time of a change, which databases and spreadsheets then read as a time.
pub(crate) fn time_text(time: WallTime) -> Option<String> {
    iso_time(time.0.try_into().ok()?)
}
