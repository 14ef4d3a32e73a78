//! A `tracing` span for each call.
//!
//! Source: OpenTelemetry, "Semantic conventions for database client spans". The fields `otel.*` are
//! those that `tracing-opentelemetry` reads.
//! Invariant: spans and events have no keys, values or tokens. Of an error they have only the code,
//! because its message can quote a value.

use futures_util::TryFutureExt;
use shoal_protocol::object::Operation;
use tracing::field::Empty;
use tracing::{Instrument, Span, info_span};

use crate::error::Error;

/// Creates the span of a call that concerns the whole cluster, or several keyspaces.
pub(super) fn of_cluster(operation: &'static str) -> Span {
    of_data(operation, "", &[])
}

/// Creates the span of a call in a keyspace. `collection` is empty if there is none.
pub(super) fn of_data(operation: &'static str, keyspace: &str, collection: &[u8]) -> Span {
    // Backends group spans by their names, and there can be a collection for each user. So the name
    // has the keyspace instead.
    info_span!(
        target: TARGET,
        "shoal",
        otel.name = format!("{operation} {keyspace}").trim_end(),
        otel.kind = "client",
        otel.status_code = Empty,
        db.system.name = "shoal",
        db.operation.name = operation,
        db.namespace = Some(keyspace).filter(|name| !name.is_empty()),
        db.collection.name = str::from_utf8(collection).ok().filter(|name| !name.is_empty()),
        db.response.status_code = Empty,
        error.type = Empty,
    )
}

/// Runs a call in its span, and records how it has failed.
///
/// An `async fn` would hold its argument twice, and so double the size of each call's future.
pub(super) fn traced<T>(
    span: Span,
    call: impl Future<Output = Result<T, Error>>,
) -> impl Future<Output = Result<T, Error>> {
    call.instrument(span.clone()).inspect_err(move |error| record_failure(&span, error))
}

pub(super) fn record_failure(span: &Span, error: &Error) {
    span.record("otel.status_code", "ERROR");
    span.record("db.response.status_code", error.code());
    span.record("error.type", error.code());
}

/// Returns the name of the call that applies an operation.
pub(super) fn name_of(operation: &Operation) -> &'static str {
    match operation {
        Operation::Put { .. } | Operation::Replace { .. } | Operation::AddSibling { .. } => "put",
        Operation::Patch(patch) if patch.is_whole() => "put",
        Operation::Patch(_) | Operation::MapUpdate { .. } | Operation::MapRemove { .. } => "patch",
        Operation::Delete => "delete",
        Operation::Enable => "enable",
        Operation::Disable => "disable",
        Operation::SetAdd { .. } => "set_add",
        Operation::SetRemove { .. } => "set_remove",
        Operation::SetClear => "set_clear",
        Operation::CounterAdd { .. } => "add",
        Operation::CounterReset => "reset",
    }
}

/// The target of all spans and events, for filters such as `RUST_LOG=shoal_client=info`.
pub(super) const TARGET: &str = "shoal_client";
