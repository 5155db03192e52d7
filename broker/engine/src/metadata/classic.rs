//! The coordinator for groups that use Kafka's classic protocol. It runs on the metadata leader, drives each
//! group's state machine with requests, clock ticks and restored state, persists the resulting changes, and
//! completes pending requests.
//!
//! Requests are never forwarded: clients look up the coordinator and connect to it. A single 100 ms tick
//! serves all members of all groups.

pub(crate) mod table;

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use disk::locked;
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::MemberId;

use super::command::Command;
use super::core::Core;
use super::heartbeats::no_coordinator;
use super::leases;
use super::proposer::{Attempt, propose_here};
use crate::group::GroupCommand;
use crate::group::classic::{JoinCall, LeaveCall, StoredChange, SyncCall};

use table::{Queued, Table};

/// Interval between two clock ticks.
const LOOK: Duration = Duration::from_millis(100);
/// Tick interval while there are no groups or another broker is the leader.
const LOOK_IDLE: Duration = Duration::from_millis(500);
/// Maximum number of group changes in one proposal.
const STORED_AT_ONCE: usize = 256;
/// Timeout for one proposal.
const LIMIT: Duration = Duration::from_secs(5);
/// Backoff before retrying a proposal.
const PAUSE: Duration = Duration::from_millis(50);

/// A classic protocol request whose response may have to wait for other members.
#[derive(Debug)]
pub enum ClassicCall {
    /// A `JoinGroup` request.
    Join(JoinCall),
    /// A `SyncGroup` request: a member asks for its assignment.
    Sync(SyncCall),
    /// A `LeaveGroup` request for one or more members.
    Leave(Vec<LeaveCall>),
}

/// The identity that a group member sends with its requests.
#[derive(Debug, Clone)]
pub struct ClassicIdentity {
    /// The member id.
    pub member: MemberId,
    /// The member's `group.instance.id`, if it is a static member.
    pub instance: Option<String>,
    /// The group generation that the member last received.
    pub generation: i32,
}

/// Locks the group table and updates it to the current time and Raft term.
///
/// # Errors
/// `NotCoordinator` if this broker is not the metadata leader, or `CoordinatorLoading` until it has applied
/// everything that earlier leaders committed. In both cases, pending requests from an earlier term fail.
pub(super) fn enter(core: &Core) -> Result<MutexGuard<'_, Table>, ApiError> {
    let leads = core.leads();
    let begun = leases::begin(core);
    let (term, now) = locked(&core.sessions).standing();
    let mut table = locked(&core.classic.table);
    if !leads {
        table.end();
        return Err(no_coordinator());
    }
    if begun.is_none() {
        if table.term != term {
            table.end();
        }
        let message = "the group coordinator is still loading";
        return Err(ApiError::new(ErrorCode::CoordinatorLoading, message).retry_after_ms(100));
    }
    if table.term != term {
        table.begin(term, now, &core.image());
    }
    table.now = now;
    Ok(table)
}

/// Runs the coordinator loop until `token` is cancelled. It does nothing while another broker is the metadata
/// leader.
pub(crate) async fn run(core: Arc<Core>, token: CancellationToken) {
    loop {
        let idle = locked(&core.classic.table).groups.is_empty();
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            () = core.classic.ordered.notified() => {}
            () = tokio::time::sleep(if idle { LOOK_IDLE } else { LOOK }) => {}
        }
        if let Ok(mut table) = enter(&core) {
            table.pass();
        }
        let (term, orders, is_more) = {
            let mut table = locked(&core.classic.table);
            let count = table.orders.len().min(STORED_AT_ONCE);
            let orders: Vec<Queued> = table.orders.drain(..count).collect();
            (table.term, orders, !table.orders.is_empty())
        };
        if !orders.is_empty() {
            tokio::select! {
                biased;
                () = token.cancelled() => return,
                () = store(&core, term, orders) => {}
            }
        }
        if is_more {
            core.classic.ordered.notify_one();
        }
    }
}

/// Persists a batch of group changes in order. Only one batch is in flight at a time, and changes that arrive
/// meanwhile go into the next batch.
async fn store(core: &Core, term: u64, orders: Vec<Queued>) {
    let time_ms = core.now_ms();
    let command = |queued: &Queued| {
        let command = match queued.change.clone() {
            StoredChange::Keep(group) => GroupCommand::KeepClassic { group, time_ms },
            StoredChange::Remove(members) => GroupCommand::RemoveClassic { members, time_ms },
        };
        Command::Group { id: queued.group.clone(), command }
    };
    let commands: Vec<Command> = orders.iter().map(command).collect();
    let results: Vec<Result<(), ApiError>> = loop {
        match propose_here(core, commands.clone(), LIMIT).await {
            Attempt::Applied(replies) => {
                break replies
                    .results
                    .into_iter()
                    .map(|result| result.map(drop).map_err(Into::into))
                    .collect();
            }
            Attempt::Refused(error) => break vec![Err(error); orders.len()],
            // Retrying is safe because no other change to these groups is persisted in between.
            Attempt::NotLeader | Attempt::Unknown(_) => {
                // This broker may still be the leader even though no quorum responds, so check whether the
                // term has ended.
                drop(enter(core));
                if locked(&core.classic.table).term != term {
                    return;
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
    };
    let mut table = locked(&core.classic.table);
    if table.term != term {
        return;
    }
    let now = table.now;
    for (queued, result) in orders.into_iter().zip(results) {
        if let Some(group) = table.groups.get_mut(&queued.group) {
            queued.numbers.into_iter().for_each(|number| group.at(now).stored(number, result.clone()));
        }
        table.settle(&queued.group);
    }
}
