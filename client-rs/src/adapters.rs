//! Times and money in a form that sorts and sums correctly, and that JavaScript and Python share.
//!
//! | value | stored as | in a struct | in a condition or a patch | feature |
//! |---|---|---|---|---|
//! | `SystemTime` | milliseconds since 1970 | [`millis`] | [`Millis`] | |
//! | `chrono::DateTime<Utc>` | the same | [`millis`] | [`Millis`] | `chrono` |
//! | `time::OffsetDateTime` | the same | [`millis`] | [`Millis`] | `time` |
//! | `rust_decimal::Decimal` | whole cents | `cents` | `Cents` | `rust_decimal` |
//! | `uuid::Uuid` | text with hyphens, also as a key | as it is | as it is | `uuid` |
//!
//! Without an adapter, `chrono` and `rust_decimal` write texts, in which `12:00:00.5Z` sorts before
//! `12:00:00Z`, and `100.00` before `9.00`. Texts also have no sum.
//!
//! ```
//! use std::time::{Duration, SystemTime};
//! use shoal_client::adapters::{Millis, millis};
//!
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Visit {
//!     #[serde(with = "millis")]
//!     at: SystemTime,
//! }
//!
//! # shoal_server::testing::example(async |client| {
//! let visits = client.documents::<Visit>("docs/visits").await?;
//! visits.put("1", &Visit { at: SystemTime::now() }).await?;
//!
//! let yesterday = SystemTime::now() - Duration::from_secs(24 * 60 * 60);
//! assert_eq!(visits.find().ge("at", Millis(yesterday)).count().await?, 1);
//! # Ok(()) });
//! ```

#[cfg(feature = "rust_decimal")]
mod money;
mod times;

#[cfg(feature = "rust_decimal")]
pub use money::{Cents, MinorUnits, cents};
pub use times::{Millis, Timestamp, millis};
