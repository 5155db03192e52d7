//! Gathers the diagnostic facts about mirrored and sealed topics.

use std::collections::{BTreeMap, BTreeSet};

use diagnostics::{DiagnosisSubject, MirroredTopic, SubjectKind};
use engine::metadata::image::MetadataImage;
use engine::queue::QueueDefinition;
use futures::future::join_all;
use tokio::time::Instant;

use crate::{Api, MirrorState, MirrorTopicHealth, TopicRole};

impl Api {
    /// Returns the topics of all mirrors that are not promoted, unless they are unrelated to the subject.
    pub(super) async fn mirrored_topic_facts(
        &self,
        image: &MetadataImage,
        subject: &DiagnosisSubject,
        deadline: Instant,
    ) -> BTreeMap<String, MirroredTopic> {
        let topic = subject.name.split('/').next().unwrap_or_default();
        let mut requests = Vec::new();
        for mirror in image.mirrors.all().filter(|mirror| mirror.state != MirrorState::Promoted) {
            let is_relevant = match subject.kind {
                SubjectKind::Topic | SubjectKind::Partition => mirror.topics.contains_key(topic),
                kind => kind == SubjectKind::Cluster,
            };
            requests.extend(is_relevant.then(|| self.mirrors.describe(mirror, deadline)));
        }
        let mut facts = BTreeMap::new();
        for mirror in join_all(requests).await {
            for status in mirror.topics {
                let reason_if = |state| (status.state == state).then(|| status.reason.clone());
                let topic = MirroredTopic {
                    mirror: mirror.name.clone(),
                    paused: mirror.state == MirrorState::Paused,
                    switching: matches!(mirror.state, MirrorState::Switching { .. }),
                    source_sealed: status.is_source_sealed && status.partitions > 0,
                    stopped: reason_if(MirrorTopicHealth::Stopped),
                    unreachable: reason_if(MirrorTopicHealth::Unreachable),
                    lag: status.lag_records,
                    lag_ms: status.lag_ms,
                    lost: status.lost_records,
                };
                facts.insert(status.topic, topic);
            }
        }
        facts
    }
}

/// Returns the names of the topics that have a role.
pub(super) fn topics_with_role(image: &MetadataImage, role: TopicRole) -> BTreeSet<String> {
    let topics = image.live_topics().filter(|topic| image.mirrors.role(topic.id) == role);
    topics.map(|topic| topic.name.clone()).collect()
}

/// Returns true if a queue is paused because another cluster processes its topics, which is not a problem.
pub(super) fn is_standby_queue(image: &MetadataImage, queue: &QueueDefinition) -> bool {
    let mut topics = image.covered_topics(&queue.settings.topics).into_iter();
    queue.settings.paused.is_some() && topics.any(|topic| image.mirrors.role(topic.id) != TopicRole::Writable)
}
