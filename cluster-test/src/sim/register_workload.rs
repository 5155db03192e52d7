//! The key lookup workload. Clients on all machines read, write, delete and compare-and-set a few keys of an
//! indexed topic, while transactions on the same keys commit and abort. Each key must behave like a linearizable
//! register.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::{Client, ClientConfig, ClientError, Condition, NewTopic, ProducerRecord};
use engine::runtime::Random;
use futures::future::join_all;
use tokio::time::{sleep, timeout};
use wire::error_code::ErrorCode;
use wire::pb::CompactTopicRequest;

use super::kafka_transaction::KafkaTransaction;
use super::register_checker::{RegisterEffect, RegisterOperation, RegisterValue, check_linearizable};
use super::sim_cluster::SimCluster;
use super::workload_plan::REPLICATION_FACTOR;

const TOPIC: &str = "registers";
const KEYS: [&str; 2] = ["a", "b"];
/// These keys are rarely written, so that their lookups depend on what the key index had stored before a crash.
const COLD_KEYS: [&str; 4] = ["c", "d", "e", "f"];
/// One in this many operations reads a cold key, and one in this many of those writes it first.
const COLD_KEY_ODDS: u64 = 5;
const WORKERS_PER_MACHINE: usize = 2;
/// Upper bound of the delay between two operations of a worker, in simulated milliseconds.
const MAX_OPERATION_DELAY_MS: u64 = 120;
/// Upper bound of the time for which a transaction stays open, and of the delay before the next one.
const MAX_TRANSACTION_DELAY_MS: u64 = 500;
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
struct RegisterHistories {
    /// The logical clock, which also provides the unique values.
    now: u64,
    /// The operations of each key, by invocation time.
    operations: BTreeMap<&'static str, BTreeMap<u64, RegisterOperation>>,
    /// The offset of each value that was acknowledged or read.
    offsets: BTreeMap<u64, u64>,
    /// The number of transactions that were aborted and committed, in this order.
    transactions: [u64; 2],
    /// Violations that were found during the run.
    violations: Vec<String>,
}

/// The key lookup workload and its history.
#[derive(Debug, Default)]
pub(super) struct RegisterWorkload(Mutex<RegisterHistories>);

impl RegisterWorkload {
    fn lock(&self) -> MutexGuard<'_, RegisterHistories> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Requests a compaction of the topic.
    pub(super) async fn compact(&self, client: &Client) -> Result<(), ClientError> {
        let request = CompactTopicRequest { name: TOPIC.to_owned(), partitions: Vec::new() };
        client.admin().compact_topic(request).await.map(drop)
    }

    /// Runs the clients of one machine until `stop` completes.
    pub(super) async fn run(&self, config: ClientConfig, machine: u32, stop: impl Future<Output = ()>) {
        let random = Random::from_seed(config.random_seed.unwrap_or_default());
        let Ok(client) = Client::start(config) else { return };
        let workload = async {
            while create_topic(&client).await.is_err_and(|error| error.code() != ErrorCode::TopicExists) {
                sleep(RETRY_BACKOFF).await;
            }
            let workers = join_all((0..WORKERS_PER_MACHINE).map(|_| self.run_worker(&client, &random)));
            futures::join!(workers, self.run_transactions(&client, &random, machine))
        };
        tokio::select! {
            biased;
            () = stop => {}
            _ = workload => {}
        }
    }

    /// Reads every key once more, and checks the histories. Returns a summary for the trace.
    ///
    /// # Errors
    /// Fails if a key cannot be read or is not linearizable.
    pub(super) async fn finish(&self, config: ClientConfig, time_limit: Duration) -> Result<String, String> {
        if self.lock().operations.is_empty() {
            return Ok("unused".to_owned());
        }
        let client = Client::start(config).map_err(|error| error.to_string())?;
        for key in KEYS.into_iter().chain(COLD_KEYS) {
            let read = async {
                while self.read(&client, key).await.is_err() {
                    sleep(RETRY_BACKOFF).await;
                }
            };
            timeout(time_limit, read).await.map_err(|_| format!("final lookup of key {key:?} timed out"))?;
        }
        let histories = self.lock();
        histories.violations.first().cloned().map_or(Ok(()), Err)?;
        for (key, operations) in &histories.operations {
            let history: Vec<_> = operations.values().copied().collect();
            check_linearizable(&history).map_err(|violation| format!("key {key:?}: {violation}"))?;
        }
        let count: usize = histories.operations.values().map(BTreeMap::len).sum();
        let [aborted, committed] = histories.transactions;
        Ok(format!(
            "{count} linearizable operations, {committed} committed and {aborted} aborted transactions"
        ))
    }

    async fn run_worker(&self, client: &Client, random: &Random) {
        loop {
            sleep(Duration::from_millis(random.range(0..MAX_OPERATION_DELAY_MS))).await;
            let is_delete = random.range(0..5) == 0;
            if random.range(0..COLD_KEY_ODDS) == 0 {
                let key = super::random::pick(random, &COLD_KEYS);
                if random.range(0..COLD_KEY_ODDS) == 0 {
                    self.write(client, key, is_delete, None).await;
                }
                drop(self.read(client, key).await);
                continue;
            }
            let key = super::random::pick(random, &KEYS);
            match random.range(0..4) {
                0 => drop(self.read(client, key).await),
                1 => self.write(client, key, is_delete, None).await,
                _ => {
                    let Ok(current) = self.read(client, key).await else { continue };
                    let condition =
                        current.map_or(Condition::Absent, |(_, offset)| Condition::Offset(offset));
                    self.write(client, key, is_delete, Some((condition, current.map(|(value, _)| value))))
                        .await;
                }
            }
        }
    }

    /// Looks up a key, and returns its value and offset.
    async fn read(&self, client: &Client, key: &'static str) -> Result<Option<(u64, u64)>, ClientError> {
        let invoked = self.lock().tick();
        let found = client.get(TOPIC, key).await?.map(|record| {
            let value =
                String::from_utf8_lossy(&record.value.unwrap_or_default()).parse().unwrap_or(u64::MAX);
            (value, record.offset)
        });
        let mut histories = self.lock();
        found.into_iter().for_each(|(value, offset)| histories.record_offset(value, offset));
        histories.complete(key, invoked, RegisterEffect::Read(found.map(|(value, _)| value)));
        Ok(found)
    }

    /// Writes or deletes a key. A condition comes with the value that it stands for.
    async fn write(
        &self,
        client: &Client,
        key: &'static str,
        is_delete: bool,
        condition: Option<(Condition, RegisterValue)>,
    ) {
        let invoked = self.lock().tick();
        let new = (!is_delete).then_some(invoked);
        let record = ProducerRecord {
            value: new.map(|value| value.to_string().into()),
            ..ProducerRecord::tombstone(TOPIC, key)
        };
        let effect = condition.map_or(RegisterEffect::Write(new), |(_, expected)| {
            RegisterEffect::CompareAndSet { expected, new }
        });
        self.lock().record_unknown(key, invoked, effect);
        let result = match condition {
            Some((condition, _)) => client.put_if(record, condition).await,
            None => client.put(record).await,
        };
        let mut histories = self.lock();
        match (result, condition) {
            (Ok(receipt), _) => {
                histories.record_offset(invoked, receipt.offset);
                histories.complete(key, invoked, effect);
            }
            (Err(ClientError::Unknown(_)), _) => {}
            (Err(error), Some((_, expected))) if error.code() == ErrorCode::ConditionFailed => {
                histories.complete(key, invoked, RegisterEffect::FailedCompare { expected });
            }
            (Err(_), _) => _ = histories.operations.entry(key).or_default().remove(&invoked),
        }
    }

    /// Writes keys in transactions, of which half are aborted. A write is recorded only if its commit is sent.
    async fn run_transactions(&self, client: &Client, random: &Random, machine: u32) {
        let delay = || sleep(Duration::from_millis(random.range(0..MAX_TRANSACTION_DELAY_MS)));
        loop {
            delay().await;
            let (key, invoked) = (super::random::pick(random, &KEYS), self.lock().tick());
            let (id, value) = (format!("{TOPIC}-{machine}"), invoked.to_string());
            let write = KafkaTransaction::write(
                client,
                SimCluster::Original,
                &id,
                TOPIC,
                key.as_bytes(),
                value.as_bytes(),
            );
            let Ok(transaction) = write.await else {
                continue;
            };
            delay().await;
            let (should_commit, effect) = (random.range(0..2) == 0, RegisterEffect::Write(Some(invoked)));
            if should_commit {
                self.lock().record_unknown(key, invoked, effect);
            }
            if transaction.end(should_commit).await.is_ok() {
                let mut histories = self.lock();
                histories.transactions[usize::from(should_commit)] += 1;
                if should_commit {
                    histories.complete(key, invoked, effect);
                }
            }
        }
    }
}

impl RegisterHistories {
    fn tick(&mut self) -> u64 {
        self.now += 1;
        self.now
    }

    fn record_unknown(&mut self, key: &'static str, invoked: u64, effect: RegisterEffect) {
        self.operations
            .entry(key)
            .or_default()
            .insert(invoked, RegisterOperation { invoked, completed: None, effect });
    }

    fn complete(&mut self, key: &'static str, invoked: u64, effect: RegisterEffect) {
        let completed = Some(self.tick());
        self.operations
            .entry(key)
            .or_default()
            .insert(invoked, RegisterOperation { invoked, completed, effect });
    }

    fn record_offset(&mut self, value: u64, offset: u64) {
        if let Some(other) = self.offsets.insert(value, offset).filter(|other| *other != offset) {
            self.violations.push(format!("value {value} was written twice, at offsets {other} and {offset}"));
        }
    }
}

async fn create_topic(client: &Client) -> Result<(), ClientError> {
    let topic = NewTopic::new(TOPIC).partitions(1).replication_factor(REPLICATION_FACTOR);
    // Compact whenever there are new records, and remove tombstones as early as possible.
    let topic = topic.config("cleanup_policy", "compact").config("min_cleanable_dirty_ratio", 0);
    client
        .admin()
        .create_topic(topic.config("delete_retention_ms", 0).config("key_index", true))
        .await
        .map(drop)
}
