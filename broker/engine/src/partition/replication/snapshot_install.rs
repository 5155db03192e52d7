//! Replaces a replica's segments with a snapshot pulled from a peer.
//!
//! **Invariant (I7):** when an installation returns, the segments, the state file that references them, and
//! the checkpoint that references the state file are on disk, written in that order. Only then may Raft drop
//! the entries that the snapshot covers.
//!
//! An installation destroys the previous state before the checkpoint references the new one. A journal covers
//! that gap: after a crash, [`resume`] completes the installation before the replica is opened.

use std::io;
use std::sync::Arc;

use disk::{BlockingIoRunner, Disk};
use mutant::Mutant;
use partition_log::{LogConfig, LogError, PartitionLog, PeerSegmentInstaller, SegmentPin, discard_incoming};
use raft_store::{LogId, LogPosition, ReplicaFlushPosition, Wal, WalError};
use wire::ids::Offset;

use crate::metadata::feature_level;
use crate::partition::apply::replica_log::{ReplicaIdentity, ReplicaLog, report_stored};
use crate::partition::storage::disk_guard::ExhaustedResource;
use crate::partition::storage::manifest::ReplicaStateManifest;
use crate::partition::storage::state_file;
use crate::partition::storage::state_file::StateFileError;
use crate::partition::storage::wait_for_disk_space::DiskResourceWaiter;
use crate::runtime::{InternalBrokerEvent, format_error_chain};

/// Installs a snapshot whose segments have all been pulled. Once the first file has been moved into place the
/// installation cannot be abandoned, so it waits if the disk is full.
///
/// # Errors
/// `StorageFull` if the replica is stopped while it waits. Any other error must stop the broker.
pub(crate) async fn install(
    log: &Arc<ReplicaLog>,
    wal: &Wal,
    io: &BlockingIoRunner,
    storage_wait: &DiskResourceWaiter,
    manifest: Arc<ReplicaStateManifest>,
) -> io::Result<()> {
    let files = log.files.clone();
    let _files = files.lock().await;
    log.ensure_no_fatal_error()?;
    // The replica may have applied more entries since it received the snapshot.
    if let Some(reason) = find_divergence(&log.lock().log, &manifest) {
        return Err(io::Error::other(reason));
    }
    let mut local_manifest = ReplicaStateManifest::clone(&manifest);
    log.reader().assign_local_generations(&mut local_manifest.state);
    let manifest = Arc::new(local_manifest);
    let upto = manifest.position();
    log.env.probe.emit(|of| InternalBrokerEvent::Installing { replica: of, last_included: upto });
    let mut stall_guard = None;
    let mut segments = new_installation(log, &manifest);
    if log.env.metadata.image().feature_level >= feature_level::INSTALL_JOURNAL {
        // The journal commits the replica to the snapshot. Raft's vote for its leader, and the truncation of
        // entries that conflict with it, must be durable first.
        wal.wait_durable().await?;
        segments = segments.with_journal(manifest.encode());
    }
    loop {
        let (task_log, installed) = (log.clone(), manifest.clone());
        let (resumed, result) = io
            .run(move || {
                let result = install_segments(&task_log, &installed, &mut segments);
                (segments, result)
            })
            .await;
        segments = resumed;
        let Some((resource, reason)) = check_exhaustion(result, LogError::is_resource_exhausted)? else {
            break;
        };
        storage_wait.wait_even_if_opening(log.group(), resource, &reason, &mut stall_guard).await?;
        log.ensure_no_fatal_error()?;
    }
    while let Some((resource, reason)) = commit_installation(log, wal, io, &manifest).await? {
        storage_wait.wait_even_if_opening(log.group(), resource, &reason, &mut stall_guard).await?;
        log.ensure_no_fatal_error()?;
    }
    report_installed(log, upto);
    log.publish_installed(manifest);
    tracing::info!(raft_group = %log.group(), end = %log.last_stable_offset.get(), "installed snapshot");
    Ok(())
}

/// Keeps the files of the local segments that a snapshot contains or extends. Compaction could otherwise delete them
/// before the installation.
pub(crate) fn pin_reused_segments(log: &ReplicaLog, manifest: &ReplicaStateManifest) -> Vec<SegmentPin> {
    let (reader, mut state) = (log.reader(), manifest.state.clone());
    reader.assign_local_generations(&mut state);
    state.segments.iter().filter_map(|segment| reader.pin_segment(segment)).collect()
}

/// Returns a description of the conflict if a newer snapshot lacks the last local record. Such a snapshot comes
/// from a divergent history, because a majority has lost data (I17).
pub(crate) fn find_divergence(local: &PartitionLog, manifest: &ReplicaStateManifest) -> Option<String> {
    let (last, end) = (Offset(local.next_offset().0.checked_sub(1)?), manifest.state.next_offset);
    if end <= last {
        return Some(format!(
            "offset {last} is committed locally, but the leader's snapshot ends before offset {end}"
        ));
    }
    let (local_epoch, epoch) = (local.epochs().epoch_at(last)?, manifest.state.epochs.epoch_at(last)?);
    (local_epoch != epoch).then(|| {
        format!("offset {last} has leader epoch {local_epoch} locally, but {epoch} in the leader's snapshot")
    })
}

/// Writes the state file and the checkpoint that references it, then removes the journal. Returns the
/// exhausted resource and a reason if it has to be retried.
async fn commit_installation(
    log: &Arc<ReplicaLog>,
    wal: &Wal,
    io: &BlockingIoRunner,
    manifest: &Arc<ReplicaStateManifest>,
) -> io::Result<Option<(ExhaustedResource, String)>> {
    let (task_log, installed) = (log.clone(), manifest.clone());
    let written = io
        .run(move || state_file::write(task_log.env.disk.as_ref(), &task_log.env.identity.dir, &installed))
        .await;
    if let Some(exhausted) =
        check_exhaustion(written.map_err(StateFileError::Write), StateFileError::is_resource_exhausted)?
    {
        return Ok(Some(exhausted));
    }
    let mark = checkpoint_mark(&log.env.identity, manifest)
        .filter(|_| !mutant::is_active(Mutant::InstallWithoutCheckpoint));
    if let Some(mark) = mark
        && let Some(exhausted) =
            check_exhaustion(wal.checkpoint(vec![mark]).await, WalError::is_resource_exhausted)?
    {
        return Ok(Some(exhausted));
    }
    let (disk, dir) = (log.env.disk.clone(), log.env.identity.dir.clone());
    check_exhaustion(
        io.run(move || discard_incoming(disk.as_ref(), &dir)).await,
        LogError::is_resource_exhausted,
    )
}

/// Completes the files of an installation that a crash interrupted, if its snapshot is newer than `applied`,
/// the position in the replica's checkpoint. Returns the mark for the next checkpoint; the journal must stay
/// until that is written.
pub(crate) fn resume(
    disk: &Arc<dyn Disk>,
    identity: &ReplicaIdentity,
    config: LogConfig,
    applied: Option<LogPosition>,
) -> Result<Option<ReplicaFlushPosition>, LogError> {
    let Some(snapshot) = PeerSegmentInstaller::pending_snapshot(disk.as_ref(), &identity.dir)? else {
        return Ok(None);
    };
    let manifest = ReplicaStateManifest::decode(&snapshot).map_err(|_| LogError::Unrestorable {
        segment: Offset(0),
        reason: "failed to decode the snapshot of an interrupted installation",
    })?;
    if manifest.position() <= applied {
        return Ok(None);
    }
    PeerSegmentInstaller::new(disk.clone(), &identity.dir, config, manifest.state.clone()).resume()?;
    state_file::write(disk.as_ref(), &identity.dir, &manifest)?;
    tracing::info!(raft_group = %identity.group, "completed an interrupted snapshot installation");
    Ok(checkpoint_mark(identity, &manifest))
}

/// Returns the exhausted resource and a reason if `result` failed only because of resource exhaustion. Other
/// errors are propagated.
fn check_exhaustion<T, E>(
    result: Result<T, E>,
    is_exhaustion: impl Fn(&E) -> bool,
) -> io::Result<Option<(ExhaustedResource, String)>>
where
    E: std::error::Error + Send + Sync + 'static,
{
    match result {
        Ok(_) => Ok(None),
        Err(error) if is_exhaustion(&error) => {
            Ok(Some((ExhaustedResource::from_error(&error), format_error_chain(&error))))
        }
        Err(error) => Err(io::Error::other(error)),
    }
}

/// Reports the installed log to the probe.
fn report_installed(log: &ReplicaLog, upto: Option<LogPosition>) {
    let (probe, inner) = (&log.env.probe, log.lock());
    probe.emit(|of| InternalBrokerEvent::Installed {
        replica: of,
        last_included: upto,
        end: inner.log.next_offset().0,
    });
    report_stored(probe, &inner.log, inner.uncompacted_start(), true);
}

fn new_installation(log: &ReplicaLog, manifest: &ReplicaStateManifest) -> PeerSegmentInstaller {
    // A local segment that the snapshot reuses may be damaged.
    let config = LogConfig { opens_with_damage: log.can_repair(), ..log.lock().log.config().clone() };
    PeerSegmentInstaller::new(log.env.disk.clone(), &log.env.identity.dir, config, manifest.state.clone())
}

fn install_segments(
    log: &ReplicaLog,
    manifest: &ReplicaStateManifest,
    segments: &mut PeerSegmentInstaller,
) -> Result<(), LogError> {
    let mut inner = log.lock();
    // The old log must not be flushed while its files are being replaced.
    inner.unflushed = None;
    let (installed, report) = segments.run()?;
    assert_eq!(installed.next_offset(), manifest.state.next_offset, "log end must match the manifest");
    tracing::debug!(raft_group = %log.group(), ?report, "moved snapshot segments into place");
    let index = |last: Option<LogId>| last.map(|last| last.index);
    assert!(
        index(inner.applied) <= index(manifest.last_applied),
        "snapshot must not be older than the applied state"
    );
    report.damaged.keys().for_each(|base| log.damage.suspect(*base));
    inner.log = installed;
    inner.applied = manifest.last_applied;
    inner.membership = manifest.membership.clone();
    inner.ack_states = manifest.ack_states.clone();
    inner.charge_ack_states();
    inner.compaction = manifest.compaction;
    inner.transactions = manifest.transactions.clone();
    inner.write_mode = manifest.write_mode;
    // The snapshot covers any partially applied entry.
    inner.partial = None;
    Ok(())
}

/// Builds the checkpoint record for a replica whose state file and segments are on disk.
pub(crate) fn checkpoint_mark(
    identity: &ReplicaIdentity,
    manifest: &ReplicaStateManifest,
) -> Option<ReplicaFlushPosition> {
    let applied = manifest.position()?;
    let synced_end = manifest.state.recovery_point();
    Some(ReplicaFlushPosition {
        group: identity.group.0,
        replica: identity.replica.0,
        applied,
        next_offset: manifest.state.next_offset.0,
        segment_base: synced_end.segment_base.0,
        synced_len: synced_end.synced_len,
        state_index: applied.index,
    })
}
