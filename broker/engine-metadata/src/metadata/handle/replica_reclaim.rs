//! Purges deleted topics when a command needs their replicas.

use futures::TryFutureExt as _;
use futures::future::{join, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::Metadata;
use crate::metadata::command::{Command, CommandReply};
use crate::metadata::replica_limit::limit_error;
use crate::metadata::state::purge_plan::plan_purges;

impl Metadata {
    /// Proposes a command that adds replicas. While deleted topics are all that prevents it, purges those that it
    /// needs and proposes it again.
    pub(super) async fn propose_with_purges(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<CommandReply, ApiError> {
        let send =
            |command| self.send(&self.core.queue, command, deadline, None).map_ok(|applied| applied.reply);
        let may_be_limit = |result: &Result<CommandReply, ApiError>| {
            result.as_ref().is_err_and(|error| error.code == ErrorCode::InvalidPartitionCount)
        };
        let result = send(command.clone()).await;
        if !may_be_limit(&result) {
            return result;
        }
        // Concurrent requests would all choose the same topics, and only one of them would fit.
        let Ok(_guard) = tokio::time::timeout_at(deadline, self.core.replica_reclaim.lock()).await else {
            let message = "timed out behind other requests that exceed the replica limit (limits.replicas)";
            return Err(ApiError::new(ErrorCode::Overloaded, message));
        };
        loop {
            // An outdated image could lack a deletion, or the recovery that protects a topic.
            if self.refresh(deadline).await.is_err() {
                return Err(super::no_quorum());
            }
            let image = self.image();
            let purges = plan_purges(&image, &command).map_err(|error| limit_error(&image, error))?;
            // The commands are queued together, so they usually share a Raft entry.
            let purged =
                join_all(purges.iter().map(|id| send(Command::PurgeTopic { id: *id })).collect::<Vec<_>>());
            let (purged, result) = join(purged, send(command.clone())).await;
            for (id, _) in purges.iter().zip(purged).filter(|(_, purged)| purged.is_ok()) {
                let topic = image.topic_by_id(*id).map(|topic| topic.name.as_str());
                tracing::info!(topic, %id, "purged a deleted topic, because a request needs its replicas");
            }
            // A request through another broker may have taken the capacity.
            if !may_be_limit(&result) {
                return result;
            }
        }
    }
}
