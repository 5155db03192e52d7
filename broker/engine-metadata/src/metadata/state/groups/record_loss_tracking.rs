//! Tracks how many records were deleted before each group consumed them. The total is stored in the group's
//! tagged fields, because the next commit erases the gap between the committed offset and the log start
//! offset that would otherwise show the loss.

use wire::ids::{GroupId, Offset, PartitionIndex, TopicId, TopicIdPartition};

use crate::group::{RecordLossByPartition, ReportedLogStart, UnconsumedRecordLoss};
use crate::metadata::command::CommandReply;
use crate::metadata::feature_level;
use crate::metadata::image::{GROUP_LOSSES_TAG, MetadataImage};
use crate::metadata::state::MetadataState;

/// Maximum number of partitions for which one group keeps a total. It bounds the field at about 200 KB.
const LOSSES_MAX: usize = 4_096;

impl MetadataImage {
    /// The losses of a group. The call decodes them all.
    pub fn losses(&self, group: &GroupId) -> RecordLossByPartition {
        let mut losses = self.stored_losses(group);
        for (partition, next, report) in self.offsets_below_log_start(group) {
            add_loss(self, &mut losses, partition, next, report);
        }
        losses
    }

    fn stored_losses(&self, group: &GroupId) -> RecordLossByPartition {
        self.group_fields.get(group).and_then(|fields| fields.get(GROUP_LOSSES_TAG)).unwrap_or_default()
    }

    /// Returns the committed offsets that a reported log start offset has passed since their commit.
    fn offsets_below_log_start(&self, group: &GroupId) -> Vec<(TopicIdPartition, Offset, ReportedLogStart)> {
        let Some(entry) = self.consumer_groups.get(group) else { return Vec::new() };
        let reports = entry.offsets.keys().flat_map(|topic| self.reported_log_starts_of(*topic));
        let passed = reports.filter_map(|(partition, report)| {
            let committed = entry.committed(*partition)?;
            report.has_passed(committed).then_some((*partition, committed.offset, *report))
        });
        passed.collect()
    }

    fn reported_log_starts_of(
        &self,
        topic: TopicId,
    ) -> impl Iterator<Item = (&TopicIdPartition, &ReportedLogStart)> {
        let first = TopicIdPartition { topic, partition: PartitionIndex(0) };
        self.reported_log_starts.iter_from(&first).take_while(move |(partition, _)| partition.topic == topic)
    }
}

/// Adds the records between `next` and the log start offset to a partition's total. Returns true if the total grew.
fn add_loss(
    image: &MetadataImage,
    losses: &mut RecordLossByPartition,
    partition: TopicIdPartition,
    next: Offset,
    ReportedLogStart { log_start, time_ms }: ReportedLogStart,
) -> bool {
    let previous = losses.get(&partition).copied().unwrap_or_default();
    let newly_lost = previous.uncounted(next, log_start, image.offset_gaps(partition));
    if newly_lost == 0 || losses.len() >= LOSSES_MAX && !losses.contains_key(&partition) {
        return false;
    }
    let records = previous.records.saturating_add(newly_lost);
    losses.insert(partition, UnconsumedRecordLoss { records, counted_to: log_start, time_ms });
    true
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
        if self.image.feature_level >= feature_level::GROUP_LOSSES
            && add_loss(&self.image, &mut losses, partition, next, ReportedLogStart { log_start, time_ms })
        {
            self.set_group_field(id, GROUP_LOSSES_TAG, &losses);
        }
    }

    pub(in crate::metadata::state) fn report_log_start(
        &mut self,
        id: TopicIdPartition,
        report: ReportedLogStart,
    ) -> CommandReply {
        let is_delayed = self
            .image
            .reported_log_starts
            .get(&id)
            .is_some_and(|last| last.time_ms >= report.time_ms && last.log_start >= report.log_start);
        if !is_delayed && self.image.partition(id.topic, id.partition).is_some() {
            self.image.reported_log_starts.insert(id, report);
        }
        CommandReply::Done
    }

    /// Stores the losses that follow from the reported log start offsets, before the group's offsets in `partitions`
    /// change.
    pub(in crate::metadata::state) fn record_reported_losses(
        &mut self,
        id: &GroupId,
        mut partitions: impl Iterator<Item = TopicIdPartition>,
    ) {
        let is_behind = |partition| {
            let report = self.image.reported_log_starts.get(&partition)?;
            Some(report.has_passed(self.image.consumer_groups.get(id)?.committed(partition)?))
        };
        if partitions.any(|partition| is_behind(partition) == Some(true)) {
            self.set_group_field(id, GROUP_LOSSES_TAG, &self.current_losses(id));
        }
    }

    pub(in crate::metadata::state) fn forget_log_starts(&mut self, topic: TopicId) {
        let partitions: Vec<_> = self.image.reported_log_starts_of(topic).map(|(id, _)| *id).collect();
        partitions.iter().for_each(|id| _ = self.image.reported_log_starts.remove(id));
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
    fn one_report_counts_for_every_group_and_outlasts_their_next_commit() {
        let seek =
            |offset, time_ms| GroupCommand::Reset { offsets: vec![(PARTITION, Offset(offset))], time_ms };
        let mut cluster = MetadataFixture::with_brokers(1);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::CLUSTER_LIMITS });
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 1)));
        total_after(&mut cluster, seek(10, 1));
        cluster.apply_ok(Command::ReportLogStart(
            PARTITION,
            ReportedLogStart { log_start: Offset(30), time_ms: 2 },
        ));
        assert_eq!(total_after(&mut cluster, GroupCommand::SetPaused { paused: true }), 20);
        assert_eq!(total_after(&mut cluster, seek(50, 3)), 20);
        total_after(&mut cluster, GroupCommand::Delete);
        assert_eq!(
            total_after(&mut cluster, seek(0, 4)),
            0,
            "the records were removed before the group existed"
        );
        cluster.apply_ok(Command::DeleteTopic { id: PARTITION.topic, time_ms: 5 });
        cluster.apply_ok(Command::PurgeTopic { id: PARTITION.topic });
        assert!(cluster.state.image().reported_log_starts.is_empty());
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
