//! What a `tracing` subscriber sees of the client.

use std::io;
use std::sync::Mutex;

use tracing::subscriber::NoSubscriber;
use tracing_subscriber::fmt::format::FmtSpan;

use super::*;

/// The text that a subscriber has written.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn calls_have_spans_and_failovers_have_events_without_keys_values_or_tokens() {
    // While there is only one subscriber, a test on another thread can turn a call site off.
    let _second = tracing::Dispatch::new(NoSubscriber::default());
    let log = Log::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::TRACE)
        .with_span_events(FmtSpan::CLOSE)
        .with_ansi(false)
        .with_writer(move || writer.clone());
    let _default = tracing::subscriber::set_default(subscriber.finish());

    let cluster = FakeCluster::start(3);
    let client = connect_with(&cluster, Client::builder().access_token("secret-token")).await;
    let users = client.keyspace("app").await.unwrap().collection("users").unwrap();
    let city = users.register("secret-key").unwrap();
    cluster.script("a", &[Act::DropBefore]);
    city.add_sibling("secret-value").await.unwrap();
    let reason = "secret-reason".into();
    cluster.script("b", &[Act::Say(RequestError::BadRequest { reason })]);
    city.read().await.unwrap_err();

    let text = String::from_utf8(log.0.lock().unwrap().clone()).unwrap();
    for wanted in [
        r#"otel.name="put app" otel.kind="client" db.system.name="shoal" db.operation.name="put""#,
        r#"db.namespace="app" db.collection.name="users"}: shoal_client: failover attempt=2"#,
        r#"server.address="b" reason="connection_lost""#,
        r#"error.type="bad_request""#,
    ] {
        assert!(text.contains(wanted), "no `{wanted}` in:\n{text}");
    }
    assert!(!text.contains("secret"), "{text}");
}
