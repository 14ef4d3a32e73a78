//! The floor: a bare replicated store on the libraries of Shoal, which shows how much of the cost
//! of a request is the price of replication itself.
//!
//! Shape: three nodes each keep all values in a hash map, and append each put to a synced log. A
//! request sends the same messages as in Shoal with N = 3 and R = W = 2, over QUIC with the same
//! settings. There are no versions, rights, limits, timeouts or repairs, and the log is never read.
//! It is a yardstick, not a database.

pub mod link;
pub mod log;
pub mod node;
pub mod quic;

/// An error that ends a request or the program.
pub type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;
