//! Exports and imports which records a queue has acknowledged, so that the queue can resume at the same
//! position in another cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::metadata::feature_level;
use engine::offset_gaps::OffsetGaps;
use engine::partition::Replica;
use engine::queue::{QueueDefinition, QueueOrigin};
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, TopicPartition};

use crate::queues::unfinished_records::{MAX_RETRIES, UnfinishedRecords};
use crate::queues::{AdminAckStateChange, QueueLayer, QueueReportOptions};
use crate::routing::peer_rpc::PEER_RPC_TIMEOUT;
use crate::routing::replica_lookup;
use crate::{Operation, RequestContext};

/// Maximum number of offsets that one request can acknowledge.
const MAX_ACKED_OFFSETS: u64 = 100_000;
/// Maximum number of offsets in one ack state change.
pub(super) const ACK_CHUNK_SIZE: usize = 10_000;

/// The records of one partition that a queue has acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionAckProgress {
    /// The partition.
    pub topic_partition: TopicPartition,
    /// The ack floor: all records below this offset are acknowledged.
    pub floor: u64,
    /// Acknowledged offset ranges above the floor, as (inclusive start, exclusive end).
    pub acked: Vec<(u64, u64)>,
    /// The delivery state of the other records.
    pub unfinished: UnfinishedRecords,
}

/// A request to set a queue's progress in one partition, for example from a backup.
#[derive(Debug, Clone)]
pub struct SetAckProgressRequest {
    /// The queue name.
    pub name: String,
    /// The acknowledged records of one partition.
    pub progress: PartitionAckProgress,
    /// If true, adds these acknowledgements to the existing ones instead of replacing them.
    pub add: bool,
}

impl QueueLayer {
    /// Returns the acknowledged records of a queue in each partition that it reads.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupModeDiffers`; `NoLeader` or `NotLeader` if any partition leader does not
    /// respond. Partial results are never returned.
    pub fn queue_progress(
        &self,
        context: &RequestContext,
        name: String,
    ) -> BoxFuture<'_, Result<Vec<PartitionAckProgress>, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(self.access.admit(context, Operation::QueueProgress, &[&name]), async move {
            let queue = self.find_user_queue(&name, deadline).await?;
            self.partition_progress(queue, deadline).await.into_iter().collect()
        })
    }

    /// Like [`QueueLayer::queue_progress`], without authorization and with a result for each partition.
    pub fn partition_progress(
        &self,
        queue: Arc<QueueDefinition>,
        deadline: Instant,
    ) -> BoxFuture<'_, Vec<Result<PartitionAckProgress, ApiError>>> {
        Box::pin(async move {
            let image = self.access.deps().metadata.image();
            let query = QueueReportOptions {
                with_acked: true,
                with_unfinished: true,
                ..QueueReportOptions::default()
            };
            let mut reports = self.leader_reports(&queue, &query, deadline).await;
            let (mut all_unfinished, mut remaining) = (BTreeMap::new(), MAX_RETRIES);
            for report in &mut reports {
                all_unfinished.append(&mut report.unfinished);
            }
            let mut statuses = reports.into_iter().flat_map(|report| report.partitions).collect_map();
            let mut progress = Vec::new();
            for topic in image.covered_topics(&queue.settings.topics) {
                for partition in &topic.partitions {
                    let tp = TopicPartition { topic: topic.name.clone(), partition: partition.index };
                    let initialized = statuses.remove(&tp).filter(|(status, _)| status.is_initialized);
                    let Some((status, acked)) = initialized else {
                        progress.push(Err(replica_lookup::redirect_to_leader(&image, topic, partition)));
                        continue;
                    };
                    let mut unfinished = all_unfinished.remove(&tp).unwrap_or_default();
                    unfinished.retries.truncate(remaining);
                    remaining -= unfinished.retries.len();
                    progress.push(Ok(PartitionAckProgress {
                        topic_partition: tp,
                        floor: status.floor,
                        acked: acked.iter().collect(),
                        unfinished,
                    }));
                }
            }
            progress
        })
    }

    /// Returns the queue's partitions that this broker leads, once they have applied all committed entries. A new or
    /// deposed leader could otherwise export outdated progress, which looks like a reset of the queue.
    pub(super) async fn confirm_led_partitions(
        &self,
        queue: &QueueDefinition,
    ) -> BTreeMap<TopicPartition, Arc<Replica>> {
        let (image, deadline) = (self.access.deps().metadata.image(), Instant::now() + PEER_RPC_TIMEOUT / 2);
        let mut checks = Vec::new();
        for topic in image.covered_topics(&queue.settings.topics) {
            for partition in &topic.partitions {
                let replica = self.routing.replica(&image, topic, partition.index).ok();
                let Some(replica) = replica.filter(|replica| replica.is_leader()) else { continue };
                let tp = TopicPartition { topic: topic.name.clone(), partition: partition.index };
                checks.push(async move {
                    replica.read_index(deadline).await.ok()?;
                    Some((tp, replica))
                });
            }
        }
        join_all(checks).await.into_iter().flatten().collect_map()
    }

    /// Sets the acknowledged records of a queue in one partition. This invalidates outstanding leases in that
    /// partition.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupModeDiffers`, `UnknownTopic`, `UnknownPartition`, `InvalidRequest`; `NotLeader`
    /// or `NoLeader` until the partition leader serves the queue; `OutcomeUnknown`.
    ///
    /// # Cancel safety
    /// The progress may be partially applied. Repeating the request applies all of it.
    pub fn set_queue_progress(
        &self,
        context: &RequestContext,
        request: SetAckProgressRequest,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::SetQueueProgress, &[&request.name]),
            async move {
                let SetAckProgressRequest {
                    name,
                    progress: PartitionAckProgress { topic_partition: tp, floor, acked, unfinished },
                    add,
                } = request;
                let queue = self.find_user_queue(&name, deadline).await?;
                if !queue.settings.topics.covers(&tp.topic) {
                    let message = format!("queue {name:?} does not read topic {:?}", tp.topic);
                    return Err(ApiError::new(ErrorCode::InvalidRequest, message));
                }
                let offsets =
                    expand_ranges(&acked, self.access.deps().metadata.image().offset_gaps_by_name(&tp))?;
                if unfinished.retries.len() > MAX_RETRIES {
                    let message = format!("a request can have at most {MAX_RETRIES} retries");
                    return Err(ApiError::new(ErrorCode::InvalidRequest, message));
                }
                if !add {
                    self.update_acks(&name, &tp, AdminAckStateChange::Seek(floor, unfinished), deadline)
                        .await?;
                }
                for part in offsets.chunks(ACK_CHUNK_SIZE) {
                    self.update_acks(&name, &tp, AdminAckStateChange::Ack(part.to_vec()), deadline).await?;
                }
                Ok(())
            },
        )
    }

    /// Stores the origin of a mirrored queue, without authorization. Does nothing below the feature level for it.
    ///
    /// # Errors
    /// Same as [`QueueLayer::update_queue`].
    pub fn set_queue_origin(
        &self,
        name: String,
        origin: QueueOrigin,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            let stored = self.find_user_queue(&name, deadline).await?;
            let mut queue = QueueDefinition::clone(&stored);
            queue.settings.set_origin(origin);
            let level = self.access.deps().metadata.image().feature_level;
            if level < feature_level::QUEUE_ORIGINS || queue.settings.origin == stored.settings.origin {
                return Ok(());
            }
            queue.version += 1;
            self.put_queue(queue, deadline).await.map(drop)
        })
    }
}

/// Validates the ranges and expands them into individual offsets. The queue acknowledges gaps when it reads them.
fn expand_ranges(ranges: &[(u64, u64)], gaps: &OffsetGaps) -> Result<Vec<u64>, ApiError> {
    let counts = ranges.iter().map(|(first, end)| gaps.count_records(Offset(*first)..Offset(*end)));
    let count = counts.clone().fold(0, u64::saturating_add);
    if count > MAX_ACKED_OFFSETS {
        let message = format!("a request can acknowledge at most {MAX_ACKED_OFFSETS} records, got {count}");
        return Err(ApiError::new(ErrorCode::InvalidRequest, message)
            .hint("split the ranges across several requests"));
    }
    if ranges.iter().any(|(first, end)| first >= end) {
        return Err(ApiError::new(
            ErrorCode::InvalidRequest,
            "invalid offset range: the end must be greater than the start",
        ));
    }
    let offsets = ranges.iter().zip(counts).flat_map(|((first, _), count)| {
        (0..count).map(|index| gaps.skip(gaps.advance(Offset(*first), index)).0)
    });
    Ok(offsets.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_must_be_ascending_and_within_the_limit() {
        let mut gaps = OffsetGaps::default();
        gaps.insert(Offset(1 << 20)..Offset(1 << 41));
        let expand_ranges = |ranges: &[(u64, u64)]| expand_ranges(ranges, &gaps);
        assert_eq!(expand_ranges(&[((1 << 20) - 1, (1 << 41) + 1)]), Ok(vec![(1 << 20) - 1, 1 << 41]));
        assert_eq!(expand_ranges(&[(3, 5), (9, 10)]), Ok(vec![3, 4, 9]));
        assert!(expand_ranges(&[(5, 5)]).is_err() && expand_ranges(&[(6, 5)]).is_err());
        assert!(
            expand_ranges(&[(0, MAX_ACKED_OFFSETS + 1)]).is_err()
                && expand_ranges(&[(0, u64::MAX), (0, u64::MAX)]).is_err()
        );
    }
}
