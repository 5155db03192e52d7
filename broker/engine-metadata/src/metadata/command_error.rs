//! The errors with which the metadata state machine rejects a command. Like replies, they are deterministic:
//! every broker produces the same one.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, GroupId, RaftGroupId, ReplicaId, TopicId};

use super::image::{BrokerEntry, MetadataImage};
use super::mirror::MirrorError;
use super::topic::config::TopicSettingParseError;
use crate::group::GroupError;
use crate::schema::SchemaError;
use crate::transaction::TransactionError;

/// A broker that is not eligible for new replicas, and the reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IneligibleBroker {
    /// The broker.
    pub broker: BrokerId,
    /// True if the broker is draining, false if it is fenced.
    pub draining: bool,
    /// When the broker entered this state, as Unix time in milliseconds.
    pub since_ms: i64,
}

impl IneligibleBroker {
    /// Describes a broker that is fenced or draining.
    pub(crate) fn new(broker: &BrokerEntry) -> Self {
        let draining = broker.draining && !broker.fenced;
        Self { broker: broker.id, draining, since_ms: broker.since_ms }
    }
}

impl MetadataCommandError {
    /// Builds the error for a replication factor that exceeds the number of eligible brokers.
    pub fn not_enough_brokers(topic: &str, requested: u32, image: &MetadataImage) -> Self {
        let (eligible, others): (Vec<_>, Vec<_>) =
            image.brokers.values().partition(|broker| broker.is_eligible());
        Self::NotEnoughBrokers {
            topic: topic.to_owned(),
            requested,
            eligible: u32::try_from(eligible.len()).unwrap_or(u32::MAX),
            ineligible: others.into_iter().map(|broker| IneligibleBroker::new(broker)).collect(),
        }
    }
}

/// The reason why a command was rejected. A rejected command changes nothing, so all of these errors are
/// definite. Variants may only be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MetadataCommandError {
    /// A topic with this name already exists.
    #[error("topic {name:?} already exists")]
    TopicExists {
        /// The name.
        name: String,
    },
    /// The topic does not exist.
    #[error("topic {id} does not exist")]
    UnknownTopic {
        /// The requested topic id.
        id: TopicId,
    },
    /// The topic name is invalid.
    #[error("invalid topic name {name:?}")]
    InvalidTopicName {
        /// The name, possibly truncated.
        name: String,
        /// The rule that was violated.
        rule: String,
    },
    /// The partition count is zero, too large, or lower than the current count.
    #[error("invalid partition count {count}: {rule}")]
    InvalidPartitionCount {
        /// The requested partition count.
        count: u32,
        /// The rule that was violated.
        rule: String,
    },
    /// The replication factor is not between 1 and 7.
    #[error("invalid replication factor {factor}: must be between 1 and 7")]
    InvalidReplicationFactor {
        /// The requested replication factor.
        factor: u32,
    },
    /// The replication factor exceeds the number of eligible brokers.
    #[error("topic {topic:?} needs {requested} replicas, but only {} can host one", format_broker_count(*.eligible))]
    NotEnoughBrokers {
        /// The topic.
        topic: String,
        /// The requested replication factor.
        requested: u32,
        /// Number of brokers that are eligible for new replicas.
        eligible: u32,
        /// The registered brokers that are not eligible.
        ineligible: Vec<IneligibleBroker>,
    },
    /// A setting has a value that is invalid for this topic.
    #[error("invalid setting {key} = {value}: {rule}")]
    InvalidConfig {
        /// Canonical name of the setting.
        key: String,
        /// The rejected value.
        value: String,
        /// The rule that was violated.
        rule: String,
    },
    /// The broker does not exist.
    #[error("broker {broker} does not exist")]
    UnknownBroker {
        /// The requested broker id.
        broker: BrokerId,
    },
    /// A live broker with a different data directory already uses this broker id.
    #[error("broker id {broker} is in use by a live broker at {peer} with a different data directory")]
    DuplicateBroker {
        /// The broker id.
        broker: BrokerId,
        /// The peer address of the live broker.
        peer: String,
    },
    /// The command refers to an incarnation (data directory) other than the registered one.
    #[error("outdated broker registration: broker {broker} is registered with a different data directory")]
    StaleIncarnation {
        /// The broker.
        broker: BrokerId,
    },
    /// The cluster id does not match.
    #[error("cluster id mismatch: this cluster is {actual}, not {given}")]
    WrongCluster {
        /// This cluster's id.
        actual: Uuid,
        /// The id in the command.
        given: Uuid,
    },
    /// The first command of a cluster must be [`super::command::Command::FormCluster`].
    #[error("the cluster has not been formed yet")]
    NotFormed,
    /// No partition has that Raft group.
    #[error("no partition has Raft group {group}")]
    UnknownGroup {
        /// The group.
        group: RaftGroupId,
    },
    /// The partition has no such replica.
    #[error("Raft group {group} has no replica {replica}")]
    UnknownReplica {
        /// The group.
        group: RaftGroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// Another move is in progress in the partition, or the target broker already hosts a replica.
    #[error("Raft group {group}: {rule}")]
    ReplaceConflict {
        /// The group.
        group: RaftGroupId,
        /// A description of the conflict.
        rule: String,
    },
    /// The command requires a deleted topic but the topic is live, or vice versa.
    #[error("topic {name:?}: {rule}")]
    TopicState {
        /// The topic.
        name: String,
        /// A description of the conflict.
        rule: String,
    },
    /// A count is out of range.
    #[error("{what} must be between 1 and {max}, but is {given}")]
    OutOfBounds {
        /// The name of the count.
        what: String,
        /// The requested value.
        given: u32,
        /// The maximum allowed value.
        max: u32,
    },
    /// A consumer group command was rejected.
    #[error(transparent)]
    Group(GroupError),
    /// A broker does not support the requested feature level.
    #[error(
        "broker {broker} does not support feature level {level}: its highest supported level is {supported}"
    )]
    UnsupportedLevel {
        /// The broker.
        broker: BrokerId,
        /// The highest feature level in the broker's registration.
        supported: u32,
        /// The requested feature level.
        level: u32,
    },
    /// A group with this name already exists with a different consumption mode.
    #[error("group {:?} already exists as a {kind}", name.0)]
    GroupExists {
        /// The group.
        name: GroupId,
        /// The consumption mode of the existing group.
        kind: String,
    },
    /// The queue does not exist.
    #[error("queue {:?} does not exist", name.0)]
    UnknownQueue {
        /// The requested queue name.
        name: GroupId,
    },
    /// The queue was modified concurrently.
    #[error("queue {:?} was modified concurrently", name.0)]
    QueueChanged {
        /// The queue.
        name: GroupId,
    },
    /// The precondition on a user, ACL or API key failed: the entry exists but must not, is missing, or does
    /// not have the expected value.
    #[error("{} {}", key.replacen('/', " ", 1), if *exists { "already exists" } else { "does not exist" })]
    SecurityPrecondition {
        /// The key of the security entry.
        key: String,
        /// Whether the entry exists.
        exists: bool,
    },
    /// The limit on running jobs has been reached.
    #[error("too many running jobs: the limit is {max}")]
    TooManyJobs {
        /// Maximum number of running jobs.
        max: usize,
    },
    /// The job does not exist.
    #[error("job {number} does not exist")]
    UnknownJob {
        /// The requested job number.
        number: u64,
    },
    /// The broker was removed from the cluster, so its data directory cannot rejoin.
    #[error(
        "broker {broker} was removed from the cluster permanently; it can join as a new broker with an \
             empty data directory"
    )]
    Removed {
        /// The broker.
        broker: BrokerId,
    },
    /// The topic is protected against deletion and against reducing its retention.
    #[error("topic {name:?} is protected{}", if *reduces_retention { ", and this change would reduce its retention" } else { "" })]
    TopicProtected {
        /// The topic.
        name: String,
        /// True if the command would reduce the topic's retention, false if it would delete the topic.
        reduces_retention: bool,
    },
    /// A transaction command was rejected.
    #[error(transparent)]
    Transaction(TransactionError),
    /// The change would place more replicas on a broker than its limit allows.
    #[error(
        "broker {broker} hosts {hosted} replicas and cannot add {added}: its limit is {limit} (limits.replicas)"
    )]
    ReplicaLimit {
        /// The broker.
        broker: BrokerId,
        /// Number of replicas that the broker currently hosts.
        hosted: u32,
        /// Number of replicas that the change would add.
        added: u32,
        /// The broker's replica limit.
        limit: u32,
    },
    /// A schema registry command was rejected.
    #[error(transparent)]
    Schema(SchemaError),
    /// A mirror command, or a change to a read-only topic, was rejected.
    #[error(transparent)]
    Mirror(MirrorError),
    /// Another owner has claimed the resource.
    #[error("{resource} belongs to the owner {owner:?}")]
    ResourceOwned {
        /// The type and name of the resource.
        resource: String,
        /// The current owner.
        owner: String,
    },
    /// A cron schedule with this name already exists.
    #[error("cron schedule {name:?} already exists")]
    CronExists {
        /// The schedule.
        name: String,
    },
    /// The cron schedule was updated, advanced or deleted concurrently.
    #[error("cron schedule {name:?} was modified concurrently")]
    CronChanged {
        /// The schedule.
        name: String,
    },
}

impl From<MetadataCommandError> for ApiError {
    fn from(error: MetadataCommandError) -> Self {
        let message = error.to_string();
        let with_code = |code| Self::new(code, message.clone());
        match error {
            MetadataCommandError::TopicExists { .. } => with_code(ErrorCode::TopicExists),
            MetadataCommandError::UnknownTopic { .. } => with_code(ErrorCode::UnknownTopic),
            MetadataCommandError::InvalidTopicName { rule, .. } => with_code(ErrorCode::InvalidTopicName)
                .reason(rule)
                .hint("use 1 to 249 characters from a-z A-Z 0-9 . _ -"),
            MetadataCommandError::InvalidPartitionCount { .. } => with_code(ErrorCode::InvalidPartitionCount),
            MetadataCommandError::ReplicaLimit { .. } => with_code(ErrorCode::InvalidPartitionCount)
                .reason("the default limit depends on the broker's memory and open file limit")
                .hint("use fewer partitions or replicas, delete unused topics, add brokers, or raise limits.replicas together with the brokers' memory and open file limit"),
            MetadataCommandError::InvalidReplicationFactor { .. } => {
                with_code(ErrorCode::InvalidReplicationFactor).hint("use a replication factor of 1, 3 or 5")
            }
            MetadataCommandError::NotEnoughBrokers { eligible, requested, ineligible, .. } => {
                with_code(ErrorCode::NotEnoughBrokers)
                    .reason(describe_ineligible(&ineligible, eligible))
                    .hint(not_enough_brokers_hint(&ineligible, eligible, requested))
            }
            MetadataCommandError::InvalidConfig { key, .. } if key == "min_insync_replicas" => {
                with_code(ErrorCode::InvalidConfig).hint("lower min_insync_replicas, or increase the replication factor")
            }
            MetadataCommandError::InvalidConfig { .. } => with_code(ErrorCode::InvalidConfig),
            MetadataCommandError::UnknownBroker { .. } => with_code(ErrorCode::UnknownBroker),
            MetadataCommandError::DuplicateBroker { broker, .. } => with_code(ErrorCode::Conflict)
                .hint(format!("give this broker a different node.id, or stop the other broker {broker}")),
            MetadataCommandError::WrongCluster { .. } => with_code(ErrorCode::WrongCluster),
            MetadataCommandError::NotFormed => with_code(ErrorCode::NotReady),
            MetadataCommandError::UnknownGroup { .. } => with_code(ErrorCode::UnknownPartition),
            MetadataCommandError::UnknownReplica { .. } => with_code(ErrorCode::NotReplica),
            MetadataCommandError::StaleIncarnation { .. }
            | MetadataCommandError::ReplaceConflict { .. }
            | MetadataCommandError::UnsupportedLevel { .. }
            | MetadataCommandError::QueueChanged { .. }
            | MetadataCommandError::CronChanged { .. }
            | MetadataCommandError::Removed { .. }
            | MetadataCommandError::TooManyJobs { .. }
            | MetadataCommandError::TopicState { .. } => with_code(ErrorCode::Conflict),
            MetadataCommandError::ResourceOwned { .. } => with_code(ErrorCode::ResourceOwned),
            MetadataCommandError::CronExists { .. } => with_code(ErrorCode::CronExists),
            MetadataCommandError::UnknownJob { .. } => with_code(ErrorCode::UnknownJob),
            MetadataCommandError::SecurityPrecondition { exists: true, .. } => with_code(ErrorCode::UserExists),
            MetadataCommandError::SecurityPrecondition { exists: false, .. } => with_code(ErrorCode::UnknownUser),
            MetadataCommandError::GroupExists { .. } => with_code(ErrorCode::GroupModeDiffers),
            MetadataCommandError::UnknownQueue { .. } => with_code(ErrorCode::UnknownGroup),
            MetadataCommandError::TopicProtected { .. } => with_code(ErrorCode::TopicProtected),
            MetadataCommandError::OutOfBounds { .. } => with_code(ErrorCode::InvalidRequest),
            MetadataCommandError::Group(error) => error.into(),
            MetadataCommandError::Schema(error) => error.into(),
            MetadataCommandError::Mirror(error) => error.into(),
            MetadataCommandError::Transaction(error) => error.into(),
        }
    }
}

impl From<TopicSettingParseError> for ApiError {
    fn from(error: TopicSettingParseError) -> Self {
        Self::new(ErrorCode::InvalidConfig, error.to_string()).hint(error.hint())
    }
}

/// Lists the brokers that are not eligible for new replicas, and since when.
fn describe_ineligible(ineligible: &[IneligibleBroker], eligible: u32) -> String {
    if ineligible.is_empty() {
        return format!("the cluster has {}", format_broker_count(eligible));
    }
    let describe = |broker: &IneligibleBroker| {
        let state = if broker.draining { "has been draining" } else { "has been down" };
        format!("broker {} {state} since {}", broker.broker, format_utc(broker.since_ms))
    };
    ineligible.iter().take(MAX_LISTED_BROKERS).map(describe).collect::<Vec<_>>().join(", ")
}

fn not_enough_brokers_hint(ineligible: &[IneligibleBroker], eligible: u32, requested: u32) -> String {
    // Suggest an odd factor, because an even one tolerates no more failures than the odd one below it.
    let feasible_factor = (1..=eligible.min(requested)).rev().find(|factor| factor % 2 == 1);
    let down = ineligible.iter().find(|broker| !broker.draining);
    let start_hint = down
        .map_or_else(|| "start more brokers".to_owned(), |down| format!("restart broker {}", down.broker));
    feasible_factor.map_or_else(
        || start_hint.clone(),
        |factor| format!("use a replication factor of {factor}, or {start_hint}"),
    )
}

fn format_broker_count(count: u32) -> String {
    if count == 1 { "1 broker".to_owned() } else { format!("{count} brokers") }
}

/// Maximum number of brokers to list in one error message, to keep it readable.
const MAX_LISTED_BROKERS: usize = 5;

/// Formats Unix time in milliseconds as a UTC date and time, to the minute.
fn format_utc(ms: i64) -> String {
    let since_epoch = Duration::from_millis(u64::try_from(ms).unwrap_or(0));
    let text = SystemTime::UNIX_EPOCH.checked_add(since_epoch).map(humantime::format_rfc3339_seconds);
    let text = text.map(|text| text.to_string()).unwrap_or_default();
    match (text.get(..10), text.get(11..16)) {
        (Some(day), Some(minute)) => format!("{day} {minute} UTC"),
        _ => "an unknown time".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn not_enough_brokers_error_has_a_reason_and_a_hint() {
        let render = |eligible, ineligible: Vec<(u32, bool)>| {
            let to_ineligible = |(id, draining)| IneligibleBroker {
                broker: BrokerId(id),
                draining,
                since_ms: 1_795_255_320_000,
            };
            let ineligible = ineligible.into_iter().map(to_ineligible).collect();
            let topic = "orders".to_owned();
            ApiError::from(MetadataCommandError::NotEnoughBrokers {
                topic,
                requested: 3,
                eligible,
                ineligible,
            })
            .to_string()
        };
        assert_eq!(
            render(2, vec![(3, false)]),
            "error[ALT-2107]: topic \"orders\" needs 3 replicas, but only 2 brokers can host \
                 one\n  broker 3 has been down since 2026-11-21 10:02 UTC\n  try: use a replication factor \
                 of 1, or restart broker 3"
        );
        assert_eq!(
            render(1, vec![]),
            "error[ALT-2107]: topic \"orders\" needs 3 replicas, but only 1 broker can host one\n  the \
                 cluster has 1 broker\n  try: use a replication factor of 1, or start more brokers"
        );
        // Broker 3 is already running, so the hint must not suggest restarting it.
        assert!(render(0, vec![(3, true)]).ends_with("try: start more brokers"));
    }

    #[test]
    fn every_error_is_definite_and_has_a_hint() {
        let group = RaftGroupId(4);
        let all = [
            MetadataCommandError::TopicExists { name: "a".into() },
            MetadataCommandError::UnknownTopic { id: TopicId(Uuid::nil()) },
            MetadataCommandError::InvalidPartitionCount { count: 0, rule: "r".into() },
            MetadataCommandError::InvalidReplicationFactor { factor: 9 },
            MetadataCommandError::NotEnoughBrokers {
                topic: "t".into(),
                requested: 3,
                eligible: 0,
                ineligible: vec![],
            },
            MetadataCommandError::UnknownBroker { broker: BrokerId(1) },
            MetadataCommandError::DuplicateBroker { broker: BrokerId(1), peer: "a:1".into() },
            MetadataCommandError::StaleIncarnation { broker: BrokerId(1) },
            MetadataCommandError::NotFormed,
            MetadataCommandError::UnknownGroup { group },
            MetadataCommandError::UnknownReplica { group, replica: ReplicaId(3) },
            MetadataCommandError::ReplaceConflict { group, rule: "r".into() },
            MetadataCommandError::TopicState { name: "t".into(), rule: "r".into() },
            MetadataCommandError::OutOfBounds { what: "n".into(), given: 0, max: 1 },
            MetadataCommandError::UnsupportedLevel { broker: BrokerId(1), supported: 1, level: 2 },
            MetadataCommandError::TopicProtected { name: "t".into(), reduces_retention: true },
        ];
        for rejection in all {
            let text = rejection.to_string();
            let error = ApiError::from(rejection);
            assert!(error.definite(), "{text}");
            assert!(!error.next_step().is_empty(), "{text}");
        }
    }
}
