//! The sample producer and consumer of `altair dev`. They generate light, steady traffic on the topic `dev`,
//! so that the user can watch the cluster work while brokers stop and start.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use client::{Client, ConsumerConfig, ProducerConfig, ProducerRecord};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The topic used for the sample traffic.
pub(super) const TOPIC: &str = "dev";
/// Number of partitions of the sample topic.
const PARTITIONS: u32 = 3;
/// Interval between records (10 records per second).
const PRODUCE_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for the topic's leaders to be elected.
const CREATE_TOPIC_TIMEOUT: Duration = Duration::from_secs(15);

/// Producer and consumer totals since the session started.
#[derive(Debug, Default)]
pub(super) struct TrafficCounters {
    pub(super) acked: AtomicU64,
    pub(super) failed: AtomicU64,
    pub(super) unknown: AtomicU64,
    pub(super) read: AtomicU64,
    /// Number of records whose offset did not directly follow that of the previous record in their partition.
    pub(super) out_of_order: AtomicU64,
}

/// Handle to the background task of the sample producer or consumer.
#[derive(Debug, Default)]
pub(super) struct SampleTrafficTask {
    running: Option<(CancellationToken, JoinSet<()>)>,
}

impl SampleTrafficTask {
    /// Returns true if the task has been started and not stopped.
    pub(super) fn is_running(&self) -> bool {
        self.running.as_ref().is_some_and(|(_, tasks)| !tasks.is_empty())
    }

    /// Cancels the task and waits for it to finish.
    pub(super) async fn stop(&mut self) {
        if let Some((token, mut tasks)) = self.running.take() {
            token.cancel();
            while tasks.join_next().await.is_some() {}
        }
    }

    /// Spawns `work`, which must run until its token is cancelled.
    fn start<F: Future<Output = ()> + Send + 'static>(&mut self, work: impl FnOnce(CancellationToken) -> F) {
        let (token, mut tasks) = (CancellationToken::new(), JoinSet::new());
        tasks.spawn(work(token.clone()));
        self.running = Some((token, tasks));
    }

    /// Starts the producer.
    ///
    /// # Errors
    /// Fails if the cluster does not respond.
    pub(super) async fn start_producer(
        &mut self,
        client: &Client,
        rf: u32,
        counters: &Arc<TrafficCounters>,
    ) -> Result<()> {
        crate::topic_admin_requests::create(client, TOPIC, PARTITIONS, rf, CREATE_TOPIC_TIMEOUT).await?;
        let (producer, counters) = (client.producer(ProducerConfig::default())?, counters.clone());
        self.start(|stop| async move {
            let mut outcomes = JoinSet::new();
            for number in 0_u64.. {
                tokio::select! {
                    () = stop.cancelled() => break,
                    () = tokio::time::sleep(PRODUCE_INTERVAL) => {}
                }
                let partition = u32::try_from(number % u64::from(PARTITIONS)).unwrap_or(0);
                let value = Bytes::from(format!("record {number}"));
                let record = ProducerRecord::new(TOPIC, value).partition(partition);
                match producer.send(record).await {
                    Ok(delivery) => {
                        let counters = counters.clone();
                        outcomes.spawn(async move {
                            let counter = match delivery.await {
                                Ok(_) => &counters.acked,
                                Err(error) if error.definite() => &counters.failed,
                                Err(_) => &counters.unknown,
                            };
                            counter.fetch_add(1, Ordering::Relaxed);
                        });
                    }
                    Err(error) => {
                        tracing::warn!(%error, "sample producer failed to send a record");
                        counters.failed.fetch_add(1, Ordering::Relaxed);
                    }
                }
                while outcomes.try_join_next().is_some() {}
            }
            // Wait for the outcome of the records that are still in flight.
            let _ = producer.close().await;
            while outcomes.join_next().await.is_some() {}
        });
        Ok(())
    }

    /// Starts the consumer at the beginning of the topic.
    ///
    /// # Errors
    /// Fails if the cluster does not respond.
    pub(super) async fn start_consumer(
        &mut self,
        client: &Client,
        rf: u32,
        counters: &Arc<TrafficCounters>,
    ) -> Result<()> {
        crate::topic_admin_requests::create(client, TOPIC, PARTITIONS, rf, CREATE_TOPIC_TIMEOUT).await?;
        let (mut consumer, counters) = (client.consumer(ConsumerConfig::default())?, counters.clone());
        consumer.assign_topic(TOPIC).await.context("assigning partitions to the sample consumer")?;
        self.start(|stop| async move {
            let mut next_offsets = std::collections::BTreeMap::new();
            loop {
                let records = tokio::select! {
                    () = stop.cancelled() => break,
                    records = consumer.poll(Duration::from_secs(1)) => records,
                };
                let records = match records {
                    Ok(records) => records,
                    Err(error) => {
                        tracing::warn!(%error, "sample consumer failed to poll");
                        tokio::time::sleep(PRODUCE_INTERVAL).await;
                        continue;
                    }
                };
                for record in records {
                    let expected = next_offsets.entry(record.partition).or_insert(record.offset);
                    if *expected != record.offset {
                        counters.out_of_order.fetch_add(1, Ordering::Relaxed);
                    }
                    *expected = record.offset + 1;
                    counters.read.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
        Ok(())
    }
}
