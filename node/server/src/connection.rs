//! Open connections of clients and peers: frames, backpressure, their events for the event
//! loop, and its commands to them.
//!
//! Source: docs/design/wire.md.

pub(crate) mod closing;
pub(crate) mod command;
mod datagrams;
pub(crate) mod decoding;
pub(crate) mod event;
pub(crate) mod frames;
pub(crate) mod gossip;
pub(crate) mod links;
pub(crate) mod load;
pub(crate) mod outbox;
pub(crate) mod outboxes;
mod receipts;
mod streams;
