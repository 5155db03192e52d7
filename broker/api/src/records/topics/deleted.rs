//! Deleted topics, which can come back as long as their data is there.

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

/// A deleted topic whose data is still there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedTopicDescription {
    /// The topic as it was.
    pub topic: TopicDescription,
    /// When it was deleted. Unit: ms since 1970.
    pub deleted_ms: i64,
    /// When its data goes, unless a disk runs short of room before. Unit: ms since 1970.
    pub removed_ms: i64,
    /// How long that is from now. Unit: ms.
    pub left_ms: u64,
}

/// A topic that is to come back.
#[derive(Debug, Clone, Default)]
pub struct UndeleteTopicRequest {
    /// Its name.
    pub name: String,
    /// Which of those that had the name; `None` = the one that was deleted last.
    pub id: Option<TopicId>,
    /// Its name from now on; `None` = the one that it had.
    pub new_name: Option<String>,
    /// Check everything, change nothing.
    pub dry_run: bool,
}

impl Records {
    /// Deleted topics that can come back, the one that was deleted last first.
    ///
    /// # Errors
    /// Those of every request.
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

    /// Brings a deleted topic back, with its records and the offsets that groups committed, under its name or another one.
    ///
    /// # Errors
    /// `UnknownTopic` if no topic of the name can come back, `TopicExists` if another one has the name by now. To give it another
    /// name one has to be allowed to read it: others may read what has the new name.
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
            // The topic, or the one that has its name, may have been deleted a moment ago at another broker.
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

    /// The deleted topic that is meant: that of an id, else the one that was deleted last.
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
