//! Opens one replica: its log as recorded in the WAL's checkpoint, its Raft group, and its tasks.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use disk::{Disk, DiskError, locked};
use openraft::async_runtime::WatchReceiver;
use partition_log::{LogConfig, LogError, PartitionLog, PartitionName, RecoveryPoint, discard_incoming};
use raft_store::{
    RecoveredGroup, ReplicaFlushPosition, RollingMinuteCounters, StoredMembership, data_dir_layout,
};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::ids::{Offset, ReplicaId, TopicId};

use super::retired_replica_cleanup::retire;
use super::{corrupt_replica_replacement, unclean_start};
use crate::metadata::image::DesiredLocalReplica;
use crate::partition::apply::offset_gap::stored_gaps;
use crate::partition::apply::replica_log::{AppliedReplicaState, ReplicaIdentity, ReplicaLog, ReplicaLogEnv};
use crate::partition::apply::state_machine::PartitionStateMachine;
use crate::partition::manager_context::{PartitionManagerContext, RetiredReplica};
use crate::partition::produce::proposer::Proposer;
use crate::partition::produce::request_queue::ProduceQueue;
use crate::partition::replica::Replica;
use crate::partition::replication::snapshot_install;
use crate::partition::replication::snapshot_transfer::ReplicaSnapshotTransfer;
use crate::partition::replication_health::HealthMeasurement;
use crate::partition::shared_replica_state::SharedReplicaState;
use crate::partition::storage::compaction_state::CompactionStats;
use crate::partition::storage::log_config::log_config;
use crate::partition::storage::manifest::ReplicaStateManifest;
use crate::partition::storage::state_file;
use crate::partition::storage::state_file::StateFileError;
use crate::partition::storage::wait_for_disk_space::DiskResourceWaiter;
use crate::raft::{BoxedStateMachine, OpenGroupSpec, RaftTimingProfile};
use crate::runtime::{FatalShutdown, MemoryUse, format_error_chain};

/// Timeout for refreshing the metadata image from a quorum of the metadata group.
const METADATA_REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a replica was not opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplicaOpenError {
    /// The replica lost durable data or votes and must be replaced by one with a new id (I4).
    #[error("{0}")]
    Corrupt(String),
    /// A transient failure. A later attempt may succeed.
    #[error("{0}")]
    Failed(String),
}

/// Opens a replica and starts its tasks.
///
/// # Errors
/// [`ReplicaOpenError`].
pub(crate) async fn open(
    shared: &Arc<PartitionManagerContext>,
    local: &DesiredLocalReplica,
) -> Result<Arc<Replica>, ReplicaOpenError> {
    let (group, id) = (local.partition.group, local.replica.id);
    let log = open_intact_log(shared, local).await?;
    let open = OpenGroupSpec {
        group,
        replica: id,
        profile: RaftTimingProfile::Partition,
        topic: local.topic.id.0,
        partition: local.partition.index.0,
        fenced: local.fenced_replicas,
    };
    let (disk_guard, stop) = (shared.disk_guard.clone(), shared.tasks.token().child_token());
    let disk_wait = DiskResourceWaiter::new(disk_guard.clone(), stop.clone());
    let raft = loop {
        let io = shared.env.io.clone();
        let snapshots = Arc::new(ReplicaSnapshotTransfer::new(
            log.clone(),
            disk_wait.clone(),
            shared.copy_resources.clone(),
            shared.manifest_transfer.clone(),
            stop.clone(),
        ));
        let machine = PartitionStateMachine::new(log.clone(), shared.wal.clone(), io, disk_wait.clone());
        match shared.groups.open(open, BoxedStateMachine::new(machine), snapshots).await {
            // Committed entries could not be applied for lack of disk space or file descriptors. Retry once,
            // deferring them until the replica is open.
            Err(_) if disk_wait.should_retry_open() => {}
            opened => break opened.map_err(|error| ReplicaOpenError::Failed(error.to_string()))?,
        }
    };
    disk_wait.mark_open();
    let core = Arc::new(SharedReplicaState {
        group: raft,
        groups: shared.groups.clone(),
        metadata: shared.metadata.clone(),
        log,
        remote: shared.remote.clone(),
        io: shared.env.io.clone(),
        read_ahead: shared.read_ahead.clone(),
        disk_guard,
        disk_wait,
        topic: local.topic.id,
        topic_name: ArcSwap::from_pointee(local.topic.name.clone()),
        partition: local.partition.index,
        id,
        broker: shared.broker,
        config: ArcSwap::from_pointee(local.topic.replica_config()),
        cleanup: ArcSwap::from_pointee(local.topic.cleanup_policy()),
        indexed: watch::Sender::new(None),
        misplaced_tombstone: Mutex::new(None),
        log_start_lock: Arc::default(),
        base_log_config: shared.base_log_config(),
        in_sync: AtomicUsize::new(1),
        last_health: HealthMeasurement::default(),
        proposed_bytes: AtomicU64::new(0),
        writes: RollingMinuteCounters::default(),
        cold_reads: RollingMinuteCounters::default(),
        deleted: AtomicBool::new(local.topic.deleted_ms.is_some()),
        restoring: AtomicBool::new(local.topic.is_restoring()),
        may_lack_records: AtomicBool::new(shared.unclean_start.may_lack_records(group)),
        leader_since: Mutex::new(None),
        stop,
    });
    Ok(start_tasks(shared, core))
}

/// Opens a replica's log. A log that lacks records is kept for the repair, and its replica does not vote until then
/// (I15). Other replicas can still read its intact records.
async fn open_intact_log(
    shared: &Arc<PartitionManagerContext>,
    local: &DesiredLocalReplica,
) -> Result<Arc<ReplicaLog>, ReplicaOpenError> {
    let (group, id) = (local.partition.group, local.replica.id);
    let mark = recover_mark(shared, local).await?;
    let config = log_config(&local.topic, shared.base_log_config());
    let log = if let Some(log) = shared.log(group) {
        log.lock().log.configure(config);
        log
    } else {
        let env = ReplicaLogEnv {
            identity: ReplicaIdentity {
                group,
                replica: id,
                dir: data_dir_layout::group_dir(&shared.root, group.0, id.0),
            },
            root: shared.root.clone(),
            disk: shared.env.disk.clone(),
            memory: shared.env.memory.clone(),
            fatal: shared.env.fatal.clone(),
            metadata: shared.metadata.clone(),
            dirty: shared.dirty.clone(),
            apply_permits: shared.apply_permits.clone(),
            sequence_conflicts: shared.sequence_conflicts.clone(),
            max_aborted_transactions: shared.max_aborted_transactions.clone(),
            unreported_gaps: shared.unreported_gaps.clone(),
            corruption_found: shared.corruption_found.clone(),
            repair_requested: shared.scrub.repair_requested.clone(),
            compaction_requested: shared.compaction_requested.clone(),
            probe: shared.env.probe.for_replica(group.0, id.0),
        };
        let initial_offset = local.topic.attributes.initial_offset;
        Arc::new(shared.env.io.run(move || open_log(env, config, mark, initial_offset)).await?)
    };
    if let Some(reason) = log.corruption.reason() {
        return Err(ReplicaOpenError::Corrupt(reason));
    }
    let Some(damage) = log.damage.findings().pop() else {
        locked(&shared.scrub.unopened).remove(&group);
        return Ok(log);
    };
    locked(&shared.scrub.unopened).insert(group, log);
    shared.scrub.repair_requested.notify_one();
    Err(ReplicaOpenError::Failed(format!("the replica waits for a repair: {}", damage.reason)))
}

/// Stores the topic's name in the replica's directory, for offline tools. A failure does not affect the replica.
pub(super) async fn save_partition_name(shared: &PartitionManagerContext, local: &DesiredLocalReplica) {
    let (group, disk) = (local.partition.group, shared.env.disk.clone());
    let dir = data_dir_layout::group_dir(&shared.root, group.0, local.replica.id.0);
    let name = PartitionName { topic: local.topic.name.clone(), partition: local.partition.index };
    if let Err(error) = shared.env.io.run(move || name.save(disk.as_ref(), &dir)).await {
        tracing::warn!(raft_group = %group, error = %error, "failed to write the partition name file");
    }
}

fn start_tasks(shared: &Arc<PartitionManagerContext>, core: Arc<SharedReplicaState>) -> Arc<Replica> {
    let (queue, receiver) = ProduceQueue::new(shared.produce_budget.clone(), shared.wal.budget().clone());
    let stop = core.stop.clone();
    let (proposer, replica) =
        (Proposer::new(core.clone(), receiver), Arc::new(Replica::new(core.clone(), queue)));
    let unverified =
        shared.unclean_start.may_lack_records(core.group_id()).then(|| (shared.clone(), replica.clone()));
    shared.tasks.spawn("proposer", async move {
        if let Some((shared, replica)) = unverified {
            stop.run_until_cancelled(Box::pin(unclean_start::follow_or_skip_offsets(&shared, &replica)))
                .await;
        }
        proposer.run(stop).await;
    });
    shared.tasks.spawn("leadership", watch_leadership(shared.clone(), core.clone(), core.stop.clone()));
    replica
}

/// Notifies the leader report task when this replica gains or loses leadership.
async fn watch_leadership(
    shared: Arc<PartitionManagerContext>,
    core: Arc<SharedReplicaState>,
    stop: CancellationToken,
) {
    let mut metrics = core.group.server_metrics();
    loop {
        let is_leader = metrics.borrow_and_update().state.is_leader();
        if core.update_leadership(is_leader) {
            shared.notify_leadership_change(core.group_id());
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = metrics.changed() => if changed.is_err() { return },
        }
    }
}

/// Returns the replica's record in the checkpoint, or `None` if it has none yet.
async fn recover_mark(
    shared: &Arc<PartitionManagerContext>,
    local: &DesiredLocalReplica,
) -> Result<Option<ReplicaFlushPosition>, ReplicaOpenError> {
    let (group, id) = (local.partition.group, local.replica.id);
    let recovered = locked(&shared.recovered).get(&group.0).cloned();
    let dir = data_dir_layout::group_dir(&shared.root, group.0, id.0);
    match recovered {
        Some(recovered) if recovered.replica == id.0 && recovered.corrupt => {
            // An earlier attempt to open the replica may have set the flag.
            let reason = locked(&shared.failures).get(&group).cloned();
            Err(ReplicaOpenError::Corrupt(
                reason
                    .filter(|_| shared.wal.group_state(group.0).is_some_and(|log| !log.corrupt))
                    .unwrap_or_else(|| "the WAL lost durable entries of this replica".to_owned()),
            ))
        }
        Some(recovered) if recovered.replica == id.0 && has_log_gap(&recovered) => {
            let reason = "the latest checkpoint is corrupt, and the previous one leaves a gap between the \
                     segments and the Raft log";
            Err(ReplicaOpenError::Corrupt(reason.to_owned()))
        }
        Some(recovered) if recovered.replica == id.0 => {
            resume_install(shared, local, ReplicaIdentity { group, replica: id, dir }, recovered.flush_mark)
                .await
        }
        Some(recovered) if recovered.replica > id.0 => Err(ReplicaOpenError::Failed(format!(
            "newer replica {} exists on this broker: the local metadata is stale",
            recovered.replica
        ))),
        Some(recovered)
            if !recovered.corrupt && local.partition.removing != Some(ReplicaId(recovered.replica)) =>
        {
            Err(ReplicaOpenError::Failed(format!(
                "older replica {} still exists on this broker",
                recovered.replica
            )))
        }
        Some(recovered) => {
            // The corrupt replica never runs again. Its files are kept until the image permits their removal.
            let replica = ReplicaId(recovered.replica);
            corrupt_replica_replacement::report_unfit(shared, group, replica, "replaced by a new replica");
            let removed = retire(
                shared,
                RetiredReplica { topic: TopicId(recovered.topic), group, replica, was_open: false },
            )
            .await;
            removed.map_err(|error| ReplicaOpenError::Failed(error.to_string()))?;
            Ok(None)
        }
        None => {
            let disk = shared.env.disk.clone();
            let stale = shared.env.io.run(move || has_state_files(disk.as_ref(), &dir)).await;
            let has_files = stale.map_err(|error| ReplicaOpenError::Failed(error.to_string()))?;
            let reason = "the replica's files exist, but the WAL has no record of the replica";
            // A crash during the removal of a replica also leaves its files, and an image that still lists it.
            match (has_files, verify_new_replica(shared, local).await) {
                (true, Ok(())) => Err(ReplicaOpenError::Corrupt(reason.to_owned())),
                (true, Err(error)) => Err(ReplicaOpenError::Failed(format!("{reason}; {error}"))),
                (false, Ok(())) if shared.may_have_removed(group, id) => Err(ReplicaOpenError::Corrupt(
                    "the recovered metadata lists a replica that this broker does not have".to_owned(),
                )),
                (false, verified) => verified.map(|()| None),
            }
        }
    }
}

/// Completes an interrupted snapshot installation, if there is one. Returns the mark to open the replica with.
async fn resume_install(
    shared: &PartitionManagerContext,
    local: &DesiredLocalReplica,
    identity: ReplicaIdentity,
    mark: Option<ReplicaFlushPosition>,
) -> Result<Option<ReplicaFlushPosition>, ReplicaOpenError> {
    let (disk, config) = (shared.env.disk.clone(), log_config(&local.topic, shared.base_log_config()));
    let applied = mark.map(|mark| mark.applied);
    let resumed =
        shared.env.io.run(move || snapshot_install::resume(&disk, &identity, config, applied)).await;
    let Some(installed) = resumed.map_err(|error| to_open_error(&shared.env.fatal, &error))? else {
        return Ok(mark);
    };
    shared
        .wal
        .checkpoint(vec![installed])
        .await
        .map_err(|error| ReplicaOpenError::Failed(format_error_chain(&error)))?;
    // Opening the log removes the journal, and a later step may still fail and be retried.
    if let Some(recovered) = locked(&shared.recovered).get_mut(&installed.group) {
        recovered.flush_mark = Some(installed);
    }
    Ok(Some(installed))
}

/// Fails unless an up-to-date image confirms that the replica belongs on this broker. After a power failure,
/// a stale image may list a replica that was already removed, and recreating it would let the same id vote
/// twice (I4).
async fn verify_new_replica(
    shared: &Arc<PartitionManagerContext>,
    local: &DesiredLocalReplica,
) -> Result<(), ReplicaOpenError> {
    let stale_error = || ReplicaOpenError::Failed("the local metadata may be stale".to_owned());
    let refreshed = || shared.metadata.refresh(Instant::now() + METADATA_REFRESH_TIMEOUT);
    shared.image_refreshed.get_or_try_init(refreshed).await.map_err(|_| stale_error())?;
    let assigned = shared.metadata.image().local_replicas_of(local.partition.group, shared.broker);
    if assigned.iter().any(|other| other.replica.id == local.replica.id) {
        Ok(())
    } else {
        Err(stale_error())
    }
}

/// Returns true if entries are missing between the replica's files and the start of its Raft log. Entries are
/// purged only after a checkpoint covers them, so this happens only after falling back to an older
/// checkpoint. The files may then include a newer snapshot that this checkpoint does not record.
fn has_log_gap(recovered: &RecoveredGroup) -> bool {
    recovered.purged > recovered.flush_mark.map(|mark| mark.applied)
}

fn has_state_files(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    match disk.list(dir) {
        Ok(entries) => Ok(entries.iter().any(|entry| entry.name.ends_with(".snap"))),
        Err(DiskError::NotFound { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

fn open_log(
    env: ReplicaLogEnv,
    config: LogConfig,
    mark: Option<ReplicaFlushPosition>,
    initial_offset: Offset,
) -> Result<ReplicaLog, ReplicaOpenError> {
    let (identity, disk) = (&env.identity, &env.disk);
    let failed = |error: LogError| to_open_error(&env.fatal, &error);
    // Syncs the parents up to the data directory, because the shard's directory and `groups` may be new as
    // well.
    disk::create_dir_durably(disk.as_ref(), &identity.dir, 3).map_err(|error| failed(error.into()))?;
    let is_in_sync = env
        .metadata
        .image()
        .group(identity.group)
        .is_none_or(|(_, partition)| partition.isr.contains(&identity.replica));
    let discard = if is_in_sync { discard_incoming } else { partition_log::discard_unfinished_incoming };
    discard(disk.as_ref(), &identity.dir).map_err(failed)?;
    let restored = mark
        .filter(|mark| mark.state_index > 0)
        .map(|mark| load_manifest(disk.as_ref(), &identity.dir, &mark))
        .transpose()?;
    let (manifest, cut) = restored.unzip();
    let state = manifest.as_ref().map(|manifest: &Arc<ReplicaStateManifest>| manifest.state.clone());
    let (mut log, report) =
        PartitionLog::open(disk.clone(), &identity.dir, config, state, cut).map_err(failed)?;
    let end = manifest.as_ref().map_or(Offset(0), |manifest| manifest.state.next_offset);
    assert_eq!(
        log.next_offset(),
        end,
        "log must open at the manifest's end offset; later entries are replayed from the WAL"
    );
    // Has an effect only before the first entry is applied, so all replicas assign the same offsets.
    log.set_initial_offset(initial_offset).map_err(failed)?;
    tracing::debug!(raft_group = %identity.group, ?report, "opened partition log");
    let mut inner = AppliedReplicaState {
        ack_memory: env.memory.reservation(MemoryUse::QueueState),
        sequence_conflicts: 0,
        log,
        applied: manifest.as_ref().and_then(|manifest| manifest.last_applied),
        membership: manifest
            .as_ref()
            .map_or_else(StoredMembership::default, |manifest| manifest.membership.clone()),
        unflushed: None,
        partial: None,
        applied_gaps: manifest
            .as_ref()
            .map(|manifest| stored_gaps(&manifest.state.segments))
            .unwrap_or_default(),
        ack_states: manifest.as_ref().map(|manifest| manifest.ack_states.clone()).unwrap_or_default(),
        compaction: manifest.as_ref().map(|manifest| manifest.compaction).unwrap_or_default(),
        compaction_stats: CompactionStats::default(),
        write_mode: manifest.as_ref().map(|manifest| manifest.write_mode).unwrap_or_default(),
        transactions: manifest.as_ref().map(|manifest| manifest.transactions.clone()).unwrap_or_default(),
    };
    inner.charge_ack_states();
    if inner.applied_gaps.end().is_some() {
        env.unreported_gaps.add(identity.group, identity.replica, inner.applied_gaps.clone());
    }
    let log = ReplicaLog::new(env, inner, manifest);
    report.damaged.into_iter().for_each(|(base, reason)| log.damage.assume(base, reason));
    Ok(log)
}

fn load_manifest(
    disk: &dyn Disk,
    dir: &Path,
    mark: &ReplicaFlushPosition,
) -> Result<(Arc<ReplicaStateManifest>, RecoveryPoint), ReplicaOpenError> {
    // An unreadable state file means that durable data is corrupt. Nothing is truncated or deleted in
    // response (I11).
    let manifest = state_file::read(disk, dir, mark.state_index).map_err(|error: StateFileError| {
        if error.is_resource_exhausted() {
            ReplicaOpenError::Failed(format_error_chain(&error))
        } else {
            ReplicaOpenError::Corrupt(format_error_chain(&error))
        }
    })?;
    if manifest.last_applied.map(|last| last.index) != Some(mark.state_index) {
        let reason = format!("state file {} is outdated: it does not match the checkpoint", mark.state_index);
        return Err(ReplicaOpenError::Corrupt(reason));
    }
    let cut = RecoveryPoint { segment_base: Offset(mark.segment_base), synced_len: mark.synced_len };
    Ok((Arc::new(manifest), cut))
}

fn to_open_error(fatal: &FatalShutdown, error: &LogError) -> ReplicaOpenError {
    if let LogError::Disk(cause) = error {
        fatal.stop_on_failed_sync(cause);
    }
    match error {
        LogError::Unrestorable { .. } | LogError::Corrupt { .. } => {
            ReplicaOpenError::Corrupt(error.to_string())
        }
        other => ReplicaOpenError::Failed(format_error_chain(other)),
    }
}

#[cfg(test)]
mod tests {
    use raft_store::LogPosition;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn gap_between_files_and_raft_log_is_detected() {
        let at = |index| LogPosition { term: 2, index };
        let recovered = |purged: Option<u64>, applied: Option<u64>| RecoveredGroup {
            group: 1,
            replica: 4,
            topic: Uuid::nil(),
            partition: 0,
            flush_mark: applied.map(|applied| ReplicaFlushPosition {
                applied: at(applied),
                ..ReplicaFlushPosition::default()
            }),
            corrupt: false,
            last: None,
            purged: purged.map(at),
            committed: None,
            vote: None,
        };
        assert!(!has_log_gap(&recovered(None, None)), "a new replica");
        assert!(!has_log_gap(&recovered(Some(7), Some(7))), "a snapshot was installed");
        assert!(!has_log_gap(&recovered(Some(7), Some(9))));
        assert!(has_log_gap(&recovered(Some(7), Some(6))));
        assert!(
            has_log_gap(&recovered(Some(7), None)),
            "the older checkpoint has no applied position for the replica"
        );
    }
}
