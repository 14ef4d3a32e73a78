//! The native client of Shoal.
//!
//! What: `session` binds operations and `retry` decides about further attempts. Both have no I/O,
//! clock or randomness, so the browser client uses them, too. With the feature `quic` (default),
//! `Client` adds connections over QUIC.
//!
//! ```no_run
//! # async fn example() -> Result<(), shoal_client::Error> {
//! let url = std::env::var("SHOAL_URL").unwrap_or_default();
//! let client = shoal_client::Client::connect(&url).await?;
//! let chat = client.keyspace("app").await?.collection("chat")?;
//! let topic = chat.register("topic")?;
//! topic.update(|_siblings: Vec<String>| "fish".to_owned()).await?;
//! assert_eq!(topic.read().await?.value::<String>()?.as_deref(), Some("fish"));
//! # Ok(()) }
//! ```
//!
//! Modules: session, retry, write, watching, listing, nested, value, url, error (no I/O); transport
//! (connections), quic (the only transport), client (the handles). Invariant:
//! `cargo check --no-default-features` builds for wasm32.

#![warn(missing_docs)]

pub mod error;
pub mod lifetime;
pub mod listing;
pub mod nested;
pub mod retry;
pub mod session;
pub mod url;
pub mod value;
pub mod watching;
pub mod write;

#[cfg(feature = "quic")]
mod client;
#[cfg(feature = "quic")]
mod quic;
#[cfg(feature = "quic")]
mod transport;

pub use shoal_protocol::access::{CallerInfo, Credential, Grant, LimitsChange, TenantLimits};
pub use shoal_protocol::address::{Address, KeyspaceName};
pub use shoal_protocol::causality::EncodedContext;
pub use shoal_protocol::client::{
    Cursor, KeyspaceChange, KeyspaceInfo, KeyspaceKind, KeyspaceLayout, KeyspaceSpec, MemberStatus,
    MemberView, NodeEndpoint, QuorumMode, Routes, Status, Written,
};
pub use shoal_protocol::conditional::{Change, Condition, Done, IdempotencyKey, Unmet, Version};
pub use shoal_protocol::error::{Quota, RequestError, Resource};
pub use shoal_protocol::group::{
    Group, GroupChange, GroupMember, GroupRefusal, Invitation, InvitationId, InvitationSecret,
    Membership, Memberships,
};
pub use shoal_protocol::id::ReplicationClass;
#[cfg(feature = "quic")]
pub use shoal_protocol::index::{IndexInfo, IndexSpec};
pub use shoal_protocol::member::Liveness;
pub use shoal_protocol::object::{
    Conflict, ContentType, DocumentLifetime, Element, LeaseTerms, Operation, Value, View,
};
pub use shoal_protocol::policy::{GroupId, Policy, PolicyFile, UserId};
pub use shoal_protocol::query::{Aggregate, AggregateFunction, FieldPath, Term};
pub use shoal_protocol::quota::{QuotaInfo, QuotaScope};
pub use shoal_protocol::region::{Area, Level, RegionLink, RegionSync, RegionView};
#[cfg(feature = "quic")]
pub use shoal_protocol::transaction::{ActionKind, ActionResult};

#[cfg(feature = "quic")]
pub use client::signing;
#[cfg(feature = "quic")]
pub use client::{
    Action, Aggregates, BackupPosition, Batch, BatchResponse, Builder, Client, Collection,
    CollectionList, Count, Counter, Current, Document, Entry, Filter, Flag, Key, Keyspace, Lease,
    Lock, Map, Page, PartitionChanges, PartitionReader, Patch, Register, Row, Rows, Scan, Select,
    SelectedRow, Set, Snapshot, Subtree, Transaction, Versioned, Watch, WatchFrom,
};
pub use error::Error;
#[cfg(feature = "quic")]
pub use error::RefusedAction;
/// Gives `Rows` and `Watch` their method `next`.
pub use futures_util::StreamExt;
pub use listing::CollectionSize;
#[cfg(feature = "quic")]
pub use quic::close_all_connections;
pub use session::{BoundOperation, StoredSession};
pub use watching::WatchEvent;
#[cfg(feature = "quic")]
pub use watching::position::WatchPosition;

/// Makes the example of the README a test.
#[cfg(all(doctest, feature = "quic"))]
#[doc = include_str!("../README.md")]
struct Readme;

/// Compiles the Rust example of the guide to transactions.
#[cfg(all(doctest, feature = "quic"))]
#[doc = include_str!("../../docs/guides/transactions.md")]
struct TransactionsGuide;
