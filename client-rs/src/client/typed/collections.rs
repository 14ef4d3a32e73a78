//! Sets and maps.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_protocol::client::Written;
use shoal_protocol::object::{Element, Operation, Path, TypeTag, View};

use super::super::Key;
use super::{Counter, Flag, Register};
use crate::error::Error;
use crate::value;

/// A set of strings, integers and bytes. If one client adds an element while another removes it,
/// the element stays.
///
/// ```
/// # shoal_server::testing::example(async |client| {
/// let users = client.keyspace("app").await?.collection("users")?;
/// let rooms = users.set("ada:rooms")?;
/// rooms.add(101_u16).await?;
/// assert_eq!(rooms.read::<u16>().await?, [101].into());
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Set {
    pub(super) key: Key,
    pub(super) path: Path,
}

impl Set {
    /// Returns the elements. An absent set is empty.
    ///
    /// # Errors
    /// `wrong_type`, `type_conflict`, or the read failed: see [`Error`].
    pub async fn read<T: DeserializeOwned + Ord>(&self) -> Result<BTreeSet<T>, Error> {
        let elements = self.elements().await?;
        let decoded = elements.iter().map(value::decode_element).collect::<Result<_, _>>();
        decoded.map_err(|error| self.key.named_in(error))
    }

    /// Returns the elements as they are stored, for a set with several types.
    ///
    /// # Errors
    /// See [`read`](Self::read).
    pub async fn elements(&self) -> Result<BTreeSet<Element>, Error> {
        match self.key.read().await?.view_at(&self.path, TypeTag::Set)? {
            Some(View::Set(elements)) => Ok(elements.into_iter().collect()),
            _ => Ok(BTreeSet::new()),
        }
    }

    /// Returns whether the set contains `element`.
    ///
    /// # Errors
    /// See [`read`](Self::read).
    pub async fn contains(&self, element: impl Serialize) -> Result<bool, Error> {
        let element = value::element(&element)?;
        Ok(self.elements().await?.contains(&element))
    }

    /// Adds `element`.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation.
    pub fn add<T: Serialize>(
        &self,
        element: T,
    ) -> impl Future<Output = Result<Written, Error>> + use<T> {
        let element = value::element(&element);
        let add = element.map(|element| self.operate(Operation::SetAdd { element }));
        async { add?.await }
    }

    /// Reads the set and removes `element`. A concurrent add survives.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation.
    pub fn remove<T: Serialize>(
        &self,
        element: T,
    ) -> impl Future<Output = Result<Written, Error>> + use<T> {
        let element = value::element(&element);
        let remove = element.map(|element| self.operate(Operation::SetRemove { element }));
        async { remove?.await }
    }

    /// Reads the set and removes all its elements. Concurrent adds survive.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation.
    pub fn clear(&self) -> impl Future<Output = Result<Written, Error>> + use<> {
        self.operate(Operation::SetClear)
    }
}

/// A map with fields of any type. If one client updates a field while another removes it, the field
/// stays, with only the content that the removing client had not seen.
///
/// ```
/// # shoal_server::testing::example(async |client| {
/// let users = client.keyspace("app").await?.collection("users")?;
/// let ada = users.map("ada")?;
/// ada.counter("visits").add(1).await?;
/// ada.set("tags").add("new").await?;
/// assert_eq!(ada.read().await?.len(), 2);
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Map {
    pub(super) key: Key,
    pub(super) path: Path,
}

impl Map {
    /// Returns the fields with their content. A field has several views if concurrent writes used
    /// different types. An absent map is empty.
    ///
    /// # Errors
    /// `wrong_type`, `type_conflict`, or the read failed: see [`Error`].
    pub async fn read(&self) -> Result<BTreeMap<String, Vec<View>>, Error> {
        match self.key.read().await?.view_at(&self.path, TypeTag::Map)? {
            Some(View::Map(fields)) => Ok(fields.into_iter().collect()),
            _ => Ok(BTreeMap::new()),
        }
    }

    /// Reads the map and removes the content of `field`, of all types.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation.
    pub fn remove<T: Into<String>>(
        &self,
        field: T,
    ) -> impl Future<Output = Result<Written, Error>> + use<T> {
        self.operate(Operation::MapRemove { field: field.into() })
    }

    /// Reads the map and removes its whole content.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation.
    pub fn delete(&self) -> impl Future<Output = Result<Written, Error>> + use<> {
        self.operate(Operation::Delete)
    }

    /// Returns a field as a register.
    #[must_use]
    pub fn register(&self, field: impl Into<String>) -> Register {
        Register::at(self.key.clone(), self.below(field))
    }

    /// Returns a field as a counter.
    #[must_use]
    pub fn counter(&self, field: impl Into<String>) -> Counter {
        Counter::at(self.key.clone(), self.below(field))
    }

    /// Returns a field as a set.
    #[must_use]
    pub fn set(&self, field: impl Into<String>) -> Set {
        Set::at(self.key.clone(), self.below(field))
    }

    /// Returns a field as a flag.
    #[must_use]
    pub fn flag(&self, field: impl Into<String>) -> Flag {
        Flag::at(self.key.clone(), self.below(field))
    }

    /// Returns a field as a map.
    #[must_use]
    pub fn map(&self, field: impl Into<String>) -> Self {
        Self::at(self.key.clone(), self.below(field))
    }

    fn below(&self, field: impl Into<String>) -> Path {
        let mut path = self.path.clone();
        path.push(field.into());
        path
    }
}
