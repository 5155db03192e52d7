//! Resets the offsets of a queue (seek), and acknowledges records without a lease.

use std::sync::Arc;

use engine::metadata::image::Topic;
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Offset, PartitionIndex, TopicPartition};

use crate::groups::{BoundsQuery, moved};
use crate::queues::Queues;
use crate::queues::ask::Ask;
use crate::queues::partition::not_here;
use crate::routes::route;
use crate::{Operation, RequestContext, ResetOffset, ResetTarget};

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
pub struct SoughtPartition {
    /// Name of the topic.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The ack floor before the seek, and the offset at which delivery resumes.
    pub result: Result<ResetOffset, ApiError>,
}

/// An administrative change to a queue's ack state in one partition, applied by the partition leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Mark {
    /// Resets the queue to this offset.
    Seek(u64),
    /// Acknowledges these offsets without a lease.
    Done(Vec<u64>),
}

impl Queues {
    /// Resets the offsets of a queue. This invalidates outstanding leases.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupModeDiffers`, `UnknownTopic`. Partition-level errors are reported in the
    /// results.
    pub fn seek_queue(
        &self,
        context: &RequestContext,
        request: SeekQueueRequest,
    ) -> BoxFuture<'_, Result<Vec<SoughtPartition>, ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::SeekQueue, &[&request.name]), async move {
            let queue = self.users_queue(&request.name, deadline).await?;
            let image = self.parts().metadata.image();
            if !request.topic.is_empty() {
                let topic = self.topic(&image, &request.topic)?;
                if !queue.settings.topics.covers(&topic.name) {
                    let message = format!("queue {:?} does not read topic {:?}", request.name, request.topic);
                    return Err(ApiError::new(ErrorCode::InvalidRequest, message));
                }
            }
            let is_meant = |topic: &&Arc<Topic>| request.topic.is_empty() || request.topic == topic.name;
            let topics = image.covered_topics(&queue.settings.topics).into_iter().filter(is_meant);
            let all = topics.flat_map(|topic| {
                let of = |partition| TopicPartition { topic: topic.name.clone(), partition };
                topic.partitions.iter().map(move |partition| of(partition.index))
            });
            let all: Vec<TopicPartition> = all.collect();
            let timestamp_ms = if let ResetTarget::TimestampMs(ms) = request.to { Some(ms) } else { None };
            let query = |of: &TopicPartition| BoundsQuery { of: of.clone(), age_of: None, timestamp_ms };
            let queries: Vec<BoundsQuery> = all.iter().map(query).collect();
            let bounds = self.bounds(&image, &queries, true, deadline).await;
            let standing = self.standing_of(&queue, deadline).await;
            let mut sought = Vec::with_capacity(all.len());
            for (of, bounds) in all.into_iter().zip(bounds) {
                let before = standing.get(&of).map(|standing| Offset(standing.floor));
                let result = match bounds {
                    Err(error) => Err(error),
                    Ok(bounds) => {
                        let moved = moved(of.clone(), before, request.to, bounds);
                        let made = match request.dry_run {
                            true => Ok(()),
                            false => self.mark(&request.name, &of, Mark::Seek(moved.after.0), deadline).await,
                        };
                        made.map(|()| moved)
                    }
                };
                sought.push(SoughtPartition { topic: of.topic, partition: of.partition, result });
            }
            Ok(sought)
        })
    }

    /// Acknowledges records without a lease, even if a worker holds them.
    pub(super) async fn mark_done(
        &self,
        queue: &str,
        of: &TopicPartition,
        offsets: Vec<u64>,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        self.mark(queue, of, Mark::Done(offsets), deadline).await
    }

    /// Applies an update to the ack state of a partition, forwarding it to the leader if necessary.
    pub(super) async fn mark(
        &self,
        queue: &str,
        of: &TopicPartition,
        mark: Mark,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let image = self.parts().metadata.image();
        let topic = self.topic(&image, &of.topic)?;
        let partition = route::partition(topic, of.partition)?;
        let leader: BrokerId =
            partition.leader_broker().ok_or_else(|| route::elsewhere(&image, topic, partition))?;
        if leader == self.me {
            self.mark_here(queue, of, mark).await
        } else {
            self.ask_mark(leader, (queue, of), mark, deadline).await
        }
    }

    /// Applies an update to the ack state of a partition that this broker leads.
    pub(crate) async fn mark_here(
        &self,
        queue: &str,
        of: &TopicPartition,
        mark: Mark,
    ) -> Result<(), ApiError> {
        let queue = self.queue_in(&self.parts().metadata.image(), queue);
        let task = queue.and_then(|queue| self.hub.task_of(queue.id)).ok_or_else(not_here)?;
        let (reply, answer) = oneshot::channel();
        let ask = match mark {
            Mark::Seek(to) => Ask::Seek(of.clone(), to, reply),
            Mark::Done(offsets) => Ask::Mark(of.clone(), offsets, reply),
        };
        task.ask(ask).await;
        answer.await.ok().and_then(|mut results| results.pop()).unwrap_or_else(|| Err(not_here()))
    }
}
