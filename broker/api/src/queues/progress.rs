//! Exports and imports which records a queue has acknowledged, so that the queue can resume at the same
//! position in another cluster.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;

use crate::queues::{Mark, QueueQuestion, Queues};
use crate::routes::route;
use crate::{Operation, RequestContext};

/// Maximum number of offsets that one request can acknowledge.
const DONE_MAX: u64 = 100_000;
/// Maximum number of offsets in one ack state change.
const DONE_AT_ONCE: usize = 10_000;

/// The records of one partition that a queue has acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionProgress {
    /// The partition.
    pub of: TopicPartition,
    /// The ack floor: all records below this offset are acknowledged.
    pub floor: u64,
    /// Acknowledged offset ranges above the floor, as (inclusive start, exclusive end).
    pub done: Vec<(u64, u64)>,
}

/// A request to set a queue's progress in one partition, for example from a backup.
#[derive(Debug, Clone)]
pub struct SetProgressRequest {
    /// The queue name.
    pub name: String,
    /// The acknowledged records of one partition.
    pub progress: PartitionProgress,
    /// If true, adds these acknowledgements to the existing ones instead of replacing them.
    pub add: bool,
}

impl Queues {
    /// Returns the acknowledged records of a queue in each partition that it reads.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupModeDiffers`; `NoLeader` or `NotLeader` if any partition leader does not
    /// respond. Partial results are never returned.
    pub fn queue_progress(
        &self,
        context: &RequestContext,
        name: String,
    ) -> BoxFuture<'_, Result<Vec<PartitionProgress>, ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::QueueProgress, &[&name]), async move {
            let queue = self.users_queue(&name, deadline).await?;
            let image = self.parts().metadata.image();
            let question = QueueQuestion { with_done: true, ..QueueQuestion::default() };
            let words = self.words_of(&image, &queue, &question, deadline).await;
            let mut known: BTreeMap<_, _> = words.into_iter().flat_map(|word| word.partitions).collect();
            let mut all = Vec::new();
            for topic in image.covered_topics(&queue.settings.topics) {
                for partition in &topic.partitions {
                    let of = TopicPartition { topic: topic.name.clone(), partition: partition.index };
                    let begun = known.remove(&of).filter(|(standing, _)| standing.has_begun);
                    let (standing, done) = begun.ok_or_else(|| route::elsewhere(&image, topic, partition))?;
                    all.push(PartitionProgress { of, floor: standing.floor, done: done.iter().collect() });
                }
            }
            Ok(all)
        })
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
        request: SetProgressRequest,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::SetQueueProgress, &[&request.name]), async move {
            let SetProgressRequest { name, progress: PartitionProgress { of, floor, done }, add } = request;
            let queue = self.users_queue(&name, deadline).await?;
            if !queue.settings.topics.covers(&of.topic) {
                let message = format!("queue {name:?} does not read topic {:?}", of.topic);
                return Err(ApiError::new(ErrorCode::InvalidRequest, message));
            }
            let offsets = offsets(&done)?;
            if !add {
                self.mark(&name, &of, Mark::Seek(floor), deadline).await?;
            }
            for part in offsets.chunks(DONE_AT_ONCE) {
                self.mark(&name, &of, Mark::Done(part.to_vec()), deadline).await?;
            }
            Ok(())
        })
    }
}

/// Validates the ranges and expands them into individual offsets.
fn offsets(ranges: &[(u64, u64)]) -> Result<Vec<u64>, ApiError> {
    let count = ranges.iter().fold(0_u64, |sum, (first, end)| sum.saturating_add(end.saturating_sub(*first)));
    if count > DONE_MAX {
        let message = format!("a request can acknowledge at most {DONE_MAX} records, got {count}");
        return Err(ApiError::new(ErrorCode::InvalidRequest, message)
            .hint("split the ranges across several requests"));
    }
    if ranges.iter().any(|(first, end)| first >= end) {
        return Err(ApiError::new(
            ErrorCode::InvalidRequest,
            "invalid offset range: the end must be greater than the start",
        ));
    }
    Ok(ranges.iter().flat_map(|(first, end)| *first..*end).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_bounded_and_go_forwards() {
        assert_eq!(offsets(&[(3, 5), (9, 10)]), Ok(vec![3, 4, 9]));
        assert!(offsets(&[(5, 5)]).is_err() && offsets(&[(6, 5)]).is_err());
        assert!(offsets(&[(0, DONE_MAX + 1)]).is_err() && offsets(&[(0, u64::MAX), (0, u64::MAX)]).is_err());
    }
}
