//! Applies the rights of a caller to its requests.
//!
//! Source: docs/design/login.md#rights.

use super::{DataRequest, Subject};
use crate::access::{Action, ContentLimit, Grant, Permission, Restriction, Right, Rights, Verdict};
use crate::address::KeyspaceName;
use crate::error::RequestError;

impl<'a> Action<'a> {
    /// Returns the read or the write that a request is, given the name of its keyspace.
    #[must_use]
    pub fn of(request: &'a DataRequest, keyspace: &'a KeyspaceName) -> Self {
        let Subject { right, collection, key, .. } = request.subject();
        Self { right, keyspace, collection, key }
    }
}

impl Rights {
    /// Returns the action that remains for a refused write, if that can be a delete and the caller
    /// can have the right `delete`. This decodes the write. The coordinator must then check that it
    /// leaves no part of its key.
    #[must_use]
    pub fn as_delete<'a>(&self, request: &DataRequest, refused: Action<'a>) -> Option<Action<'a>> {
        let delete = Action { right: Right::Delete, ..refused };
        let is_possible = refused.right.is_writing() && self.decide(delete) != Verdict::Forbidden;
        (is_possible && request.is_delete()).then_some(delete)
    }

    /// Returns how far the grants allow a request, whose `Action::of` is given.
    #[must_use]
    pub fn permission(&self, request: &DataRequest, action: Action<'_>) -> Permission {
        if self.any(|grant| grant.allows(action)) || self.is_read_of_own_groups(action) {
            return Permission::Unrestricted;
        } else if action.right != Right::Write {
            return Permission::Restricted(Vec::new());
        }

        let grants = self.writing_grants(action);
        let writes = grants.iter().filter_map(|grant| self.restriction_of(grant, action));

        // Files never change, so for them `write` is `create` and `delete`.
        let writes_files = |grant: &Grant| {
            grant.right == Right::Write && matches!(grant.content, Some(ContentLimit::Files(_)))
        };
        let delete = self.as_delete(request, action);
        let may_delete = delete.is_some_and(|delete| self.any(|grant| grant.allows(delete)))
            || (grants.iter().any(writes_files) && request.is_delete());
        Permission::Restricted(
            may_delete.then_some(Restriction::Delete).into_iter().chain(writes).collect(),
        )
    }

    /// Checks that a user of an issuer writes only under names that pages can show and delete.
    ///
    /// # Errors
    /// `bad_request`.
    pub fn check_names(&self, request: &DataRequest) -> Result<(), RequestError> {
        let Subject { right, collection, key, .. } = request.subject();
        // Browsers drop dot segments from a URL, even percent-encoded ones.
        let is_plain =
            |name: &[u8]| str::from_utf8(name).is_ok_and(|text| !matches!(text, "." | ".."));
        let is_limited = right == Right::Write && self.user().is_some();
        if !is_limited || collection.into_iter().chain(key).all(is_plain) || request.is_delete() {
            return Ok(());
        }
        let reason =
            "the keys and collections that users write must be UTF-8, and neither `.` nor `..`"
                .into();
        Err(RequestError::BadRequest { reason })
    }
}
