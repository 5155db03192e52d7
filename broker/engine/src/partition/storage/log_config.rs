//! Derives the configuration of a partition log from its topic's settings.

use partition_log::{LogConfig, RetentionLimits};

use crate::metadata::image::Topic;

/// Builds the log configuration from a topic's settings and the broker-wide `base`.
pub(crate) fn log_config(topic: &Topic, base: LogConfig) -> LogConfig {
    let deletes = topic.cleanup_policy().deletes;
    let total = retention_limits(topic.config.retention_ms, topic.config.retention_bytes);
    LogConfig {
        segment_bytes: topic.config.segment_bytes,
        retention_ms: total.age_ms.filter(|_| deletes),
        retention_bytes: total.size_bytes.filter(|_| deletes),
        local_retention: local_retention(topic),
        ..base
    }
}

/// Returns the local retention, or `None` if the topic uploads no segments.
pub(crate) fn local_retention(topic: &Topic) -> Option<RetentionLimits> {
    let tiering = topic.tiering();
    tiering.uploads().then(|| retention_limits(tiering.local_retention_ms, tiering.local_retention_bytes))
}

fn retention_limits(age_ms: Option<u64>, size_bytes: Option<u64>) -> RetentionLimits {
    // Size retention spares the active segment, but a size of 0 must empty the partition, as in Kafka.
    RetentionLimits { age_ms: if size_bytes == Some(0) { Some(0) } else { age_ms }, size_bytes }
}
