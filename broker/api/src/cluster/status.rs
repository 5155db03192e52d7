//! The cluster status: what is working, what is not, and why.
//!
//! The cluster is reported as healthy only if all parties confirm it: a majority of the metadata voters
//! confirms the metadata, and each broker reports on itself and on the partitions that it leads. Unconfirmed
//! metadata is reported together with its age.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use diagnostics::{Code, ConditionScope, HealthCondition, HealthLevel};
use engine::metadata::image::{BrokerState, MetadataImage, Partition, Replica};
use engine::partition::PartitionHealth;
use engine::security::ResourceKind;
use futures::future::BoxFuture;
use tokio::time::Instant;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, TopicPartition};
use wire::topic_name;

use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::cluster::broker_status::{BrokerSelfReport, BrokerStatusOutcome};
use crate::cluster::zone_risks::zone_conditions;
use crate::routing::describe_brokers;
use crate::routing::usable_leaders::UnusableBrokers;
use crate::transactions::describe::stuck_transaction_findings;
use crate::{Api, BrokerDescription, Operation, RequestContext, count};

/// Maximum number of partitions in each list of the response. The counts in `reasons` cover all of them.
const MAX_LISTED_PARTITIONS: usize = 1_000;
/// Timeout for the metadata voters to respond, and then again for the brokers. The caller may wait for both.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for a newly elected leader to hear from its live followers.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before a newly elected leader is queried again.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The status of the cluster, as reported by its brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterStatus {
    /// The cluster id.
    pub cluster_id: Uuid,
    /// The cluster name.
    pub cluster_name: String,
    /// The leader of the metadata group, if there is one.
    pub controller: Option<BrokerId>,
    /// Increases with every metadata change.
    pub metadata_version: u64,
    /// All brokers.
    pub brokers: Vec<BrokerDescription>,
    /// Number of topics, excluding internal ones.
    pub topics: u32,
    /// Number of partitions, including those of internal topics.
    pub partitions: u32,
    /// Number of partitions that belong to internal topics.
    pub internal_partitions: u32,
    /// Partitions without a reachable leader (at most 1,000).
    pub leaderless: Vec<TopicPartition>,
    /// Partitions that have a leader but lack a majority of their replicas (at most 1,000).
    pub without_majority: Vec<TopicPartition>,
    /// Partitions with out-of-sync replicas (at most 1,000).
    pub under_replicated: Vec<TopicPartition>,
    /// The overall health of the cluster.
    pub health: HealthLevel,
    /// Why the cluster is not healthy, most severe reason first.
    pub reasons: Vec<String>,
    /// The conditions from which `health` and `reasons` derive.
    pub conditions: Vec<HealthCondition>,
    /// The active feature level, which determines the features that brokers may use with each other.
    pub feature_level: u32,
    /// The highest feature level that the cluster could be raised to now.
    pub max_feature_level: u32,
    /// The cluster time, as Unix time in milliseconds.
    pub time_ms: i64,
    /// The age of this status if no majority of the metadata voters confirmed it; otherwise `None`.
    pub stale_for: Option<Duration>,
}

/// The brokers' reports and the conditions that follow from them. The cluster status and `explain` both present it.
pub(super) struct ClusterAssessment {
    pub(super) image: Arc<MetadataImage>,
    pub(super) statuses: BTreeMap<BrokerId, BrokerStatusOutcome>,
    pub(super) unusable: UnusableBrokers,
    /// Whether a majority of the metadata voters confirmed `image`.
    pub(super) is_confirmed: bool,
    /// Most severe first. Pass them to [`redact_conditions`] before a client sees them.
    pub(super) conditions: Vec<HealthCondition>,
    problems: PartitionProblems,
}

impl Api {
    /// State of the cluster, asked from its brokers.
    ///
    /// # Errors
    /// Those of every request.
    ///
    /// # Cancel safety
    /// Cancel safe: this method is read-only.
    pub fn cluster_status(&self, context: &RequestContext) -> BoxFuture<'_, Result<ClusterStatus, ApiError>> {
        let context = context.clone();
        self.access.run_admitted(
            self.access.admit(&context, Operation::ClusterStatus, &[CLUSTER_RESOURCE]),
            async move { Ok(self.collect_cluster_status(&context).await) },
        )
    }

    /// Queries all brokers. The conditions about transactions name only the resources that are visible.
    pub(super) async fn assess_cluster(
        &self,
        deadline: Instant,
        is_visible: &(dyn Fn(ResourceKind, &str) -> bool + Sync),
    ) -> ClusterAssessment {
        let metadata = &self.access.deps().metadata;
        let quorum = metadata.quorum();
        let is_confirmed =
            quorum.lost_for.is_none() && metadata.refresh(step_deadline(deadline)).await.is_ok();
        let retry_deadline = deadline.min(Instant::now() + NEW_LEADER_TIMEOUT);
        let (image, statuses, unusable, problems) = loop {
            // Leaders may have changed since the previous attempt.
            let image = metadata.image();
            let version = if is_confirmed { image.version } else { 0 };
            let statuses = self.collect_broker_statuses(&image, version, step_deadline(deadline)).await;
            let unusable = self.routing.unusable_brokers(&image);
            let problems = PartitionProblems::classify(&image, &statuses, &unusable);
            // A recent leadership change is not a problem: the new leader will know the state of its replicas
            // shortly.
            let is_electing = statuses.values().any(|status| matches!(status, BrokerStatusOutcome::Reported(report) if !report.leaderless.is_empty()));
            if (problems.unknown == 0 && !(is_electing && is_confirmed))
                || Instant::now() + RETRY_BACKOFF >= retry_deadline
            {
                break (image, statuses, unusable, problems);
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        };
        let mut conditions = Vec::new();
        if !is_confirmed {
            let cause = quorum
                .describe_problem()
                .unwrap_or_else(|| "the metadata quorum has no reachable leader".into());
            let message = format!("{cause}: topic changes and leader updates are blocked");
            conditions.push(HealthCondition::unhealthy(Code::NoQuorum, message));
        }
        conditions.extend(problems.conditions());
        conditions
            .extend(image.brokers.keys().flat_map(|broker| broker_problems(&image, *broker, &statuses)));
        conditions.extend(lost_metadata_voters(&image));
        conditions.extend(zone_conditions(&image));
        conditions.extend(
            self.low_disk_reasons(&image, &statuses)
                .map(|reason| HealthCondition::degraded(Code::DiskLow, reason)),
        );
        let transactions = stuck_transaction_findings(&image, self.access.now_ms(), &is_visible);
        conditions.extend(
            transactions.into_iter().map(|reason| HealthCondition::degraded(Code::OpenTransaction, reason)),
        );
        let conditions = merge_conditions(conditions, &statuses);
        ClusterAssessment { image, statuses, unusable, is_confirmed, conditions, problems }
    }

    async fn collect_cluster_status(&self, context: &RequestContext) -> ClusterStatus {
        let is_visible = |kind, name: &str| self.access.may_describe(context, kind, name);
        let quorum = self.access.deps().metadata.quorum();
        let ClusterAssessment { image, statuses, is_confirmed, mut conditions, problems, .. } =
            self.assess_cluster(context.deadline, &is_visible).await;
        redact_conditions(&mut conditions, &is_visible);
        let mut brokers = self.routing.all_brokers(&image);
        for broker in &mut brokers {
            if statuses.get(&broker.id) == Some(&BrokerStatusOutcome::Unreachable) {
                broker.state = BrokerState::Fenced;
            }
        }
        let internal_topics = image.live_topics().filter(|topic| topic_name::is_internal(&topic.name));
        ClusterStatus {
            cluster_id: image.cluster_id,
            cluster_name: image.cluster_name.clone(),
            controller: self.access.controller().filter(|_| is_confirmed),
            metadata_version: image.version,
            brokers,
            topics: count(image.names.keys().filter(|name| !topic_name::is_internal(name)).count()),
            partitions: count(image.partition_count()),
            internal_partitions: count(internal_topics.map(|topic| topic.partitions.len()).sum::<usize>()),
            leaderless: truncate_list(problems.leaderless),
            without_majority: truncate_list(problems.without_majority),
            under_replicated: truncate_list(problems.under_replicated),
            health: HealthLevel::from_conditions(&conditions),
            reasons: conditions.iter().map(HealthCondition::reason).collect(),
            conditions,
            feature_level: image.feature_level,
            max_feature_level: self.access.supported_feature_level(),
            time_ms: self.access.now_ms(),
            stale_for: (!is_confirmed).then(|| quorum.lost_for.unwrap_or_default()),
        }
    }

    /// Returns the brokers of the cluster that have committed entries which their leader lacks.
    pub(crate) fn conflicting_brokers(&self) -> BTreeSet<BrokerId> {
        let deps = self.access.deps();
        let (image, mut brokers) = (deps.metadata.image(), deps.groups.peers().conflicting_brokers());
        brokers.retain(|broker| image.broker(*broker).is_some());
        brokers
    }

    /// Describes the [`Api::conflicting_brokers`], if there are any.
    pub(crate) fn conflict_reason(&self) -> Option<String> {
        let ids: Vec<u32> = self.conflicting_brokers().iter().map(|broker| broker.0).collect();
        (!ids.is_empty()).then(|| {
            format!(
                "brokers {ids:?} have a conflict: they have acknowledged writes that the cluster has lost, so do not \
                 erase their data (see docs/recovery.md)"
            )
        })
    }

    /// Returns a reason for each broker that is low on disk space and has out-of-sync replicas, but still
    /// accepts writes.
    fn low_disk_reasons(
        &self,
        image: &MetadataImage,
        statuses: &BTreeMap<BrokerId, BrokerStatusOutcome>,
    ) -> impl Iterator<Item = String> + use<> {
        let mut low_disk = self.access.deps().metadata.low_disk_brokers();
        low_disk.retain(
            |broker| !matches!(statuses.get(broker), Some(BrokerStatusOutcome::Reported(status)) if status.write_rejection.is_some()),
        );
        let partitions =
            image.live_topics().flat_map(|topic| &topic.partitions).filter(|_| !low_disk.is_empty());
        let lagging: BTreeSet<BrokerId> = partitions
            .flat_map(|partition| {
                partition.replicas.iter().filter(move |replica| !partition.isr.contains(&replica.id))
            })
            .map(|replica| replica.broker)
            .collect();
        low_disk.retain(|broker| lagging.contains(broker));
        low_disk
            .into_iter()
            .map(|broker| format!("broker {broker} is low on disk space and has out-of-sync replicas"))
    }
}

/// Adds the brokers' own conditions to those of the cluster, according to their scopes, and sorts the result.
fn merge_conditions(
    mut conditions: Vec<HealthCondition>,
    statuses: &BTreeMap<BrokerId, BrokerStatusOutcome>,
) -> Vec<HealthCondition> {
    let problems = conditions.iter_mut().filter(|condition| condition.scope != ConditionScope::Warning);
    problems.for_each(|condition| condition.scope = ConditionScope::Cluster);
    for (id, status) in statuses {
        let BrokerStatusOutcome::Reported(report) = status else { continue };
        for condition in report.conditions.iter().cloned() {
            if condition.scope != ConditionScope::Cluster {
                conditions.push(HealthCondition {
                    broker: Some(id.0),
                    level: HealthLevel::Degraded,
                    ..condition
                });
            } else if !conditions.contains(&condition) {
                conditions.push(condition);
            }
        }
    }
    if conditions.iter().any(|condition| condition.is(Code::LinkBroken)) {
        let down = conditions.iter_mut().filter(|condition| condition.is(Code::BrokerDown));
        down.for_each(|condition| condition.message.push_str(", or is behind a broken link"));
    }
    if conditions.iter().any(|condition| {
        [Code::BrokerDown, Code::NoQuorum, Code::LinkBroken].iter().any(|code| condition.is(*code))
            && condition.broker.is_none()
    }) {
        conditions.retain(|condition| condition.scope != ConditionScope::Peers);
    }
    conditions.sort_by_key(|condition| {
        (
            std::cmp::Reverse(condition.level),
            !condition.is(Code::LogConflict),
            !condition.is(Code::LinkBroken),
            condition.scope == ConditionScope::Warning,
        )
    });
    conditions
}

/// Hides the topics that the caller may not describe. The health itself is the same for every caller.
pub(super) fn redact_conditions(
    conditions: &mut [HealthCondition],
    is_visible: &dyn Fn(ResourceKind, &str) -> bool,
) {
    for condition in conditions {
        if condition.topic.as_ref().is_some_and(|topic| !is_visible(ResourceKind::Topic, topic)) {
            condition.redact();
        }
    }
}

/// Returns the deadline for one step of the query: half of the remaining time, but at most
/// [`RESPONSE_TIMEOUT`].
fn step_deadline(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + (deadline.saturating_duration_since(now) / 2).min(RESPONSE_TIMEOUT)
}

fn truncate_list(mut partitions: Vec<TopicPartition>) -> Vec<TopicPartition> {
    partitions.truncate(MAX_LISTED_PARTITIONS);
    partitions
}

/// Unhealthy partitions, grouped by problem.
#[derive(Debug, Default)]
struct PartitionProblems {
    leaderless: Vec<TopicPartition>,
    without_majority: Vec<TopicPartition>,
    under_replicated: Vec<TopicPartition>,
    /// Number of partitions with fewer in-sync replicas than `min_insync_replicas`. These are also in
    /// `under_replicated`.
    under_min_isr: usize,
    /// Number of partitions whose leader does not know the state of its replicas yet.
    unknown: usize,
    /// Number of unavailable partitions that stay so until an operator recovers them.
    needing_recovery: usize,
}

impl PartitionProblems {
    fn classify(
        image: &MetadataImage,
        statuses: &BTreeMap<BrokerId, BrokerStatusOutcome>,
        unusable: &UnusableBrokers,
    ) -> Self {
        let mut problems = Self::default();
        for topic in image.live_topics() {
            for partition in &topic.partitions {
                let name = || describe_brokers::topic_partition(topic, partition);
                let health = partition_health(partition, statuses, unusable);
                if describe_brokers::is_under_replicated(topic, partition)
                    || health.is_some_and(is_under_replicated)
                {
                    problems.under_replicated.push(name());
                }
                let is_unavailable =
                    matches!(health, None | Some(PartitionHealth::NoMajority | PartitionHealth::Unknown));
                if is_unavailable && describe_brokers::needs_recovery(image, partition) {
                    problems.needing_recovery += 1;
                }
                match health {
                    None => problems.leaderless.push(name()),
                    Some(PartitionHealth::NoMajority) => problems.without_majority.push(name()),
                    Some(PartitionHealth::UnderMinIsr) => problems.under_min_isr += 1,
                    Some(PartitionHealth::Unknown) => problems.unknown += 1,
                    Some(PartitionHealth::Healthy | PartitionHealth::UnderReplicated) => {}
                }
            }
        }
        problems
    }

    fn conditions(&self) -> impl Iterator<Item = HealthCondition> + use<> {
        let all = [
            (Code::NoMajority, self.leaderless.len(), "writes to {} are failing: no leader is reachable"),
            (
                Code::NoMajority,
                self.without_majority.len(),
                "writes to {} are failing: a majority of the replicas is unavailable",
            ),
            (
                Code::TooFewInSync,
                self.under_min_isr,
                "writes to {} are failing: fewer replicas are in sync than min_insync_replicas",
            ),
            (
                Code::NoMajority,
                self.needing_recovery,
                "{} lost too many replicas to elect a leader and must be recovered",
            ),
            (Code::UnderReplicated, self.under_replicated.len(), "out-of-sync replicas in {}"),
            (
                Code::UnderReplicated,
                self.unknown,
                "the new leader of {} has not received a response from all of its followers yet",
            ),
        ];
        all.into_iter().filter(|(_, count, _)| *count > 0).map(|(code, count, template)| {
            let plural = if count == 1 { "" } else { "s" };
            let level =
                if code == Code::UnderReplicated { HealthLevel::Degraded } else { HealthLevel::Unhealthy };
            HealthCondition::new(code, level, template.replace("{}", &format!("{count} partition{plural}")))
        })
    }
}

fn is_under_replicated(health: PartitionHealth) -> bool {
    matches!(
        health,
        PartitionHealth::UnderReplicated | PartitionHealth::UnderMinIsr | PartitionHealth::NoMajority
    )
}

/// Returns the health of a partition as reported by its leader, or `None` if it has no usable leader
/// that responds.
pub(super) fn partition_health(
    partition: &Partition,
    statuses: &BTreeMap<BrokerId, BrokerStatusOutcome>,
    unusable: &UnusableBrokers,
) -> Option<PartitionHealth> {
    let health = match statuses.get(&unusable.usable_leader(partition)?)? {
        BrokerStatusOutcome::Reported(status) if status.leaderless.contains(&partition.group) => return None,
        BrokerStatusOutcome::Reported(status) => {
            status.partitions.get(&partition.group).copied().unwrap_or(PartitionHealth::Healthy)
        }
        BrokerStatusOutcome::Unsupported => PartitionHealth::Healthy,
        BrokerStatusOutcome::Unreachable => return None,
    };
    // After a majority of the replicas is lost, the previous leader remains the last known leader but cannot
    // be re-elected.
    let is_stopped = |replica: &Replica| match statuses.get(&replica.broker) {
        Some(BrokerStatusOutcome::Reported(status)) => status.stopped.contains(&partition.group),
        _ => false,
    };
    let is_reachable = |replica: &&Replica| {
        !is_stopped(replica)
            && statuses
                .get(&replica.broker)
                .is_some_and(|response| *response != BrokerStatusOutcome::Unreachable)
    };
    let has_majority = partition.replicas.iter().filter(is_reachable).count() > partition.replicas.len() / 2;
    // A leader cannot tell a failed replica on a running broker from a slow one.
    let is_uncertain = health == PartitionHealth::Unknown || partition.replicas.iter().any(is_stopped);
    Some(if is_uncertain && !has_majority { PartitionHealth::NoMajority } else { health })
}

/// Returns the problems of one broker.
fn broker_problems(
    image: &MetadataImage,
    id: BrokerId,
    statuses: &BTreeMap<BrokerId, BrokerStatusOutcome>,
) -> Vec<HealthCondition> {
    let state = image.broker(id).map_or(BrokerState::Fenced, |broker| broker.state());
    let degraded = |code, reason: String| vec![HealthCondition::degraded(code, reason)];
    let state = if hosts_no_replicas(image, id) && state == BrokerState::Draining {
        BrokerState::Alive
    } else {
        state
    };
    match (statuses.get(&id), state) {
        (Some(BrokerStatusOutcome::Reported(status)), _) => reported_problems(image, id, status),
        (_, BrokerState::Fenced) => degraded(Code::BrokerDown, format!("broker {id} is down")),
        (Some(BrokerStatusOutcome::Unsupported), BrokerState::Alive) => Vec::new(),
        (Some(BrokerStatusOutcome::Unsupported), BrokerState::Draining) => {
            degraded(Code::BrokerNotReady, format!("broker {id} is draining"))
        }
        (Some(BrokerStatusOutcome::Unreachable) | None, _) => {
            degraded(Code::BrokerDown, format!("broker {id} is not responding"))
        }
    }
}

/// Returns a condition for each metadata voter whose broker has rejoined with a new replica. Until that voter
/// is replaced, the metadata group tolerates one failure less, although every broker is up.
fn lost_metadata_voters(image: &MetadataImage) -> Vec<HealthCondition> {
    image
        .metadata_voters
        .iter()
        .filter(|voter| {
            image.broker(voter.broker).is_some_and(|entry| entry.metadata_replica != voter.replica)
        })
        .map(|voter| {
            format!("the lost metadata replica of broker {} has not been replaced yet", voter.broker)
        })
        .map(|reason| HealthCondition::degraded(Code::BrokerNotReady, reason))
        .collect()
}

fn hosts_no_replicas(image: &MetadataImage, id: BrokerId) -> bool {
    !image
        .live_topics()
        .flat_map(|topic| &topic.partitions)
        .any(|partition| partition.replica_on(id).is_some())
}

/// Returns the problems listed in a broker's own status report.
fn reported_problems(image: &MetadataImage, id: BrokerId, status: &BrokerSelfReport) -> Vec<HealthCondition> {
    let mut partitions = image.live_topics().flat_map(|topic| &topic.partitions);
    let rejection = status.write_rejection.as_ref().map(|cause| {
        // If the broker leads no partitions, other brokers accept the writes.
        let leads = partitions.any(|partition| partition.leader_broker() == Some(id));
        let health = if leads { HealthLevel::Unhealthy } else { HealthLevel::Degraded };
        HealthCondition::new(Code::DiskFull, health, format!("broker {id} is rejecting writes: {cause}"))
    });
    // A broker that an operator has fully drained is expected to report that it is not ready.
    let is_drained = image.broker(id).is_some_and(|broker| broker.draining) && hosts_no_replicas(image, id);
    let not_ready = status
        .not_ready_reason
        .iter()
        .filter(|_| !is_drained)
        .map(|cause| format!("broker {id} is not ready: {cause}"));
    rejection
        .into_iter()
        .chain(not_ready.map(|reason| HealthCondition::degraded(Code::BrokerNotReady, reason)))
        .collect()
}

#[cfg(test)]
mod tests {
    use wire::ids::{RaftGroupId, ReplicaId};

    use super::*;
    use engine::metadata::command::{Command, LeaderReport};
    use engine::metadata::image::MetadataGroupMember;
    use engine::metadata::state::test_fixture::{MetadataFixture, new_topic};

    /// Creates three brokers and three partitions, led by brokers 1, 2 and 3.
    fn cluster() -> MetadataImage {
        let mut cluster = MetadataFixture::with_brokers(3);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 3, 3)));
        let leaders = (1..=3).map(|group| {
            let group = RaftGroupId(group);
            let (_, partition) = cluster.state.image().group(group).unwrap();
            let broker = BrokerId(u32::try_from(group.0).unwrap());
            let replica = partition.replicas.iter().find(|replica| replica.broker == broker).unwrap().id;
            LeaderReport { group, replica, epoch: wire::ids::LeaderEpoch(1) }
        });
        let leaders = leaders.collect();
        cluster.apply_ok(Command::ReportLeaders(leaders));
        cluster.state.image().clone()
    }

    fn healthy_statuses() -> BTreeMap<BrokerId, BrokerStatusOutcome> {
        (1..=3).map(|id| (BrokerId(id), BrokerStatusOutcome::Reported(BrokerSelfReport::default()))).collect()
    }

    fn evaluate(
        image: &MetadataImage,
        statuses: &BTreeMap<BrokerId, BrokerStatusOutcome>,
    ) -> (Option<HealthLevel>, Vec<String>) {
        let broker_reasons =
            image.brokers.keys().flat_map(|broker| broker_problems(image, *broker, statuses));
        let all: Vec<_> = PartitionProblems::classify(image, statuses, &UnusableBrokers::default())
            .conditions()
            .chain(broker_reasons)
            .collect();
        let all = merge_conditions(all, statuses);
        (all.first().map(|condition| condition.level), all.iter().map(HealthCondition::reason).collect())
    }

    #[test]
    fn conditions_of_other_brokers_count_according_to_their_scope() {
        for (scope, level, reasons) in [
            (ConditionScope::Cluster, HealthLevel::Unhealthy, "m"),
            (ConditionScope::Broker, HealthLevel::Degraded, "broker 2: m, broker 3: m"),
            (ConditionScope::Peers, HealthLevel::Degraded, "broker 2: m, broker 3: m"),
            (ConditionScope::Warning, HealthLevel::Degraded, "warning: broker 2: m, warning: broker 3: m"),
        ] {
            let conditions = vec![HealthCondition::unhealthy(Code::LogConflict, "m").with_scope(scope)];
            let (worst, found) = evaluate_with(&BrokerSelfReport { conditions, ..Default::default() });
            assert_eq!((worst, found.join(", ").as_str()), (Some(level), reasons));
        }
    }

    /// Evaluates a cluster whose brokers 2 and 3 send `report`.
    fn evaluate_with(report: &BrokerSelfReport) -> (Option<HealthLevel>, Vec<String>) {
        let mut statuses = healthy_statuses();
        statuses.extend([2, 3].map(|id| (BrokerId(id), BrokerStatusOutcome::Reported(report.clone()))));
        evaluate(&cluster(), &statuses)
    }

    #[test]
    fn partition_that_is_offline_on_running_brokers_is_unhealthy() {
        for report in [
            BrokerSelfReport { stopped: [RaftGroupId(1)].into(), ..Default::default() },
            BrokerSelfReport { leaderless: [RaftGroupId(2)].into(), ..Default::default() },
        ] {
            assert_eq!(evaluate_with(&report).0, Some(HealthLevel::Unhealthy), "{report:?}");
        }
    }

    #[test]
    fn cluster_is_healthy_only_if_every_broker_is() {
        let (image, mut statuses) = (cluster(), healthy_statuses());
        assert_eq!(evaluate(&image, &statuses), (None, vec![]));
        statuses.insert(BrokerId(2), BrokerStatusOutcome::Unsupported);
        assert_eq!(
            evaluate(&image, &statuses).0,
            None,
            "an older broker sends no report, and the metadata shows it as alive"
        );
        statuses.insert(BrokerId(2), BrokerStatusOutcome::Unreachable);
        let (worst, reasons) = evaluate(&image, &statuses);
        assert_eq!(worst, Some(HealthLevel::Unhealthy), "the unreachable broker leads a partition");
        assert!(reasons.contains(&"broker 2 is not responding".to_owned()), "{reasons:?}");
        let starting =
            BrokerSelfReport { not_ready_reason: Some("starting".into()), ..BrokerSelfReport::default() };
        statuses.insert(BrokerId(2), BrokerStatusOutcome::Reported(starting));
        assert_eq!(
            evaluate(&image, &statuses),
            (Some(HealthLevel::Degraded), vec!["broker 2 is not ready: starting".into()])
        );
    }

    #[test]
    fn partition_health_comes_from_the_leader_report() {
        let (image, mut statuses) = (cluster(), healthy_statuses());
        let cases = [
            (PartitionHealth::NoMajority, HealthLevel::Unhealthy),
            (PartitionHealth::UnderMinIsr, HealthLevel::Unhealthy),
            (PartitionHealth::UnderReplicated, HealthLevel::Degraded),
            (PartitionHealth::Unknown, HealthLevel::Degraded),
        ];
        for (reported, expected) in cases {
            let partitions = BTreeMap::from([(RaftGroupId(3), reported)]);
            statuses.insert(
                BrokerId(3),
                BrokerStatusOutcome::Reported(BrokerSelfReport { partitions, ..BrokerSelfReport::default() }),
            );
            assert_eq!(evaluate(&image, &statuses).0, Some(expected), "{reported:?}");
        }
        let problems = PartitionProblems::classify(&image, &statuses, &UnusableBrokers::default());
        assert!(
            problems.without_majority.is_empty() && problems.leaderless.is_empty() && problems.unknown == 1
        );
        statuses.extend([1, 2].map(|id| (BrokerId(id), BrokerStatusOutcome::Unreachable)));
        let problems = PartitionProblems::classify(&image, &statuses, &UnusableBrokers::default());
        assert_eq!((problems.leaderless.len(), problems.without_majority.len(), problems.unknown), (2, 1, 0));
    }

    #[test]
    fn recovered_partition_with_one_of_three_replicas_is_degraded() {
        let mut cluster = MetadataFixture::with_brokers(3);
        cluster.apply_ok(Command::RaiseLevel { level: engine::metadata::feature_level::REPLICA_MOVES });
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
        let (_, partition) = cluster.state.image().group(RaftGroupId(1)).unwrap();
        let known: Vec<_> = partition.replicas.iter().map(|replica| replica.id).collect();
        let (group, survivor, epoch) = (RaftGroupId(1), known[0], wire::ids::LeaderEpoch(2));
        cluster.apply_ok(Command::RecoverReplica { group, survivor, known });
        cluster.apply_ok(Command::ReportLeaders(vec![LeaderReport { group, replica: survivor, epoch }]));
        let result = evaluate(cluster.state.image(), &healthy_statuses());
        assert_eq!(result, (Some(HealthLevel::Degraded), vec!["out-of-sync replicas in 1 partition".into()]));
    }

    #[test]
    fn broker_rejecting_writes_is_unhealthy_only_as_leader() {
        let (image, mut statuses) = (cluster(), healthy_statuses());
        let full = BrokerStatusOutcome::Reported(BrokerSelfReport {
            write_rejection: Some("full".into()),
            ..BrokerSelfReport::default()
        });
        statuses.insert(BrokerId(1), full);
        assert_eq!(
            evaluate(&image, &statuses),
            (Some(HealthLevel::Unhealthy), vec!["broker 1 is rejecting writes: full".into()])
        );
        let mut cluster = MetadataFixture::with_brokers(3);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
        let leaderless_image = cluster.state.image();
        assert!(
            broker_problems(leaderless_image, BrokerId(1), &statuses)
                .iter()
                .all(|condition| condition.level == HealthLevel::Degraded)
        );
    }

    #[test]
    fn recovery_is_suggested_once_no_majority_has_its_data() {
        for (replicas, erased, expected) in
            [(1, 0, false), (1, 1, true), (2, 1, true), (3, 1, false), (3, 2, true)]
        {
            let mut cluster = MetadataFixture::with_brokers(replicas);
            cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, replicas)));
            (1..=erased).for_each(|id| cluster.replace_disk(BrokerId(id)));
            let (_, reasons) = evaluate(cluster.state.image(), &healthy_statuses());
            assert_eq!(
                reasons.iter().any(|reason| reason.ends_with("must be recovered")),
                expected,
                "{erased} of {replicas}"
            );
        }
    }

    #[test]
    fn cluster_is_degraded_while_a_lost_metadata_replica_is_a_voter() {
        let mut state = MetadataFixture::with_brokers(1).state;
        let [lost, current] =
            [7, 1000].map(|id| MetadataGroupMember { replica: ReplicaId(id), broker: BrokerId(1) });
        for (voters, learners, level) in [
            (vec![lost], vec![current], Some(HealthLevel::Degraded)),
            (vec![lost, current], vec![], Some(HealthLevel::Degraded)),
            (vec![current], vec![lost], None),
        ] {
            state.set_membership(voters, learners);
            assert_eq!(lost_metadata_voters(state.image()).first().map(|condition| condition.level), level);
        }
    }
}
