//! Retention: proposes a new log start offset when the oldest segments can be deleted. Only the leader
//! proposes, and every replica applies the entry.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::ids::Offset;
use wire::topic_name::{AUDIT, is_internal};

use super::disk_guard::DiskSpaceState;
use crate::metadata::mirror::TopicRole;
use crate::partition::apply::command::Command;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::partition::shared_replica_state::SharedReplicaState;
use crate::raft::ClusterTime;

/// Interval between retention checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between checks while disk space is low.
const LOW_DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum number of settled records before the log start of an internal topic advances, unless all its
/// records are settled.
const MIN_SETTLED_RECORDS: u64 = 10_000;
/// Timeout for one proposal.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Enforces retention until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    loop {
        let interval = if shared.disk_guard.space_state() == DiskSpaceState::Ample {
            CHECK_INTERVAL
        } else {
            LOW_DISK_CHECK_INTERVAL
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = tokio::time::sleep(interval) => {}
        }
        shared.for_each_leader(|replica| async move { enforce_retention(&replica).await }).await;
    }
}

/// Returns the log start offset that retention requires, if it is above the current one.
fn retention_log_start(core: &SharedReplicaState, time: &ClusterTime) -> Option<Offset> {
    let mut inner = core.log.lock();
    if inner.log.estimate_append_times(time.for_append(), time.unsynced_range()) {
        // Make the next flush persist the estimated segment times. Otherwise every restart would reset them.
        inner.record_unflushed(0);
        core.groups.activate(core.group_id());
    }
    // A copy follows the log start of its source, and a detached topic may hold the only copy of its records.
    if matches!(core.metadata.image().mirrors.role(core.topic), TopicRole::Copy | TopicRole::Detached) {
        return None;
    }
    let name = core.topic_name.load();
    if is_internal(&name) && **name != AUDIT {
        return settled_log_start(inner.ack_states.floor(), inner.log.log_start(), inner.log.next_offset());
    }
    // Never delete records of open transactions, because `read_committed` consumers have not seen them yet.
    let target = inner.log.retention_target(time.for_removal().ok());
    target.map(|target| target.min(inner.stable_offset())).filter(|target| *target > inner.log.log_start())
}

/// Returns the new log start offset of an internal work topic. Its records are deleted once every queue has
/// settled them, regardless of age.
fn settled_log_start(floor: Option<u64>, log_start: Offset, end: Offset) -> Option<Offset> {
    let floor = floor.map(Offset).filter(|floor| *floor > log_start)?;
    let should_advance = floor.0 - log_start.0 >= MIN_SETTLED_RECORDS || floor >= end;
    should_advance.then_some(floor.min(end))
}

async fn enforce_retention(replica: &Replica) {
    let core = replica.core();
    // While cluster time is uncertain, nothing is removed based on age, and the health check reports that.
    // Size limits do not depend on the clock.
    let time = core.groups.peers().time();
    let Some(log_start) = retention_log_start(core, &time) else { return };
    replica.report_lost_records(log_start).await;
    let _exclusive = core.log_start_lock.write().await;
    let body = Command::SetLogStart { time_ms: core.now_ms(), log_start }.encode();
    match replica.propose_entry(&body, Instant::now() + PROPOSE_TIMEOUT).await {
        Ok(_) => {
            tracing::info!(partition = %replica.name(), log_start = %log_start, "advanced log start offset due to retention")
        }
        Err(error) => {
            tracing::debug!(partition = %replica.name(), error = %error, "failed to advance log start offset, will retry")
        }
    }
}
