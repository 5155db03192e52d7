//! Status reports that each broker contributes to the cluster status. They are more current than the
//! metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use diagnostics::{Code, ConditionScope, HealthCondition};
use engine::metadata::image::MetadataImage;
use engine::partition::PartitionHealth;
use engine::raft::PeerLiveness;
use futures::future::join_all;
use tokio::time::Instant;
use wire::collect_map::CollectMap;
use wire::ids::{BrokerId, RaftGroupId};

use crate::Api;

/// How long a broker waits for its metadata to reach the version of the requesting broker, and for its disk.
const REPORT_TIMEOUT: Duration = Duration::from_millis(400);

/// A broker's report about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct BrokerSelfReport {
    /// Why the broker is not ready to serve clients; `None` if it is ready.
    pub(crate) not_ready_reason: Option<String>,
    /// Why the broker rejects writes to some or all of its partitions.
    pub(crate) write_rejection: Option<String>,
    /// The broker's conditions that affect the cluster.
    pub(crate) conditions: Vec<HealthCondition>,
    /// True if the broker runs an older release, which reports only some of its conditions.
    pub(crate) is_partial: bool,
    /// The partitions whose replica on this broker cannot store records: it has failed, or the disk hangs.
    pub(crate) stopped: BTreeSet<RaftGroupId>,
    /// The partitions that the broker leads according to the metadata, but for which it knows no live leader.
    pub(crate) leaderless: BTreeSet<RaftGroupId>,
    /// Unhealthy partitions among those that the broker leads according to the metadata.
    pub(crate) partitions: BTreeMap<RaftGroupId, PartitionHealth>,
}

/// The outcome of a status request to one broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BrokerStatusOutcome {
    /// The broker returned its report.
    Reported(BrokerSelfReport),
    /// The broker is running, but its version does not support the request. The caller falls back to the
    /// metadata.
    Unsupported,
    /// The broker did not respond.
    Unreachable,
}

impl Api {
    /// Builds this broker's status report. `version` is the metadata version of the requesting broker.
    pub(crate) async fn local_broker_status(&self, version: u64) -> BrokerSelfReport {
        let metadata = &self.access.deps().metadata;
        let (is_caught_up, mut conditions) = tokio::join!(
            biased;
            metadata.wait_for_version(version, Instant::now() + REPORT_TIMEOUT),
            self.local_conditions(REPORT_TIMEOUT)
        );
        conditions.retain(|condition| condition.scope != ConditionScope::Local);
        let lag_reason = || "the broker's metadata has not caught up with the metadata quorum yet".to_owned();
        let not_ready_reason = self.check_serving().err().or_else(|| (!is_caught_up).then(lag_reason));
        let (deps, partitions) = (self.access.deps(), self.unhealthy_led_partitions(&metadata.image()));
        let failed = deps.partitions.failures().into_keys();
        let mut stopped: BTreeSet<_> =
            failed.filter(|group| deps.partitions.by_group(*group).is_none()).collect();
        if deps.partitions.disk_guard().health().hung_for().is_some() {
            stopped.extend(deps.groups.ids());
        }
        // Stale metadata is only an effect of a failing disk.
        let not_ready_reason =
            not_ready_reason.filter(|_| !conditions.iter().any(|found| found.is(Code::DiskFailing)));
        let is_leaderless = |group: &RaftGroupId| {
            let leader = deps.groups.status(*group).and_then(|status| status.leader);
            leader.is_none_or(|(_, broker)| deps.groups.peers().liveness(broker) == PeerLiveness::Dead)
        };
        BrokerSelfReport {
            not_ready_reason,
            write_rejection: self.access.deps().partitions.rejection_reason(),
            conditions,
            is_partial: false,
            stopped,
            leaderless: partitions.keys().copied().filter(is_leaderless).collect(),
            partitions,
        }
    }

    /// Returns the unhealthy partitions among those that this broker leads according to the metadata.
    fn unhealthy_led_partitions(&self, image: &MetadataImage) -> BTreeMap<RaftGroupId, PartitionHealth> {
        let mut unhealthy = BTreeMap::new();
        for topic in image.live_topics() {
            for partition in topic
                .partitions
                .iter()
                .filter(|candidate| candidate.leader_broker() == Some(self.access.broker_id))
            {
                let replica = self.access.deps().partitions.get(topic.id, partition.index);
                // A leader without followers has no replica status to wait for.
                let is_sole_replica = partition.replicas.len() == 1;
                let health = match replica {
                    Some(replica) if is_sole_replica && replica.is_leader() => PartitionHealth::Healthy,
                    Some(replica) => replica.health(),
                    None => PartitionHealth::Unknown,
                };
                if health != PartitionHealth::Healthy {
                    unhealthy.insert(partition.group, health);
                }
            }
        }
        unhealthy
    }

    /// Requests the status of every broker in `image` concurrently. For `version`, see
    /// [`Api::local_broker_status`].
    pub(crate) async fn collect_broker_statuses(
        &self,
        image: &MetadataImage,
        version: u64,
        deadline: Instant,
    ) -> BTreeMap<BrokerId, BrokerStatusOutcome> {
        let requests = image.brokers.keys().map(|broker| async move {
            if *broker == self.access.broker_id {
                return (*broker, BrokerStatusOutcome::Reported(self.local_broker_status(version).await));
            }
            (*broker, self.request_broker_status(*broker, version, deadline).await)
        });
        join_all(requests).await.into_iter().collect_map()
    }
}
