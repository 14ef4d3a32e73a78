//! Typed handles: access to a key, or to a place inside a map, as one type.
//!
//! Operations that depend on the current state (remove, clear, reset, disable, delete) read first,
//! with the handle's `r`.

mod collections;
mod register;
mod scalars;

pub use collections::{Map, Set};
pub use register::Register;
pub use scalars::{Counter, Flag};

use std::time::Duration;

use shoal_protocol::causality::EncodedContext;

use super::Key;
use super::key::request_options;
use super::operate::Options;

/// Methods of both keyspaces and collections.
macro_rules! typed_keys {
    () => {
        /// Starts a query, which is a `scan` with conditions:
        /// `find().eq("done", false).order("due").limit(20)`.
        #[must_use]
        pub fn find(&self) -> Scan {
            self.scan()
        }

        /// Returns a key as a document.
        ///
        /// # Errors
        /// See `key`.
        pub fn document(&self, key: impl ToKey) -> Result<Document, Error> {
            Ok(self.key(key)?.document())
        }

        /// Returns a key as a register.
        ///
        /// # Errors
        /// See `key`.
        pub fn register(&self, key: impl ToKey) -> Result<Register, Error> {
            Ok(self.key(key)?.register())
        }

        /// Returns a key as a counter.
        ///
        /// # Errors
        /// See `key`.
        pub fn counter(&self, key: impl ToKey) -> Result<Counter, Error> {
            Ok(self.key(key)?.counter())
        }

        /// Returns a key as a set.
        ///
        /// # Errors
        /// See `key`.
        pub fn set(&self, key: impl ToKey) -> Result<Set, Error> {
            Ok(self.key(key)?.set())
        }

        /// Returns a key as a flag.
        ///
        /// # Errors
        /// See `key`.
        pub fn flag(&self, key: impl ToKey) -> Result<Flag, Error> {
            Ok(self.key(key)?.flag())
        }

        /// Returns a key as a map.
        ///
        /// # Errors
        /// See `key`.
        pub fn map(&self, key: impl ToKey) -> Result<Map, Error> {
            Ok(self.key(key)?.map())
        }

        /// Returns a key of a consistent keyspace as a versioned value.
        ///
        /// # Errors
        /// See `key`.
        pub fn versioned(&self, key: impl ToKey) -> Result<Versioned, Error> {
            Ok(self.key(key)?.versioned())
        }

        /// Returns a key of a consistent keyspace as a lock.
        ///
        /// # Errors
        /// See `key`.
        pub fn lock(&self, key: impl ToKey) -> Result<Lock, Error> {
            Ok(self.key(key)?.lock())
        }
    };
}
pub(super) use typed_keys;

/// Methods of every typed handle.
macro_rules! handle {
    ($($handle:ident),+) => { $(
        impl $handle {
            pub(in crate::client) const fn at(key: Key, path: shoal_protocol::object::Path) -> Self {
                Self { key, path }
            }

            /// Returns the key that contains the value.
            #[must_use]
            pub const fn key(&self) -> &Key {
                &self.key
            }

            request_options!();

            fn changed(&self, change: impl FnOnce(&mut Options)) -> Self {
                Self { key: self.key.changed(change), path: self.path.clone() }
            }

            /// The future does not borrow the handle, so `join!(map.flag("a").enable(), ...)`
            /// compiles.
            fn operate(
                &self,
                operation: shoal_protocol::object::Operation,
            ) -> impl Future<Output = Result<shoal_protocol::client::Written, crate::error::Error>> + use<> {
                let key = self.key.clone();
                let operation = crate::nested::wrap(&self.path, operation);
                async move { key.operate(operation).await }
            }
        }
    )+ };
}

handle!(Register, Counter, Flag, Set, Map);
