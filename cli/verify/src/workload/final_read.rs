//! The final read, which reads every replica of every partition in full at the end of a run.

use std::fmt;
use std::time::Duration;

use client::{Client, ClientConfig, ClientError, PinnedBroker};
use futures::StreamExt;
use futures::future::join_all;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::common_worker_state::WorkloadPartition;
use super::replica_reader;
use super::spec::WorkloadTopic;
use crate::history::{FinalReadCall, HistoryRecorder, Op, Response};

/// Interval between checks of replicas that have not caught up, and between read attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of concurrent reads: enough to keep three brokers busy, but few enough to fit in memory.
const MAX_CONCURRENT_READS: usize = 3;

/// Options of the final read.
#[derive(Debug, Clone)]
pub struct FinalReadSpec {
    /// Client configuration for connecting to the cluster.
    pub client: ClientConfig,
    /// The topics of the workload.
    pub topics: Vec<WorkloadTopic>,
    /// Worker number under which the calls are recorded. The workload must not use it.
    pub worker: u32,
    /// Time allowed for all replicas to reach the leader's end offset, measured from the start of the final
    /// read.
    pub catch_up_timeout: Duration,
    /// Time allowed for reading one replica, including retries.
    pub read_timeout: Duration,
}

impl FinalReadSpec {
    /// Creates a spec with a 30 s catch-up timeout, a 60 s read timeout per replica, and the highest worker
    /// number.
    pub fn new(client: ClientConfig, topics: Vec<WorkloadTopic>) -> Self {
        Self {
            client,
            topics,
            worker: (1 << 24) - 2,
            catch_up_timeout: Duration::from_secs(30),
            read_timeout: Duration::from_secs(60),
        }
    }
}

/// A replica that did not catch up or could not be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaggingOrUnreadableReplica {
    /// Topic.
    pub topic: String,
    /// Partition.
    pub partition: u32,
    /// The broker ID, or `None` if the whole partition is affected, for example because it has no leader.
    pub broker: Option<u32>,
    /// True if the cluster reported the replica as in sync. In that case the problem is a violation rather
    /// than a replica that is known to be lagging.
    pub in_sync: bool,
    /// A description of the problem.
    pub reason: String,
}

impl fmt::Display for LaggingOrUnreadableReplica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.partition)?;
        if let Some(broker) = self.broker {
            let sync = if self.in_sync { "in sync" } else { "not in sync" };
            write!(f, " on broker {broker} ({sync})")?;
        }
        write!(f, ": {}", self.reason)
    }
}

/// Summary of the final read. The records themselves are in the history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FinalReadSummary {
    /// Number of replicas that were read.
    pub replicas: u32,
    /// Number of records read, counted once per replica.
    pub records: u64,
    /// Replicas that were not read, or were not read up to the leader's end offset. Empty if there were no
    /// problems.
    pub problems: Vec<LaggingOrUnreadableReplica>,
}

/// Waits until the replicas of every partition have reached the leader's linearizable (quorum-confirmed) end
/// offset, then reads each replica from its log start offset to its high watermark, directly from the broker
/// that hosts it.
///
/// Replicas that lag or do not respond in time are reported as problems. A lagging replica is still read if
/// the cluster reports it as in sync. A lagging replica outside the ISR is not read, and neither is a
/// partition whose leader cannot confirm its end offset, because their contents are not final.
///
/// Call this after all faults are healed and the workload has stopped, because end offsets keep moving while
/// records are written.
///
/// # Errors
/// Fails if no broker returns the replica metadata within `catch_up_timeout`.
///
/// # Cancel safety
/// Dropping the future leaves calls without an outcome in the history, which counts as unknown.
pub async fn final_read(
    spec: &FinalReadSpec,
    recorder: &HistoryRecorder,
) -> Result<FinalReadSummary, ClientError> {
    let client = Client::start(spec.client.clone())?;
    let partitions = WorkloadPartition::all(&spec.topics);
    let deadline = Instant::now() + spec.catch_up_timeout;
    let (replicas, problems) = loop {
        let status = check_replicas(&client, spec, &partitions).await;
        let timed_out = Instant::now() >= deadline;
        match status {
            Ok((replicas, problems)) if problems.is_empty() || timed_out => break (replicas, problems),
            Err(error) if timed_out => return Err(error),
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    let mut summary = FinalReadSummary { problems, ..FinalReadSummary::default() };
    let pending_reads = replicas.into_iter().map(|replica| read_replica(spec, recorder, replica));
    let mut pending_reads = futures::stream::iter(pending_reads).buffer_unordered(MAX_CONCURRENT_READS);
    while let Some(outcome) = pending_reads.next().await {
        match outcome {
            Ok(records) => {
                summary.replicas += 1;
                summary.records += records;
            }
            Err(problem) => {
                // This reason is more specific than the lag reported earlier, so it replaces that entry.
                summary.problems.retain(|existing| {
                    (&existing.topic, existing.partition, existing.broker)
                        != (&problem.topic, problem.partition, problem.broker)
                });
                summary.problems.push(problem);
            }
        }
    }
    Ok(summary)
}

/// A replica to read.
struct ReplicaToRead<'a> {
    target: &'a WorkloadPartition,
    broker: u32,
    in_sync: bool,
    pinned: PinnedBroker,
    /// The partition's end offset, as confirmed by its leader.
    end: u64,
}

type ReplicaStatus<'a> = (Vec<ReplicaToRead<'a>>, Vec<LaggingOrUnreadableReplica>);

/// Returns the replicas that can be read, and the problems of those that have not reached their leader's end
/// offset.
async fn check_replicas<'a>(
    client: &Client,
    spec: &FinalReadSpec,
    partitions: &'a [WorkloadPartition],
) -> Result<ReplicaStatus<'a>, ClientError> {
    let names = spec.topics.iter().map(|topic| topic.name.clone()).collect();
    let metadata = client.admin().metadata(names).await?;
    let checks = partitions.iter().map(|target| check_partition(client, &metadata, target));
    let mut status = ReplicaStatus::default();
    for (replicas, problems) in join_all(checks).await {
        status.0.extend(replicas);
        status.1.extend(problems);
    }
    Ok(status)
}

async fn check_partition<'a>(
    client: &Client,
    cluster: &pb::GetMetadataResponse,
    target: &'a WorkloadPartition,
) -> ReplicaStatus<'a> {
    const LATEST: pb::partition_offset_query::At = pb::partition_offset_query::At::Latest(true);
    let unreadable = |reason: &str| (Vec::new(), vec![new_problem(target, None, reason)]);
    let pinned = |broker: u32| {
        let info = cluster.brokers.iter().find(|info| info.id == broker && !info.grpc_address.is_empty());
        info.map(|info| client.pinned(&*info.grpc_address))
    };
    let topic = cluster.topics.iter().find(|topic| *topic.name == *target.topic && topic.error.is_none());
    let partition =
        topic.and_then(|topic| topic.partitions.iter().find(|info| info.partition == target.part));
    let Some(partition) = partition else {
        return unreadable("the partition is not in the cluster metadata");
    };
    let Some(leader) = partition.leader.and_then(pinned) else {
        return unreadable("the partition has no leader");
    };
    let end = match replica_reader::list_offset(&leader, target, LATEST, true).await {
        Ok(end) => end,
        Err(error) => return unreadable(&format!("the leader failed to confirm the end offset: {error}")),
    };
    let (mut replicas, mut problems) = ReplicaStatus::default();
    for broker in partition.replicas.iter().copied() {
        let in_sync = partition.isr.contains(&broker);
        let Some(pinned) = pinned(broker) else {
            problems.push(new_problem(target, Some((broker, in_sync)), "the broker's address is unknown"));
            continue;
        };
        let lag_reason = match replica_reader::list_offset(&pinned, target, LATEST, false).await {
            Ok(high_watermark) if high_watermark == end => None,
            Ok(high_watermark) => {
                Some(format!("the replica's high watermark is {high_watermark}, but the leader's is {end}"))
            }
            Err(error) => Some(error.to_string()),
        };
        if lag_reason.is_none() || in_sync {
            replicas.push(ReplicaToRead { target, broker, in_sync, pinned, end });
        }
        problems.extend(lag_reason.map(|reason| new_problem(target, Some((broker, in_sync)), &reason)));
    }
    (replicas, problems)
}

/// Reads one replica into the history and returns its record count.
async fn read_replica(
    spec: &FinalReadSpec,
    recorder: &HistoryRecorder,
    replica: ReplicaToRead<'_>,
) -> Result<u64, LaggingOrUnreadableReplica> {
    let ReplicaToRead { target, broker, in_sync, pinned, end } = replica;
    let to_problem = |reason: String| new_problem(target, Some((broker, in_sync)), &reason);
    let deadline = Instant::now() + spec.read_timeout;
    loop {
        let op = FinalReadCall { topic: target.topic.clone(), part: target.part, replica: broker };
        let call = recorder.invoke(spec.worker, Op::FinalRead(op));
        let error = match tokio::time::timeout_at(deadline, replica_reader::read_all(&pinned, target)).await {
            // The replica had reached the end offset a moment ago, so it must have been replaced by a new
            // one, perhaps because this read detected corruption. Retry, and accept its contents if it still
            // lags at the deadline.
            Ok(Ok(content)) if content.hw < end && Instant::now() + POLL_INTERVAL < deadline => {
                let reason = format!(
                    "the replica's high watermark dropped to {}, but the leader's is {end}",
                    content.hw
                );
                ApiError::new(ErrorCode::NotReady, reason)
            }
            Ok(Ok(content)) => {
                let records = content.recs.len() as u64;
                recorder.ok(call, Response::FinalRead(content));
                return Ok(records);
            }
            Ok(Err(error)) => error,
            Err(_elapsed) => {
                recorder.fail(call, "timeout");
                return Err(to_problem(format!(
                    "reading the replica timed out after {:?}",
                    spec.read_timeout
                )));
            }
        };
        recorder.fail(call, error.code.name());
        if !is_transient(&error) || Instant::now() + POLL_INTERVAL >= deadline {
            return Err(to_problem(error.to_string()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns true for errors that a retry may resolve: connection failures, replicas being reassigned, or a
/// changed log start offset.
fn is_transient(error: &ApiError) -> bool {
    error.code.retriable() || error.code == ErrorCode::OffsetOutOfRange
}

fn new_problem(
    target: &WorkloadPartition,
    broker: Option<(u32, bool)>,
    reason: &str,
) -> LaggingOrUnreadableReplica {
    LaggingOrUnreadableReplica {
        topic: target.topic.to_string(),
        partition: target.part,
        broker: broker.map(|(broker, _)| broker),
        in_sync: broker.is_none_or(|(_, in_sync)| in_sync),
        reason: reason.to_owned(),
    }
}
