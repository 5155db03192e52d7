//! Prometheus metrics for mirrors, computed when they are scraped.

use std::fmt;
use std::sync::{Arc, OnceLock};

use api::{MirrorTopicHealth, MirrorTopicStatus};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

/// The state of the partitions of one mirrored topic that this broker leads.
pub(crate) struct TopicSample {
    pub(crate) mirror: String,
    pub(crate) status: MirrorTopicStatus,
}

type Sampler = Box<dyn Fn() -> Vec<TopicSample> + Send + Sync>;
type GaugeValue = fn(&MirrorTopicStatus) -> f64;

const GAUGES: [(&str, &str, GaugeValue); 5] = [
    (
        "altair_mirror_lag_records",
        "Mirror lag: offsets in the source cluster that have not been copied yet.",
        |topic| topic.lag_records as f64,
    ),
    (
        "altair_mirror_lag_seconds",
        "Mirror lag in time: how long ago the source cluster was at the offset that the copy has reached.",
        |topic| topic.lag_ms as f64 / 1_000.0,
    ),
    ("altair_mirror_lag_unknown", "1 if the mirror lag in records is only a lower bound.", |topic| {
        u8::from(topic.lag_unknown).into()
    }),
    ("altair_mirror_topic_stopped", "1 if mirroring of the topic has stopped and needs a resync.", |topic| {
        u8::from(topic.state == MirrorTopicHealth::Stopped).into()
    }),
    ("altair_mirror_unreachable", "1 if a partition cannot be copied at the moment.", |topic| {
        u8::from(topic.state == MirrorTopicHealth::Unreachable).into()
    }),
];

/// All metrics of this crate. Cheap to clone.
#[derive(Clone, Default)]
pub struct MirrorMetrics(Arc<OnceLock<Sampler>>);

impl MirrorMetrics {
    /// Creates the metrics and registers them with `registry`.
    pub fn new(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register_collector(Box::new(metrics.clone()));
        metrics
    }

    pub(crate) fn set_sampler(&self, sampler: impl Fn() -> Vec<TopicSample> + Send + Sync + 'static) {
        self.0.get_or_init(|| Box::new(sampler));
    }
}

impl fmt::Debug for MirrorMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MirrorMetrics")
    }
}

impl Collector for MirrorMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let topics = self.0.get().map(|sample| sample()).unwrap_or_default();
        let labels =
            |topic: &TopicSample| [("mirror", topic.mirror.clone()), ("topic", topic.status.topic.clone())];
        for (name, help, value) in GAUGES {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for topic in &topics {
                ConstGauge::new(value(&topic.status)).encode(family.encode_family(&labels(topic))?)?;
            }
        }
        let help = "Offsets that the source cluster deleted before they were mirrored.";
        let mut family =
            encoder.encode_descriptor("altair_mirror_lost_records", help, None, MetricType::Counter)?;
        for topic in &topics {
            ConstCounter::new(topic.status.lost_records).encode(family.encode_family(&labels(topic))?)?;
        }
        Ok(())
    }
}
