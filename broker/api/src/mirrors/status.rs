//! The status of a mirror, as shown to operators.

use std::collections::{BTreeMap, BTreeSet};

use engine::metadata::image::MetadataImage;
use engine::metadata::mirror::{Mirror, MirrorState, MirrorTopicState, SourceCredentials, SourceKind};
use tokio::time::Instant;
use wire::collect_map::CollectMap;
use wire::ids::TopicIdPartition;
use wire::topic_pattern::TopicPattern;

use super::MirrorLayer;
use super::client_certificate::expiry_warning;
use super::partition_states::{PartitionStates, partitions_of};
use super::rpc::ReportRequest;
use super::runner_interface::{MirrorProgress, PartitionProgress, SourceListing};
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
    /// True if users, API keys, ACLs and quotas are copied.
    pub users: bool,
    /// The consumer groups and queues that are not copied.
    pub excluded_groups: Vec<String>,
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
    /// True if the source topic's current end offsets are unknown, so `lag_records` is only a lower bound.
    pub lag_unknown: bool,
    /// Number of offsets in this cluster's topic of that name. `None` if a partition leader did not respond.
    pub local_records: Option<u64>,
    /// True if the source topic is read-only too.
    pub is_source_sealed: bool,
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
    /// The status of a mirror's topics, limited to the partitions that this broker leads.
    pub fn local_topic_statuses(&self, mirror: &Mirror) -> Vec<MirrorTopicStatus> {
        let image = self.image();
        let partitions = partitions_of(&image, &Vec::from_iter(mirror.local_topics())).into_iter();
        let states = partitions.filter_map(|id| Some((id, self.local_partition(id)?))).collect_map();
        let reports = Vec::from_iter(self.runner().map(|runner| runner.progress(mirror.id)));
        let view = ProgressView::new(&image, mirror, states, &reports, self.access.now_ms());
        ProgressView { is_local: true, ..view }.topics()
    }

    /// Collects the status of a mirror from all brokers that work on it.
    pub(crate) async fn describe(&self, mirror: &Mirror, deadline: Instant) -> MirrorStatus {
        let image = self.image();
        // A resync also renames a topic that only has the name of a source topic, so its size is needed too.
        let topics =
            mirror.topics.keys().filter_map(|name| image.topic(name)).map(|topic| topic.id).collect();
        let request = ReportRequest { topics, mirror: Some(mirror.id) };
        let (states, mut reports) = self.collect_reports(&image, &request, deadline).await;
        if mirror.state == MirrorState::Promoted {
            reports.clear();
        }
        let view = ProgressView::new(&image, mirror, states, &reports, self.access.now_ms());
        let mut warnings: BTreeSet<String> =
            reports.iter().flat_map(|report| report.warnings.clone()).collect();
        warnings.extend(
            mirror
                .switchover_error
                .iter()
                .map(|reason| format!("the last switchover was cancelled: {reason}")),
        );
        warnings.extend(
            mirror
                .pending_unseal
                .map(|_| "the source cluster's topics may still be sealed (read-only)".to_owned()),
        );
        warnings.extend(expiry_warning(mirror, self.access.now_ms()));
        warnings.extend(mirror.spec.topics.iter().filter_map(|text| view.selection_warning(text)));
        if mirror.state == MirrorState::Promoted {
            let copies = image.queues.values().filter(|queue| mirror.queues.contains_key(&queue.name.0));
            let paused =
                copies.filter(|queue| queue.settings.push.is_some() && queue.settings.paused.is_some());
            warnings.extend(paused.map(|queue| {
                format!("subscription {} is still paused; resume it in this cluster", queue.name)
            }));
        }
        let source = &mirror.spec.source;
        let scheme = if source.kind == SourceKind::Kafka { KAFKA_SCHEME } else { "" };
        MirrorStatus {
            name: mirror.name.clone(),
            state: mirror.state,
            kind: source.kind,
            from: source.addresses.iter().map(|address| format!("{scheme}{address}")).collect(),
            source_cluster: mirror.source_cluster.clone(),
            source_user: match source.credentials.login() {
                SourceCredentials::Password { user, .. } => Some(user.clone()),
                SourceCredentials::None
                | SourceCredentials::Token(_)
                | SourceCredentials::Certificate(..) => None,
            },
            tls: source.tls,
            patterns: mirror.spec.topics.clone(),
            schemas: mirror.spec.schemas,
            users: mirror.copies_users,
            excluded_groups: mirror.excluded_groups.iter().cloned().collect(),
            replication_factor: mirror.spec.replication_factor,
            created_ms: mirror.created_ms,
            topics: view.topics(),
            warnings: warnings.into_iter().collect(),
        }
    }
}

/// The reports about one mirror, from which the status of its topics is derived.
struct ProgressView<'a> {
    image: &'a MetadataImage,
    mirror: &'a Mirror,
    states: PartitionStates,
    progress: BTreeMap<TopicIdPartition, &'a PartitionProgress>,
    source: Option<&'a SourceListing>,
    now_ms: i64,
    /// True if only this broker was queried, so the absence of other reports is not a problem.
    is_local: bool,
}

impl<'a> ProgressView<'a> {
    fn new(
        image: &'a MetadataImage,
        mirror: &'a Mirror,
        states: PartitionStates,
        reports: &'a [MirrorProgress],
        now_ms: i64,
    ) -> Self {
        let partitions = reports.iter().flat_map(|report| &report.partitions);
        let progress = partitions.map(|entry| (entry.partition, entry)).collect_map();
        let source = reports.iter().find_map(|report| report.source.as_ref());
        Self { image, mirror, states, progress, source, now_ms, is_local: false }
    }

    /// Includes the source's topics that have no copy yet.
    fn topics(&self) -> Vec<MirrorTopicStatus> {
        let listed = self.source.into_iter().flat_map(|source| source.topics.keys());
        let names: BTreeSet<&String> =
            listed.filter(|name| self.mirror.spec.covers(name)).chain(self.mirror.topics.keys()).collect();
        names.into_iter().map(|name| self.topic(name)).collect()
    }

    fn topic(&self, name: &str) -> MirrorTopicStatus {
        let entry = self.mirror.topics.get(name);
        let local = entry.and_then(|entry| entry.local);
        let mut partitions = partitions_of(self.image, local.as_slice());
        let partition_count = partitions.len();
        partitions.retain(|id| !self.is_local || self.states.contains_key(id));
        let missing = self.missing_partitions(name, partition_count);
        let is_promoted = self.mirror.state == MirrorState::Promoted;
        let is_copying = entry.is_some_and(|entry| entry.state == MirrorTopicState::Copying);
        let (state, reason) = match entry.map(|entry| &entry.state) {
            None => (MirrorTopicHealth::Unreachable, "the topic has no copy in this cluster yet".to_owned()),
            Some(MirrorTopicState::Stopped(reason)) => (MirrorTopicHealth::Stopped, reason.clone()),
            Some(_) if is_promoted && local.is_some() => (MirrorTopicHealth::Promoted, String::new()),
            Some(MirrorTopicState::Resync) => (
                MirrorTopicHealth::Stopped,
                "waiting for the resync to start copying the topic again".to_owned(),
            ),
            Some(MirrorTopicState::Failback) => (
                MirrorTopicHealth::Unreachable,
                "failback has not compared this topic with the source cluster's topic yet".to_owned(),
            ),
            Some(MirrorTopicState::Copying) => {
                match self.partition_problem(&partitions).or(missing.clone()) {
                    Some(problem) => (MirrorTopicHealth::Unreachable, problem),
                    None => (MirrorTopicHealth::Mirroring, String::new()),
                }
            }
        };
        let lags = || partitions.iter().filter_map(|id| self.progress.get(id));
        let is_measured = is_copying && missing.is_none() && lags().count() == partitions.len();
        let is_current = is_measured
            && lags().all(|entry| entry.is_lag_known())
            && (self.is_local || self.source.is_some());
        let measured_ms = lags().map(|entry| entry.lag_ms).max().unwrap_or(0);
        let lost = partitions.iter().filter_map(|id| self.states.get(id)).map(|state| state.lost_records);
        let stored = partitions_of(self.image, self.image.topic(name).map(|topic| topic.id).as_slice());
        MirrorTopicStatus {
            topic: name.to_owned(),
            partitions: crate::count(partition_count),
            state: if is_promoted && local.is_some() { MirrorTopicHealth::Promoted } else { state },
            reason,
            lag_records: lags().map(|entry| entry.lag_records).fold(0, u64::saturating_add),
            lag_ms: if is_measured || is_promoted {
                measured_ms
            } else {
                measured_ms.max(self.checkpoint_age_ms(name))
            },
            lost_records: lost.fold(0, u64::saturating_add),
            lag_unknown: if is_promoted { !is_copying } else { !is_current },
            local_records: stored
                .iter()
                .map(|id| self.states.get(id).map(|state| state.records_from(0, self.image.offset_gaps(*id))))
                .sum(),
            is_source_sealed: self
                .source
                .and_then(|source| source.topics.get(name))
                .is_some_and(|topic| topic.is_sealed),
        }
    }

    fn partition_problem(&self, partitions: &[TopicIdPartition]) -> Option<String> {
        partitions.iter().find_map(|id| {
            let error = match (self.states.contains_key(id), self.progress.get(id)) {
                (true, Some(progress)) => progress.error.as_deref()?,
                (true, None) => "the source cluster has not responded yet",
                (false, _) => "the partition's leader in this cluster is not responding",
            };
            Some(format!("partition {}: {error}", id.partition))
        })
    }

    fn missing_partitions(&self, name: &str, copied: usize) -> Option<String> {
        let total = self.source?.topics.get(name)?.partitions;
        (total > copied)
            .then(|| format!("the source topic has {total} partitions, but the copy has only {copied}"))
    }

    /// The lag time of a topic that no broker measures: the age of its oldest checkpoint, or else of the copy.
    fn checkpoint_age_ms(&self, name: &str) -> u64 {
        let oldest = self.mirror.topics.get(name).and_then(|entry| {
            let topic = self.image.topic_by_id(entry.local?)?;
            let checkpoints =
                topic.partitions.iter().map(|partition| entry.checkpoints.get(&partition.index));
            checkpoints.map(|stored| stored.map_or(topic.created_ms, |stored| stored.caught_up_ms)).min()
        });
        let since_ms = oldest.unwrap_or(0).max(self.mirror.created_ms);
        u64::try_from(self.now_ms.saturating_sub(since_ms)).unwrap_or(0)
    }

    /// Warns if a name or pattern in the mirror's topic list selects less than the operator may expect.
    fn selection_warning(&self, text: &str) -> Option<String> {
        let pattern = TopicPattern::parse(text).ok()?;
        if self.mirror.state == MirrorState::Promoted {
            let is_unused = !self.mirror.topics.keys().any(|name| pattern.matches(name));
            return is_unused.then(|| format!("no topic that matches {text:?} was copied"));
        }
        self.source?.restricted_patterns.iter().any(|restricted| restricted == text).then(|| {
            format!(
                "the mirror's user is not authorized to read every topic that {text:?} can match; such topics \
                 are not copied, and stay writable in the source cluster after a switchover"
            )
        })
    }
}
