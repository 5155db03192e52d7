//! Moves a queue to another place.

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

/// Everything from a place on is handed out once more, or nothing before it is.
#[derive(Debug, Clone)]
pub struct SeekQueueRequest {
    /// The group's name.
    pub name: String,
    /// Only this topic; empty = all that the queue reads.
    pub topic: String,
    /// Where to.
    pub to: ResetTarget,
    /// Say what would happen, and change nothing.
    pub dry_run: bool,
}

/// One partition of a queue that was moved.
#[derive(Debug, Clone)]
pub struct SoughtPartition {
    /// Name of the topic.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The first record that was not done, and the one that is handed out first now.
    pub result: Result<ResetOffset, ApiError>,
}

/// A change of a queue's ledger in one partition, which its leader makes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Mark {
    /// Go on from this offset.
    Seek(u64),
    /// These records are done.
    Done(Vec<u64>),
}

impl Queues {
    /// Moves a queue. Leases that are out end with it.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupModeDiffers`, `UnknownTopic`; what is wrong with one partition stands in its answer.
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

    /// Records are done, whoever has them.
    pub(super) async fn mark_done(
        &self,
        queue: &str,
        of: &TopicPartition,
        offsets: Vec<u64>,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        self.mark(queue, of, Mark::Done(offsets), deadline).await
    }

    /// Changes the ledger of a partition at its leader.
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

    /// Changes the ledger of a partition that this broker leads.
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
