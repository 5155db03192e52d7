//! The simulated operator, which performs admin operations on the cluster at the request of the nemesis.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use client::{Client, ClientConfig, ClientError};
use tokio_util::sync::CancellationToken;
use verify::history::{FaultOutcome, HistoryRecorder};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::compacted_topic_workload::CompactedWorkload;
use super::fault_kinds::FaultKind;
use super::late_topics_workload::LateTopicsWorkload;
use super::optional_workloads::OptionalWorkloads;
use super::reassignments::ReassignmentAction;
use super::register_workload::RegisterWorkload;
use super::trace::Trace;
use super::workload_plan::TOPIC;
use crate::exactly_once_workload::ExactlyOnceWorkload;

/// Interval at which the operator polls for new tasks, in simulated time.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum time that the operator waits for a key rotation, in simulated time.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of queued tasks.
const MAX_QUEUED_TASKS: usize = 4;

/// An admin operation for the operator to perform.
#[derive(Debug, Clone)]
pub(super) enum SimulatedAdminOperation {
    /// Transfers the leadership of a partition of the workload topic.
    TransferLeader {
        /// The partition index.
        partition: u32,
        /// ID of the broker that should become leader. If it has no replica, it selects one of the replicas.
        to: u32,
    },
    /// Creates a topic and adds partitions to the previously created one.
    CreateTopic,
    /// Requests a compaction of the compacted topics.
    Compact,
    /// Rotates the encryption keys of all brokers.
    RotateKeys,
    /// Starts or reverts a long-running reassignment.
    Reassign(ReassignmentAction),
}

/// The simulated operator: a queue of admin tasks, and the auxiliary workloads.
#[derive(Debug, Default)]
pub(super) struct SimulatedOperator {
    tasks: Mutex<VecDeque<SimulatedAdminOperation>>,
    /// The workload that consumes the topics that the operator creates.
    pub(super) late_topics: LateTopicsWorkload,
    /// The workload that produces to and consumes the compacted topic.
    pub(super) compacted: CompactedWorkload,
    /// The workload that uses the keys of an indexed topic as registers.
    pub(super) registers: RegisterWorkload,
    /// The exactly-once transfer workload.
    pub(super) exactly_once: ExactlyOnceWorkload,
    /// The schema, share group, partition growth and tiered storage workloads.
    pub(super) optional: OptionalWorkloads,
    /// Number of tasks that succeeded.
    pub(super) succeeded: AtomicU64,
}

impl SimulatedOperator {
    /// Queues a task. Always returns `Err` with a reason, so that the nemesis records the fault as skipped.
    /// The operator records the actual outcome once it is known.
    pub(super) fn submit<T>(&self, task: SimulatedAdminOperation) -> Result<T, String> {
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        if tasks.len() >= MAX_QUEUED_TASKS {
            return Err("the operator's task queue is full".to_owned());
        }
        tasks.push_back(task);
        Err("submitted to the operator".to_owned())
    }

    fn next_task(&self) -> Option<SimulatedAdminOperation> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).pop_front()
    }

    /// Performs queued tasks until `stop` is cancelled.
    pub(super) async fn run(
        self: Arc<Self>,
        config: ClientConfig,
        recorder: HistoryRecorder,
        trace: Trace,
        stop: CancellationToken,
    ) -> Result<(), ClientError> {
        let client = Client::start(config)?;
        let mut topic_count = 0_u32;
        while !stop.is_cancelled() {
            let Some(task) = self.next_task() else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            let (kind, target, outcome) = match task {
                SimulatedAdminOperation::TransferLeader { partition, to } => {
                    let to = choose_replica(&client, partition, to).await;
                    let result = transfer_leader(&client, partition, to).await;
                    (FaultKind::Transfer, format!("{TOPIC}/{partition} to broker {to}"), result)
                }
                SimulatedAdminOperation::CreateTopic => {
                    topic_count += 1;
                    (
                        FaultKind::CreateTopic,
                        topic_count.to_string(),
                        self.late_topics.create_topic(&client, topic_count).await,
                    )
                }
                SimulatedAdminOperation::Compact => {
                    let (compacted, registers) =
                        futures::join!(self.compacted.compact(&client), self.registers.compact(&client));
                    (FaultKind::Compact, String::new(), compacted.and(registers))
                }
                SimulatedAdminOperation::RotateKeys => {
                    (FaultKind::RotateKeys, String::new(), rotate_keys(&client).await)
                }
                SimulatedAdminOperation::Reassign(action) => {
                    (FaultKind::Orders, format!("{action:?}"), action.submit(&client).await)
                }
            };
            let (outcome, detail) = match outcome {
                Ok(()) => (FaultOutcome::Installed, String::new()),
                Err(ClientError::Unknown(error)) => (FaultOutcome::Indeterminate, error.to_string()),
                Err(error) => (FaultOutcome::Skipped, error.to_string()),
            };
            if outcome == FaultOutcome::Installed {
                self.succeeded.fetch_add(1, Ordering::Relaxed);
            }
            trace.record(format_args!("fault {} {outcome:?} {target} {detail}", kind.name()));
            recorder.fault(kind.name(), target, outcome, detail);
        }
        Ok(())
    }
}

/// Returns `broker` if it has a replica of the partition, and otherwise a broker that has one.
async fn choose_replica(client: &Client, partition: u32, broker: u32) -> u32 {
    let topics = client.admin().metadata(vec![TOPIC.to_owned()]).await.map(|metadata| metadata.topics);
    let mut partitions = topics.unwrap_or_default().into_iter().flat_map(|topic| topic.partitions);
    let replicas = partitions.find(|info| info.partition == partition).unwrap_or_default().replicas;
    if replicas.is_empty() || replicas.contains(&broker) {
        return broker;
    }
    replicas[broker as usize % replicas.len()]
}

pub(super) async fn transfer_leader(client: &Client, partition: u32, to: u32) -> Result<(), ClientError> {
    let request = pb::TransferLeaderRequest {
        topic: TOPIC.to_owned(),
        partition,
        to_broker: Some(to),
        timeout_ms: 2_000,
    };
    client.admin().transfer_leader(request).await.map(|_| ())
}

async fn rotate_keys(client: &Client) -> Result<(), ClientError> {
    let admin = client.admin();
    let rotation = admin.rotate_encryption_keys(pb::RotateEncryptionKeysRequest::default());
    let timed_out = |_| ClientError::Unknown(ApiError::new(ErrorCode::Timeout, "the rotation timed out"));
    let brokers = tokio::time::timeout(ROTATION_TIMEOUT, rotation).await.map_err(timed_out)??.brokers;
    brokers
        .into_iter()
        .find_map(|broker| broker.error)
        .map_or(Ok(()), |error| Err(ClientError::Unknown(error.into())))
}
