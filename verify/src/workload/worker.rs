//! State shared by all worker roles of a workload.

use std::sync::Arc;

use client::{ClientConfig, ClientError, TopicPartition};

use super::choices::Choices;
use super::progress::{ProgressWatch, WorkerProgress};
use super::spec::TopicTarget;
use crate::history::{Answer, CallId, Op, Recorder};

/// A partition that the workload uses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) topic: Arc<str>,
    pub(super) part: u32,
    /// Number of partitions of the topic.
    pub(super) of: u32,
}

impl Place {
    /// Converts the partition to the SDK's type.
    pub(super) fn at(&self) -> TopicPartition {
        TopicPartition { topic: self.topic.to_string(), partition: self.part.into() }
    }

    pub(super) fn all(topics: &[TopicTarget]) -> Vec<Self> {
        let of_topic = |target: &TopicTarget| {
            let (topic, of): (Arc<str>, u32) = (target.name.as_str().into(), target.partitions);
            (0..of).map(move |part| Self { topic: Arc::clone(&topic), part, of })
        };
        topics.iter().flat_map(of_topic).collect()
    }
}

/// The state that every worker has, regardless of its role.
#[derive(Debug)]
pub(super) struct Worker {
    pub(super) number: u32,
    pub(super) config: ClientConfig,
    pub(super) recorder: Recorder,
    pub(super) progress: ProgressWatch,
    pub(super) choices: Choices,
    pub(super) places: Arc<[Place]>,
}

impl Worker {
    /// Creates a worker that drains a group or queue after the workload has stopped.
    pub(super) fn last(
        number: u32,
        config: &ClientConfig,
        recorder: &Recorder,
        topics: &[TopicTarget],
    ) -> Self {
        Self {
            number,
            config: config.clone(),
            recorder: recorder.clone(),
            progress: ProgressWatch::default(),
            choices: Choices::new(0, number),
            places: Place::all(topics).into(),
        }
    }

    /// Records the start of a call.
    pub(super) fn begin(&self, op: Op) -> CallId {
        self.recorder.invoke(self.number, op)
    }

    /// Records a call that succeeds immediately.
    pub(super) fn did(&self, op: Op, answer: Answer) {
        let call = self.begin(op);
        self.recorder.ok(call, answer);
    }

    /// Updates this worker's progress counters.
    pub(super) fn count(&self, change: impl FnOnce(&mut WorkerProgress)) {
        self.progress.of(self.number, change);
    }

    /// The topics of the workload.
    pub(super) fn topics(&self) -> Vec<Arc<str>> {
        let mut topics: Vec<_> = self.places.iter().map(|place| Arc::clone(&place.topic)).collect();
        topics.dedup();
        topics
    }

    /// Returns the ID of this worker's `n`-th producer or consumer, which is unique within the run.
    pub(super) fn session(&self, n: u32) -> u64 {
        u64::from(self.number) << 32 | u64::from(n)
    }

    /// Records a call that returned an error.
    pub(super) fn note_error(&self, call: CallId, error: &ClientError) {
        match error {
            ClientError::Unknown(_) => self.recorder.info(call, error.code().name()),
            _ => self.recorder.fail(call, error.code().name()),
        }
        self.count(|worker| worker.errors += 1);
    }
}

/// Error name recorded for calls that were in flight when the workload stopped.
pub(super) const STOPPED: &str = "workload_stopped";
