//! Optimistic transactions: a function reads and computes, and its writes are committed if no key
//! that it has read has changed.
//!
//! Source: Kung and Robinson (1981), "On optimistic methods for concurrency control".
//! Invariant: each read checks all earlier ones, so the function sees only states that have
//! existed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_protocol::address::Address;
use shoal_protocol::conditional::{Change, Unmet};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{ContentType, Value};
use shoal_protocol::transaction::ActionResult;
use tokio::time::sleep;

use super::action::misuse;
use super::{Action, Current, PAUSE_PART, Versioned, inclusive};
use crate::client::digits::json_after;
use crate::client::{Client, Filter};
use crate::error::{Error, RefusedAction};
use crate::retry::backoff;
use crate::transport::locked;
use crate::value;

/// One run of the function of [`Client::transaction`], on up to 100 keys. Its writes are sent when
/// the function returns.
///
/// A key is read once, and later reads show the run's own put or delete. An `add` or `patch` must
/// be the only write of its key, and its last use; otherwise the methods fail with `bad_request`.
#[derive(Debug)]
pub struct Transaction {
    client: Client,
    reads: BTreeMap<Address, Current>,
    writes: BTreeMap<Address, Action>,
    /// The keys with an addition or a patch.
    edited: BTreeSet<Address>,
    /// Whether the function must run again, whatever it returns.
    has_conflict: bool,
}

impl Client {
    /// Runs `function`, and commits its writes if all that it has read is unchanged. Otherwise it
    /// runs the function again, which should therefore have no other effects. Returns the result of
    /// the last run.
    ///
    /// ```no_run
    /// # use shoal_client::{Client, Error, Versioned};
    /// # async fn example(client: Client, ada: Versioned, bob: Versioned) -> Result<(), Error> {
    /// let half = client.transaction(async |tx| {
    ///     let balance: i64 = tx.get(&ada).await?.unwrap_or(0);
    ///     tx.put(&ada, &(balance - balance / 2))?;
    ///     tx.add(&bob, balance / 2, ..)?;
    ///     Ok(balance / 2)
    /// }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// That of the function, and then nothing is written; `try_transaction` allows other types.
    /// `conflict` if other writes came in between until the client's deadline. Otherwise as for
    /// `commit`; the function does not run again after `unknown`.
    pub async fn transaction<T>(
        &self,
        function: impl AsyncFnMut(&mut Transaction) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.try_transaction(function).await
    }

    /// Like [`transaction`](Self::transaction), for a function with errors of its own.
    ///
    /// ```no_run
    /// # use shoal_client::{Client, Versioned};
    /// async fn pay(
    ///     client: &Client,
    ///     from: &Versioned,
    ///     to: &Versioned,
    /// ) -> Result<(), Box<dyn std::error::Error>> {
    ///     client.try_transaction(async |tx| {
    ///         let balance: i64 = tx.get(from).await?.unwrap_or(0);
    ///         if balance < 10 {
    ///             return Err("insufficient funds".into());
    ///         }
    ///         tx.put(from, &(balance - 10))?;
    ///         Ok(tx.add(to, 10, ..)?)
    ///     }).await
    /// }
    /// ```
    ///
    /// # Errors
    /// As for `transaction`. After an outdated read the function runs again, whichever error it has
    /// made of that.
    pub async fn try_transaction<T, E: From<Error>>(
        &self,
        mut function: impl AsyncFnMut(&mut Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        let deadline = self.engine.deadline(None);
        let mut failures = 0;
        loop {
            let mut run = Transaction {
                client: self.clone(),
                reads: BTreeMap::new(),
                writes: BTreeMap::new(),
                edited: BTreeSet::new(),
                has_conflict: false,
            };
            let mut result = function(&mut run).await;
            if result.is_ok() && !run.has_conflict && !run.writes.is_empty() {
                result = run.commit().await.map_err(E::from).and(result);
            }
            if !run.has_conflict {
                return result;
            } else if self.engine.clock.instant() >= deadline {
                return Err(Error::Request(RequestError::Conflict).into());
            }

            failures += 1;
            let pause = backoff(failures, &mut *locked(&self.engine.rng)) / PAUSE_PART;
            sleep(pause).await;
        }
    }
}

impl Transaction {
    /// Returns the value of a key; `None` if it is absent.
    ///
    /// # Errors
    /// `value` if it cannot be read as `T`. `refused` if an earlier read is outdated: return it,
    /// and the function runs again.
    pub async fn get<T: DeserializeOwned>(&mut self, key: &Versioned) -> Result<Option<T>, Error> {
        Ok(self.snapshot([key]).await?.pop().flatten())
    }

    /// Like `get`, for several keys in one request.
    ///
    /// # Errors
    /// See `get`.
    pub async fn snapshot<'a, T: DeserializeOwned>(
        &mut self,
        keys: impl IntoIterator<Item = &'a Versioned>,
    ) -> Result<Vec<Option<T>>, Error> {
        let keys = Vec::from_iter(keys);
        let mut unread = BTreeMap::new();
        for &key in &keys {
            self.check_unedited(key)?;
            let address = key.key.address();
            if !self.reads.contains_key(address) && !self.writes.contains_key(address) {
                unread.insert(address, key);
            }
        }

        if !unread.is_empty() {
            let mut actions: Vec<Action> = unread.values().map(|key| Action::get(key)).collect();
            actions.extend(
                self.reads.values().map(|read| Action::check(&read.key).when(read.condition())),
            );
            let results = self.send(&actions).await?;
            for ((address, key), result) in unread.into_iter().zip(results) {
                self.reads.insert(address.clone(), Current::of(key.clone(), result));
            }
        }
        keys.into_iter().map(|key| self.shown(key).map(value::decode).transpose()).collect()
    }

    /// Writes `value` as JSON. A value that was read keeps its expiry, unless the handle has
    /// `expires_in` or `new_lifetime`.
    ///
    /// # Errors
    /// `value` if it cannot be encoded.
    pub fn put<T: Serialize + ?Sized>(&mut self, key: &Versioned, value: &T) -> Result<(), Error> {
        let json = Value::json(json_after(self.shown(key).cloned().as_slice(), value)?);
        let kept = self
            .shown(key)
            .and_then(|shown| shown.expires_at)
            .filter(|_| !key.key.options.is_lifetime_new);
        self.write(Action::put_value(key, Value { expires_at: key.key.expiry().or(kept), ..json }))
    }

    /// Deletes the value.
    ///
    /// # Errors
    /// See `Transaction`.
    pub fn delete(&mut self, key: &Versioned) -> Result<(), Error> {
        self.write(Action::delete(key))
    }

    /// Adds to a whole number, as [`Versioned::add`] does. Unless the key was read, other writes to
    /// it cause no further run.
    ///
    /// # Errors
    /// `refused` if the key was read, and is no number or would leave `bounds`. For other keys, the
    /// commit fails in this way.
    pub fn add(
        &mut self,
        key: &Versioned,
        by: i64,
        bounds: impl RangeBounds<i64>,
    ) -> Result<(), Error> {
        self.check_unwritten(key)?;
        let address = key.key.address();
        let Some(read) = self.reads.get(address) else {
            return self.edit(Action::add(key, by, bounds));
        };

        // An addition cannot depend on a version, but the put of its result can.
        let refused = |unmet| {
            Error::Refused(vec![RefusedAction { index: 0, address: address.clone(), unmet }])
        };
        let json = value::json(&sum(read.stored(), by, &bounds).map_err(refused)?)?;
        let expires_at = read.stored().and_then(|value| value.expires_at);
        self.edit(Action::put_value(key, Value { expires_at, ..json }))
    }

    /// Applies a JSON merge patch if the value matches `filter`, as [`Versioned::patch`] does.
    ///
    /// # Errors
    /// `value` or `bad_query`.
    pub fn patch<T: Serialize + ?Sized>(
        &mut self,
        key: &Versioned,
        patch: &T,
        filter: &Filter,
    ) -> Result<(), Error> {
        self.check_unwritten(key)?;
        self.edit(Action::patch(key, patch, filter)?)
    }

    fn shown(&self, key: &Versioned) -> Option<&Value> {
        match self.writes.get(key.key.address()) {
            Some(write) => write.kind.change().and_then(Change::value),
            None => self.reads.get(key.key.address())?.stored(),
        }
    }

    fn write(&mut self, action: Action) -> Result<(), Error> {
        self.check_unedited(&action.key)?;
        self.writes.insert(action.key.key.address().clone(), action);
        Ok(())
    }

    fn edit(&mut self, action: Action) -> Result<(), Error> {
        let address = action.key.key.address().clone();
        self.write(action)?;
        self.edited.insert(address);
        Ok(())
    }

    fn check_unedited(&self, key: &Versioned) -> Result<(), Error> {
        if self.edited.contains(key.key.address()) { Err(misuse(key, ONE_EDIT)) } else { Ok(()) }
    }

    fn check_unwritten(&self, key: &Versioned) -> Result<(), Error> {
        if self.writes.contains_key(key.key.address()) {
            Err(misuse(key, ONE_EDIT))
        } else {
            Ok(())
        }
    }

    async fn commit(&mut self) -> Result<(), Error> {
        let mut actions = Vec::new();
        for (address, read) in &self.reads {
            let action = self.writes.remove(address).unwrap_or_else(|| Action::check(&read.key));
            actions.push(action.when(read.condition()));
        }
        actions.extend(std::mem::take(&mut self.writes).into_values());
        self.send(&actions).await.map(drop)
    }

    /// Sends actions, and notes whether another run can succeed where they have failed.
    async fn send(&mut self, actions: &[Action]) -> Result<Vec<ActionResult>, Error> {
        let result = self.client.engine.commit(actions, None).await;
        let has_conflict = match &result {
            Err(Error::Refused(refused)) => refused.iter().any(|action| self.is_outdated(action)),
            Err(error) => matches!(error, Error::Request(RequestError::Conflict)),
            Ok(_) => false,
        };
        self.has_conflict |= has_conflict;
        result
    }

    fn is_outdated(&self, action: &RefusedAction) -> bool {
        self.reads.get(&action.address).is_some_and(|read| match read.version {
            Some(_) => matches!(action.unmet, Unmet::Changed { .. } | Unmet::Absent),
            None => matches!(action.unmet, Unmet::Exists { .. }),
        })
    }
}

/// Returns the result of `Change::Add`.
fn sum(stored: Option<&Value>, by: i64, bounds: &impl RangeBounds<i64>) -> Result<i64, Unmet> {
    let read = |stored: &Value| {
        value::decode::<i64>(stored).ok().filter(|_| stored.content_type == ContentType::Json)
    };
    let number = stored.map_or(Some(0), read).ok_or(Unmet::NotANumber)?;
    let sum = number.checked_add(by);
    let (least, most) = inclusive(bounds);
    if by < 0 {
        sum.filter(|sum| least.is_none_or(|least| *sum >= least)).ok_or(Unmet::TooLittle { number })
    } else {
        sum.filter(|sum| by == 0 || most.is_none_or(|most| *sum <= most))
            .ok_or(Unmet::TooMuch { number })
    }
}

const ONE_EDIT: &str = "an add or patch must be the only write of its key, and its last use; get and put the key instead";
