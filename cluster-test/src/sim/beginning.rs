//! Initial partition states. A partition does not always start at offset 0, and its first leader is not
//! always the one that receives its first record.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, ProducerConfig, ProducerRecord};
use verify::history::{AckLevel, Answer, Op, Recorder, Send, SendAnswer, value};
use verify::workload::value_bytes;

use super::kafka::{delete_records, leaders};
use super::load::TOPIC;
use super::operator::transfer;
use super::plan::Plan;

/// Number of records of the first batch that are deleted before any consumer reads them. `RETAINED_RECORDS`
/// more follow in the same batch.
const DELETED: u64 = 4;
const KEPT: u64 = 2;
/// Producer linger time in simulated milliseconds, long enough to send all initial records in one batch.
const LINGER_MS: u32 = 100;
/// Backoff before retrying a request, in simulated time.
const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// The state of the partitions when the workload starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Beginning {
    /// The partitions are newly created and empty.
    New,
    /// Records were deleted so that the log start offset is in the middle of a batch.
    InsideBatch,
    /// Leadership changed while the partitions were still empty.
    Led,
}

impl Beginning {
    /// Derives the state directly from the seed, without consuming random numbers, so that the seed's other
    /// choices are unaffected.
    pub(super) fn of(seed: u64) -> Self {
        match seed % 6 {
            0 => Self::InsideBatch,
            2 => Self::Led,
            _ => Self::New,
        }
    }
}

/// Writes one batch to each partition and deletes its first records. Returns the resulting log start offset
/// of each partition.
pub(super) async fn begin_inside(
    client: &Client,
    (recorder, worker): (&Recorder, u32),
    partitions: u32,
) -> Result<BTreeMap<u32, u64>> {
    let producer = client.producer(ProducerConfig { linger_ms: LINGER_MS, ..ProducerConfig::default() })?;
    let mut starts = BTreeMap::new();
    for part in 0..partitions {
        let (mut sent, mut start) = (Vec::new(), 0);
        for seq in 0..DELETED + KEPT {
            let number = value(worker, u64::from(part) * (DELETED + KEPT) + seq);
            let send = Send {
                topic: TOPIC.into(),
                part,
                producer: u64::from(worker) << 32,
                idem: true,
                acks: AckLevel::All,
                seq: number,
                vals: vec![number],
            };
            let call = recorder.invoke(worker, Op::Send(send));
            let record = ProducerRecord::new(TOPIC, value_bytes(number, 0)).partition(part);
            sent.push((call, producer.send(record).await?));
        }
        for (seq, (call, delivery)) in (0..).zip(sent) {
            let offset = delivery.await?.offset.context("produce response has no offset")?;
            recorder.ok(call, Answer::Send(SendAnswer { off: vec![offset], ..SendAnswer::default() }));
            if seq == DELETED {
                start = offset;
            }
        }
        loop {
            let leader = leaders(client).await.ok().and_then(|leaders| leaders.get(&part).copied());
            if let Some((leader, _)) = leader
                && delete_records(leader, part, start).await.unwrap_or(false)
            {
                break;
            }
            tokio::time::sleep(AGAIN_AFTER).await;
        }
        starts.insert(part, start);
    }
    Ok(starts)
}

/// Transfers the leadership of each partition to each of its replicas in turn.
pub(super) async fn lead_empty(client: &Client, plan: &Plan) {
    for part in 0..plan.load.partitions {
        for broker in 1..=plan.nodes {
            // The transfer is rejected if the broker has no replica of the partition.
            let _ = transfer(client, part, broker).await;
        }
    }
}
