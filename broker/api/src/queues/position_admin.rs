//! Resets the offsets of a queue (seek), and acknowledges records without a lease.

use std::sync::Arc;

use engine::metadata::image::Topic;
use engine::queue::QueueDefinition;
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Offset, PartitionIndex, TopicPartition};

use crate::groups::{OffsetRangeQuery, compute_reset};
use crate::queues::QueueLayer;
use crate::queues::runtime::actor::command::QueueCommand;
use crate::queues::runtime::actor::partition_leader_state::not_leader_error;
use crate::queues::unfinished_records::UnfinishedRecords;
use crate::routing::replica_lookup;
use crate::{Operation, PartitionResetResult, RequestContext, ResetTarget};

/// A request to reset a queue to a position. Records from that position on are delivered, even if they were
/// acknowledged before; earlier records are skipped.
#[derive(Debug, Clone)]
pub struct SeekQueueRequest {
    /// The queue name.
    pub name: String,
    /// Only reset this topic. Empty resets all topics that the queue reads.
    pub topic: String,
    /// The position to reset to.
    pub to: ResetTarget,
    /// Only report the resulting offsets; change nothing.
    pub dry_run: bool,
}

/// The result of a seek in one partition.
#[derive(Debug, Clone)]
pub struct PartitionSeekResult {
    /// Name of the topic.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The ack floor before the seek, and the offset at which delivery resumes.
    pub result: Result<PartitionResetResult, ApiError>,
}

/// An administrative change to a queue's ack state in one partition, applied by the partition leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AdminAckStateChange {
    /// Resets the queue to this offset, and then applies the retries.
    Seek(u64, UnfinishedRecords),
    /// Acknowledges these offsets without a lease.
    Ack(Vec<u64>),
}

impl QueueLayer {
    /// Resets the offsets of a queue. This invalidates outstanding leases.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupModeDiffers`, `UnknownTopic`. Partition-level errors are reported in the
    /// results.
    pub fn seek_queue(
        &self,
        context: &RequestContext,
        request: SeekQueueRequest,
    ) -> BoxFuture<'_, Result<Vec<PartitionSeekResult>, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access
                .admit(context, Operation::SeekQueue, &[&request.name])
                .map(|audit| audit.unless_dry_run(request.dry_run)),
            async move {
                let queue = self.find_user_queue(&request.name, deadline).await?;
                let image = self.access.deps().metadata.image();
                if !request.topic.is_empty() {
                    let topic = self.routing.topic(&image, &request.topic)?;
                    if !image.is_subscribed(&queue.settings.topics, &topic.name) {
                        let message =
                            format!("queue {:?} does not read topic {:?}", request.name, request.topic);
                        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
                    }
                }
                let is_selected =
                    |topic: &&Arc<Topic>| request.topic.is_empty() || request.topic == topic.name;
                let topics = image.covered_topics(&queue.settings.topics).into_iter().filter(is_selected);
                let partitions = topics.flat_map(|topic| {
                    let tp = |partition| TopicPartition { topic: topic.name.clone(), partition };
                    topic.partitions.iter().map(move |partition| tp(partition.index))
                });
                let targets = partitions.map(|tp| (tp, request.to)).collect();
                Ok(self.seek_partitions(&queue, targets, request.dry_run, deadline).await)
            },
        )
    }

    /// Resets each partition to its target, and returns the results in order.
    pub(super) async fn seek_partitions(
        &self,
        queue: &QueueDefinition,
        targets: Vec<(TopicPartition, ResetTarget)>,
        dry_run: bool,
        deadline: Instant,
    ) -> Vec<PartitionSeekResult> {
        let image = self.access.deps().metadata.image();
        let query = |(tp, to): &(TopicPartition, ResetTarget)| OffsetRangeQuery {
            topic_partition: tp.clone(),
            age_at_offset: None,
            timestamp_ms: if let ResetTarget::TimestampMs(ms) = to { Some(*ms) } else { None },
        };
        let queries: Vec<OffsetRangeQuery> = targets.iter().map(query).collect();
        let bounds = self.groups.offset_ranges(&image, &queries, true, deadline).await;
        let status = self.partition_statuses(queue, deadline).await;
        let mut results = Vec::with_capacity(targets.len());
        for ((tp, to), bounds) in targets.into_iter().zip(bounds) {
            let before = status.get(&tp).map(|status| Offset(status.floor));
            let is_reported = status.get(&tp).is_some_and(|status| status.is_initialized);
            let result = match bounds
                .map(|bounds| compute_reset(tp.clone(), before, to, bounds, image.offset_gaps_by_name(&tp)))
            {
                Ok(_) if !is_reported && matches!(to, ResetTarget::ShiftBy(_)) => {
                    let message = format!("the leader of {tp} did not report the queue's position");
                    Err(ApiError::new(ErrorCode::Unavailable, message).retry_after_ms(200))
                }
                Ok(reset) if !dry_run => {
                    let seek = AdminAckStateChange::Seek(reset.after.0, UnfinishedRecords::default());
                    self.update_acks(&queue.name.0, &tp, seek, deadline).await.map(|()| reset)
                }
                result => result,
            };
            results.push(PartitionSeekResult { topic: tp.topic, partition: tp.partition, result });
        }
        results
    }

    /// Acknowledges records without a lease, even if a worker holds them.
    pub(crate) async fn force_ack(
        &self,
        queue: &str,
        tp: &TopicPartition,
        offsets: Vec<u64>,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        self.update_acks(queue, tp, AdminAckStateChange::Ack(offsets), deadline).await
    }

    /// Applies an update to the ack state of a partition, forwarding it to the leader if necessary.
    pub(crate) async fn update_acks(
        &self,
        queue: &str,
        tp: &TopicPartition,
        update: AdminAckStateChange,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let image = self.access.deps().metadata.image();
        let topic = self.routing.topic(&image, &tp.topic)?;
        let partition = replica_lookup::partition(topic, tp.partition)?;
        let leader: BrokerId = partition
            .leader_broker()
            .ok_or_else(|| replica_lookup::redirect_to_leader(&image, topic, partition))?;
        if leader == self.access.broker_id {
            self.update_acks_local(queue, tp, update).await
        } else {
            self.update_acks_remote(leader, queue, tp, update, deadline).await
        }
    }

    /// Applies an update to the ack state of a partition that this broker leads.
    pub(crate) async fn update_acks_local(
        &self,
        queue: &str,
        tp: &TopicPartition,
        update: AdminAckStateChange,
    ) -> Result<(), ApiError> {
        let queue = self.find_queue(&self.access.deps().metadata.image(), queue);
        let task =
            queue.and_then(|queue| self.registry.task_handle(queue.id)).ok_or_else(not_leader_error)?;
        let (reply, response) = oneshot::channel();
        let command = match update {
            AdminAckStateChange::Seek(offset, unfinished) => {
                QueueCommand::Seek(tp.clone(), offset, unfinished.retries, reply)
            }
            AdminAckStateChange::Ack(offsets) => QueueCommand::ForceAck(tp.clone(), offsets, reply),
        };
        task.send(command).await;
        response.await.ok().and_then(|mut results| results.pop()).unwrap_or_else(|| Err(not_leader_error()))
    }
}
