//! The cluster status: what is working, what is not, and why.
//!
//! The cluster is reported as healthy only if all parties confirm it: a majority of the metadata voters
//! confirms the metadata, and each broker reports on itself and on the partitions that it leads. Unconfirmed
//! metadata is reported together with its age.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine::metadata::image::{BrokerState, MetadataImage, Partition, Replica};
use engine::partition::Standing;
use futures::future::BoxFuture;
use tokio::time::Instant;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, TopicPartition};
use wire::topic_name;

use crate::access::rights::CLUSTER;
use crate::cluster::broker_status::{BrokerStatus, StatusAnswer};
use crate::cluster::health::not_joined;
use crate::groups::stuck;
use crate::routes::brokers;
use crate::{Api, BrokerDescription, Health, Operation, RequestContext, count};

/// Maximum number of partitions in each list of the response. The counts in `reasons` cover all of them.
const NAMED_MAX: usize = 1_000;
/// Timeout for the metadata voters to respond, and then again for the brokers. The caller may wait for both.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// How long to wait for a newly elected leader to hear from its live followers.
const SETTLED_WITHIN: Duration = Duration::from_secs(2);
/// Delay before a newly elected leader is queried again.
const ASK_AGAIN: Duration = Duration::from_millis(100);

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
    /// Number of partitions.
    pub partitions: u32,
    /// Partitions without a reachable leader (at most 1,000).
    pub leaderless: Vec<TopicPartition>,
    /// Partitions that have a leader but lack a majority of their replicas (at most 1,000).
    pub without_majority: Vec<TopicPartition>,
    /// Partitions with out-of-sync replicas (at most 1,000).
    pub under_replicated: Vec<TopicPartition>,
    /// The overall health of the cluster.
    pub verdict: Health,
    /// Why the cluster is not healthy, most severe reason first.
    pub reasons: Vec<String>,
    /// The active feature level, which determines the features that brokers may use with each other.
    pub feature_level: u32,
    /// The highest feature level that the cluster could be raised to now.
    pub feature_level_known: u32,
    /// The cluster time, as Unix time in milliseconds.
    pub time_ms: i64,
    /// The age of this status if no majority of the metadata voters confirmed it; otherwise `None`.
    pub stale: Option<Duration>,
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
        self.serve(self.admit(&context, Operation::ClusterStatus, &[CLUSTER]), async move {
            Ok(self.ask_around(&context).await)
        })
    }

    async fn ask_around(&self, context: &RequestContext) -> ClusterStatus {
        let (metadata, deadline) = (&self.parts().metadata, context.deadline);
        let quorum = metadata.quorum();
        let is_confirmed = quorum.lost_for.is_none() && metadata.refresh(part_of(deadline)).await.is_ok();
        let settled = deadline.min(Instant::now() + SETTLED_WITHIN);
        let (image, words, found) = loop {
            // Leaders may have changed since the previous attempt.
            let image = metadata.image();
            let version = if is_confirmed { image.version } else { 0 };
            let words = self.statuses(&image, version, part_of(deadline)).await;
            let found = Partitions::sort(&image, &words);
            // A recent leadership change is not a problem: the new leader will know the state of its replicas
            // shortly.
            if found.unknown == 0 || Instant::now() + ASK_AGAIN >= settled {
                break (image, words, found);
            }
            tokio::time::sleep(ASK_AGAIN).await;
        };
        let mut reasons = Vec::new();
        if !is_confirmed {
            let why =
                quorum.trouble().unwrap_or_else(|| "the metadata quorum has no reachable leader".into());
            reasons.push((Health::Unhealthy, format!("{why}: topic changes and leader updates are blocked")));
        }
        reasons.extend(found.reasons());
        reasons.extend(metadata.joining().into_iter().map(|broker| (Health::Degraded, not_joined(broker))));
        reasons.extend(image.brokers.keys().flat_map(|broker| of_broker(&image, *broker, &words)));
        reasons.extend(self.short_brokers(&image, &words).map(|reason| (Health::Degraded, reason)));
        let transactions = stuck(&image, self.now_ms(), &|kind, name| self.sees(context, kind, name));
        reasons.extend(transactions.into_iter().map(|reason| (Health::Degraded, reason)));
        reasons.extend(self.wrong_clocks().into_iter().map(|reason| (Health::Degraded, reason)));
        reasons.sort_by_key(|(health, _)| std::cmp::Reverse(*health));
        let mut brokers = self.all_brokers(&image);
        for broker in &mut brokers {
            if words.get(&broker.id) == Some(&StatusAnswer::Silent) {
                broker.state = BrokerState::Fenced;
            }
        }
        ClusterStatus {
            cluster_id: image.cluster_id,
            cluster_name: image.cluster_name.clone(),
            controller: self.controller().filter(|_| is_confirmed),
            metadata_version: image.version,
            brokers,
            topics: count(image.names.keys().filter(|name| !topic_name::is_own(name)).count()),
            partitions: count(image.partition_count()),
            leaderless: first(found.leaderless),
            without_majority: first(found.without_majority),
            under_replicated: first(found.under_replicated),
            verdict: reasons.first().map_or(Health::Healthy, |(worst, _)| *worst),
            reasons: reasons.into_iter().map(|(_, reason)| reason).collect(),
            feature_level: image.feature_level,
            feature_level_known: self.feature_level_known(),
            time_ms: self.now_ms(),
            stale: (!is_confirmed).then(|| quorum.lost_for.unwrap_or_default()),
        }
    }

    /// Returns a reason for each broker that is low on disk space and has out-of-sync replicas, but still
    /// accepts writes.
    fn short_brokers(
        &self,
        image: &MetadataImage,
        words: &BTreeMap<BrokerId, StatusAnswer>,
    ) -> impl Iterator<Item = String> + use<> {
        let mut short = self.parts().metadata.short_of_room();
        short.retain(
            |broker| !matches!(words.get(broker), Some(StatusAnswer::Told(word)) if word.refuses.is_some()),
        );
        let partitions =
            image.live_topics().flat_map(|topic| &topic.partitions).filter(|_| !short.is_empty());
        let behind: BTreeSet<BrokerId> = partitions
            .flat_map(|partition| {
                partition.replicas.iter().filter(move |replica| !partition.isr.contains(&replica.id))
            })
            .map(|replica| replica.broker)
            .collect();
        short.retain(|broker| behind.contains(broker));
        short
            .into_iter()
            .map(|broker| format!("broker {broker} is low on disk space and has out-of-sync replicas"))
    }
}

/// Returns the deadline for one step of the query: half of the remaining time, but at most
/// [`RESPONSE_TIMEOUT`].
fn part_of(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + (deadline.saturating_duration_since(now) / 2).min(ANSWER_WITHIN)
}

fn first(mut partitions: Vec<TopicPartition>) -> Vec<TopicPartition> {
    partitions.truncate(NAMED_MAX);
    partitions
}

/// Unhealthy partitions, grouped by problem.
#[derive(Debug, Default)]
struct Partitions {
    leaderless: Vec<TopicPartition>,
    without_majority: Vec<TopicPartition>,
    under_replicated: Vec<TopicPartition>,
    /// Number of partitions with fewer in-sync replicas than `min_insync_replicas`. These are also in
    /// `under_replicated`.
    refusing: usize,
    /// Number of partitions whose leader does not know the state of its replicas yet.
    unknown: usize,
}

impl Partitions {
    fn sort(image: &MetadataImage, words: &BTreeMap<BrokerId, StatusAnswer>) -> Self {
        let mut found = Self::default();
        for topic in image.live_topics() {
            for partition in &topic.partitions {
                let name = || brokers::name_of(topic, partition);
                let standing = standing(partition, words);
                if brokers::lacks_replicas(topic, partition) || standing.is_some_and(is_behind) {
                    found.under_replicated.push(name());
                }
                match standing {
                    None => found.leaderless.push(name()),
                    Some(Standing::NoMajority) => found.without_majority.push(name()),
                    Some(Standing::TooFew) => found.refusing += 1,
                    Some(Standing::Unknown) => found.unknown += 1,
                    Some(Standing::Whole | Standing::Behind) => {}
                }
            }
        }
        found
    }

    fn reasons(&self) -> impl Iterator<Item = (Health, String)> + use<> {
        let all = [
            (Health::Unhealthy, self.leaderless.len(), "writes to {} are failing: no leader is reachable"),
            (
                Health::Unhealthy,
                self.without_majority.len(),
                "writes to {} are failing: a majority of the replicas is unavailable",
            ),
            (
                Health::Unhealthy,
                self.refusing,
                "writes to {} are failing: fewer replicas are in sync than min_insync_replicas",
            ),
            (Health::Degraded, self.under_replicated.len(), "out-of-sync replicas in {}"),
            (Health::Degraded, self.unknown, "the new leader of {} has not heard from all replicas yet"),
        ];
        all.into_iter().filter(|(_, count, _)| *count > 0).map(|(health, count, what)| {
            let plural = if count == 1 { "" } else { "s" };
            (health, what.replace("{}", &format!("{count} partition{plural}")))
        })
    }
}

fn is_behind(standing: Standing) -> bool {
    matches!(standing, Standing::Behind | Standing::TooFew | Standing::NoMajority)
}

/// Returns the health of a partition as reported by its leader, or `None` if it has no reachable leader.
pub(super) fn standing(partition: &Partition, words: &BTreeMap<BrokerId, StatusAnswer>) -> Option<Standing> {
    let standing = match words.get(&partition.leader_broker()?)? {
        StatusAnswer::Told(word) => word.partitions.get(&partition.group).copied().unwrap_or(Standing::Whole),
        StatusAnswer::Nothing => Standing::Whole,
        StatusAnswer::Silent => return None,
    };
    // After a majority of the replicas is lost, the previous leader remains the last known leader but cannot
    // be re-elected.
    let answers =
        |replica: &&Replica| words.get(&replica.broker).is_some_and(|said| *said != StatusAnswer::Silent);
    let has_majority = partition.replicas.iter().filter(answers).count() > partition.replicas.len() / 2;
    Some(if standing == Standing::Unknown && !has_majority { Standing::NoMajority } else { standing })
}

/// Returns the problems of one broker.
fn of_broker(
    image: &MetadataImage,
    id: BrokerId,
    words: &BTreeMap<BrokerId, StatusAnswer>,
) -> Vec<(Health, String)> {
    let state = image.broker(id).map_or(BrokerState::Fenced, |broker| broker.state());
    let degraded = |reason: String| vec![(Health::Degraded, reason)];
    let state =
        if is_empty(image, id) && state == BrokerState::Draining { BrokerState::Alive } else { state };
    match (words.get(&id), state) {
        (Some(StatusAnswer::Told(word)), _) => of_word(image, id, word),
        (_, BrokerState::Fenced) => degraded(format!("broker {id} is down")),
        (Some(StatusAnswer::Nothing), BrokerState::Alive) => Vec::new(),
        (Some(StatusAnswer::Nothing), BrokerState::Draining) => degraded(format!("broker {id} is draining")),
        (Some(StatusAnswer::Silent) | None, _) => degraded(format!("broker {id} is not responding")),
    }
}

fn is_empty(image: &MetadataImage, id: BrokerId) -> bool {
    !image.live_topics().flat_map(|topic| &topic.partitions).any(|one| one.replica_on(id).is_some())
}

/// Returns the problems listed in a broker's own status report.
fn of_word(image: &MetadataImage, id: BrokerId, word: &BrokerStatus) -> Vec<(Health, String)> {
    let mut partitions = image.live_topics().flat_map(|topic| &topic.partitions);
    let refuses = word.refuses.as_ref().map(|why| {
        // If the broker leads no partitions, other brokers accept the writes.
        let leads = partitions.any(|partition| partition.leader_broker() == Some(id));
        let health = if leads { Health::Unhealthy } else { Health::Degraded };
        (health, format!("broker {id} is rejecting writes: {why}"))
    });
    // A broker that an operator has fully drained is expected to report that it is not ready.
    let is_aside = image.broker(id).is_some_and(|broker| broker.draining) && is_empty(image, id);
    let not_ready =
        word.not_ready.iter().filter(|_| !is_aside).map(|why| format!("broker {id} is not ready: {why}"));
    let troubles = word.troubles.iter().map(|trouble| format!("broker {id}: {trouble}"));
    refuses.into_iter().chain(not_ready.chain(troubles).map(|reason| (Health::Degraded, reason))).collect()
}

#[cfg(test)]
mod tests {
    use wire::ids::RaftGroupId;

    use super::*;
    use engine::metadata::command::{Command, LeaderReport};
    use engine::metadata::state::testing::{Cluster, create};

    /// Creates three brokers and three partitions, led by brokers 1, 2 and 3.
    fn cluster() -> MetadataImage {
        let mut cluster = Cluster::of(3);
        cluster.fine(Command::CreateTopic(create(1, "t", 3, 3)));
        let leaders = (1..=3).map(|group| {
            let group = RaftGroupId(group);
            let (_, partition) = cluster.state.image().group(group).unwrap();
            let broker = BrokerId(u32::try_from(group.0).unwrap());
            let replica = partition.replicas.iter().find(|replica| replica.broker == broker).unwrap().id;
            LeaderReport { group, replica, epoch: wire::ids::LeaderEpoch(1) }
        });
        let leaders = leaders.collect();
        cluster.fine(Command::ReportLeaders(leaders));
        cluster.state.image().clone()
    }

    fn fine() -> BTreeMap<BrokerId, StatusAnswer> {
        (1..=3).map(|id| (BrokerId(id), StatusAnswer::Told(BrokerStatus::default()))).collect()
    }

    fn verdict(
        image: &MetadataImage,
        words: &BTreeMap<BrokerId, StatusAnswer>,
    ) -> (Option<Health>, Vec<String>) {
        let of_brokers = image.brokers.keys().flat_map(|broker| of_broker(image, *broker, words));
        let all: Vec<_> = Partitions::sort(image, words).reasons().chain(of_brokers).collect();
        (all.iter().map(|(health, _)| *health).max(), all.into_iter().map(|(_, reason)| reason).collect())
    }

    #[test]
    fn all_is_well_only_by_the_word_of_every_broker() {
        let (image, mut words) = (cluster(), fine());
        assert_eq!(verdict(&image, &words), (None, vec![]));
        words.insert(BrokerId(2), StatusAnswer::Nothing);
        assert_eq!(
            verdict(&image, &words).0,
            None,
            "an older broker sends no report, and the metadata shows it as alive"
        );
        words.insert(BrokerId(2), StatusAnswer::Silent);
        let (worst, reasons) = verdict(&image, &words);
        assert_eq!(worst, Some(Health::Unhealthy), "the unreachable broker leads a partition");
        assert!(reasons.contains(&"broker 2 is not responding".to_owned()), "{reasons:?}");
        let starts = BrokerStatus { not_ready: Some("starting".into()), ..BrokerStatus::default() };
        words.insert(BrokerId(2), StatusAnswer::Told(starts));
        assert_eq!(
            verdict(&image, &words),
            (Some(Health::Degraded), vec!["broker 2 is not ready: starting".into()])
        );
    }

    #[test]
    fn a_leader_speaks_for_its_partitions() {
        let (image, mut words) = (cluster(), fine());
        let cases = [
            (Standing::NoMajority, Health::Unhealthy),
            (Standing::TooFew, Health::Unhealthy),
            (Standing::Behind, Health::Degraded),
            (Standing::Unknown, Health::Degraded),
        ];
        for (standing, expected) in cases {
            let partitions = BTreeMap::from([(RaftGroupId(3), standing)]);
            words.insert(
                BrokerId(3),
                StatusAnswer::Told(BrokerStatus { partitions, ..BrokerStatus::default() }),
            );
            assert_eq!(verdict(&image, &words).0, Some(expected), "{standing:?}");
        }
        let lost = Partitions::sort(&image, &words);
        assert!(lost.without_majority.is_empty() && lost.leaderless.is_empty() && lost.unknown == 1);
        words.extend([1, 2].map(|id| (BrokerId(id), StatusAnswer::Silent)));
        let lost = Partitions::sort(&image, &words);
        assert_eq!((lost.leaderless.len(), lost.without_majority.len(), lost.unknown), (2, 1, 0));
    }

    #[test]
    fn a_partition_that_goes_on_with_one_of_three_replicas_is_not_whole() {
        let mut cluster = Cluster::of(3);
        cluster.fine(Command::RaiseLevel { level: engine::metadata::level::MOVES });
        cluster.fine(Command::CreateTopic(create(1, "t", 1, 3)));
        let (_, partition) = cluster.state.image().group(RaftGroupId(1)).unwrap();
        let known: Vec<_> = partition.replicas.iter().map(|replica| replica.id).collect();
        let (group, survivor, epoch) = (RaftGroupId(1), known[0], wire::ids::LeaderEpoch(2));
        cluster.fine(Command::RecoverReplica { group, survivor, known });
        cluster.fine(Command::ReportLeaders(vec![LeaderReport { group, replica: survivor, epoch }]));
        let said = verdict(cluster.state.image(), &fine());
        assert_eq!(said, (Some(Health::Degraded), vec!["out-of-sync replicas in 1 partition".into()]));
    }

    #[test]
    fn a_broker_that_refuses_records_is_worse_while_it_leads() {
        let (image, mut words) = (cluster(), fine());
        let full =
            StatusAnswer::Told(BrokerStatus { refuses: Some("full".into()), ..BrokerStatus::default() });
        words.insert(BrokerId(1), full);
        assert_eq!(
            verdict(&image, &words),
            (Some(Health::Unhealthy), vec!["broker 1 is rejecting writes: full".into()])
        );
        let mut cluster = Cluster::of(3);
        cluster.fine(Command::CreateTopic(create(1, "t", 1, 3)));
        let unled = cluster.state.image();
        assert!(of_broker(unled, BrokerId(1), &words).iter().all(|(health, _)| *health == Health::Degraded));
    }
}
