//! Describes partition replicas by querying the brokers that host them, and transfers partition leadership.

use std::collections::BTreeSet;
use std::time::Duration;

use engine::metadata::image::{MetadataImage, Partition, Replica, Topic};
use engine::raft::{RaftGroupError, RaftGroupStatus, RaftRole, ServiceState};
use engine::security::ResourceKind;
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, ReplicaId, TopicPartition};

use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::routing::{describe_brokers, replica_lookup};
use crate::{Api, Operation, RequestContext, count};

/// Timeout of a leadership transfer if the caller specifies none.
const DEFAULT_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Upper bound on the timeout of a leadership transfer.
const MAX_TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of partitions that one request may list.
const MAX_REQUESTED_PARTITIONS: usize = 10_000;

/// Selects the replicas to describe.
#[derive(Debug, Clone, Default)]
pub struct DescribePartitionsRequest {
    /// The topic name; `None` selects all topics.
    pub topic: Option<String>,
    /// The partitions of the topic; an empty list selects all of them.
    pub partitions: Vec<PartitionIndex>,
    /// If true, describes only the replicas on the broker that receives the request.
    pub local_only: bool,
}

/// The state of one replica, as reported by the broker that hosts it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaDescription {
    /// The partition that the replica belongs to.
    pub topic_partition: TopicPartition,
    /// The broker that hosts the replica.
    pub broker: BrokerId,
    /// The replica's id in the partition's Raft group.
    pub id: ReplicaId,
    /// The replica's role in the Raft group.
    pub role: ReplicaRole,
    /// The replica's Raft term and log indexes.
    pub raft: RaftTermAndIndexes,
    /// The voters of the Raft group, as known to this replica.
    pub voters: Vec<ReplicaId>,
    /// The log start offset: the first offset that the replica stores.
    pub log_start: Offset,
    /// The first offset that is not readable yet.
    pub last_stable_offset: Offset,
    /// Total size of the replica's local segments, in bytes.
    pub size_bytes: u64,
    /// Number of segments.
    pub segments: u32,
    /// The first offset that is read from the disk instead of remote storage.
    pub local_start: Offset,
    /// The offset after the last remote segment, if there is one.
    pub remote_end: Option<Offset>,
    /// Total size of the partition's remote segments, in bytes.
    pub remote_bytes: u64,
    /// The offset up to which the replica's log is compacted on disk.
    pub compacted_to: Offset,
    /// Bytes appended since the last compaction round was started.
    pub dirty_bytes: u64,
    /// Why the replica is not running or its state is unknown; empty if there is no error.
    pub error: String,
    /// True if the replica's data is corrupt, so that it will never run again.
    pub lost: bool,
    /// True if the hosting broker responded.
    pub broker_responded: bool,
}

/// The term and log indexes of a Raft replica. A value of 0 means none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RaftTermAndIndexes {
    /// The current term.
    pub term: u64,
    /// Index of the last log entry.
    pub last_log_index: u64,
    /// Index of the last entry that the replica knows to be committed.
    pub committed: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Index of the last purged entry.
    pub purged: u64,
    /// Term of the last log entry.
    pub last_term: u64,
    /// The commit index last received from the leader, even if the replica does not have that entry.
    pub leader_commit_index: u64,
}

/// The role of a replica in its Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaRole {
    /// Accepts writes and replicates them.
    Leader,
    /// Replicates the leader's log and votes in elections.
    Follower,
    /// Is requesting votes to become leader.
    Candidate,
    /// Replicates the leader's log but does not vote.
    Learner,
    /// Is not running.
    Stopped,
}

impl ReplicaRole {
    const ALL: [Self; 5] = [Self::Leader, Self::Follower, Self::Candidate, Self::Learner, Self::Stopped];

    /// Returns the name shown to users.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
            Self::Stopped => "stopped",
        }
    }

    /// Parses a name returned by [`ReplicaRole::name`].
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.name() == name)
    }
}

impl From<RaftRole> for ReplicaRole {
    fn from(role: RaftRole) -> Self {
        match role {
            RaftRole::Leader => Self::Leader,
            RaftRole::Follower => Self::Follower,
            RaftRole::Candidate => Self::Candidate,
            RaftRole::Learner => Self::Learner,
            RaftRole::Stopped => Self::Stopped,
        }
    }
}

/// A request to transfer the leadership of a partition. The request's deadline bounds the wait for the new
/// leader.
#[derive(Debug, Clone)]
pub struct TransferLeaderRequest {
    /// The partition.
    pub topic_partition: TopicPartition,
    /// The broker that should become leader; `None` selects the preferred leader.
    pub to: Option<BrokerId>,
}

/// The current leader of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionLeader {
    /// The broker that leads the partition.
    pub broker: BrokerId,
    /// The leader epoch.
    pub epoch: LeaderEpoch,
}

/// Returns the timeout of a leadership transfer: the requested timeout capped at the maximum, or the default
/// if none was requested.
#[must_use]
pub(super) fn leader_transfer_timeout(requested: Option<Duration>) -> Duration {
    requested.unwrap_or(DEFAULT_TRANSFER_TIMEOUT).min(MAX_TRANSFER_TIMEOUT)
}

impl Api {
    /// Returns the state of every replica of the requested partitions. If a broker does not respond, each of
    /// its replicas carries an error.
    pub fn describe_partitions(
        &self,
        context: &RequestContext,
        request: DescribePartitionsRequest,
    ) -> BoxFuture<'_, Result<Vec<ReplicaDescription>, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(
            self.access.admit(
                &context,
                Operation::DescribePartitions,
                &request.topic.iter().map(String::as_str).collect::<Vec<_>>(),
            ),
            async move {
                let image = self.access.deps().metadata.image();
                let (request, mut selected) = (&request, select_partitions(&image, &request)?);
                let is_visible = |topic: &str| self.access.may_describe(&context, ResourceKind::Topic, topic);
                selected.retain(|(topic, _)| request.topic.is_some() || is_visible(&topic.name));
                if request.local_only {
                    let mut local = self.describe_local(request);
                    local.retain(|replica| {
                        request.topic.is_some() || is_visible(&replica.topic_partition.topic)
                    });
                    return Ok(local);
                }
                Ok(self.collect_replicas(&selected, request, deadline).await)
            },
        )
    }

    /// Collects the state of all replicas of the selected partitions from the brokers that host them.
    pub(crate) async fn collect_replicas(
        &self,
        selected: &SelectedPartitions<'_>,
        request: &DescribePartitionsRequest,
        deadline: Instant,
    ) -> Vec<ReplicaDescription> {
        let hosts: BTreeSet<BrokerId> = selected
            .iter()
            .flat_map(|(_, partition)| partition.all_replicas())
            .map(|replica| replica.broker)
            .collect();
        let requests = hosts.into_iter().map(|broker| async move {
            if broker == self.access.broker_id {
                return (broker, Ok(self.describe_local(request)));
            }
            (broker, self.request_replicas(broker, request, deadline).await)
        });
        let mut replicas = Vec::new();
        for (broker, response) in join_all(requests).await {
            match response {
                Ok(described) => replicas.extend(described),
                Err(error) => replicas.extend(unreachable_replicas(selected, broker, &error)),
            }
        }
        replicas
            .sort_by(|a, b| (&a.topic_partition, a.broker, a.id).cmp(&(&b.topic_partition, b.broker, b.id)));
        replicas
    }

    /// Describes the requested replicas that this broker hosts.
    pub(crate) fn describe_local(&self, request: &DescribePartitionsRequest) -> Vec<ReplicaDescription> {
        let image = self.access.deps().metadata.image();
        // A topic or partition that this broker does not know yet has no local replicas.
        let selected = select_partitions(&image, request).unwrap_or_default();
        let mut replicas = Vec::new();
        for (topic, partition) in selected {
            for replica in partition.all_replicas().filter(|replica| replica.broker == self.access.broker_id)
            {
                let mut description = placeholder_description(topic, partition, replica);
                match self.access.deps().groups.status(partition.group) {
                    Some(raft) if raft.replica == replica.id => fill_raft_status(&mut description, &raft),
                    _ => "the replica is not running on this broker".clone_into(&mut description.error),
                }
                description.broker_responded = true;
                description.lost = self.access.deps().partitions.is_lost(partition.group, replica.id);
                let log = self.access.deps().wal.group_state(partition.group.0);
                if let Some(log) = log.filter(|log| log.replica == replica.id.0) {
                    description.lost |= log.corrupt;
                    let (last, flushed) = (log.last.unwrap_or_default(), log.flush_mark.unwrap_or_default());
                    description.raft.last_term = last.term;
                    if image.can_reinstate(partition, replica) {
                        (description.raft.last_log_index, description.raft.applied) =
                            (last.index, flushed.applied.index);
                        description.last_stable_offset = Offset(flushed.next_offset);
                    }
                }
                if let Some(replica) = self.access.deps().partitions.get(topic.id, partition.index) {
                    let log = replica.status();
                    (description.log_start, description.last_stable_offset) =
                        (log.log_start, log.last_stable_offset);
                    (description.size_bytes, description.segments) = (log.size_bytes, count(log.segments));
                    let remote = replica.remote_segments();
                    description.local_start = replica.local_start();
                    (description.remote_end, description.remote_bytes) = (remote.end(), remote.size_bytes());
                    let compaction = replica.compaction_status();
                    (description.compacted_to, description.dirty_bytes) =
                        (compaction.state.completed.end, compaction.dirty_bytes);
                }
                replicas.push(description);
            }
        }
        replicas
    }

    /// Transfers the leadership of a partition to the given broker, or by default to the preferred leader.
    /// The request is forwarded to the current leader.
    ///
    /// # Errors
    /// `UnknownTopic`, `UnknownPartition`, `UnknownBroker` or `NoLeader`; `InvalidRequest` if the target
    /// broker hosts no replica; `Conflict` if the target replica is lagging; `OutcomeUnknown` if the deadline
    /// passes.
    pub fn transfer_leader(
        &self,
        context: &RequestContext,
        request: TransferLeaderRequest,
    ) -> BoxFuture<'_, Result<PartitionLeader, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access
                .admit(context, Operation::TransferLeader, &[CLUSTER_RESOURCE])
                .map(|audit| audit.with_detail(request.topic_partition.to_string())),
            async move {
                let image = self.access.deps().metadata.image();
                let (topic, partition, _) = resolve_transfer_target(&image, &request)?;
                match self.routing.leader_of(partition) {
                    Some(leader) if leader == self.access.broker_id => {
                        self.transfer_leader_local(&request, deadline).await
                    }
                    Some(leader) => self.request_leader_transfer(leader, &request, deadline).await,
                    None => Err(replica_lookup::redirect_to_leader(&image, topic, partition)),
                }
            },
        )
    }

    /// Like [`Api::transfer_leader`], executed on the current leader.
    pub(crate) async fn transfer_leader_local(
        &self,
        request: &TransferLeaderRequest,
        deadline: Instant,
    ) -> Result<PartitionLeader, ApiError> {
        let image = self.access.deps().metadata.image();
        let (topic, partition, to) = resolve_transfer_target(&image, request)?;
        let group = partition.group;
        if to.broker != self.access.broker_id {
            let obstacle = match self.access.deps().groups.peers().service_state(to.broker) {
                ServiceState::Demoted => Some("is slow or stopping"),
                ServiceState::Withdrawn(_) => Some("has withdrawn"),
                _ => None,
            };
            if let Some(obstacle) = obstacle {
                let message =
                    format!("broker {} {obstacle} and would give up the leadership again", to.broker);
                return Err(ApiError::new(ErrorCode::Conflict, message)
                    .hint("retry when the cluster's health no longer reports the broker"));
            }
            let _transfer = match self.access.deps().partitions.by_group(group) {
                Some(replica) => Some(replica.transfer_subscribers.prepare(replica.group()).await),
                None => None,
            };
            let timeout = deadline.saturating_duration_since(Instant::now());
            let result = self.access.deps().groups.transfer_leadership(group, to.id, timeout).await;
            match result {
                // The leader may have made the same transfer by itself in the meantime.
                Err(RaftGroupError::NotLeader(_)) if self.routing.leader_of(partition) == Some(to.broker) => {
                }
                result => result.map_err(|error| transfer_error(topic, partition, &error))?,
            }
        }
        let term = self.access.deps().groups.status(group).map_or(0, |status| status.term);
        let successor = self.routing.wait_for_image(deadline, |image| {
            let (_, partition) = image.group(group)?;
            partition
                .leader_broker()
                .filter(|_| u64::from(partition.leader_epoch.0) >= term)
                .zip(Some(partition.leader_epoch))
        });
        match successor.await {
            Some((leader, epoch)) if leader == to.broker => Ok(PartitionLeader { broker: to.broker, epoch }),
            Some((leader, _)) => {
                Err(transfer_error(topic, partition, &RaftGroupError::TransferOvertaken { leader }))
            }
            None => {
                let message = format!(
                    "broker {} has not been confirmed as the leader of {}/{} yet",
                    to.broker, topic.name, partition.index
                );
                Err(ApiError::new(ErrorCode::OutcomeUnknown, message)
                    .hint("describe the partition again shortly to see its leader"))
            }
        }
    }
}

pub(crate) type SelectedPartitions<'a> = Vec<(&'a Topic, &'a Partition)>;

fn select_partitions<'a>(
    image: &'a MetadataImage,
    request: &DescribePartitionsRequest,
) -> Result<SelectedPartitions<'a>, ApiError> {
    if request.partitions.len() > MAX_REQUESTED_PARTITIONS {
        return Err(ApiError::new(
            ErrorCode::InvalidRequest,
            format!("too many partitions in the request: the maximum is {MAX_REQUESTED_PARTITIONS}"),
        ));
    }
    let Some(name) = &request.topic else {
        let all = image
            .live_topics()
            .flat_map(|topic| topic.partitions.iter().map(move |entry| (&**topic, &**entry)));
        return Ok(all.collect());
    };
    let topic = replica_lookup::topic(image, name)?;
    if request.partitions.is_empty() {
        return Ok(topic.partitions.iter().map(|entry| (&**topic, &**entry)).collect());
    }
    let requested = request.partitions.iter().map(|index| {
        let partition = replica_lookup::partition(topic, *index)?;
        Ok((&**topic, &**partition))
    });
    requested.collect()
}

/// Returns a placeholder description that contains only the replica's identity.
fn placeholder_description(topic: &Topic, partition: &Partition, replica: Replica) -> ReplicaDescription {
    ReplicaDescription {
        topic_partition: describe_brokers::topic_partition(topic, partition),
        broker: replica.broker,
        id: replica.id,
        role: ReplicaRole::Stopped,
        raft: RaftTermAndIndexes::default(),
        voters: Vec::new(),
        log_start: Offset(0),
        last_stable_offset: Offset(0),
        size_bytes: 0,
        local_start: Offset(0),
        remote_end: None,
        remote_bytes: 0,
        compacted_to: Offset(0),
        dirty_bytes: 0,
        segments: 0,
        error: String::new(),
        lost: false,
        broker_responded: false,
    }
}

fn unreachable_replicas(
    selected: &SelectedPartitions<'_>,
    broker: BrokerId,
    error: &ApiError,
) -> Vec<ReplicaDescription> {
    let hosted = selected.iter().filter_map(|(topic, partition)| {
        let replica = partition.all_replicas().find(|replica| replica.broker == broker)?;
        Some(ReplicaDescription {
            error: error.message.clone(),
            ..placeholder_description(topic, partition, replica)
        })
    });
    hosted.collect()
}

fn fill_raft_status(description: &mut ReplicaDescription, raft: &RaftGroupStatus) {
    description.role = raft.role.into();
    description.raft = RaftTermAndIndexes {
        term: raft.term,
        last_log_index: raft.last_index.unwrap_or_default(),
        committed: raft.committed.unwrap_or_default(),
        applied: raft.applied.unwrap_or_default(),
        purged: raft.purged.unwrap_or_default(),
        last_term: 0,
        leader_commit_index: raft.leader_committed.unwrap_or_default(),
    };
    description.voters =
        raft.members.iter().filter(|member| member.is_voter).map(|member| member.replica).collect();
    if let Err(reason) = &raft.running {
        description.error.clone_from(reason);
    }
}

type LeaderTransferTarget<'a> = (&'a Topic, &'a Partition, Replica);

fn resolve_transfer_target<'a>(
    image: &'a MetadataImage,
    request: &TransferLeaderRequest,
) -> Result<LeaderTransferTarget<'a>, ApiError> {
    let topic = replica_lookup::topic(image, &request.topic_partition.topic)?;
    let partition = replica_lookup::partition(topic, request.topic_partition.partition)?;
    let to = match request.to {
        Some(broker) => {
            image.broker(broker).ok_or_else(|| describe_brokers::unknown_broker(broker))?;
            partition.replicas.iter().find(|replica| replica.broker == broker).copied().ok_or_else(|| {
                let message = format!("broker {broker} has no replica of {}/{}", topic.name, partition.index);
                let hosts: Vec<String> =
                    partition.replicas.iter().map(|replica| replica.broker.to_string()).collect();
                // `NotReplica` would make the client retry on another broker, but here the request itself
                // names the wrong broker.
                ApiError::new(ErrorCode::InvalidRequest, message)
                    .reason(format!("the replicas are on these brokers: {}", hosts.join(", ")))
                    .hint("choose a broker that hosts a replica of the partition")
            })?
        }
        None => partition.replica(partition.preferred).ok_or_else(|| {
            ApiError::new(ErrorCode::Internal, "the preferred leader is not a replica of the partition")
        })?,
    };
    Ok((topic, partition, to))
}

fn transfer_error(topic: &Topic, partition: &Partition, error: &RaftGroupError) -> ApiError {
    let name = format!("{}/{}", topic.name, partition.index);
    let code = match error {
        RaftGroupError::NotLeader(_) | RaftGroupError::NotRunning(_) => ErrorCode::NotLeader,
        RaftGroupError::IneligibleTarget { .. } | RaftGroupError::TransferOvertaken { .. } => {
            ErrorCode::Conflict
        }
        RaftGroupError::Timeout(_) => ErrorCode::OutcomeUnknown,
        RaftGroupError::AlreadyOpen(_) | RaftGroupError::Wal { .. } | RaftGroupError::Stopped { .. } => {
            ErrorCode::Unavailable
        }
    };
    ApiError::new(code, format!("failed to transfer the leadership of {name}")).reason(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::metadata::command::Command;
    use engine::metadata::state::test_fixture::{MetadataFixture, new_topic};

    #[test]
    fn transfer_target_must_host_a_replica() {
        let mut cluster = MetadataFixture::with_brokers(3);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 1)));
        let image = cluster.state.image();
        let host = image.topic("t").unwrap().partitions[0].replicas[0].broker;
        let resolve = |to: u32| {
            let topic_partition = TopicPartition { topic: "t".into(), partition: PartitionIndex(0) };
            let request = TransferLeaderRequest { topic_partition, to: Some(BrokerId(to)) };
            resolve_transfer_target(image, &request).map(|(_, _, replica)| replica.broker)
        };
        for broker in 1..=3 {
            match resolve(broker) {
                Ok(to) => assert_eq!((to, BrokerId(broker)), (host, host)),
                Err(error) => {
                    assert_ne!(BrokerId(broker), host);
                    assert!(error.code == ErrorCode::InvalidRequest && !error.retriable(), "{error}");
                    assert!(error.to_string().contains(&format!("on these brokers: {host}")), "{error}");
                }
            }
        }
        assert_eq!(resolve(9).unwrap_err().code, ErrorCode::UnknownBroker);
    }
}
