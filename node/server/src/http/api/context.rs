//! Contexts as text: in the header `Shoal-Context` of requests and responses, and in JSON
//! documents.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::KeyspaceKind;
use shoal_protocol::object::{Conflict, Object, Operation, SeenTotals, Skim};

use super::Problem;

/// What a client has seen of the key, according to its request.
pub(super) enum SeenContext {
    /// The request does not say.
    Missing,
    /// `none`: the client has not read the key.
    Nothing,
    /// The context of an earlier response.
    This(EncodedContext),
}

impl SeenContext {
    /// Reads the header of a request.
    pub(super) fn read(headers: &HeaderMap) -> Result<Self, Problem> {
        headers
            .get(&CONTEXT)
            .map_or(Ok(Self::Missing), |value| Self::parse(value.to_str().unwrap_or_default()))
    }

    pub(super) fn parse(text: &str) -> Result<Self, Problem> {
        if text == "none" {
            return Ok(Self::Nothing);
        }
        text.parse()
            .map(Self::This)
            .map_err(|error| Problem::request(format!("{CONTEXT}: {error}")))
    }
}

impl SeenContext {
    /// Checks that a write of a whole value says what the client has seen, if the keyspace keeps
    /// siblings. Otherwise the node could not know which siblings the new value replaces.
    pub(super) fn check_given(&self, kind: KeyspaceKind) -> Result<(), Problem> {
        match kind {
            KeyspaceKind::Merging { conflict: Conflict::Siblings, .. }
                if matches!(self, Self::Missing) =>
            {
                Err(Problem::context_required())
            }
            KeyspaceKind::Merging { .. } | KeyspaceKind::Consistent => Ok(()),
        }
    }

    /// Adapts an operation to what the client has seen: a new value replaces the values seen and
    /// becomes a sibling of all others, and a delete removes the values seen.
    pub(super) fn adapt(
        &self,
        operation: Operation,
        conflict: Conflict,
    ) -> Result<Operation, Problem> {
        if let Operation::MapUpdate { field, operation } = operation {
            return Ok(Operation::MapUpdate {
                field,
                operation: Box::new(self.adapt(*operation, conflict)?),
            });
        }
        let removes = matches!(operation, Operation::Delete | Operation::MapRemove { .. });
        match (self, conflict, operation) {
            (Self::Missing, Conflict::Siblings, _) if removes => {
                Err(Problem::context_required_to_delete())
            }
            (
                Self::Missing | Self::Nothing,
                Conflict::Lww | Conflict::DeleteWins,
                Operation::Replace { value },
            ) => Ok(Operation::Put { value }),
            (Self::Missing | Self::Nothing, Conflict::Siblings, Operation::Replace { value }) => {
                Ok(Operation::AddSibling { value })
            }
            (_, _, operation) => Ok(operation),
        }
    }
}

impl From<SeenContext> for Option<EncodedContext> {
    fn from(seen: SeenContext) -> Self {
        match seen {
            SeenContext::Missing | SeenContext::Nothing => None,
            SeenContext::This(context) => Some(context),
        }
    }
}

/// Returns the context of a read as a client gets it: with the totals of the object's counters.
pub(super) fn of_read(
    context: &EncodedContext,
    skim: &Skim<'_>,
) -> Result<EncodedContext, Problem> {
    // Most rows have no counter, and need not be decoded.
    let totals =
        if !skim.is_plain && Object::has_counter_in(skim.input).map_err(Problem::damaged)? {
            SeenTotals::of(&Object::decode_shared(skim.input).map_err(Problem::damaged)?)
        } else {
            SeenTotals::default()
        };
    Ok(context.with_totals(&totals))
}

/// Returns the header with a context; none if the context is too large for a header.
pub(super) fn headers(context: &EncodedContext) -> HeaderMap {
    let mut headers = HeaderMap::new();
    // The record has the totals in any case.
    let is_short = context.0.len() <= TOTALS_HEADER_BYTES_MAX;
    let context = if is_short { context.clone() } else { context.without_totals() };
    if context.0.len() <= EncodedContext::HEADER_BYTES_MAX
        && let Ok(value) = HeaderValue::try_from(text(&context))
    {
        headers.insert(CONTEXT, value);
    }
    headers
}

/// Returns the text of a context, without the copy that `to_string` makes.
pub(super) fn text(context: &EncodedContext) -> String {
    URL_SAFE_NO_PAD.encode(&context.0)
}

/// Longest context with totals in a header. By default, nginx takes 4 KiB for all headers.
const TOTALS_HEADER_BYTES_MAX: usize = 2 << 10;
/// The header that contains a context.
pub(in crate::http) const CONTEXT: HeaderName = HeaderName::from_static("shoal-context");
