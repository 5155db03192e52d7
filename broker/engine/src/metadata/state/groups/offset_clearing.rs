//! Applies commits of [`NO_OFFSET`], with which a Kafka client gives up its position in a partition.

use std::sync::Arc;

use wire::ids::{GroupId, TopicIdPartition};

use crate::group::NO_OFFSET;
use crate::metadata::feature_level;
use crate::metadata::image::CLEARED_PARTITIONS_TAG;
use crate::metadata::state::MetadataState;

/// Maximum number of cleared partitions that one group remembers.
const MAX_CLEARED_PARTITIONS: usize = 2_048;

impl MetadataState {
    /// Deletes the offsets of the `partitions` in which the current command has just stored [`NO_OFFSET`], so
    /// that no image contains that value.
    pub(in crate::metadata::state) fn clear_offsets(
        &mut self,
        id: &GroupId,
        mut partitions: Vec<TopicIdPartition>,
    ) {
        let stored = |partition| Some(self.image.consumer_groups.get(id)?.committed(partition)?.offset);
        partitions.retain(|partition| stored(*partition) == Some(NO_OFFSET));
        if partitions.is_empty() || self.image.feature_level < feature_level::OFFSET_CLEARING {
            return;
        }
        self.image.consumer_groups.remove_offsets(id, &partitions);
        self.prune_losses(id);
        // Without an offset, a partition that is newer than the group would be consumed again from its start.
        let newer = partitions.iter().filter(|tp| self.image.is_newer_than_group(id, **tp));
        let newer = newer.filter_map(|tp| Some(self.image.partition(tp.topic, tp.partition)?.group));
        let cleared: Vec<_> =
            newer.chain(self.image.cleared_partitions(id)).take(MAX_CLEARED_PARTITIONS).collect();
        if !cleared.is_empty()
            && let Some(fields) = Arc::make_mut(&mut self.image.group_fields).get_mut(id)
            && let Ok(changed) = fields.clone().with(CLEARED_PARTITIONS_TAG, &cleared)
        {
            *fields = changed;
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
