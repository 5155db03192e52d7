//! The handle of one replica, used by the API.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use disk::locked;
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset, RaftGroupId, ReplicaId, TopicIdPartition};

use super::fetch::client_fetch_stats::FetchClientTracker;
use super::keys::read_index_rounds::ReadIndexRounds;
use super::produce::batch_result::BatchOutcome;
use super::produce::produce_types::{Acks, PartitionProduceRequest, ProduceReceipt};
use super::produce::request_queue::{
    KeyGuard, ProduceChunkHandle, ProduceQueue, WrittenBatchPosition, outcome_unknown, timeout_error,
};
use super::remote::damage::DamagedRemoteSegments;
use super::remote::read_failure::RemoteReadFailure;
use super::remote::upload_status::UploadStallTracker;
use super::replication_health::PartitionHealth;
use super::shared_replica_state::{RETRY_AFTER_MS, SharedReplicaState};
use crate::metadata::mirror::TopicRole;
use crate::partition::produce::batch_checksums::content_checksums;

/// Write latency breakdown, summed over all entries, in microseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WriteLatencyTotals {
    /// Number of Raft entries.
    pub entries: u64,
    /// Number of batches in those entries.
    pub batches: u64,
    /// Time from the arrival of an entry's first request until the entry was proposed.
    pub queued_us: u64,
    /// Time from the proposal until the entry was on the local disk.
    pub disk_us: u64,
    /// Time from the arrival of an entry's first request until the entry was committed and applied.
    pub total_us: u64,
}

/// One replica of a partition on this broker. Cheap to share.
pub struct Replica {
    core: Arc<SharedReplicaState>,
    queue: ProduceQueue,
    /// Highest lease number that any queue has issued on this replica. Stored here because queues drop their
    /// partition state while a topic is deleted, and may resume in the same epoch if it is undeleted.
    pub last_lease: AtomicU64,
    /// The tasks that prepare for a transfer of this replica's leadership.
    pub transfer_subscribers: super::LeaderTransferSubscribers,
    /// Lets queues postpone the transfer to the preferred leader.
    pub balancing_gate: super::LeaderBalancingGate,
    /// Fetch statistics of the clients that read from this replica.
    pub readers: FetchClientTracker,
    pub(crate) damaged_remote_segments: Mutex<DamagedRemoteSegments>,
    /// The last epoch in which this replica, as the leader, has checked the remote copies of its local records.
    pub(crate) remote_copies_epoch: Mutex<Option<LeaderEpoch>>,
    /// The last epoch in which this replica, as the leader, has classified the unlisted segments in remote storage.
    pub(crate) classified_epoch: Mutex<Option<LeaderEpoch>>,
    pub(crate) description_stall: UploadStallTracker,
    pub(crate) read_failure: Mutex<Option<RemoteReadFailure>>,
    pub(crate) opened_at: Instant,
    /// When this replica, still without a log, began to wait for the candidate that it has voted for.
    pub(crate) awaits_candidate_since: OnceLock<Instant>,
    pub(crate) read_index_rounds: ReadIndexRounds,
    pub(crate) upload_stall: UploadStallTracker,
}

impl Replica {
    pub(crate) fn new(core: Arc<SharedReplicaState>, queue: ProduceQueue) -> Self {
        Self {
            core,
            queue,
            last_lease: AtomicU64::new(0),
            transfer_subscribers: super::LeaderTransferSubscribers::default(),
            balancing_gate: super::LeaderBalancingGate::default(),
            readers: FetchClientTracker::default(),
            damaged_remote_segments: Mutex::default(),
            remote_copies_epoch: Mutex::default(),
            classified_epoch: Mutex::default(),
            description_stall: UploadStallTracker::default(),
            read_failure: Mutex::default(),
            opened_at: Instant::now(),
            awaits_candidate_since: OnceLock::new(),
            read_index_rounds: ReadIndexRounds::default(),
            upload_stall: UploadStallTracker::default(),
        }
    }

    pub(crate) fn core(&self) -> &Arc<SharedReplicaState> {
        &self.core
    }

    /// Returns the bytes of requests that are queued or awaiting a response.
    #[cfg(test)]
    pub(crate) fn held_bytes(&self) -> usize {
        self.queue.held_bytes()
    }

    /// Returns how long this replica has been the leader, or `None` if it is not.
    pub(crate) fn time_as_leader(&self) -> Option<Duration> {
        let since = locked(&self.core.leader_since);
        since.map(|since| since.elapsed())
    }

    /// Topic and partition as shown to users.
    #[must_use]
    pub fn name(&self) -> String {
        self.core.name()
    }

    /// The topic id and partition index.
    #[must_use]
    pub fn topic_partition(&self) -> TopicIdPartition {
        TopicIdPartition { topic: self.core.topic, partition: self.core.partition }
    }

    /// The Raft group.
    #[must_use]
    pub fn group(&self) -> RaftGroupId {
        self.core.group_id()
    }

    /// This replica's id in its group.
    #[must_use]
    pub fn id(&self) -> ReplicaId {
        self.core.id
    }

    /// True if this replica is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.core.is_leader()
    }

    /// True while the topic is being restored from a backup.
    #[must_use]
    pub fn is_restoring(&self) -> bool {
        self.core.restoring.load(Ordering::Relaxed)
    }

    /// First offset that is not yet readable on this replica. An open transaction holds it back.
    #[must_use]
    pub fn last_stable_offset(&self) -> Offset {
        self.core.log.last_stable_offset.get()
    }

    /// First offset that is still stored.
    #[must_use]
    pub fn log_start(&self) -> Offset {
        self.core.log.log_start()
    }

    /// The current leader epoch as known to this replica.
    #[must_use]
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.core.epoch()
    }

    /// Returns the latency breakdown of the writes that this replica handled as leader in the last minute.
    #[must_use]
    pub fn write_times(&self) -> WriteLatencyTotals {
        let [entries, batches, queued_us, disk_us, total_us] = self.core.writes.sums().counts;
        WriteLatencyTotals { entries, batches, queued_us, disk_us, total_us }
    }

    /// Reads during the last minute that had to wait for the disk.
    #[must_use]
    pub fn cold_reads(&self) -> u64 {
        let [reads] = self.core.cold_reads.sums().counts;
        reads
    }

    /// Returns the partition health as measured by this replica. Only the leader knows it.
    #[must_use]
    pub fn health(&self) -> PartitionHealth {
        self.core.health()
    }

    /// The definite error for a request that only the leader may serve; it names the leader if that is known.
    #[must_use]
    pub fn not_leader_error(&self) -> ApiError {
        self.core.not_leader_error(None)
    }

    /// Writes batches that the caller has validated, and returns once the requested acknowledgement level is
    /// reached.
    ///
    /// # Errors
    /// Before the append, all definite: [`ErrorCode::NotLeader`], [`ErrorCode::NoLeader`],
    /// [`ErrorCode::StorageFull`], [`ErrorCode::NotEnoughReplicas`], [`ErrorCode::Overloaded`],
    /// [`ErrorCode::Timeout`], and for a conditional write [`ErrorCode::ConditionFailed`] and
    /// [`ErrorCode::NotReady`]. After it: [`ErrorCode::OutcomeUnknown`], and the definite rejections by `apply`:
    /// [`ErrorCode::OutOfOrderSequence`], [`ErrorCode::ProducerFenced`], [`ErrorCode::UnknownProducer`].
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel the write.
    pub async fn produce(&self, produce: PartitionProduceRequest) -> Result<ProduceReceipt, ApiError> {
        match produce.key_write.clone() {
            // Boxed, so that this case does not enlarge the future of every produce.
            Some(key_write) => Box::pin(self.write_key(produce, key_write)).await,
            None => self.append(produce, None).await,
        }
    }

    /// Queues the batches for the proposer and waits for their result. Fails with [`ErrorCode::Conflict`] if
    /// the guard no longer holds.
    pub(crate) async fn append(
        &self,
        produce: PartitionProduceRequest,
        guard: Option<KeyGuard>,
    ) -> Result<ProduceReceipt, ApiError> {
        self.check_writable(produce.acks)?;
        self.check_role(&produce)?;
        let record_count = produce.records();
        let PartitionProduceRequest { batches, checksums, acks, deadline, .. } = produce;
        debug_assert!(
            checksums.as_ref().is_none_or(|known| *known == content_checksums(&batches)),
            "a batch must not change after its checksum is computed (I16)"
        );
        let checksums = checksums.unwrap_or_else(|| content_checksums(&batches));
        // Only an idempotent producer can repeat a pending write at the successor.
        let is_idempotent = batches.iter().all(|(header, _)| header.producer().is_some());
        let batches: Vec<Bytes> = batches.into_iter().map(|(_, batch)| batch).collect();
        let queued = self.queue.enqueue(batches, checksums, acks, deadline, guard).await?;
        let mut receipt = ProduceReceipt::accepted(acks, record_count);
        if acks == Acks::None {
            return Ok(receipt);
        }
        // A chunk may be written even if an earlier one failed, so the outcome is known only once every chunk
        // has a result.
        let mut failed: Option<ApiError> = None;
        // Without a majority, or on a broker that has withdrawn, the outcome may stay unknown for long. Kafka responses
        // are ordered, so waiting for it would also hold up the producer's other partitions.
        let reason_to_give_up = || {
            if self.core.lacks_majority() {
                return Some(self.core.no_majority_error());
            }
            let has_withdrawn = !self.core.groups.peers().service_state(self.core.broker).serves_clients();
            (has_withdrawn || is_idempotent && self.has_successor()).then(|| self.core.not_leader_error(None))
        };
        for handle in queued {
            match await_chunk(handle, deadline, reason_to_give_up).await {
                Ok(result) => receipt.add(result),
                Err(error) if failed.is_none() || !error.definite() => failed = Some(error),
                Err(_) => {}
            }
        }
        match failed {
            Some(error) if receipt.raft_index.is_some() && !BatchOutcome::is_rejection(error.code) => {
                return Err(outcome_unknown(&error.to_string()));
            }
            Some(error) => return Err(error),
            None => {}
        }
        receipt.on_disk = match (acks, receipt.raft_index) {
            (Acks::All, Some(index)) => {
                assert!(receipt.base_offset.is_some(), "an applied entry must have a base offset");
                self.core.brokers_with_entry(index).await
            }
            // With `acks=leader`, only the local disk is known to have the entry.
            _ => vec![self.core.broker],
        };
        Ok(receipt)
    }

    /// See [`RaftGroups::successor_if_impaired`](crate::raft::RaftGroups::successor_if_impaired).
    #[must_use]
    pub fn has_successor(&self) -> bool {
        self.core.groups.successor_if_impaired(self.group()).is_some()
    }

    /// Returns the epoch in which this replica last began to transfer its leadership, and when.
    #[must_use]
    pub fn last_transfer(&self) -> Option<(LeaderEpoch, Instant)> {
        let (term, started_at) = self.core.groups.last_transfer(self.group())?;
        Some((super::leader_epoch::leader_epoch(term), started_at))
    }

    /// Rejects a write to a read-only topic early. The write mode that `apply` checks is authoritative.
    fn check_role(&self, produce: &PartitionProduceRequest) -> Result<(), ApiError> {
        let core = &self.core;
        let Some(topic) =
            core.metadata.image().mirrors.topic(core.topic).map(|topic| (topic.role, topic.generation))
        else {
            return Ok(());
        };
        let applied = core.log.lock().write_mode;
        let role = if applied.generation > topic.1 { applied.mode.to_role() } else { topic.0 };
        let may_be_retry = || produce.batches.iter().all(|(header, _)| header.producer().is_some());
        match role {
            TopicRole::Writable if applied.mode.to_role() != role => {
                let message =
                    format!("partition {} is still read-only, but will become writable shortly", self.name());
                Err(ApiError::new(ErrorCode::NotReady, message).retry_after_ms(RETRY_AFTER_MS))
            }
            // Only `apply` can tell whether an earlier attempt stored the batches.
            TopicRole::Sealed if produce.acks == Acks::All && may_be_retry() => Ok(()),
            role => Ok(role.check_writable(&core.topic_name.load())?),
        }
    }

    /// Rejects a request that is certain to fail. This runs before the append, so every error is definite.
    pub(crate) fn check_writable(&self, acks: Acks) -> Result<(), ApiError> {
        let core = &self.core;
        // Right after a topic is undeleted, the replica's `deleted` flag may be stale, so check the image
        // too.
        let is_undeleted =
            || core.metadata.image().topic_by_id(core.topic).is_some_and(|topic| topic.deleted_ms.is_none());
        if core.deleted.load(Ordering::Relaxed) && !is_undeleted() {
            return Err(ApiError::new(
                ErrorCode::UnknownTopic,
                format!("topic {} has been deleted", core.topic_name.load()),
            ));
        }
        if !core.is_leader() {
            return Err(core.not_leader_error(None));
        }
        if let Some(error) = core.storage_error() {
            return Err(error);
        }
        if self.has_successor() {
            return Err(core.not_leader_error(None));
        }
        if core.lacks_majority() {
            // With `acks=all`, a write appended now would have an unknown outcome. With other levels it would
            // use up capacity that the other partitions on this broker need.
            return Err(core.no_majority_error());
        }
        let min_isr = usize::try_from(core.config.load().min_insync_replicas).unwrap_or(usize::MAX);
        let in_sync = core.in_sync.load(Ordering::Relaxed);
        if acks == Acks::All && in_sync < min_isr {
            return Err(ApiError::new(
                ErrorCode::NotEnoughReplicas,
                format!("partition {} has too few in-sync replicas", self.name()),
            )
            .reason(format!("{in_sync} in sync, but min_insync_replicas is {min_isr}"))
            .retry_after_ms(RETRY_AFTER_MS));
        }
        Ok(())
    }
}

/// Waits for the result of one chunk. If the deadline passes or there is a reason to give up, the chunk is withdrawn
/// unless it was already proposed.
async fn await_chunk(
    mut queued: ProduceChunkHandle,
    deadline: Instant,
    reason_to_give_up: impl Fn() -> Option<ApiError>,
) -> Result<WrittenBatchPosition, ApiError> {
    const CHECK_INTERVAL: Duration = Duration::from_millis(250);
    let rejection = loop {
        let until = deadline.min(Instant::now() + CHECK_INTERVAL);
        match timeout_at(until, &mut queued.response).await {
            Ok(Ok(response)) => return response,
            Ok(Err(_)) => return Err(outcome_unknown("the replica stopped before the outcome was known")),
            Err(_) if until == deadline => break timeout_error(),
            Err(_) if let Some(reason) = reason_to_give_up() => break reason,
            Err(_) => {}
        }
    };
    if queued.ticket.withdraw() {
        return Err(rejection);
    }
    Err(outcome_unknown("timed out while the batches were being replicated"))
}

impl ProduceReceipt {
    fn accepted(level: Acks, record_count: u64) -> Self {
        Self {
            level,
            base_offset: None,
            record_count,
            leader_epoch: None,
            raft_index: None,
            provisional: level != Acks::All,
            duplicate: false,
            on_disk: Vec::new(),
        }
    }

    /// Merges the result of the next chunk. The first chunk determines the base offset, and the last one the
    /// Raft position.
    fn add(&mut self, result: WrittenBatchPosition) {
        if self.level == Acks::All {
            self.duplicate = result.duplicate && (self.raft_index.is_none() || self.duplicate);
            self.base_offset = self.base_offset.or(result.base_offset);
        }
        self.leader_epoch = Some(result.epoch);
        self.raft_index = Some(result.index);
    }
}
