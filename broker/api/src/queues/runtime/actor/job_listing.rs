//! Collects a page of the unfinished jobs in a queue task's partitions.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use engine::queue::{AckState, JobState, JobStatus, QueueDispatcher};
use wire::ids::TopicPartition;

use super::QueueTask;
use super::command::{JobQuery, PartitionJobs};

/// The state of the records that have never been delivered. They are listed only on request.
pub(crate) const WAITING: &str = "waiting";
const RETRYING: &str = "retrying";
/// The names of all states.
pub(crate) const STATE_NAMES: [&str; 5] = ["running", RETRYING, "suspect", "blocked", WAITING];

pub(crate) fn state_name(state: JobState) -> &'static str {
    match state {
        JobState::Running { .. } => "running",
        JobState::Retrying { .. } => RETRYING,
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
            let dispatcher = partition.dispatcher.as_ref();
            let unpacked_from =
                |from| dispatcher.into_iter().flat_map(move |one| one.unpacked_jobs_from(from));
            let all_from = |from| -> Box<dyn Iterator<Item = JobStatus> + '_> {
                let from_retry = |(offset, retry)| JobStatus::from_retry(offset, retry);
                match dispatcher {
                    Some(dispatcher) => Box::new(dispatcher.jobs_from(from)),
                    None => Box::new(stored.retries.iter_from(from).map(from_retry)),
                }
            };
            let is_selected =
                |job: &JobStatus| query.state.is_empty() || state_name(job.state) == query.state;
            let jobs: Vec<_> = match query.state.as_str() {
                "" | RETRYING => all_from(from).filter(is_selected).take(remaining).collect(),
                _ => unpacked_from(from).filter(is_selected).take(remaining).collect(),
            };
            let packed = dispatcher.map_or(stored.retries.len(), QueueDispatcher::packed_job_count) as u64;
            let mut counts = BTreeMap::from_iter((packed > 0).then_some((RETRYING, packed)));
            let mut not_waiting = stored.done.clone();
            for job in unpacked_from(0) {
                *counts.entry(state_name(job.state)).or_default() += 1;
                not_waiting.add(job.offset, job.offset + 1);
            }
            let completing = partition.dispatcher.iter().flat_map(QueueDispatcher::completing_offsets);
            completing.for_each(|offset| not_waiting.add(offset, offset + 1));
            let (skipped, end) = (partition.skipped_offsets(), partition.replica.last_stable_offset().0);
            not_waiting.add(skipped.start, skipped.end);
            let unfinished = not_waiting.count_missing((stored.floor, end), image.offset_gaps(partition.id));
            counts.insert(WAITING, unfinished.saturating_sub(packed));
            if query.state == WAITING {
                all_from(from).for_each(|job| not_waiting.add(job.offset, job.offset + 1));
            }
            not_waiting.add(0, from.max(stored.floor));
            remaining -= jobs.len();
            let (replica, not_waiting) =
                (partition.replica.clone(), (query.state == WAITING).then_some(not_waiting));
            listed.push(PartitionJobs { topic_partition: tp, replica, jobs, counts, not_waiting });
        }
        listed
    }
}
