//! Coordinates groups of Kafka's classic protocol on the leader of the metadata group: gives their state machines the calls, the time and
//! their stored past, has stored what they order, and answers the calls that wait.
//!
//! Nobody passes a call on: a client asks for the coordinator and goes there. One look every 100 ms serves all members of all groups.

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

/// Pause between two looks at the clock.
const LOOK: Duration = Duration::from_millis(100);
/// The same while there are no groups, or another broker leads.
const LOOK_IDLE: Duration = Duration::from_millis(500);
/// Changes that are stored together.
const STORED_AT_ONCE: usize = 256;
/// One proposal.
const LIMIT: Duration = Duration::from_secs(5);
/// Pause before another attempt.
const PAUSE: Duration = Duration::from_millis(50);

/// A call that waits for others.
#[derive(Debug)]
pub enum ClassicCall {
    /// Somebody joins.
    Join(JoinCall),
    /// A member asks what to do.
    Sync(SyncCall),
    /// Members leave.
    Leave(Vec<LeaveCall>),
}

/// A member as it says who it is.
#[derive(Debug, Clone)]
pub struct ClassicIdentity {
    /// Its id.
    pub member: MemberId,
    /// Its `group.instance.id`.
    pub instance: Option<String>,
    /// The generation that it was told.
    pub generation: i32,
}

/// The table, brought up to the present time and term.
///
/// # Errors
/// `NotCoordinator`, or `CoordinatorLoading` while this broker has not applied what earlier leaders committed. Calls of an earlier term
/// are answered then.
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

/// Runs until the token ends it; does nothing while another broker leads.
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

/// Has orders stored, in their order. One batch at a time: whatever comes meanwhile travels in the next one.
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
            // The same again does no harm: nothing of these groups is stored in between.
            Attempt::NotLeader | Attempt::Unknown(_) => {
                // While no majority answers, this broker may still lead.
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
