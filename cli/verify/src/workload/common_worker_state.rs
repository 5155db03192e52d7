//! State shared by all worker roles of a workload.

use std::sync::Arc;

use client::{ClientConfig, ClientError, TopicPartition};

use super::progress_counters::{ProgressCountersHandle, WorkerProgress};
use super::rng::WorkerRng;
use super::spec::WorkloadTopic;
use crate::history::{CallId, HistoryRecorder, Op, Response};

/// A partition that the workload uses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WorkloadPartition {
    pub(super) topic: Arc<str>,
    pub(super) part: u32,
    /// Number of partitions of the topic.
    pub(super) partition_count: u32,
}

impl WorkloadPartition {
    /// Converts the partition to the SDK's type.
    pub(super) fn to_topic_partition(&self) -> TopicPartition {
        TopicPartition { topic: self.topic.to_string(), partition: self.part.into() }
    }

    pub(super) fn all(topics: &[WorkloadTopic]) -> Vec<Self> {
        let topic_partitions = |target: &WorkloadTopic| {
            let (topic, partition_count): (Arc<str>, u32) = (target.name.as_str().into(), target.partitions);
            (0..partition_count).map(move |part| Self { topic: Arc::clone(&topic), part, partition_count })
        };
        topics.iter().flat_map(topic_partitions).collect()
    }
}

/// The state that every worker has, regardless of its role.
#[derive(Debug)]
pub(super) struct CommonWorkerState {
    pub(super) number: u32,
    pub(super) config: ClientConfig,
    pub(super) recorder: HistoryRecorder,
    pub(super) progress: ProgressCountersHandle,
    pub(super) rng: WorkerRng,
    pub(super) partitions: Arc<[WorkloadPartition]>,
}

impl CommonWorkerState {
    /// Creates a worker that drains a group or queue after the workload has stopped.
    pub(super) fn for_drain(
        number: u32,
        config: &ClientConfig,
        recorder: &HistoryRecorder,
        topics: &[WorkloadTopic],
    ) -> Self {
        Self {
            number,
            config: config.clone(),
            recorder: recorder.clone(),
            progress: ProgressCountersHandle::default(),
            rng: WorkerRng::new(0, number),
            partitions: WorkloadPartition::all(topics).into(),
        }
    }

    /// Records the start of a call.
    pub(super) fn begin_call(&self, op: Op) -> CallId {
        self.recorder.invoke(self.number, op)
    }

    /// Records a call that succeeds immediately.
    pub(super) fn record_completed_call(&self, op: Op, response: Response) {
        let call = self.begin_call(op);
        self.recorder.ok(call, response);
    }

    /// Updates this worker's progress counters.
    pub(super) fn update_progress(&self, update: impl FnOnce(&mut WorkerProgress)) {
        self.progress.update_worker(self.number, update);
    }

    /// The topics of the workload.
    pub(super) fn topics(&self) -> Vec<Arc<str>> {
        let mut topics: Vec<_> =
            self.partitions.iter().map(|partition| Arc::clone(&partition.topic)).collect();
        topics.dedup();
        topics
    }

    /// Returns the ID of this worker's `n`-th producer or consumer, which is unique within the run.
    pub(super) fn session_id(&self, n: u32) -> u64 {
        u64::from(self.number) << 32 | u64::from(n)
    }

    /// Records a call that returned an error.
    pub(super) fn record_error(&self, call: CallId, error: &ClientError) {
        match error {
            ClientError::Unknown(_) => self.recorder.info(call, error.code().name()),
            _ => self.recorder.fail(call, error.code().name()),
        }
        self.update_progress(|worker| worker.errors += 1);
    }
}

/// Error name recorded for calls that were in flight when the workload stopped.
pub(super) const STOPPED: &str = "workload_stopped";
