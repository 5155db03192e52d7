//! Initial partition states. A partition does not always start at offset 0, and its first leader is not
//! always the one that receives its first record.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, ProducerConfig, ProducerRecord};
use verify::history::{AckLevel, HistoryRecorder, Op, Response, SendCall, SendResponse, value};
use verify::workload::encode_value;

use super::kafka_client::{delete_records, fetch_leaders};
use super::plan::SimPlan;
use super::simulated_operator::transfer_leader;
use super::workload_plan::TOPIC;

/// Number of records of the first batch that are deleted before any consumer reads them. `RETAINED_RECORDS`
/// more follow in the same batch.
const DELETED_RECORDS: u64 = 4;
const RETAINED_RECORDS: u64 = 2;
/// Producer linger time in simulated milliseconds, long enough to send all initial records in one batch.
const LINGER_MS: u32 = 100;
/// Backoff before retrying a request, in simulated time.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Writes one batch to each partition and deletes its first records. Returns the resulting log start offset
/// of each partition.
pub(super) async fn start_mid_batch(
    client: &Client,
    recorder: &HistoryRecorder,
    worker: u32,
    partitions: u32,
) -> Result<BTreeMap<u32, u64>> {
    let producer = client.producer(ProducerConfig { linger_ms: LINGER_MS, ..ProducerConfig::default() })?;
    let mut start_offsets = BTreeMap::new();
    for partition in 0..partitions {
        let (mut sent, mut start_offset) = (Vec::new(), 0);
        for seq in 0..DELETED_RECORDS + RETAINED_RECORDS {
            let number = value(worker, u64::from(partition) * (DELETED_RECORDS + RETAINED_RECORDS) + seq);
            let send = SendCall {
                topic: TOPIC.into(),
                part: partition,
                producer: u64::from(worker) << 32,
                idem: true,
                acks: AckLevel::All,
                seq: number,
                vals: vec![number],
            };
            let call = recorder.invoke(worker, Op::Send(send));
            let record = ProducerRecord::new(TOPIC, encode_value(number, 0)).partition(partition);
            sent.push((call, producer.send(record).await?));
        }
        for (seq, (call, delivery)) in (0..).zip(sent) {
            let offset = delivery.await?.offset.context("produce response has no offset")?;
            recorder.ok(call, Response::Send(SendResponse { off: vec![offset], ..SendResponse::default() }));
            if seq == DELETED_RECORDS {
                start_offset = offset;
            }
        }
        loop {
            let leader =
                fetch_leaders(client).await.ok().and_then(|leaders| leaders.get(&partition).copied());
            if let Some((leader, _)) = leader
                && delete_records(leader, TOPIC, partition, start_offset).await.unwrap_or(false)
            {
                break;
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
        start_offsets.insert(partition, start_offset);
    }
    Ok(start_offsets)
}

/// Transfers the leadership of each partition to each of its replicas in turn.
pub(super) async fn rotate_leaders(client: &Client, plan: &SimPlan) {
    for partition in 0..plan.workload.partitions {
        for broker in 1..=plan.nodes {
            // The transfer is rejected if the broker has no replica of the partition.
            let _ = transfer_leader(client, partition, broker).await;
        }
    }
}
