//! Collects the offsets and write modes of partitions from their leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine::metadata::image::MetadataImage;
use engine::metadata::mirror::TopicRole;
use engine::offset_gaps::OffsetGaps;
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::ids::{BrokerId, LeaderEpoch, Offset, TopicId, TopicIdPartition};

use super::MirrorLayer;
use super::rpc::{self, BrokerReport, LeaderPartitionReport, ReportRequest};
use super::runner_interface::MirrorProgress;

/// Timeout for the report of one broker.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between polls of [`MirrorLayer::wait_for_partitions`].
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The state of a partition that takes part in a mirror, as applied on its leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PartitionCopyState {
    /// The log start offset.
    pub log_start: Offset,
    /// The log end offset.
    pub end: Offset,
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// True if the partition is sealed and has all transaction markers, so `end` cannot move.
    pub is_final: bool,
    /// True if the partition has applied the current role of its topic.
    pub is_current: bool,
    /// The log end offset at which the partition stopped being a copy.
    pub copied_end: Offset,
    /// Number of offsets that the source removed before they were copied.
    pub lost_records: u64,
}

impl PartitionCopyState {
    /// Number of stored offsets from `offset` on.
    pub(super) fn records_from(&self, offset: u64, gaps: &OffsetGaps) -> u64 {
        gaps.count_records(self.log_start.max(Offset(offset))..self.end)
    }
}

impl LeaderPartitionReport {
    fn to_state(self, image: &MetadataImage) -> PartitionCopyState {
        let Self {
            partition,
            leader_epoch,
            generation,
            log_start,
            end,
            awaits_marker,
            copied_end,
            lost_records,
        } = self;
        let is_current =
            generation == image.mirrors.topic(partition.topic).map_or(0, |state| state.generation);
        let is_final =
            is_current && !awaits_marker && image.mirrors.role(partition.topic) == TopicRole::Sealed;
        PartitionCopyState { log_start, end, leader_epoch, is_final, is_current, copied_end, lost_records }
    }
}

pub(super) type PartitionStates = BTreeMap<TopicIdPartition, PartitionCopyState>;

impl MirrorLayer {
    /// The state of a partition, or `None` unless this broker leads it.
    pub fn local_partition(&self, partition: TopicIdPartition) -> Option<PartitionCopyState> {
        self.report_partition(partition).map(|report| report.to_state(&self.image()))
    }

    /// The states of all partitions of `topics`. A partition whose leader does not respond is missing.
    pub fn partition_states(
        &self,
        topics: Vec<TopicId>,
        deadline: Instant,
    ) -> BoxFuture<'_, BTreeMap<TopicIdPartition, PartitionCopyState>> {
        Box::pin(async move {
            self.collect_reports(&self.image(), &ReportRequest { topics, mirror: None }, deadline).await.0
        })
    }

    /// Polls until every partition of `topics` meets `condition` under the roles in `image`. Otherwise returns a
    /// partition that does not meet it at the deadline.
    pub(super) async fn wait_for_partitions(
        &self,
        image: &MetadataImage,
        topics: &[TopicId],
        condition: fn(&PartitionCopyState) -> bool,
        deadline: Instant,
    ) -> Result<PartitionStates, TopicIdPartition> {
        let request = ReportRequest { topics: topics.to_vec(), mirror: None };
        let mut done = PartitionStates::new();
        loop {
            let (states, _) = self.collect_reports(image, &request, deadline).await;
            done.extend(states.into_iter().filter(|(_, state)| condition(state)));
            let pending =
                partitions_of(image, topics).into_iter().find(|partition| !done.contains_key(partition));
            let Some(pending) = pending else { return Ok(done) };
            if Instant::now() + POLL_INTERVAL >= deadline || self.access.is_stopping() {
                return Err(pending);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Requests a report from the leaders of the partitions and, for a mirror's progress, from the controller.
    pub(super) async fn collect_reports(
        &self,
        image: &MetadataImage,
        request: &ReportRequest,
        deadline: Instant,
    ) -> (PartitionStates, Vec<MirrorProgress>) {
        let mut brokers: BTreeSet<BrokerId> =
            request.mirror.and(self.access.controller()).into_iter().collect();
        let latest = self.image();
        for id in partitions_of(image, &request.topics) {
            brokers.extend(
                latest.partition(id.topic, id.partition).and_then(|found| self.routing.leader_of(found)),
            );
        }
        let timeout = deadline.saturating_duration_since(Instant::now()).min(REPORT_TIMEOUT);
        let call = |broker: BrokerId| async move {
            match broker == self.access.broker_id {
                true => self.report_local(request),
                false => rpc::call(&self.routing, broker, request, timeout).await.unwrap_or_default(),
            }
        };
        let (mut states, mut progress) = (PartitionStates::new(), Vec::new());
        for report in join_all(brokers.into_iter().map(call)).await {
            for partition in report.partitions {
                // A deposed leader may still report itself as the leader.
                if states
                    .get(&partition.partition)
                    .is_none_or(|other| other.leader_epoch < partition.leader_epoch)
                {
                    states.insert(partition.partition, partition.to_state(image));
                }
            }
            progress.push(report.progress);
        }
        (states, progress)
    }

    pub(super) fn report_local(&self, request: &ReportRequest) -> BrokerReport {
        let partitions = partitions_of(&self.image(), &request.topics).into_iter();
        let progress = request.mirror.zip(self.runner().ok()).map(|(mirror, runner)| runner.progress(mirror));
        BrokerReport {
            partitions: partitions.filter_map(|partition| self.report_partition(partition)).collect(),
            progress: progress.unwrap_or_default(),
        }
    }

    fn report_partition(&self, partition: TopicIdPartition) -> Option<LeaderPartitionReport> {
        let replica = self.access.deps().partitions.get(partition.topic, partition.partition)?;
        let status = replica.write_mode_status();
        replica.is_leader().then(|| LeaderPartitionReport {
            partition,
            leader_epoch: replica.leader_epoch(),
            generation: status.state.generation,
            log_start: status.log_start,
            end: status.end,
            awaits_marker: status.awaits_marker,
            copied_end: status.state.copied_end,
            lost_records: status.state.lost_records,
        })
    }
}

/// The partitions of `topics`, in order.
pub(super) fn partitions_of(image: &MetadataImage, topics: &[TopicId]) -> Vec<TopicIdPartition> {
    let mut partitions = Vec::new();
    for topic in topics.iter().filter_map(|id| image.topic_by_id(*id)) {
        let ids =
            topic.partitions.iter().map(|found| TopicIdPartition { topic: topic.id, partition: found.index });
        partitions.extend(ids);
    }
    partitions
}
