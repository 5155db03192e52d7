//! Reads and changes group settings, and keeps the queue of a share group consistent with them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use engine::config::GroupsConfig;
use engine::metadata::command::{Command, PutGroupConfig, SerializedQueue};
use engine::metadata::feature_level::GROUP_CONFIGS;
use engine::metadata::group_config::GroupConfig;
use engine::metadata::image::MetadataImage;
use engine::metadata::topic::label_settings::stored_value;
use engine::metadata::topic::setting_table::DEAD_LETTERS_ENABLED;
use engine::queue::{QueueDefinition, QueueId, QueueSettings};
use engine::security::{CLUSTER_RESOURCE, ResourceKind};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::GroupId;

use crate::queues::admin::INIT_TIMEOUT;
use crate::queues::{QueueLayer, validate_settings, validate_target_topics};
use crate::{Operation, RequestContext};

/// Number of attempts to change a group that other requests change at the same time.
const MAX_CHANGE_ATTEMPTS: usize = 5;

/// Edits the settings of a queue. Called again for each attempt.
type SettingsEdit<'a> = dyn Fn(&MetadataImage, &mut QueueSettings) -> Result<(), ApiError> + Sync + 'a;

impl QueueLayer {
    /// The broker settings that are the defaults of group settings.
    #[must_use]
    pub fn group_defaults(&self, group: &str) -> GroupsConfig {
        let deps = self.access.deps();
        deps.metadata.image().kafka_group_defaults(&wire::ids::GroupId(group.to_owned()), &deps.config.groups)
    }

    /// Returns the settings of a group ID. The group need not exist.
    ///
    /// Looking up an ID that is not a queue refreshes the metadata and sets `is_refreshed`. A request for many groups
    /// passes the same flag for each, so that it waits for the metadata leader only once.
    ///
    /// # Errors
    /// `InvalidGroupId`, `NotSupported`.
    pub fn describe_group_config(
        &self,
        context: &RequestContext,
        group: String,
        is_refreshed: Arc<AtomicBool>,
    ) -> BoxFuture<'_, Result<GroupConfig, ApiError>> {
        let admitted = self.access.admit(context, Operation::DescribeShareGroupConfig, &[&group]);
        let deadline = context.deadline;
        self.access.run_admitted(admitted, async move {
            let image = self.access.deps().metadata.image();
            let is_unknown = !group.starts_with(wire::topic_name::INTERNAL_PREFIX)
                && self.find_queue(&image, &group).is_none();
            if is_unknown && is_refreshed.load(Ordering::Relaxed) {
                return Ok(image.group_config(&validate_settings::queue_name(&group)?).clone());
            }
            let found = self.find_share_queue(&group, deadline).await;
            let image = self.access.deps().metadata.image();
            let config = image.group_config(&GroupId(group));
            match found {
                Err(error) if matches!(error.code, ErrorCode::UnknownGroup | ErrorCode::GroupModeDiffers) => {
                    is_refreshed.fetch_or(is_unknown, Ordering::Relaxed);
                    Ok(config.clone())
                }
                found => found.map(|queue| config.with_queue(&queue.settings)),
            }
        })
    }

    /// Lists the group IDs that have stored settings, as far as the caller may describe them.
    ///
    /// # Errors
    /// `Denied` without the permission to read the cluster's settings.
    pub fn list_configured_groups(&self, context: &RequestContext) -> Result<Vec<String>, ApiError> {
        self.access.admit(context, Operation::ListConfigResources, &[CLUSTER_RESOURCE])?;
        let image = self.access.deps().metadata.image();
        let groups = image.group_configs.keys().map(|group| group.0.clone());
        Ok(groups.filter(|group| self.access.may_describe(context, ResourceKind::Group, group)).collect())
    }

    /// Changes the settings of a group ID, and of its queue if it has one. A change without a value resets its
    /// setting. A new start position applies only to the topics that the queue gains later.
    ///
    /// # Errors
    /// `InvalidConfig`, also if `resets_omitted` would change a queue that an operator created, and the errors of
    /// [`QueueLayer::update_queue`].
    pub fn alter_group_config(
        &self,
        context: &RequestContext,
        group: String,
        changes: Vec<(String, Option<String>)>,
        resets_omitted: bool,
        dry_run: bool,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let edit = if resets_omitted { GroupConfig::replace } else { GroupConfig::alter };
        let admitted = self
            .access
            .admit(context, Operation::AlterShareGroupConfig, &[&group])
            .map(|audit| audit.unless_dry_run(dry_run));
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(admitted, async move {
            self.require_share_groups(deadline).await?;
            let mut attempts = 0;
            loop {
                // In stale metadata, a change could appear to have no effect.
                self.access.deps().metadata.refresh(deadline).await?;
                let image = self.access.deps().metadata.image();
                let mut queue = self.current_or_new_queue(&image, &group)?;
                let (stored, previous) = (image.group_config(&queue.name), queue.settings.clone());
                let mut config = stored.clone();
                let altered = edit(&mut config, &mut queue.settings, &changes);
                // Below this level, only a queue can store settings. Brokers of the level before it accept the other
                // share group settings without effect, and programs that set them must keep working.
                let has_level = image.feature_level >= GROUP_CONFIGS;
                let ignored =
                    if has_level { Vec::new() } else { config.reset_share_settings_outside_queue() };
                let altered =
                    altered.and_then(|()| config.check_heartbeat_intervals(&self.group_defaults(&group)));
                altered.map_err(|message| ApiError::new(ErrorCode::InvalidConfig, message))?;
                // A new dead-letter topic exposes the records to the readers of that topic.
                if queue.settings.dead_letters.is_some()
                    && queue.settings.dead_letters != previous.dead_letters
                {
                    self.authorize_settings(&context, &image, &group, &queue.settings)?;
                    check_dead_letters_enabled(&image, &queue.settings)?;
                }
                self.access.update_set_by(&context, &previous, &mut queue.settings);
                validate_settings::check_dlq_topic(&image, &queue.settings)?;
                validate_target_topics::check_targets(&image, &group, &queue.settings)?;
                if !has_level && !config.fits_in_queue(&self.group_defaults(&group)) {
                    let message = "this group config is not available until the cluster upgrade is finalized";
                    return Err(ApiError::new(ErrorCode::InvalidConfig, message));
                }
                let put = (queue.version > 1 || !has_level).then_some(&queue);
                // A consumer group can have a name that a queue cannot have.
                if put.is_some() {
                    validate_settings::new_queue_name(&group)?;
                }
                if !dry_run && !ignored.is_empty() {
                    tracing::warn!(
                        ?group,
                        ?ignored,
                        "group configs have no effect; set them again after the cluster upgrade is finalized"
                    );
                }
                if dry_run || (queue.settings == previous && (!has_level || config == *stored)) {
                    return Ok(());
                }
                match self.put_group_config(&image, &queue.name, config, put, deadline).await {
                    Err(error) if should_retry(&error, &mut attempts) => {}
                    result => return result,
                }
            }
        })
    }

    /// Applies `edit` to the queue of a share group, which is created from the group's settings if necessary.
    /// Proposes nothing if the queue stays the same.
    pub(super) async fn change_share_queue(
        &self,
        name: &str,
        deadline: Instant,
        edit: &SettingsEdit<'_>,
    ) -> Result<Arc<QueueDefinition>, ApiError> {
        let mut attempts = 0;
        loop {
            if let Err(error) = self.find_share_queue(name, deadline).await
                && error.code != ErrorCode::UnknownGroup
            {
                return Err(error);
            }
            let image = self.access.deps().metadata.image();
            validate_settings::new_queue_name(name)?;
            let mut queue = self.current_or_new_queue(&image, name)?;
            edit(&image, &mut queue.settings)?;
            if let Some(current) = image.queues.get(&queue.name)
                && current.settings == queue.settings
            {
                return Ok(current.clone());
            }
            validate_target_topics::check_targets(&image, name, &queue.settings)?;
            let config = image.group_config(&queue.name).clone();
            match self.put_group_config(&image, &queue.name, config, Some(&queue), deadline).await {
                Ok(()) => {
                    self.wait_until_initialized(&queue, deadline.min(Instant::now() + INIT_TIMEOUT)).await;
                    return Ok(Arc::new(queue));
                }
                Err(error) if should_retry(&error, &mut attempts) => {
                    // If the refresh fails, the next attempt reports the error.
                    drop(self.access.deps().metadata.refresh(deadline).await);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Saves the group settings that only an automatically created queue has, before the queue is deleted. They
    /// were set by an update of the queue, or below the feature level `GROUP_CONFIGS`.
    pub(crate) async fn save_group_config(
        &self,
        queue: &QueueDefinition,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let image = self.access.deps().metadata.image();
        let stored = image.group_config(&queue.name);
        let config = stored.with_queue(&queue.settings);
        if !queue.settings.auto_created || image.feature_level < GROUP_CONFIGS || config == *stored {
            return Ok(());
        }
        let next = QueueDefinition { version: queue.version + 1, ..queue.clone() };
        self.put_group_config(&image, &queue.name, config, Some(&next), deadline).await
    }

    /// The next version of a share group's queue, which is version 1 if the queue does not exist.
    fn current_or_new_queue(&self, image: &MetadataImage, name: &str) -> Result<QueueDefinition, ApiError> {
        let name = validate_settings::queue_name(name)?;
        if let Some(current) = image.queues.get(&name) {
            super::admin::check_is_share_group(current)?;
            return Ok(QueueDefinition { version: current.version + 1, ..QueueDefinition::clone(current) });
        }
        let settings = image.group_config(&name).new_queue_settings();
        let id = QueueId(self.access.deps().env.random.uuid());
        Ok(QueueDefinition { id, name, version: 1, created_ms: self.access.now_ms(), settings })
    }

    /// Stores a group's settings and queue, unless either has changed since `image`.
    async fn put_group_config(
        &self,
        image: &MetadataImage,
        group: &GroupId,
        config: GroupConfig,
        queue: Option<&QueueDefinition>,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let queue = queue.map(SerializedQueue::new).transpose();
        let command = match queue.map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))? {
            Some(queue) if image.feature_level < GROUP_CONFIGS => Command::PutQueue(queue),
            queue => {
                let expected = image.group_config(group).clone();
                Command::PutGroupConfig(Box::new(PutGroupConfig {
                    group: group.clone(),
                    expected,
                    config,
                    queue,
                }))
            }
        };
        self.access.propose_metadata(command, deadline).await.map(drop)
    }
}

/// Counts a failed attempt, and returns true if it conflicted with another change and attempts are left.
fn should_retry(error: &ApiError, attempts: &mut usize) -> bool {
    *attempts += 1;
    matches!(error.code, ErrorCode::Conflict | ErrorCode::GroupModeDiffers) && *attempts < MAX_CHANGE_ATTEMPTS
}

/// Rejects a dead-letter topic whose own settings forbid that use.
fn check_dead_letters_enabled(image: &MetadataImage, settings: &QueueSettings) -> Result<(), ApiError> {
    let Some(topic) = settings.dead_letters.as_ref().and_then(|name| image.topic(name)) else {
        return Ok(());
    };
    if stored_value(&topic.attributes.labels, DEAD_LETTERS_ENABLED)
        .is_some_and(|value| value.eq_ignore_ascii_case("false"))
    {
        let message = format!("topic {:?} has {DEAD_LETTERS_ENABLED}=false", topic.name);
        return Err(
            ApiError::new(ErrorCode::InvalidConfig, message).hint("set it to true, or choose another topic")
        );
    }
    Ok(())
}
