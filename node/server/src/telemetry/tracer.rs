//! Traces of requests. A trace has a span for the client's request, one for each replica that is
//! asked, and one for the work of that replica.
//!
//! Shape: the event loop reports begins and ends. Finished spans are sent to a collector
//! (`export`). A request with the header `traceparent` is recorded if the header says so, and so is
//! one in every `one_in` other requests. Before a request that belongs to a trace, the other node
//! gets a frame with the trace's id.
//! Invariants: without a collector nothing is recorded or sent. The node never waits for the
//! collector, and drops the spans that the collector does not take in time.

mod export;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::Rng;
use shoal_core::node::{ConnectionId, LinkId, Traced};
use shoal_protocol::client::ClientRequest;
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::PeerResponse;
use shoal_protocol::time::{Instant, Now};
use shoal_protocol::trace::TraceParent;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::info_span;
use tracing::level_filters::LevelFilter;
use tracing::span::EnteredSpan;

use crate::config::traces::TraceConfig;
use crate::os::clock::Clock;

/// Records traces if a collector is configured.
#[derive(Debug, Default)]
pub(crate) struct Tracer(Option<Recorder>);

/// The name of a request, as its sender knows it.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestName {
    pub(crate) id: Arc<str>,
    /// The span that the request belongs to, from the header `traceparent`.
    pub(crate) trace: Option<TraceParent>,
}

impl RequestName {
    /// Adds the id to the following log lines. A span is costly, so a request for data gets one
    /// only in a debug log.
    pub(crate) fn enter_span(&self, request: &ClientRequest) -> Option<EnteredSpan> {
        let is_wanted = !matches!(
            request,
            ClientRequest::Data(_) | ClientRequest::Transaction(_) | ClientRequest::Turn(_)
        ) || LevelFilter::current() >= LevelFilter::DEBUG;
        is_wanted.then(|| info_span!("request", id = &*self.id).entered())
    }
}

#[derive(Debug)]
struct Recorder {
    node: NodeId,
    one_in: u32,
    /// Requests without `traceparent` since the last recorded one.
    unsampled_count: u32,
    ids: ChaCha8Rng,
    requests: BTreeMap<(ConnectionId, RequestId), Span>,
    /// Requests to replicas. Later ones have greater ids.
    outgoing: BTreeMap<RequestId, Span>,
    /// Requests of other nodes.
    incoming: BTreeMap<(LinkId, RequestId), Span>,
    finished: mpsc::Sender<Span>,
    export: JoinHandle<()>,
}

/// A span: a piece of work with its duration.
#[derive(Debug)]
struct Span {
    own: TraceParent,
    parent: Option<u64>,
    kind: SpanKind,
    name: String,
    attributes: Vec<(&'static str, String)>,
    began: Instant,
    ended: Instant,
    /// The reason for a failure.
    failure: Option<&'static str>,
}

/// Kinds of spans, with the numbers of OpenTelemetry.
#[derive(Clone, Copy, Debug)]
enum SpanKind {
    Internal = 1,
    Server = 2,
    Client = 3,
}

impl Tracer {
    /// Starts recording, if a collector is configured. `node` and `name` are those of this node.
    pub(crate) fn start(
        config: &TraceConfig,
        node: NodeId,
        name: &str,
        now: Now,
        ids: ChaCha8Rng,
    ) -> Self {
        let start = |collector| {
            let (finished, export) = export::start(collector, name, now);
            let requests = BTreeMap::new();
            let outgoing = BTreeMap::new();
            let incoming = BTreeMap::new();
            let one_in = config.one_in;
            Recorder {
                node,
                one_in,
                unsampled_count: one_in,
                ids,
                requests,
                outgoing,
                incoming,
                finished,
                export,
            }
        };
        Self(config.collector.clone().map(start))
    }

    /// Begins the span of a client's request. `name` is set for HTTP requests.
    pub(crate) fn began(
        &mut self,
        of: (ConnectionId, RequestId),
        operation: &str,
        name: Option<&RequestName>,
        now: Instant,
    ) {
        let Some(recorder) = &mut self.0 else { return };
        let given = name.and_then(|name| name.trace);
        if !recorder.is_sampled_next(given) {
            return;
        }
        let mut span = recorder.span(given, SpanKind::Server, operation.to_owned(), now);
        span.attributes.extend(name.map(|name| ("shoal.request_id", name.id.to_string())));
        recorder.requests.insert(of, span);
    }

    /// Ends the span of a request that was served. `failure` is the code of an error.
    pub(crate) fn on_response(
        &mut self,
        of: (ConnectionId, RequestId),
        failure: Option<&'static str>,
        now: Instant,
    ) {
        let Some(recorder) = &mut self.0 else { return };
        if let Some(span) = recorder.requests.remove(&of) {
            recorder.finish(span, failure, now);
        }
    }

    /// Ends the spans of a client that has disconnected.
    pub(crate) fn client_gone(&mut self, connection: ConnectionId, now: Instant) {
        let Some(recorder) = &mut self.0 else { return };
        let all = (connection, RequestId(0))..=(connection, RequestId(u64::MAX));
        let gone: Vec<_> = recorder.requests.extract_if(all, |_, _| true).collect();
        for (_, span) in gone {
            recorder.finish(span, Some("client_gone"), now);
        }
    }

    /// Begins or ends the span of a request to a replica.
    pub(crate) fn traced(&mut self, traced: Traced, now: Instant) {
        let Some(recorder) = &mut self.0 else { return };
        match traced {
            Traced::RequestSent { request_id, to, what, caller } => {
                let Some(request) = recorder.requests.get(&caller) else { return };
                let parent = request.own;
                let kind = if to == recorder.node { SpanKind::Internal } else { SpanKind::Client };
                let mut span = recorder.span(Some(parent), kind, format!("replica {what}"), now);
                span.attributes.push(("shoal.node", to.to_string()));
                recorder.outgoing.insert(request_id, span);
                recorder.end_timed_out(now);
            }
            Traced::ResponseReceived { request_id, is_refused } => {
                if let Some(span) = recorder.outgoing.remove(&request_id) {
                    recorder.finish(span, is_refused.then_some("refused"), now);
                }
            }
        }
    }

    /// Returns the span that another node gets with a request to it.
    pub(crate) fn parent_of(&self, request_id: RequestId) -> Option<TraceParent> {
        self.0.as_ref()?.outgoing.get(&request_id).map(|span| span.own)
    }

    /// Begins the span of another node's request, which it has announced as part of a trace.
    pub(crate) fn on_peer_request(
        &mut self,
        of: (LinkId, RequestId),
        parent: TraceParent,
        now: Instant,
    ) {
        let Some(recorder) = &mut self.0 else { return };
        if recorder.incoming.len() >= RESPONSES_COUNT_MAX {
            // Requests that were refused before they were decoded remain in the list until now.
            recorder.incoming.retain(|_, span| now.since(span.began) <= RESPONSE_TIMEOUT);
        }
        if parent.is_sampled && recorder.incoming.len() < RESPONSES_COUNT_MAX {
            let span = recorder.span(Some(parent), SpanKind::Server, "respond".to_owned(), now);
            recorder.incoming.insert(of, span);
        }
    }

    /// Ends the span of another node's request when its last response is sent. `Validated` is
    /// followed by another one.
    pub(crate) fn on_peer_response(
        &mut self,
        of: (LinkId, RequestId),
        response: &PeerResponse,
        clock: &Clock,
    ) {
        let Some(recorder) = &mut self.0 else { return };
        if !matches!(response, PeerResponse::Validated)
            && let Some(span) = recorder.incoming.remove(&of)
        {
            let is_refused = matches!(response, PeerResponse::Refused(_));
            recorder.finish(span, is_refused.then_some("refused"), clock.now().instant);
        }
    }

    /// Ends the span of another node's request that gets no response.
    pub(crate) fn peer_dropped(&mut self, of: (LinkId, RequestId), clock: &Clock) {
        let Some(recorder) = &mut self.0 else { return };
        if let Some(span) = recorder.incoming.remove(&of) {
            recorder.finish(span, Some("dropped"), clock.now().instant);
        }
    }

    /// Sends the remaining spans to the collector.
    pub(crate) async fn end(self) {
        if let Some(Recorder { finished, export, .. }) = self.0 {
            drop(finished);
            // If the collector does not respond, the spans are lost.
            let _ = timeout(END_WITHIN, export).await;
        }
    }

    /// Drops the spans of a node that has disconnected.
    pub(crate) fn link_gone(&mut self, link: LinkId) {
        let Some(recorder) = &mut self.0 else { return };
        let all = (link, RequestId(0))..=(link, RequestId(u64::MAX));
        for _ in recorder.incoming.extract_if(all, |_, _| true) {}
    }
}

impl Recorder {
    fn is_sampled_next(&mut self, given: Option<TraceParent>) -> bool {
        if let Some(given) = given {
            return given.is_sampled;
        }
        self.unsampled_count += 1;
        let is_due = self.unsampled_count >= self.one_in;
        if is_due {
            self.unsampled_count = 0;
        }
        is_due
    }

    fn span(
        &mut self,
        parent: Option<TraceParent>,
        kind: SpanKind,
        name: String,
        now: Instant,
    ) -> Span {
        let mut id = || self.ids.next_u64().max(1);
        let trace =
            parent.map_or_else(|| u128::from(id()) << 64 | u128::from(id()), |parent| parent.trace);
        let own = TraceParent { trace, span: id(), is_sampled: true };
        let parent = parent.map(|parent| parent.span);
        Span {
            own,
            parent,
            kind,
            name,
            attributes: Vec::new(),
            began: now,
            ended: now,
            failure: None,
        }
    }

    fn finish(&self, span: Span, failure: Option<&'static str>, now: Instant) {
        // If the collector is too slow, the span is dropped.
        let _ = self.finished.try_send(Span { ended: now, failure, ..span });
    }

    /// Ends the spans of old requests whose responses no longer matter.
    fn end_timed_out(&mut self, now: Instant) {
        while let Some(oldest) = self.outgoing.first_entry()
            && now.since(oldest.get().began) > RESPONSE_TIMEOUT
        {
            let span = oldest.remove();
            self.finish(span, Some("no_response"), now);
        }
    }
}

/// Longest time in which a response can arrive.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// Most requests of other nodes that are recorded at a time. Guess: more than a node has open.
/// Further requests get no span here; a higher limit costs memory.
const RESPONSES_COUNT_MAX: usize = 50_000;
/// How long a stopping node waits for the collector.
const END_WITHIN: Duration = Duration::from_secs(1);
