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

use disk::mutant::{self, Mutant};
use disk::{Disk, Io};
use partition_log::{Installation, LogConfig, LogError, discard_incoming};
use raft_store::{GroupMark, LogId, LogPosition, Wal, WalError};
use wire::ids::Offset;

use super::manifest::Manifest;
use super::replica_log::{Identity, ReplicaLog, tell_stored};
use super::state_file::{self, StateFileError};
use super::storage_gate::Shortage;
use super::storage_wait::StorageWait;
use crate::metadata::level;
use crate::runtime::{ProbeEvent, causes};

/// Installs a snapshot whose segments have all been pulled. Once the first file has been moved into place the
/// installation cannot be abandoned, so it waits if the disk is full.
///
/// # Errors
/// `StorageFull` if the replica is stopped while it waits. Any other error must stop the broker.
pub(crate) async fn install(
    log: &Arc<ReplicaLog>,
    wal: &Wal,
    io: &Io,
    storage_wait: &StorageWait,
    manifest: Arc<Manifest>,
) -> io::Result<()> {
    let files = log.files.clone();
    let _files = files.lock().await;
    log.may_go_on()?;
    check_history(log, &manifest)?;
    let mut own = Manifest::clone(&manifest);
    log.reader().claim(&mut own.state);
    let manifest = Arc::new(own);
    let upto = manifest.position();
    log.seams.probe.note(|of| ProbeEvent::Installing { of, upto });
    let mut waiting = None;
    let mut segments = installation(log, &manifest);
    if log.seams.metadata.image().feature_level >= level::INSTALL_JOURNAL {
        // The journal commits the replica to the snapshot. Raft's vote for its leader, and the truncation of
        // entries that conflict with it, must be durable first.
        wal.written().await?;
        segments = segments.with_journal(manifest.encode());
    }
    loop {
        let (owned, installed) = (log.clone(), manifest.clone());
        let (back, done) = io
            .run(move || {
                let done = install_segments(&owned, &installed, &mut segments);
                (segments, done)
            })
            .await;
        segments = back;
        let Some((lack, why)) = shortage(done, LogError::is_shortage)? else { break };
        storage_wait.pause_midway(log.group(), (lack, &why), &mut waiting).await?;
        log.may_go_on()?;
    }
    while let Some((lack, why)) = name_files(log, wal, io, &manifest).await? {
        storage_wait.pause_midway(log.group(), (lack, &why), &mut waiting).await?;
        log.may_go_on()?;
    }
    tell_installed(log, upto);
    log.publish_installed(manifest);
    tracing::info!(raft_group = %log.group(), end = %log.high_watermark.get(), "installed snapshot");
    Ok(())
}

/// Rejects a snapshot that is newer than the local state but has fewer records. Such a snapshot comes from a
/// divergent history, because a broker was started from an old copy of its data. The local data is left
/// unchanged.
fn check_history(log: &ReplicaLog, manifest: &Manifest) -> io::Result<()> {
    let (shown, end) = (log.high_watermark.get(), manifest.state.next_offset);
    if shown <= end {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "snapshot diverges from the local log: records are committed locally up to offset {shown}, but \
             the leader's log ends at {end}"
    )))
}

/// Writes the state file and the checkpoint that references it, then removes the journal. Returns the
/// exhausted resource and a reason if it has to be retried.
async fn name_files(
    log: &Arc<ReplicaLog>,
    wal: &Wal,
    io: &Io,
    manifest: &Arc<Manifest>,
) -> io::Result<Option<(Shortage, String)>> {
    let (owned, installed) = (log.clone(), manifest.clone());
    let written = io
        .run(move || state_file::write(owned.seams.disk.as_ref(), &owned.seams.identity.dir, &installed))
        .await;
    if let Some(short) = shortage(written.map_err(StateFileError::Write), StateFileError::is_shortage)? {
        return Ok(Some(short));
    }
    let mark =
        mark_of(&log.seams.identity, manifest).filter(|_| !mutant::on(Mutant::InstallWithoutCheckpoint));
    if let Some(mark) = mark
        && let Some(short) = shortage(wal.checkpoint(vec![mark]).await, WalError::is_shortage)?
    {
        return Ok(Some(short));
    }
    let (disk, dir) = (log.seams.disk.clone(), log.seams.identity.dir.clone());
    shortage(io.run(move || discard_incoming(disk.as_ref(), &dir)).await, LogError::is_shortage)
}

/// Completes the files of an installation that a crash interrupted, if its snapshot is newer than `applied`,
/// the position in the replica's checkpoint. Returns the mark for the next checkpoint; the journal must stay
/// until that is written.
pub(super) fn resume(
    disk: &Arc<dyn Disk>,
    identity: &Identity,
    config: LogConfig,
    applied: Option<LogPosition>,
) -> Result<Option<GroupMark>, LogError> {
    let Some(snapshot) = Installation::pending(disk.as_ref(), &identity.dir)? else { return Ok(None) };
    let manifest = Manifest::decode(&snapshot).map_err(|_| LogError::Unrestorable {
        segment: Offset(0),
        what: "failed to decode the snapshot of an interrupted installation",
    })?;
    if manifest.position() <= applied {
        return Ok(None);
    }
    Installation::new(disk.clone(), &identity.dir, config, manifest.state.clone()).resume()?;
    state_file::write(disk.as_ref(), &identity.dir, &manifest)?;
    tracing::info!(raft_group = %identity.group, "completed an interrupted snapshot installation");
    Ok(mark_of(identity, &manifest))
}

/// Returns the exhausted resource and a reason if `result` failed only because of resource exhaustion. Other
/// errors are propagated.
fn shortage<T, E>(
    done: Result<T, E>,
    is_shortage: impl Fn(&E) -> bool,
) -> io::Result<Option<(Shortage, String)>>
where
    E: std::error::Error + Send + Sync + 'static,
{
    match done {
        Ok(_) => Ok(None),
        Err(error) if is_shortage(&error) => Ok(Some((Shortage::of(&error), causes(&error)))),
        Err(error) => Err(io::Error::other(error)),
    }
}

/// Reports the installed log to the probe.
fn tell_installed(log: &ReplicaLog, upto: Option<LogPosition>) {
    let (probe, inner) = (&log.seams.probe, log.lock());
    probe.note(|of| ProbeEvent::Installed { of, upto, end: inner.log.next_offset().0 });
    tell_stored(probe, &inner.log, inner.whole_from(), true);
}

fn installation(log: &ReplicaLog, manifest: &Manifest) -> Installation {
    let config = log.lock().log.config().clone();
    Installation::new(log.seams.disk.clone(), &log.seams.identity.dir, config, manifest.state.clone())
}

fn install_segments(
    log: &ReplicaLog,
    manifest: &Manifest,
    segments: &mut Installation,
) -> Result<(), LogError> {
    let mut inner = log.lock();
    // The old log must not be flushed while its files are being replaced.
    inner.unflushed = None;
    let (installed, report) = segments.run()?;
    assert_eq!(installed.next_offset(), manifest.state.next_offset, "log end must match the manifest");
    tracing::debug!(raft_group = %log.group(), ?report, "moved snapshot segments into place");
    let index = |last: Option<LogId>| last.map(|last| last.index);
    assert!(
        index(inner.applied) <= index(manifest.last),
        "snapshot must not be older than the applied state"
    );
    inner.log = installed;
    inner.applied = manifest.last;
    inner.membership = manifest.membership.clone();
    inner.ledgers = manifest.ledgers.clone();
    inner.compaction = manifest.compaction;
    inner.transactions = manifest.transactions.clone();
    // The snapshot covers any partially applied entry.
    inner.partial = None;
    Ok(())
}

/// Builds the checkpoint record for a replica whose state file and segments are on disk.
pub(crate) fn mark_of(identity: &Identity, manifest: &Manifest) -> Option<GroupMark> {
    let applied = manifest.position()?;
    let cut = manifest.state.mark();
    Some(GroupMark {
        group: identity.group.0,
        replica: identity.replica.0,
        applied,
        next_offset: manifest.state.next_offset.0,
        segment_base: cut.segment_base.0,
        synced_len: cut.synced_len,
        state_index: applied.index,
    })
}
