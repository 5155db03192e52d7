//! The steps of the background scrub that have failed. A pass can take days, so they are repeated during the pass,
//! and health stops reporting the scrub as soon as all of them have succeeded.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;
use wire::ids::RaftGroupId;

use super::pass::ScrubError;
use crate::runtime::{TaskFailures, TaskSubject};

const TASK: &str = "the background scrub";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ScrubStep {
    BrokerFiles,
    Replica(RaftGroupId),
    ProgressFile,
}

pub(super) struct FailedScrubSteps<'a> {
    failures: &'a TaskFailures,
    steps: VecDeque<ScrubStep>,
    retry_interval: Duration,
    last_failure: Instant,
}

impl<'a> FailedScrubSteps<'a> {
    pub(super) fn new(failures: &'a TaskFailures, retry_interval: Duration) -> Self {
        Self { failures, steps: VecDeque::new(), retry_interval, last_failure: Instant::now() }
    }

    /// Returns the step to repeat now. Each failure postpones all retries, so that they cannot displace the other steps.
    pub(super) fn next_retry(&self) -> Option<ScrubStep> {
        self.steps.front().copied().filter(|_| self.last_failure.elapsed() >= self.retry_interval)
    }

    /// Records the result of a step. The next result follows within about `pass_duration`.
    pub(super) fn record(
        &mut self,
        step: ScrubStep,
        result: &Result<(), ScrubError>,
        pass_duration: Duration,
    ) {
        self.steps.retain(|failed| *failed != step);
        if let Err(ScrubError::Failed(error)) = result {
            self.steps.push_back(step);
            self.last_failure = Instant::now();
            let interval = pass_duration + self.retry_interval;
            self.failures.record_slow(TASK, TaskSubject::Broker, interval, &Err::<(), _>(error));
        } else if self.steps.is_empty() {
            self.failures.clear(TASK, TaskSubject::Broker);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_scrub_is_reported_until_every_failed_step_has_succeeded() {
        let (failures, minute) = (TaskFailures::default(), Duration::from_secs(60));
        let mut failed = FailedScrubSteps::new(&failures, minute);
        let [first, second, healthy] = [1, 2, 3].map(|id| ScrubStep::Replica(RaftGroupId(id)));
        for step in [first, second, first] {
            failed.record(step, &Err(ScrubError::Failed("the disk is full".to_owned())), minute);
            assert_eq!(failed.next_retry(), None);
            failed.record(healthy, &Ok(()), minute);
            tokio::time::advance(minute).await;
        }
        for step in [second, first] {
            assert_eq!((failed.next_retry(), failures.lasting().len()), (Some(step), 1));
            failed.record(step, &Ok(()), minute);
        }
        assert_eq!((failed.next_retry(), failures.lasting().len()), (None, 0));
    }
}
