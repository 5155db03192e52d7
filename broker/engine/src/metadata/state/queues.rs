//! Applies the commands that create, update and delete queues.

use std::sync::Arc;

use wire::ids::GroupId;

use super::MetadataState;
use crate::metadata::command::{CommandReply, StoredQueue};
use crate::metadata::error::MetaError;
use crate::metadata::level;
use crate::queue::{QUEUES_MAX, QueueId, SETTINGS_BYTES_MAX, find_cycle, has_same_edges};

impl MetadataState {
    /// Creates a queue (version 1), or updates it to its next version.
    pub(super) fn put_queue(&mut self, stored: &StoredQueue) -> Result<CommandReply, MetaError> {
        let name = &stored.name;
        let known = self.image.queues.get(name);
        let is_there = known.is_some_and(|known| known.id == stored.id && known.version >= stored.version);
        let is_same = known.is_some_and(|known| stored.read().is_ok_and(|queue| queue == **known));
        match known {
            // This is a retry of a command that was already applied.
            _ if is_there && (stored.version == 1 || is_same) => return Ok(CommandReply::Done),
            Some(known) if stored.version == 1 || known.id != stored.id => {
                return Err(MetaError::GroupExists {
                    name: name.clone(),
                    kind: known.settings.mode.name().to_owned(),
                });
            }
            Some(known) if known.version + 1 != stored.version => {
                return Err(MetaError::QueueChanged { name: name.clone() });
            }
            None if stored.version != 1 => return Err(MetaError::UnknownQueue { name: name.clone() }),
            None if self.image.consumer_groups.get(name).is_some() => {
                return Err(MetaError::GroupExists { name: name.clone(), kind: "stream".to_owned() });
            }
            Some(_) | None => {}
        }
        let too_much = |what: &str, given: usize, most: usize| MetaError::OutOfBounds {
            what: what.to_owned(),
            given: u32::try_from(given).unwrap_or(u32::MAX),
            most: u32::try_from(most).unwrap_or(u32::MAX),
        };
        if known.is_none() && self.image.queues.len() >= QUEUES_MAX {
            return Err(too_much("the number of queues", QUEUES_MAX + 1, QUEUES_MAX));
        }
        if stored.settings.0.len() > SETTINGS_BYTES_MAX {
            return Err(too_much(
                "the size of a queue's settings",
                stored.settings.0.len(),
                SETTINGS_BYTES_MAX,
            ));
        }
        let mut queue = stored.read().map_err(|error| MetaError::InvalidConfig {
            key: "settings".to_owned(),
            value: name.0.clone(),
            rule: error.to_string(),
        })?;
        // The proposer checks this too, but cannot see a change that is proposed at the same time.
        if self.image.feature_level >= level::CYCLE_CHECK
            && known.is_none_or(|known| !has_same_edges(&known.settings, &queue.settings))
            && let Some(cycle) =
                find_cycle(self.image.queues.values().map(Arc::as_ref), &name.0, &queue.settings)
        {
            let rule = format!("records would loop forever through this cycle: {cycle}");
            return Err(MetaError::InvalidConfig { key: "queue".to_owned(), value: name.0.clone(), rule });
        }
        if queue.version == 1 {
            queue.settings.next_group = self.next_group;
        }
        let before = known.map_or(0, |known| known.version);
        assert_eq!(before + 1, queue.version, "queue versions must be consecutive");
        Arc::make_mut(&mut self.image.queues).insert(name.clone(), Arc::new(queue));
        Ok(CommandReply::Done)
    }

    /// Deletes the queue with this name, if it still has this id.
    pub(super) fn drop_queue(&mut self, name: &GroupId, id: QueueId) -> CommandReply {
        if self.image.queues.get(name).is_some_and(|queue| queue.id == id) {
            Arc::make_mut(&mut self.image.queues).remove(name);
        }
        CommandReply::Done
    }
}
