//! [`Metadata`] methods for consumer groups: heartbeats, batched offset commits, change notifications and
//! linearizable reads.

use std::time::Duration;

use disk::mutant::{self, Mutant};
use futures::FutureExt;
use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, GroupId, MemberId};

use super::{Metadata, stopping};
use crate::group::{GroupCommand, GroupReply, Refused};
use crate::metadata::command::{Command, CommandReply};
use crate::metadata::coordinator;
use crate::metadata::core::SERVICE;
use crate::metadata::group_changes::GroupChanges;
use crate::metadata::heartbeats::no_coordinator;
use crate::metadata::leases;
use crate::metadata::message::{Answer, Request};
use crate::metadata::pending::{Heartbeat, MemberLease, no_quorum};
use crate::raft::Verdict;

/// Estimated size of one offset in a pending commit, excluding its metadata string.
const OFFSET_BYTES: usize = 64;
/// Timeout for one read index request to the metadata leader.
const ATTEMPT: Duration = Duration::from_secs(2);
/// Maximum time to wait for other brokers to apply a change.
const SHOWN_WITHIN: Duration = Duration::from_secs(1);
/// Backoff before retrying a read index request.
const PAUSE: Duration = Duration::from_millis(50);

impl Metadata {
    /// Forwards a member's heartbeat to the coordinator and returns the member's lease.
    ///
    /// # Errors
    /// `NotCoordinator` if no coordinator responded in time.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn touch(
        &self,
        group: GroupId,
        member: MemberId,
        deadline: Instant,
    ) -> Result<MemberLease, ApiError> {
        // Fast path: if this broker is the coordinator, bypass the queue.
        let key = [(group, member)];
        if let Some(heard) = leases::hear(&self.core, &key)
            && let Some(lease) = heard.leases.first()
        {
            return Ok(MemberLease { index: heard.index, lease: *lease });
        }
        let [(group, member)] = key;
        let (reply, answer) = oneshot::channel();
        let heartbeat = Heartbeat { group, member, deadline, reply };
        match tokio::time::timeout_at(deadline, self.core.heartbeats.send(heartbeat)).await {
            Ok(Ok(())) => answer.await.map_err(|_| stopping(ErrorCode::ShuttingDown))?,
            Ok(Err(_)) => Err(stopping(ErrorCode::ShuttingDown)),
            Err(_) => Err(no_coordinator()),
        }
    }

    /// Returns the broker that coordinates consumer groups, or `None` if it is unknown or may be out of date.
    #[must_use]
    pub fn coordinator(&self) -> Option<BrokerId> {
        leases::known(&self.core)
    }

    /// Returns a watcher for all future changes to `group`.
    pub fn group_changes(&self, group: GroupId) -> GroupChanges {
        GroupChanges::new(self.core.watched_groups.clone(), &self.core.image, group)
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
    ) -> Result<Vec<Refused>, ApiError> {
        let offsets = match &command {
            GroupCommand::Commit(commit) => commit.offsets.as_slice(),
            GroupCommand::CommitAsKafka(commit) => &commit.offsets,
            _ => &[],
        };
        let bytes: usize = offsets.iter().map(|offset| OFFSET_BYTES + offset.metadata.len()).sum();
        let room = u32::try_from(bytes.clamp(1, super::COMMIT_ROOM)).unwrap_or(u32::MAX);
        let room = tokio::time::timeout_at(deadline, self.core.commit_room.clone().acquire_many_owned(room));
        let room = match room.await {
            Ok(Ok(room)) => room,
            Ok(Err(_)) => return Err(stopping(ErrorCode::ShuttingDown)),
            Err(_) => return Err(no_quorum()),
        };
        let command = Command::Group { id, command };
        let made = self.send(&self.core.commits, command, deadline, Some(room));
        if mutant::on(Mutant::CommitNotAwaited) {
            // This mutant only waits until the commit is queued.
            let _ = made.now_or_never();
            return Ok(Vec::new());
        }
        match made.await?.reply {
            CommandReply::Group(GroupReply::Committed { refused }) => Ok(refused),
            _ => Err(ApiError::new(ErrorCode::Internal, "unexpected reply to an offset commit")),
        }
    }

    /// Waits until the local image includes the log entry at `index`. Returns false if the deadline passes
    /// first.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn shows(&self, index: u64, deadline: Instant) -> bool {
        if self.image().version >= index {
            return true;
        }
        let mut image = self.watch();
        let seen = image.wait_for(|image| image.version >= index);
        matches!(tokio::time::timeout_at(deadline, seen).await, Ok(Ok(_)))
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
            let left = deadline.saturating_duration_since(Instant::now()).min(ATTEMPT);
            if let Some(index) = self.ask_read_index(left).await {
                return if self.shows(index, deadline).await { Ok(()) } else { Err(no_coordinator()) };
            }
            if Instant::now() + PAUSE >= deadline {
                return Err(no_coordinator());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Waits until all live brokers have caught up with the local image, so that a client sees its change on
    /// whichever broker it contacts next. A broker that does not respond in time applies the change later.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn shown_by_all(&self) {
        let (core, image) = (&self.core, self.image());
        let Ok(body) = Request::Show(image.version).encode() else { return };
        let peers = core.groups.peers();
        let others = image
            .brokers
            .values()
            .filter(|broker| broker.id != core.me() && peers.verdict(broker.id) != Verdict::Dead);
        join_all(others.map(|broker| peers.call(broker.id, SERVICE, body.clone(), SHOWN_WITHIN))).await;
    }

    async fn ask_read_index(&self, limit: Duration) -> Option<u64> {
        let core = &self.core;
        let leader = core.leader()?;
        if leader == core.me() {
            return coordinator::read_index(core, limit).await;
        }
        let body = Request::ReadIndex.encode().ok()?;
        let answer = core.groups.peers().call(leader, SERVICE, body, limit).await.ok()?;
        match Answer::decode(&answer) {
            Ok(Answer::ReadIndex(index)) => Some(index),
            _ => None,
        }
    }
}
