//! Sends spans to a collector, as OTLP over HTTP in its JSON form.
//!
//! Shape: `POST {collector}/v1/traces` with an `ExportTraceServiceRequest` that contains the spans
//! of about `BATCH_DELAY`. Each request uses a new connection.
//! Units: nanoseconds since 1970, as text, because the JSON form of Protobuf writes 64-bit numbers
//! so. Source: OTLP 1.x.
//! Invariant: at most `SPANS_COUNT_MAX` spans wait for the collector. Spans that it does not accept
//! are dropped, and the log says so once.

use std::time::Duration;

use axum::http::Uri;
use reqwest::Url;
use reqwest::header::CONTENT_TYPE;
use serde_json::{Value as Json, json};
use shoal_protocol::time::{Instant, Now};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::timeout;
use tracing::warn;

use super::Span;
use crate::auth::jwks::{cause, client};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Starts a task that sends the spans of the node `name`. It ends after the last spans were sent.
pub(super) fn start(collector: Uri, name: &str, now: Now) -> (mpsc::Sender<Span>, JoinHandle<()>) {
    let (finished, spans) = mpsc::channel(SPANS_COUNT_MAX);
    // The wall clock's time when `Instant` was 0.
    let zero_ns =
        u128::from(now.wall.0) * 1_000_000 - now.instant.since(Instant::default()).as_nanos();
    (finished, spawn_local(run(collector, name.to_owned(), zero_ns, spans)))
}

async fn run(collector: Uri, name: String, zero_ns: u128, mut spans: mpsc::Receiver<Span>) {
    let mut batch = Vec::new();
    let mut was_accepted = true;
    while spans.recv_many(&mut batch, SPANS_COUNT_MAX).await > 0 {
        // Other spans of the same request usually follow soon.
        let _ = timeout(BATCH_DELAY, async {
            while batch.len() < SPANS_COUNT_MAX
                && spans.recv_many(&mut batch, SPANS_COUNT_MAX).await > 0
            {}
        })
        .await;
        let spans: Vec<Json> = batch.drain(..).map(|span| document(&span, zero_ns)).collect();
        let count = spans.len();
        let sent = timeout(SEND_WITHIN, send(&collector, &request(&name, spans))).await;
        let result = sent.unwrap_or_else(|_| Err("no response in time".into()));
        if let Err(error) = &result
            && was_accepted
        {
            warn!(
                %collector, %error, count,
                "cannot export traces; dropping them until the collector at `otlp_endpoint` accepts them"
            );
        }
        was_accepted = result.is_ok();
    }
}

async fn send(collector: &Uri, body: &Json) -> Result<(), Error> {
    let url = Url::parse(&format!("{}/v1/traces", collector.to_string().trim_end_matches('/')))?;
    let request =
        client(&url)?.post(url).header(CONTENT_TYPE, "application/json").body(body.to_string());
    let response = request.send().await.map_err(cause)?;
    if response.status().is_success() { Ok(()) } else { Err(response.status().to_string().into()) }
}

fn request(name: &str, spans: Vec<Json>) -> Json {
    let resource =
        [("service.name", "shoal"), ("service.instance.id", name), ("service.version", VERSION)];
    json!({ "resourceSpans": [{
        "resource": { "attributes": resource.map(|(key, value)| attribute(key, value)) },
        "scopeSpans": [{ "scope": { "name": "shoal", "version": VERSION }, "spans": spans }],
    }] })
}

fn document(span: &Span, zero_ns: u128) -> Json {
    let time = |at: Instant| (zero_ns + at.since(Instant::default()).as_nanos()).to_string();
    let mut document = json!({
        "traceId": format!("{:032x}", span.own.trace),
        "spanId": format!("{:016x}", span.own.span),
        "name": span.name,
        "kind": span.kind as u8,
        "startTimeUnixNano": time(span.began),
        "endTimeUnixNano": time(span.ended),
        "attributes": span.attributes.iter().map(|(key, value)| attribute(key, value)).collect::<Vec<_>>(),
    });
    if let Some(parent) = span.parent {
        document["parentSpanId"] = format!("{parent:016x}").into();
    }
    if let Some(failure) = span.failure {
        document["status"] = json!({ "code": 2, "message": failure });
    }
    document
}

fn attribute(key: &str, value: &str) -> Json {
    json!({ "key": key, "value": { "stringValue": value } })
}

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Most spans that wait for the collector. Guess: some megabytes. With fewer, a burst loses spans
/// sooner; more hold more memory while the collector is down.
const SPANS_COUNT_MAX: usize = 8_192;
/// How long spans are collected before they are sent together.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// Longest time for sending a message to the collector.
const SEND_WITHIN: Duration = Duration::from_secs(10);
