//! Purges deleted topics before their retention ends.

use engine::metadata::command::Command;
use engine::security::ResourceKind;
use futures::future::{BoxFuture, try_join_all};
use wire::api_error::ApiError;
use wire::ids::TopicId;

use crate::access::audit::pending_entries::AdmittedRequestAudit;
use crate::topics::TopicLayer;
use crate::{Operation, RequestContext};

const MAX_NAMED_TOPICS: usize = 5;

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

    /// Proposes a command that adds replicas, unless this is a dry run. If deleted topics have to yield their replicas,
    /// audits that as the caller's purge, and returns a warning.
    pub(super) async fn propose_new_replicas(
        &self,
        context: &RequestContext,
        command: Command,
        dry_run: bool,
    ) -> Result<Option<String>, ApiError> {
        let image = self.access.deps().metadata.image();
        let purged = image.topics_purged_for(&command);
        let names: Vec<&str> =
            purged.iter().filter_map(|id| image.topic_by_id(*id)).map(|topic| topic.name.as_str()).collect();
        if !dry_run {
            let change =
                (!names.is_empty()).then(|| self.access.begin_audit(context, Operation::PurgeTopic, &names));
            let audit = AdmittedRequestAudit { change: change.flatten(), refresh_deadline: None };
            self.access
                .run_admitted(Ok(audit), self.access.propose_metadata(command, context.deadline))
                .await?;
        }
        let visible =
            names.iter().filter(|name| self.access.may_describe(context, ResourceKind::Topic, name));
        let listed: Vec<String> = visible.take(MAX_NAMED_TOPICS).map(|name| format!("{name:?}")).collect();
        let list = match (listed.len(), names.len()) {
            (_, 0) => return Ok(None),
            (0, count) => count.to_string(),
            (listed_count, count) if listed_count == count => listed.join(", "),
            (listed_count, count) => format!("{} and {} more", listed.join(", "), count - listed_count),
        };
        let verb = if dry_run { "would be" } else { "were" };
        Ok(Some(format!(
            "to stay within limits.replicas, the oldest deleted topics {verb} purged permanently: {list}"
        )))
    }
}
