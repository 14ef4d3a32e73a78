//! Counts the bytes of requests and responses to each other region, without gossip and the overhead
//! of QUIC.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;

/// The counters of all links. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct RegionTraffic(Arc<Mutex<BTreeMap<String, Counter>>>);

impl RegionTraffic {
    pub(crate) fn counter(&self, region: &str) -> Counter {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(region.to_owned())
            .or_default()
            .clone()
    }
}

impl Collector for RegionTraffic {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Bytes of requests and responses to another region";
        let mut metric =
            encoder.encode_descriptor("region_sent_bytes", help, None, MetricType::Counter)?;
        for (region, counter) in self.0.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            counter.encode(metric.encode_family(&[("to", region.as_str())])?)?;
        }
        Ok(())
    }
}
