//! The records that a history writes, and the check that they are all there at its end.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::{ConsumerConfig, NewQueue, NewTopic, Position, ProducerConfig, ProducerRecord};
use futures::future::try_join_all;
use wire::error_code::ErrorCode;
use wire::pb;

use super::ledger::{RecordLedger, RecordLocation, Records, TOPIC, summarize};
use crate::sim::optional_workloads::workload_client::{WorkloadClient, retry};

/// The first byte of every record ID, which speeds up the search for IDs in files.
pub(super) const RECORD_ID_TAG: u8 = 0xA5;
pub(super) const QUEUE: &str = "history-queue";
pub(super) const PARTITIONS: u32 = 3;
const DELAYED_RECORDS: u64 = 8;
/// With this many random numbers per record, a WAL file fills up within a second or two.
const LARGE_RECORD_NUMBERS: usize = 8_000;
const READ_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) fn new_record_id(client: &WorkloadClient) -> u64 {
    (u64::from(RECORD_ID_TAG) << 56) | (client.random.u64() >> 8)
}

async fn create_topic(client: &WorkloadClient, topic: NewTopic) -> Result<()> {
    retry(async || match client.sdk.admin().create_topic(topic.clone()).await {
        Err(error) if error.code() != ErrorCode::TopicExists => Err(error.into()),
        _ => Ok(()),
    })
    .await
}

/// Creates a topic with one record. Both replicas have it, so a recovery from either can report that nothing is missing.
pub(super) async fn create_topic_with_two_replicas(
    client: &WorkloadClient,
    ledger: &RecordLedger,
    name: &str,
) -> Result<()> {
    create_topic(client, NewTopic::new(name).partitions(1).replication_factor(2)).await?;
    retry(async || write(client, ledger, name, 0).await).await
}

/// Creates the applications' topic, its queue and its delayed records.
pub(super) async fn create_resources(client: &WorkloadClient, replicas: u32) -> Result<()> {
    create_topic(client, NewTopic::new(TOPIC).partitions(PARTITIONS).replication_factor(replicas)).await?;
    let queue = NewQueue::new(QUEUE).topic(TOPIC).from_earliest().lease(Duration::from_secs(2)).discard(100);
    client.sdk.queues().create_queue(queue).await?;
    let producer = client.sdk.producer(ProducerConfig::default())?;
    for _ in 0..DELAYED_RECORDS {
        producer
            .send(ProducerRecord::new(TOPIC, "delayed").delay(Duration::from_secs(86_400)))
            .await?
            .await?;
    }
    Ok(())
}

pub(super) async fn try_change_metadata(client: &WorkloadClient) -> Result<()> {
    let set = [("description".to_owned(), client.random.u64().to_string())].into();
    let request = pb::UpdateTopicRequest { name: TOPIC.to_owned(), set, ..Default::default() };
    Ok(client.sdk.admin().update_topic(request).await.map(drop)?)
}

async fn write(client: &WorkloadClient, ledger: &RecordLedger, topic: &str, partition: u32) -> Result<()> {
    let (id, padding) =
        (new_record_id(client), if ledger.writes_large_records.get() { LARGE_RECORD_NUMBERS } else { 0 });
    let numbers = std::iter::once(id).chain((0..padding).map(|_| client.random.u64()));
    let record = ProducerRecord::new(topic, numbers.flat_map(u64::to_be_bytes).collect::<Vec<u8>>());
    let offset =
        client.write(record.partition(partition)).await?.offset.context("the receipt has no offset")?;
    ledger.on_acknowledged(RecordLocation { topic: topic.to_owned(), partition, offset }, id);
    Ok(())
}

pub(super) async fn write_forever(client: &WorkloadClient, ledger: &RecordLedger) -> Result<()> {
    let writers = (0..PARTITIONS).map(|partition| {
        client.repeat(150, async move || write(client, ledger, TOPIC, partition).await.or(Ok(())))
    });
    try_join_all(writers).await.map(drop)
}

/// Appends a record to each partition, and returns the records up to it. Fails if they lack a required record.
pub(super) async fn read_all(client: &WorkloadClient, ledger: &RecordLedger) -> Result<Records> {
    let partitions = ledger.partitions();
    for (topic, partition) in &partitions {
        let written = retry(async || write(client, ledger, topic, *partition).await).await;
        written.with_context(|| format!("write to {topic}/{partition}"))?;
    }
    let (mut missing, mut readable) = (ledger.required(), Records::new());
    let mut consumer = client.sdk.consumer(ConsumerConfig::default())?;
    consumer.assign(partitions).await?;
    consumer.seek_all(Position::Offset(0));
    let deadline = tokio::time::Instant::now() + READ_TIMEOUT;
    let is_passed = |readable: &Records, location: &RecordLocation| {
        readable.range(location..=&RecordLocation { offset: u64::MAX, ..location.clone() }).next().is_some()
    };
    while !missing.keys().all(|location| is_passed(&readable, location)) {
        ensure!(
            tokio::time::Instant::now() < deadline,
            "records-kept: a reader does not reach {}",
            summarize(&missing)
        );
        let records = consumer.poll(Duration::from_secs(1)).await?;
        readable.extend(records.iter().map(|record| ledger.on_delivered("final reader", record)));
        missing.retain(|location, id| readable.get(location) != Some(id));
    }
    let is_transactional = missing.values().all(|id| ledger.committed.borrow().contains(id));
    let finding = if is_transactional { "transactions-complete" } else { "records-kept" };
    ensure!(missing.is_empty(), "{finding}: acknowledged records are lost: {}", summarize(&missing));
    Ok(readable)
}

pub(super) async fn check_delayed_records(client: &WorkloadClient, _: &RecordLedger) -> Result<()> {
    retry(async || {
        let waiting = client.sdk.queues().list_scheduled(pb::ListScheduledRequest::default()).await?.waiting;
        ensure!(waiting >= DELAYED_RECORDS, "only {waiting} of {DELAYED_RECORDS} delayed records remain");
        Ok(())
    })
    .await
}
