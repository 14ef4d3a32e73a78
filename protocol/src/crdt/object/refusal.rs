//! The errors that a client gets when an object refuses its operation.

use super::{BindError, CROWDED_GAPS_MAX, JSON_DEPTH_MAX, PatchError, ValidationError};
use crate::error::RequestError;

/// Converts the refusal of an operation to the client's error.
impl From<ValidationError> for RequestError {
    fn from(error: ValidationError) -> Self {
        let limit = |limit: &str, actual: usize, max: usize| Self::Limit {
            limit: limit.into(),
            actual: actual as u64,
            max: max as u64,
        };
        match error {
            ValidationError::WrongType { live, wanted, field } => {
                Self::WrongType { found: live, wanted, field }
            }
            ValidationError::JsonTooDeep { depth } => limit("json_depth", depth, JSON_DEPTH_MAX),
            ValidationError::ValueTooLarge { bytes, bytes_max } => limit("value", bytes, bytes_max),
            ValidationError::TooManySiblings { count, count_max } => {
                limit("siblings", count, count_max)
            }
            ValidationError::TooDeep { depth, depth_max } => limit("depth", depth, depth_max),
            ValidationError::ObjectTooLarge { bytes, bytes_max } => {
                limit("object", bytes, bytes_max)
            }
            ValidationError::TooManySessions { count, count_max } => {
                limit("actors", count, count_max)
            }
            ValidationError::PathTooLong { bytes, bytes_max } => limit("path", bytes, bytes_max),
            ValidationError::TooManyRemovals { bytes, bytes_max } => {
                limit("removals", bytes, bytes_max)
            }
            ValidationError::TooManyGaps { count, count_max } => limit("ranges", count, count_max),
        }
    }
}

impl From<BindError> for RequestError {
    fn from(error: BindError) -> Self {
        if let BindError::Patch(error) = error {
            error.into()
        } else if error == BindError::TooDeep {
            PatchError::TooDeep.into()
        } else {
            Self::BadRequest { reason: error.to_string() }
        }
    }
}

impl RequestError {
    /// Returns whether a write was refused because its key has many gaps of other sessions. A write
    /// without a session leaves no such gap, so a client that can fall back is told `Crowded`
    /// instead.
    #[must_use]
    pub fn is_crowding_by_gaps(&self) -> bool {
        matches!(self, Self::Limit { limit, max, .. } if limit == "ranges" && *max == CROWDED_GAPS_MAX as u64)
    }
}
