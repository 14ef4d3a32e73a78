//! The log of a server, written to standard error as text or as one JSON object per line.
//!
//! Invariant: an event is one line, even if it contains text from clients. The tracing library
//! escapes string fields, but neither messages nor errors; so all text passes through `OneLine`.
//! JSON escapes everything by itself. A client can make libraries warn about each of its packets,
//! so their lines are limited.

use std::fmt;
use std::io::IsTerminal;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use shoal_core::admission::LeakyBuckets;
use shoal_protocol::access::is_formatting;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FormatFields, layer};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, registry, reload};

/// The format of log events.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

/// Starts the log of this process. `filter` holds until an operator sets another one.
pub(crate) fn begin(filter: EnvFilter, format: LogFormat) {
    let initial = filter.to_string();
    let (filter, handle) = reload::Layer::new(filter);
    shoal_server::on_log_filter(move |text| {
        // No operator may end the audit log, least of all without a line about it. A directive
        // with spans or fields would be more specific than the one that keeps it on.
        if text.is_some_and(|text| text.contains('[')) {
            return tracing::warn!("ignored a log filter with spans or fields");
        }
        let text = text.map_or_else(|| initial.clone(), |text| format!("{text},audit=info"));
        match EnvFilter::try_new(&text) {
            Ok(filter) => _ = handle.reload(filter),
            Err(error) => tracing::warn!(%error, "ignored an invalid log filter"),
        }
    });

    // The library would report a failed write to standard error, too, and panic when that fails.
    let lines = layer().with_writer(super::queued::queue_stderr()).log_internal_errors(false);
    let log = registry().with(filter).with(LibraryLimit::new());
    match format {
        LogFormat::Text => {
            let has_colour = std::io::stderr().is_terminal() && super::environment::allows_colour();
            log.with(lines.fmt_fields(OneLine).with_ansi(has_colour)).init()
        }
        LogFormat::Json => log.with(lines.json().flatten_event(true)).init(),
    }
}

/// Limits the lines from each place in a library. Lines for debugging are not limited.
struct LibraryLimit {
    lines: Mutex<LeakyBuckets<&'static str>>,
    began: Instant,
}

impl LibraryLimit {
    const INTERVAL: Duration = Duration::from_millis(60_000 / LIBRARY_LINES_PER_MINUTE as u64);

    fn new() -> Self {
        let lines = LeakyBuckets::new(Self::INTERVAL * (LIBRARY_LINES_PER_MINUTE - 1));
        Self { lines: Mutex::new(lines), began: Instant::now() }
    }

    fn admits(&self, place: &'static str) -> bool {
        let now = shoal_protocol::time::Instant(0) + self.began.elapsed();
        self.lines
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .add(now, place, Self::INTERVAL)
            .is_ok()
    }
}

impl<S: Subscriber> Layer<S> for LibraryLimit {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let place = event.metadata();
        let is_ours =
            place.target().starts_with("shoal") || matches!(place.target(), "audit" | "slow");
        is_ours || *place.level() >= Level::DEBUG || self.admits(place.name())
    }
}

/// Formats message and fields as the library does, without colours, and escapes control characters.
struct OneLine;

impl<'writer> FormatFields<'writer> for OneLine {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escaped(&text))
    }
}

/// Escapes line ends, colour codes and similar characters, as `\n` and `\u{1b}`.
pub(crate) fn escaped(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        if is_formatting(c) { shown.extend(c.escape_default()) } else { shown.push(c) }
    }
    shown
}

const LIBRARY_LINES_PER_MINUTE: u32 = 10;

#[cfg(test)]
mod tests {
    use std::io::{Read, Seek};
    use std::sync::Mutex;

    use tracing::subscriber::with_default;
    use tracing::{info, info_span, warn};

    use super::*;

    #[test]
    fn a_library_cannot_flood_the_log() {
        let file = tempfile::tempfile().unwrap();
        let mut written = file.try_clone().unwrap();
        let log = tracing_subscriber::fmt()
            .with_writer(Mutex::new(file))
            .finish()
            .with(LibraryLimit::new());
        with_default(log, || {
            for _ in 0..1_000 {
                info!(target: "audit", "ours");
                warn!(target: "quinn_proto::connection", "illegal packet");
            }
        });
        let mut text = String::new();
        written.rewind().unwrap();
        written.read_to_string(&mut text).unwrap();
        assert_eq!(text.matches("ours").count(), 1_000);
        assert!((1..100).contains(&text.matches("illegal packet").count()), "{text}");
    }

    #[test]
    fn an_event_is_one_line_even_with_control_characters() {
        let file = tempfile::tempfile().unwrap();
        let mut written = file.try_clone().unwrap();
        let log = tracing_subscriber::fmt()
            .fmt_fields(OneLine)
            .with_ansi(false)
            .with_writer(Mutex::new(file))
            .finish();
        let forged = "x\n2026-01-01T00:00:00Z  INFO audit: drop keyspace app by=\"operator\"\r\u{1b}[2K\u{85}\u{2028}\u{202e}";
        with_default(log, || {
            let _span = info_span!("request", id = %forged).entered();
            info!(target: "audit", by = forged, "register credential {forged}");
            warn!(error = %forged, name = ?forged, "ö é 漢字");
        });
        let mut text = String::new();
        written.rewind().unwrap();
        written.read_to_string(&mut text).unwrap();
        assert_eq!(text.matches(is_formatting).collect::<String>(), "\n\n", "{text}");
        assert!(
            text.contains("register credential x\\n2026-01-01") && text.contains("ö é 漢字"),
            "{text}"
        );
    }
}
