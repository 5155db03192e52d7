//! An exactly-once workload modeled on bank transfers. Two members of a consumer group read a topic of orders
//! and write each record to two partitions, in one transaction that also commits the consumed offsets.
//! Regardless of faults, both partitions must end up with each record exactly once, and no consumer may ever
//! see any other record.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::{
    Client, ClientConfig, ClientError, Consumer, ConsumerConfig, GroupConfig, Guarantee, NewTopic,
    OffsetReset, Position, ProducerConfig, ProducerRecord,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicPartition};

const ORDERS_TOPIC: &str = "transfers";
const ACCOUNTS_TOPIC: &str = "accounts";
/// Number of partitions of the accounts topic: one for debits and one for credits.
const ACCOUNT_PARTITIONS: u32 = 2;
const REPLICATION_FACTOR: u32 = 3;
const GROUP: &str = "bank";
/// Interval between two orders.
const PRODUCE_INTERVAL: Duration = Duration::from_millis(60);
const DELIVERY_TIMEOUT_MS: u32 = 4_000;
/// Lifetime of a group member. It is short so that some partitions are reassigned in the middle of a
/// transaction.
const MEMBER_LIFETIME: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The record values of one partition, keyed by offset.
type RecordsByOffset = BTreeMap<u64, Vec<u8>>;

#[derive(Debug, Default)]
struct ExactlyOnceWorkloadState {
    /// True once the topics have been created.
    has_started: bool,
    /// The account records that a consumer observed while the workload was running.
    observed: [RecordsByOffset; ACCOUNT_PARTITIONS as usize],
    /// Number of group members started so far.
    members_started: u64,
}

/// The exactly-once workload of one test run.
#[derive(Debug, Clone, Default)]
pub(crate) struct ExactlyOnceWorkload(Arc<Mutex<ExactlyOnceWorkloadState>>);

impl ExactlyOnceWorkload {
    fn lock(&self) -> MutexGuard<'_, ExactlyOnceWorkloadState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Produces orders and processes them until `stop` completes, which cancels all work in progress.
    pub(crate) async fn run(&self, configs: &[ClientConfig; 2], stop: impl Future<Output = ()>) {
        let workload = async {
            for (topic, partitions) in [(ORDERS_TOPIC, 1), (ACCOUNTS_TOPIC, ACCOUNT_PARTITIONS)] {
                while create_topic(&configs[0], topic, partitions)
                    .await
                    .is_err_and(|error| error.code() != ErrorCode::TopicExists)
                {
                    sleep(POLL_INTERVAL).await;
                }
            }
            self.lock().has_started = true;
            let [first, second] = configs;
            tokio::join!(
                produce_orders(first),
                self.run_members(first),
                self.run_members(second),
                self.observe_accounts(second)
            )
        };
        tokio::select! {
            () = stop => {}
            _ = workload => {}
        }
    }

    async fn observe_accounts(&self, config: &ClientConfig) -> Result<(), ClientError> {
        let mut consumer = create_consumer(config, ACCOUNTS_TOPIC, ACCOUNT_PARTITIONS).await?;
        loop {
            let Ok(records) = consumer.poll(POLL_INTERVAL).await else {
                sleep(POLL_INTERVAL).await;
                continue;
            };
            let mut state = self.lock();
            for record in records {
                let partition_index = usize::try_from(record.partition).unwrap_or_default();
                let value = record.value.unwrap_or_default().to_vec();
                state.observed[partition_index].insert(record.offset, value);
            }
        }
    }

    /// Processes the remaining orders, reads both topics from the beginning, and compares them. Returns the
    /// number of transfers.
    ///
    /// # Errors
    /// Fails if an order was processed twice, partially or not at all, or if a consumer observed a record
    /// that was not committed.
    pub(crate) async fn finish(&self, config: &ClientConfig, time_limit: Duration) -> Result<usize, String> {
        if !self.lock().has_started {
            return Ok(0);
        }
        let deadline = Instant::now() + time_limit;
        let mut result = Err("no records were read".to_owned());
        while result.is_err() && Instant::now() < deadline {
            let _ = self.run_member(config, deadline.min(Instant::now() + MEMBER_LIFETIME)).await;
            result = match timeout(time_limit, read_all(config)).await {
                Ok(Ok([orders, debits, credits])) => self.verify(&orders, [debits, credits]),
                Ok(Err(error)) => Err(format!("final read of the transfers failed: {error}")),
                Err(_) => Err("final read of the transfers timed out".to_owned()),
            };
        }
        result
    }

    /// Runs a sequence of short-lived group members, one at a time.
    async fn run_members(&self, config: &ClientConfig) {
        loop {
            if self.run_member(config, Instant::now() + MEMBER_LIFETIME).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Runs one group member until `deadline`, then drops it without closing it.
    async fn run_member(&self, config: &ClientConfig, deadline: Instant) -> Result<(), ClientError> {
        let member_number = {
            let mut state = self.lock();
            state.members_started += 1;
            state.members_started
        };
        // Give each client its own seed, so that it generates different keys for its transactions.
        let random_seed = config.random_seed.map(|seed| seed.wrapping_add(member_number));
        let client = Client::start(ClientConfig { random_seed, ..config.clone() })?;
        let producer = client.producer(ProducerConfig {
            delivery_timeout_ms: DELIVERY_TIMEOUT_MS,
            ..ProducerConfig::default()
        })?;
        let consumer = ConsumerConfig { offset_reset: OffsetReset::Earliest, ..ConsumerConfig::default() };
        let guarantee = Guarantee::Manual;
        let group = GroupConfig { session_timeout_ms: 2_000, guarantee, consumer, ..GroupConfig::new(GROUP) };
        let mut orders = client.group_consumer(group)?;
        orders.subscribe([ORDERS_TOPIC])?;
        let work = async {
            loop {
                let polled = orders.poll(POLL_INTERVAL).await?;
                if polled.is_empty() {
                    continue;
                }
                let mut transaction = producer.begin();
                for order in polled {
                    for partition in 0..ACCOUNT_PARTITIONS {
                        let value = order.value.clone().unwrap_or_default();
                        let record = ProducerRecord::new(ACCOUNTS_TOPIC, value).partition(partition);
                        transaction.send(record).map_err(|error| ClientError::Failed(error.into_api()))?;
                    }
                }
                transaction.send_offsets(&orders);
                while let Err(error) = transaction.commit().await {
                    if !matches!(error, ClientError::Unknown(_)) {
                        return Err(error);
                    }
                }
            }
        };
        timeout_at(deadline, work).await.unwrap_or(Ok(()))
    }

    fn verify(
        &self,
        orders: &RecordsByOffset,
        accounts: [RecordsByOffset; ACCOUNT_PARTITIONS as usize],
    ) -> Result<usize, String> {
        let parse_number = |value: &Vec<u8>| String::from_utf8_lossy(value).parse().unwrap_or(u64::MAX);
        let sorted = |records: &RecordsByOffset| {
            let mut numbers: Vec<u64> = records.values().map(parse_number).collect();
            numbers.sort_unstable();
            numbers
        };
        let expected = sorted(orders);
        for (partition_index, (committed, observed)) in accounts.iter().zip(&self.lock().observed).enumerate()
        {
            if let Some(mismatch) =
                observed.iter().find(|(offset, value)| committed.get(offset) != Some(value))
            {
                return Err(format!(
                    "{ACCOUNTS_TOPIC}/{partition_index}: a consumer observed uncommitted record {mismatch:?}"
                ));
            }
            let actual = sorted(committed);
            if actual != expected {
                let (actual_count, expected_count) = (actual.len(), expected.len());
                let mismatch = actual.iter().zip(&expected).find(|(actual, expected)| actual != expected);
                let mismatch = mismatch.map_or("the last records are missing".to_owned(), |pair| {
                    format!("first mismatch (actual, expected): {pair:?}")
                });
                return Err(format!(
                    "{ACCOUNTS_TOPIC}/{partition_index} has {actual_count} transfers, expected \
                     {expected_count}: {mismatch}"
                ));
            }
        }
        Ok(expected.len())
    }
}

async fn create_topic(config: &ClientConfig, topic: &str, partitions: u32) -> Result<(), ClientError> {
    let topic = NewTopic::new(topic).partitions(partitions).replication_factor(REPLICATION_FACTOR);
    Client::start(config.clone())?.admin().create_topic(topic).await.map(drop)
}

/// Produces sequential numbers as orders. Send results are ignored: every order that ends up in the topic
/// must be processed.
async fn produce_orders(config: &ClientConfig) -> Result<(), ClientError> {
    let (delivery_timeout_ms, max_block_ms) = (DELIVERY_TIMEOUT_MS, DELIVERY_TIMEOUT_MS);
    let producer = Client::start(config.clone())?.producer(ProducerConfig {
        delivery_timeout_ms,
        max_block_ms,
        ..ProducerConfig::default()
    })?;
    for number in 0..=u64::MAX {
        sleep(PRODUCE_INTERVAL).await;
        if let Ok(delivery) = producer.send(ProducerRecord::new(ORDERS_TOPIC, number.to_string())).await {
            drop(delivery.await);
        }
    }
    Ok(())
}

/// Reads both topics to their end offsets. Returns the orders, the debits and the credits.
async fn read_all(config: &ClientConfig) -> Result<[RecordsByOffset; 3], ClientError> {
    let mut records = [RecordsByOffset::new(), RecordsByOffset::new(), RecordsByOffset::new()];
    for (topic, partitions, first_index) in [(ORDERS_TOPIC, 1, 0), (ACCOUNTS_TOPIC, ACCOUNT_PARTITIONS, 1)] {
        let mut consumer = create_consumer(config, topic, partitions).await?;
        let topic_partitions: Vec<_> = (0..partitions)
            .map(|partition| TopicPartition { topic: topic.to_owned(), partition: PartitionIndex(partition) })
            .collect();
        let end_offsets = consumer.end_offsets(&topic_partitions).await?;
        let is_at_end = |consumer: &Consumer| {
            let positions = consumer.positions();
            end_offsets
                .iter()
                .all(|(partition, end)| positions.get(partition).copied().flatten().unwrap_or(0) >= *end)
        };
        while !is_at_end(&consumer) {
            for record in consumer.poll(POLL_INTERVAL).await? {
                let partition_index = usize::try_from(record.partition).unwrap_or_default();
                let value = record.value.unwrap_or_default().to_vec();
                records[first_index + partition_index].insert(record.offset, value);
            }
        }
    }
    Ok(records)
}

async fn create_consumer(
    config: &ClientConfig,
    topic: &str,
    partitions: u32,
) -> Result<Consumer, ClientError> {
    let mut consumer = Client::start(config.clone())?.consumer(ConsumerConfig::default())?;
    consumer.assign((0..partitions).map(|partition| (topic, partition))).await?;
    consumer.seek_all(Position::Offset(0));
    Ok(consumer)
}
