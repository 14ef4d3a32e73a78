//! Results of reads, and operations that are based on them.
//!
//! Invariant: a replace or delete through a result removes exactly the content that was read.

use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::Written;
use shoal_protocol::conditional::Version;
use shoal_protocol::object::{DocumentLifetime, LeaseTerms, Operation, Path, TypeTag, Value, View};
use shoal_protocol::time::WallTime;

use super::digits::json_after;
use super::operate::{Read, version_in};
use super::{Key, spans};
use crate::error::Error;
use crate::lifetime::Lifetime;
use crate::session::Observed;
use crate::{nested, value};

/// The state of a key when it was read.
///
/// ```
/// # use serde_json::{Value, json};
/// # use shoal_client::Patch;
/// # shoal_server::testing::example(async |client| {
/// let post = client.keyspace("docs").await?.collection("posts")?.document("1")?;
/// post.put(&json!({ "title": "Draft", "likes": 0 })).await?;
/// let read = post.key().read().await?;
///
/// // An addition after the read counts, although the put replaces the whole document.
/// post.patch(Patch::new().add("likes", 1)).await?;
/// read.put_document(&json!({ "title": "Final", "likes": 0 })).await?;
/// assert_eq!(post.get::<Value>().await?, Some(json!({ "title": "Final", "likes": 1 })));
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Snapshot {
    key: Key,
    /// Shared with the operations of batches, of which thousands can be based on one read.
    observed: Arc<Observed>,
    context: EncodedContext,
    view: View,
    lifetime: Option<Lifetime>,
    document: Option<DocumentLifetime>,
    version: Option<Version>,
    lease: Option<LeaseTerms>,
    replies: u8,
    weak: bool,
}

impl Snapshot {
    pub(super) fn new(key: Key, read: Read, wall: WallTime) -> Self {
        let Read { got, object } = read;
        let view = object.client_view(key.info.spec.conflict(), wall);
        let document = object.document_lifetime(key.info.spec.conflict(), wall);
        let lifetime = Lifetime::under(key.info.spec.conflict(), &view, document);
        let (version, lease) = version_in(&key.info, &object);
        let observed = Arc::new(Observed { object, contexts: vec![got.context.clone()] });
        Self {
            key,
            observed,
            context: got.context,
            view,
            lifetime,
            document,
            version,
            lease,
            replies: got.replies,
            weak: got.weak,
        }
    }

    /// Returns the content.
    #[must_use]
    pub const fn view(&self) -> &View {
        &self.view
    }

    /// Returns when the content expires; `None` if nothing in it does.
    #[must_use]
    pub const fn lifetime(&self) -> Option<&Lifetime> {
        self.lifetime.as_ref()
    }

    /// Returns the lifetime of the document itself; `None` if no whole write has made one. A map
    /// that only patches have made ends with its last field.
    #[must_use]
    pub const fn document_lifetime(&self) -> Option<DocumentLifetime> {
        self.document
    }

    /// Returns the version of the value in a consistent keyspace; `None` in other keyspaces, or if
    /// the key is absent.
    #[must_use]
    pub const fn version(&self) -> Option<Version> {
        self.version
    }

    /// Returns the lease, if the key is a lock that is held.
    #[must_use]
    pub const fn lease(&self) -> Option<LeaseTerms> {
        self.lease
    }

    /// Returns whether the key has no content.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        self.view == View::Absent
    }

    /// Returns whether the field at `path` has additions, or added or removed elements. They would
    /// also apply to a number or an array that is added there as a sibling.
    #[must_use]
    pub fn has_edits(&self, path: &[String]) -> bool {
        self.observed().object.has_edits(path)
    }

    /// Returns the causal context of the read. Other reads can use it with `consistent_with`.
    #[must_use]
    pub const fn context(&self) -> &EncodedContext {
        &self.context
    }

    /// Returns the number of replicas that were read and merged.
    #[must_use]
    pub const fn replies(&self) -> u8 {
        self.replies
    }

    /// Returns whether the read asked fewer replicas than the keyspace's `r`.
    #[must_use]
    pub const fn is_weak(&self) -> bool {
        self.weak
    }

    /// Applies an operation that is based on this state. Its values keep the `lifetime`, unless
    /// they or the handle name another.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation. Under `delete_wins`,
    /// `not_found` if it changes fields of a document that was absent, or has been deleted since.
    pub async fn operate(&self, operation: Operation) -> Result<Written, Error> {
        let span = self.key.span(spans::name_of(&operation));
        spans::traced(span, self.operate_here(operation)).await
    }

    async fn operate_here(&self, operation: Operation) -> Result<Written, Error> {
        let key = &self.key;
        let mut operation = key.with_expiry_of(self, operation);
        let mut present = None;
        if key.must_read_again(&operation) {
            // An absent document refuses the operation anyway.
            if !(self.is_absent() && operation.needs_document(key.info.spec.conflict())) {
                present = Box::pin(key.read_before_write()).await?;
            }
            operation =
                key.refit_to(&self.observed, present.as_ref().unwrap_or(self), operation)?;
        }
        key.check_lifetime(present.as_ref().unwrap_or(self), &operation)?;
        key.apply(operation, &self.observed).await
    }

    /// Removes everything that was read.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation.
    pub async fn delete(&self) -> Result<Written, Error> {
        self.operate(Operation::Delete).await
    }

    /// Returns the content at `path`, which must have the type `wanted`.
    pub(super) fn view_at(&self, path: &Path, wanted: TypeTag) -> Result<Option<View>, Error> {
        nested::typed_at(self.view.clone(), path, wanted)
    }

    pub(super) const fn key(&self) -> &Key {
        &self.key
    }

    pub(super) const fn observed(&self) -> &Arc<Observed> {
        &self.observed
    }
}

/// The state of a register when it was read.
///
/// ```
/// # shoal_server::testing::example(async |client| {
/// let users = client.keyspace("app").await?.collection("users")?;
/// let city = users.register("ada:city")?;
/// city.add_sibling("London").await?;
/// city.add_sibling("Turin").await?;
///
/// let entry = city.read().await?;
/// assert_eq!(entry.siblings::<String>()?.len(), 2);
/// entry.replace("Turin").await?;
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Entry {
    snapshot: Snapshot,
    path: Path,
    values: Vec<Value>,
}

impl Entry {
    pub(super) fn new(snapshot: Snapshot, path: Path) -> Result<Self, Error> {
        let values = match snapshot.view_at(&path, TypeTag::Register)? {
            Some(View::Register { values }) => values,
            _ => Vec::new(),
        };
        Ok(Self { snapshot, path, values })
    }

    /// Returns whether the register has no value.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        self.values.is_empty()
    }

    /// Returns the value; `None` if there is none.
    ///
    /// # Errors
    /// `siblings` if there are several values, `value` if the value cannot be read as `T`.
    pub fn value<T: DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        match &self.values[..] {
            [] => Ok(None),
            [one] => self.decode(one).map(Some),
            several => Err(Error::Siblings { count: several.len() }),
        }
    }

    /// Returns all concurrent values.
    ///
    /// # Errors
    /// `value` if a value cannot be read as `T`.
    pub fn siblings<T: DeserializeOwned>(&self) -> Result<Vec<T>, Error> {
        self.values.iter().map(|one| self.decode(one)).collect()
    }

    fn decode<T: DeserializeOwned>(&self, one: &Value) -> Result<T, Error> {
        value::decode(one).map_err(|error| self.snapshot.key.named_in(error))
    }

    /// Returns all concurrent values as stored.
    #[must_use]
    pub fn values(&self) -> &[Value] {
        &self.values
    }

    /// Returns when the last value expires; `None` if one of them never does, or if there is none.
    #[must_use]
    pub fn expires_at(&self) -> Option<WallTime> {
        value::latest_expiry(&self.values)
    }

    /// Returns the whole read, with context and number of replies.
    #[must_use]
    pub const fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Returns the causal context of the read. Other reads can use it with `consistent_with`.
    #[must_use]
    pub const fn context(&self) -> &EncodedContext {
        self.snapshot.context()
    }

    /// Replaces the values that were read by `value` as JSON. It keeps their `expires_at`, unless
    /// the handle has `expires_in`.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation.
    pub async fn replace<T: Serialize + ?Sized>(&self, value: &T) -> Result<Written, Error> {
        self.replace_value(Value::json(json_after(&self.values, value)?)).await
    }

    /// Like [`replace`](Self::replace), with a value of any content type, which can have its own
    /// expiry.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation.
    pub async fn replace_value(&self, value: Value) -> Result<Written, Error> {
        self.snapshot.operate(nested::wrap(&self.path, Operation::Replace { value })).await
    }

    /// Removes the values that were read.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation.
    pub async fn delete(&self) -> Result<Written, Error> {
        self.snapshot.operate(nested::wrap(&self.path, Operation::Delete)).await
    }
}
