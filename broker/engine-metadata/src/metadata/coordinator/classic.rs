//! The coordinator for groups that use Kafka's classic protocol. It runs on the metadata leader, drives each
//! group's state machine with requests, clock ticks and restored state, persists the resulting changes, and
//! completes pending requests.
//!
//! Requests are never forwarded: clients look up the coordinator and connect to it. A single 100 ms tick
//! serves all members of all groups.

pub(crate) mod group_table;
#[cfg(test)]
mod tests;

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use disk::locked;
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::MemberId;

use super::heartbeat_forwarding::no_coordinator;
use super::session_leases;
use crate::group::classic::{ClassicJoinRequest, ClassicLeaveRequest, ClassicSyncRequest};
use crate::metadata::command::Command;
use crate::metadata::replication::pending_leader_requests::ProposeOutcome;
use crate::metadata::replication::proposer::propose_local;
use crate::metadata::shared_context::SharedMetadataContext;

use group_table::{ClassicGroupTable, QueuedGroupWrite};

/// Interval between two clock ticks.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// Tick interval while there are no groups or another broker is the leader.
const IDLE_TICK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of group changes in one proposal.
const MAX_WRITES_PER_BATCH: usize = 256;
/// Timeout for one proposal.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Backoff before retrying a proposal.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// A classic protocol request whose response may have to wait for other members.
#[derive(Debug)]
pub enum ClassicRequest {
    /// A `JoinGroup` request.
    Join(ClassicJoinRequest),
    /// A `SyncGroup` request: a member asks for its assignment.
    Sync(ClassicSyncRequest),
    /// A `LeaveGroup` request for one or more members.
    Leave(Vec<ClassicLeaveRequest>),
}

/// The identity that a group member sends with its requests.
#[derive(Debug, Clone)]
pub struct ClassicMemberKey {
    /// The member id.
    pub member: MemberId,
    /// The member's `group.instance.id`, if it is a static member.
    pub instance: Option<String>,
    /// The group generation that the member last received.
    pub generation: i32,
}

/// Locks the group table and updates it to the current time, Raft term and metadata image.
///
/// # Errors
/// `NotCoordinator` if this broker is not the metadata leader, or `CoordinatorLoading` until it has applied
/// everything that earlier leaders committed. In both cases, pending requests from an earlier term fail.
pub(crate) fn lock_table(
    core: &SharedMetadataContext,
) -> Result<MutexGuard<'_, ClassicGroupTable>, ApiError> {
    let is_leader = core.is_leader();
    let quorum_age = session_leases::refresh_sessions(core);
    let (term, now) = locked(&core.sessions).term_and_clock();
    let mut table = locked(&core.classic.table);
    if !is_leader {
        table.clear();
        return Err(no_coordinator());
    }
    if quorum_age.is_none() {
        if table.term != term {
            table.clear();
        }
        let message = "the group coordinator is still loading";
        return Err(ApiError::new(ErrorCode::CoordinatorLoading, message).retry_after_ms(100));
    }
    if table.term != term {
        table.start_term(term, core.config.initial_rebalance_delay);
    }
    table.now = now;
    // Read the image only after locking the table, so that it includes every write that has completed.
    table.reconcile(&core.image());
    Ok(table)
}

/// Runs the coordinator loop until `token` is cancelled. It does nothing while another broker is the metadata
/// leader.
pub(crate) async fn run(core: Arc<SharedMetadataContext>, token: CancellationToken) {
    loop {
        let idle = locked(&core.classic.table).groups.is_empty();
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            () = core.classic.write_queued.notified() => {}
            () = tokio::time::sleep(if idle { IDLE_TICK_INTERVAL } else { TICK_INTERVAL }) => {}
        }
        if let Ok(mut table) = lock_table(&core) {
            table.tick();
        }
        let (term, writes, has_more) = {
            let mut table = locked(&core.classic.table);
            let count = table.writes.len().min(MAX_WRITES_PER_BATCH);
            let writes: Vec<QueuedGroupWrite> = table.writes.drain(..count).collect();
            (table.term, writes, !table.writes.is_empty())
        };
        if !writes.is_empty() {
            tokio::select! {
                biased;
                () = token.cancelled() => return,
                () = persist(&core, term, writes) => {}
            }
        }
        if has_more {
            core.classic.write_queued.notify_one();
        }
    }
}

/// Persists a batch of group changes in order. Only one batch is in flight at a time, and changes that arrive
/// meanwhile go into the next batch.
async fn persist(core: &SharedMetadataContext, term: u64, writes: Vec<QueuedGroupWrite>) {
    let (level, time_ms) = (core.image().feature_level, core.now_ms());
    let commands: Vec<Command> = writes.iter().map(|write| write.to_command(level, time_ms)).collect();
    let results: Vec<Result<(), ApiError>> = loop {
        match propose_local(core, commands.clone(), PROPOSE_TIMEOUT).await {
            ProposeOutcome::Applied(replies) => {
                break replies
                    .results
                    .into_iter()
                    .map(|result| result.map(drop).map_err(Into::into))
                    .collect();
            }
            ProposeOutcome::Rejected(error) => break vec![Err(error); writes.len()],
            // Retrying is safe because only a conversion can change these groups in between, and it fences the write.
            ProposeOutcome::NotLeader | ProposeOutcome::Unknown(_) => {
                // This broker may still be the leader even though no quorum responds, so check whether the
                // term has ended.
                drop(lock_table(core));
                if locked(&core.classic.table).term != term {
                    return;
                }
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
        }
    };
    let mut table = locked(&core.classic.table);
    if table.term != term {
        return;
    }
    table.reconcile(&core.image());
    for (write, result) in writes.iter().zip(&results) {
        table.complete_write(write, result);
    }
}
