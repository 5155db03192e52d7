//! The client, the producer and the retry loops that the optional workloads have in common.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use client::{
    Client, ClientConfig, DeliveryError, ErrorCode, NewTopic, Producer, ProducerConfig, ProducerRecord,
    RecordMetadata,
};
use engine::runtime::Random;
use tokio::time::{Instant, sleep};

use crate::sim::network_adapters::SingleBrokerConnector;
use crate::sim::sim_cluster::SimCluster;
use crate::sim::workload_plan::REPLICATION_FACTOR;

/// Timeout for each step that a healthy cluster must complete, in simulated time.
pub(in crate::sim) const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
const DELIVERY_TIMEOUT_MS: u32 = 4_000;

/// The client of one workload on one machine.
pub(in crate::sim) struct WorkloadClient {
    pub(in crate::sim) config: ClientConfig,
    pub(in crate::sim) sdk: Client,
    pub(in crate::sim) random: Random,
    producer: Producer,
}

impl WorkloadClient {
    pub(in crate::sim) fn new(config: ClientConfig) -> Result<Self> {
        let sdk = Client::start(config.clone())?;
        let producer = sdk.producer(ProducerConfig {
            delivery_timeout_ms: DELIVERY_TIMEOUT_MS,
            max_block_ms: DELIVERY_TIMEOUT_MS,
            request_timeout_ms: config.request_timeout_ms,
            ..ProducerConfig::default()
        })?;
        Ok(Self { random: Random::from_seed(config.random_seed.unwrap_or_default()), config, sdk, producer })
    }

    /// Returns a client that sends all its requests to one broker.
    pub(in crate::sim) fn connect_to(&self, broker: u32) -> Result<Client> {
        let connect = Arc::new(SingleBrokerConnector(SimCluster::Original.grpc_address(broker)));
        Ok(Client::start(ClientConfig { connect, ..self.config.clone() })?)
    }

    pub(in crate::sim) async fn create_topic(&self, topic: NewTopic) -> Result<()> {
        let topic = topic.replication_factor(REPLICATION_FACTOR);
        retry(async || match self.sdk.admin().create_topic(topic.clone()).await {
            Err(error) if error.code() != ErrorCode::TopicExists => Err(error.into()),
            _ => Ok(()),
        })
        .await
    }

    /// Writes a record and waits for the outcome.
    pub(in crate::sim) async fn write(
        &self,
        record: ProducerRecord,
    ) -> Result<RecordMetadata, DeliveryError> {
        self.producer.send(record).await.map_err(|error| DeliveryError::Failed(error.into_api()))?.await
    }

    /// Sleeps for a random number of milliseconds.
    pub(in crate::sim) async fn sleep_ms(&self, range: std::ops::Range<u64>) {
        sleep(Duration::from_millis(self.random.range(range))).await;
    }

    /// Repeats an operation after random delays, until it returns a violation.
    pub(in crate::sim) async fn repeat(
        &self,
        max_delay_ms: u64,
        operation: impl AsyncFn() -> Result<()>,
    ) -> Result<()> {
        loop {
            self.sleep_ms(1..max_delay_ms).await;
            Box::pin(operation()).await?;
        }
    }
}

/// Repeats `attempt` until it succeeds. After [`STEP_TIMEOUT`], fails with the last error.
pub(in crate::sim) async fn retry<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        let result = Box::pin(attempt()).await;
        if result.is_ok() || Instant::now() >= deadline {
            return result.with_context(|| format!("no progress within {STEP_TIMEOUT:?}"));
        }
        sleep(RETRY_BACKOFF).await;
    }
}

/// Runs `workload` until `condition` holds. Fails on a violation, or after [`STEP_TIMEOUT`].
pub(in crate::sim) async fn run_until(
    workload: impl Future<Output = Result<()>>,
    condition: impl Fn() -> Result<()>,
) -> Result<()> {
    tokio::select! {
        biased;
        result = Box::pin(workload) => result,
        result = retry(async || condition()) => result,
    }
}
