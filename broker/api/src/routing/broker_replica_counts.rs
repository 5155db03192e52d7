//! The number of replicas and partition leaders on each broker, kept up to date without visiting unchanged topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::chunked_map::ChunkedMap;
use engine::metadata::image::{MetadataImage, Topic};
use wire::ids::{BrokerId, TopicId};

/// The counts over the topics that are not deleted.
#[derive(Debug, Default)]
pub(super) struct BrokerReplicaCounts {
    counted: Arc<ChunkedMap<TopicId, Arc<Topic>>>,
    counts: BTreeMap<BrokerId, (u32, u32)>,
}

impl BrokerReplicaCounts {
    /// Returns a broker's number of replicas and of leaders in `image`, which may be older than that of the last call.
    pub(super) fn get(&mut self, image: &MetadataImage, broker: BrokerId) -> (u32, u32) {
        self.refresh(image);
        self.counts.get(&broker).copied().unwrap_or_default()
    }

    /// Counts the topics that differ from those of the last call, and returns their number.
    fn refresh(&mut self, image: &MetadataImage) -> usize {
        if Arc::ptr_eq(&self.counted, &image.topics) {
            return 0;
        }
        let counted = std::mem::replace(&mut self.counted, image.topics.clone());
        let mut visited = 0;
        for change in image.topics.changes_since(&counted, Arc::ptr_eq) {
            self.update(change.before, |count| *count -= 1);
            self.update(change.after, |count| *count += 1);
            visited += 1;
        }
        visited
    }

    fn update(&mut self, topic: Option<&Arc<Topic>>, change: fn(&mut u32)) {
        let Some(topic) = topic.filter(|topic| topic.deleted_ms.is_none()) else { return };
        for partition in &topic.partitions {
            for broker in partition.brokers() {
                change(&mut self.counts.entry(broker).or_default().0);
            }
            if let Some(leader) = partition.leader_broker() {
                change(&mut self.counts.entry(leader).or_default().1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use engine::metadata::command::Command;
    use engine::metadata::state::test_fixture::{MetadataFixture, new_topic};
    use uuid::Uuid;

    use super::*;

    #[test]
    fn only_changed_topics_are_visited() {
        let (mut cluster, mut counts) = (MetadataFixture::with_brokers(1), BrokerReplicaCounts::default());
        for number in 1..=200 {
            cluster.apply_ok(Command::CreateTopic(new_topic(number, &format!("t{number}"), 2, 1)));
        }
        let mut check = |image: &MetadataImage| (counts.refresh(image), counts.get(image, BrokerId(1)).0);
        let first = cluster.state.image().clone();
        assert_eq!([check(&first), check(&first)], [(200, 400), (0, 400)]);
        let id = TopicId(Uuid::from_u128(7));
        for (command, replicas) in [
            (Command::AddPartitions { id, total: 5 }, 403),
            (Command::DeleteTopic { id, time_ms: 1 }, 398),
            (Command::PurgeTopic { id }, 398),
        ] {
            cluster.apply_ok(command);
            assert_eq!(check(cluster.state.image()), (1, replicas));
        }
        assert_eq!(check(&first), (1, 400), "a concurrent request can hold an older image");
    }
}
