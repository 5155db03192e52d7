//! The status of a mirror, as shown to operators.

use std::collections::{BTreeMap, BTreeSet};

use engine::metadata::mirror::{
    Mirror, MirrorState, MirrorTopic, MirrorTopicState, SourceCredentials, SourceKind,
};
use tokio::time::Instant;
use wire::ids::TopicIdPartition;

use super::MirrorLayer;
use super::partition_states::{PartitionStates, partitions_of};
use super::rpc::ReportRequest;
use super::runner_interface::PartitionProgress;
use super::validate::KAFKA_SCHEME;

/// A mirror and the progress of its topics. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorStatus {
    /// The name.
    pub name: String,
    /// The state.
    pub state: MirrorState,
    /// The kind of source.
    pub kind: SourceKind,
    /// The addresses of the source. Those of a Kafka cluster start with `kafka://`.
    pub from: Vec<String>,
    /// The id of the source cluster.
    pub source_cluster: String,
    /// The user name, if the mirror logs in with a password.
    pub source_user: Option<String>,
    /// True if connections to the source use TLS.
    pub tls: bool,
    /// The topic names and patterns.
    pub patterns: Vec<String>,
    /// True if the schema registry is copied.
    pub schemas: bool,
    /// The replication factor of the copies; 0 is the default.
    pub replication_factor: u32,
    /// Creation time, in Unix milliseconds.
    pub created_ms: i64,
    /// The topics, ordered by name.
    pub topics: Vec<MirrorTopicStatus>,
    /// Problems that do not stop a topic.
    pub warnings: Vec<String>,
}

/// The progress of one topic of a mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorTopicStatus {
    /// The topic name.
    pub topic: String,
    /// Number of partitions in this cluster.
    pub partitions: u32,
    /// The state.
    pub state: MirrorTopicHealth,
    /// Why the topic is in this state; empty if that needs no explanation.
    pub reason: String,
    /// Number of offsets that have not been copied, over all partitions.
    pub lag_records: u64,
    /// The largest lag time of a partition, in milliseconds.
    pub lag_ms: u64,
    /// Number of offsets that the source removed before they were copied.
    pub lost_records: u64,
}

/// The state of a mirrored topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MirrorTopicHealth {
    /// The topic is copied whenever the mirror is not paused.
    Mirroring,
    /// At least one partition cannot be copied at the moment.
    Unreachable,
    /// The topic is not copied until an operator resyncs it.
    Stopped,
    /// The topic is writable.
    Promoted,
}

impl MirrorTopicHealth {
    /// The user-facing name of the state.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Mirroring => "mirroring",
            Self::Unreachable => "unreachable",
            Self::Stopped => "stopped",
            Self::Promoted => "promoted",
        }
    }
}

impl MirrorLayer {
    /// Collects the status of a mirror from all brokers that work on it.
    pub(crate) async fn describe(&self, mirror: &Mirror, deadline: Instant) -> MirrorStatus {
        let image = self.image();
        let request = ReportRequest { topics: mirror.local_topics().collect(), mirror: Some(mirror.id) };
        let (states, mut reports) = self.collect_reports(&image, &request, deadline).await;
        if mirror.state == MirrorState::Promoted {
            reports.clear();
        }
        let progress: BTreeMap<TopicIdPartition, &PartitionProgress> = reports
            .iter()
            .flat_map(|report| &report.partitions)
            .map(|entry| (entry.partition, entry))
            .collect();
        let topics = mirror.topics.iter().map(|(name, topic)| {
            let partitions = partitions_of(&image, topic.local.as_slice());
            topic_status(mirror.state, (name, topic), &partitions, &states, &progress)
        });
        let mut warnings: BTreeSet<String> =
            reports.iter().flat_map(|report| report.warnings.clone()).collect();
        warnings.extend(
            mirror.switchover_error.iter().map(|reason| format!("the switchover was cancelled: {reason}")),
        );
        warnings.extend(
            mirror
                .pending_unseal
                .map(|_| "the source cluster's topics may still be sealed (read-only)".to_owned()),
        );
        let source = &mirror.spec.source;
        let scheme = if source.kind == SourceKind::Kafka { KAFKA_SCHEME } else { "" };
        MirrorStatus {
            name: mirror.name.clone(),
            state: mirror.state,
            kind: source.kind,
            from: source.addresses.iter().map(|address| format!("{scheme}{address}")).collect(),
            source_cluster: mirror.source_cluster.clone(),
            source_user: match &source.credentials {
                SourceCredentials::Password { user, .. } => Some(user.clone()),
                SourceCredentials::None | SourceCredentials::Token(_) => None,
            },
            tls: source.tls,
            patterns: mirror.spec.topics.clone(),
            schemas: mirror.spec.schemas,
            replication_factor: mirror.spec.replication_factor,
            created_ms: mirror.created_ms,
            topics: topics.collect(),
            warnings: warnings.into_iter().collect(),
        }
    }
}

fn topic_status(
    mirror_state: MirrorState,
    (name, topic): (&String, &MirrorTopic),
    partitions: &[TopicIdPartition],
    states: &PartitionStates,
    progress: &BTreeMap<TopicIdPartition, &PartitionProgress>,
) -> MirrorTopicStatus {
    let problem = partitions.iter().find_map(|id| {
        let error = match (states.contains_key(id), progress.get(id)) {
            (true, Some(progress)) => progress.error.as_deref()?,
            // A lag of 0 would suggest that a failover loses nothing.
            (true, None) => "the source cluster has not responded yet",
            (false, _) => "the partition's leader in this cluster is not responding",
        };
        Some(format!("partition {}: {error}", id.partition))
    });
    let (state, reason) = match (&topic.state, problem) {
        _ if mirror_state == MirrorState::Promoted && topic.local.is_some() => {
            (MirrorTopicHealth::Promoted, String::new())
        }
        (MirrorTopicState::Stopped(reason), _) => (MirrorTopicHealth::Stopped, reason.clone()),
        (MirrorTopicState::Resync, _) => {
            (MirrorTopicHealth::Stopped, "waiting for the resync to start copying the topic again".to_owned())
        }
        (MirrorTopicState::Failback, _) => (
            MirrorTopicHealth::Unreachable,
            "failback has not compared this topic with the source cluster's topic yet".to_owned(),
        ),
        (MirrorTopicState::Copying, Some(problem)) => (MirrorTopicHealth::Unreachable, problem),
        (MirrorTopicState::Copying, None) => (MirrorTopicHealth::Mirroring, String::new()),
    };
    let lags = || partitions.iter().filter_map(|id| progress.get(id));
    let lost = partitions.iter().filter_map(|id| states.get(id)).map(|state| state.lost_records);
    MirrorTopicStatus {
        topic: name.clone(),
        partitions: crate::count(partitions.len()),
        state,
        reason,
        lag_records: lags().map(|entry| entry.lag_records).fold(0, u64::saturating_add),
        lag_ms: lags().map(|entry| entry.lag_ms).max().unwrap_or(0),
        lost_records: lost.fold(0, u64::saturating_add),
    }
}
