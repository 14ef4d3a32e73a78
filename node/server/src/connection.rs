//! Open connections of clients and peers: frames, backpressure, and their events for the event
//! loop.
//!
//! Source: docs/design/wire.md.

pub(crate) mod closing;
pub(crate) mod connections;
pub(crate) mod decoding;
pub(crate) mod event;
pub(crate) mod gossip;
pub(crate) mod links;
pub(crate) mod load;
pub(crate) mod outbox;
mod streams;
