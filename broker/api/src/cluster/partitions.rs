//! Describes partition replicas by querying the brokers that host them, and transfers partition leadership.

use std::collections::BTreeSet;
use std::time::Duration;

use engine::metadata::image::{MetadataImage, Partition, Replica, Topic};
use engine::raft::{GroupError, GroupStatus, Role};
use engine::security::ResourceKind;
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, ReplicaId, TopicPartition};

use crate::access::rights::CLUSTER;
use crate::routes::{brokers, route};
use crate::{Api, Operation, RequestContext, count};

/// Timeout of a leadership transfer if the caller specifies none.
const TRANSFER_WITHIN: Duration = Duration::from_secs(5);
/// Upper bound on the timeout of a leadership transfer.
const TRANSFER_WITHIN_MAX: Duration = Duration::from_secs(60);
/// Maximum number of partitions that one request may list.
const ASKED_MAX: usize = 10_000;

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
    pub of: TopicPartition,
    /// The broker that hosts the replica.
    pub broker: BrokerId,
    /// The replica's id in the partition's Raft group.
    pub id: ReplicaId,
    /// The replica's role in the Raft group.
    pub role: ReplicaRole,
    /// The replica's Raft term and log indexes.
    pub raft: RaftPosition,
    /// The voters of the Raft group, as known to this replica.
    pub voters: Vec<ReplicaId>,
    /// The log start offset: the first offset that the replica stores.
    pub log_start: Offset,
    /// The high watermark: the first offset that is not readable yet.
    pub high_watermark: Offset,
    /// Total size of the replica's segments, in bytes.
    pub size_bytes: u64,
    /// Number of segments.
    pub segments: u32,
    /// The offset up to which the replica's log is compacted on disk.
    pub compacted_to: Offset,
    /// Bytes appended since the last compaction round was started.
    pub dirty_bytes: u64,
    /// Why the replica is not running or its state is unknown; empty if there is no error.
    pub error: String,
    /// True if the replica's data is corrupt, so that it will never run again.
    pub lost: bool,
    /// True if the hosting broker responded.
    pub answers: bool,
}

/// The term and log indexes of a Raft replica. A value of 0 means none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RaftPosition {
    /// The current term.
    pub term: u64,
    /// Index of the last log entry.
    pub last_log: u64,
    /// Index of the last entry that the replica knows to be committed.
    pub committed: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Index of the last purged entry.
    pub purged: u64,
    /// Term of the last log entry.
    pub last_term: u64,
    /// The commit index last received from the leader, even if the replica does not have that entry.
    pub told_committed: u64,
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

impl From<Role> for ReplicaRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Leader => Self::Leader,
            Role::Follower => Self::Follower,
            Role::Candidate => Self::Candidate,
            Role::Learner => Self::Learner,
            Role::Stopped => Self::Stopped,
        }
    }
}

/// A request to transfer the leadership of a partition. The request's deadline bounds the wait for the new
/// leader.
#[derive(Debug, Clone)]
pub struct TransferLeaderRequest {
    /// The partition.
    pub of: TopicPartition,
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
pub fn transfer_within(asked: Option<Duration>) -> Duration {
    asked.unwrap_or(TRANSFER_WITHIN).min(TRANSFER_WITHIN_MAX)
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
        self.serve(
            self.admit(
                &context,
                Operation::DescribePartitions,
                &request.topic.iter().map(String::as_str).collect::<Vec<_>>(),
            ),
            async move {
                let image = self.parts().metadata.image();
                let (request, mut wanted) = (&request, wanted(&image, &request)?);
                let seen = |topic: &str| self.sees(&context, ResourceKind::Topic, topic);
                wanted.retain(|(topic, _)| request.topic.is_some() || seen(&topic.name));
                if request.local_only {
                    let mut local = self.describe_local(request);
                    local.retain(|replica| request.topic.is_some() || seen(&replica.of.topic));
                    return Ok(local);
                }
                Ok(self.ask_all(&wanted, request, deadline).await)
            },
        )
    }

    /// Collects the state of all replicas of the selected partitions from the brokers that host them.
    pub(crate) async fn ask_all(
        &self,
        wanted: &Wanted<'_>,
        request: &DescribePartitionsRequest,
        deadline: Instant,
    ) -> Vec<ReplicaDescription> {
        let carriers: BTreeSet<BrokerId> = wanted
            .iter()
            .flat_map(|(_, partition)| partition.all_replicas())
            .map(|replica| replica.broker)
            .collect();
        let asked = carriers.into_iter().map(|broker| async move {
            if broker == self.me {
                return (broker, Ok(self.describe_local(request)));
            }
            (broker, self.ask_replicas(broker, request, deadline).await)
        });
        let mut replicas = Vec::new();
        for (broker, answer) in join_all(asked).await {
            match answer {
                Ok(answered) => replicas.extend(answered),
                Err(error) => replicas.extend(unanswered(wanted, broker, &error)),
            }
        }
        replicas.sort_by(|a, b| (&a.of, a.broker, a.id).cmp(&(&b.of, b.broker, b.id)));
        replicas
    }

    /// Describes the requested replicas that this broker hosts.
    pub(crate) fn describe_local(&self, request: &DescribePartitionsRequest) -> Vec<ReplicaDescription> {
        let image = self.parts().metadata.image();
        // A topic or partition that this broker does not know yet has no local replicas.
        let wanted = wanted(&image, request).unwrap_or_default();
        let mut replicas = Vec::new();
        for (topic, partition) in wanted {
            for replica in partition.all_replicas().filter(|replica| replica.broker == self.me) {
                let mut found = stopped(topic, partition, replica);
                match self.parts().groups.status(partition.group) {
                    Some(raft) if raft.replica == replica.id => fill_raft(&mut found, &raft),
                    _ => "the replica is not running on this broker".clone_into(&mut found.error),
                }
                found.answers = true;
                if let Some(log) = self.parts().wal.found(partition.group.0) {
                    found.lost = log.replica == replica.id.0 && log.damaged;
                    found.raft.last_term = log.last.map_or(0, |last| last.term);
                }
                if let Some(replica) = self.parts().partitions.get(topic.id, partition.index) {
                    let log = replica.status();
                    (found.log_start, found.high_watermark) = (log.log_start, log.high_watermark);
                    (found.size_bytes, found.segments) = (log.size_bytes, count(log.segments));
                    let compaction = replica.compaction();
                    (found.compacted_to, found.dirty_bytes) =
                        (compaction.state.done.upto, compaction.dirty_bytes);
                }
                replicas.push(found);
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
        self.serve(self.admit(context, Operation::TransferLeader, &[CLUSTER]), async move {
            let image = self.parts().metadata.image();
            let (topic, partition, _) = target(&image, &request)?;
            match self.leader_of(partition) {
                Some(leader) if leader == self.me => self.transfer_here(&request, deadline).await,
                Some(leader) => self.ask_transfer(leader, &request, deadline).await,
                None => Err(route::elsewhere(&image, topic, partition)),
            }
        })
    }

    /// Like [`Api::transfer_leader`], executed on the current leader.
    pub(crate) async fn transfer_here(
        &self,
        request: &TransferLeaderRequest,
        deadline: Instant,
    ) -> Result<PartitionLeader, ApiError> {
        let image = self.parts().metadata.image();
        let (topic, partition, to) = target(&image, request)?;
        let group = partition.group;
        if to.broker != self.me {
            let within = deadline.saturating_duration_since(Instant::now());
            let moved = self.parts().groups.transfer(group, to.id, within).await;
            moved.map_err(|error| refused(topic, partition, &error))?;
        }
        let led = self.wait_image(deadline, |image| {
            let (_, partition) = image.group(group)?;
            (partition.leader == Some(to.id)).then_some(partition.leader_epoch)
        });
        match led.await {
            Some(epoch) => Ok(PartitionLeader { broker: to.broker, epoch }),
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

pub(crate) type Wanted<'a> = Vec<(&'a Topic, &'a Partition)>;

fn wanted<'a>(image: &'a MetadataImage, request: &DescribePartitionsRequest) -> Result<Wanted<'a>, ApiError> {
    if request.partitions.len() > ASKED_MAX {
        return Err(ApiError::new(
            ErrorCode::InvalidRequest,
            format!("too many partitions in the request: the maximum is {ASKED_MAX}"),
        ));
    }
    let Some(name) = &request.topic else {
        let all =
            image.live_topics().flat_map(|topic| topic.partitions.iter().map(move |one| (&**topic, &**one)));
        return Ok(all.collect());
    };
    let topic = route::topic(image, name)?;
    if request.partitions.is_empty() {
        return Ok(topic.partitions.iter().map(|one| (&**topic, &**one)).collect());
    }
    let named = request.partitions.iter().map(|index| {
        let partition = route::partition(topic, *index)?;
        Ok((&**topic, &**partition))
    });
    named.collect()
}

/// Returns a placeholder description that contains only the replica's identity.
fn stopped(topic: &Topic, partition: &Partition, replica: Replica) -> ReplicaDescription {
    ReplicaDescription {
        of: brokers::name_of(topic, partition),
        broker: replica.broker,
        id: replica.id,
        role: ReplicaRole::Stopped,
        raft: RaftPosition::default(),
        voters: Vec::new(),
        log_start: Offset(0),
        high_watermark: Offset(0),
        size_bytes: 0,
        compacted_to: Offset(0),
        dirty_bytes: 0,
        segments: 0,
        error: String::new(),
        lost: false,
        answers: false,
    }
}

fn unanswered(wanted: &Wanted<'_>, broker: BrokerId, error: &ApiError) -> Vec<ReplicaDescription> {
    let carried = wanted.iter().filter_map(|(topic, partition)| {
        let replica = partition.all_replicas().find(|replica| replica.broker == broker)?;
        Some(ReplicaDescription { error: error.message.clone(), ..stopped(topic, partition, replica) })
    });
    carried.collect()
}

fn fill_raft(found: &mut ReplicaDescription, raft: &GroupStatus) {
    found.role = raft.role.into();
    found.raft = RaftPosition {
        term: raft.term,
        last_log: raft.last_index.unwrap_or_default(),
        committed: raft.committed.unwrap_or_default(),
        applied: raft.applied.unwrap_or_default(),
        purged: raft.purged.unwrap_or_default(),
        last_term: 0,
        told_committed: raft.told_committed.unwrap_or_default(),
    };
    found.voters = raft.members.iter().filter(|member| member.votes).map(|member| member.replica).collect();
    if let Err(reason) = &raft.running {
        found.error.clone_from(reason);
    }
}

type Target<'a> = (&'a Topic, &'a Partition, Replica);

fn target<'a>(image: &'a MetadataImage, request: &TransferLeaderRequest) -> Result<Target<'a>, ApiError> {
    let topic = route::topic(image, &request.of.topic)?;
    let partition = route::partition(topic, request.of.partition)?;
    let to = match request.to {
        Some(broker) => {
            image.broker(broker).ok_or_else(|| brokers::unknown_broker(broker))?;
            partition.replicas.iter().find(|replica| replica.broker == broker).copied().ok_or_else(|| {
                let message = format!("broker {broker} has no replica of {}/{}", topic.name, partition.index);
                let have: Vec<String> =
                    partition.replicas.iter().map(|replica| replica.broker.to_string()).collect();
                // `NotReplica` would make the client retry on another broker, but here the request itself
                // names the wrong broker.
                ApiError::new(ErrorCode::InvalidRequest, message)
                    .reason(format!("the replicas are on these brokers: {}", have.join(", ")))
                    .hint("choose a broker that hosts a replica of the partition")
            })?
        }
        None => partition.replica(partition.preferred).ok_or_else(|| {
            ApiError::new(ErrorCode::Internal, "the preferred leader is not a replica of the partition")
        })?,
    };
    Ok((topic, partition, to))
}

fn refused(topic: &Topic, partition: &Partition, error: &GroupError) -> ApiError {
    let name = format!("{}/{}", topic.name, partition.index);
    let code = match error {
        GroupError::NotLeader(_) | GroupError::NotHere(_) => ErrorCode::NotLeader,
        GroupError::Unfit { .. } => ErrorCode::Conflict,
        GroupError::Timeout(_) => ErrorCode::OutcomeUnknown,
        GroupError::Open(_) | GroupError::Wal { .. } | GroupError::Stopped { .. } => ErrorCode::Unavailable,
    };
    ApiError::new(code, format!("failed to transfer the leadership of {name}")).reason(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::metadata::command::Command;
    use engine::metadata::state::testing::{Cluster, create};

    #[test]
    fn only_a_broker_with_a_replica_can_be_told_to_lead() {
        let mut cluster = Cluster::of(3);
        cluster.fine(Command::CreateTopic(create(1, "t", 1, 1)));
        let image = cluster.state.image();
        let carrier = image.topic("t").unwrap().partitions[0].replicas[0].broker;
        let ask = |to: u32| {
            let of = TopicPartition { topic: "t".into(), partition: PartitionIndex(0) };
            let request = TransferLeaderRequest { of, to: Some(BrokerId(to)) };
            target(image, &request).map(|(_, _, replica)| replica.broker)
        };
        for broker in 1..=3 {
            match ask(broker) {
                Ok(to) => assert_eq!((to, BrokerId(broker)), (carrier, carrier)),
                Err(error) => {
                    assert_ne!(BrokerId(broker), carrier);
                    assert!(error.code == ErrorCode::InvalidRequest && !error.retriable(), "{error}");
                    assert!(error.to_string().contains(&format!("on these brokers: {carrier}")), "{error}");
                }
            }
        }
        assert_eq!(ask(9).unwrap_err().code, ErrorCode::UnknownBroker);
    }
}
