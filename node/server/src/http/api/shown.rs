//! Shows a row that the node has read: as a record, as a document, or as its bytes.
//!
//! Invariant: bytes never leave with the type that their writer has named. A browser would run the
//! scripts of `text/html` with the origin of the console.

use axum::body::Body;
use axum::http::HeaderValue;
use axum::http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse, Response};
use shoal_protocol::client::{KeyspaceSpec, Row};
use shoal_protocol::object::{ContentType, Object, Skim, View};
use shoal_protocol::time::WallTime;

use super::parameters::Representation;
use super::{JSON, Problem, context};
use crate::json::reports::Versioning;
use crate::json::row::JsonRow;

/// How a request shows the rows of a keyspace.
#[derive(Clone, Copy)]
pub(super) struct RowForm {
    pub(super) spec: KeyspaceSpec,
    pub(super) representation: Representation,
    /// Values that have expired by then are left out.
    pub(super) now: WallTime,
}

/// A row that is ready to be written.
pub(super) struct ShownKey<'a> {
    pub(super) row: JsonRow<'a>,
    representation: Representation,
}

impl RowForm {
    /// Finds what a row shows. One that came without its object shows only its key.
    pub(super) fn read(self, row: &Row) -> Result<ShownKey<'_>, Problem> {
        let conflict = self.spec.conflict();
        let mut context = row.context.clone();
        let mut versioning = Versioning::default();

        let content = if row.object.is_empty() {
            Skim::of_view(View::Absent, None)
        } else if self.spec.kind.has_versions() {
            // The ledger beside the value has its version and its expiry. Decoding copies neither.
            let object = Object::decode_shared(&row.object).map_err(Problem::damaged)?;
            versioning = Versioning::of(&object);
            Skim::of_view(object.client_view(conflict, self.now), None)
        } else {
            let skim = Skim::of(&row.object, conflict, self.now).map_err(Problem::damaged)?;
            context = context.map(|sealed| context::of_read(&sealed, &skim)).transpose()?;
            skim
        };

        let Row { collection, key, .. } = row;
        let row = JsonRow { collection, key, content, conflict, context, versioning, weak: false };
        Ok(ShownKey { row, representation: self.representation })
    }
}

impl ShownKey<'_> {
    /// Appends the record or the document.
    pub(super) fn write(self, out: &mut String) {
        match self.representation {
            Representation::Record => self.row.write_record(out),
            Representation::Document => self.row.write_document(out),
        }
    }

    /// Returns the record or the document between two texts.
    pub(super) fn between(self, before: &str, after: &str) -> String {
        let mut text = String::with_capacity(self.row.content.input.len() + MEMBERS_BYTES);
        text.push_str(before);
        self.write(&mut text);
        text.push_str(after);

        // Only the length counts in the client's share of the memory.
        text.shrink_to_fit();
        text
    }

    /// Responds with the record or the document.
    pub(super) fn response(self) -> Response {
        let mut response = Response::new(self.between("", "").into());
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
        response
    }

    /// Responds with the bytes, if the key has exactly one value, and that is not JSON. Any other
    /// content is a record or a document, so that no sibling is hidden.
    pub(super) fn bytes_response(self) -> Response {
        if let Some(value) = self.row.content.only_value()
            && value.content_type != ContentType::Json
        {
            let headers =
                [(CONTENT_TYPE, "application/octet-stream"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
            return (headers, Body::from(value.bytes)).into_response();
        }
        self.response()
    }
}

/// Bytes that usual names, a usual context and the names of the members add to the JSON of a row.
pub(super) const MEMBERS_BYTES: usize = 256;
