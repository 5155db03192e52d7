//! [`ClusterObservation`], the records that a cluster really has, and the status that follows from them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::{Mirror, MirrorState, MirrorTopicState, MirrorTopicStatus, TopicRole};
use bytes::Bytes;
use wire::ids::{TopicId, TopicIdPartition};

use crate::combinations::mirror_cluster::{MIRROR, TestCluster};

#[derive(Debug, Clone, Default)]
pub struct ClusterObservation {
    pub topics: BTreeMap<String, TopicObservation>,
    pub mirror: Option<Arc<Mirror>>,
    pub statuses: Vec<MirrorTopicStatus>,
}

#[derive(Debug, Clone)]
pub struct TopicObservation {
    pub id: TopicId,
    pub role: TopicRole,
    pub origin: Option<TopicId>,
    pub partitions: usize,
    /// Every record has a unique value.
    pub values: BTreeSet<Bytes>,
}

impl ClusterObservation {
    /// Returns `None` while a partition has no leader or has not applied the role of its topic.
    pub async fn read(cluster: &TestCluster) -> Option<Self> {
        let mirrors = &cluster.api().mirrors;
        let (image, mut topics) = (mirrors.watch().borrow().clone(), BTreeMap::new());
        for topic in image.live_topics().filter(|topic| topic.name.starts_with("shop.")) {
            let (id, mut values) = (topic.id, BTreeSet::new());
            for partition in topic.partitions.iter().map(|partition| partition.index) {
                mirrors
                    .local_partition(TopicIdPartition { topic: id, partition })
                    .filter(|state| state.is_current)?;
                let records = cluster.records(&topic.name, partition.0, 0).await?;
                values.extend(records.into_iter().filter_map(|record| record.value));
            }
            let origin =
                image.mirrors.topic(id).and_then(|state| Some(TopicId(state.origin.as_ref()?.topic)));
            let (role, partitions) = (image.mirrors.role(id), topic.partitions.len());
            topics.insert(topic.name.clone(), TopicObservation { id, role, origin, partitions, values });
        }
        let mirror = image.mirrors.get(MIRROR).cloned();
        let statuses = if mirror.is_some() { cluster.status().await.topics } else { Vec::new() };
        Some(Self { topics, mirror, statuses })
    }

    pub fn role(&self, name: &str) -> Option<TopicRole> {
        self.topics.get(name).map(|topic| topic.role)
    }

    /// Checks that the mirror has no work left and reports the true state. `source` is `None` while it is down.
    pub fn check_status(&self, source: Option<&Self>) -> Result<(), String> {
        let Some(mirror) = self.mirror.as_ref().filter(|mirror| mirror.state != MirrorState::Promoted) else {
            return Ok(());
        };
        let require = |holds: bool, what: &str| {
            if holds { Ok(()) } else { Err(format!("{what}: {self:?}, source: {source:?}")) }
        };
        for status in self.statuses.iter().filter(|status| mirror.topics.contains_key(&status.topic)) {
            let stored = self.topics.get(&status.topic).map_or(0, |topic| topic.values.len() as u64);
            require(status.local_records == Some(stored), "wrong number of local records")?;
        }
        let Some(source) = source else {
            return require(
                self.statuses.iter().all(|status| status.lag_unknown),
                "known lag without a source",
            );
        };
        // A source does not offer a detached topic, and the mirror waits for it.
        let is_withheld = |name: &String| source.role(name) == Some(TopicRole::Detached);
        let is_switching = matches!(mirror.state, MirrorState::Switching { .. });
        require(!is_switching || mirror.topics.keys().any(is_withheld), "unfinished switchover")?;
        require(mirror.pending_unseal.is_none(), "unfinished cancellation")?;
        let offered = source.topics.keys().filter(|name| mirror.spec.covers(name) && !is_withheld(name));
        for name in offered.chain(mirror.topics.keys()) {
            let Some(status) = self.statuses.iter().find(|status| status.topic == *name) else {
                return require(false, "unreported topic");
            };
            let state = mirror.topics.get(name).map(|entry| &entry.state);
            let pair = self.topics.get(name).zip(source.topics.get(name)).filter(|(copy, original)| {
                state == Some(&MirrorTopicState::Copying)
                    && !is_withheld(name)
                    && (copy.origin, copy.partitions) == (Some(original.id), original.partitions)
            });
            let lag = pair.map(|(copy, original)| original.values.difference(&copy.values).count() as u64);
            require((!status.lag_unknown).then_some(status.lag_records) == lag, "wrong lag")?;
            let is_idle = mirror.state == MirrorState::Paused
                || is_withheld(name)
                || matches!(state, Some(MirrorTopicState::Stopped(_)));
            require(is_idle || lag == Some(0), "incomplete copy")?;
            require(status.is_source_sealed == (source.role(name) == Some(TopicRole::Sealed)), "wrong seal")?;
        }
        Ok(())
    }
}
