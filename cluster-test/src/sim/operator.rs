//! The simulated operator, which performs admin operations on the cluster at the request of the nemesis.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use client::{Client, ClientConfig, ClientError};
use tokio_util::sync::CancellationToken;
use verify::history::{FaultOutcome, Recorder};
use wire::pb;

use super::fault::FaultKind;
use super::keyed::Keyed;
use super::later::Later;
use super::load::TOPIC;
use super::orders::Wish;
use super::trace::Trace;
use crate::transfers::Transfers;

/// Interval at which the operator polls for new tasks, in simulated time.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Maximum number of queued tasks.
const JOBS_MAX: usize = 4;

/// An admin operation for the operator to perform.
#[derive(Debug, Clone)]
pub(super) enum Job {
    /// Transfers the leadership of a partition of the workload topic.
    Transfer {
        /// The partition index.
        partition: u32,
        /// ID of the broker that should become leader.
        to: u32,
    },
    /// Creates a topic and adds partitions to the previously created one.
    CreateTopic,
    /// Requests a compaction of the compacted topic.
    Compact,
    /// Starts or reverts a long-running reassignment.
    Order(Wish),
}

/// The simulated operator: a queue of admin tasks, and the auxiliary workloads.
#[derive(Debug, Default)]
pub(super) struct Operator {
    jobs: Mutex<VecDeque<Job>>,
    /// The workload that consumes the topics that the operator creates.
    pub(super) later: Later,
    /// The workload that produces to and consumes the compacted topic.
    pub(super) keyed: Keyed,
    /// The exactly-once transfer workload.
    pub(super) transfers: Transfers,
    /// Number of tasks that succeeded.
    pub(super) installed: AtomicU64,
}

impl Operator {
    /// Queues a task. Always returns `Err` with a reason, so that the nemesis records the fault as skipped.
    /// The operator records the actual outcome once it is known.
    pub(super) fn ask<T>(&self, job: Job) -> Result<T, String> {
        let mut jobs = self.jobs.lock().unwrap_or_else(PoisonError::into_inner);
        if jobs.len() >= JOBS_MAX {
            return Err("the operator's task queue is full".to_owned());
        }
        jobs.push_back(job);
        Err("submitted to the operator".to_owned())
    }

    fn take(&self) -> Option<Job> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner).pop_front()
    }

    /// Performs queued tasks until `stop` is cancelled.
    pub(super) async fn run(
        self: Arc<Self>,
        config: ClientConfig,
        recorder: Recorder,
        trace: Trace,
        stop: CancellationToken,
    ) -> Result<(), ClientError> {
        let client = Client::start(config)?;
        let mut topics = 0_u32;
        while !stop.is_cancelled() {
            let Some(job) = self.take() else {
                tokio::time::sleep(LOOK_EVERY).await;
                continue;
            };
            let (kind, target, outcome) = match job {
                Job::Transfer { partition, to } => {
                    let done = transfer(&client, partition, to).await;
                    (FaultKind::Transfer, format!("{TOPIC}/{partition} to broker {to}"), done)
                }
                Job::CreateTopic => {
                    topics += 1;
                    (FaultKind::CreateTopic, topics.to_string(), self.later.create(&client, topics).await)
                }
                Job::Compact => (FaultKind::Compact, String::new(), self.keyed.compact(&client).await),
                Job::Order(wish) => (FaultKind::Orders, format!("{wish:?}"), wish.give(&client).await),
            };
            let (outcome, detail) = match outcome {
                Ok(()) => (FaultOutcome::Installed, String::new()),
                Err(ClientError::Unknown(error)) => (FaultOutcome::Indeterminate, error.to_string()),
                Err(error) => (FaultOutcome::Skipped, error.to_string()),
            };
            if outcome == FaultOutcome::Installed {
                self.installed.fetch_add(1, Ordering::Relaxed);
            }
            trace.note(format_args!("fault {} {outcome:?} {target} {detail}", kind.name()));
            recorder.fault(kind.name(), target, outcome, detail);
        }
        Ok(())
    }
}

pub(super) async fn transfer(client: &Client, partition: u32, to: u32) -> Result<(), ClientError> {
    let request = pb::TransferLeaderRequest {
        topic: TOPIC.to_owned(),
        partition,
        to_broker: Some(to),
        timeout_ms: 2_000,
    };
    client.admin().transfer_leader(request).await.map(|_| ())
}
