//! Applies the read before a write to an operation that a node binds, with or without a session.
//!
//! Clients that bind their own operations call the same functions of `Object`.
//! Source: docs/design/requests.md#the-read-before-a-write.

use shoal_protocol::causality::Context;
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{Conflict, Object, Operation};
use shoal_protocol::time::WallTime;

use crate::rules::Rule;

/// Checks that the key that was `found` can take the operation of a client that has `seen` this.
pub(crate) fn check_write(
    found: &Object,
    operation: &Operation,
    conflict: Conflict,
    seen: Option<&Context>,
    wall: WallTime,
) -> Result<(), RequestError> {
    if Rule::FieldsAreChecked.is_broken() {
        return found.check_target(operation, conflict, wall);
    }
    found.check_write(operation, conflict, seen, wall)
}

/// Lets the new fields of the operation end with the document that was `found`.
pub(crate) fn inherit_lifetime(
    found: &Object,
    operation: &mut Operation,
    conflict: Conflict,
    wall: WallTime,
) {
    if !Rule::FieldsEndWithDocument.is_broken() {
        found.set_lifetime_in(operation, conflict, wall);
    }
}
