//! The partition growth workload. A topic gains partitions automatically and on request, while clients write to
//! all of its partitions and a consumer group with offset reset `latest` reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Error, Result, ensure};
use client::{NewTopic, ProducerRecord, TopicChange};
use futures::FutureExt as _;

use super::workload_client::{STEP_TIMEOUT, WorkloadClient, retry, run_until};
use crate::sim::late_topics_workload::LateTopicsWorkload;

const TOPIC: &str = "growing.1";
const TOPIC_PATTERN: &str = "growing.*";
const GROUP: &str = "growth";
/// The count that clients request during the faults, in a race with the automatic growth.
const REQUESTED_PARTITIONS: u32 = 3;
/// Only automatic growth reaches this count, and doubling any lower count misses it.
const AUTO_PARTITIONS_MAX: u32 = 5;
/// The count that a client requests at the end.
const FINAL_PARTITIONS: u32 = 6;

#[derive(Debug, Default)]
struct GrowthState {
    /// The partition count by metadata version. A stale broker reports an old count with an old version.
    counts: BTreeMap<u64, u32>,
    /// The partitions that have acknowledged a record.
    written: BTreeSet<u32>,
}

/// The partition growth workload. Its operations ignore the errors that faults cause, and return only violations.
#[derive(Debug)]
pub(super) struct PartitionGrowthWorkload {
    state: Mutex<GrowthState>,
    group: LateTopicsWorkload,
}

impl Default for PartitionGrowthWorkload {
    fn default() -> Self {
        Self { state: Mutex::default(), group: LateTopicsWorkload::new(GROUP, TOPIC_PATTERN) }
    }
}

impl PartitionGrowthWorkload {
    pub(super) async fn set_up(&self, client: &WorkloadClient) -> Result<()> {
        self.group.create_group(&client.config).await;
        let topic = NewTopic::new(TOPIC).partitions(1).config("auto_partitions_max", AUTO_PARTITIONS_MAX);
        client
            .create_topic(
                topic.config("auto_partitions_bytes_per_second", 1).config("auto_partitions_window_ms", "5s"),
            )
            .await
    }

    pub(super) async fn run(&self, client: &WorkloadClient) -> Result<()> {
        // The cluster must reject this request once the topic has more partitions.
        let add_partitions = client.repeat(20_000, async || {
            drop(
                client
                    .sdk
                    .admin()
                    .alter_topic(TopicChange::new(TOPIC).partitions(REQUESTED_PARTITIONS))
                    .await,
            );
            Ok(())
        });
        let consume = Box::pin(self.group.consume(&client.config, std::future::pending())).map(anyhow::Ok);
        tokio::try_join!(biased; self.produce(client, AUTO_PARTITIONS_MAX), add_partitions, consume).map(drop)
    }

    /// Requires both kinds of growth, and drains the group. Returns a summary for the trace.
    pub(super) async fn finish(&self, client: &WorkloadClient) -> Result<String> {
        let written = std::mem::take(&mut self.lock().written);
        self.write_to_all(client, AUTO_PARTITIONS_MAX).await?;
        let change = TopicChange::new(TOPIC).partitions(FINAL_PARTITIONS);
        retry(async || Ok(client.sdk.admin().alter_topic(change.clone()).await?)).await?;
        self.write_to_all(client, FINAL_PARTITIONS).await?;
        self.group.finish(&client.config, STEP_TIMEOUT).await.map_err(Error::msg)?;
        Ok(format!("{} partitions had records before the final checks", written.len()))
    }

    fn lock(&self) -> MutexGuard<'_, GrowthState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks the partition count and writes a record, repeatedly. Partitions without a record come first.
    async fn produce(&self, client: &WorkloadClient, max_count: u32) -> Result<()> {
        let write = async || {
            let Ok(metadata) = client.sdk.admin().metadata(vec![TOPIC.to_owned()]).await else {
                return Ok(());
            };
            let count = u32::try_from(metadata.topics.first().map_or(0, |topic| topic.partitions.len()))?;
            self.lock().record_count(metadata.version, count, max_count)?;
            let random = u32::try_from(client.random.range(0..u64::from(count.max(1))))?;
            let partition = (0..count).find(|index| !self.lock().written.contains(index)).unwrap_or(random);
            if let Ok(receipt) = client.write(ProducerRecord::new(TOPIC, "load").partition(partition)).await {
                self.lock().written.insert(partition);
                self.group.expect_record(&receipt);
            }
            anyhow::Ok(())
        };
        client.repeat(500, write).await
    }

    async fn write_to_all(&self, client: &WorkloadClient, count: u32) -> Result<()> {
        run_until(self.produce(client, count), || {
            let written = self.lock().written.len();
            ensure!(written == count as usize, "{written} partitions accept writes instead of {count}");
            Ok(())
        })
        .await
    }
}

impl GrowthState {
    fn record_count(&mut self, version: u64, count: u32, max_count: u32) -> Result<()> {
        ensure!(count <= max_count, "the topic has {count} partitions, but its maximum is {max_count}");
        let known = *self.counts.entry(version).or_insert(count);
        ensure!(
            known == count && self.counts.values().is_sorted(),
            "{count} partitions at metadata version {version} contradict the counts {:?}",
            self.counts
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrinking_or_excessive_count_is_reported() {
        let accepts = |version, count| {
            let mut state = GrowthState { counts: [(10, 2)].into(), ..Default::default() };
            state.record_count(version, count, 5).is_ok()
        };
        assert!(accepts(9, 1) && accepts(10, 2) && accepts(11, 5));
        assert!(!accepts(11, 1) && !accepts(10, 3) && !accepts(9, 3) && !accepts(11, 6));
    }
}
