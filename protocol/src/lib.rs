//! Types that all parts of Shoal share.
//!
//! What: identities, time, addresses, causal contexts, the causal object, the messages between
//! clients and nodes, and their encoding. Nothing here does I/O, reads a clock or draws random
//! numbers, so the same code runs in servers, in the simulator and in browsers.
//! Invariant: builds for `wasm32-unknown-unknown`.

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
