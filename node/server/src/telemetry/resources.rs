//! Metrics of what a node can run out of: disk space, memory, and the validity of its certificates.
//!
//! Shape: each scrape asks the operating system, which can block. A value that the system does not
//! report has no sample.
//! Units: bytes, and seconds since 1970.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use shoal_protocol::time::WallTime;

use crate::config::ServerConfig;
use crate::os::clock::wall_time;
use crate::os::{disk, memory};
use crate::tls::current::CurrentCertificates;

/// Measures the resources of one node.
#[derive(Debug)]
pub(crate) struct ResourceCollector {
    data_dir: PathBuf,
    reserve_bytes: u64,
    started_at: WallTime,
    certificates: Arc<CurrentCertificates>,
}

impl ResourceCollector {
    /// Creates the collector of a node that starts now.
    pub(crate) fn new(config: &ServerConfig, certificates: Arc<CurrentCertificates>) -> Self {
        let reserve_bytes = config.limits.disk.reserve_bytes as u64;
        Self {
            data_dir: config.data_dir.clone(),
            reserve_bytes,
            started_at: wall_time(),
            certificates,
        }
    }
}

impl Collector for ResourceCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, help, value) in [
            (
                "disk_free_bytes",
                "Free space of the data directory's filesystem",
                disk::free_bytes(&self.data_dir).ok(),
            ),
            (
                "disk_size_bytes",
                "Size of the data directory's filesystem",
                disk::total_bytes(&self.data_dir),
            ),
            (
                "disk_reserve_bytes",
                "Free space that the node keeps for itself",
                Some(self.reserve_bytes),
            ),
            ("memory_resident_bytes", "Resident memory of the process", memory::resident_bytes()),
            ("memory_limit_bytes", "Memory of the machine or container", memory::available_bytes()),
            ("start_time_seconds", "When the node started", Some(self.started_at.0 / 1_000)),
        ] {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            // Some network filesystems report more than a gauge can hold.
            if let Some(value) = value.and_then(|value| i64::try_from(value).ok()) {
                metric.encode_gauge(&value)?;
            }
        }

        let name = "certificate_expiry_timestamp_seconds";
        let help = "When a certificate in use, or its issuer, expires";
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (certificate, expiry) in self.certificates.expiries() {
            metric.encode_family(&[("certificate", certificate)])?.encode_gauge(&expiry)?;
        }
        Ok(())
    }
}
