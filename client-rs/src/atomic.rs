//! Marks a field as one value, which is never merged with a concurrent write.
//!
//! The fields of a nested struct merge one by one. That is wrong where they only make sense
//! together: in coordinates, in an amount with its currency, and in an enum with `tag` or
//! `untagged`. Other enums need no mark, because serde tells the client that they are enums.
//!
//! ```
//! use serde::{Deserialize, Serialize};
//! use shoal_client::{Atomic, Patch};
//!
//! #[derive(Debug, PartialEq, Serialize, Deserialize)]
//! #[serde(tag = "type")]
//! enum Payment {
//!     Card { last_digits: String },
//!     Bank { iban: String },
//! }
//!
//! #[derive(Serialize, Deserialize)]
//! struct Order {
//!     #[serde(with = "shoal_client::atomic")]
//!     payment: Payment,
//! }
//!
//! # shoal_server::testing::example(async |client| {
//! let orders = client.documents::<Order>("docs/orders").await?;
//! orders.put("17", &Order { payment: Payment::Card { last_digits: "4242".into() } }).await?;
//!
//! let bank = Payment::Bank { iban: "DE02".into() };
//! orders.patch("17", Patch::new().put("payment", Atomic(&bank))).await?;
//! assert_eq!(orders.get("17").await?.unwrap().payment, bank);
//! # Ok(()) });
//! ```
//!
//! The mark changes nothing in the JSON. Queries and indexes see the fields inside. A patch can
//! replace the value, but cannot change a field inside it.

use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A value that is written whole. Use it in a patch, or as the type of a field or of the entries
/// of a map; see [the module](self).
///
/// ```
/// # use std::collections::BTreeMap;
/// # use shoal_client::Atomic;
/// #[derive(serde::Serialize)]
/// struct Point { lat: f64, lon: f64 }
///
/// let stops = BTreeMap::from([("home", Atomic(Point { lat: 59.9, lon: 10.7 }))]);
/// assert_eq!(serde_json::to_string(&stops)?, r#"{"home":{"lat":59.9,"lon":10.7}}"#);
/// # Ok::<(), serde_json::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(transparent)]
pub struct Atomic<T>(pub T);

impl<T: Serialize> Serialize for Atomic<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serialize(&self.0, serializer)
    }
}

impl<T> Deref for Atomic<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Atomic<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

/// Writes `value` with the mark, for `#[serde(with = "shoal_client::atomic")]`.
///
/// # Errors
/// Those of the value.
pub fn serialize<T: Serialize + ?Sized, S: Serializer>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.serialize_newtype_struct(MARK, value)
}

/// Reads the value as usual, for `#[serde(with = "shoal_client::atomic")]`.
///
/// # Errors
/// Those of the value.
pub fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    T::deserialize(deserializer)
}

/// The name of the newtype that is the mark. JSON leaves newtypes out.
pub(crate) const MARK: &str = "$shoal::Atomic";
