//! Queries the current leaders and replicas right before a fault is injected, so that the fault hits the
//! intended broker.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use client::{Client, ClientConfig};
use tokio::time::Instant;
use wire::pb;

use super::fault::Victim;

/// Timeout of one metadata request. A healthy cluster responds within milliseconds.
const ANSWER_WITHIN_MS: u32 = 2_000;
/// Interval at which the cluster is polled while waiting for it to become stable.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Leaders and replicas, as reported by the cluster.
#[derive(Debug, Clone, Default)]
pub(super) struct Layout {
    /// Partitions of the workload's topic.
    partitions: BTreeMap<u32, pb::PartitionInfo>,
    /// Leader of the metadata group.
    metadata_leader: Option<u32>,
}

impl Layout {
    /// Resolves the target of a fault to a broker ID.
    pub(super) fn find(&self, victim: &Victim) -> Result<u32, String> {
        let group = |part: &u32| self.partitions.get(part).ok_or(format!("partition {part} does not exist"));
        match victim {
            Victim::MetadataLeader => {
                self.metadata_leader.ok_or_else(|| "the metadata group has no leader".to_owned())
            }
            Victim::Leader(part) => group(part)?.leader.ok_or(format!("partition {part} has no leader")),
            Victim::Follower(part) => {
                let group = group(part)?;
                let followers = group.replicas.iter().filter(|id| Some(**id) != group.leader);
                followers.min().copied().ok_or(format!("partition {part} has no follower"))
            }
        }
    }

    /// Returns the partitions for which the brokers in `side` do not hold a majority of the replicas. While
    /// those brokers are isolated, they must not acknowledge `acks=all` writes to these partitions.
    pub(super) fn without_majority(&self, side: &BTreeSet<u32>) -> BTreeSet<u32> {
        let lacks = |group: &pb::PartitionInfo| {
            group.replicas.iter().filter(|id| side.contains(id)).count() * 2 <= group.replicas.len()
        };
        self.partitions.iter().filter(|(_, group)| lacks(group)).map(|(part, _)| *part).collect()
    }

    /// Returns why the cluster is not stable, or `None` if every Raft group has a leader and every replica is
    /// in sync.
    pub(super) fn unsettled(&self) -> Option<String> {
        let lacking = self.partitions.iter().find(|(_, group)| {
            group.leader.is_none() || group.replicas.is_empty() || group.isr.len() != group.replicas.len()
        });
        match lacking {
            Some((part, group)) => {
                let pb::PartitionInfo { leader, replicas, isr, .. } = group;
                Some(format!("partition {part}: leader {leader:?}, replicas {replicas:?}, in sync {isr:?}"))
            }
            None if self.partitions.is_empty() => Some("the topic was not found".to_owned()),
            None if self.metadata_leader.is_none() => Some("the metadata group has no leader".to_owned()),
            None => None,
        }
    }
}

/// Queries the cluster for the layout of one topic.
#[derive(Debug)]
pub(super) struct TopicProbe {
    client: Client,
    topic: String,
}

impl TopicProbe {
    /// Creates the probe and its client without sending a request.
    pub(super) fn new(client: ClientConfig, topic: &str) -> Result<Self> {
        let config = ClientConfig { request_timeout_ms: ANSWER_WITHIN_MS, ..client };
        Ok(Self { client: Client::start(config)?, topic: topic.to_owned() })
    }

    /// Returns the client, which is also used to set up the cluster.
    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Fetches the current layout from the cluster.
    pub(super) async fn look(&self) -> Result<Layout> {
        let answer = self
            .client
            .admin()
            .metadata(vec![self.topic.clone()])
            .await
            .context("failed to fetch the topic metadata")?;
        let topics = answer.topics.into_iter().filter(|topic| topic.error.is_none());
        let partitions =
            topics.flat_map(|topic| topic.partitions).map(|info| (info.partition, info)).collect();
        Ok(Layout { partitions, metadata_leader: answer.controller_id })
    }

    /// Waits until every replica is in sync and every Raft group has a leader.
    pub(super) async fn settled(&self, within: Duration) -> Result<Layout> {
        let until = Instant::now() + within;
        loop {
            let lacks = match self.look().await {
                Ok(layout) => match layout.unsettled() {
                    None => return Ok(layout),
                    Some(lacks) => lacks,
                },
                Err(error) => format!("{error:#}"),
            };
            if Instant::now() >= until {
                bail!("the cluster did not become stable within {within:?}: {lacks}");
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(leader: Option<u32>, replicas: &[u32], isr: &[u32]) -> pb::PartitionInfo {
        let (replicas, isr) = (replicas.to_vec(), isr.to_vec());
        pb::PartitionInfo { leader, replicas, isr, ..pb::PartitionInfo::default() }
    }

    fn five() -> Layout {
        let partitions = [(0, group(Some(2), &[1, 2, 3], &[1, 2, 3])), (1, group(None, &[3, 4, 5], &[4, 5]))];
        Layout { partitions: partitions.into(), metadata_leader: Some(4) }
    }

    #[test]
    fn victims_are_found_by_what_they_do() {
        let layout = five();
        assert_eq!(layout.find(&Victim::Leader(0)), Ok(2));
        assert_eq!(layout.find(&Victim::Follower(0)), Ok(1));
        assert_eq!(layout.find(&Victim::MetadataLeader), Ok(4));
        assert_eq!(layout.find(&Victim::Leader(1)).unwrap_err(), "partition 1 has no leader");
        assert_eq!(layout.find(&Victim::Leader(9)).unwrap_err(), "partition 9 does not exist");
    }

    #[test]
    fn a_minority_of_brokers_may_hold_a_majority_of_a_partition() {
        let layout = five();
        assert_eq!(layout.without_majority(&[1, 2].into()), [1].into());
        assert_eq!(layout.without_majority(&[3].into()), [0, 1].into());
    }

    #[test]
    fn a_cluster_is_settled_when_all_replicas_are_in_sync() {
        let mut layout = five();
        assert!(layout.unsettled().unwrap().starts_with("partition 1: leader None"));
        layout.partitions.remove(&1);
        assert_eq!(layout.unsettled(), None);
        layout.metadata_leader = None;
        assert!(layout.unsettled().is_some());
    }
}
