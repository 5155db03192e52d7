//! Repeatedly transfers the leadership of the test topic's partitions. This is the only fault that `verify`
//! injects into a user's cluster.

use std::time::Duration;

use client::Client;
use verify::history::{FaultOutcome, HistoryRecorder};
use wire::pb;

use crate::context::CommandContext;

/// Interval between transfers: long enough for writes to resume, and short enough for several transfers per
/// minute.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of one leadership transfer.
const TRANSFER_TIMEOUT_MS: u32 = 5_000;

/// Transfers leadership until the future is dropped, one partition at a time, each to its next in-sync
/// replica.
pub(super) async fn transfer_leaders(
    context: &CommandContext,
    client: &Client,
    topic: &str,
    recorder: &HistoryRecorder,
) {
    for round in 0..=usize::MAX {
        tokio::time::sleep(TRANSFER_INTERVAL).await;
        let Some((partition, to)) = pick_target(client, topic, round).await else {
            recorder.fault(
                "transfer",
                topic,
                FaultOutcome::Skipped,
                "no partition has another in-sync replica",
            );
            continue;
        };
        let request = pb::TransferLeaderRequest {
            topic: topic.to_owned(),
            partition,
            to_broker: Some(to),
            timeout_ms: TRANSFER_TIMEOUT_MS,
        };
        let moved =
            client.admin().transfer_leader(context.log_request("Admin/TransferLeader", request)).await;
        let (outcome, detail) = match moved {
            Ok(response) => (FaultOutcome::Installed, format!("epoch {}", response.leader_epoch)),
            Err(client::ClientError::Unknown(error)) => (FaultOutcome::Indeterminate, error.to_string()),
            Err(error) => (FaultOutcome::Skipped, error.into_api().to_string()),
        };
        recorder.fault("transfer", format!("{topic}/{partition} to broker {to}"), outcome, detail);
    }
}

/// Picks the partition for this round, and the in-sync replica that follows its current leader.
async fn pick_target(client: &Client, topic: &str, round: usize) -> Option<(u32, u32)> {
    let request = pb::DescribeTopicsRequest { names: vec![topic.to_owned()] };
    let topics = client.admin().describe_topics(request).await.ok()?.topics;
    let partitions = &topics.first()?.partitions;
    let partition = partitions.get(round % partitions.len().max(1))?;
    next_leader(partition).map(|to| (partition.partition, to))
}

fn next_leader(partition: &pb::PartitionInfo) -> Option<u32> {
    let leader = partition.leader?;
    let mut others: Vec<u32> = partition.isr.iter().copied().filter(|id| *id != leader).collect();
    others.sort_unstable();
    others.iter().find(|id| **id > leader).or(others.first()).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leadership_rotates_through_all_in_sync_replicas() {
        let led_by = |leader, isr: &[u32]| {
            next_leader(&pb::PartitionInfo { leader, isr: isr.to_vec(), ..Default::default() })
        };
        assert_eq!([1, 2, 3].map(|leader| led_by(Some(leader), &[3, 1, 2])), [Some(2), Some(3), Some(1)]);
        assert_eq!(led_by(Some(2), &[2, 1]), Some(1));
        assert_eq!(led_by(Some(1), &[1]), None);
        assert_eq!(led_by(None, &[1, 2]), None);
    }
}
