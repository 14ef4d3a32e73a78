//! Request ids: the name of an HTTP request in logs. It comes from the header `X-Request-Id`, as a
//! proxy or client has set it, or the node creates one.
//!
//! Shape: the response contains the id, and so do the log lines that the request causes.
//! Invariant: an id consists of at most `BYTES_MAX` visible characters without spaces, so that a
//! client cannot insert lines into the log.

use std::cell::RefCell;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use crate::telemetry::tracer::RequestName;

/// The source of new ids, which are random numbers.
pub(super) struct RequestIds(RefCell<ChaCha8Rng>);

impl RequestIds {
    pub(super) fn new() -> Self {
        Self(RefCell::new(ChaCha8Rng::seed_from_u64(getrandom::u64().unwrap_or_default())))
    }

    /// Returns the id in the headers of a request, or a new one.
    pub(super) fn of(&self, headers: &HeaderMap) -> HeaderValue {
        given(headers).unwrap_or_else(|| self.0.borrow_mut().next_u64().into())
    }
}

/// Returns the name of a request in logs and traces.
pub(super) fn name(id: &HeaderValue, headers: &HeaderMap) -> RequestName {
    let trace = headers.get(TRACE_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    RequestName { id: id.to_str().unwrap_or_default().into(), trace }
}

fn given(headers: &HeaderMap) -> Option<HeaderValue> {
    let is_good = |name: &&HeaderValue| {
        (1..=BYTES_MAX).contains(&name.len()) && name.as_bytes().iter().all(u8::is_ascii_graphic)
    };
    headers.get(HEADER).filter(is_good).cloned()
}

/// The header that most proxies use.
pub(super) const HEADER: HeaderName = HeaderName::from_static("x-request-id");
/// The header of W3C Trace Context.
const TRACE_HEADER: HeaderName = HeaderName::from_static("traceparent");
/// Largest id accepted, in bytes. Proxies create ids of up to 60.
const BYTES_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_taken_if_it_is_one_word() {
        let taken = |name: &[u8]| {
            let headers = HeaderMap::from_iter([(HEADER, HeaderValue::from_bytes(name).unwrap())]);
            given(&headers).is_some()
        };
        assert!(taken(b"1-67891233-abcdef012345678912345678") && taken(&[b'a'; BYTES_MAX]));
        assert!(
            !taken(b"")
                && !taken(b"two words")
                && !taken("é".as_bytes())
                && !taken(&[b'a'; BYTES_MAX + 1])
        );
        let ids = RequestIds::new();
        assert_ne!(ids.of(&HeaderMap::new()), ids.of(&HeaderMap::new()));
    }
}
