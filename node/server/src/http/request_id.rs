//! Request ids: the name of an HTTP request in logs. It comes from the header `X-Request-Id`, as a proxy or
//! client has set it, or the node creates one.
//!
//! Shape: the response contains the id, and so do the log lines that the request causes.
//! Invariant: an id consists of at most `BYTES_MAX` visible characters without spaces, so that a client
//! cannot insert lines into the log.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::middleware::Next;
use axum::response::Response;
use tracing::debug;

use crate::telemetry::tracer::RequestName;

/// Determines the id of a request and adds it to the response.
pub(super) async fn name(mut request: Request, next: Next) -> Response {
    let name = given(request.headers()).unwrap_or_else(made);
    let text: Arc<str> = name.to_str().unwrap_or_default().into();
    let trace = request.headers().get(TRACE_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    request.extensions_mut().insert(RequestName { id: Arc::clone(&text), trace });
    let method = request.method().clone();
    let mut response = next.run(request).await;
    // The path is not logged, because it contains keys.
    debug!(request = &*text, %method, status = response.status().as_u16(), "responded");
    response.headers_mut().insert(HEADER, name);
    response
}

fn given(headers: &HeaderMap) -> Option<HeaderValue> {
    let is_good =
        |name: &&HeaderValue| (1..=BYTES_MAX).contains(&name.len()) && name.as_bytes().iter().all(u8::is_ascii_graphic);
    headers.get(HEADER).filter(is_good).cloned()
}

/// Creates an id: a random number.
fn made() -> HeaderValue {
    HeaderValue::from(getrandom::u64().unwrap_or_default())
}

/// The header that most proxies use.
const HEADER: HeaderName = HeaderName::from_static("x-request-id");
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
        assert!(!taken(b"") && !taken(b"two words") && !taken("é".as_bytes()) && !taken(&[b'a'; BYTES_MAX + 1]));
        assert!(given(&HeaderMap::new()).is_none() && made() != made());
    }
}
