//! Writes the content of a key that was read: as a record, as a document, or as its bytes.
//!
//! Invariant: bytes never leave with the type that their writer has named. A browser would run the
//! scripts of `text/html` with the origin of the console.

use axum::body::Body;
use axum::http::HeaderValue;
use axum::http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse, Response};
use serde_json::value::{RawValue, to_raw_value};
use shoal_protocol::address::Place;
use shoal_protocol::object::{Conflict, ContentType, DocumentLifetime, View};

use super::parameters::Representation;
use super::{JSON, Problem};
use crate::json::document::DocumentRow;
use crate::json::record::RecordDocument;
use crate::json::reports::Versioning;

/// A key that has content.
pub(super) struct ShownKey {
    pub(super) place: Place,
    pub(super) view: View,
    pub(super) conflict: Conflict,
    pub(super) lifetime: Option<DocumentLifetime>,
    pub(super) context: String,
    pub(super) versioning: Versioning,
    /// Whether fewer replicas were asked than the keyspace requires.
    pub(super) weak: bool,
    pub(super) representation: Representation,
}

impl ShownKey {
    /// Writes the record or the document.
    pub(super) fn json(self) -> Result<Box<RawValue>, Problem> {
        let Self { place, view, conflict, lifetime, context, versioning, weak, representation } =
            self;
        let Place { collection, key, .. } = &place;
        let text = match representation {
            Representation::Record => {
                let row = RecordDocument::new(collection, key, &view, Some(context));
                to_raw_value(
                    &row.expiring(conflict, &view, lifetime).versioned(versioning).weak(weak),
                )
            }
            Representation::Document => {
                let row = DocumentRow::new(collection, key, &view, Some(context));
                to_raw_value(
                    &row.expiring(conflict, &view, lifetime).versioned(versioning).weak(weak),
                )
            }
        };
        text.map_err(Problem::damaged)
    }

    /// Responds with the record or the document.
    pub(super) fn response(self) -> Result<Response, Problem> {
        let mut response = Response::new(Box::<str>::from(self.json()?).into_string().into());
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
        Ok(response)
    }

    /// Responds with the bytes, if the key has exactly one value, and that is not JSON. Any other
    /// content is a record or a document, so that no sibling is hidden.
    pub(super) fn bytes_response(self) -> Result<Response, Problem> {
        if let View::Register { values } = &self.view
            && let [value] = values.as_slice()
            && value.content_type != ContentType::Json
        {
            let headers =
                [(CONTENT_TYPE, "application/octet-stream"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
            return Ok((headers, Body::from(value.bytes.clone())).into_response());
        }
        self.response()
    }
}
