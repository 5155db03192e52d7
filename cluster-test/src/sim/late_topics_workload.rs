//! The late-topics workload: topics and partitions are created while a consumer group with offset reset
//! `latest` is already running. All of their records are newer than the group, so the group must consume
//! every one.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::{
    Client, ClientConfig, ClientError, ConsumerConfig, GroupConfig, NewTopic, OffsetReset, ProducerConfig,
    ProducerRecord, RecordMetadata, TopicChange,
};
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::workload_plan::REPLICATION_FACTOR;

/// The consumer group. It subscribes to `TOPIC_PATTERN`.
const GROUP: &str = "later";
const TOPIC_PATTERN: &str = "extra.*";
/// Number of records written to each partition immediately after its creation.
const RECORDS_PER_PARTITION: u32 = 3;
const DELIVERY_TIMEOUT_MS: u32 = 8_000;
/// Lifetime of a group member, in simulated time. It is short so that some partitions are reassigned before
/// any offset has been committed for them.
const MEMBER_LIFETIME: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Topic, partition and offset of a record.
type RecordId = (String, u32, u64);

#[derive(Debug, Default)]
struct LateTopicsWorkloadState {
    /// True once the group has had a member. Only partitions created after that are checked.
    group_exists: bool,
    produced: BTreeSet<RecordId>,
    consumed: BTreeSet<RecordId>,
}

/// The late-topics workload, which tracks the records produced to new partitions and those that the group has
/// consumed.
#[derive(Debug, Clone)]
pub(super) struct LateTopicsWorkload {
    group: &'static str,
    topic_pattern: &'static str,
    state: Arc<Mutex<LateTopicsWorkloadState>>,
}

impl Default for LateTopicsWorkload {
    fn default() -> Self {
        Self::new(GROUP, TOPIC_PATTERN)
    }
}

impl LateTopicsWorkload {
    pub(super) fn new(group: &'static str, topic_pattern: &'static str) -> Self {
        Self { group, topic_pattern, state: Arc::default() }
    }

    /// Runs a member until the group exists.
    pub(super) async fn create_group(&self, config: &ClientConfig) {
        let exists = async {
            while !self.lock().group_exists {
                sleep(POLL_INTERVAL).await;
            }
        };
        Box::pin(self.consume(config, exists)).await;
    }

    /// Requires the group to consume a record. The group must be older than the record's partition.
    pub(super) fn expect_record(&self, receipt: &RecordMetadata) {
        let id = receipt.offset.map(|offset| (receipt.topic.to_string(), receipt.partition, offset));
        self.lock().produced.extend(id);
    }

    fn lock(&self) -> MutexGuard<'_, LateTopicsWorkloadState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates the topic with this number and adds partitions to the previous one. Immediately produces
    /// records to all new partitions.
    pub(super) async fn create_topic(&self, client: &Client, number: u32) -> Result<(), ClientError> {
        let group_existed = self.lock().group_exists;
        let (admin, name) = (client.admin(), |number| format!("extra.{number}"));
        admin
            .create_topic(NewTopic::new(name(number)).partitions(1).replication_factor(REPLICATION_FACTOR))
            .await?;
        let mut new_partitions = vec![(name(number), 0)];
        if number > 1 {
            // The previous topic may not exist if its creation failed.
            let expanded = admin.alter_topic(TopicChange::new(name(number - 1)).partitions(3)).await;
            new_partitions
                .extend(expanded.iter().flat_map(|_| [(name(number - 1), 1), (name(number - 1), 2)]));
        }
        let (delivery_timeout_ms, max_block_ms) = (DELIVERY_TIMEOUT_MS, DELIVERY_TIMEOUT_MS);
        let producer = client.producer(ProducerConfig {
            delivery_timeout_ms,
            max_block_ms,
            ..ProducerConfig::default()
        })?;
        let mut deliveries = Vec::new();
        for (topic, partition) in new_partitions {
            for value in 0..RECORDS_PER_PARTITION {
                let record = ProducerRecord::new(topic.clone(), value.to_string()).partition(partition);
                deliveries.extend(producer.send(record).await);
            }
        }
        for receipt in join_all(deliveries).await.into_iter().flatten() {
            if group_existed {
                self.expect_record(&receipt);
            }
        }
        Ok(())
    }

    /// Returns the first acknowledged record that the group has not consumed yet.
    fn first_unconsumed(&self) -> Option<RecordId> {
        let state = self.lock();
        state.produced.difference(&state.consumed).next().cloned()
    }

    /// Consumes with a sequence of short-lived group members until `stop` completes.
    pub(super) async fn consume(&self, config: &ClientConfig, stop: impl Future<Output = ()>) {
        let run_members = async {
            loop {
                self.run_member(config, Instant::now() + MEMBER_LIFETIME).await;
            }
        };
        tokio::select! {
            biased;
            () = stop => {}
            () = run_members => {}
        }
    }

    /// Consumes the remaining records.
    ///
    /// # Errors
    /// Fails if the group does not receive an acknowledged record within `time_limit`.
    pub(super) async fn finish(&self, config: &ClientConfig, time_limit: Duration) -> Result<(), String> {
        let deadline = Instant::now() + time_limit;
        while let Some((topic, partition, offset)) = self.first_unconsumed() {
            if Instant::now() >= deadline {
                let message = format!(
                    "group {:?} skipped {topic}/{partition}@{offset}, although the group is older \
                         than the partition",
                    self.group
                );
                return Err(message);
            }
            self.run_member(config, deadline.min(Instant::now() + MEMBER_LIFETIME)).await;
        }
        Ok(())
    }

    /// Runs one group member until `deadline`, then closes it.
    async fn run_member(&self, config: &ClientConfig, deadline: Instant) {
        let group = GroupConfig {
            session_timeout_ms: 2_000,
            consumer: ConsumerConfig { offset_reset: OffsetReset::Latest, ..ConsumerConfig::default() },
            ..GroupConfig::new(self.group)
        };
        let joined = Client::start(config.clone()).and_then(|client| client.group_consumer(group));
        let Ok(mut member) = joined else { return };
        if member.subscribe([self.topic_pattern]).is_err() {
            return;
        }
        while let Ok(polled) = timeout_at(deadline, member.poll(POLL_INTERVAL)).await {
            let Ok(records) = polled else {
                sleep(POLL_INTERVAL).await;
                continue;
            };
            let mut state = self.lock();
            state.group_exists |= member.member().is_some();
            let record_ids =
                records.into_iter().map(|record| (record.topic.to_string(), record.partition, record.offset));
            state.consumed.extend(record_ids);
        }
        let _ = timeout(CLOSE_TIMEOUT, member.close()).await;
    }
}
