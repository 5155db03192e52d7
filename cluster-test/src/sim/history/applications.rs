//! The readers and the transactional producer that run throughout a history. Each restarts after an error.

use std::time::Duration;

use anyhow::{Result, ensure};
use client::{ConsumerConfig, GroupConfig, Position};
use tokio::time::{Instant, sleep};

use super::ledger::{RecordLedger, RecordLocation, Records, TOPIC, summarize};
use super::workload::{PARTITIONS, QUEUE, new_record_id};
use crate::sim::kafka_transaction::{KafkaTransaction, find_leader};
use crate::sim::optional_workloads::workload_client::{WorkloadClient, retry};
use crate::sim::sim_cluster::SimCluster;

const GROUP_CONSUMER: &str = "group consumer";
const STANDALONE_CONSUMER: &str = "standalone consumer";
const QUEUE_WORKER: &str = "queue worker";
const TRANSACTIONAL_PRODUCER: &str = "transactional producer";
/// Readers receive records in batches at this interval, which saves CPU time.
const INTERVAL_MS: u32 = 300;
const INTERVAL: Duration = Duration::from_millis(INTERVAL_MS as u64);
/// The time after which the standalone consumer forgets everything but its offsets.
const CONSUMER_LIFETIME: Duration = Duration::from_secs(3);
/// Outlasts a disaster.
const TRANSACTION_TIMEOUT_MS: i32 = 600_000;

pub(super) async fn run_forever(client: &WorkloadClient, ledger: &RecordLedger) -> Result<()> {
    let mut offsets = [0; PARTITIONS as usize];
    futures::join!(
        repeat(ledger, GROUP_CONSUMER, async || consume_in_group(client, ledger).await),
        repeat(ledger, STANDALONE_CONSUMER, async || consume_from(client, ledger, &mut offsets).await),
        repeat(ledger, QUEUE_WORKER, async || process_jobs(client, ledger).await),
        repeat(ledger, TRANSACTIONAL_PRODUCER, async || run_transaction(client, ledger).await),
    );
    Ok(())
}

/// Waits until every reader has received the records in `required`.
pub(super) async fn check_deliveries(ledger: &RecordLedger, required: &Records) -> Result<()> {
    retry(async || {
        for reader in [GROUP_CONSUMER, STANDALONE_CONSUMER, QUEUE_WORKER] {
            let missing = ledger.undelivered(reader, required.clone());
            ensure!(
                missing.is_empty(),
                "records-delivered: the {reader} lacks {}; its last error: {:?}",
                summarize(&missing),
                ledger.last_errors.borrow().get(reader)
            );
        }
        Ok(())
    })
    .await
}

pub(super) async fn wait_for_commit(ledger: &RecordLedger) -> Result<()> {
    let count = ledger.committed.borrow().len();
    retry(async || {
        let error = ledger.last_errors.borrow().get(TRANSACTIONAL_PRODUCER).cloned();
        ensure!(ledger.committed.borrow().len() > count, "no transaction commits; the last error: {error:?}");
        Ok(())
    })
    .await
}

async fn repeat(ledger: &RecordLedger, name: &'static str, mut run: impl AsyncFnMut() -> Result<()>) {
    loop {
        if let Err(error) = Box::pin(run()).await {
            ledger.last_errors.borrow_mut().insert(name, format!("{error:#}"));
        }
        sleep(INTERVAL).await;
    }
}

fn consumer_config() -> ConsumerConfig {
    ConsumerConfig { fetch_min_bytes: 64 << 10, fetch_max_wait_ms: INTERVAL_MS, ..ConsumerConfig::default() }
}

async fn consume_in_group(client: &WorkloadClient, ledger: &RecordLedger) -> Result<()> {
    let config = GroupConfig { consumer: consumer_config(), ..GroupConfig::new("history-group") };
    let mut member = client.sdk.group_consumer(config)?;
    member.subscribe([TOPIC])?;
    loop {
        for record in member.poll(INTERVAL).await? {
            ledger.on_delivered(GROUP_CONSUMER, &record);
        }
    }
}

async fn consume_from(client: &WorkloadClient, ledger: &RecordLedger, offsets: &mut [u64]) -> Result<()> {
    let mut consumer = client.sdk.consumer(consumer_config())?;
    consumer.assign_topic(TOPIC).await?;
    for (partition, offset) in (0..).zip(&*offsets) {
        consumer.seek(TOPIC, partition, Position::Offset(*offset))?;
    }
    let end = Instant::now() + CONSUMER_LIFETIME;
    while Instant::now() < end {
        for record in consumer.poll(INTERVAL).await? {
            ledger.on_delivered(STANDALONE_CONSUMER, &record);
            offsets[record.partition as usize] = record.offset + 1;
        }
    }
    Ok(())
}

async fn process_jobs(client: &WorkloadClient, ledger: &RecordLedger) -> Result<()> {
    let worker = client.sdk.queue(QUEUE).batch(200);
    loop {
        let jobs = worker.receive().await?.into_iter().map(async |job| {
            ledger.on_delivered(QUEUE_WORKER, &job);
            job.done().await
        });
        // A job whose acknowledgement fails is delivered again.
        futures::future::join_all(jobs).await;
        sleep(INTERVAL).await;
    }
}

async fn run_transaction(client: &WorkloadClient, ledger: &RecordLedger) -> Result<()> {
    let mut transaction = RecordedTransaction::begin(client, ledger, "short").await?;
    transaction.write(client, ledger).await?;
    client.sleep_ms(0..600).await;
    transaction.end(ledger).await?;
    client.sleep_ms(0..1_500).await;
    Ok(())
}

/// A transaction that reports its records and its outcome to the ledger.
pub(super) struct RecordedTransaction {
    pub(super) kafka: KafkaTransaction,
    records: Records,
    should_commit: bool,
    may_be_lost: bool,
}

impl RecordedTransaction {
    /// Also aborts any earlier transaction with this ID.
    pub(super) async fn begin(client: &WorkloadClient, ledger: &RecordLedger, id: &str) -> Result<Self> {
        let host = find_leader(&client.sdk, SimCluster::Original, TOPIC, 0).await?;
        Ok(Self {
            kafka: KafkaTransaction::begin(&host, SimCluster::Original, id, TRANSACTION_TIMEOUT_MS).await?,
            records: Records::new(),
            should_commit: client.random.range(0..4) > 0,
            may_be_lost: ledger.allows_loss.get(),
        })
    }

    /// Writes a record to each partition but the last, whose readers therefore never wait for a transaction. After an
    /// error, the transaction must not be written to again.
    pub(super) async fn write(&mut self, client: &WorkloadClient, ledger: &RecordLedger) -> Result<()> {
        for partition in 0..PARTITIONS - 1 {
            let id = new_record_id(client);
            ledger.aborted.borrow_mut().extend((!self.should_commit).then_some(id));
            let leader = find_leader(&client.sdk, SimCluster::Original, TOPIC, partition).await?;
            let offset = self.kafka.append(&leader, TOPIC, partition, b"", &id.to_be_bytes()).await?;
            let location = RecordLocation { topic: TOPIC.to_owned(), partition, offset };
            ledger.on_seen(TRANSACTIONAL_PRODUCER, &location, id);
            self.records.insert(location, id);
        }
        Ok(())
    }

    pub(super) async fn end(self, ledger: &RecordLedger) -> Result<()> {
        self.kafka.end(self.should_commit).await?;
        if self.should_commit && !self.may_be_lost && !ledger.is_in_disaster.get() {
            ledger.committed.borrow_mut().extend(self.records.values());
            self.records.into_iter().for_each(|(location, id)| ledger.on_acknowledged(location, id));
        }
        Ok(())
    }
}
