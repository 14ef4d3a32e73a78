//! Telemetry: request latencies, resources, traces and the audit log. `crate::http` serves the
//! metrics.

pub(crate) mod audit;
pub(crate) mod log_filter;
pub(crate) mod region_traffic;
pub(crate) mod request_times;
pub(crate) mod resources;
pub(crate) mod tracer;
pub(crate) mod warnings;
