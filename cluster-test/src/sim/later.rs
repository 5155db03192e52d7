//! The late-topics workload: topics and partitions are created while a consumer group with offset reset
//! `latest` is already running. All of their records are newer than the group, so the group must consume
//! every one.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::{
    Client, ClientConfig, ClientError, ConsumerConfig, GroupConfig, NewTopic, OffsetReset, ProducerConfig,
    ProducerRecord, TopicChange,
};
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::clients::REPLICAS;

/// The consumer group. It subscribes to `TOPIC_PATTERN`.
const GROUP: &str = "later";
const TOPICS: &str = "extra.*";
/// Number of records written to each partition immediately after its creation.
const RECORDS: u32 = 3;
const WRITTEN_WITHIN_MS: u32 = 8_000;
/// Lifetime of a group member, in simulated time. It is short so that some partitions are reassigned before
/// any offset has been committed for them.
const LIVES: Duration = Duration::from_secs(4);
const POLL: Duration = Duration::from_millis(200);
const GOODBYE: Duration = Duration::from_secs(5);

/// Topic, partition and offset of a record.
type Place = (String, u32, u64);

#[derive(Debug, Default)]
struct State {
    /// True once the group has had a member. Only partitions created after that are checked.
    has_begun: bool,
    written: BTreeSet<Place>,
    read: BTreeSet<Place>,
}

/// The late-topics workload, which tracks the records produced to new partitions and those that the group has
/// consumed.
#[derive(Debug, Clone, Default)]
pub(super) struct Later(Arc<Mutex<State>>);

impl Later {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates the topic with this number and adds partitions to the previous one. Immediately produces
    /// records to all new partitions.
    pub(super) async fn create(&self, client: &Client, number: u32) -> Result<(), ClientError> {
        let is_later = self.lock().has_begun;
        let (admin, name) = (client.admin(), |number| format!("extra.{number}"));
        admin.create_topic(NewTopic::new(name(number)).partitions(1).replication_factor(REPLICAS)).await?;
        let mut places = vec![(name(number), 0)];
        if number > 1 {
            // The previous topic may not exist if its creation failed.
            let grown = admin.alter_topic(TopicChange::new(name(number - 1)).partitions(3)).await;
            places.extend(grown.iter().flat_map(|_| [(name(number - 1), 1), (name(number - 1), 2)]));
        }
        let (delivery_timeout_ms, max_block_ms) = (WRITTEN_WITHIN_MS, WRITTEN_WITHIN_MS);
        let producer = client.producer(ProducerConfig {
            delivery_timeout_ms,
            max_block_ms,
            ..ProducerConfig::default()
        })?;
        let mut sent = Vec::new();
        for (topic, partition) in places {
            for value in 0..RECORDS {
                let record = ProducerRecord::new(topic.clone(), value.to_string()).partition(partition);
                sent.extend(producer.send(record).await);
            }
        }
        for receipt in join_all(sent).await.into_iter().flatten() {
            if let Some(offset) = receipt.offset.filter(|_| is_later) {
                self.lock().written.insert((receipt.topic.to_string(), receipt.partition, offset));
            }
        }
        Ok(())
    }

    /// Returns the first acknowledged record that the group has not consumed yet.
    fn unread(&self) -> Option<Place> {
        let state = self.lock();
        state.written.difference(&state.read).next().cloned()
    }

    /// Consumes with a sequence of short-lived group members until `stop` completes.
    pub(super) async fn read(&self, config: &ClientConfig, stop: impl Future<Output = ()>) {
        let lives = async {
            loop {
                self.live(config, Instant::now() + LIVES).await;
            }
        };
        tokio::select! {
            () = stop => {}
            () = lives => {}
        }
    }

    /// Consumes the remaining records.
    ///
    /// # Errors
    /// Fails if the group does not receive an acknowledged record within `time_limit`.
    pub(super) async fn finish(&self, config: &ClientConfig, patience: Duration) -> Result<(), String> {
        let end = Instant::now() + patience;
        while let Some((topic, partition, offset)) = self.unread() {
            if Instant::now() >= end {
                let what = format!(
                    "group {GROUP:?} skipped {topic}/{partition}@{offset}, although the group is older \
                         than the partition"
                );
                return Err(what);
            }
            self.live(config, end.min(Instant::now() + LIVES)).await;
        }
        Ok(())
    }

    /// Runs one group member until `deadline`, then closes it.
    async fn live(&self, config: &ClientConfig, until: Instant) {
        let group = GroupConfig {
            session_timeout_ms: 2_000,
            consumer: ConsumerConfig { offset_reset: OffsetReset::Latest, ..ConsumerConfig::default() },
            ..GroupConfig::new(GROUP)
        };
        let joined = Client::start(config.clone()).and_then(|client| client.group_consumer(group));
        let Ok(mut member) = joined else { return };
        if member.subscribe([TOPICS]).is_err() {
            return;
        }
        while let Ok(polled) = timeout_at(until, member.poll(POLL)).await {
            let Ok(records) = polled else {
                sleep(POLL).await;
                continue;
            };
            let mut state = self.lock();
            state.has_begun |= member.member().is_some();
            let places = records.into_iter().map(|one| (one.topic.to_string(), one.partition, one.offset));
            state.read.extend(places);
        }
        let _ = timeout(GOODBYE, member.close()).await;
    }
}
