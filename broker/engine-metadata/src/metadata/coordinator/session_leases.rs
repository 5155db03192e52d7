//! Membership leases, which the coordinator grants to the members of consumer groups.
//!
//! In response to a heartbeat, the coordinator tells the member how long it may assume that it is still in
//! the group. The lease is the session timeout, minus the time since a quorum last acknowledged this leader,
//! minus a safety margin. A later leader restarts all sessions after that acknowledgement, so it never evicts
//! a member whose lease is still valid.

use std::time::Duration;

use disk::locked;
use tokio::time::Instant;
use wire::ids::{BrokerId, GroupId, MemberId};

use crate::group::GroupCommand;
use crate::metadata::command::Command;
use crate::metadata::shared_context::SharedMetadataContext;
use crate::raft::RaftGroupStatus;
use crate::runtime::InternalBrokerEvent;

/// The session clock is paused while the last quorum acknowledgement of this leader is older than this.
const QUORUM_AGE_MAX_MS: u64 = 1_000;
/// A member's lease is shorter than its session timeout by the timeout divided by this value.
const LEASE_MARGIN_DIVISOR: u32 = 10;

/// The coordinator's response to a batch of heartbeats.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HeartbeatBatchResponse {
    /// An image of this version includes everything that the coordinator knew.
    pub(crate) index: u64,
    /// The lease duration for each heartbeat, or `None` if the sender is not a member.
    pub(crate) leases: Vec<Option<Duration>>,
}

/// Updates the sessions to the current time and image, and returns the milliseconds since a quorum last
/// acknowledged this leader. Returns `None` if there was no such acknowledgement, or without updating if this
/// broker is not the leader or has not applied everything that earlier leaders committed.
pub(crate) fn refresh_sessions(core: &SharedMetadataContext) -> Option<u64> {
    let status = core.status().filter(RaftGroupStatus::is_leader)?;
    if core.shared.applied_term() != status.term {
        return None;
    }
    let image = core.shared.groups_image();
    let mut sessions = locked(&core.sessions);
    let quorum_age_ms = quorum_age_ms(&status);
    sessions.set_term(status.term);
    sessions.advance(Instant::now(), quorum_age_ms.is_some_and(|age| age <= QUORUM_AGE_MAX_MS));
    sessions.sync_members(image.version, &image.consumer_groups);
    quorum_age_ms
}

/// Returns the current coordinator, if known. A leader without a recent quorum acknowledgement does not
/// return itself, because another leader may already exist.
pub(crate) fn current_coordinator(core: &SharedMetadataContext) -> Option<BrokerId> {
    let status = core.status()?;
    let (_, leader) = status.leader?;
    let is_current =
        !status.is_leader() || quorum_age_ms(&status).is_some_and(|age| age <= QUORUM_AGE_MAX_MS);
    is_current.then_some(leader)
}

/// Returns the milliseconds since a quorum last acknowledged this leader.
fn quorum_age_ms(status: &RaftGroupStatus) -> Option<u64> {
    let is_sole_voter = status.members.iter().filter(|member| member.is_voter).count() == 1;
    if is_sole_voter { Some(0) } else { status.quorum_age_ms }
}

/// Records heartbeats from `members` and renews their leases. Returns `None` if this broker cannot act as the
/// coordinator right now.
pub(crate) fn renew(
    core: &SharedMetadataContext,
    members: &[(GroupId, MemberId)],
) -> Option<HeartbeatBatchResponse> {
    let quorum_age = Duration::from_millis(refresh_sessions(core)?);
    let index = core.image.borrow().version;
    let mut sessions = locked(&core.sessions);
    let lease = |timeout: Duration| (timeout - timeout / LEASE_MARGIN_DIVISOR).checked_sub(quorum_age);
    let mut leases = Vec::with_capacity(members.len());
    for (group, member) in members {
        leases.push(match sessions.record_heartbeat(group, *member) {
            Some(timeout) => {
                let (member, lease) = (*member, lease(timeout)?);
                core.env.probe.emit(|| InternalBrokerEvent::Leased { member, lease, index });
                Some(lease)
            }
            None => None,
        });
    }
    Some(HeartbeatBatchResponse { index, leases })
}

/// Sets `take_over` in join commands before they are proposed. It depends on session state that only the
/// coordinator has.
pub(crate) fn resolve_takeovers(core: &SharedMetadataContext, commands: &mut [Command]) {
    let joins = commands.iter_mut().filter_map(|command| match command {
        Command::Group {
            id,
            command:
                GroupCommand::Join(join)
                | GroupCommand::JoinAsKafka(join)
                | GroupCommand::JoinWithRegex { join, .. },
        } => Some((id, join)),
        _ => None,
    });
    let mut is_ready = None;
    for (id, join) in joins {
        let is_coordinator = *is_ready.get_or_insert_with(|| refresh_sessions(core).is_some());
        let instance = join.instance.as_deref();
        join.take_over = is_coordinator
            && instance.is_some_and(|instance| locked(&core.sessions).is_unresponsive(id, instance));
    }
}
