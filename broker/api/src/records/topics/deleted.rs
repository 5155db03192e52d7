//! Lists and undeletes deleted topics. A topic can be undeleted until its data is purged.

use engine::metadata::command::Command;
use engine::metadata::image::MetadataImage;
use engine::metadata::level;
use engine::security::ResourceKind;
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicId;
use wire::topic_name;

use crate::records::Records;
use crate::records::topics::{TopicDescription, check_is_users, lagging};
use crate::{Operation, RequestContext};

/// A deleted topic whose data has not been purged yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedTopicDescription {
    /// The topic as it was when it was deleted.
    pub topic: TopicDescription,
    /// When the topic was deleted, in Unix milliseconds.
    pub deleted_ms: i64,
    /// When the data will be purged, in Unix milliseconds. It is purged earlier if a disk runs low on space.
    pub removed_ms: i64,
    /// The time remaining until the purge.
    pub left_ms: u64,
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

impl Records {
    /// Lists the topics that can be undeleted, most recently deleted first.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn deleted_topics(&self, context: &RequestContext) -> Result<Vec<DeletedTopicDescription>, ApiError> {
        self.admit(context, Operation::ListDeletedTopics, &[])?;
        let mut all = self.deleted();
        all.retain(|deleted| self.sees(context, ResourceKind::Topic, &deleted.topic.name));
        Ok(all)
    }

    fn deleted(&self) -> Vec<DeletedTopicDescription> {
        let kept_ms = i64::try_from(self.parts().config.topics.delete_retention_ms).unwrap_or(i64::MAX);
        let (image, now_ms) = (self.parts().metadata.image(), self.now_ms());
        let described = image.topics.values().filter_map(|topic| {
            let deleted_ms = topic.deleted_ms?;
            let removed_ms = deleted_ms.saturating_add(kept_ms);
            let left_ms = u64::try_from(removed_ms.saturating_sub(now_ms)).unwrap_or(0);
            Some(DeletedTopicDescription { topic: (&**topic).into(), deleted_ms, removed_ms, left_ms })
        });
        let mut all: Vec<DeletedTopicDescription> = described.collect();
        all.sort_by_key(|deleted| std::cmp::Reverse(deleted.deleted_ms));
        all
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
        let admitted = self.admit(&context, Operation::UndeleteTopic, &names);
        let new_name = new_name.map(str::to_owned);
        self.serve(admitted, async move {
            let UndeleteTopicRequest { name, id, dry_run, .. } = request;
            check_is_users(&name)?;
            if let Some(new_name) = &new_name {
                topic_name::validate(new_name)?;
                self.may_be_called(new_name, deadline).await?;
                self.may(&context, Operation::Fetch, &name)?;
            }
            // This topic, or the one that holds the target name, may have just been deleted through another
            // broker.
            self.parts().metadata.refresh(deadline).await?;
            let (needed, lacks) = if new_name.is_some() {
                (level::MOVES, "the cluster does not support undeleting a topic under a new name yet")
            } else {
                (level::UNDELETED, "the cluster does not support undeleting topics yet")
            };
            self.knows_level(needed, lacks, deadline).await?;
            let image = self.parts().metadata.image();
            let topic = self.find_deleted(&image, &name, id)?;
            let id = topic.id.ok_or_else(|| lagging(&name))?;
            let wanted = new_name.as_ref().unwrap_or(&name);
            if image.topic(wanted).is_some() {
                let message = format!("another topic named {wanted:?} already exists");
                return Err(ApiError::new(ErrorCode::TopicExists, message).hint(
                    "choose a different name, or delete the existing topic first (it can be undeleted \
                         too)",
                ));
            }
            if dry_run {
                return Ok(TopicDescription { name: wanted.clone(), ..topic });
            }
            let time_ms = self.now_ms();
            let command = match new_name.clone() {
                Some(name) => Command::UndeleteTopicAs { id, name, time_ms },
                None => Command::UndeleteTopic { id, time_ms },
            };
            self.change(command, deadline).await?;
            let back = |image: &MetadataImage| image.topic(wanted).filter(|topic| topic.id == id).cloned();
            let seen = self.wait_image(deadline, back).await;
            seen.map(|topic| (&*topic).into()).ok_or_else(|| lagging(wanted))
        })
    }

    /// Finds the deleted topic with this name and id or, without an id, the most recently deleted topic with
    /// this name.
    fn find_deleted(
        &self,
        image: &MetadataImage,
        name: &str,
        id: Option<TopicId>,
    ) -> Result<TopicDescription, ApiError> {
        let mut named: Vec<TopicDescription> = self
            .deleted()
            .into_iter()
            .map(|deleted| deleted.topic)
            .filter(|topic| topic.name == name)
            .collect();
        let known = named.len();
        named.retain(|topic| id.is_none_or(|id| topic.id == Some(id)));
        if let Some(topic) = named.into_iter().next() {
            return Ok(topic);
        }
        let reason = match id {
            Some(id) if known > 0 => {
                format!("{known} deleted topics have this name, but none has the id {id}")
            }
            _ if image.topic(name).is_some() => "a topic with this name exists and is not deleted".to_owned(),
            _ => "the topic's data was already purged, or the topic never existed".to_owned(),
        };
        Err(ApiError::new(ErrorCode::UnknownTopic, format!("there is no deleted topic {name:?} to undelete"))
            .reason(reason)
            .hint("list the deleted topics to see which can be undeleted"))
    }
}
