//! Prepares JSON for storage: removes the white space between its tokens, so that a value is one
//! line and fits into a record. Also counts the items of a list before they are decoded.
//!
//! Invariant: numbers, strings and the order of members stay as they were written.

use serde::de::IgnoredAny;
pub use shoal_protocol::json::compact;

/// Counts the items of a JSON list without keeping them. A decoded item can take many times the
/// memory of its text.
///
/// # Errors
/// The text is not a JSON list.
pub fn items_count(text: &[u8]) -> serde_json::Result<usize> {
    serde_json::from_slice::<Vec<IgnoredAny>>(text).map(|items| items.len())
}
