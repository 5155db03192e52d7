//! Ends the backoff of single jobs, or cancels them, on the partition leader.

use std::time::Duration;

use engine::queue::{QueueId, RecordRetryState};

use super::QueueTask;
use super::command::JobChange;
use super::partition_leader_state::{PendingItemResult, QueuePartitionLeaderState, RequestResultCollector};
use crate::queues::job_action_types::{JobAction, JobOutcome};

impl QueueTask {
    /// Sends no outcomes if the task does not serve the partition now, or a pending seek would undo the change.
    pub(super) fn change_jobs(
        &mut self,
        JobChange { partition, offsets, action, epoch_start, outcomes, written }: JobChange,
    ) {
        let (queue, now_ms) = (self.queue.id, self.update_time());
        let lease = Duration::from_millis(self.queue.settings.lease_ms.max(self.longest_lease_ms).into());
        let partition = self.partitions.get_mut(&partition).filter(|partition| {
            partition.replica.has_ack_state(queue) && partition.outbox.overrides.is_empty()
        });
        let Some(partition) = partition else { return };
        partition.end_filter_watch();
        let unknown_end = partition.unknown_leases.end_offset(&partition.replica, epoch_start, lease);
        let results = offsets.into_iter().map(|offset| match (action, job_state(partition, queue, offset)) {
            // A retry must see the dead letter that is being written.
            (
                JobAction::Retry,
                state @ (JobOutcome::Finished | JobOutcome::Completing | JobOutcome::Running),
            ) => state,
            (JobAction::Retry, _) => end_backoff(partition, queue, offset, now_ms),
            (_, JobOutcome::Finished | JobOutcome::Completing) => JobOutcome::Finished,
            (JobAction::CancelWaiting, JobOutcome::Waiting) if offset < unknown_end => {
                JobOutcome::PossiblyRunning
            }
            (JobAction::CancelWaiting, state @ (JobOutcome::Running | JobOutcome::Retrying)) => state,
            (JobAction::Cancel | JobAction::CancelWaiting, state) => {
                partition.force_ack(offset);
                match state {
                    JobOutcome::Running => JobOutcome::CancelledRunning,
                    _ if offset < unknown_end => JobOutcome::Cancelled,
                    JobOutcome::Retrying => JobOutcome::CancelledRetrying,
                    _ => JobOutcome::CancelledWaiting,
                }
            }
        });
        drop(outcomes.send(results.collect()));
        if !partition.outbox.is_empty() {
            let collector = RequestResultCollector::new(1, written);
            partition.outbox.responses.push(PendingItemResult { collector, index: 0 });
        }
    }
}

/// The outcome for a job that is left unchanged.
fn job_state(partition: &QueuePartitionLeaderState, queue: QueueId, offset: u64) -> JobOutcome {
    let stored = partition.replica.with_ack_state(queue, |state| {
        (
            state.is_acked(offset),
            state.leases.iter().any(|(leased, _)| *leased == offset),
            state.retries.get(offset),
        )
    });
    let (is_acked, has_transferred_lease, retry) = stored.unwrap_or_default();
    let dispatcher = partition.dispatcher.as_ref();
    if is_acked || partition.outbox.acked.contains(offset) {
        JobOutcome::Finished
    } else if dispatcher.is_some_and(|dispatcher| dispatcher.is_completing(offset)) {
        JobOutcome::Completing
    } else if dispatcher.map_or(has_transferred_lease, |dispatcher| dispatcher.is_running(offset)) {
        JobOutcome::Running
    } else if partition.outbox.retries.get(offset).or(retry).is_some_and(|retry| retry.attempts > 0)
        || partition.record_status(queue, offset).is_some_and(|(attempts, ..)| attempts > 0)
    {
        JobOutcome::Retrying
    } else {
        JobOutcome::Waiting
    }
}

fn end_backoff(
    partition: &mut QueuePartitionLeaderState,
    queue: QueueId,
    offset: u64,
    now_ms: i64,
) -> JobOutcome {
    let retry = match &mut partition.dispatcher {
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
