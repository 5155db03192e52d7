//! Collects a page of the unfinished jobs in a queue task's partitions.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use engine::queue::{AckState, JobState, JobStatus, QueueDispatcher};
use wire::ids::TopicPartition;

use super::QueueTask;
use super::command::{JobQuery, PartitionJobs};

/// The state of the records that have never been delivered. They are listed only on request.
pub(crate) const WAITING: &str = "waiting";
/// The names of all states.
pub(crate) const STATE_NAMES: [&str; 5] = ["running", "retrying", "suspect", "blocked", WAITING];

pub(crate) fn state_name(state: JobState) -> &'static str {
    match state {
        JobState::Running { .. } => "running",
        JobState::Retrying { .. } => "retrying",
        JobState::Suspect => "suspect",
        JobState::Blocked => "blocked",
    }
}

impl QueueTask {
    /// Returns every local partition, with one job more than the limit in total if there are that many.
    pub(super) fn list_jobs(&self, query: &JobQuery) -> Vec<PartitionJobs> {
        let mut partitions: Vec<_> = self.partitions.values().collect();
        partitions.sort_by_key(|partition| (&partition.topic, partition.id.partition));
        let (mut listed, mut remaining) = (Vec::new(), query.limit + 1);
        let image = self.api.access.deps().metadata.image();
        for partition in partitions {
            let tp = TopicPartition { topic: partition.topic.to_string(), partition: partition.id.partition };
            let from = match query.after.as_ref().map(|(after, offset)| (tp.cmp(after), offset)) {
                Some((Ordering::Less, _)) => u64::MAX,
                Some((Ordering::Equal, offset)) => offset.saturating_add(1),
                Some((Ordering::Greater, _)) | None => 0,
            };
            let stored = partition.replica.with_ack_state(self.queue.id, AckState::clone).unwrap_or_default();
            let delivered: &mut dyn Iterator<Item = JobStatus> = match &partition.dispatcher {
                Some(dispatcher) => &mut dispatcher.jobs_from(0),
                None => {
                    &mut stored.retries.iter().map(|(offset, retry)| JobStatus::from_retry(offset, retry))
                }
            };
            let (mut jobs, mut counts, mut not_waiting) = (Vec::new(), BTreeMap::new(), stored.done);
            for job in delivered {
                let state = state_name(job.state);
                *counts.entry(state).or_default() += 1;
                not_waiting.add(job.offset, job.offset + 1);
                if job.offset >= from
                    && jobs.len() < remaining
                    && (query.state.is_empty() || state == query.state)
                {
                    jobs.push(job);
                }
            }
            let completing = partition.dispatcher.iter().flat_map(QueueDispatcher::completing_offsets);
            completing.for_each(|offset| not_waiting.add(offset, offset + 1));
            let (skipped, end) = (partition.skipped_offsets(), partition.replica.last_stable_offset().0);
            not_waiting.add(skipped.start, skipped.end);
            counts.insert(
                WAITING,
                not_waiting.count_missing((stored.floor, end), image.offset_gaps(partition.id)),
            );
            not_waiting.add(0, from.max(stored.floor));
            remaining -= jobs.len();
            let (replica, not_waiting) =
                (partition.replica.clone(), (query.state == WAITING).then_some(not_waiting));
            listed.push(PartitionJobs { topic_partition: tp, replica, jobs, counts, not_waiting });
        }
        listed
    }
}
