//! Applies the writes that a mirror makes to topics, groups, queues, schemas and users.
//!
//! **Invariant:** a mirror changes nothing after its promotion, however long its write was delayed.

use wire::ids::TopicId;

use super::MetadataState;
use crate::group::GroupCommand;
use crate::metadata::command::{ChangeTopic, Command, CommandReply};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::mirror::{Mirror, MirrorError, MirrorFence, MirrorState};

impl MetadataState {
    pub(super) fn apply_fenced(
        &mut self,
        index: u64,
        fence: MirrorFence,
        command: &Command,
    ) -> Result<CommandReply, MetadataCommandError> {
        let is_admitted = self.image.mirrors.by_id(fence.mirror).is_some_and(|mirror| {
            mirror.state == fence.state
                && mirror.state != MirrorState::Promoted
                && self.is_copied_by(mirror, command)
        });
        if !is_admitted {
            return Err(MetadataCommandError::Mirror(MirrorError::Fenced));
        }
        self.apply_command(index, command)
    }

    /// False if an operator has removed the resource that `command` changes from the mirror.
    fn is_copied_by(&self, mirror: &Mirror, command: &Command) -> bool {
        let has_topic = |id: TopicId| {
            let entry = self.image.topic_by_id(id).and_then(|topic| mirror.topics.get(&topic.name));
            entry.is_some_and(|entry| entry.local == Some(id))
        };
        match command {
            Command::AlterTopic { id, .. }
            | Command::ChangeTopic(ChangeTopic { id, .. })
            | Command::AddPartitions { id, .. } => has_topic(*id),
            Command::Group { id, .. } if mirror.excluded_groups.contains(&id.0) => false,
            Command::Group { command: GroupCommand::CommitAsKafka(commit), .. } => {
                commit.offsets.iter().all(|offset| has_topic(offset.topic_partition.topic))
            }
            Command::Group { command: GroupCommand::DeleteOffsets { partitions }, .. } => {
                partitions.iter().all(|partition| has_topic(partition.topic))
            }
            Command::PutQueue(queue) => !mirror.excluded_groups.contains(&queue.name.0),
            Command::Schema(_) => mirror.spec.schemas,
            Command::UpdateSecurity(_) => mirror.copies_users,
            _ => true,
        }
    }
}
