//! An immutable snapshot of the cluster metadata, and the rules for merging broker responses into it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use wire::api_error::{ApiError, LeaderHint};
use wire::error_code::ErrorCode;
use wire::pb;

/// How long brokers must keep reporting a topic as missing before the client treats it as deleted. The
/// responding broker may not know a new topic yet, and a deleted topic may be about to be recreated.
pub(crate) const MISSING_TOPIC_GRACE: Duration = Duration::from_secs(2);

/// A broker and its address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Broker {
    /// The broker ID.
    pub id: u32,
    /// The broker's gRPC address, as `host:port`.
    pub address: String,
}

/// The leader and leader epoch of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CachedLeaderAndEpoch {
    /// `None` while there is no leader.
    pub(crate) broker: Option<u32>,
    pub(crate) epoch: u32,
}

/// A flag that is set whenever a topic is looked up, so that unused topics can be evicted.
#[derive(Debug, Clone, Default)]
struct TopicRecentlyUsedFlag(Arc<AtomicBool>);

impl TopicRecentlyUsedFlag {
    fn set(&self) {
        // This runs for every batch but rarely changes the value. Reading first avoids invalidating the cache
        // line on other cores.
        if !self.0.load(Ordering::Relaxed) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// A topic according to the latest metadata.
#[derive(Debug, Clone)]
pub(crate) struct CachedTopicMetadata {
    /// The topic ID. A topic that is deleted and recreated under the same name gets a new ID. Partition
    /// numbers and offsets are only meaningful for a given ID.
    pub(crate) id: Arc<str>,
    /// Indexed by partition number. For a given topic ID, the list only grows.
    pub(crate) partitions: Vec<CachedLeaderAndEpoch>,
    /// The topic's maximum batch size in bytes, if the broker reports it.
    pub(crate) batch_bytes_max: Option<usize>,
    used: TopicRecentlyUsedFlag,
}

impl CachedTopicMetadata {
    /// Returns the number of partitions of the topic.
    pub(crate) fn partition_count(&self) -> u32 {
        u32::try_from(self.partitions.len()).unwrap_or(u32::MAX)
    }
}

/// A topic that brokers reported as missing.
#[derive(Debug, Clone)]
struct MissingTopic {
    first_reported: Instant,
    /// When a broker most recently reported the topic as missing.
    last_reported: Instant,
    used: TopicRecentlyUsedFlag,
}

/// An immutable snapshot of the cluster metadata: all brokers, and the topics that were requested.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterMetadataSnapshot {
    pub(crate) cluster_id: String,
    version: u64,
    pub(crate) brokers: BTreeMap<u32, Broker>,
    pub(crate) topics: BTreeMap<String, CachedTopicMetadata>,
    missing: BTreeMap<String, MissingTopic>,
    /// Topics whose existence the last responding broker could not determine, with the error that it
    /// returned.
    lookup_errors: BTreeMap<String, ApiError>,
}

/// The result of looking up a partition's leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LeaderLookupResult {
    Leader {
        broker: u32,
        address: String,
        epoch: u32,
    },
    /// The partition currently has no leader, or its broker's address is not known yet.
    NoLeader,
    /// The topic is not in the metadata. [`ClusterMetadataSnapshot::is_gone`] tells whether to keep waiting for it.
    UnknownTopic,
    UnknownPartition,
}

impl ClusterMetadataSnapshot {
    /// Returns the total number of partitions of all known topics.
    pub(crate) fn partition_count(&self) -> usize {
        self.topics.values().map(|topic| topic.partitions.len()).sum()
    }

    /// Returns a topic if it is known, and marks it as in use.
    pub(crate) fn topic(&self, name: &str) -> Option<&CachedTopicMetadata> {
        let found = self.topics.get(name)?;
        found.used.set();
        Some(found)
    }

    /// Returns true once up-to-date broker responses have reported the topic as missing for
    /// [`MISSING_TOPIC_GRACE`].
    pub(crate) fn is_gone(&self, topic: &str) -> bool {
        self.missing.get(topic).is_some_and(|missing| {
            missing.used.set();
            missing.last_reported - missing.first_reported >= MISSING_TOPIC_GRACE
        })
    }

    /// Returns the error if the last broker could not determine whether the topic exists.
    pub(super) fn lookup_error(&self, topic: &str) -> Option<ApiError> {
        self.lookup_errors.get(topic).cloned()
    }

    /// Returns where to send requests for a partition.
    pub(crate) fn route(&self, topic: &str, partition: u32) -> LeaderLookupResult {
        let Some(view) = self.topic(topic) else { return LeaderLookupResult::UnknownTopic };
        let Some(leadership) = view.partitions.get(partition as usize) else {
            return LeaderLookupResult::UnknownPartition;
        };
        let found = leadership.broker.and_then(|id| self.brokers.get(&id));
        found.map_or(LeaderLookupResult::NoLeader, |broker| LeaderLookupResult::Leader {
            broker: broker.id,
            address: broker.address.clone(),
            epoch: leadership.epoch,
        })
    }

    /// Returns whether the topic was looked up since the last call, and clears that flag.
    pub(super) fn take_used(&self, topic: &str) -> bool {
        let found = self.topics.get(topic).map(|topic| &topic.used);
        found
            .or_else(|| self.missing.get(topic).map(|missing| &missing.used))
            .is_some_and(TopicRecentlyUsedFlag::take)
    }

    /// Returns a new view with a metadata response merged in. The response may be stale.
    pub(super) fn merge(&self, response: pb::GetMetadataResponse, now: Instant) -> Self {
        let is_newer = response.version >= self.version || response.cluster_id != self.cluster_id;
        let mut view = self.clone();
        view.cluster_id = response.cluster_id;
        if is_newer {
            view.version = response.version;
            view.brokers = response
                .brokers
                .into_iter()
                .filter(|broker| !broker.grpc_address.is_empty())
                .map(|broker| (broker.id, Broker { id: broker.id, address: broker.grpc_address }))
                .collect();
        }
        // Drop topics that were not requested. They are fetched again when needed.
        let topic_names: BTreeSet<String> = response.topics.iter().map(|topic| topic.name.clone()).collect();
        view.topics.retain(|name, _| topic_names.contains(name));
        view.missing.retain(|name, _| topic_names.contains(name));
        view.lookup_errors.clear();
        for mut topic in response.topics {
            match topic.error.take() {
                None => view.merge_topic(topic, is_newer),
                Some(error) if error.code != ErrorCode::UnknownTopic.code() => {
                    view.lookup_errors.insert(topic.name, error.into());
                }
                Some(_) if is_newer => {
                    view.topics.remove(&topic.name);
                    let new_entry = || MissingTopic {
                        first_reported: now,
                        last_reported: now,
                        used: TopicRecentlyUsedFlag::default(),
                    };
                    view.missing.entry(topic.name).or_insert_with(new_entry).last_reported = now;
                }
                Some(_) => {}
            }
        }
        view
    }

    /// Merges one topic from a broker's response.
    pub(super) fn merge_topic(&mut self, topic: pb::TopicInfo, is_newer: bool) {
        let incoming = topic_view(&topic);
        match self.topics.get_mut(&topic.name) {
            Some(cached) if cached.id == incoming.id => cached.update(incoming, is_newer),
            // A different topic with the same name: the newer response wins.
            Some(_) if !is_newer => {}
            _ => {
                self.missing.remove(&topic.name);
                self.topics.insert(topic.name, incoming);
            }
        }
    }

    /// Applies a leader hint from a broker. Returns false if the hint is unusable or not newer than the known
    /// leader.
    pub(super) fn apply_leader_hint(&mut self, topic: &str, partition: u32, hint: &LeaderHint) -> bool {
        let Some(cached) =
            self.topics.get_mut(topic).and_then(|view| view.partitions.get_mut(partition as usize))
        else {
            return false;
        };
        let (broker, epoch) = (Some(hint.broker.0), hint.epoch.0);
        let is_newer = epoch > cached.epoch || (epoch == cached.epoch && cached.broker.is_none());
        if !is_newer || hint.address.is_empty() {
            return false;
        }
        *cached = CachedLeaderAndEpoch { broker, epoch };
        let address = hint.address.clone();
        self.brokers.insert(hint.broker.0, Broker { id: hint.broker.0, address });
        true
    }
}

impl CachedTopicMetadata {
    /// Merges newly fetched metadata. For each partition the highest leader epoch wins, regardless of which
    /// broker reported it.
    fn update(&mut self, incoming: Self, is_newer: bool) {
        if is_newer {
            self.batch_bytes_max = incoming.batch_bytes_max;
        }
        for (index, leadership) in incoming.partitions.into_iter().enumerate() {
            match self.partitions.get_mut(index) {
                Some(old) if leadership.epoch >= old.epoch => *old = leadership,
                Some(_) => {}
                None => self.partitions.push(leadership),
            }
        }
    }
}

fn topic_view(topic: &pb::TopicInfo) -> CachedTopicMetadata {
    // The list should be sorted and complete, but a missing entry would shift all later ones, so index the
    // partitions by their number.
    let partitions: BTreeMap<u32, &pb::PartitionInfo> =
        topic.partitions.iter().map(|partition| (partition.partition, partition)).collect();
    let dense = (0..).zip(partitions).map_while(|(expected_number, (number, partition))| {
        let leadership = CachedLeaderAndEpoch { broker: partition.leader, epoch: partition.leader_epoch };
        (number == expected_number).then_some(leadership)
    });
    CachedTopicMetadata {
        id: topic.topic_id.as_str().into(),
        partitions: dense.collect(),
        batch_bytes_max: topic.config.get("max_batch_bytes").and_then(|bytes| bytes.parse().ok()),
        used: TopicRecentlyUsedFlag::default(),
    }
}

#[cfg(test)]
mod tests {
    use wire::ids::{BrokerId, LeaderEpoch};

    use super::*;

    fn metadata_response(version: u64, leader: Option<u32>, epoch: u32) -> pb::GetMetadataResponse {
        let broker =
            |id: u32| pb::BrokerInfo { id, grpc_address: format!("host{id}:7400"), ..Default::default() };
        let partition = pb::PartitionInfo { partition: 0, leader, leader_epoch: epoch, ..Default::default() };
        pb::GetMetadataResponse {
            cluster_id: "c".into(),
            version,
            brokers: vec![broker(1), broker(2)],
            topics: vec![pb::TopicInfo {
                name: "t".into(),
                topic_id: "id".into(),
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    /// Returns a response that reports the topic as missing.
    fn missing_topic_response(version: u64, topic: &str) -> pb::GetMetadataResponse {
        let error = ApiError::new(ErrorCode::UnknownTopic, "none").into();
        let info = pb::TopicInfo { name: topic.into(), error: Some(error), ..Default::default() };
        pb::GetMetadataResponse { topics: vec![info], ..metadata_response(version, None, 0) }
    }

    fn merged(view: &ClusterMetadataSnapshot, response: pb::GetMetadataResponse) -> ClusterMetadataSnapshot {
        view.merge(response, Instant::now())
    }

    fn leader(view: &ClusterMetadataSnapshot) -> Option<(u32, u32)> {
        match view.route("t", 0) {
            LeaderLookupResult::Leader { broker, epoch, .. } => Some((broker, epoch)),
            _ => None,
        }
    }

    #[test]
    fn response_with_older_leader_epoch_is_ignored() {
        let view = merged(
            &merged(&ClusterMetadataSnapshot::default(), metadata_response(7, Some(2), 5)),
            metadata_response(8, Some(1), 4),
        );
        assert_eq!(leader(&view), Some((2, 5)));
        assert_eq!(leader(&merged(&view, metadata_response(9, None, 6))), None);
    }

    #[test]
    fn leader_hint_is_applied_only_if_newer() {
        let mut view = merged(&ClusterMetadataSnapshot::default(), metadata_response(1, Some(1), 5));
        let mut hint =
            LeaderHint { broker: BrokerId(3), address: "host3:7400".into(), epoch: LeaderEpoch(5) };
        assert!(!view.apply_leader_hint("t", 0, &hint));
        hint.epoch = LeaderEpoch(6);
        assert!(view.apply_leader_hint("t", 0, &hint));
        assert_eq!(leader(&view), Some((3, 6)));
        assert!(!view.apply_leader_hint("t", 9, &hint));
    }

    #[test]
    fn route_reports_unknown_partition_and_unknown_topic() {
        let view = merged(&ClusterMetadataSnapshot::default(), metadata_response(1, Some(1), 1));
        assert_eq!(view.route("t", 1), LeaderLookupResult::UnknownPartition);
        assert_eq!(view.route("u", 0), LeaderLookupResult::UnknownTopic);
    }

    #[test]
    fn not_ready_response_does_not_remove_topics() {
        let start = Instant::now();
        let view = merged(&ClusterMetadataSnapshot::default(), metadata_response(5, Some(1), 1));
        let error = ApiError::new(ErrorCode::NotReady, "metadata is not available yet");
        let topics = ["t", "u"].map(|name| pb::TopicInfo {
            name: name.into(),
            error: Some(error.clone().into()),
            ..Default::default()
        });
        let not_ready = pb::GetMetadataResponse { topics: topics.into(), ..metadata_response(9, Some(1), 1) };
        let view = view.merge(not_ready, start + 2 * MISSING_TOPIC_GRACE);
        assert!(view.topic("t").is_some() && !view.is_gone("t"));
        assert!(view.topic("u").is_none() && view.lookup_error("u") == Some(error));
    }

    #[test]
    fn topic_is_gone_after_being_reported_missing_for_grace_period() {
        let start = Instant::now();
        let view = merged(&ClusterMetadataSnapshot::default(), metadata_response(5, Some(1), 1))
            .merge(missing_topic_response(6, "t"), start);
        assert_eq!(view.route("t", 0), LeaderLookupResult::UnknownTopic);
        assert!(
            !view.is_gone("t"),
            "a single response may fall between the deletion and recreation of a topic"
        );
        // A response from a broker with stale metadata is ignored, no matter how late it arrives.
        let stale = view.merge(missing_topic_response(4, "t"), start + MISSING_TOPIC_GRACE * 2);
        assert!(!stale.is_gone("t"));
        let gone = view.merge(missing_topic_response(6, "t"), start + MISSING_TOPIC_GRACE);
        assert!(gone.is_gone("t"));
        let recreated = merged(&gone, metadata_response(7, Some(1), 1));
        assert!(!recreated.is_gone("t") && leader(&recreated).is_some());
    }

    #[test]
    fn unrequested_topic_is_evicted() {
        let view = merged(
            &merged(&ClusterMetadataSnapshot::default(), metadata_response(5, Some(1), 1)),
            missing_topic_response(6, "other"),
        );
        assert!(view.topics.is_empty());
    }

    #[test]
    fn recreated_topic_replaces_old_partitions() {
        let mut recreated = metadata_response(6, Some(1), 1);
        recreated.topics[0].topic_id = "another".into();
        recreated.topics[0].partitions.clear();
        let view =
            merged(&merged(&ClusterMetadataSnapshot::default(), metadata_response(5, Some(1), 9)), recreated);
        let topic = view.topic("t").unwrap();
        assert_eq!((topic.id.as_ref(), topic.partition_count()), ("another", 0));
    }
}
