//! Queries the current leaders and replicas right before a fault is injected, so that the fault hits the
//! intended broker.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use client::{Client, ClientConfig};
use tokio::time::Instant;
use wire::pb;

use super::fault::TargetBrokerRole;

/// Timeout of one metadata request. A healthy cluster responds within milliseconds.
const REQUEST_TIMEOUT_MS: u32 = 2_000;
/// Interval at which the cluster is polled while waiting for it to become stable.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Leaders and replicas, as reported by the cluster.
#[derive(Debug, Clone, Default)]
pub(super) struct LeaderAndReplicaLayout {
    /// Partitions of the workload's topic.
    partitions: BTreeMap<u32, pb::PartitionInfo>,
    /// Leader of the metadata group.
    metadata_leader: Option<u32>,
}

impl LeaderAndReplicaLayout {
    /// Resolves the target of a fault to a broker ID.
    pub(super) fn resolve_target(&self, target: &TargetBrokerRole) -> Result<u32, String> {
        let partition_info = |partition: &u32| {
            self.partitions.get(partition).ok_or(format!("partition {partition} does not exist"))
        };
        match target {
            TargetBrokerRole::MetadataLeader => {
                self.metadata_leader.ok_or_else(|| "the metadata group has no leader".to_owned())
            }
            TargetBrokerRole::Leader(partition) => {
                partition_info(partition)?.leader.ok_or(format!("partition {partition} has no leader"))
            }
            TargetBrokerRole::Follower(partition) => {
                let partition_info = partition_info(partition)?;
                let followers =
                    partition_info.replicas.iter().filter(|id| Some(**id) != partition_info.leader);
                followers.min().copied().ok_or(format!("partition {partition} has no follower"))
            }
        }
    }

    /// Returns the partitions for which the brokers in `side` do not hold a majority of the replicas. While
    /// those brokers are isolated, they must not acknowledge `acks=all` writes to these partitions.
    pub(super) fn partitions_without_majority(&self, side: &BTreeSet<u32>) -> BTreeSet<u32> {
        let lacks_majority = |info: &pb::PartitionInfo| {
            info.replicas.iter().filter(|id| side.contains(id)).count() * 2 <= info.replicas.len()
        };
        self.partitions
            .iter()
            .filter(|(_, info)| lacks_majority(info))
            .map(|(partition, _)| *partition)
            .collect()
    }

    /// Returns why the cluster is not stable, or `None` if every Raft group has a leader and every replica is
    /// in sync.
    pub(super) fn instability_reason(&self) -> Option<String> {
        let degraded = self.partitions.iter().find(|(_, info)| {
            info.leader.is_none() || info.replicas.is_empty() || info.isr.len() != info.replicas.len()
        });
        match degraded {
            Some((partition, info)) => {
                let pb::PartitionInfo { leader, replicas, isr, .. } = info;
                Some(format!(
                    "partition {partition}: leader {leader:?}, replicas {replicas:?}, in sync {isr:?}"
                ))
            }
            None if self.partitions.is_empty() => Some("the topic was not found".to_owned()),
            None if self.metadata_leader.is_none() => Some("the metadata group has no leader".to_owned()),
            None => None,
        }
    }
}

/// Queries the cluster for the layout of one topic.
#[derive(Debug)]
pub(super) struct TopicLayoutFetcher {
    client: Client,
    topic: String,
}

impl TopicLayoutFetcher {
    /// Creates the probe and its client without sending a request.
    pub(super) fn new(client: ClientConfig, topic: &str) -> Result<Self> {
        let config = ClientConfig { request_timeout_ms: REQUEST_TIMEOUT_MS, ..client };
        Ok(Self { client: Client::start(config)?, topic: topic.to_owned() })
    }

    /// Returns the client, which is also used to set up the cluster.
    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Fetches the current layout from the cluster.
    pub(super) async fn fetch_layout(&self) -> Result<LeaderAndReplicaLayout> {
        let response = self
            .client
            .admin()
            .metadata(vec![self.topic.clone()])
            .await
            .context("failed to fetch the topic metadata")?;
        let topics = response.topics.into_iter().filter(|topic| topic.error.is_none());
        let partitions =
            topics.flat_map(|topic| topic.partitions).map(|info| (info.partition, info)).collect();
        Ok(LeaderAndReplicaLayout { partitions, metadata_leader: response.controller_id })
    }

    /// Waits until every replica is in sync and every Raft group has a leader.
    pub(super) async fn wait_until_stable(&self, timeout: Duration) -> Result<LeaderAndReplicaLayout> {
        let deadline = Instant::now() + timeout;
        loop {
            let reason = match self.fetch_layout().await {
                Ok(layout) => match layout.instability_reason() {
                    None => return Ok(layout),
                    Some(reason) => reason,
                },
                Err(error) => format!("{error:#}"),
            };
            if Instant::now() >= deadline {
                bail!("the cluster did not become stable within {timeout:?}: {reason}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition_info(leader: Option<u32>, replicas: &[u32], isr: &[u32]) -> pb::PartitionInfo {
        let (replicas, isr) = (replicas.to_vec(), isr.to_vec());
        pb::PartitionInfo { leader, replicas, isr, ..pb::PartitionInfo::default() }
    }

    fn five_broker_layout() -> LeaderAndReplicaLayout {
        let partitions = [
            (0, partition_info(Some(2), &[1, 2, 3], &[1, 2, 3])),
            (1, partition_info(None, &[3, 4, 5], &[4, 5])),
        ];
        LeaderAndReplicaLayout { partitions: partitions.into(), metadata_leader: Some(4) }
    }

    #[test]
    fn fault_targets_are_resolved_by_role() {
        let layout = five_broker_layout();
        assert_eq!(layout.resolve_target(&TargetBrokerRole::Leader(0)), Ok(2));
        assert_eq!(layout.resolve_target(&TargetBrokerRole::Follower(0)), Ok(1));
        assert_eq!(layout.resolve_target(&TargetBrokerRole::MetadataLeader), Ok(4));
        assert_eq!(
            layout.resolve_target(&TargetBrokerRole::Leader(1)).unwrap_err(),
            "partition 1 has no leader"
        );
        assert_eq!(
            layout.resolve_target(&TargetBrokerRole::Leader(9)).unwrap_err(),
            "partition 9 does not exist"
        );
    }

    #[test]
    fn broker_minority_can_hold_a_majority_of_replicas() {
        let layout = five_broker_layout();
        assert_eq!(layout.partitions_without_majority(&[1, 2].into()), [1].into());
        assert_eq!(layout.partitions_without_majority(&[3].into()), [0, 1].into());
    }

    #[test]
    fn cluster_is_stable_when_all_replicas_are_in_sync() {
        let mut layout = five_broker_layout();
        assert!(layout.instability_reason().unwrap().starts_with("partition 1: leader None"));
        layout.partitions.remove(&1);
        assert_eq!(layout.instability_reason(), None);
        layout.metadata_leader = None;
        assert!(layout.instability_reason().is_some());
    }
}
