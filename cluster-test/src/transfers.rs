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

const ORDERS: &str = "transfers";
const ACCOUNTS: &str = "accounts";
/// Number of partitions of the accounts topic: one for debits and one for credits.
const SIDES: u32 = 2;
const REPLICAS: u32 = 3;
const GROUP: &str = "bank";
/// Interval between two orders.
const PACE: Duration = Duration::from_millis(60);
const WRITTEN_WITHIN_MS: u32 = 4_000;
/// Lifetime of a group member. It is short so that some partitions are reassigned in the middle of a
/// transaction.
const LIVES: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(100);

/// The record values of one partition, keyed by offset.
type Records = BTreeMap<u64, Vec<u8>>;

#[derive(Debug, Default)]
struct State {
    /// True once the topics have been created.
    has_begun: bool,
    /// The account records that a consumer observed while the workload was running.
    seen: [Records; SIDES as usize],
    /// Number of group members started so far.
    members: u64,
}

/// The exactly-once workload of one test run.
#[derive(Debug, Clone, Default)]
pub(crate) struct Transfers(Arc<Mutex<State>>);

impl Transfers {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Produces orders and processes them until `stop` completes, which cancels all work in progress.
    pub(crate) async fn run(&self, configs: &[ClientConfig; 2], stop: impl Future<Output = ()>) {
        let all = async {
            for (topic, partitions) in [(ORDERS, 1), (ACCOUNTS, SIDES)] {
                while create(&configs[0], topic, partitions)
                    .await
                    .is_err_and(|error| error.code() != ErrorCode::TopicExists)
                {
                    sleep(POLL).await;
                }
            }
            self.lock().has_begun = true;
            let [one, other] = configs;
            tokio::join!(order(one), self.transfer(one), self.transfer(other), self.watch(other))
        };
        tokio::select! {
            () = stop => {}
            _ = all => {}
        }
    }

    async fn watch(&self, config: &ClientConfig) -> Result<(), ClientError> {
        let mut consumer = reader(config, ACCOUNTS, SIDES).await?;
        loop {
            let Ok(records) = consumer.poll(POLL).await else {
                sleep(POLL).await;
                continue;
            };
            let mut state = self.lock();
            for record in records {
                let side = usize::try_from(record.partition).unwrap_or_default();
                let value = record.value.unwrap_or_default().to_vec();
                state.seen[side].insert(record.offset, value);
            }
        }
    }

    /// Processes the remaining orders, reads both topics from the beginning, and compares them. Returns the
    /// number of transfers.
    ///
    /// # Errors
    /// Fails if an order was processed twice, partially or not at all, or if a consumer observed a record
    /// that was not committed.
    pub(crate) async fn finish(&self, config: &ClientConfig, patience: Duration) -> Result<usize, String> {
        if !self.lock().has_begun {
            return Ok(0);
        }
        let end = Instant::now() + patience;
        let mut found = Err("no records were read".to_owned());
        while found.is_err() && Instant::now() < end {
            let _ = self.live(config, end.min(Instant::now() + LIVES)).await;
            found = match timeout(patience, read(config)).await {
                Ok(Ok([orders, debits, credits])) => self.compare(&orders, [debits, credits]),
                Ok(Err(error)) => Err(format!("final read of the transfers failed: {error}")),
                Err(_) => Err("final read of the transfers timed out".to_owned()),
            };
        }
        found
    }

    /// Runs a sequence of short-lived group members, one at a time.
    async fn transfer(&self, config: &ClientConfig) {
        loop {
            if self.live(config, Instant::now() + LIVES).await.is_err() {
                sleep(POLL).await;
            }
        }
    }

    /// Runs one group member until `deadline`, then drops it without closing it.
    async fn live(&self, config: &ClientConfig, until: Instant) -> Result<(), ClientError> {
        let number = {
            let mut state = self.lock();
            state.members += 1;
            state.members
        };
        // Give each client its own seed, so that it generates different keys for its transactions.
        let random_seed = config.random_seed.map(|seed| seed.wrapping_add(number));
        let client = Client::start(ClientConfig { random_seed, ..config.clone() })?;
        let producer = client.producer(ProducerConfig {
            delivery_timeout_ms: WRITTEN_WITHIN_MS,
            ..ProducerConfig::default()
        })?;
        let consumer = ConsumerConfig { offset_reset: OffsetReset::Earliest, ..ConsumerConfig::default() };
        let guarantee = Guarantee::Manual;
        let group = GroupConfig { session_timeout_ms: 2_000, guarantee, consumer, ..GroupConfig::new(GROUP) };
        let mut orders = client.group_consumer(group)?;
        orders.subscribe([ORDERS])?;
        let work = async {
            loop {
                let polled = orders.poll(POLL).await?;
                if polled.is_empty() {
                    continue;
                }
                let mut transfer = producer.begin();
                for order in polled {
                    for side in 0..SIDES {
                        let value = order.value.clone().unwrap_or_default();
                        let record = ProducerRecord::new(ACCOUNTS, value).partition(side);
                        transfer.send(record).map_err(|error| ClientError::Failed(error.into_api()))?;
                    }
                }
                transfer.send_offsets(&orders);
                while let Err(error) = transfer.commit().await {
                    if !matches!(error, ClientError::Unknown(_)) {
                        return Err(error);
                    }
                }
            }
        };
        timeout_at(until, work).await.unwrap_or(Ok(()))
    }

    fn compare(&self, orders: &Records, accounts: [Records; SIDES as usize]) -> Result<usize, String> {
        let number = |value: &Vec<u8>| String::from_utf8_lossy(value).parse().unwrap_or(u64::MAX);
        let sorted = |records: &Records| {
            let mut numbers: Vec<u64> = records.values().map(number).collect();
            numbers.sort_unstable();
            numbers
        };
        let ordered = sorted(orders);
        for (side, (now, seen)) in accounts.iter().zip(&self.lock().seen).enumerate() {
            if let Some(odd) = seen.iter().find(|(offset, value)| now.get(offset) != Some(value)) {
                return Err(format!("{ACCOUNTS}/{side}: a consumer observed uncommitted record {odd:?}"));
            }
            let made = sorted(now);
            if made != ordered {
                let (few, many) = (made.len(), ordered.len());
                let odd = made.iter().zip(&ordered).find(|(made, ordered)| made != ordered);
                let odd = odd.map_or("the last records are missing".to_owned(), |pair| {
                    format!("first mismatch (actual, expected): {pair:?}")
                });
                return Err(format!("{ACCOUNTS}/{side} has {few} transfers, expected {many}: {odd}"));
            }
        }
        Ok(ordered.len())
    }
}

async fn create(config: &ClientConfig, topic: &str, partitions: u32) -> Result<(), ClientError> {
    let topic = NewTopic::new(topic).partitions(partitions).replication_factor(REPLICAS);
    Client::start(config.clone())?.admin().create_topic(topic).await.map(drop)
}

/// Produces sequential numbers as orders. Send results are ignored: every order that ends up in the topic
/// must be processed.
async fn order(config: &ClientConfig) -> Result<(), ClientError> {
    let (delivery_timeout_ms, max_block_ms) = (WRITTEN_WITHIN_MS, WRITTEN_WITHIN_MS);
    let producer = Client::start(config.clone())?.producer(ProducerConfig {
        delivery_timeout_ms,
        max_block_ms,
        ..ProducerConfig::default()
    })?;
    for number in 0_u64.. {
        sleep(PACE).await;
        if let Ok(sent) = producer.send(ProducerRecord::new(ORDERS, number.to_string())).await {
            drop(sent.await);
        }
    }
    Ok(())
}

/// Reads both topics to their end offsets. Returns the orders, the debits and the credits.
async fn read(config: &ClientConfig) -> Result<[Records; 3], ClientError> {
    let mut found = [Records::new(), Records::new(), Records::new()];
    for (topic, partitions, at) in [(ORDERS, 1, 0), (ACCOUNTS, SIDES, 1)] {
        let mut consumer = reader(config, topic, partitions).await?;
        let places: Vec<_> = (0..partitions)
            .map(|partition| TopicPartition { topic: topic.to_owned(), partition: PartitionIndex(partition) })
            .collect();
        let ends = consumer.end_offsets(&places).await?;
        let is_read = |consumer: &Consumer| {
            let positions = consumer.positions();
            ends.iter().all(|(place, end)| positions.get(place).copied().flatten().unwrap_or(0) >= *end)
        };
        while !is_read(&consumer) {
            for record in consumer.poll(POLL).await? {
                let side = usize::try_from(record.partition).unwrap_or_default();
                let value = record.value.unwrap_or_default().to_vec();
                found[at + side].insert(record.offset, value);
            }
        }
    }
    Ok(found)
}

async fn reader(config: &ClientConfig, topic: &str, partitions: u32) -> Result<Consumer, ClientError> {
    let mut consumer = Client::start(config.clone())?.consumer(ConsumerConfig::default())?;
    consumer.assign((0..partitions).map(|partition| (topic, partition))).await?;
    consumer.seek_all(Position::Offset(0));
    Ok(consumer)
}
