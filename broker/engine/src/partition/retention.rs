//! Retention: proposes a new log start offset when the oldest segments can be deleted. Only the leader
//! proposes, and every replica applies the entry.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::ids::Offset;
use wire::topic_name::{AUDIT, is_own};

use super::command::Command;
use super::core::Core;
use super::replica::Replica;
use super::shared::Shared;
use super::storage_gate::DiskRoom;
use crate::raft::AgreedTime;

/// Interval between retention checks.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// Interval between checks while disk space is low.
const LOOK_EVERY_WHEN_LOW: Duration = Duration::from_secs(1);
/// Minimum number of settled records before the log start of an internal topic advances, unless all its
/// records are settled.
const DONE_AT_ONCE: u64 = 10_000;
/// Timeout for one proposal.
const PROPOSE_WITHIN: Duration = Duration::from_secs(5);

/// Enforces retention until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<Shared>, stop: CancellationToken) {
    loop {
        let pause = if shared.gate.room() == DiskRoom::Ample { LOOK_EVERY } else { LOOK_EVERY_WHEN_LOW };
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
        shared.ask_leaders(|replica| async move { look(&replica).await }).await;
    }
}

/// Returns the log start offset that retention requires, if it is above the current one.
fn target(core: &Core, time: &AgreedTime) -> Option<Offset> {
    let mut inner = core.log.lock();
    if inner.log.estimate_times(time.now_ms(), time.noted_early()) {
        // Make the next flush persist the estimated segment times. Otherwise every restart would reset them.
        inner.note_unflushed(0);
    }
    let name = core.topic_name.load();
    if is_own(&name) && **name != AUDIT {
        return done_target(inner.ledgers.floor(), (inner.log.log_start(), inner.log.next_offset()));
    }
    // Never delete records of open transactions, because `read_committed` consumers have not seen them yet.
    let target = inner.log.retention_target(time.for_removal().ok());
    target.map(|target| target.min(inner.stable())).filter(|target| *target > inner.log.log_start())
}

/// Returns the new log start offset of an internal work topic. Its records are deleted once every queue has
/// settled them, regardless of age.
fn done_target(floor: Option<u64>, (log_start, end): (Offset, Offset)) -> Option<Offset> {
    let floor = floor.map(Offset).filter(|floor| *floor > log_start)?;
    let is_worth_it = floor.0 - log_start.0 >= DONE_AT_ONCE || floor >= end;
    is_worth_it.then_some(floor.min(end))
}

async fn look(replica: &Replica) {
    let core = replica.core();
    // While cluster time is uncertain, nothing is removed based on age, and the health check reports that.
    // Size limits do not depend on the clock.
    let time = core.groups.peers().time();
    let Some(log_start) = target(core, &time) else { return };
    replica.report_lost_records(log_start).await;
    let body = Command::SetLogStart { time_ms: core.now_ms(), log_start }.encode();
    match replica.write_entry(&body, Instant::now() + PROPOSE_WITHIN).await {
        Ok(_) => {
            tracing::info!(partition = %replica.name(), log_start = %log_start, "advanced log start offset due to retention")
        }
        Err(error) => {
            tracing::debug!(partition = %replica.name(), error = %error, "failed to advance log start offset, will retry")
        }
    }
}
