//! Collects a page of the running and retrying records in a queue task's partitions.

use std::cmp::Ordering;

use engine::queue::{JobState, JobStatus};
use wire::ids::TopicPartition;

use super::QueueTask;
use super::command::{JobQuery, PartitionJobs};

/// The names of the states, as [`state_name`] returns them.
pub(crate) const STATE_NAMES: [&str; 4] = ["running", "retrying", "suspect", "blocked"];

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
        for partition in partitions {
            let tp = TopicPartition { topic: partition.topic.to_string(), partition: partition.id.partition };
            let from = match query.after.as_ref().map(|(after, offset)| (tp.cmp(after), offset)) {
                Some((Ordering::Less, _)) => u64::MAX,
                Some((Ordering::Equal, offset)) => offset.saturating_add(1),
                Some((Ordering::Greater, _)) | None => 0,
            };
            let select = |jobs: &mut dyn Iterator<Item = JobStatus>| -> Vec<_> {
                jobs.filter(|job| query.state.is_empty() || state_name(job.state) == query.state)
                    .take(remaining)
                    .collect()
            };
            let jobs = match &partition.dispatcher {
                Some(dispatcher) => select(&mut dispatcher.jobs_from(from)),
                None => partition
                    .replica
                    .with_ack_state(self.queue.id, |state| {
                        select(
                            &mut state
                                .retries
                                .range(from..)
                                .map(|(offset, retry)| JobStatus::from_retry(*offset, retry)),
                        )
                    })
                    .unwrap_or_default(),
            };
            remaining -= jobs.len();
            listed.push((tp, partition.replica.clone(), jobs));
        }
        listed
    }
}
