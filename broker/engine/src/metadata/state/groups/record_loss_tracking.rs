//! Tracks how many records were deleted before each group consumed them. The total is stored in the group's
//! tagged fields, because the next commit erases the gap between the committed offset and the log start
//! offset that would otherwise show the loss.

use wire::ids::{GroupId, Offset, TopicIdPartition};

use crate::group::{RecordLossByPartition, UnconsumedRecordLoss};
use crate::metadata::feature_level;
use crate::metadata::image::{GROUP_LOSSES_TAG, MetadataImage};
use crate::metadata::state::MetadataState;

/// Maximum number of partitions for which one group keeps a total. It bounds the field at about 200 KB.
const LOSSES_MAX: usize = 4_096;

impl MetadataImage {
    /// The recorded losses of a group. The call decodes them all.
    pub fn losses(&self, group: &GroupId) -> RecordLossByPartition {
        self.group_fields.get(group).and_then(|fields| fields.get(GROUP_LOSSES_TAG)).unwrap_or_default()
    }
}

impl MetadataState {
    /// Adds the records between the group's committed offset and `log_start` to its total.
    pub(super) fn record_loss(
        &mut self,
        id: &GroupId,
        partition: TopicIdPartition,
        log_start: Offset,
        time_ms: i64,
    ) {
        let committed = self.image.consumer_groups.get(id).and_then(|entry| entry.committed(partition));
        let Some(next) = committed.map(|committed| committed.offset) else { return };
        let mut losses = self.current_losses(id);
        let previous = losses.get(&partition).copied().unwrap_or_default();
        let newly_lost = previous.uncounted(next, log_start);
        let is_full = losses.len() >= LOSSES_MAX && !losses.contains_key(&partition);
        if newly_lost == 0 || is_full || self.image.feature_level < feature_level::GROUP_LOSSES {
            return;
        }
        losses.insert(
            partition,
            UnconsumedRecordLoss {
                records: previous.records.saturating_add(newly_lost),
                counted_to: log_start,
                time_ms,
            },
        );
        self.set_group_field(id, GROUP_LOSSES_TAG, &losses);
    }

    /// Drops the totals of partitions whose offsets were deleted.
    pub(super) fn prune_losses(&mut self, id: &GroupId) {
        if !self.image.losses(id).is_empty() {
            self.set_group_field(id, GROUP_LOSSES_TAG, &self.current_losses(id));
        }
    }

    /// The losses of the partitions in which the group still has an offset.
    fn current_losses(&self, id: &GroupId) -> RecordLossByPartition {
        let entry = self.image.consumer_groups.get(id);
        let mut losses = self.image.losses(id);
        losses.retain(|partition, _| entry.is_some_and(|entry| entry.committed(*partition).is_some()));
        losses
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;
    use wire::ids::{PartitionIndex, TopicId};

    use super::*;
    use crate::group::GroupCommand;
    use crate::metadata::command::Command;
    use crate::metadata::state::test_fixture::{MetadataFixture, new_topic};
    use crate::metadata::storage::snapshot_format::AppliedMetadataState;

    const PARTITION: TopicIdPartition =
        TopicIdPartition { topic: TopicId(Uuid::from_u128(1)), partition: PartitionIndex(0) };

    /// Applies a command and returns the group's total, as read back from a snapshot.
    fn total_after(cluster: &mut MetadataFixture, command: GroupCommand) -> u64 {
        let id = GroupId("g".into());
        cluster.apply_ok(Command::Group { id: id.clone(), command });
        let snapshot =
            AppliedMetadataState { state: cluster.state.clone(), ..AppliedMetadataState::default() }
                .encode_snapshot()
                .unwrap();
        let restored = AppliedMetadataState::decode_snapshot(&snapshot).unwrap();
        restored.state.image().losses(&id).get(&PARTITION).map_or(0, |loss| loss.records)
    }

    #[test]
    fn each_lost_record_is_counted_once_until_the_offset_is_deleted() {
        let seek = |offset| GroupCommand::Reset { offsets: vec![(PARTITION, Offset(offset))], time_ms: 1 };
        let remove = |start| GroupCommand::RecordLoss {
            topic_partition: PARTITION,
            log_start: Offset(start),
            time_ms: 2,
        };
        let mut cluster = MetadataFixture::with_brokers(1);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::GROUP_LOSSES - 1 });
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 1)));
        total_after(&mut cluster, seek(10));
        assert_eq!(total_after(&mut cluster, remove(30)), 0, "older brokers could not read the total");
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::GROUP_LOSSES });
        let steps = [
            (remove(10), 0),
            (remove(30), 20),
            (remove(30), 20),
            (remove(35), 25),
            (seek(50), 25),
            (remove(60), 35),
            (seek(0), 35),
            (remove(61), 36),
            (GroupCommand::DeleteOffsets { partitions: vec![PARTITION] }, 0),
            (remove(70), 0),
        ];
        for (command, total) in steps {
            assert_eq!(total_after(&mut cluster, command.clone()), total, "{command:?}");
        }
    }
}
