//! Counters and flags.

use shoal_protocol::client::Written;
use shoal_protocol::object::{Operation, Path, TypeTag, View};

use super::super::Key;
use crate::error::Error;

/// A counter. A client's operations on one key wait for each other in order of arrival, because
/// each one contains the running total. Additions that wait together are sent as one, and get the
/// same verdict.
///
/// ```
/// # shoal_server::testing::example(async |client| {
/// let users = client.keyspace("app").await?.collection("users")?;
/// let visits = users.counter("ada:visits")?;
/// visits.add(2).await?;
/// assert_eq!(visits.read().await?, 2);
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Counter {
    pub(super) key: Key,
    pub(super) path: Path,
}

impl Counter {
    /// Returns the value. An absent counter is 0.
    ///
    /// # Errors
    /// `wrong_type`, `type_conflict`, or the read failed: see [`Error`].
    pub async fn read(&self) -> Result<i64, Error> {
        match self.key.read().await?.view_at(&self.path, TypeTag::Counter)? {
            Some(View::Counter(value)) => Ok(value),
            _ => Ok(0),
        }
    }

    /// Adds `by`, which may be negative.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation.
    pub fn add(&self, by: i64) -> impl Future<Output = Result<Written, Error>> + use<> {
        self.operate(Operation::CounterAdd { by })
    }

    /// Reads the counter and subtracts its value. Concurrent additions survive.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation.
    pub fn reset(&self) -> impl Future<Output = Result<Written, Error>> + use<> {
        self.operate(Operation::CounterReset)
    }
}

/// A flag. If one client enables it while another disables it, it is enabled.
///
/// ```
/// # shoal_server::testing::example(async |client| {
/// let users = client.keyspace("app").await?.collection("users")?;
/// let admin = users.flag("ada:admin")?;
/// admin.enable().await?;
/// assert!(admin.read().await?);
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Flag {
    pub(super) key: Key,
    pub(super) path: Path,
}

impl Flag {
    /// Returns whether the flag is enabled. An absent flag is not.
    ///
    /// # Errors
    /// `wrong_type`, `type_conflict`, or the read failed: see [`Error`].
    pub async fn read(&self) -> Result<bool, Error> {
        Ok(self.key.read().await?.view_at(&self.path, TypeTag::Flag)? == Some(View::Flag(true)))
    }

    /// Enables the flag.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation.
    pub fn enable(&self) -> impl Future<Output = Result<Written, Error>> + use<> {
        self.operate(Operation::Enable)
    }

    /// Reads the flag and disables it. A concurrent enable wins.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation.
    pub fn disable(&self) -> impl Future<Output = Result<Written, Error>> + use<> {
        self.operate(Operation::Disable)
    }
}
