//! The records that a history writes, and the check that they are all there at its end.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Buf as _;
use client::{ConsumerConfig, NewTopic, Position, ProducerConfig, ProducerRecord};
use futures::future::try_join_all;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::sim::optional_workloads::workload_client::{WorkloadClient, retry};

pub(super) const TOPIC: &str = "history";
const PARTITIONS: u32 = 3;
const DELAYED_RECORDS: u64 = 8;
/// With this many random numbers per record, a WAL file fills up within a second or two.
const LARGE_RECORD_NUMBERS: usize = 8_000;

/// The acknowledged records that must not be lost.
#[derive(Default)]
pub(in crate::sim) struct RecordLedger {
    /// The partition, the offset and the ID of each record.
    required: RefCell<BTreeSet<(u32, u64, u64)>>,
    allows_loss: Cell<bool>,
    pub(super) writes_large_records: Cell<bool>,
}

impl RecordLedger {
    /// Sets whether the records that are acknowledged from now on may be lost.
    pub(super) fn allow_loss(&self, allows_loss: bool) {
        self.allows_loss.set(allows_loss);
    }

    pub(super) fn required_count(&self) -> u64 {
        self.required.borrow().len() as u64
    }
}

pub(super) async fn create_topic_with_delayed_records(client: &WorkloadClient, replicas: u32) -> Result<()> {
    let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).replication_factor(replicas);
    retry(async || match client.sdk.admin().create_topic(topic.clone()).await {
        Err(error) if error.code() != ErrorCode::TopicExists => Err(error.into()),
        _ => Ok(()),
    })
    .await?;
    let producer = client.sdk.producer(ProducerConfig::default())?;
    for _ in 0..DELAYED_RECORDS {
        producer
            .send(ProducerRecord::new(TOPIC, "delayed").delay(Duration::from_secs(86_400)))
            .await?
            .await?;
    }
    Ok(())
}

pub(super) async fn change_metadata(client: &WorkloadClient, _: &RecordLedger) -> Result<()> {
    let set = [("description".to_owned(), client.random.u64().to_string())].into();
    let request = pb::UpdateTopicRequest { name: TOPIC.to_owned(), set, ..Default::default() };
    retry(async || Ok(client.sdk.admin().update_topic(request.clone()).await.map(drop)?)).await
}

pub(super) async fn write_forever(client: &WorkloadClient, ledger: &RecordLedger) -> Result<()> {
    let write = async |partition| {
        let (id, padding) =
            (client.random.u64(), if ledger.writes_large_records.get() { LARGE_RECORD_NUMBERS } else { 0 });
        let numbers = std::iter::once(id).chain((0..padding).map(|_| client.random.u64()));
        let record = ProducerRecord::new(TOPIC, numbers.flat_map(u64::to_be_bytes).collect::<Vec<u8>>())
            .partition(partition);
        if let Some(offset) = client
            .write(record)
            .await
            .ok()
            .and_then(|receipt| receipt.offset)
            .filter(|_| !ledger.allows_loss.get())
        {
            ledger.required.borrow_mut().insert((partition, offset, id));
        }
        Ok(())
    };
    try_join_all((0..PARTITIONS).map(|partition| client.repeat(150, async move || write(partition).await)))
        .await
        .map(drop)
}

pub(super) async fn check_records(client: &WorkloadClient, ledger: &RecordLedger) -> Result<()> {
    let (mut missing, mut consumer) =
        (ledger.required.borrow().clone(), client.sdk.consumer(ConsumerConfig::default())?);
    consumer.assign_topic(TOPIC).await?;
    consumer.seek_all(Position::Offset(0));
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    while let Some(first) = missing.first() {
        ensure!(
            tokio::time::Instant::now() < deadline,
            "{} acknowledged records are lost, such as {first:?}",
            missing.len()
        );
        for record in consumer.poll(Duration::from_secs(1)).await? {
            missing.remove(&(
                record.partition,
                record.offset,
                record.value.unwrap_or_default().try_get_u64()?,
            ));
        }
    }
    retry(async || {
        let waiting = client.sdk.queues().list_scheduled(pb::ListScheduledRequest::default()).await?.waiting;
        ensure!(waiting >= DELAYED_RECORDS, "only {waiting} of {DELAYED_RECORDS} delayed records remain");
        Ok(())
    })
    .await
}
