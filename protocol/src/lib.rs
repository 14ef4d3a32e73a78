//! Types that all parts of Shoal share: identities, time, addresses, causal contexts, objects, the
//! messages between clients and nodes, and their encoding. Begin with `object.rs`.
//!
//! This crate uses no other crate of Shoal, does no I/O, reads no clock and draws no random
//! numbers. So nodes, native clients, the simulator and browsers all merge with the same code.
//! Invariant: builds for `wasm32-unknown-unknown`.
//!
//! # Terms that many modules use
//!
//! - An *actor* is a writer: a client's *session*, or a node that writes for clients without one
//!   (`id.rs`). To *mint* is to give a write the actor's next dot.
//! - An actor has *ended* when its last day is over, and its writes are no longer accepted.
//!   Tombstone GC may forget the actors that ended by the *horizon*, a day that the cluster agrees
//!   on (`object/gc.rs`).
//! - To *bind* an operation is to turn it into a delta, which can be merged (`object/bind.rs`).
//! - The *date* of a write is its hybrid logical clock timestamp (`Hlc` in `time.rs`).
//! - A `Place` is a key's address with its keyspace resolved to an id (`address.rs`). Inside an
//!   object, a *place* is the top level or one map field.
//! - The *weight* of an object is an estimate of its size in bytes. Limits count it.

#![warn(missing_docs)]

pub mod access;
pub mod address;
pub mod arena;
pub mod backup;
pub mod causality;
pub mod client;
pub mod cluster;
pub mod codec;
pub mod conditional;
pub mod diagnostics;
pub mod distance;
pub mod document;
pub mod error;
pub mod feature;
pub mod frame;
pub mod group;
pub mod healing;
pub mod id;
pub mod index;
pub mod json;
pub mod layout;
pub mod member;
mod msgpack;
pub mod object;
pub mod peer;
pub mod policy;
pub mod query;
pub mod quota;
pub mod region;
pub mod repair;
pub mod sorted;
pub mod time;
pub mod trace;
pub mod transaction;
pub mod watch;
