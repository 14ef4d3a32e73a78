//! Optimistic transactions: a function reads and computes, and its writes are committed if no key
//! that it has read has changed.
//!
//! Shape: the function owns its `Transaction`, which shares a `Run` with the loop. If it borrowed
//! one, the compiler could not prove the future of the loop to be `Send`.
//! Source: Kung and Robinson (1981), "On optimistic methods for concurrency control".
//! Invariant: each read checks all earlier ones, so the function sees only states that have
//! existed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex};

use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_protocol::address::Address;
use shoal_protocol::conditional::{Change, Unmet};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{ContentType, Value};
use shoal_protocol::transaction::ActionResult;
use tokio::time::sleep;
use tracing::Instrument;

use super::action::misuse;
use super::commit::can_follow;
use super::{Action, Current, PAUSE_PART, Versioned, inclusive};
use crate::client::digits::json_after;
use crate::client::{Client, Filter, Patch, spans};
use crate::error::{Error, RefusedAction};
use crate::retry::backoff;
use crate::transport::locked;
use crate::value;

/// One run of the function of [`Client::transaction`], on up to 100 keys. Its writes are sent when
/// the function returns.
///
/// ```
/// # shoal_server::testing::example(async |client| {
/// let accounts = client.keyspace("core").await?.collection("accounts")?;
/// let ada = accounts.versioned("ada")?;
/// let bob = accounts.versioned("bob")?;
/// ada.put(&100).await?;
///
/// let half = client.transaction(async |tx| {
///     let balance: i64 = tx.get(&ada).await?.unwrap_or(0);
///     tx.put(&ada, &(balance - balance / 2))?;
///     tx.add(&bob, balance / 2, ..)?;
///     Ok(balance / 2)
/// }).await?;
/// assert_eq!(bob.read().await?.value::<i64>()?, Some(half));
/// # Ok(()) });
/// ```
///
/// A key is read once, and later reads show the run's own put or delete. An `add` or `patch` must
/// be the only write of its key, and its last use; otherwise the methods fail with `bad_request`.
#[derive(Clone, Debug)]
pub struct Transaction {
    client: Client,
    run: Arc<Mutex<Run>>,
    /// Held during a read. Concurrent reads would not check each other.
    reading: Arc<tokio::sync::Mutex<()>>,
}

/// What the function has read and written so far.
#[derive(Debug, Default)]
struct Run {
    reads: BTreeMap<Address, Current>,
    writes: BTreeMap<Address, Action>,
    /// The keys with an addition or a patch.
    edited: BTreeSet<Address>,
    /// Whether the function must run again, whatever it returns.
    has_conflict: bool,
    /// Whether the function has returned.
    has_ended: bool,
}

impl Client {
    /// Runs `function`, and commits its writes if all that it has read is unchanged. Otherwise it
    /// runs the function again, which should therefore have no other effects. Returns the result of
    /// the last run. [`Transaction`] has an example.
    ///
    /// Write the function as `async |tx| { … }`, without `move`. It can borrow handles and values,
    /// but cannot change or consume them, because it may run again.
    ///
    /// # Errors
    /// That of the function, and then nothing is written;
    /// [`try_transaction`](Self::try_transaction) allows other types. `conflict` if other writes
    /// came in between until the client's deadline. Otherwise as for [`commit`](Self::commit); the
    /// function does not run again after `unknown`.
    pub async fn transaction<T, F>(
        &self,
        function: impl FnMut(Transaction) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.try_transaction(function).await
    }

    /// Like [`transaction`](Self::transaction), for a function with errors of its own.
    ///
    /// ```
    /// # use shoal_client::{Client, Versioned};
    /// type AnyError = Box<dyn std::error::Error + Send + Sync>;
    ///
    /// async fn pay(client: &Client, from: &Versioned, to: &Versioned) -> Result<(), AnyError> {
    ///     client.try_transaction(async |tx| {
    ///         let balance: i64 = tx.get(from).await?.unwrap_or(0);
    ///         if balance < 10 {
    ///             return Err("insufficient funds".into());
    ///         }
    ///         tx.put(from, &(balance - 10))?;
    ///         Ok(tx.add(to, 10, ..)?)
    ///     }).await
    /// }
    /// # shoal_server::testing::example(async |client| {
    /// # let accounts = client.keyspace("core").await?.collection("accounts")?;
    /// # let ada = accounts.versioned("ada")?;
    /// # let bob = accounts.versioned("bob")?;
    ///
    /// let paid = tokio::spawn(async move { pay(&client, &ada, &bob).await }).await?;
    /// assert_eq!(paid.unwrap_err().to_string(), "insufficient funds");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// As for [`transaction`](Self::transaction). After an outdated read the function runs again,
    /// whichever error it has made of that.
    pub async fn try_transaction<T, E, F>(
        &self,
        function: impl FnMut(Transaction) -> F,
    ) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let span = spans::of_cluster("transaction");
        match self.run_until_committed(function).instrument(span.clone()).await {
            Ok(returned) => returned,
            Err(error) => {
                spans::record_failure(&span, &error);
                Err(error.into())
            }
        }
    }

    /// Returns the result of the function, or why its writes were not committed.
    async fn run_until_committed<T, E, F>(
        &self,
        mut function: impl FnMut(Transaction) -> F,
    ) -> Result<Result<T, E>, Error>
    where
        F: Future<Output = Result<T, E>>,
    {
        let deadline = self.engine.deadline(None);
        let mut failures = 0;
        loop {
            let tx =
                Transaction { client: self.clone(), run: Arc::default(), reading: Arc::default() };
            let returned = function(tx.clone()).await;
            let actions = locked(&tx.run).end();
            let committed = match actions.filter(|_| returned.is_ok()) {
                Some(actions) => tx.send(&actions).await.map(drop),
                None => Ok(()),
            };

            if !locked(&tx.run).has_conflict {
                return committed.map(|()| returned);
            }
            if self.engine.clock.instant() >= deadline {
                return Err(RequestError::Conflict.into());
            }

            failures += 1;
            let attempt = failures + 1;
            tracing::debug!(target: spans::TARGET, attempt, reason = "conflict", "retry");
            let pause = backoff(failures, &mut *locked(&self.engine.rng)) / PAUSE_PART;
            sleep(pause).await;
        }
    }
}

impl Transaction {
    /// Returns the value of a key; `None` if it is absent.
    ///
    /// # Errors
    /// [`Error::Decode`] if it cannot be read as `T`. `refused` if an earlier read is outdated:
    /// return it, and the function runs again.
    pub async fn get<T: DeserializeOwned>(&self, key: &Versioned) -> Result<Option<T>, Error> {
        self.read(&[key]).await?;
        locked(&self.run).decoded(key)
    }

    /// Like [`get`](Self::get), for several keys in one request.
    ///
    /// # Errors
    /// See [`get`](Self::get).
    pub fn snapshot<'a, T: DeserializeOwned>(
        &self,
        keys: impl IntoIterator<Item = &'a Versioned>,
    ) -> impl Future<Output = Result<Vec<Option<T>>, Error>> + Send {
        let keys = Vec::from_iter(keys);
        async move {
            self.read(&keys).await?;
            let run = locked(&self.run);
            keys.into_iter().map(|key| run.decoded(key)).collect()
        }
    }

    /// Writes `value` as JSON. A value that was read keeps its expiry, unless the handle has
    /// `expires_in` or `new_lifetime`.
    ///
    /// # Errors
    /// `value` if it cannot be encoded.
    pub fn put<T: Serialize + ?Sized>(&self, key: &Versioned, value: &T) -> Result<(), Error> {
        let mut run = locked(&self.run);
        let shown = run.shown(key).cloned();
        let json = Value::json(json_after(shown.as_slice(), value)?);
        let kept = shown.and_then(|shown| shown.expires_at);
        let kept = kept.filter(|_| !key.key.options.is_lifetime_new);
        run.write(Action::put_value(key, Value { expires_at: key.key.expiry().or(kept), ..json }))
    }

    /// Deletes the value.
    ///
    /// # Errors
    /// See [`Transaction`].
    pub fn delete(&self, key: &Versioned) -> Result<(), Error> {
        locked(&self.run).write(Action::delete(key))
    }

    /// Adds to a whole number, as [`Versioned::add`] does. Unless the key was read, other writes to
    /// it cause no further run.
    ///
    /// # Errors
    /// `refused` if the key was read, and is no number or would leave `bounds`. For other keys, the
    /// commit fails in this way.
    pub fn add(
        &self,
        key: &Versioned,
        by: i64,
        bounds: impl RangeBounds<i64>,
    ) -> Result<(), Error> {
        let mut run = locked(&self.run);
        let address = key.key.address();
        let Some(read) = run.reads.get(address) else {
            return run.edit(Action::add(key, by, bounds));
        };

        // An addition cannot depend on a version, but the put of its result can.
        run.check_unwritten(key)?;
        let refused = |unmet| {
            Error::Refused(vec![RefusedAction { index: 0, address: address.clone(), unmet }])
        };
        let json = value::json(&sum(read.stored(), by, &bounds).map_err(refused)?)?;
        let expires_at = read.stored().and_then(|value| value.expires_at);
        run.edit(Action::put_value(key, Value { expires_at, ..json }))
    }

    /// Changes some fields, as [`Versioned::patch`] does. That creates an absent key; use
    /// [`patch_if`](Self::patch_if) if it must exist.
    ///
    /// # Errors
    /// The patch is invalid.
    pub fn patch(&self, key: &Versioned, patch: Patch) -> Result<(), Error> {
        locked(&self.run).edit(Action::patch(key, patch)?)
    }

    /// Does the same if the key has a value that matches `filter`. Otherwise the commit fails with
    /// `refused`.
    ///
    /// # Errors
    /// The patch or the filter is invalid.
    pub fn patch_if(&self, key: &Versioned, patch: Patch, filter: &Filter) -> Result<(), Error> {
        locked(&self.run).edit(Action::patch_if(key, patch, filter)?)
    }

    /// Reads those of the keys that the run does not know yet.
    async fn read(&self, keys: &[&Versioned]) -> Result<(), Error> {
        let _reading = self.reading.lock().await;
        let (gets_count, actions) = locked(&self.run).next_read(keys)?;
        if gets_count == 0 {
            return Ok(());
        }

        let results = self.send(&actions).await?;
        let mut run = locked(&self.run);
        for (get, result) in actions[..gets_count].iter().zip(results) {
            run.reads.insert(get.key.key.address().clone(), Current::of(&get.key, result));
        }
        Ok(())
    }

    /// Sends actions, and notes whether another run can succeed where they have failed.
    async fn send(&self, actions: &[Action]) -> Result<Vec<ActionResult>, Error> {
        let error = match Box::pin(self.client.engine.commit(actions, None)).await {
            Ok(results) => return Ok(results),
            Err(error) => error,
        };
        let is_restored = can_follow(actions, &error).await;

        let mut run = locked(&self.run);
        let is_outdated = matches!(&error, Error::Refused(refused) if run.is_outdated(refused));
        let is_busy = matches!(error, Error::Request(RequestError::Conflict));
        run.has_conflict |= is_outdated || is_busy || is_restored;
        Err(error)
    }
}

impl Run {
    /// Returns the gets of the unknown `keys` and their number, followed by a check of each earlier
    /// read.
    fn next_read(&self, keys: &[&Versioned]) -> Result<(usize, Vec<Action>), Error> {
        let mut unread = BTreeMap::new();
        for &key in keys {
            self.check_usable(key)?;
            let address = key.key.address();
            if !self.reads.contains_key(address) && !self.writes.contains_key(address) {
                unread.insert(address, Action::get(&key.latest()));
            }
        }
        let gets_count = unread.len();
        let checks =
            self.reads.values().map(|read| Action::check(&read.key).when(read.condition()));
        Ok((gets_count, unread.into_values().chain(checks).collect()))
    }

    fn shown(&self, key: &Versioned) -> Option<&Value> {
        match self.writes.get(key.key.address()) {
            Some(write) => write.kind.change().and_then(Change::value),
            None => self.reads.get(key.key.address())?.stored(),
        }
    }

    fn decoded<T: DeserializeOwned>(&self, key: &Versioned) -> Result<Option<T>, Error> {
        self.shown(key).map(value::decode).transpose().map_err(|error| key.key.named_in(error))
    }

    fn write(&mut self, mut action: Action) -> Result<(), Error> {
        self.check_usable(&action.key)?;
        action.key = action.key.latest();
        self.writes.insert(action.key.key.address().clone(), action);
        Ok(())
    }

    fn edit(&mut self, action: Action) -> Result<(), Error> {
        self.check_unwritten(&action.key)?;
        let address = action.key.key.address().clone();
        self.write(action)?;
        self.edited.insert(address);
        Ok(())
    }

    fn check_usable(&self, key: &Versioned) -> Result<(), Error> {
        if self.has_ended {
            return Err(misuse(key, "the function of this transaction has returned"));
        }
        if self.edited.contains(key.key.address()) { Err(misuse(key, ONE_EDIT)) } else { Ok(()) }
    }

    fn check_unwritten(&self, key: &Versioned) -> Result<(), Error> {
        if self.writes.contains_key(key.key.address()) {
            Err(misuse(key, ONE_EDIT))
        } else {
            Ok(())
        }
    }

    /// Ends the run, and returns the actions that commit it; `None` if there is nothing to commit.
    fn end(&mut self) -> Option<Vec<Action>> {
        self.has_ended = true;
        if self.has_conflict || self.writes.is_empty() {
            return None;
        }
        let mut actions = Vec::new();
        for (address, read) in &self.reads {
            let action = self.writes.remove(address).unwrap_or_else(|| Action::check(&read.key));
            actions.push(action.when(read.condition()));
        }
        actions.extend(std::mem::take(&mut self.writes).into_values());
        Some(actions)
    }

    /// Returns whether an action was refused because its key has changed since it was read.
    fn is_outdated(&self, refused: &[RefusedAction]) -> bool {
        refused.iter().any(|action| match self.reads.get(&action.address) {
            Some(Current { version: Some(_), .. }) => {
                matches!(action.unmet, Unmet::Changed { .. } | Unmet::Absent)
            }
            Some(_) => matches!(action.unmet, Unmet::Exists { .. }),
            None => false,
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
