//! [`Metadata`] methods for requests of Kafka's classic group protocol. Only the group coordinator serves
//! them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::GroupId;

use super::Metadata;
use crate::group::GroupError;
use crate::group::classic::{
    ClassicGroup, ClassicGroupMachine, ClassicPhase, ClassicResponse, PendingRequestId,
};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::coordinator::classic::{ClassicMemberKey, ClassicRequest, lock_table};
use crate::metadata::coordinator::heartbeat_forwarding::no_coordinator;
use crate::metadata::image::MetadataImage;
use crate::metadata::shared_context::SharedMetadataContext;

/// Maximum time to wait for a new coordinator to finish loading.
const COORDINATOR_LOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between two checks of whether the coordinator has finished loading.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Metadata {
    /// Passes a request to a classic protocol group and waits for the response, which may depend on the other
    /// members.
    ///
    /// # Errors
    /// The group's rejection, `NotCoordinator`, `CoordinatorLoading` or `Timeout`.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the request, but does not undo the effects that it has already had.
    pub async fn handle_classic_request(
        &self,
        group: GroupId,
        request: ClassicRequest,
        deadline: Instant,
    ) -> Result<ClassicResponse, ApiError> {
        let (ticket, response) = {
            let mut table = lock_table(&self.core)?;
            // Read the image only after locking the table, because a group that was removed from the table is
            // restored from this image.
            let image = self.core.image();
            if matches!(request, ClassicRequest::Join(_)) {
                check_group_protocol(&image, &group)?;
                table.check_limits(&group)?;
            }
            let (ticket, response) = table.register_request();
            let live = table.get_or_restore(&group, &image);
            match request {
                ClassicRequest::Join(request) => live.join(ticket, request),
                ClassicRequest::Sync(request) => live.sync(ticket, request),
                ClassicRequest::Leave(requests) => live.leave(ticket, &requests),
            }
            table.process_output(&group);
            (ticket, response)
        };
        self.core.classic.write_queued.notify_one();
        let _guard = PendingRequestGuard { core: self.core.clone(), id: group, ticket };
        match tokio::time::timeout_at(deadline, response).await {
            Ok(Ok(ClassicResponse::Rejected(error))) => Err(error),
            Ok(Ok(response)) => Ok(response),
            Ok(Err(_)) => Err(no_coordinator()),
            Err(_) => {
                Err(ApiError::new(ErrorCode::Timeout, "timed out waiting for the other members of the group"))
            }
        }
    }

    /// Waits while this broker is a new coordinator that is still loading, for at most
    /// `COORDINATOR_LOAD_TIMEOUT`.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_for_coordinator_load(&self) {
        let deadline = Instant::now() + COORDINATOR_LOAD_TIMEOUT;
        while lock_table(&self.core).is_err_and(|error| error.code == ErrorCode::CoordinatorLoading)
            && Instant::now() < deadline
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Handles a heartbeat from a member of a classic protocol group.
    ///
    /// # Errors
    /// A group error that tells the member how to proceed (for example, to rejoin), `NotCoordinator` or
    /// `CoordinatorLoading`.
    pub fn classic_heartbeat(&self, group: &GroupId, member: &ClassicMemberKey) -> Result<(), ApiError> {
        let mut table = lock_table(&self.core)?;
        let now = table.now;
        let unknown = || GroupError::UnknownMember { member: member.member };
        let live = table.groups.get_mut(group).ok_or_else(unknown)?.set_time(now);
        Ok(live.heartbeat(member.member, member.instance.as_deref(), member.generation)?)
    }

    /// Checks whether a member of a classic protocol group may commit offsets now. `member` is `None` for a
    /// client that is not a group member.
    ///
    /// # Errors
    /// The reason why the commit is not allowed, `NotCoordinator` or `CoordinatorLoading`.
    pub fn check_classic_commit(
        &self,
        group: &GroupId,
        member: Option<&ClassicMemberKey>,
    ) -> Result<(), ApiError> {
        let mut table = lock_table(&self.core)?;
        let now = table.now;
        let committer = member.map(|member| (member.member, member.generation));
        match table.groups.get_mut(group) {
            Some(live) => Ok(live
                .set_time(now)
                .validate_commit(committer, member.and_then(|member| member.instance.as_deref()))?),
            None => match committer {
                Some((member, _)) => Err(GroupError::UnknownMember { member }.into()),
                None => Ok(()),
            },
        }
    }

    /// Returns the current state of the given classic protocol groups. Groups without members are omitted.
    ///
    /// # Errors
    /// `NotCoordinator` or `CoordinatorLoading`.
    pub fn classic_groups(
        &self,
        groups: &[GroupId],
    ) -> Result<BTreeMap<GroupId, (ClassicPhase, ClassicGroup)>, ApiError> {
        let table = lock_table(&self.core)?;
        let found = groups.iter().filter_map(|id| Some((id.clone(), table.groups.get(id)?)));
        Ok(found.map(|(id, group)| (id, (group.phase(), group.to_stored()))).collect())
    }

    /// Returns the phase and protocol type of every active classic protocol group.
    ///
    /// # Errors
    /// `NotCoordinator` or `CoordinatorLoading`.
    pub fn classic_phases(&self) -> Result<BTreeMap<GroupId, (ClassicPhase, String)>, ApiError> {
        let table = lock_table(&self.core)?;
        let phase = |(id, group): (&GroupId, &ClassicGroupMachine)| {
            (id.clone(), (group.phase(), group.protocol_type().to_owned()))
        };
        Ok(table.groups.iter().map(phase).collect())
    }
}

/// Fails if the group is a queue or has members that use a different protocol.
fn check_group_protocol(image: &MetadataImage, id: &GroupId) -> Result<(), MetadataCommandError> {
    if let Some(queue) = image.queues.get(id) {
        return Err(MetadataCommandError::GroupExists {
            name: id.clone(),
            kind: queue.settings.mode.name().to_owned(),
        });
    }
    let has_other_members =
        image.consumer_groups.get(id).is_some_and(|entry| !entry.group.members.is_empty());
    if has_other_members {
        Err(MetadataCommandError::Group(GroupError::InconsistentProtocol { protocol_type: String::new() }))
    } else {
        Ok(())
    }
}

/// Withdraws a pending request when dropped, unless it has already been completed.
struct PendingRequestGuard {
    core: Arc<SharedMetadataContext>,
    id: GroupId,
    ticket: PendingRequestId,
}

impl Drop for PendingRequestGuard {
    fn drop(&mut self) {
        let mut table = locked(&self.core.classic.table);
        if table.pending_requests.remove(&self.ticket).is_some()
            && let Some(group) = table.groups.get_mut(&self.id)
        {
            group.cancel_request(self.ticket);
        }
    }
}
