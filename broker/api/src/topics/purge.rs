//! Purges deleted topics before their retention ends.

use engine::metadata::command::Command;
use futures::future::{BoxFuture, try_join_all};
use wire::api_error::ApiError;
use wire::ids::TopicId;

use crate::topics::TopicLayer;
use crate::{Operation, RequestContext};

/// A request to purge the deleted topics that have a name.
#[derive(Debug, Clone, Default)]
pub struct PurgeTopicRequest {
    /// The name of the deleted topics. A topic with this name that is not deleted is not affected.
    pub name: String,
    /// Selects one of them. `None` selects all.
    pub id: Option<TopicId>,
    /// Validate the request without purging anything.
    pub dry_run: bool,
}

impl TopicLayer {
    /// Permanently removes deleted topics, even those that a recovery protects, and returns their IDs, most recently
    /// deleted first.
    ///
    /// # Errors
    /// `UnknownTopic` if no deleted topic matches, or any error of a metadata change.
    pub fn purge_topic(
        &self,
        context: &RequestContext,
        request: PurgeTopicRequest,
    ) -> BoxFuture<'_, Result<Vec<TopicId>, ApiError>> {
        let deadline = context.deadline;
        let admitted = self.access.admit(context, Operation::PurgeTopic, &[&request.name]);
        self.access.run_admitted(admitted, async move {
            let image = self.access.deps().metadata.image();
            let topics = self.find_deleted_topics(&image, &request.name, request.id, "purge")?;
            let ids: Vec<TopicId> = topics.iter().filter_map(|topic| topic.id).collect();
            if !request.dry_run {
                let purge =
                    |id: &TopicId| self.access.propose_metadata(Command::PurgeTopic { id: *id }, deadline);
                try_join_all(ids.iter().map(purge).collect::<Vec<_>>()).await?;
            }
            Ok(ids)
        })
    }
}
