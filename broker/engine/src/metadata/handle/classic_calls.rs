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
use crate::group::classic::{Answer, ClassicGroup, ClassicPhase, LiveGroup, Ticket};
use crate::metadata::classic::{ClassicCall, ClassicIdentity, enter};
use crate::metadata::core::Core;
use crate::metadata::error::MetaError;
use crate::metadata::heartbeats::no_coordinator;
use crate::metadata::image::MetadataImage;

/// Maximum time to wait for a new coordinator to finish loading.
const BEGUN_WITHIN: Duration = Duration::from_secs(5);
/// Interval between two checks of whether the coordinator has finished loading.
const PAUSE: Duration = Duration::from_millis(50);

impl Metadata {
    /// Passes a request to a classic protocol group and waits for the response, which may depend on the other
    /// members.
    ///
    /// # Errors
    /// The group's rejection, `NotCoordinator`, `CoordinatorLoading` or `Timeout`.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the request, but does not undo the effects that it has already had.
    pub async fn call_classic(
        &self,
        group: GroupId,
        call: ClassicCall,
        deadline: Instant,
    ) -> Result<Answer, ApiError> {
        let (ticket, answer) = {
            let mut table = enter(&self.core)?;
            // Read the image only after locking the table, because a group that was removed from the table is
            // restored from this image.
            let image = self.core.image();
            if matches!(call, ClassicCall::Join(_)) {
                check_kind(&image, &group)?;
                table.check_room(&group)?;
            }
            let (ticket, answer) = table.wait();
            let live = table.group(&group, &image);
            match call {
                ClassicCall::Join(call) => live.join(ticket, call),
                ClassicCall::Sync(call) => live.sync(ticket, call),
                ClassicCall::Leave(calls) => live.leave(ticket, &calls),
            }
            table.settle(&group);
            (ticket, answer)
        };
        self.core.classic.ordered.notify_one();
        let _waiting = Waiting { core: self.core.clone(), id: group, ticket };
        match tokio::time::timeout_at(deadline, answer).await {
            Ok(Ok(Answer::Refused(error))) => Err(error),
            Ok(Ok(answer)) => Ok(answer),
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
    pub async fn coordinator_begun(&self) {
        let until = Instant::now() + BEGUN_WITHIN;
        while enter(&self.core).is_err_and(|error| error.code == ErrorCode::CoordinatorLoading)
            && Instant::now() < until
        {
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Handles a heartbeat from a member of a classic protocol group.
    ///
    /// # Errors
    /// A group error that tells the member how to proceed (for example, to rejoin), `NotCoordinator` or
    /// `CoordinatorLoading`.
    pub fn hear_classic(&self, group: &GroupId, member: &ClassicIdentity) -> Result<(), ApiError> {
        let mut table = enter(&self.core)?;
        let now = table.now;
        let unknown = || GroupError::UnknownMember { member: member.member };
        let live = table.groups.get_mut(group).ok_or_else(unknown)?.at(now);
        Ok(live.heartbeat(member.member, member.instance.as_deref(), member.generation)?)
    }

    /// Checks whether a member of a classic protocol group may commit offsets now. `member` is `None` for a
    /// client that is not a group member.
    ///
    /// # Errors
    /// The reason why the commit is not allowed, `NotCoordinator` or `CoordinatorLoading`.
    pub fn may_commit(&self, group: &GroupId, member: Option<&ClassicIdentity>) -> Result<(), ApiError> {
        let mut table = enter(&self.core)?;
        let now = table.now;
        let by = member.map(|member| (member.member, member.generation));
        match table.groups.get_mut(group) {
            Some(live) => {
                Ok(live.at(now).may_commit(by, member.and_then(|member| member.instance.as_deref()))?)
            }
            None => match by {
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
        let table = enter(&self.core)?;
        let found = groups.iter().filter_map(|id| Some((id.clone(), table.groups.get(id)?)));
        Ok(found.map(|(id, group)| (id, (group.phase(), group.picture()))).collect())
    }

    /// Returns the phase and protocol type of every active classic protocol group.
    ///
    /// # Errors
    /// `NotCoordinator` or `CoordinatorLoading`.
    pub fn classic_phases(&self) -> Result<BTreeMap<GroupId, (ClassicPhase, String)>, ApiError> {
        let table = enter(&self.core)?;
        let phase = |(id, group): (&GroupId, &LiveGroup)| {
            (id.clone(), (group.phase(), group.protocol_type().to_owned()))
        };
        Ok(table.groups.iter().map(phase).collect())
    }
}

/// Fails if the group is a queue or has members that use a different protocol.
fn check_kind(image: &MetadataImage, id: &GroupId) -> Result<(), MetaError> {
    if let Some(queue) = image.queues.get(id) {
        return Err(MetaError::GroupExists { name: id.clone(), kind: queue.settings.mode.name().to_owned() });
    }
    let others = image.consumer_groups.get(id).is_some_and(|entry| !entry.group.members.is_empty());
    if others { Err(MetaError::Group(GroupError::OtherProtocol { spoken: String::new() })) } else { Ok(()) }
}

/// Withdraws a pending request when dropped, unless it has already been completed.
struct Waiting {
    core: Arc<Core>,
    id: GroupId,
    ticket: Ticket,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let mut table = locked(&self.core.classic.table);
        if table.calls.remove(&self.ticket).is_some()
            && let Some(group) = table.groups.get_mut(&self.id)
        {
            group.abandon(self.ticket);
        }
    }
}
