//! The actions of a transaction: what it does with each key, and under which condition.

use std::ops::RangeBounds;

use serde::Serialize;
use shoal_protocol::conditional::{Change, Condition, Version};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::Value;
use shoal_protocol::transaction::{ActionKind, KeyAction};

use super::{Versioned, inclusive};
use crate::client::{Filter, Patch};
use crate::error::Error;
use crate::value;

/// One action of [`Client::commit`](crate::Client::commit). A write has the fencing token and the
/// expiry of its key's handle.
///
/// A put, patch, delete or check takes one `if_` condition. With any other use of them, the commit
/// fails with `bad_request`.
///
/// ```
/// # use shoal_client::Action;
/// # shoal_server::testing::example(async |client| {
/// let shop = client.keyspace("core").await?.collection("shop")?;
/// let stock = shop.versioned("lamps")?;
/// stock.put(&3).await?;
///
/// let order = Action::put(&shop.versioned("order:17")?, "lamp")?.if_absent();
/// let results = client.commit([Action::add(&stock, -1, 0..), order]).await?;
/// assert_eq!(results[0].number, Some(2));
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
#[must_use = "an action does nothing until it is committed"]
pub struct Action {
    pub(super) key: Versioned,
    pub(super) kind: ActionKind,
    /// Whether a condition was given that `kind` has no room for.
    has_excess_condition: bool,
}

impl Action {
    /// Creates any action, such as the put of a value that is not JSON. The value has its own
    /// expiry.
    pub fn new(key: &Versioned, kind: ActionKind) -> Self {
        Self { key: key.clone(), kind, has_excess_condition: false }
    }

    /// Writes `value` as JSON.
    ///
    /// # Errors
    /// `value` if it cannot be encoded.
    pub fn put<T: Serialize + ?Sized>(key: &Versioned, value: &T) -> Result<Self, Error> {
        Ok(Self::put_value(key, Value { expires_at: key.key.expiry(), ..value::json(value)? }))
    }

    pub(super) fn put_value(key: &Versioned, value: Value) -> Self {
        Self::new(key, ActionKind::Write(Change::Put { value, condition: Condition::Always }))
    }

    /// Changes some fields, as [`Versioned::patch`] does.
    ///
    /// # Errors
    /// The patch is invalid.
    pub fn patch(key: &Versioned, patch: Patch) -> Result<Self, Error> {
        Self::patch_if(key, patch, &Filter::new())
    }

    /// Does the same if the key has a value that matches `filter`.
    ///
    /// # Errors
    /// The patch or the filter is invalid.
    pub fn patch_if(key: &Versioned, patch: Patch, filter: &Filter) -> Result<Self, Error> {
        let mut change = patch.into_change(filter, Condition::Always)?;
        change.expire_by_default(key.key.expiry());
        Ok(Self::new(key, ActionKind::Write(change)))
    }

    /// Adds to a whole number within `bounds`, as [`Versioned::add`] does.
    pub fn add(key: &Versioned, by: i64, bounds: impl RangeBounds<i64>) -> Self {
        let (least, most) = inclusive(&bounds);
        Self::new(key, ActionKind::Write(Change::Add { by, least, most }))
    }

    /// Deletes the value.
    pub fn delete(key: &Versioned) -> Self {
        Self::new(key, ActionKind::Write(Change::Delete { condition: Condition::Always }))
    }

    /// Leaves the key as it is. It needs a condition: `Action::check(&user).if_present()`.
    pub fn check(key: &Versioned) -> Self {
        Self::new(key, ActionKind::Check { condition: Condition::Always, filter: None })
    }

    /// Checks that the key has a value that matches `filter`.
    ///
    /// # Errors
    /// `bad_query`.
    pub fn check_where(key: &Versioned, filter: &Filter) -> Result<Self, Error> {
        Ok(Self::new(
            key,
            ActionKind::Check { condition: Condition::Always, filter: filter.where_json()? },
        ))
    }

    /// Reads the value. [`value::decode`] converts it.
    pub fn get(key: &Versioned) -> Self {
        Self::new(key, ActionKind::Get)
    }

    /// Requires that the key has no value.
    pub fn if_absent(self) -> Self {
        self.when(Condition::Absent)
    }

    /// Requires that the key has a value.
    pub fn if_present(self) -> Self {
        self.when(Condition::Present)
    }

    /// Requires that the key has a value with this version.
    pub fn if_version(self, version: Version) -> Self {
        self.when(Condition::Version(version))
    }

    pub(super) fn when(mut self, required: Condition) -> Self {
        if let ActionKind::Check { condition, .. }
        | ActionKind::Write(
            Change::Put { condition, .. }
            | Change::Patch { condition, .. }
            | Change::Delete { condition },
        ) = &mut self.kind
            && *condition == Condition::Always
        {
            *condition = required;
        } else {
            self.has_excess_condition = true;
        }
        self
    }

    /// Returns the action as it is sent.
    pub(super) fn request(&self) -> Result<KeyAction, Error> {
        if self.has_excess_condition {
            return Err(misuse(
                &self.key,
                "a put, patch, delete or check takes one condition, and other actions none",
            ));
        } else if matches!(
            self.kind,
            ActionKind::Check { condition: Condition::Always, filter: None }
        ) {
            return Err(misuse(&self.key, "a check needs a condition"));
        }
        let fence = self.kind.change().and(self.key.fence);
        Ok(KeyAction { place: self.key.key.place.clone(), kind: self.kind.clone(), fence })
    }
}

/// Returns `bad_request` for a key.
pub(super) fn misuse(key: &Versioned, reason: &str) -> Error {
    RequestError::BadRequest { reason: format!("{}: {reason}", key.key.address()) }.into()
}
