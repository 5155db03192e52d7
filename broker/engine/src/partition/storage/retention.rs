//! Retention: proposes a new log start offset when the oldest segments can be deleted. Only the leader
//! proposes, and every replica applies the entry.
//!
//! A tiered partition also gets a new local start offset, which deletes no record because it stays within the
//! committed uploads. Expiring or discarding remote segments can delete years of records, and this broker's
//! metadata may be arbitrarily old. The leader therefore confirms the topic's settings with the metadata group
//! first (I11). Nothing is deleted without that confirmation, and local deletion keeps the disk free meanwhile.

use std::sync::Arc;
use std::time::Duration;

use partition_log::TieringChange;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::ids::Offset;
use wire::topic_name::{AUDIT, is_internal};

use super::disk_guard::DiskSpaceState;
use super::log_config::log_config;
use super::schedule_compaction::{self, ScheduleUsage};
use crate::metadata::mirror::TopicRole;
use crate::partition::apply::command::Command;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::partition::shared_replica_state::SharedReplicaState;

/// Interval between retention checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between checks while disk space is low, and between checks of tiered partitions.
const SHORT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum number of settled records before the log start of an internal topic advances, unless all its
/// records are settled.
const MIN_SETTLED_RECORDS: u64 = 10_000;
/// Timeout for one proposal.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Enforces retention until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    let mut last_full_check = Instant::now();
    loop {
        let is_low = shared.disk_guard.space_state() != DiskSpaceState::Ample;
        let interval =
            if is_low || shared.remote.is_configured() { SHORT_CHECK_INTERVAL } else { CHECK_INTERVAL };
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = tokio::time::sleep(interval) => {}
        }
        if is_low {
            let space = shared.disk_guard.space_state();
            shared.logs().iter().for_each(|log| log.snapshot_pins.release_for_space(space));
        }
        let is_full_check = is_low || last_full_check.elapsed() >= CHECK_INTERVAL;
        if is_full_check {
            last_full_check = Instant::now();
        }
        let check = |replica: Arc<Replica>| async move {
            if is_full_check || replica.has_remote_records() {
                enforce_retention(&replica).await;
            }
        };
        shared.for_each_leader(check).await;
    }
}

impl Replica {
    /// Estimates the append times of segments whose times are missing or came from a wrong clock.
    pub(crate) fn correct_append_times(&self) {
        let core = self.core();
        let time = core.groups.peers().time();
        let mut inner = core.log.lock();
        if inner.log.estimate_append_times(time.for_append(), time.unsynced_range()) {
            // Make the next flush persist the estimated segment times. Otherwise every restart would reset them.
            inner.record_unflushed(0);
            core.groups.activate(core.group_id());
        }
    }
}

/// Proposes the deletions that are due in one partition.
pub(crate) async fn enforce_retention(replica: &Replica) {
    let core = replica.core();
    replica.correct_append_times();
    advance_local_start(replica).await;
    // While cluster time is uncertain, nothing is removed based on age, and the health check reports that.
    // Size limits do not depend on the clock.
    let now_ms = core.groups.peers().time().for_removal().ok();
    if replica.has_remote_records() {
        // Read the revision first: an upload that is committed after the confirmation cancels the discard.
        let revision = replica.remote_segments().revision();
        let is_due = is_tiering_turned_off(core) || retention_log_start(core, now_ms).is_some();
        if !is_due || !confirm_settings(core).await {
            return;
        }
        if is_tiering_turned_off(core) {
            return discard_remote_segments(replica, revision).await;
        }
    }
    if let Some(log_start) = retention_log_start(core, now_ms).filter(|_| !awaits_listing(replica)) {
        advance_log_start(replica, log_start).await;
    }
    schedule_compaction::request_if(replica, ScheduleUsage::is_round_due).await;
}

/// Proposes to remove every settled record if `replica` leads a partition of a work topic, however few there are.
pub(crate) async fn remove_settled_records(replica: &Replica) {
    let core = replica.core();
    let floor = {
        let inner = core.log.lock();
        let floor = inner.ack_states.floor().map(|floor| Offset(floor).min(inner.log.next_offset()));
        floor.filter(|floor| *floor > inner.log.log_start())
    };
    if is_work_topic(core) && replica.is_leader() && !keeps_all_records(core) {
        if let Some(floor) = floor {
            advance_log_start(replica, floor).await;
        }
        schedule_compaction::request_if(replica, ScheduleUsage::has_acked_records).await;
    }
}

/// The records of a work topic are deleted once every queue has settled them, regardless of age.
fn is_work_topic(core: &SharedReplicaState) -> bool {
    let name = core.topic_name.load();
    is_internal(&name) && **name != AUDIT
}

/// A copy follows the log start of its source, and a detached topic may hold the only copy of its records.
fn keeps_all_records(core: &SharedReplicaState) -> bool {
    matches!(core.metadata.image().mirrors.role(core.topic), TopicRole::Copy | TopicRole::Detached)
}

/// Returns true while remote storage may have segments that a recovery or a restore has lost. Below the log start, they
/// would count as expired instead of being quarantined (I17). A disk that runs low ends the wait.
fn awaits_listing(replica: &Replica) -> bool {
    let core = replica.core();
    let is_recovered = || core.metadata.image().fenced_replicas(replica.group()) != Default::default();
    // A read-only broker never lists its objects, so only a recovered partition waits there.
    core.remote.config.protect_copies
        && core.remote.is_configured()
        && (!core.remote.config.read_only || is_recovered())
        && core.metadata.image().topic_by_id(core.topic).is_some_and(|topic| topic.is_tiered())
        && *disk::locked(&replica.classified_epoch) != Some(replica.leader_epoch())
        && !replica.is_any_disk_low()
}

async fn advance_local_start(replica: &Replica) {
    // Local deletion loses no record, so it continues while cluster time is uncertain.
    let now_ms = replica.core().now_ms();
    let target = replica.local_retention().and_then(|local| {
        let only_copy = replica.first_offset_without_remote_copy();
        let inner = replica.core().log.lock();
        // `read_committed` consumers wait at an open transaction, and should not depend on remote storage.
        let target = inner.log.local_retention_target(local, Some(now_ms))?.min(inner.stable_offset());
        let target = only_copy.map_or(target, |first| target.min(first));
        (target > inner.log.local_start()).then_some(target)
    });
    let Some(local_start) = target else { return };
    let change = TieringChange::SetLocalStart(local_start);
    let result = replica.propose_tiering_change(change, Instant::now() + PROPOSE_TIMEOUT).await;
    replica.core().task_failures().record("local retention", replica.group(), &result);
    if let Err(error) = result {
        tracing::debug!(partition = %replica.name(), %error, "failed to advance local start offset, will retry");
    }
}

/// Returns true if a user has turned tiering off. Metadata that never saw it on does not count.
fn is_tiering_turned_off(core: &SharedReplicaState) -> bool {
    let tiering = core.metadata.image().topic_by_id(core.topic).map(|topic| topic.tiering());
    tiering.is_some_and(|tiering| !tiering.enabled && tiering.epoch > 0)
}

/// Brings the metadata up to date. Returns true if that succeeded, and the log uses the topic's retention.
async fn confirm_settings(core: &SharedReplicaState) -> bool {
    let metadata = &core.metadata;
    if metadata.quorum().lost_for.is_some()
        || metadata.refresh(Instant::now() + PROPOSE_TIMEOUT).await.is_err()
    {
        return false;
    }
    let in_use = core.log.lock().log.config().retention();
    let image = metadata.image();
    image
        .topic_by_id(core.topic)
        .is_some_and(|topic| log_config(topic, core.base_log_config.clone()).retention() == in_use)
}

async fn discard_remote_segments(replica: &Replica, revision: u64) {
    let log_start = replica.local_start();
    replica.report_lost_records(log_start).await;
    let _exclusive = replica.core().log_start_lock.write().await;
    tracing::info!(partition = %replica.name(), %log_start, "discarding remote segments because tiered storage was turned off");
    let change = TieringChange::DiscardRemoteSegments { revision, log_start };
    let result = replica.propose_tiering_change(change, Instant::now() + PROPOSE_TIMEOUT).await;
    replica.core().task_failures().record("discarding remote segments", replica.group(), &result);
    if let Err(error) = result {
        tracing::debug!(partition = %replica.name(), %error, "failed to discard remote segments, will retry");
    }
}

/// Returns the log start offset that retention requires, if it is above the current one.
fn retention_log_start(core: &SharedReplicaState, now_ms: Option<i64>) -> Option<Offset> {
    let inner = core.log.lock();
    if keeps_all_records(core) {
        return None;
    }
    if is_work_topic(core) {
        return settled_log_start(inner.ack_states.floor(), inner.log.log_start(), inner.log.next_offset());
    }
    // Never delete records of open transactions, because `read_committed` consumers have not seen them yet.
    let target = inner.log.retention_target(now_ms);
    target.map(|target| target.min(inner.stable_offset())).filter(|target| *target > inner.log.log_start())
}

/// Returns the new log start offset of a work topic.
fn settled_log_start(floor: Option<u64>, log_start: Offset, end: Offset) -> Option<Offset> {
    let floor = floor.map(Offset).filter(|floor| *floor > log_start)?;
    let should_advance = floor.0 - log_start.0 >= MIN_SETTLED_RECORDS || floor >= end;
    should_advance.then_some(floor.min(end))
}

async fn advance_log_start(replica: &Replica, log_start: Offset) {
    let core = replica.core();
    replica.report_lost_records(log_start).await;
    let _exclusive = core.log_start_lock.write().await;
    let body = Command::SetLogStart { time_ms: core.now_ms(), log_start }.encode();
    let result = replica.propose_entry(&body, Instant::now() + PROPOSE_TIMEOUT).await;
    core.task_failures().record("retention", replica.group(), &result);
    match result {
        Ok(_) => {
            tracing::info!(partition = %replica.name(), log_start = %log_start, "advanced log start offset due to retention")
        }
        Err(error) => {
            tracing::debug!(partition = %replica.name(), error = %error, "failed to advance log start offset, will retry")
        }
    }
}
