//! Ends the backoff of single jobs, or cancels them, on the partition leader.

use engine::queue::{QueueId, RecordRetryState};

use super::QueueTask;
use super::command::JobChange;
use super::partition_leader_state::{PendingItemResult, QueuePartitionLeaderState, RequestResultCollector};
use crate::queues::job_action_types::{JobAction, JobOutcome};

impl QueueTask {
    /// Sends no outcomes if the task does not serve the partition now, or a pending seek would undo the change.
    pub(super) fn change_jobs(
        &mut self,
        JobChange { partition, offsets, action, outcomes, written }: JobChange,
    ) {
        let (queue, now_ms) = (self.queue.id, self.update_time());
        let partition = self.partitions.get_mut(&partition).filter(|partition| {
            partition.replica.has_ack_state(queue) && partition.outbox.overrides.is_empty()
        });
        let Some(partition) = partition else { return };
        partition.end_filter_watch();
        let results = offsets.into_iter().map(|offset| match action {
            _ if is_finished(partition, queue, offset) => JobOutcome::Finished,
            JobAction::Retry => end_backoff(partition, queue, offset, now_ms),
            JobAction::Cancel => {
                partition.force_ack(offset);
                JobOutcome::Cancelled
            }
        });
        drop(outcomes.send(results.collect()));
        if !partition.outbox.is_empty() {
            let collector = RequestResultCollector::new(1, written);
            partition.outbox.responses.push(PendingItemResult { collector, index: 0 });
        }
    }
}

fn is_finished(partition: &QueuePartitionLeaderState, queue: QueueId, offset: u64) -> bool {
    partition.replica.with_ack_state(queue, |state| state.is_acked(offset)).unwrap_or(false)
        || partition.outbox.acked.contains(offset)
        || partition.dispatcher.as_ref().is_some_and(|dispatcher| dispatcher.is_completing(offset))
}

fn end_backoff(
    partition: &mut QueuePartitionLeaderState,
    queue: QueueId,
    offset: u64,
    now_ms: i64,
) -> JobOutcome {
    let retry = match &mut partition.dispatcher {
        Some(dispatcher) if dispatcher.is_running(offset) => return JobOutcome::Running,
        Some(dispatcher) => dispatcher.end_backoff(offset, now_ms),
        None => {
            let stored = partition.replica.with_ack_state(queue, |state| state.retries.get(offset));
            stored
                .flatten()
                .filter(|retry| retry.due_ms > now_ms)
                .map(|retry| RecordRetryState { due_ms: 0, ..retry })
        }
    };
    let Some(retry) = retry else { return JobOutcome::Waiting };
    partition.outbox.retries.insert(offset, retry);
    JobOutcome::Retried
}
