//! Lists and undeletes deleted topics. A topic can be undeleted until its data is purged.

use engine::metadata::command::Command;
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::security::ResourceKind;
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicId;
use wire::topic_name;

use crate::topics::create::not_yet_visible_error;
use crate::topics::{TopicDescription, TopicLayer, reject_internal_topic};
use crate::{Operation, RequestContext};

/// A deleted topic whose data has not been purged yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedTopicDescription {
    /// The topic as it was when it was deleted.
    pub topic: TopicDescription,
    /// When the topic was deleted, in Unix milliseconds.
    pub deleted_ms: i64,
    /// When the data will be purged, in Unix milliseconds. It is purged earlier if its disk space or its replicas are needed.
    pub purge_at_ms: i64,
    /// The time remaining until the purge.
    pub remaining_ms: u64,
}

/// A request to undelete a topic.
#[derive(Debug, Clone, Default)]
pub struct UndeleteTopicRequest {
    /// The name of the deleted topic.
    pub name: String,
    /// Selects among deleted topics with the same name. `None` selects the most recently deleted one.
    pub id: Option<TopicId>,
    /// A new name for the topic. `None` keeps the original name.
    pub new_name: Option<String>,
    /// Validate the request without undeleting the topic.
    pub dry_run: bool,
}

impl TopicLayer {
    /// Lists the topics that can be undeleted, most recently deleted first.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn deleted_topics(&self, context: &RequestContext) -> Result<Vec<DeletedTopicDescription>, ApiError> {
        self.access.admit(context, Operation::ListDeletedTopics, &[])?;
        Ok(self.describe_deleted_topics(|name| self.access.may_describe(context, ResourceKind::Topic, name)))
    }

    fn describe_deleted_topics(&self, is_selected: impl Fn(&str) -> bool) -> Vec<DeletedTopicDescription> {
        let retention_ms =
            i64::try_from(self.access.deps().config.topics.delete_retention_ms).unwrap_or(i64::MAX);
        let (image, now_ms) = (self.access.deps().metadata.image(), self.access.now_ms());
        let described = image.topics.values().filter_map(|topic| {
            let deleted_ms = topic.deleted_ms.filter(|_| is_selected(&topic.name))?;
            let purge_at_ms = deleted_ms.saturating_add(retention_ms);
            let remaining_ms = u64::try_from(purge_at_ms.saturating_sub(now_ms)).unwrap_or(0);
            Some(DeletedTopicDescription { topic: (&**topic).into(), deleted_ms, purge_at_ms, remaining_ms })
        });
        let mut topics: Vec<DeletedTopicDescription> = described.collect();
        topics.sort_by_key(|deleted| std::cmp::Reverse(deleted.deleted_ms));
        topics
    }

    /// Undeletes a topic with its records and committed offsets, under its original name or a new one.
    /// Renaming requires permission to read the topic, because different users may be allowed to read the new
    /// name.
    ///
    /// # Errors
    /// `UnknownTopic` if no topic with that name can be undeleted; `TopicExists` if another topic has the
    /// target name.
    pub fn undelete_topic(
        &self,
        context: &RequestContext,
        request: UndeleteTopicRequest,
    ) -> BoxFuture<'_, Result<TopicDescription, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        let new_name = request.new_name.as_deref().filter(|new| *new != request.name);
        let names: Vec<&str> = std::iter::once(request.name.as_str()).chain(new_name).collect();
        let admitted = self.access.admit(&context, Operation::UndeleteTopic, &names);
        let new_name = new_name.map(str::to_owned);
        self.access.run_admitted(admitted, async move {
            let UndeleteTopicRequest { name, id, dry_run, .. } = request;
            reject_internal_topic(&name)?;
            if let Some(new_name) = &new_name {
                topic_name::validate(new_name)?;
                self.check_topic_name_supported(new_name, deadline).await?;
                self.access.authorize(&context, Operation::Fetch, &name)?;
            }
            // This topic, or the one that holds the target name, may have just been deleted through another
            // broker.
            self.access.deps().metadata.refresh(deadline).await?;
            let (required_level, unsupported) = if new_name.is_some() {
                (
                    feature_level::REPLICA_MOVES,
                    "undeleting a topic under a new name is not available until the cluster upgrade is \
                     finalized",
                )
            } else {
                (
                    feature_level::TOPIC_UNDELETE,
                    "undeleting topics is not available until the cluster upgrade is finalized",
                )
            };
            self.access.require_feature_level(required_level, unsupported, deadline).await?;
            let image = self.access.deps().metadata.image();
            let topic = self.find_deleted_topics(&image, &name, id, "undelete")?.swap_remove(0);
            let id = topic.id.ok_or_else(|| not_yet_visible_error(&name))?;
            let target_name = new_name.as_ref().unwrap_or(&name);
            if image.topic(target_name).is_some() {
                let message = format!("another topic named {target_name:?} already exists");
                return Err(ApiError::new(ErrorCode::TopicExists, message).hint("choose a different name"));
            }
            if dry_run {
                return Ok(TopicDescription { name: target_name.clone(), ..topic });
            }
            let time_ms = self.access.now_ms();
            let command = match new_name.clone() {
                Some(name) => Command::UndeleteTopicAs { id, name, time_ms },
                None => Command::UndeleteTopic { id, time_ms },
            };
            self.access.propose_metadata(command, deadline).await?;
            let find_undeleted =
                |image: &MetadataImage| image.topic(target_name).filter(|topic| topic.id == id).cloned();
            let undeleted = self.routing.wait_for_image(deadline, find_undeleted).await;
            undeleted.map(|topic| (&*topic).into()).ok_or_else(|| not_yet_visible_error(target_name))
        })
    }

    /// Finds the deleted topics with this name, and this id if one is given, most recently deleted first. If there is none,
    /// the error names the caller's `action`.
    pub(super) fn find_deleted_topics(
        &self,
        image: &MetadataImage,
        name: &str,
        id: Option<TopicId>,
        action: &str,
    ) -> Result<Vec<TopicDescription>, ApiError> {
        let deleted = self.describe_deleted_topics(|other| other == name);
        let mut candidates: Vec<TopicDescription> =
            deleted.into_iter().map(|deleted| deleted.topic).collect();
        let name_matches = candidates.len();
        candidates.retain(|topic| id.is_none_or(|id| topic.id == Some(id)));
        if !candidates.is_empty() {
            return Ok(candidates);
        }
        let reason = match id {
            Some(id) if name_matches > 0 => {
                format!("{name_matches} deleted topics have this name, but none has the id {id}")
            }
            _ if image.topic(name).is_some() => "a topic with this name exists and is not deleted".to_owned(),
            _ => "the topic's data was already purged, or the topic never existed".to_owned(),
        };
        Err(ApiError::new(ErrorCode::UnknownTopic, format!("there is no deleted topic {name:?} to {action}"))
            .reason(reason)
            .hint(format!("list the deleted topics to see which you can {action}")))
    }
}
