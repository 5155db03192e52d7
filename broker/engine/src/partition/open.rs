//! Opens one replica: its log as recorded in the WAL's checkpoint, its Raft group, and its tasks.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use disk::{Disk, DiskError, locked};
use openraft::async_runtime::WatchReceiver;
use partition_log::{CutMark, LogConfig, LogError, PartitionLog, discard_incoming};
use raft_store::{BrokerRef, GroupMark, LastMinute, RecoveredGroup, StoredMembership, layout};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::ids::{Offset, ReplicaId, TopicId};

use super::compaction_state::Rounds;
use super::core::Core;
use super::manifest::Manifest;
use super::proposer::Proposer;
use super::queue::Queue;
use super::replica::Replica;
use super::replica_log::{Identity, Inner, LogSeams, ReplicaLog};
use super::retired::retire;
use super::shared::{Retired, Shared};
use super::snapshot::ReplicaSnapshots;
use super::standing::Measured;
use super::state_file::{self, StateFileError};
use super::state_machine::PartitionMachine;
use super::storage_wait::StorageWait;
use super::{damage, install};
use crate::metadata::image::{LocalReplica, Partition, Topic};
use crate::raft::{Machine, OpenGroup, Profile};
use crate::runtime::{Fatal, causes};

/// Maximum number of attempts at a new group's first election. The other replicas may open a moment later.
const FIRST_ELECTIONS: u32 = 40;
const FIRST_ELECTION_PAUSE: Duration = Duration::from_millis(100);

/// Timeout for refreshing the metadata image from a quorum of the metadata group.
const CURRENT_WITHIN: Duration = Duration::from_secs(2);

/// Why a replica was not opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    /// The replica lost durable data or votes and must be replaced by one with a new id (I4).
    #[error("{0}")]
    Damaged(String),
    /// A transient failure. A later attempt may succeed.
    #[error("{0}")]
    Failed(String),
}

/// Builds the log configuration from a topic's settings and the broker-wide `base`.
pub(crate) fn log_config(topic: &Topic, base: LogConfig) -> LogConfig {
    let deletes = topic.cleanup().deletes;
    LogConfig {
        segment_bytes: topic.config.segment_bytes,
        retention_ms: topic.config.retention_ms.filter(|_| deletes),
        retention_bytes: topic.config.retention_bytes.filter(|_| deletes),
        ..base
    }
}

/// Opens a replica and starts its tasks.
///
/// # Errors
/// [`OpenError`].
pub(crate) async fn open(shared: &Arc<Shared>, local: &LocalReplica) -> Result<Arc<Replica>, OpenError> {
    let (group, id) = (local.partition.group, local.replica.id);
    let mark = mark_of(shared, local).await?;
    let identity = Identity { group, replica: id, dir: layout::group_dir(&shared.root, group.0, id.0) };
    let base = shared.log_base();
    let log = {
        let config = log_config(&local.topic, base.clone());
        let (disk, fatal) = (shared.seams.disk.clone(), shared.seams.fatal.clone());
        let (dirty, damaged, compact) =
            (shared.dirty.clone(), shared.damaged.clone(), shared.compact.clone());
        let probe = shared.seams.probe.of_replica(group.0, id.0);
        let metadata = shared.metadata.clone();
        let seams = LogSeams { identity, disk, fatal, metadata, dirty, damaged, compact, probe };
        shared.seams.io.run(move || open_log(seams, config, mark)).await?
    };
    let log = Arc::new(log);
    let open = OpenGroup {
        group,
        replica: id,
        profile: Profile::Partition,
        topic: local.topic.id.0,
        partition: local.partition.index.0,
        barred: local.barred,
    };
    let (gate, stop) = (shared.gate.clone(), shared.tasks.token().child_token());
    let storage_wait = StorageWait::new(gate.clone(), stop.clone());
    let raft = loop {
        let io = shared.seams.io.clone();
        let snapshots = Arc::new(ReplicaSnapshots::new(
            log.clone(),
            io.clone(),
            shared.metadata.clone(),
            storage_wait.clone(),
            shared.copy_pace.clone(),
        ));
        let machine = PartitionMachine::new(log.clone(), shared.wal.clone(), io, storage_wait.clone());
        match shared.groups.open(open, Machine::new(machine), snapshots).await {
            // Committed entries could not be applied for lack of disk space or file descriptors. Retry once,
            // deferring them until the replica is open.
            Err(_) if storage_wait.puts_off() => {}
            opened => break opened.map_err(|error| OpenError::Failed(error.to_string()))?,
        }
    };
    storage_wait.opened();
    let core = Arc::new(Core {
        group: raft,
        groups: shared.groups.clone(),
        metadata: shared.metadata.clone(),
        log,
        io: shared.seams.io.clone(),
        gate,
        storage_wait,
        topic: local.topic.id,
        topic_name: ArcSwap::from_pointee(local.topic.name.clone()),
        partition: local.partition.index,
        id,
        broker: shared.broker,
        config: ArcSwap::from_pointee(local.topic.config.clone()),
        cleanup: ArcSwap::from_pointee(local.topic.cleanup()),
        log_base: base,
        in_sync: AtomicUsize::new(1),
        measured: Measured::default(),
        proposed_bytes: AtomicU64::new(0),
        writes: LastMinute::default(),
        cold_reads: LastMinute::default(),
        deleted: AtomicBool::new(local.topic.deleted_ms.is_some()),
        restoring: AtomicBool::new(local.topic.is_restoring()),
        led_since: Mutex::new(None),
        stop,
    });
    Ok(start(shared, core))
}

fn start(shared: &Arc<Shared>, core: Arc<Core>) -> Arc<Replica> {
    let (queue, waiting) = Queue::new(shared.broker_room.clone(), shared.wal.budget().clone());
    let shard = core.group_id().0;
    let stop = core.stop.clone();
    shared.tasks.spawn("proposer", shard, Proposer::new(core.clone(), waiting).run(stop.clone()));
    shared.tasks.spawn("leadership", shard, watch_leadership(shared.clone(), core.clone(), stop));
    Arc::new(Replica::new(core, queue))
}

/// Notifies the leader report task when this replica gains or loses leadership.
async fn watch_leadership(shared: Arc<Shared>, core: Arc<Core>, stop: CancellationToken) {
    let mut metrics = core.group.server_metrics();
    loop {
        let leads = metrics.borrow_and_update().state.is_leader();
        if core.note_leading(leads) {
            shared.note_leadership(core.group_id());
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = metrics.changed() => if changed.is_err() { return },
        }
    }
}

/// Returns the replica's record in the checkpoint, or `None` if it has none yet.
async fn mark_of(shared: &Arc<Shared>, local: &LocalReplica) -> Result<Option<GroupMark>, OpenError> {
    let (group, id) = (local.partition.group, local.replica.id);
    let found = locked(&shared.recovered).get(&group.0).cloned();
    let dir = layout::group_dir(&shared.root, group.0, id.0);
    match found {
        Some(found) if found.replica == id.0 && found.damaged => {
            Err(OpenError::Damaged("the WAL lost durable entries of this replica".to_owned()))
        }
        Some(found) if found.replica == id.0 && lacks_entries(&found) => {
            let reason = "the latest checkpoint is corrupt, and the previous one leaves a gap between the \
                     segments and the Raft log";
            Err(OpenError::Damaged(reason.to_owned()))
        }
        Some(found) if found.replica == id.0 => {
            resume_install(shared, local, Identity { group, replica: id, dir }, found.mark).await
        }
        Some(found) if found.replica > id.0 => Err(OpenError::Failed(format!(
            "newer replica {} exists on this broker: the local metadata is stale",
            found.replica
        ))),
        Some(found) if !found.damaged && local.partition.removing != Some(ReplicaId(found.replica)) => {
            Err(OpenError::Failed(format!("older replica {} still exists on this broker", found.replica)))
        }
        Some(found) => {
            // The corrupt replica never runs again. Its files are kept until the image permits their removal.
            let replica = ReplicaId(found.replica);
            damage::tell_unfit(shared, group, replica, "replaced by a new replica");
            let removed = retire(shared, Retired { topic: TopicId(found.topic), group, replica }).await;
            removed.map_err(|error| OpenError::Failed(error.to_string()))?;
            Ok(None)
        }
        None => {
            let disk = shared.seams.disk.clone();
            let stale = shared.seams.io.run(move || has_segments(disk.as_ref(), &dir)).await;
            match stale.map_err(|error| OpenError::Failed(error.to_string()))? {
                true => Err(OpenError::Damaged(
                    "the replica's files exist, but the WAL has no record of it".to_owned(),
                )),
                false => is_new(shared, local).await.map(|()| None),
            }
        }
    }
}

/// Completes an interrupted snapshot installation, if there is one. Returns the mark to open the replica with.
async fn resume_install(
    shared: &Shared,
    local: &LocalReplica,
    identity: Identity,
    mark: Option<GroupMark>,
) -> Result<Option<GroupMark>, OpenError> {
    let (disk, config) = (shared.seams.disk.clone(), log_config(&local.topic, shared.log_base()));
    let applied = mark.map(|mark| mark.applied);
    let resumed = shared.seams.io.run(move || install::resume(&disk, &identity, config, applied)).await;
    let Some(installed) = resumed.map_err(|error| log_error(&shared.seams.fatal, &error))? else {
        return Ok(mark);
    };
    shared.wal.checkpoint(vec![installed]).await.map_err(|error| OpenError::Failed(causes(&error)))?;
    // Opening the log removes the journal, and a later step may still fail and be retried.
    if let Some(found) = locked(&shared.recovered).get_mut(&installed.group) {
        found.mark = Some(installed);
    }
    Ok(Some(installed))
}

/// Fails unless an up-to-date image confirms that the replica belongs on this broker. After a power failure,
/// a stale image may list a replica that was already removed, and recreating it would let the same id vote
/// twice (I4).
async fn is_new(shared: &Arc<Shared>, local: &LocalReplica) -> Result<(), OpenError> {
    let behind = || OpenError::Failed("the local metadata may be stale".to_owned());
    let refreshed = || shared.metadata.refresh(Instant::now() + CURRENT_WITHIN);
    shared.is_current.get_or_try_init(refreshed).await.map_err(|_| behind())?;
    let known = shared.metadata.image().local_replicas_of(local.partition.group, shared.broker);
    if known.iter().any(|one| one.replica.id == local.replica.id) { Ok(()) } else { Err(behind()) }
}

/// Returns true if entries are missing between the replica's files and the start of its Raft log. Entries are
/// purged only after a checkpoint covers them, so this happens only after falling back to an older
/// checkpoint. The files may then include a newer snapshot that this checkpoint does not record.
fn lacks_entries(found: &RecoveredGroup) -> bool {
    found.purged > found.mark.map(|mark| mark.applied)
}

fn has_segments(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    match disk.list(dir) {
        Ok(entries) => Ok(entries.iter().any(|entry| entry.name.ends_with(".snap"))),
        Err(DiskError::NotFound { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

fn open_log(seams: LogSeams, config: LogConfig, mark: Option<GroupMark>) -> Result<ReplicaLog, OpenError> {
    let (identity, disk) = (&seams.identity, &seams.disk);
    let failed = |error: LogError| log_error(&seams.fatal, &error);
    // Syncs the parents up to the data directory, because the shard's directory and `groups` may be new as
    // well.
    disk::create_dir_durably(disk.as_ref(), &identity.dir, 3).map_err(|error| failed(error.into()))?;
    // Pulled data from before a restart may exist only in the page cache if its sync failed (I3).
    discard_incoming(disk.as_ref(), &identity.dir).map_err(failed)?;
    let restored = mark
        .filter(|mark| mark.state_index > 0)
        .map(|mark| restore(disk.as_ref(), &identity.dir, &mark))
        .transpose()?;
    let (manifest, cut) = restored.unzip();
    let state = manifest.as_ref().map(|manifest: &Arc<Manifest>| manifest.state.clone());
    let (log, report) =
        PartitionLog::open(disk.clone(), &identity.dir, config, state, cut).map_err(failed)?;
    let end = manifest.as_ref().map_or(Offset(0), |manifest| manifest.state.next_offset);
    assert_eq!(
        log.next_offset(),
        end,
        "log must open at the manifest's end offset; later entries are replayed from the WAL"
    );
    tracing::debug!(raft_group = %identity.group, ?report, "opened partition log");
    let inner = Inner {
        log,
        applied: manifest.as_ref().and_then(|manifest| manifest.last),
        membership: manifest
            .as_ref()
            .map_or_else(StoredMembership::default, |manifest| manifest.membership.clone()),
        unflushed: None,
        partial: None,
        ledgers: manifest.as_ref().map(|manifest| manifest.ledgers.clone()).unwrap_or_default(),
        compaction: manifest.as_ref().map(|manifest| manifest.compaction).unwrap_or_default(),
        rounds: Rounds::default(),
        transactions: manifest.as_ref().map(|manifest| manifest.transactions.clone()).unwrap_or_default(),
    };
    Ok(ReplicaLog::new(seams, inner, manifest))
}

fn restore(disk: &dyn Disk, dir: &Path, mark: &GroupMark) -> Result<(Arc<Manifest>, CutMark), OpenError> {
    // An unreadable state file means that durable data is corrupt. Nothing is truncated or deleted in
    // response (I11).
    let manifest = state_file::read(disk, dir, mark.state_index).map_err(|error: StateFileError| {
        if error.is_shortage() {
            OpenError::Failed(causes(&error))
        } else {
            OpenError::Damaged(causes(&error))
        }
    })?;
    let cut = CutMark { segment_base: Offset(mark.segment_base), synced_len: mark.synced_len };
    Ok((Arc::new(manifest), cut))
}

fn log_error(fatal: &Fatal, error: &LogError) -> OpenError {
    if let LogError::Disk(cause) = error {
        fatal.stop_on_failed_sync(cause);
    }
    match error {
        LogError::Unrestorable { .. } | LogError::Corrupt { .. } => OpenError::Damaged(error.to_string()),
        other => OpenError::Failed(causes(other)),
    }
}

/// Initializes the Raft group if this replica is its designated initializer and the group has never had a
/// leader. All replicas would use the same members, so concurrent attempts are harmless.
pub(crate) async fn initialise(shared: &Arc<Shared>, replica: &Replica, local: &LocalReplica) {
    let (partition, core) = (&local.partition, replica.core());
    if !is_initializer(replica, partition) || core.group.is_initialized().await.unwrap_or(true) {
        return;
    }
    if let Err(error) = core.group.initialize(first_members(partition)).await {
        tracing::debug!(partition = %replica.name(), error = %error, "failed to initialize Raft group");
        return;
    }
    let (core, stop) = (core.clone(), core.stop.clone());
    let shard = core.group_id().0;
    shared.tasks.spawn("first-election", shard, async move {
        tokio::select! {
            () = stop.cancelled() => {}
            () = first_election(&core) => {}
        }
    });
}

/// Returns true if this replica is the designated initializer of a group that has never had a leader.
pub(super) fn is_initializer(replica: &Replica, partition: &Partition) -> bool {
    partition.initializer == replica.id() && partition.leader_epoch.0 == 0 && partition.leader.is_none()
}

/// Returns the initial membership of the group.
pub(super) fn first_members(partition: &Partition) -> BTreeMap<u64, BrokerRef> {
    let members = partition.initial_members.iter();
    members.map(|member| (member.id.0, BrokerRef { broker: member.broker.0 })).collect()
}

async fn first_election(core: &Core) {
    for _ in 0..FIRST_ELECTIONS {
        tokio::time::sleep(FIRST_ELECTION_PAUSE).await;
        let led = core.group.metrics().borrow_watched().current_leader.is_some();
        if led || core.group.trigger().elect(true).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_store::LogPosition;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_log_that_begins_behind_the_end_of_the_files_is_damage() {
        let at = |index| LogPosition { term: 2, index };
        let found = |purged: Option<u64>, applied: Option<u64>| RecoveredGroup {
            group: 1,
            replica: 4,
            topic: Uuid::nil(),
            partition: 0,
            mark: applied.map(|applied| GroupMark { applied: at(applied), ..GroupMark::default() }),
            damaged: false,
            last: None,
            purged: purged.map(at),
            committed: None,
            vote: None,
        };
        assert!(!lacks_entries(&found(None, None)), "a new replica");
        assert!(!lacks_entries(&found(Some(7), Some(7))), "a snapshot was installed");
        assert!(!lacks_entries(&found(Some(7), Some(9))));
        assert!(lacks_entries(&found(Some(7), Some(6))));
        assert!(
            lacks_entries(&found(Some(7), None)),
            "the older checkpoint has no applied position for the replica"
        );
    }
}
