//! The types that name a key or a collection.
//!
//! Why not `AsRef<[u8]>`: `Uuid` has that, and would silently be 16 raw bytes, while JavaScript,
//! Python and the command line name the same key by its text.

use std::borrow::Cow;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

/// A key or the name of a collection: text or bytes, borrowed or owned. With the feature `uuid`, a
/// `Uuid` is its text with hyphens.
///
/// Keys sort by their bytes. Implement this for your own types of ids:
///
/// ```
/// use shoal_client::{Bytes, ToKey};
///
/// struct InvoiceNumber(u32);
///
/// impl ToKey for InvoiceNumber {
///     fn to_key(&self) -> Bytes {
///         // The zeros let 9 sort before 10.
///         format!("{:010}", self.0).into()
///     }
/// }
/// assert!(InvoiceNumber(9).to_key() < InvoiceNumber(10).to_key());
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a key",
    note = "keys are text or bytes; a `Uuid` needs the feature `uuid` of shoal-client",
    note = "format a number as text, with leading zeros if it must sort"
)]
pub trait ToKey {
    /// Returns the bytes of the key.
    fn to_key(&self) -> Bytes;
}

impl ToKey for Bytes {
    fn to_key(&self) -> Bytes {
        self.clone()
    }
}

impl ToKey for [u8] {
    fn to_key(&self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl<const N: usize> ToKey for [u8; N] {
    fn to_key(&self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl ToKey for Vec<u8> {
    fn to_key(&self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl ToKey for str {
    fn to_key(&self) -> Bytes {
        self.as_bytes().to_key()
    }
}

impl ToKey for String {
    fn to_key(&self) -> Bytes {
        self.as_bytes().to_key()
    }
}

impl<T: ToKey + ToOwned + ?Sized> ToKey for Cow<'_, T> {
    fn to_key(&self) -> Bytes {
        T::to_key(self)
    }
}

macro_rules! through_pointers {
    ($($pointer:ty),+) => { $(
        impl<T: ToKey + ?Sized> ToKey for $pointer {
            fn to_key(&self) -> Bytes {
                T::to_key(self)
            }
        }
    )+ };
}
through_pointers!(&T, Box<T>, Rc<T>, Arc<T>);

#[cfg(feature = "uuid")]
impl ToKey for uuid::Uuid {
    fn to_key(&self) -> Bytes {
        self.hyphenated().to_string().into()
    }
}
