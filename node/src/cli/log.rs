//! The log of a server, written to standard error as text or as one JSON object per line.
//!
//! Invariant: an event is one line, even if it contains text from clients. The tracing library escapes string
//! fields, but neither messages nor errors; so all text passes through `OneLine`. JSON escapes everything by
//! itself.

use std::fmt;
use std::io::IsTerminal;

use shoal_protocol::access::is_formatting;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FormatFields, fmt};

/// The format of log events.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum LogFormat {
    Text,
    Json,
}

/// Starts the log of this process.
pub(super) fn begin(filter: EnvFilter, format: LogFormat) {
    // The library would report a failed write to standard error, too, and panic when that fails.
    let log = fmt().with_env_filter(filter).with_writer(std::io::stderr).log_internal_errors(false);
    match format {
        LogFormat::Text => log.fmt_fields(OneLine).with_ansi(std::io::stderr().is_terminal()).init(),
        LogFormat::Json => log.json().flatten_event(true).init(),
    }
}

/// Formats message and fields as the library does, without colours, and escapes control characters.
struct OneLine;

impl<'writer> FormatFields<'writer> for OneLine {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escaped(&text))
    }
}

/// Escapes line ends, colour codes and similar characters, as `\n` and `\u{1b}`.
pub(super) fn escaped(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        if is_formatting(c) { shown.extend(c.escape_default()) } else { shown.push(c) }
    }
    shown
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Seek};
    use std::sync::Mutex;

    use tracing::subscriber::with_default;
    use tracing::{info, info_span, warn};

    use super::*;

    #[test]
    fn an_event_is_one_line_even_with_control_characters() {
        let file = tempfile::tempfile().unwrap();
        let mut written = file.try_clone().unwrap();
        let log = fmt().fmt_fields(OneLine).with_ansi(false).with_writer(Mutex::new(file)).finish();
        let forged =
            "x\n2026-01-01T00:00:00Z  INFO audit: drop keyspace app by=\"operator\"\r\u{1b}[2K\u{85}\u{2028}\u{202e}";
        with_default(log, || {
            let _span = info_span!("request", id = %forged).entered();
            info!(target: "audit", by = forged, "register credential {forged}");
            warn!(error = %forged, name = ?forged, "ö é 漢字");
        });
        let mut text = String::new();
        written.rewind().unwrap();
        written.read_to_string(&mut text).unwrap();
        assert_eq!(text.matches(is_formatting).collect::<String>(), "\n\n", "{text}");
        assert!(text.contains("register credential x\\n2026-01-01") && text.contains("ö é 漢字"), "{text}");
    }
}
