//! Changes the topics and start offsets of a share group.

use std::collections::BTreeSet;
use std::sync::Arc;

use engine::group::{GroupError, SUBSCRIPTIONS_MAX};
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::queue::{QueueDefinition, QueueSettings};
use engine::security::{AclOperation, ResourceKind};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, TopicPartition};

use crate::groups::resolve_partition;
use crate::queues::{QueueLayer, validate_settings};
use crate::{Operation, RequestContext, ResetTarget, count};

impl QueueLayer {
    /// Sets the start offsets of a share group without members, and creates its queue if necessary. Returns
    /// one result per partition, in order.
    ///
    /// # Errors
    /// `GroupNotEmpty`, `GroupModeDiffers`.
    pub fn alter_share_group_offsets(
        &self,
        context: &RequestContext,
        group: String,
        offsets: Vec<(TopicPartition, Offset)>,
    ) -> BoxFuture<'_, Result<Vec<Result<(), ApiError>>, ApiError>> {
        let admitted = self.access.admit(context, Operation::AlterShareGroupOffsets, &[&group]);
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(admitted, async move {
            match self.find_share_queue(&group, deadline).await {
                Ok(queue) => {
                    // Workers cannot seek a queue that an operator created.
                    if !queue.settings.auto_created {
                        let alter = (AclOperation::Alter, ResourceKind::Group);
                        self.access.check_permission(&context, alter, &[&group])?;
                    }
                    self.require_no_members(&queue, true, deadline).await?;
                }
                Err(error) if error.code == ErrorCode::UnknownGroup => {}
                Err(error) => return Err(error),
            }
            let image = self.access.deps().metadata.image();
            let (mut results, mut topics) = (Vec::new(), Vec::new());
            for (tp, _) in &offsets {
                let authorized = self.access.authorize(&context, Operation::Fetch, &tp.topic);
                let checked = authorized.and_then(|()| resolve_partition(&image, tp).map(drop));
                topics.extend(checked.is_ok().then(|| tp.topic.clone()));
                results.push(checked);
            }
            if topics.is_empty() {
                return Ok(results);
            }
            let queue = self
                .change_share_queue(&group, deadline, &|image, settings| {
                    self.add_authorized_topics(&context, image, settings, &topics)
                })
                .await;
            let queue = match queue {
                // The dead-letter topic was denied. Topic errors belong to the partitions, not to the group.
                Err(error) if error.code == ErrorCode::Denied => {
                    return Ok(results.into_iter().map(|result| result.and(Err(error.clone()))).collect());
                }
                queue => queue?,
            };
            let mut targets = Vec::new();
            for ((tp, offset), result) in offsets.into_iter().zip(&mut results) {
                if result.is_ok() && queue.settings.topics.covers(&tp.topic) {
                    targets.push((tp, ResetTarget::Offset(offset)));
                } else if result.is_ok() {
                    *result = Err(topic_not_read(&group, &tp.topic));
                }
            }
            let seeks = self.seek_partitions(&queue, targets, false, deadline).await;
            for (result, seek) in results.iter_mut().filter(|result| result.is_ok()).zip(seeks) {
                *result = seek.result.map(drop);
            }
            Ok(results)
        })
    }

    /// Removes topics from a share group without members, which deletes its acknowledgement state in them.
    /// Returns one result per topic, in order.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupNotEmpty`; `InvalidRequest` if an operator's queue would have no topics left.
    pub fn delete_share_group_offsets(
        &self,
        context: &RequestContext,
        group: String,
        topics: Vec<String>,
    ) -> BoxFuture<'_, Result<Vec<Result<(), ApiError>>, ApiError>> {
        let admitted = self.access.admit(context, Operation::DeleteShareGroupOffsets, &[&group]);
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(admitted, async move {
            let queue = self.find_share_queue(&group, deadline).await?;
            self.require_no_members(&queue, true, deadline).await?;
            let check = |topic: &String| {
                self.access.authorize(&context, Operation::Fetch, topic)?;
                if queue.settings.topics.patterns.iter().any(|pattern| pattern.matches(topic)) {
                    let message = format!(
                        "cannot delete the offsets of topic {topic:?}: queue {group:?} subscribes to it \
                         through a topic pattern"
                    );
                    return Err(
                        ApiError::new(ErrorCode::InvalidRequest, message).hint("change the queue's topics")
                    );
                }
                if queue.settings.topics.covers(topic) { Ok(()) } else { Err(topic_not_read(&group, topic)) }
            };
            let results: Vec<Result<(), ApiError>> = topics.iter().map(check).collect();
            let edit = |_: &MetadataImage, settings: &mut QueueSettings| {
                for (topic, _) in topics.iter().zip(&results).filter(|(_, result)| result.is_ok()) {
                    settings.topics.topics.remove(topic);
                }
                validate_settings::check_has_topics(settings)
            };
            self.change_share_queue(&group, deadline, &edit).await?;
            Ok(results)
        })
    }

    /// Calls [`add_topics`]. Records of a new topic can reach the readers of the dead-letter topic, so the
    /// caller needs permission to write to it, as for any other update of a queue.
    pub(super) fn add_authorized_topics(
        &self,
        context: &RequestContext,
        image: &MetadataImage,
        settings: &mut QueueSettings,
        topics: &[String],
    ) -> Result<(), ApiError> {
        let has_gained = add_topics(image, settings, topics)?;
        if has_gained {
            settings.set_by = self.access.storable_user_name(context.principal.name());
        }
        match settings.dead_letters.as_deref() {
            Some(dlq_topic) if has_gained => {
                let write = (AclOperation::Write, ResourceKind::Topic);
                self.access.check_permission(context, write, &[dlq_topic])
            }
            _ => Ok(()),
        }
    }

    /// Fails if the queue has share consumers. With `expects_members`, also fails while share consumers may
    /// still be looking for a new coordinator.
    pub(crate) async fn require_no_members(
        &self,
        queue: &QueueDefinition,
        expects_members: bool,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let known = self.queue_members(queue, deadline).await?;
        match count(known.members.len()) {
            0 if expects_members && known.may_be_incomplete => {
                let message =
                    "the group may have members that have not reached the new group coordinator yet";
                Err(ApiError::new(ErrorCode::GroupNotEmpty, message)
                    .hint("retry after the group's session timeout, which is 45s by default"))
            }
            0 => Ok(()),
            members => Err(GroupError::NotEmpty { members }.into()),
        }
    }

    /// Fails unless the leaders of all partitions report that no worker holds a record of the queue.
    pub(crate) async fn require_no_leases(
        &self,
        queue: &QueueDefinition,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let image = self.access.deps().metadata.image();
        let statuses = self.partition_statuses(queue, deadline).await;
        if statuses.values().any(|status| status.leased > 0) {
            return Err(ApiError::new(
                ErrorCode::GroupNotEmpty,
                "workers hold leases on records of the queue",
            ));
        }
        let topics = image.covered_topics(&queue.settings.topics);
        if statuses.len() < topics.into_iter().map(|topic| topic.partitions.len()).sum::<usize>() {
            let message = "cannot check the queue for leases: a partition leader did not respond";
            return Err(ApiError::new(ErrorCode::NoLeader, message));
        }
        Ok(())
    }

    pub(super) async fn require_share_groups(&self, deadline: Instant) -> Result<(), ApiError> {
        let unsupported = "Kafka share groups are not available until the cluster upgrade is finalized";
        self.access.require_feature_level(feature_level::SHARE_GROUPS, unsupported, deadline).await
    }

    /// Looks up the queue of a share group. A push subscription is not a share group.
    pub(super) async fn find_share_queue(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<Arc<QueueDefinition>, ApiError> {
        self.require_share_groups(deadline).await?;
        let queue = self.find_user_queue(name, deadline).await?;
        check_is_share_group(&queue)?;
        Ok(queue)
    }
}

pub(super) fn check_is_share_group(queue: &QueueDefinition) -> Result<(), ApiError> {
    if queue.settings.push.is_some() {
        let message =
            format!("group {:?} is a webhook subscription or route, not a share group", queue.name.0);
        return Err(ApiError::new(ErrorCode::GroupModeDiffers, message));
    }
    Ok(())
}

/// Adds topics to an automatically created queue, and returns true if it gained any. Any other queue keeps the
/// topics that its operator chose.
///
/// A name without a topic makes the queue read that topic from its first record once it is created. Such names
/// use only the capacity that existing topics leave free.
fn add_topics(
    image: &MetadataImage,
    settings: &mut QueueSettings,
    topics: &[String],
) -> Result<bool, ApiError> {
    let new = topics.iter().filter(|name| !settings.topics.covers(name));
    let (existing, missing): (Vec<&String>, Vec<&String>) = new.partition(|name| image.topic(name).is_some());
    let adds_missing = !missing.is_empty() && settings.topics.len() < SUBSCRIPTIONS_MAX;
    if !settings.auto_created || (existing.is_empty() && !adds_missing) {
        return Ok(false);
    }
    settings.next_group_by_topic.retain(|name, _| settings.topics.covers(name));
    for name in existing {
        settings.topics.topics.insert(name.clone());
        // The start position applies to the existing partitions, even if they are newer than the queue.
        let partitions = image.topic(name).into_iter().flat_map(|topic| &topic.partitions);
        let next_group = partitions.map(|partition| partition.group.0 + 1).max().unwrap_or_default();
        // `settings.next_group` is 0 for a new queue, until the cluster sets it above all partitions.
        if settings.next_group > 0 && next_group > settings.next_group {
            settings.next_group_by_topic.insert(name.clone(), next_group);
        }
    }
    if settings.topics.len() > SUBSCRIPTIONS_MAX {
        // A deleted topic keeps its acknowledgement state for as long as it can be restored.
        let stored: BTreeSet<&String> = image.topics.values().map(|topic| &topic.name).collect();
        settings.topics.topics.retain(|name| stored.contains(name));
    }
    let Some(capacity) = SUBSCRIPTIONS_MAX.checked_sub(settings.topics.len()) else {
        let message = format!("a share group can read at most {SUBSCRIPTIONS_MAX} topics");
        return Err(
            ApiError::new(ErrorCode::GroupLimit, message).hint("delete the group's offsets of unused topics")
        );
    };
    settings.topics.topics.extend(missing.into_iter().take(capacity).cloned());
    validate_settings::check_dlq_topic(image, settings).map(|()| true)
}

fn topic_not_read(group: &str, topic: &str) -> ApiError {
    ApiError::new(ErrorCode::UnknownTopic, format!("queue {group:?} does not read topic {topic:?}"))
}
