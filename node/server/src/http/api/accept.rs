//! Decides from the header `Accept` whether a client gets a document, a stream, or bytes.
//!
//! Source: RFC 9110 §12.5.1. If several ranges match a type, the most specific one gives its
//! weight. Ranges that cannot be parsed are ignored.

use axum::http::header::ACCEPT;
use axum::http::{HeaderMap, StatusCode};
use mime::{APPLICATION_JSON, APPLICATION_OCTET_STREAM, Mime, STAR, TEXT_EVENT_STREAM};

use super::Problem;

/// Whether the client prefers events. A client that has no preference gets a document.
pub(super) fn prefers_events(headers: &HeaderMap) -> bool {
    prefers(headers, &TEXT_EVENT_STREAM)
}

/// Whether the client prefers lines of JSON to one document.
pub(super) fn prefers_lines(headers: &HeaderMap) -> bool {
    LINES.parse().is_ok_and(|lines| prefers(headers, &lines))
}

/// Whether the client prefers the bytes of a value to its record.
pub(super) fn prefers_bytes(headers: &HeaderMap) -> bool {
    prefers(headers, &APPLICATION_OCTET_STREAM)
}

fn prefers(headers: &HeaderMap, other: &Mime) -> bool {
    let accepted = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    // Most clients send one of these, which need no parsing.
    if headers.get_all(ACCEPT).iter().all(|list| list == "*/*" || list == super::JSON) {
        return false;
    }
    let ranges: Vec<Mime> = accepted
        .flat_map(|list| list.split(','))
        .filter_map(|range| range.trim().parse().ok())
        .collect();
    weight(&ranges, other) > weight(&ranges, &APPLICATION_JSON)
}

/// Refuses a client that prefers events, for a path that has none.
pub(super) fn check_no_events(headers: &HeaderMap) -> Result<(), Problem> {
    if prefers_events(headers) {
        let detail =
            format!("{ACCEPT}: only KEYSPACE/COLLECTION/ and KEYSPACE/ have a stream of events");
        return Err(Problem::new(StatusCode::NOT_ACCEPTABLE, "bad_request", detail));
    }
    Ok(())
}

/// Returns the weight that the client gives to a type, and how specific the matching range is (2
/// for the exact type). If the weights of two types are equal, the more specific range decides.
fn weight(ranges: &[Mime], wanted: &Mime) -> (f32, u8) {
    let fits = |range: &&Mime| {
        (range.type_() == STAR || range.type_() == wanted.type_())
            && (range.subtype() == STAR || range.subtype() == wanted.subtype())
    };
    let exactness =
        |range: &Mime| u8::from(range.type_() != STAR) + u8::from(range.subtype() != STAR);
    let Some(range) = ranges.iter().filter(fits).max_by_key(|range| exactness(range)) else {
        return (0.0, 0);
    };
    let quality = range.get_param("q").and_then(|q| q.as_str().parse().ok()).unwrap_or(1.0);
    (quality, exactness(range))
}

/// The media type of newline-delimited JSON.
pub(super) const LINES: &str = "application/x-ndjson";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_that_prefer_events_get_events() {
        let prefers = |accept: &str| {
            prefers_events(&HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())]))
        };
        for accept in [
            "text/event-stream",
            "Text/Event-Stream; charset=utf-8",
            "text/event-stream, */*",
            "application/json;q=0.5, text/event-stream;q=0.9",
            "text/*, application/json; q=0.1",
            "no type, text/event-stream",
        ] {
            assert!(prefers(accept), "{accept}");
        }

        for accept in [
            "",
            "*/*",
            "text/html, */*; q=0.1",
            "application/json",
            "application/json, text/event-stream",
            "text/event-stream;q=0.5, application/json",
            "text/event-stream;q=0, */*;q=0.1",
        ] {
            assert!(!prefers(accept), "{accept}");
        }
        assert!(!prefers_events(&HeaderMap::new()));
    }
}
