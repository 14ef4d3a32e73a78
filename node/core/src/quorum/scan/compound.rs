//! The part of a compound index that a query reads. With one term for each other field, it is an index of its last field.
//!
//! Source: docs/design/queries.md#compound-indexes-and-sums.

use bytes::Bytes;
use shoal_protocol::index::IndexSpec;
use shoal_protocol::query::{FieldPath, Query};

use super::plan::is_one_term;

/// Returns the `PeerLookup::prefix` of a query, and the last field of the index; `None` unless the query fixes all other fields.
pub(super) fn split<'a>(query: &Query, spec: &'a IndexSpec) -> Option<(Bytes, &'a FieldPath)> {
    let (last, equal) = spec.paths.split_last()?;
    let mut prefix = Vec::new();
    for path in equal {
        match &query.ranges(path)[..] {
            [range] if is_one_term(range) => prefix.extend_from_slice(&range.from),
            _ => return None,
        }
    }
    Some((prefix.into(), last))
}
