//! The errors of requests, and their HTTP statuses.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use shoal_client::Error;

pub(crate) enum ShopError {
    NotFound,
    Invalid(&'static str),
    EmailTaken,
    IdTaken,
    SoldOut { sku: String },
    Database(Error),
}

impl From<Error> for ShopError {
    fn from(error: Error) -> Self {
        Self::Database(error)
    }
}

impl IntoResponse for ShopError {
    fn into_response(self) -> Response {
        let (status, message) = match self {
            Self::NotFound => (StatusCode::NOT_FOUND, "not found".into()),
            Self::Invalid(reason) => (StatusCode::BAD_REQUEST, reason.into()),
            Self::EmailTaken => (StatusCode::CONFLICT, "this address has an account".into()),
            Self::IdTaken => (StatusCode::CONFLICT, "this id is in use".into()),
            Self::SoldOut { sku } => (StatusCode::CONFLICT, format!("{sku} is sold out")),
            // The message of an error can quote stored data, so callers get only its code.
            Self::Database(error) => (status_of(&error), error.code().into()),
        };
        (status, message).into_response()
    }
}

fn status_of(error: &Error) -> StatusCode {
    if error.is_retryable() {
        // Nothing was stored, so any request can be repeated.
        return StatusCode::SERVICE_UNAVAILABLE;
    }
    if error.may_have_happened() {
        // Only a `PUT` or a `DELETE` can be repeated. After a `POST`, read first.
        return StatusCode::GATEWAY_TIMEOUT;
    }
    match error.code() {
        "not_found" => StatusCode::NOT_FOUND,
        "bad_request" | "config" | "limit" => StatusCode::BAD_REQUEST,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
