//! Applies the commands that create, update and delete queues, and that change group settings.

use std::sync::Arc;

use wire::ids::GroupId;

use super::MetadataState;
use crate::metadata::claim::ClaimKind;
use crate::metadata::command::{CommandReply, PutGroupConfig, SerializedQueue};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::feature_level;
use crate::metadata::group_config::GroupConfig;
use crate::metadata::limits::{GROUP_CONFIGS, queue_bytes};
use crate::queue::{QUEUES_MAX, QueueDefinition, QueueId, SETTINGS_BYTES_MAX, find_cycle, has_same_edges};

impl MetadataState {
    /// Creates a queue (version 1), or updates it to its next version.
    pub(super) fn put_queue(
        &mut self,
        stored: &SerializedQueue,
    ) -> Result<CommandReply, MetadataCommandError> {
        let name = &stored.name;
        let existing = self.image.queues.get(name);
        let already_stored =
            existing.is_some_and(|existing| existing.id == stored.id && existing.version >= stored.version);
        let is_same =
            existing.is_some_and(|existing| stored.to_queue().is_ok_and(|queue| queue == **existing));
        match existing {
            // This is a retry of a command that was already applied.
            _ if already_stored && (stored.version == 1 || is_same) => return Ok(CommandReply::Done),
            Some(existing) if stored.version == 1 || existing.id != stored.id => {
                return Err(MetadataCommandError::GroupExists {
                    name: name.clone(),
                    kind: existing.settings.mode.name().to_owned(),
                });
            }
            Some(existing) if existing.version + 1 != stored.version => {
                return Err(MetadataCommandError::QueueChanged { name: name.clone() });
            }
            None if stored.version != 1 => {
                return Err(MetadataCommandError::UnknownQueue { name: name.clone() });
            }
            None if self.image.consumer_groups.get(name).is_some() => {
                return Err(MetadataCommandError::GroupExists {
                    name: name.clone(),
                    kind: "stream".to_owned(),
                });
            }
            Some(_) | None => {}
        }
        if existing.is_none() && self.image.queues.len() >= QUEUES_MAX {
            return Err(out_of_bounds("the number of queues", QUEUES_MAX + 1, QUEUES_MAX));
        }
        if stored.settings.0.len() > SETTINGS_BYTES_MAX {
            return Err(out_of_bounds(
                "the size of a queue's settings",
                stored.settings.0.len(),
                SETTINGS_BYTES_MAX,
            ));
        }
        let mut queue = stored.to_queue().map_err(|error| MetadataCommandError::InvalidConfig {
            key: "settings".to_owned(),
            value: name.0.clone(),
            rule: error.to_string(),
        })?;
        // The proposer checks this too, but cannot see a change that is proposed at the same time.
        if self.image.feature_level >= feature_level::CYCLE_CHECK
            && existing.is_none_or(|existing| !has_same_edges(&existing.settings, &queue.settings))
            && let Some(cycle) =
                find_cycle(self.image.queues.values().map(Arc::as_ref), &name.0, &queue.settings)
        {
            let reason = format!("records would loop forever through this cycle: {cycle}");
            return Err(MetadataCommandError::InvalidConfig {
                key: "queue".to_owned(),
                value: name.0.clone(),
                rule: reason,
            });
        }
        if queue.version == 1 {
            queue.settings.next_group = self.next_group;
        }
        let previous_version = existing.map_or(0, |existing| existing.version);
        assert_eq!(previous_version + 1, queue.version, "queue versions must be consecutive");
        self.store_queue(queue);
        Ok(CommandReply::Done)
    }

    pub(super) fn store_queue(&mut self, queue: QueueDefinition) {
        self.image.queue_bytes += queue_bytes(&queue);
        let replaced = Arc::make_mut(&mut self.image.queues).insert(queue.name.clone(), Arc::new(queue));
        self.image.queue_bytes -= replaced.as_deref().map_or(0, queue_bytes);
    }

    pub(super) fn put_group_config(
        &mut self,
        change: &PutGroupConfig,
    ) -> Result<CommandReply, MetadataCommandError> {
        let PutGroupConfig { group, expected, config, queue } = change;
        let current = self.image.group_config(group);
        // A retry finds the new settings.
        if (current != expected && current != config)
            || (queue.is_none() && self.image.queues.contains_key(group))
        {
            return Err(MetadataCommandError::QueueChanged { name: group.clone() });
        }
        let (is_empty, configs) = (*config == GroupConfig::new(), &self.image.group_configs);
        if !is_empty && !configs.contains_key(group) && configs.len() >= GROUP_CONFIGS.max {
            return Err(out_of_bounds(
                "the number of groups with settings",
                configs.len() + 1,
                GROUP_CONFIGS.max,
            ));
        }
        if let Some(queue) = queue {
            self.put_queue(queue)?;
        }
        let configs = Arc::make_mut(&mut self.image.group_configs);
        if is_empty {
            configs.remove(group);
        } else {
            configs.insert(group.clone(), config.clone());
        }
        Ok(CommandReply::Done)
    }

    /// Deletes the queue with this name, if it still has this id.
    pub(super) fn drop_queue(&mut self, name: &GroupId, id: QueueId) -> CommandReply {
        if self.image.queues.get(name).is_some_and(|queue| queue.id == id) {
            let removed = Arc::make_mut(&mut self.image.queues).remove(name);
            self.image.queue_bytes -= removed.as_deref().map_or(0, queue_bytes);
            self.remove_claim_if_deleted(&ClaimKind::Queue.named(&name.0));
        }
        CommandReply::Done
    }
}

pub(super) fn out_of_bounds(what: &str, given: usize, max: usize) -> MetadataCommandError {
    MetadataCommandError::OutOfBounds {
        what: what.to_owned(),
        given: u32::try_from(given).unwrap_or(u32::MAX),
        max: u32::try_from(max).unwrap_or(u32::MAX),
    }
}
