//! Applies transaction commands, including the consumer group offsets that transactions commit.

use wire::ids::{GroupId, ProducerId, TopicIdPartition};

use super::MetadataState;
use crate::group::{CommitOffset, GroupCommand, GroupError, GroupReply, Refused};
use crate::metadata::command::CommandReply;
use crate::metadata::error::MetaError;
use crate::metadata::level;
use crate::transaction::{State, Transaction, TransactionCommand};

impl MetadataState {
    pub(super) fn change_transaction(
        &mut self,
        id: &str,
        command: &TransactionCommand,
    ) -> Result<CommandReply, MetaError> {
        let refused = self.refused_in_transaction(id, command)?;
        let has_stamps = self.image.feature_level >= level::COMMIT_STAMPS;
        let ending = self.image.transactions.get(id).filter(|one| matches!(one.state, State::Ending { .. }));
        let decided_ms = ending.filter(|_| has_stamps).map(|one| one.changed_ms);
        let mut next = self.image.next_producer.0;
        let applied = self.image.transactions.apply(id, command, &refused, &mut next);
        let (reply, offsets) = applied.map_err(MetaError::Transaction)?;
        assert!(next >= self.image.next_producer.0, "producer ids must not be reused");
        self.image.next_producer = ProducerId(next);
        if let Some((changed_ms, one)) = decided_ms.zip(self.image.transactions.get(id)) {
            // Every marker of a transaction must carry the same time, whatever its producer sends in the meantime.
            let one = Transaction { changed_ms, ..Transaction::clone(one) };
            self.image.transactions.put(id, one);
        }
        for (group, mut offsets) in offsets {
            if has_stamps {
                offsets.offsets.values_mut().for_each(|offset| offset.time_ms = command.time_ms());
            }
            let mut groups = std::mem::take(&mut self.image.consumer_groups);
            groups.settle(&group, offsets.offsets, command.time_ms(), &self.image);
            self.image.consumer_groups = groups;
            self.date_group(&group);
        }
        Ok(CommandReply::Transaction(reply))
    }

    /// Validates a transaction command, and returns those of its offsets that are rejected.
    fn refused_in_transaction(
        &self,
        id: &str,
        command: &TransactionCommand,
    ) -> Result<Vec<Refused>, MetaError> {
        let (image, groups) = (&self.image, &self.image.consumer_groups);
        match command {
            TransactionCommand::Join { partitions, .. } => {
                // A transaction marker could never be written to a partition that no longer exists.
                let gone = partitions.iter().find(|at| image.partition(at.topic, at.partition).is_none());
                gone.map_or(Ok(Vec::new()), |at| {
                    Err(MetaError::Group(GroupError::UnknownPartition { at: *at }))
                })
            }
            TransactionCommand::Hold { group, member, offsets, .. } => {
                if let Some(queue) = image.queues.get(group) {
                    let kind = queue.settings.mode.name().to_owned();
                    return Err(MetaError::GroupExists { name: group.clone(), kind });
                }
                groups.refused(group, *member, offsets, image).map_err(MetaError::Group)
            }
            TransactionCommand::End { .. } => {
                let known = image.transactions.get(id);
                for (group, owner, offsets) in known.iter().flat_map(|one| one.owners(command)) {
                    let refused = groups.refused(group, Some(owner), &offsets, image);
                    if let Some(refused) = refused.map_err(MetaError::Group)?.pop() {
                        return Err(MetaError::Group(refused.error));
                    }
                }
                Ok(Vec::new())
            }
            _ => Ok(Vec::new()),
        }
    }

    pub(super) fn mark_transactions(&mut self, marked: &[(u64, TopicIdPartition)]) -> CommandReply {
        self.image.transactions.mark(marked);
        CommandReply::Done
    }

    /// Discards a group's pending transactional offsets for partitions whose offsets were committed, reset or
    /// deleted outside the transaction. The direct change wins, regardless of the transaction's outcome.
    pub(super) fn overrule_transactions(&mut self, id: &GroupId, command: &GroupCommand, reply: &GroupReply) {
        if self.image.transactions.open().next().is_none() {
            return;
        }
        let is_refused = |at: u32| matches!(reply, GroupReply::Committed { refused } if refused.iter().any(|one| one.at == at));
        let taken = |offsets: &[CommitOffset]| -> Vec<TopicIdPartition> {
            (0..).zip(offsets).filter(|(at, _)| !is_refused(*at)).map(|(_, offset)| offset.at).collect()
        };
        let partitions: Vec<TopicIdPartition> = match command {
            GroupCommand::Commit(commit) => taken(&commit.offsets),
            GroupCommand::CommitAsKafka(commit) => taken(&commit.offsets),
            GroupCommand::Reset { offsets, .. } => offsets.iter().map(|(at, _)| *at).collect(),
            GroupCommand::DeleteOffsets { partitions } => partitions.clone(),
            // An empty list means all partitions.
            GroupCommand::Delete => return self.image.transactions.give_up(id, &[]),
            _ => return,
        };
        if partitions.is_empty() {
            return;
        }
        self.image.transactions.give_up(id, &partitions);
    }
}
