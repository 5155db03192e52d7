//! Applies commits of negative offsets, with which a Kafka client gives up its position in a partition.

use std::collections::BTreeMap;

use wire::collect_map::CollectMap;
use wire::ids::{GroupId, TopicIdPartition};

use crate::group::{NO_OFFSET, is_negative};
use crate::metadata::feature_level;
use crate::metadata::image::{CLEARED_PARTITIONS_TAG, MetadataImage, NEGATIVE_OFFSETS_TAG};
use crate::metadata::state::MetadataState;

/// Maximum number of cleared partitions that one group remembers.
const MAX_CLEARED_PARTITIONS: usize = 2_048;
/// Maximum number of negative offsets that one group remembers, which is enough for the largest topic.
const MAX_NEGATIVE_OFFSETS: usize = 10_000;

impl MetadataImage {
    /// Returns the partitions in which a group's last commit was negative. KafkaJS stores a pending reset as -1 or -2.
    pub fn negative_offsets(&self, id: &GroupId) -> BTreeMap<TopicIdPartition, i64> {
        let stored = self.group_fields.get(id).and_then(|fields| fields.get(NEGATIVE_OFFSETS_TAG));
        let mut offsets: BTreeMap<TopicIdPartition, i64> = stored.unwrap_or_default();
        let entry = self.consumer_groups.get(id);
        offsets.retain(|tp, _| {
            self.topic_by_id(tp.topic).is_some() && entry.is_some_and(|entry| entry.committed(*tp).is_none())
        });
        offsets
    }
}

impl MetadataState {
    /// Deletes the offsets of the `partitions` in which the current command has just stored a negative one, so
    /// that no reader takes it for a position.
    pub(in crate::metadata::state) fn clear_offsets(
        &mut self,
        id: &GroupId,
        mut partitions: Vec<TopicIdPartition>,
    ) {
        let stored = |partition| Some(self.image.consumer_groups.get(id)?.committed(partition)?.offset);
        let keeps_values = self.image.feature_level >= feature_level::KAFKA_GROUP_RULES;
        partitions.retain(|partition| {
            stored(*partition)
                .is_some_and(|offset| offset == NO_OFFSET || keeps_values && is_negative(offset))
        });
        if partitions.is_empty() || self.image.feature_level < feature_level::OFFSET_CLEARING {
            return;
        }
        if keeps_values {
            let committed = partitions.iter().filter_map(|tp| Some((*tp, stored(*tp)?.0.cast_signed())));
            let offsets =
                committed.chain(self.image.negative_offsets(id)).take(MAX_NEGATIVE_OFFSETS).collect_map();
            self.set_group_field(id, NEGATIVE_OFFSETS_TAG, &offsets);
        }
        self.image.consumer_groups.remove_offsets(id, &partitions);
        self.prune_losses(id);
        // Without an offset, a partition that is newer than the group would be consumed again from its start.
        let newer = partitions.iter().filter(|tp| self.image.is_newer_than_group(id, **tp));
        let newer = newer.filter_map(|tp| Some(self.image.partition(tp.topic, tp.partition)?.group));
        let cleared: Vec<_> =
            newer.chain(self.image.cleared_partitions(id)).take(MAX_CLEARED_PARTITIONS).collect();
        if !cleared.is_empty() {
            self.set_group_field(id, CLEARED_PARTITIONS_TAG, &cleared);
        }
    }

    pub(super) fn forget_negative_offsets(&mut self, id: &GroupId, partitions: &[TopicIdPartition]) {
        let mut offsets = self.image.negative_offsets(id);
        if self.image.group_fields.get(id).is_some_and(|fields| fields.contains(NEGATIVE_OFFSETS_TAG)) {
            partitions.iter().for_each(|partition| _ = offsets.remove(partition));
            self.set_group_field(id, NEGATIVE_OFFSETS_TAG, &offsets);
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;
    use wire::ids::{Offset, PartitionIndex, TopicId};

    use super::*;
    use crate::group::{CommitterIdentity, GroupCommand, KafkaCommitCommand, PartitionOffsetCommit};
    use crate::metadata::command::Command;
    use crate::metadata::state::test_fixture::{MetadataFixture, new_topic};
    use crate::metadata::storage::codec;
    use crate::metadata::storage::snapshot_format::AppliedMetadataState;

    #[test]
    fn cleared_partition_has_no_offset_and_is_not_consumed_from_its_start() {
        let (id, topic) = (GroupId("g".into()), TopicId(Uuid::from_u128(1)));
        let partitions = [0, 1, 2].map(|index| TopicIdPartition { topic, partition: PartitionIndex(index) });
        let commit = |topic_partition, offset| {
            let offsets = vec![PartitionOffsetCommit {
                topic_partition,
                offset,
                leader_epoch: None,
                metadata: "m".into(),
            }];
            let commit = KafkaCommitCommand { committer: CommitterIdentity::NonMember, offsets, time_ms: 1 };
            Command::Group { id: id.clone(), command: GroupCommand::CommitAsKafka(commit) }
        };
        let mut cluster = MetadataFixture::with_brokers(1);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::OFFSET_CLEARING });
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 1)));
        cluster.apply_ok(commit(partitions[0], Offset(4)));
        cluster.apply_ok(Command::AddPartitions { id: topic, total: 3 });
        cluster.apply_ok(commit(partitions[1], Offset(5)));
        cluster.apply_ok(commit(partitions[1], NO_OFFSET));
        let applied =
            AppliedMetadataState { state: cluster.state.clone(), ..AppliedMetadataState::default() };
        let restored = AppliedMetadataState::decode_snapshot(&applied.encode_snapshot().unwrap()).unwrap();
        let image = restored.state.image();
        assert_eq!(image.consumer_groups, cluster.state.image().consumer_groups);
        let group = image.consumer_groups.get(&id).unwrap();
        assert_eq!(partitions.map(|tp| group.committed(tp).is_some()), [true, false, false]);
        assert_eq!(partitions.map(|tp| image.is_newer_than_group(&id, tp)), [false, false, true]);

        // The stored format: tag 4, and an envelope of 14 bytes with the number of Raft group IDs and each ID.
        let raft_group = u8::try_from(image.partition(topic, PartitionIndex(1)).unwrap().group.0).unwrap();
        let golden = [vec![4, 14], codec::encode(9, &[1, raft_group]).unwrap()].concat();
        let stored = codec::encode(codec::FIELD, image.group_fields.get(&id).unwrap()).unwrap();
        assert!(stored.ends_with(&golden), "{stored:?}");
    }
}
