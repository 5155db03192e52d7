//! Applies transaction commands, including the consumer group offsets that transactions commit.

use std::collections::BTreeMap;

use wire::ids::{GroupId, ProducerId, TopicIdPartition};

use super::MetadataState;
use crate::group::{
    GroupCommand, GroupError, GroupReply, PartitionOffsetCommit, RejectedOffset, is_negative,
};
use crate::metadata::command::CommandReply;
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::feature_level;
use crate::metadata::mirror::TopicRole;
use crate::transaction::{IdleTransactionalId, TransactionCommand, TransactionMetadata, TxnState};

impl MetadataState {
    pub(super) fn apply_transaction_command(
        &mut self,
        id: &str,
        command: &TransactionCommand,
    ) -> Result<CommandReply, MetadataCommandError> {
        let rejected = self.rejected_offsets(id, command)?;
        if let Some(transaction) = self.image.transactions.get(id) {
            let is_exact = self.image.feature_level >= feature_level::TRANSACTION_GROUP_LIMIT;
            transaction.check_size(command, is_exact).map_err(MetadataCommandError::Transaction)?;
        }
        let has_commit_stamps = self.image.feature_level >= feature_level::COMMIT_STAMPS;
        let ending = self
            .image
            .transactions
            .get(id)
            .filter(|transaction| matches!(transaction.state, TxnState::Ending { .. }));
        let decided_ms = ending.filter(|_| has_commit_stamps).map(|transaction| transaction.changed_ms);
        let mut next_producer_id = self.image.next_producer.0;
        let applied = self.image.transactions.apply(id, command, &rejected, &mut next_producer_id);
        let (reply, offsets) = applied.map_err(MetadataCommandError::Transaction)?;
        assert!(next_producer_id >= self.image.next_producer.0, "producer ids must not be reused");
        self.image.next_producer = ProducerId(next_producer_id);
        if let Some((changed_ms, transaction)) = decided_ms.zip(self.image.transactions.get(id)) {
            // Every marker of a transaction must carry the same time, whatever its producer sends in the meantime.
            let transaction = TransactionMetadata { changed_ms, ..TransactionMetadata::clone(transaction) };
            self.image.transactions.put(id, transaction);
        }
        for (group, mut offsets) in offsets {
            self.record_reported_losses(&group, offsets.offsets.keys().copied());
            if has_commit_stamps {
                offsets.offsets.values_mut().for_each(|offset| offset.time_ms = command.time_ms());
            }
            let cleared = offsets.offsets.iter().filter(|(_, pending)| is_negative(pending.offset));
            let cleared: Vec<TopicIdPartition> = cleared.map(|(partition, _)| *partition).collect();
            let mut groups = std::mem::take(&mut self.image.consumer_groups);
            groups.commit_validated(&group, offsets.offsets, command.time_ms(), &self.image);
            self.image.consumer_groups = groups;
            self.sync_creation_marker(&group);
            self.clear_offsets(&group, cleared);
        }
        Ok(CommandReply::Transaction(reply))
    }

    /// Validates a transaction command, and returns those of its offsets that are rejected.
    fn rejected_offsets(
        &self,
        id: &str,
        command: &TransactionCommand,
    ) -> Result<Vec<RejectedOffset>, MetadataCommandError> {
        let (image, groups) = (&self.image, &self.image.consumer_groups);
        let checks_capacity = image.feature_level >= feature_level::TRANSACTION_GROUP_CAPACITY;
        match command {
            TransactionCommand::AddPartitions { partitions, .. } => {
                for partition in partitions {
                    self.check_role(
                        partition.topic,
                        &[TopicRole::Sealed, TopicRole::Copy, TopicRole::Detached],
                    )?;
                }
                // A transaction marker could never be written to a partition that no longer exists.
                let missing = partitions
                    .iter()
                    .find(|partition| image.partition(partition.topic, partition.partition).is_none());
                missing.map_or(Ok(Vec::new()), |partition| {
                    Err(MetadataCommandError::Group(GroupError::UnknownPartition {
                        topic_partition: *partition,
                    }))
                })
            }
            TransactionCommand::AddOffsets { group, member, offsets, .. } => {
                if let Some(queue) = image.queues.get(group) {
                    let kind = queue.settings.mode.name().to_owned();
                    return Err(MetadataCommandError::GroupExists { name: group.clone(), kind });
                }
                if checks_capacity {
                    groups
                        .check_capacity([(group, &BTreeMap::new())])
                        .map_err(MetadataCommandError::Group)?;
                }
                groups.check_commit(group, *member, offsets, image).map_err(MetadataCommandError::Group)
            }
            TransactionCommand::End { .. } => {
                let existing = image.transactions.get(id);
                // Pending offsets reserve no capacity, so the commit checks them all together.
                if checks_capacity
                    && let Some(pending) = existing.and_then(|open| open.offsets_committed_by(command))
                {
                    let commits = pending.iter().map(|(group, pending)| (group, &pending.offsets));
                    groups.check_capacity(commits).map_err(MetadataCommandError::Group)?;
                }
                for (group, owner, offsets) in
                    existing.iter().flat_map(|transaction| transaction.offsets_requiring_ownership(command))
                {
                    let rejected = groups.check_commit(group, Some(owner), &offsets, image);
                    if let Some(rejected) = rejected.map_err(MetadataCommandError::Group)?.pop() {
                        return Err(MetadataCommandError::Group(rejected.error));
                    }
                }
                Ok(Vec::new())
            }
            _ => Ok(Vec::new()),
        }
    }

    pub(super) fn evict_transactional_ids(&mut self, victims: &[IdleTransactionalId]) -> CommandReply {
        self.image.transactions.evict(victims);
        CommandReply::Done
    }

    pub(super) fn record_written_markers(&mut self, written: &[(u64, TopicIdPartition)]) -> CommandReply {
        self.image.transactions.on_markers_written(written);
        CommandReply::Done
    }

    /// Discards a group's pending transactional offsets for partitions whose offsets were committed, reset or
    /// deleted outside the transaction. The direct change wins, regardless of the transaction's outcome.
    pub(super) fn discard_overridden_offsets(
        &mut self,
        id: &GroupId,
        command: &GroupCommand,
        reply: &GroupReply,
    ) {
        if self.image.transactions.open().next().is_none() {
            return;
        }
        let is_rejected = |position: u32| matches!(reply, GroupReply::Committed { rejected } if rejected.iter().any(|rejection| rejection.index == position));
        let accepted = |offsets: &[PartitionOffsetCommit]| -> Vec<TopicIdPartition> {
            (0..)
                .zip(offsets)
                .filter(|(position, _)| !is_rejected(*position))
                .map(|(_, offset)| offset.topic_partition)
                .collect()
        };
        let partitions: Vec<TopicIdPartition> = match command {
            GroupCommand::Commit(commit) => accepted(&commit.offsets),
            GroupCommand::CommitAsKafka(commit) => accepted(&commit.offsets),
            GroupCommand::Reset { offsets, .. } => offsets.iter().map(|(partition, _)| *partition).collect(),
            GroupCommand::DeleteOffsets { partitions } => partitions.clone(),
            // An empty list means all partitions.
            GroupCommand::Delete => return self.image.transactions.discard_pending_offsets(id, &[]),
            _ => return,
        };
        if partitions.is_empty() {
            return;
        }
        self.image.transactions.discard_pending_offsets(id, &partitions);
    }
}
