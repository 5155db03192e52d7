//! The cluster in one answer: what works now, what does not, and why.
//!
//! "Healthy" needs the word of all concerned: a majority of the metadata's voters confirms what is known of the cluster, and each
//! broker speaks for itself and for the partitions that it leads. What nobody confirms is shown with its age.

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

/// Partitions named in one answer; the counts tell the rest.
const NAMED_MAX: usize = 1_000;
/// Time for the metadata's voters, and then for each broker, to answer. Whoever asks waits for both.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// A leader that has just begun hears of its replicas within this time, if they are there.
const SETTLED_WITHIN: Duration = Duration::from_secs(2);
/// Pause before such a leader is asked again.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// The cluster as its brokers say it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterStatus {
    /// The cluster.
    pub cluster_id: Uuid,
    /// Its name.
    pub cluster_name: String,
    /// The broker that leads the metadata group, if one does.
    pub controller: Option<BrokerId>,
    /// Grows with every change of the metadata.
    pub metadata_version: u64,
    /// All brokers.
    pub brokers: Vec<BrokerDescription>,
    /// Number of topics.
    pub topics: u32,
    /// Number of their partitions.
    pub partitions: u32,
    /// Partitions without a leader that answers, the first thousand.
    pub leaderless: Vec<TopicPartition>,
    /// Partitions with a leader and without a majority of their replicas, the first thousand.
    pub without_majority: Vec<TopicPartition>,
    /// Partitions with replicas that are not in sync, the first thousand.
    pub under_replicated: Vec<TopicPartition>,
    /// Whether the cluster does its work.
    pub verdict: Health,
    /// Why it is not healthy, the worst first.
    pub reasons: Vec<String>,
    /// What the brokers may use among themselves.
    pub feature_level: u32,
    /// What that could be raised to now.
    pub feature_level_known: u32,
    /// What time it is by the brokers. Unit: ms since 1970.
    pub time_ms: i64,
    /// How old all of this is, if no majority of the metadata's voters confirms it.
    pub stale: Option<Duration>,
}

impl Api {
    /// State of the cluster, asked from its brokers.
    ///
    /// # Errors
    /// Those of every request.
    ///
    /// # Cancel safety
    /// Looking changes nothing.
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
            // The leaders may have changed since the last look.
            let image = metadata.image();
            let version = if is_confirmed { image.version } else { 0 };
            let words = self.statuses(&image, version, part_of(deadline)).await;
            let found = Partitions::sort(&image, &words);
            // A leadership that has just moved is no trouble: the new leader can tell in a moment.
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

    /// Brokers that still take records while they lack room, and on which replicas are behind.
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

/// Half of the time that is left, at most [`ANSWER_WITHIN`].
fn part_of(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + (deadline.saturating_duration_since(now) / 2).min(ANSWER_WITHIN)
}

fn first(mut partitions: Vec<TopicPartition>) -> Vec<TopicPartition> {
    partitions.truncate(NAMED_MAX);
    partitions
}

/// Partitions by what is wrong with them.
#[derive(Debug, Default)]
struct Partitions {
    leaderless: Vec<TopicPartition>,
    without_majority: Vec<TopicPartition>,
    under_replicated: Vec<TopicPartition>,
    /// With too few replicas in sync for their `min_insync_replicas`; among the under-replicated.
    refusing: usize,
    /// Whose leader cannot tell yet how they are.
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

/// How a partition is by the word of its leader; `None` without one that answers.
pub(super) fn standing(partition: &Partition, words: &BTreeMap<BrokerId, StatusAnswer>) -> Option<Standing> {
    let standing = match words.get(&partition.leader_broker()?)? {
        StatusAnswer::Told(word) => word.partitions.get(&partition.group).copied().unwrap_or(Standing::Whole),
        StatusAnswer::Nothing => Standing::Whole,
        StatusAnswer::Silent => return None,
    };
    // Who led before most replicas were lost stays the last known leader, and cannot be chosen again.
    let answers =
        |replica: &&Replica| words.get(&replica.broker).is_some_and(|said| *said != StatusAnswer::Silent);
    let has_majority = partition.replicas.iter().filter(answers).count() > partition.replicas.len() / 2;
    Some(if standing == Standing::Unknown && !has_majority { Standing::NoMajority } else { standing })
}

/// What is wrong with one broker.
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

/// What a broker says that is wrong with it.
fn of_word(image: &MetadataImage, id: BrokerId, word: &BrokerStatus) -> Vec<(Health, String)> {
    let mut partitions = image.live_topics().flat_map(|topic| &topic.partitions);
    let refuses = word.refuses.as_ref().map(|why| {
        // Where it leads nothing, others take the records.
        let leads = partitions.any(|partition| partition.leader_broker() == Some(id));
        let health = if leads { Health::Unhealthy } else { Health::Degraded };
        (health, format!("broker {id} is rejecting writes: {why}"))
    });
    // An operator emptied it, and it says so.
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

    /// Three brokers, and three partitions that broker 1, 2 and 3 lead.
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
