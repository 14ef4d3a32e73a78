//! Keyspaces, collections and subtrees.

use std::sync::Arc;

use bytes::Bytes;
use shoal_protocol::address::Address;
use shoal_protocol::client::{KeyspaceInfo, KeyspaceLayout, ScanScope};

use super::known_keyspace::KnownKeyspace;
use super::typed::typed_keys;
use super::{Client, Counter, Document, Flag, Key, Lock, Map, Register, Scan, Set, Versioned};
use crate::ToKey;
use crate::error::Error;

/// A keyspace, as it was looked up.
///
/// ```
/// # shoal_server::testing::example(async |client| {
/// let cache = client.keyspace("cache").await?;
/// cache.register("greeting")?.put("hello").await?;
/// assert_eq!(cache.scan().count().await?.rows, 1);
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Keyspace {
    client: Client,
    info: Arc<KnownKeyspace>,
}

impl Keyspace {
    pub(super) const fn new(client: Client, info: Arc<KnownKeyspace>) -> Self {
        Self { client, info }
    }

    /// Returns the client, and the keyspace that has the name now.
    pub(super) fn parts(&self) -> (&Client, &Arc<KnownKeyspace>) {
        (&self.client, self.info.latest())
    }

    /// Returns id, name and settings.
    #[must_use]
    pub fn info(&self) -> &KeyspaceInfo {
        self.info.latest()
    }

    /// Returns a collection of a keyspace with layout `collection`.
    ///
    /// # Errors
    /// `config`: the layout is `key`, or the name is empty or too long.
    pub fn collection(&self, name: impl ToKey) -> Result<Collection, Error> {
        let name = name.to_key();
        self.expect_layout(KeyspaceLayout::Collection)?;
        // An address also needs a key; `k` is always valid.
        Address::in_collection(self.info.name.clone(), name.clone(), &b"k"[..])?;
        Ok(Collection { keyspace: self.clone(), name })
    }

    /// Returns a key of a keyspace with layout `key`.
    ///
    /// # Errors
    /// `config`: the layout is `collection`, or the key is empty or too long.
    pub fn key(&self, key: impl ToKey) -> Result<Key, Error> {
        self.expect_layout(KeyspaceLayout::Key)?;
        let address = Address::in_keyspace(self.info.name.clone(), key.to_key())?;
        Ok(Key::new(self.client.clone(), Arc::clone(self.info.latest()), address))
    }

    typed_keys!();

    /// Scans the whole keyspace in the order of collections and keys. Each page asks all
    /// partitions.
    #[must_use]
    pub fn scan(&self) -> Scan {
        Scan::new(self.client.clone(), Arc::clone(&self.info), ScanScope::Keyspace)
    }

    /// Scans the partition with this index, below 256. Scanning each of them is the cheapest way to
    /// read all rows.
    #[must_use]
    pub fn scan_partition(&self, index: u16) -> Scan {
        Scan::new(self.client.clone(), Arc::clone(&self.info), ScanScope::Partition(index))
    }

    pub(super) fn expect_layout(&self, layout: KeyspaceLayout) -> Result<(), Error> {
        if self.info().spec.layout == layout {
            return Ok(());
        }
        let name = &self.info.name;
        let reason = match layout {
            KeyspaceLayout::Collection => {
                format!("`{name}` has keys without collections: use {name}/key")
            }
            KeyspaceLayout::Key => {
                format!(
                    "`{name}` has keys in collections: use {name}/collection for its documents, or {name}/collection/key for one"
                )
            }
        };
        Err(Error::Config { reason })
    }
}

/// A collection: keys that are stored together, in order.
///
/// ```
/// # shoal_server::testing::example(async |client| {
/// let users = client.keyspace("app").await?.collection("users")?;
/// users.counter("ada:visits")?.add(1).await?;
/// users.flag("ada:admin")?.enable().await?;
/// assert_eq!(users.scan().prefix("ada:").count().await?.rows, 2);
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Collection {
    keyspace: Keyspace,
    name: Bytes,
}

impl Collection {
    /// Returns the keyspace.
    #[must_use]
    pub const fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Returns the name.
    #[must_use]
    pub const fn name(&self) -> &Bytes {
        &self.name
    }

    /// Returns a key of the collection.
    ///
    /// # Errors
    /// `config`: the key is empty or too long.
    pub fn key(&self, key: impl ToKey) -> Result<Key, Error> {
        let (client, info) = self.keyspace.parts();
        let address = Address::in_collection(info.name.clone(), self.name.clone(), key.to_key())?;
        Ok(Key::new(client.clone(), Arc::clone(info), address))
    }

    typed_keys!();

    /// Scans the collection in the order of its keys.
    #[must_use]
    pub fn scan(&self) -> Scan {
        let Keyspace { client, info } = &self.keyspace;
        Scan::new(client.clone(), Arc::clone(info), ScanScope::Collection(self.name.clone()))
    }

    /// Returns this collection together with all collections below it.
    #[must_use]
    pub fn below(&self) -> Subtree {
        Subtree { root: self.clone() }
    }
}

/// What a grant to read a collection covers: `site:1` has itself, `site:1:ada` and `site:1/old`,
/// but not `site:10`.
///
/// ```
/// # shoal_server::testing::example(async |client| {
/// let app = client.keyspace("app").await?;
/// for name in ["site:1", "site:1:ada", "site:10"] {
///     app.collection(name)?.flag("open")?.enable().await?;
/// }
/// assert_eq!(app.collection("site:1")?.below().scan().count().await?.rows, 2);
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Subtree {
    root: Collection,
}

impl Subtree {
    /// Returns the collection at the top.
    #[must_use]
    pub const fn root(&self) -> &Collection {
        &self.root
    }

    /// Scans the subtree in the order of collections and keys. Each page asks all partitions.
    #[must_use]
    pub fn scan(&self) -> Scan {
        let Keyspace { client, info } = &self.root.keyspace;
        Scan::new(client.clone(), Arc::clone(info), ScanScope::Subtree(self.root.name.clone()))
    }
}
