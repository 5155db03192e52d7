//! State shared by the components of one replica: its Raft group, its log, its configuration and its
//! statistics.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use disk::{BlockingIoRunner, locked};
use openraft::async_runtime::WatchReceiver;
use partition_log::LogConfig;
use raft_store::RollingMinuteCounters;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, RaftGroupId, RaftIndex, ReplicaId, TopicId};

use super::apply::replica_log::ReplicaLog;
use super::fetch::read_ahead::ReadAhead;
use super::keys::index_state::IndexedPrefix;
use super::leader_epoch::leader_epoch;
use super::remote::connection::RemoteStorage;
use super::replication_health::{HealthMeasurement, PartitionHealth};
use super::storage::disk_guard::DiskGuard;
use super::storage::wait_for_disk_space::DiskResourceWaiter;
use crate::metadata::Metadata;
use crate::metadata::topic::cleanup_policy::CleanupPolicy;
use crate::metadata::topic::config::TopicConfig;
use crate::raft::{GRPC_LISTENER, RaftGroups, RaftHandle, RaftTimingProfile};
use crate::runtime::TaskFailures;

/// How long a produce response waits for the Raft metrics to show which replicas have persisted the entry.
/// Another task updates the metrics right after the commit.
const REPLICATION_METRICS_TIMEOUT: Duration = Duration::from_millis(5);
/// Retry delay suggested to clients that contacted a replica that is not the leader.
pub(crate) const RETRY_AFTER_MS: u32 = 100;
/// Retry delay suggested to clients when storage is exhausted, which takes longer to resolve.
const STORAGE_FULL_RETRY_AFTER_MS: u32 = 1000;

/// State shared by the handle and the background tasks of one replica.
pub(crate) struct SharedReplicaState {
    pub group: RaftHandle,
    pub groups: RaftGroups,
    pub metadata: Metadata,
    pub log: Arc<ReplicaLog>,
    pub remote: Arc<RemoteStorage>,
    pub io: BlockingIoRunner,
    pub read_ahead: Arc<ReadAhead>,
    pub disk_guard: DiskGuard,
    pub disk_wait: DiskResourceWaiter,
    pub topic: TopicId,
    /// Can change, because a deleted topic may be undeleted under another name.
    pub topic_name: ArcSwap<String>,
    pub partition: PartitionIndex,
    pub id: ReplicaId,
    pub broker: BrokerId,
    pub config: ArcSwap<TopicConfig>,
    /// The topic's cleanup policy (retention and compaction).
    pub cleanup: ArcSwap<CleanupPolicy>,
    /// The part of the log that the key index covers; `None` if the replica has no index at the moment.
    pub indexed: watch::Sender<Option<IndexedPrefix>>,
    /// The newest indexed tombstone that deleted nothing because its key belongs in another partition. Not
    /// persisted. Separate from `indexed`, which is replaced whenever the index assigns its tables.
    pub misplaced_tombstone: Mutex<Option<Offset>>,
    /// Orders `SetLogStart` entries and conditional writes on the leader. Held exclusively while a `SetLogStart`
    /// is in flight, and shared from the check of a conditional write until its proposal. `AppendAt` cannot
    /// compare the log start offset itself, because a replica may advance that offset ahead of the Raft log.
    pub log_start_lock: Arc<tokio::sync::RwLock<()>>,
    /// Number of in-sync replicas, as seen by this leader.
    pub in_sync: AtomicUsize,
    /// Partition health as last measured by this replica while it was the leader.
    pub last_health: HealthMeasurement,
    /// Bytes proposed since the replica was opened; the followers' lag in bytes is computed from it.
    pub proposed_bytes: AtomicU64,
    /// Write statistics for the last minute: entry count, batch count and three latency sums in microseconds.
    /// See `WriteLatencyTotals`.
    pub writes: RollingMinuteCounters<5>,
    /// Number of reads in the last minute that had to wait for the disk.
    pub cold_reads: RollingMinuteCounters<1>,
    /// True once the topic is deleted. Its data is kept, but writes are rejected.
    pub deleted: AtomicBool,
    /// True while the topic is being restored from a backup. Queues deliver none of its records until then.
    pub restoring: AtomicBool,
    /// True from an unclean start until the replica follows a leader or has skipped offsets.
    pub may_lack_records: AtomicBool,
    /// Log settings that do not depend on the topic.
    pub base_log_config: LogConfig,
    /// When this replica became leader; `None` if it is not the leader.
    pub leader_since: Mutex<Option<Instant>>,
    /// Stops the tasks of this replica.
    pub stop: CancellationToken,
}

impl SharedReplicaState {
    pub(crate) fn group_id(&self) -> RaftGroupId {
        self.log.group()
    }

    /// Returns the display name of the partition, such as `orders/3`.
    pub(crate) fn name(&self) -> String {
        format!("{}/{}", self.topic_name.load(), self.partition)
    }

    /// Returns the cluster time for new entries, in Unix milliseconds. It does not follow clocks that are set back,
    /// so it may only be compared with the times of other entries.
    pub(crate) fn now_ms(&self) -> i64 {
        self.groups.peers().time().for_append()
    }

    /// Returns the cluster time that deadlines and the metadata use, in Unix milliseconds.
    pub(crate) fn cluster_time_ms(&self) -> i64 {
        self.groups.peers().time().now_ms()
    }

    pub(crate) fn task_failures(&self) -> &TaskFailures {
        self.groups.task_failures()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.group.is_leader()
    }

    /// Returns the current leader epoch as known to this replica.
    pub(crate) fn epoch(&self) -> LeaderEpoch {
        leader_epoch(self.group.metrics().borrow_watched().current_term)
    }

    /// Returns the partition health as measured by this replica, or `Unknown` if it is not the leader.
    pub(crate) fn health(&self) -> PartitionHealth {
        if !self.is_leader() {
            return PartitionHealth::Unknown;
        }
        let term = self.group.metrics().borrow_watched().current_term;
        self.last_health.get(term)
    }

    /// Returns true if this replica is the leader but cannot commit because a majority is down. Called for
    /// every write.
    pub(crate) fn lacks_majority(&self) -> bool {
        self.last_health.last() == PartitionHealth::NoMajority && self.health() == PartitionHealth::NoMajority
    }

    /// Returns the definite error for a request that needs a majority while the majority is down.
    pub(crate) fn no_majority_error(&self) -> ApiError {
        let message = format!("partition {} has no majority of its replicas available", self.name());
        ApiError::new(ErrorCode::NotEnoughReplicas, message)
            .reason("the brokers that host the other replicas are down")
            .retry_after_ms(RETRY_AFTER_MS)
    }

    /// Returns an error if this replica cannot store records because disk space or file descriptors are
    /// exhausted, whether or not it is the leader.
    pub(crate) fn storage_error(&self) -> Option<ApiError> {
        let reject = |message: String, reason: String| {
            let error = ApiError::new(ErrorCode::StorageFull, message).reason(reason);
            Some(error.retry_after_ms(STORAGE_FULL_RETRY_AFTER_MS))
        };
        if self.disk_guard.rejects_produce() {
            let reason =
                "produce requests are rejected before the disk fills up; reads are still served".to_owned();
            return reject(format!("broker {} is low on disk space", self.broker), reason);
        }
        if self.disk_wait.is_stalled()
            || (self.disk_guard.lacks_descriptors() && !self.log.reader().has_active_segment())
        {
            let (topic, partition) = (self.topic_name.load(), self.partition);
            let message = format!(
                "broker {} is temporarily unable to store records for {topic}/{partition}",
                self.broker
            );
            return reject(message, self.disk_guard.problem().unwrap_or_default());
        }
        None
    }

    /// Records whether this replica is the leader. Returns true if its leadership may have changed.
    pub(crate) fn update_leadership(&self, is_leader: bool) -> bool {
        let mut since = locked(&self.leader_since);
        if is_leader == since.is_some() {
            // A leader that is re-elected in a new term also counts as a change. This is rare.
            return is_leader;
        }
        *since = is_leader.then(Instant::now);
        true
    }

    pub(crate) fn record_proposed_bytes(&self, bytes: usize) {
        self.proposed_bytes.fetch_add(u64::try_from(bytes).unwrap_or(0), Ordering::Relaxed);
    }

    /// Returns true if a quorum acknowledged this leader recently enough that its lease does not need
    /// renewal.
    fn has_fresh_lease(&self) -> bool {
        use openraft::Instant as _;
        let metrics = self.group.metrics();
        let acked = metrics.borrow_watched().last_quorum_acked;
        acked.is_some_and(|acked| {
            acked.elapsed() < Duration::from_millis(RaftTimingProfile::Partition.lease_ms() / 2)
        })
    }

    /// Renews the leader lease if the group has been idle. A failure surfaces in the next proposal.
    pub(crate) async fn renew_lease(&self, max_wait: Duration) {
        if self.has_fresh_lease() {
            return;
        }
        let renewal =
            timeout(max_wait, self.groups.ensure_lease(self.group_id(), RaftTimingProfile::Partition)).await;
        if let Ok(Err(error)) = renewal {
            tracing::debug!(raft_group = %self.group_id(), error = %error, "failed to renew leader lease");
        }
    }

    /// Returns the error for a request to a replica that is not the leader. Includes the leader's address if
    /// it is known.
    pub(crate) fn not_leader_error(&self, leader_hint: Option<u64>) -> ApiError {
        let image = self.metadata.image();
        let partition = image.partition(self.topic, self.partition);
        let leader_hint = leader_hint.or_else(|| Some(self.groups.successor_if_impaired(self.group_id())?.0));
        let (leader, term) = {
            let metrics = self.group.metrics();
            let current = metrics.borrow_watched();
            (leader_hint.or(current.current_leader), current.current_term)
        };
        let leader = leader.map(ReplicaId).filter(|leader| *leader != self.id);
        let raft_leader = leader.and_then(|leader| partition.and_then(|partition| partition.replica(leader)));
        let image_leader = partition.and_then(|partition| partition.leader_broker());
        let broker = raft_leader
            .map(|replica| replica.broker)
            .or(image_leader)
            .filter(|broker| *broker != self.broker);
        let name = self.name();
        match broker.and_then(|broker| image.broker(broker)) {
            Some(entry) => {
                let epoch =
                    leader_epoch(term).max(partition.map_or(LeaderEpoch(0), |known| known.leader_epoch));
                ApiError::new(
                    ErrorCode::NotLeader,
                    format!("broker {} is not the leader of {name}", self.broker),
                )
                .reason(format!("the current leader is broker {}", entry.id))
                .leader(entry.leader_hint(GRPC_LISTENER, epoch))
            }
            None => ApiError::new(ErrorCode::NoLeader, format!("partition {name} currently has no leader"))
                .reason("a leader election is in progress, or too few replicas are available")
                .retry_after_ms(RETRY_AFTER_MS),
        }
    }

    /// Returns the error for a request to a replica that is stopping or has stopped.
    pub(crate) fn stopped_error(&self) -> ApiError {
        ApiError::new(
            ErrorCode::Unavailable,
            format!("partition {} is not available on this broker", self.name()),
        )
        .reason("the replica is stopping")
        .retry_after_ms(RETRY_AFTER_MS)
    }

    /// Returns the brokers that have persisted the entry at `index`, according to Raft's replication
    /// progress. The entry is committed, so a majority must have it. Waits briefly if the metrics do not show
    /// that yet.
    pub(crate) async fn brokers_with_entry(&self, index: RaftIndex) -> Vec<BrokerId> {
        let deadline = Instant::now() + REPLICATION_METRICS_TIMEOUT;
        let mut metrics = self.group.metrics();
        loop {
            let (brokers, has_majority) = {
                let current = metrics.borrow_and_update();
                let members = current.membership_config.membership();
                let voters = members.voter_ids().count();
                let brokers: Vec<BrokerId> = current
                    .replication
                    .iter()
                    .flatten()
                    .filter(|(_, matched)| matched.is_some_and(|matched| matched.index >= index.0))
                    .filter_map(|(replica, _)| members.get_node(replica))
                    .map(|node| BrokerId(node.broker))
                    .collect();
                let has_majority = brokers.len() > voters / 2;
                (brokers, has_majority)
            };
            if has_majority || !matches!(timeout_at(deadline, metrics.changed()).await, Ok(Ok(()))) {
                return brokers;
            }
        }
    }
}
