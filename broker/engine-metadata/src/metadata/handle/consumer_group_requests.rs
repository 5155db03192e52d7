//! [`Metadata`] methods for consumer groups: heartbeats, batched offset commits, change notifications and
//! linearizable reads.

use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use mutant::Mutant;
use tokio::sync::oneshot;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, GroupId, MemberId};

use super::{Metadata, shutdown_error};
use crate::group::{GroupCommand, GroupReply, RejectedOffset};
use crate::metadata::command::{Command, CommandReply};
use crate::metadata::coordinator;
use crate::metadata::coordinator::group_change_watchers::GroupWatcher;
use crate::metadata::coordinator::heartbeat_forwarding::no_coordinator;
use crate::metadata::coordinator::session_leases;
use crate::metadata::replication::pending_leader_requests::{
    MembershipLeaseGrant, PendingHeartbeat, no_quorum,
};
use crate::metadata::replication::rpc_message::{MetaRequest, MetaResponse};
use crate::metadata::shared_context::METADATA_SERVICE;

/// Estimated size of one offset in a pending commit, excluding its metadata string.
const OFFSET_BYTES: usize = 64;
/// Timeout for one read index request to the metadata leader.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time to wait for other brokers to apply a change.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(1);
/// Backoff before retrying a read index request.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

impl Metadata {
    /// Forwards a member's heartbeat to the coordinator and returns the member's lease.
    ///
    /// # Errors
    /// `NotCoordinator` if no coordinator responded in time.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn send_heartbeat(
        &self,
        group: GroupId,
        member: MemberId,
        deadline: Instant,
    ) -> Result<MembershipLeaseGrant, ApiError> {
        // Fast path: if this broker is the coordinator, bypass the queue.
        let key = [(group, member)];
        if let Some(granted) = session_leases::renew(&self.core, &key)
            && let Some(lease) = granted.leases.first()
        {
            return Ok(MembershipLeaseGrant { index: granted.index, lease: *lease });
        }
        let [(group, member)] = key;
        let (reply, response) = oneshot::channel();
        let heartbeat = PendingHeartbeat { group, member, deadline, reply };
        match tokio::time::timeout_at(deadline, self.core.heartbeats.send(heartbeat)).await {
            Ok(Ok(())) => response.await.map_err(|_| shutdown_error(ErrorCode::ShuttingDown))?,
            Ok(Err(_)) => Err(shutdown_error(ErrorCode::ShuttingDown)),
            Err(_) => Err(no_coordinator()),
        }
    }

    /// Returns the broker that coordinates consumer groups, or `None` if it is unknown or may be out of date.
    #[must_use]
    pub fn coordinator(&self) -> Option<BrokerId> {
        session_leases::current_coordinator(&self.core)
    }

    /// True if a group that was created at `created_ms` may have members that joined another coordinator, and
    /// whose `session_timeout` has not yet passed on this one.
    #[must_use]
    pub fn may_have_earlier_sessions(&self, created_ms: i64, session_timeout: Duration) -> bool {
        let age_ms = u64::try_from(self.core.now_ms().saturating_sub(created_ms)).unwrap_or_default();
        session_leases::refresh_sessions(&self.core).is_none()
            || disk::locked(&self.core.sessions)
                .may_have_earlier_sessions(Duration::from_millis(age_ms), session_timeout)
    }

    /// Returns a watcher for all future changes to `group`.
    pub fn group_watcher(&self, group: GroupId) -> GroupWatcher {
        GroupWatcher::new(self.core.watched_groups.clone(), &self.core.image, group)
    }

    /// Commits offsets, batched with the commits of other members. Returns the offsets that were rejected.
    ///
    /// # Errors
    /// A rejection of the whole commit (definite), `NoQuorum` or `OutcomeUnknown`. Retrying is safe.
    ///
    /// # Cancel safety
    /// Dropping the future does not withdraw the commit.
    pub async fn commit(
        &self,
        id: GroupId,
        command: GroupCommand,
        deadline: Instant,
    ) -> Result<Vec<RejectedOffset>, ApiError> {
        let offsets = match &command {
            GroupCommand::Commit(commit) => commit.offsets.as_slice(),
            GroupCommand::CommitAsKafka(commit) => &commit.offsets,
            _ => &[],
        };
        let bytes: usize = offsets.iter().map(|offset| OFFSET_BYTES + offset.metadata.len()).sum();
        let permits = u32::try_from(bytes.clamp(1, super::MAX_PENDING_COMMIT_BYTES)).unwrap_or(u32::MAX);
        let acquire =
            tokio::time::timeout_at(deadline, self.core.commit_budget.clone().acquire_many_owned(permits));
        let permit = match acquire.await {
            Ok(Ok(permit)) => permit,
            Ok(Err(_)) => return Err(shutdown_error(ErrorCode::ShuttingDown)),
            Err(_) => return Err(no_quorum()),
        };
        let command = Command::Group { id, command };
        let proposal = self.send(&self.core.commits, command, deadline, Some(permit));
        if mutant::is_active(Mutant::CommitNotAwaited) {
            // This mutant only waits until the commit is queued.
            let _ = proposal.now_or_never();
            return Ok(Vec::new());
        }
        match proposal.await?.reply {
            CommandReply::Group(GroupReply::Committed { rejected: refused }) => Ok(refused),
            _ => Err(ApiError::new(ErrorCode::Internal, "unexpected reply to an offset commit")),
        }
    }

    /// Waits until the local image includes the log entry at `index`. Returns false if the deadline passes
    /// first.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_for_version(&self, index: u64, deadline: Instant) -> bool {
        if self.image().version >= index {
            return true;
        }
        let mut image = self.watch();
        let applied = image.wait_for(|image| image.version >= index);
        matches!(tokio::time::timeout_at(deadline, applied).await, Ok(Ok(_)))
    }

    /// Waits until the local image includes everything that was acknowledged before the call, as confirmed by
    /// a metadata leader that has a quorum.
    ///
    /// # Errors
    /// `NotCoordinator` if no leader responded in time.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn refresh(&self, deadline: Instant) -> Result<(), ApiError> {
        loop {
            let timeout = deadline.saturating_duration_since(Instant::now()).min(READ_INDEX_TIMEOUT);
            if let Some(index) = self.request_read_index(timeout).await {
                return if self.wait_for_version(index, deadline).await {
                    Ok(())
                } else {
                    Err(no_coordinator())
                };
            }
            if Instant::now() + RETRY_BACKOFF >= deadline {
                return Err(no_coordinator());
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }

    /// Waits until all serving brokers have caught up with the local image, so that a client sees its change on
    /// whichever broker it contacts next. A broker that does not respond in time applies the change later.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_for_propagation(&self) {
        let (core, image) = (&self.core, self.image());
        let Ok(body) = MetaRequest::WaitForVersion(image.version).encode() else { return };
        let peers = core.groups.peers();
        let others = image.brokers.values().filter(|broker| {
            broker.id != core.broker_id() && peers.service_state(broker.id).serves_clients()
        });
        join_all(
            others.map(|broker| peers.call(broker.id, METADATA_SERVICE, body.clone(), PROPAGATION_TIMEOUT)),
        )
        .await;
    }

    async fn request_read_index(&self, timeout: Duration) -> Option<u64> {
        let core = &self.core;
        let leader = core.leader()?;
        if leader == core.broker_id() {
            return coordinator::read_index(core, timeout).await;
        }
        let body = MetaRequest::ReadIndex.encode().ok()?;
        let response = core.groups.peers().call(leader, METADATA_SERVICE, body, timeout).await.ok()?;
        match MetaResponse::decode(&response) {
            Ok(MetaResponse::ReadIndex(index)) => Some(index),
            _ => None,
        }
    }
}
