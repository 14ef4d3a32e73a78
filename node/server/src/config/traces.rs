//! Settings of traces: the collector, and which requests are recorded.

use axum::http::Uri;
use serde::{Deserialize, Serialize};

use crate::config::ConfigError;

/// One layer of settings for traces. A lower layer provides those that this one does not set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
#[command(next_help_heading = "Traces")]
#[serde(default, deny_unknown_fields)]
pub struct TraceSettings {
    /// Collector of OpenTelemetry traces that accepts OTLP over HTTP: `http://host:4318`. Without
    /// one, nothing is recorded.
    #[arg(long, value_name = "URL")]
    pub otlp_endpoint: Option<String>,
    /// Of the requests that do not belong to a trace already, record one in this many [default: 1].
    #[arg(long, value_name = "COUNT")]
    pub trace_one_in: Option<u32>,
}

/// The settings of traces, with defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceConfig {
    /// Base URL of the collector; `None` if nothing is recorded.
    pub collector: Option<Uri>,
    /// One in this many requests is recorded.
    pub one_in: u32,
}

impl Default for TraceConfig {
    fn default() -> Self {
        Self { collector: None, one_in: 1 }
    }
}

impl TraceSettings {
    /// Checks the settings and adds defaults.
    pub(crate) fn resolve(self) -> Result<TraceConfig, ConfigError> {
        let one_in = self.trace_one_in.unwrap_or(1);
        if one_in == 0 {
            return Err(ConfigError::Zero { setting: "traces.trace_one_in" });
        }
        let collector = |url: String| {
            let uri: Option<Uri> = url.parse().ok();
            let is_good = |uri: &Uri| {
                uri.scheme_str() == Some("http") && uri.host().is_some() && uri.query().is_none()
            };
            uri.filter(is_good).ok_or(ConfigError::BadCollector { url })
        };
        Ok(TraceConfig { collector: self.otlp_endpoint.map(collector).transpose()?, one_in })
    }

    /// Returns the settings that result in `config`.
    pub(crate) fn of(config: &TraceConfig) -> Self {
        Self {
            otlp_endpoint: config.collector.as_ref().map(Uri::to_string),
            trace_one_in: Some(config.one_in),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collector_is_an_http_url() {
        let resolve = |url: &str| {
            TraceSettings { otlp_endpoint: Some(url.to_owned()), trace_one_in: None }.resolve()
        };
        assert_eq!(
            resolve("http://collector:4318").unwrap().collector.unwrap().port_u16(),
            Some(4318)
        );
        for url in [
            "",
            "collector:4318",
            "https://collector",
            "http://",
            "/v1/traces",
            "http://collector?a=b",
        ] {
            assert!(matches!(resolve(url), Err(ConfigError::BadCollector { .. })), "{url}");
        }
        let none = TraceSettings { trace_one_in: Some(0), ..TraceSettings::default() };
        assert!(matches!(none.resolve(), Err(ConfigError::Zero { .. })));
    }
}
