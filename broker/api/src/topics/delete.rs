//! Deletes topics.

use std::sync::Arc;

use engine::metadata::command::Command;
use engine::metadata::command_error::MetadataCommandError;
use engine::metadata::image::MetadataImage;
use engine::queue::QueueDefinition;
use engine::security::ResourceKind;
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicId;

use super::{DeleteTopicRequest, TopicDeletionResult, TopicLayer, reject_internal_topic};
use crate::{Operation, RequestContext};

impl TopicLayer {
    /// Deletes a topic. Its data is kept for a while, so the deletion can be undone.
    ///
    /// # Errors
    /// `UnknownTopic`, or any error of a metadata change.
    pub fn delete_topic(
        &self,
        context: &RequestContext,
        request: DeleteTopicRequest,
    ) -> BoxFuture<'_, Result<TopicDeletionResult, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(
            self.access.admit(&context, Operation::DeleteTopic, &[&request.name]),
            async move {
                let DeleteTopicRequest { name, dry_run } = request;
                reject_internal_topic(&name)?;
                let image = self.access.deps().metadata.image();
                let id = self.routing.topic(&image, &name)?.id;
                self.access
                    .check_owner(context.required_owner.as_deref(), &crate::ClaimKind::Topic.named(&name))?;
                // Only a dry run relies on the local image for this check, because the image may not show yet
                // that the protection was removed.
                if dry_run && image.topic_by_id(id).is_some_and(|topic| topic.attributes.protected) {
                    return Err(
                        MetadataCommandError::TopicProtected { name, reduces_retention: false }.into()
                    );
                }
                let uses_as_dlq =
                    |queue: &&Arc<QueueDefinition>| queue.settings.dead_letters.as_ref() == Some(&name);
                if let Some(queue) = image.queues.values().find(uses_as_dlq) {
                    let is_visible = self.access.may_describe(&context, ResourceKind::Group, &queue.name.0);
                    let queue_text =
                        if is_visible { format!("queue {:?}", queue.name.0) } else { "a queue".to_owned() };
                    let message = format!("{queue_text} uses {name:?} as its dead-letter topic");
                    return Err(ApiError::new(ErrorCode::Conflict, message)
                        .hint("give the queue a different dead-letter topic, or delete the queue first"));
                }
                let deleted =
                    TopicDeletionResult { id, removed_after_ms: self.undelete_window_ms(&image, id) };
                if dry_run {
                    return Ok(deleted);
                }
                let time_ms = self.access.now_ms();
                self.access.propose_metadata(Command::DeleteTopic { id, time_ms }, deadline).await?;
                // Wait for the local image, so that the caller's next request to this broker no longer sees the
                // topic.
                let is_deleted = |image: &MetadataImage| match image.topic(&name) {
                    Some(topic) if topic.id == id => None,
                    _ => Some(()),
                };
                self.routing.wait_for_image(deadline, is_deleted).await;
                Ok(deleted)
            },
        )
    }

    /// How long a topic can be restored after its deletion. The controller purges it at once if one of its disks is short of space.
    fn undelete_window_ms(&self, image: &MetadataImage, id: TopicId) -> u64 {
        let low_space_brokers = self.access.deps().metadata.low_disk_brokers();
        let partitions = image.topic_by_id(id).into_iter().flat_map(|topic| &topic.partitions);
        let mut replicas = partitions.flat_map(|partition| partition.all_replicas());
        let is_purged = replicas.any(|replica| low_space_brokers.contains(&replica.broker));
        if is_purged { 0 } else { self.access.deps().config.topics.delete_retention_ms }
    }
}
