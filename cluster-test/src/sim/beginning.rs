//! How partitions begin: not always at 0, and not always under the leader that gets their first record.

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

/// Records of the first batch that are deleted before anybody reads, and those that stay.
const DELETED: u64 = 4;
const KEPT: u64 = 2;
/// Long enough for all of them to travel in one batch. Unit: simulated ms.
const LINGER_MS: u32 = 100;
/// Pause before a request is made again. Unit: simulated.
const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// What the partitions have behind them when the workload begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Beginning {
    /// Nothing.
    New,
    /// Somebody deleted records up to an offset in the middle of a batch.
    InsideBatch,
    /// Their leaders changed while they were empty.
    Led,
}

impl Beginning {
    /// Follows from the seed alone, so that all other choices of a seed stay the same.
    pub(super) fn of(seed: u64) -> Self {
        match seed % 6 {
            0 => Self::InsideBatch,
            2 => Self::Led,
            _ => Self::New,
        }
    }
}

/// Writes a batch into each partition, and deletes the first of its records. Returns where the partitions begin then.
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

/// Gives each partition to every broker that will lead it, one after the other.
pub(super) async fn lead_empty(client: &Client, plan: &Plan) {
    for part in 0..plan.load.partitions {
        for broker in 1..=plan.nodes {
            // Those without a replica refuse.
            let _ = transfer(client, part, broker).await;
        }
    }
}
