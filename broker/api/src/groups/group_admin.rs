//! Administrative operations on consumer groups: delete, pause and resume.

use engine::group::{GroupCommand, GroupError};
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::groups::{ConsumerGroupLayer, validate};
use crate::{Operation, RequestContext, count};

/// A request to delete a consumer group.
#[derive(Debug, Clone)]
pub struct DeleteGroupRequest {
    /// The group id.
    pub group: String,
    /// Validate the request without deleting anything.
    pub dry_run: bool,
}

/// A request to pause or resume a consumer group.
#[derive(Debug, Clone)]
pub struct PauseGroupRequest {
    /// The group id.
    pub group: String,
    /// True pauses the group, false resumes it.
    pub paused: bool,
}

impl ConsumerGroupLayer {
    /// Deletes a group that has no members, including its committed offsets.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupNotEmpty`; `OutcomeUnknown`.
    pub fn delete_group(
        &self,
        context: &RequestContext,
        request: DeleteGroupRequest,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access
                .admit(context, Operation::DeleteGroup, &[&request.group])
                .map(|audit| audit.unless_dry_run(request.dry_run)),
            async move {
                let group = validate::parse_group_id(&request.group)?;
                if request.dry_run {
                    let image = self.access.deps().metadata.image();
                    let entry =
                        image.consumer_groups.get(&group).ok_or_else(|| validate::unknown_group(&group))?;
                    let members = count(entry.member_count());
                    if members > 0 {
                        return Err(GroupError::NotEmpty { members }.into());
                    }
                } else {
                    self.change_group(&group, GroupCommand::Delete, deadline).await?;
                }
                Ok(())
            },
        )
    }

    /// Pauses or resumes consumption for all members of a group.
    ///
    /// # Errors
    /// `UnknownGroup`; `OutcomeUnknown`.
    pub fn pause_group(
        &self,
        context: &RequestContext,
        request: PauseGroupRequest,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::PauseGroup, &[&request.group]),
            async move {
                let group = validate::parse_group_id(&request.group)?;
                let command = GroupCommand::SetPaused { paused: request.paused };
                match self.change_group(&group, command, deadline).await {
                    Err(error) if error.code == ErrorCode::OtherGroupProtocol => {
                        Err(not_pausable_error(&request.group))
                    }
                    result => result.map(drop),
                }
            },
        )
    }
}

fn not_pausable_error(group: &str) -> ApiError {
    ApiError::new(
        ErrorCode::OtherGroupProtocol,
        "groups that use the Kafka classic protocol cannot be paused",
    )
    .reason(format!("members of group {group:?} use that protocol, which has no way to pause them"))
    .hint("stop the consumers, or call pause() and resume() in the application")
}
