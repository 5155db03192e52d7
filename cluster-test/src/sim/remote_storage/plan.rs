//! The remote storage settings that a seed selects.

use std::time::Duration;

use broker::config::BrokerConfig;
use engine::runtime::{Random, RemoteStorageTuning};

use crate::sim::random::pick;

/// How long a broker waits for a response from the store, in simulated milliseconds.
pub(super) const REQUEST_TIMEOUT_MS: u64 = 1_500;
/// How long a deleted topic can be restored, in simulated milliseconds.
const UNDELETE_PERIOD_MS: u64 = 3_000;

/// Sizes and intervals that are small enough for uploads, evictions and cleanups to happen within seconds.
#[derive(Debug, Clone)]
pub(in crate::sim) struct RemoteStoragePlan {
    /// Maximum latency of a healthy store in each direction, in milliseconds.
    pub(in crate::sim) max_latency_ms: u64,
    chunk_bytes: u64,
    cache_bytes: u64,
    cleanup_interval: Duration,
}

impl RemoteStoragePlan {
    /// Uses a separate random generator so that the seed's other choices are unaffected.
    pub(in crate::sim) fn generate(seed: u64, max_value_bytes: u32) -> Self {
        let random = Random::from_seed(seed ^ 0x0071_E2ED);
        // Each chunk costs a round trip, so uploads and readers only keep up if it holds several records.
        let chunk_bytes = u64::from(max_value_bytes).max(128) * pick(&random, &[8, 32]);
        Self {
            max_latency_ms: pick(&random, &[2, 10, 25]),
            chunk_bytes,
            cache_bytes: chunk_bytes * pick(&random, &[16, 64, 1_024]),
            cleanup_interval: Duration::from_secs(pick(&random, &[3, 20])),
        }
    }

    /// Applies the settings to a broker configuration.
    pub(in crate::sim) fn apply(&self, config: &mut BrokerConfig) {
        config.topics.delete_retention_ms = UNDELETE_PERIOD_MS;
        let remote = &mut config.remote_storage;
        remote.url = "s3://simulated/cluster".to_owned();
        remote.cache_bytes = self.cache_bytes;
    }

    pub(in crate::sim) fn tuning(&self) -> RemoteStorageTuning {
        RemoteStorageTuning {
            chunk_bytes: usize::try_from(self.chunk_bytes).unwrap_or(usize::MAX),
            request_timeout: Duration::from_millis(REQUEST_TIMEOUT_MS),
            download_timeout: Duration::from_millis(REQUEST_TIMEOUT_MS),
            probe_interval: Duration::from_millis(REQUEST_TIMEOUT_MS),
            cleanup_interval: self.cleanup_interval,
            upload_grace_period: Duration::from_millis(REQUEST_TIMEOUT_MS),
            upload_check_interval: Duration::from_millis(250),
            ..RemoteStorageTuning::default()
        }
    }
}
