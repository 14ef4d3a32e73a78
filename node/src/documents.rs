//! JSON documents that describe the cluster, the same for the command line (`--json`) and for HTTP.
//!
//! Invariant: ids are texts of hex digits; durations are in seconds (`_s`), times in milliseconds since 1970
//! (`_at`), sizes in bytes.

mod explain;
mod forgetting;
mod gone;
mod keyspace;
mod layouts;
mod members;
mod repair;
mod transfer;
mod value;
mod versioning;

pub(crate) use explain::{ExplainedKey, role};
pub(crate) use forgetting::{date, forgotten};
pub(crate) use gone::{Gone, Range};
pub(crate) use keyspace::{KeyspaceDocument, KeyspaceSettings, is_weak};
pub(crate) use layouts::{layouts, role_word};
pub(crate) use members::{members, state_word, status, views};
pub(crate) use repair::{Names, repair};
pub(crate) use transfer::Transfer;
pub(crate) use value::{element_json, plain};
pub(crate) use versioning::Versioning;
