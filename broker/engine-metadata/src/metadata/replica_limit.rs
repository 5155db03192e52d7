//! The maximum number of replicas that a broker hosts.
//!
//! Each broker registers its own limit. The state machine rejects topics and partitions beyond it, and the
//! balancer moves nothing to a broker that has reached it. Replicas of deleted topics count until they are
//! purged, because they keep running. They are purged when live topics need the capacity, unless a recovery protects them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::ids::{BrokerId, TopicId};

use super::command_error::MetadataCommandError;
use super::image::{MetadataImage, REPLICA_LIMIT_TAG, Topic};
use super::placement::hash_ring::PlacementCandidate;

/// The replicas on one broker, by the state of their topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplicaUsage {
    /// Replicas of topics that are not deleted.
    pub live: u64,
    /// Replicas of deleted topics that are purged when the capacity is needed.
    pub purgeable: u64,
    /// Replicas of deleted topics that are kept, because a recovery may have lost their undelete.
    pub kept: u64,
}

impl MetadataImage {
    /// Counts the replicas that a broker runs.
    pub fn replica_usage(&self, broker: BrokerId) -> ReplicaUsage {
        let mut usage = ReplicaUsage::default();
        for topic in self.topics.values() {
            let count = match topic.deleted_ms {
                None => &mut usage.live,
                Some(_) if self.is_purgeable(topic) => &mut usage.purgeable,
                Some(_) => &mut usage.kept,
            };
            let replicas = topic.partitions.iter().flat_map(|partition| partition.all_replicas());
            *count +=
                replicas.filter(|replica| replica.broker == broker && !self.is_lost(*replica)).count() as u64;
        }
        usage
    }

    /// Returns the deleted topics that yield their replicas to live topics, in the order of their deletion.
    pub(crate) fn purgeable_topics(&self) -> Vec<&Arc<Topic>> {
        let mut topics: Vec<_> = self.topics.values().filter(|topic| self.is_purgeable(topic)).collect();
        topics.sort_by_key(|topic| topic.deleted_ms);
        topics
    }

    fn is_purgeable(&self, topic: &Topic) -> bool {
        topic.deleted_ms.is_some() && !self.may_have_lost_undelete(topic)
    }
}

/// Converts an error from counts that omit the purgeable topics, and says which replicas deleted topics hold.
pub fn limit_error(image: &MetadataImage, error: MetadataCommandError) -> ApiError {
    let MetadataCommandError::ReplicaLimit { broker, .. } = error else { return error.into() };
    match (image.replica_usage(broker), ApiError::from(error)) {
        (ReplicaUsage { kept: kept @ 1.., .. }, error) => error
            .reason(format!(
                "deleted topics hold {kept} of these replicas, and are kept because a recovery may have lost an undelete"
            ))
            .hint("list the deleted topics, and purge those that are not needed with the command `topic purge`"),
        (ReplicaUsage { purgeable: purgeable @ 1.., .. }, error) => error.reason(format!(
            "deleted topics hold another {purgeable} replicas, but purging them would not free enough"
        )),
        (_, error) => error,
    }
}

/// Returns the oldest deleted topics whose purge brings the brokers that are receiving a replica back within their limits.
/// The move planner counts their replicas as free capacity.
pub(crate) fn topics_displaced_by_moves(image: &MetadataImage) -> Vec<TopicId> {
    let candidates = image.purgeable_topics();
    if candidates.is_empty() {
        return Vec::new();
    }
    let partitions = image.live_topics().flat_map(|topic| &topic.partitions);
    // A rebuild on the same broker needs no capacity.
    let receivers: BTreeSet<BrokerId> = partitions
        .filter_map(|partition| {
            let broker = partition.adding?.broker;
            partition.replicas.iter().all(|replica| replica.broker != broker).then_some(broker)
        })
        .collect();
    if receivers.is_empty() {
        return Vec::new();
    }
    let (mut counts, mut displaced) = (ReplicaCountsByBroker::new(image), Vec::new());
    for topic in candidates {
        if hosting_brokers(topic).any(|broker| receivers.contains(&broker) && counts.is_over_limit(broker)) {
            counts.remove_topic(topic);
            displaced.push(topic.id);
        }
    }
    displaced
}

/// Returns the broker of each of a topic's replicas.
fn hosting_brokers(topic: &Topic) -> impl Iterator<Item = BrokerId> {
    topic.partitions.iter().flat_map(|partition| partition.all_replicas()).map(|replica| replica.broker)
}

/// The number of replicas on each broker, to compare with the brokers' limits.
#[derive(Debug, Clone)]
pub struct ReplicaCountsByBroker<'a> {
    image: &'a MetadataImage,
    hosted: BTreeMap<BrokerId, u32>,
}

impl<'a> ReplicaCountsByBroker<'a> {
    /// Counts the replicas of all topics, including those that are being added.
    pub fn new(image: &'a MetadataImage) -> Self {
        let mut counts = Self { image, hosted: BTreeMap::new() };
        image.topics.values().flat_map(|topic| hosting_brokers(topic)).for_each(|broker| counts.add(broker));
        counts
    }

    /// Like [`Self::new`], without the deleted topics that are purged when their replicas are needed.
    pub fn without_purgeable(image: &'a MetadataImage) -> Self {
        let mut counts = Self::new(image);
        image.purgeable_topics().into_iter().for_each(|topic| counts.remove_topic(topic));
        counts
    }

    fn remove_topic(&mut self, topic: &Topic) {
        hosting_brokers(topic).for_each(|broker| *self.hosted.entry(broker).or_default() -= 1);
    }

    /// Uses the counts of placement candidates. The result is valid only for those brokers.
    pub(crate) fn from_candidates(image: &'a MetadataImage, candidates: &[PlacementCandidate]) -> Self {
        let count =
            |broker: &PlacementCandidate| (broker.id, u32::try_from(broker.replicas).unwrap_or(u32::MAX));
        Self { image, hosted: candidates.iter().map(count).collect_map() }
    }

    /// Counts one more replica on a broker.
    pub(crate) fn add(&mut self, broker: BrokerId) {
        *self.hosted.entry(broker).or_default() += 1;
    }

    fn hosted(&self, broker: BrokerId) -> u32 {
        self.hosted.get(&broker).copied().unwrap_or(0)
    }

    /// Brokers have no limit until the cluster's feature level lets them register one.
    fn limit(&self, broker: BrokerId) -> u32 {
        self.image
            .broker(broker)
            .and_then(|entry| entry.tagged_fields.get(REPLICA_LIMIT_TAG))
            .unwrap_or(u32::MAX)
    }

    /// The number of additional replicas that a broker can host.
    pub(crate) fn remaining_capacity(&self, broker: BrokerId) -> u32 {
        self.limit(broker).saturating_sub(self.hosted(broker))
    }

    /// Checks that a broker can host `added` more replicas.
    pub(crate) fn check(&self, broker: BrokerId, added: u32) -> Result<(), MetadataCommandError> {
        if added <= self.remaining_capacity(broker) {
            return Ok(());
        }
        Err(MetadataCommandError::ReplicaLimit {
            broker,
            hosted: self.hosted(broker),
            added,
            limit: self.limit(broker),
        })
    }

    /// Checks that `brokers` together can host `factor` replicas of each of `partitions` new partitions.
    ///
    /// # Errors
    /// [`MetadataCommandError::ReplicaLimit`] for the broker with the least free capacity.
    pub fn check_total(
        &self,
        brokers: &[BrokerId],
        partitions: u32,
        factor: u32,
    ) -> Result<(), MetadataCommandError> {
        // A broker hosts at most one replica of each partition.
        let usable: u64 =
            brokers.iter().map(|broker| u64::from(self.remaining_capacity(*broker).min(partitions))).sum();
        let needed = u64::from(partitions) * u64::from(factor);
        let fullest = brokers.iter().min_by_key(|broker| self.remaining_capacity(**broker));
        let Some(fullest) = fullest.filter(|_| usable < needed) else { return Ok(()) };
        let share = needed.div_ceil(brokers.len() as u64);
        self.check(*fullest, u32::try_from(share).unwrap_or(u32::MAX))
    }

    /// Moves the replicas of a planned placement that exceed a broker's limit to other `brokers`. The caller has
    /// passed [`Self::check_total`].
    pub(crate) fn enforce_limits(
        mut self,
        placement: &mut [Vec<BrokerId>],
        brokers: &[BrokerId],
    ) -> Result<(), MetadataCommandError> {
        placement.iter().flatten().for_each(|broker| self.add(*broker));
        let rack = |broker: BrokerId| self.image.broker(broker).map(|entry| &entry.rack);
        let racks: BTreeMap<BrokerId, _> =
            brokers.iter().map(|broker| (*broker, rack(*broker))).collect_map();
        for replicas in placement.iter_mut() {
            for position in 0..replicas.len() {
                let Some(&from) = replicas.get(position).filter(|from| self.is_over_limit(**from)) else {
                    continue;
                };
                let shares_rack = |to: &BrokerId| {
                    replicas.iter().any(|other| *other != from && racks.get(other) == racks.get(to))
                };
                let targets =
                    brokers.iter().filter(|to| !replicas.contains(to) && self.remaining_capacity(**to) > 0);
                let target = targets.min_by_key(|to| (shares_rack(to), self.hosted(**to))).copied();
                if let Some((to, replica)) = target.zip(replicas.get_mut(position)) {
                    *replica = to;
                    self.add(to);
                    self.hosted.entry(from).and_modify(|hosted| *hosted -= 1);
                }
            }
        }
        let Some(&broker) = placement.iter().flatten().find(|broker| self.is_over_limit(**broker)) else {
            return Ok(());
        };
        let added = placement.iter().flatten().filter(|other| **other == broker).count();
        let added = u32::try_from(added).unwrap_or(u32::MAX);
        let hosted = self.hosted(broker).saturating_sub(added);
        Err(MetadataCommandError::ReplicaLimit { broker, hosted, added, limit: self.limit(broker) })
    }

    fn is_over_limit(&self, broker: BrokerId) -> bool {
        self.hosted(broker) > self.limit(broker)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::metadata::command::Command;
    use crate::metadata::feature_level;
    use crate::metadata::state::test_fixture::{MetadataFixture, new_topic, registration};
    use crate::metadata::storage::tagged_fields::TaggedFields;

    pub(in crate::metadata) fn register_with_limit(id: u32, limit: u32) -> Command {
        let gained = TaggedFields::default().with(REPLICA_LIMIT_TAG, &limit).unwrap();
        Command::RegisterBrokerWithFields {
            broker: registration(id, u128::from(id)),
            tagged_fields: gained,
            time_ms: 1,
        }
    }

    pub(in crate::metadata) fn cluster_with_limits(limits: &[u32]) -> MetadataFixture {
        let mut cluster = MetadataFixture::with_brokers(0);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::NEWEST });
        for (id, limit) in (1..).zip(limits) {
            cluster.apply_ok(register_with_limit(id, *limit));
        }
        cluster
    }

    fn hosted(cluster: &MetadataFixture) -> Vec<u32> {
        ReplicaCountsByBroker::new(cluster.state.image()).hosted.into_values().collect()
    }

    #[test]
    fn topics_and_partitions_beyond_the_limit_are_rejected_until_a_topic_is_purged() {
        let mut cluster = cluster_with_limits(&[10, 10, 10]);
        let id = TopicId(Uuid::from_u128(1));
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "a", 8, 3)));
        let second = Command::CreateTopic(new_topic(2, "b", 3, 3));
        let error = ApiError::from(cluster.apply(second.clone()).unwrap_err());
        assert_eq!(
            error.message,
            "broker 1 hosts 8 replicas and cannot add 3: its limit is 10 (limits.replicas)"
        );
        assert!(cluster.apply(Command::AddPartitions { id, total: 11 }).is_err());
        assert_eq!(hosted(&cluster), [8, 8, 8]);
        cluster.apply_ok(Command::AddPartitions { id, total: 10 });

        cluster.apply_ok(Command::DeleteTopic { id, time_ms: 9 });
        assert!(cluster.apply(second.clone()).is_err(), "replicas of a deleted topic still run");
        cluster.apply_ok(Command::PurgeTopic { id });
        cluster.apply_ok(second);
    }

    #[test]
    fn error_says_which_replicas_deleted_topics_hold() {
        let mut cluster = cluster_with_limits(&[10]);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "a", 8, 1)));
        cluster.apply_ok(Command::DeleteTopic { id: TopicId(Uuid::from_u128(1)), time_ms: 9 });
        let error_text = |image: &MetadataImage| {
            let error = ReplicaCountsByBroker::without_purgeable(image).check(BrokerId(1), 11).unwrap_err();
            format!("{:?}", limit_error(image, error))
        };
        let text = error_text(cluster.state.image());
        assert!(
            text.contains("hosts 0 replicas") && text.contains("deleted topics hold another 8"),
            "{text}"
        );
        cluster.apply_ok(Command::SkipIds { count: crate::metadata::recovery::SKIPPED_IDS });
        let text = error_text(cluster.state.image());
        assert!(text.contains("hosts 8 replicas") && text.contains("hold 8 of these replicas"), "{text}");
    }

    #[test]
    fn incoming_replica_displaces_the_oldest_deleted_topic_on_its_broker() {
        let mut cluster = cluster_with_limits(&[10, 2]);
        let id = |number| TopicId(Uuid::from_u128(number));
        for (number, broker) in [(1, 1), (2, 2), (3, 2), (4, 1)] {
            let create = Box::new(Command::CreateTopic(new_topic(number, &format!("t{number}"), 1, 1)));
            cluster.apply_ok(Command::WithReplicaAssignment(vec![vec![BrokerId(broker)]], create));
        }
        for (number, time_ms) in [(1, 10), (3, 20), (2, 30)] {
            cluster.apply_ok(Command::DeleteTopic { id: id(number), time_ms });
        }
        assert_eq!(topics_displaced_by_moves(cluster.state.image()), []);
        let group = cluster.state.image().topics[&id(4)].partitions[0].group;
        cluster.apply_ok(Command::AddReplica { group, to: BrokerId(2) });
        assert_eq!(topics_displaced_by_moves(cluster.state.image()), [id(3)]);
    }

    #[test]
    fn placement_uses_the_capacity_of_larger_brokers() {
        let mut cluster = cluster_with_limits(&[2, 100, 100, 100]);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "a", 40, 3)));
        assert_eq!((hosted(&cluster)[0], hosted(&cluster).iter().sum::<u32>()), (2, 120));
        // A broker that restarts with a lower limit keeps its replicas and does not block new topics.
        cluster.apply_ok(register_with_limit(1, 1));
        cluster.apply_ok(Command::CreateTopic(new_topic(2, "b", 40, 3)));
        assert_eq!(hosted(&cluster)[0], 2);
    }
}
