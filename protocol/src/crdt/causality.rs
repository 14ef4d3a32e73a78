//! Causality: which events an object, a delta or a client has seen.
//!
//! What: a `Dot` is one event; a `Context` is a set of events; an `EncodedContext` is a context
//! given to a client, sealed so that it cannot be forged or used for another address.
//! Begin with `causality/context.rs`, and go on with `object.rs`.
//! Sources: Dynamo §4.4; docs/design/data-model.md#objects; Almeida, Shoker, Baquero, "Delta State
//! Replicated Data Types" (2018); Preguiça et al., "Dotted Version Vectors" (2012).

mod actors;
mod context;
mod dot;
mod encoded;

pub(crate) use actors::ActorTable;
pub use context::Context;
pub use dot::Dot;
pub use encoded::{ContextError, ContextKey, ContextKeys, ContextSealer, EncodedContext};

pub use crate::msgpack::DecodeError;
