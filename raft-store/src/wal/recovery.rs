//! Recovers the WAL of a data directory at startup.
//!
//! Recovery starts from the newest valid checkpoint and replays every frame of the retained files on top of
//! it in LSN order. A frame that fails validation indicates one of two cases:
//!
//! - **A torn tail**: the last write did not fully reach the disk. It was never acknowledged, so the log ends
//!   there.
//! - **Corruption**: a later write or a later file proves that the frame was once durable, so acknowledged
//!   data may have been lost. The affected groups are marked as corrupt and must rejoin as new replicas (I4).
//!   All other groups are unaffected.
//!
//! The proof is either the `durable_lsn` of a later `WriteStart` frame or a later file that starts with a
//! higher LSN, because a file is only started once everything before it is durable. If the frame's header is
//! valid or can be repaired, it identifies the affected group. Otherwise the group list in the next
//! `WriteStart` frame is used. If that is also missing, all groups are marked as corrupt.
//!
//! No frame can prove that the end of the log is missing. Recovery therefore compares that end with the
//! [end marker](super::end_marker) and the checkpoint, and fails if either is ahead (I15).

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use disk::{Disk, DiskError, OpenOptions, saturating_usize};
use mutant::Mutant;

use super::config::WalConfig;
use super::end_marker::{DurableWalEnd, StoredEndMarker};
use super::error::WalError;
use super::file_format::{BLOCK_SIZE, FileHeader};
use super::file_manager::LiveFile;
use super::frame_scanner::FileScanner;
use super::group_state::WalGroup;
use super::recovery_result::RecoveryReport;
use super::replay::WalReplayState;
use super::retained_checkpoints::{RetainedCheckpoints, load_checkpoints, oldest_needed};
use crate::data_dir_layout;

/// The files and sequence numbers with which the writer resumes after recovery.
#[derive(Debug, Default)]
pub(super) struct WriterResumeState {
    pub(super) files: Vec<(u64, LiveFile)>,
    pub(super) spare: Vec<u64>,
    pub(super) unused: Vec<u64>,
    pub(super) next_seq: u64,
    pub(super) next_lsn: u64,
}

/// The internal state that [`recover`] rebuilds from disk.
pub(super) struct RecoveredState {
    pub(super) groups: BTreeMap<u64, Arc<WalGroup>>,
    /// The groups whose commit index may be stored only in the end marker.
    pub(super) pending_commit_hints: BTreeMap<u64, Arc<WalGroup>>,
    pub(super) checkpoints: RetainedCheckpoints,
    pub(super) resume: WriterResumeState,
    pub(super) next_append_id: u64,
    pub(super) report: RecoveryReport,
}

/// Loads the checkpoints of a data directory and replays its WAL files.
pub(super) fn recover(
    disk: &Arc<dyn Disk>,
    root: &Path,
    config: &WalConfig,
) -> Result<RecoveredState, WalError> {
    let mut report = RecoveryReport::default();
    for directory in [data_dir_layout::wal_dir(root), data_dir_layout::checkpoint_dir(root)] {
        disk.create_dir_all(&directory)?;
    }
    // Everything recovered here must survive a power failure. A killed process may have left directory
    // entries that are visible to this process but were never synced.
    for directory in
        [data_dir_layout::wal_dir(root), data_dir_layout::checkpoint_dir(root), root.to_path_buf()]
    {
        disk.sync_dir(&directory)?;
    }
    let checkpoints = load_checkpoints(&**disk, root, &mut report)?;
    let base = checkpoints.checkpoints.last();
    report.checkpoint = base.map(|base| base.id);
    let mut resume = list_files(&**disk, root, config)?;
    let seqs = std::mem::take(&mut resume.files);
    let oldest_needed_seq = base.map_or(0, |base| oldest_needed(&checkpoints, base));
    let (needed, stale): (Vec<_>, Vec<_>) =
        seqs.into_iter().map(|(seq, _)| seq).partition(|seq| *seq >= oldest_needed_seq);
    resume.unused.extend(stale);
    resume.next_seq = needed.last().map_or(oldest_needed_seq.max(1), |last| last.saturating_add(1));
    let mut replay = WalReplayState::new(base, config, report);
    let headers = read_headers(disk, root, &needed)?;
    replay.find_start(base, &headers)?;
    resume.files = replay_files(&**disk, root, &headers, &mut replay)?;
    let mut marker = StoredEndMarker::load(&**disk, root)?;
    let newest_file = needed.last().copied().unwrap_or(0);
    // Without fsync, older versions can store a checkpoint before the frames that it covers.
    let checkpointed = base.filter(|_| config.fsync).map(|base| DurableWalEnd {
        file: newest_file,
        file_len: 0,
        lsn: base.lsn,
    });
    for expected in [marker.end, checkpointed].into_iter().flatten() {
        check_end(&**disk, root, expected, newest_file, replay.next_lsn - 1)?;
    }
    marker.commit_hints.retain(|(owner, upto)| replay.apply_commit_hint(*owner, *upto));
    if let Some((seq, LiveFile { bytes, .. })) = resume.files.last() {
        rewrite_last_write(&**disk, root, *seq, replay.last_write_offset..*bytes)?;
    }
    resume.next_lsn = replay.next_lsn;
    let (groups, next_append_id, report) = replay.finish();
    let hinted = marker.commit_hints.iter().filter_map(|(owner, _)| groups.get(&owner.group));
    let pending_commit_hints = hinted.map(|group| (group.group, Arc::clone(group))).collect();
    Ok(RecoveredState { groups, pending_commit_hints, checkpoints, resume, next_append_id, report })
}

/// Replays the files in order, and returns the extent of each.
fn replay_files(
    disk: &dyn Disk,
    root: &Path,
    headers: &[(u64, Option<FileHeader>)],
    replay: &mut WalReplayState,
) -> Result<Vec<(u64, LiveFile)>, DiskError> {
    let mut files = Vec::new();
    let mut buffer = Vec::new();
    for (index, (seq, header)) in headers.iter().enumerate() {
        let next_file_lsn =
            headers[index + 1..].iter().find_map(|(_, header)| header.map(|header| header.first_lsn));
        let file = disk.open(&data_dir_layout::wal_file(root, *seq), OpenOptions::default())?;
        let mut scanner = FileScanner::new(file, std::mem::take(&mut buffer))?;
        let (first_lsn, bytes) = match header {
            Some(header) => {
                replay.advance_to(header.first_lsn);
                (header.first_lsn, replay.replay_file(&mut scanner, *header, next_file_lsn)?)
            }
            None => {
                replay.skip_unreadable_file(next_file_lsn);
                replay.last_write_offset = scanner.length() as u64;
                (replay.next_lsn, scanner.length())
            }
        };
        replay.report.files += 1;
        replay.report.bytes += bytes as u64;
        files.push((*seq, LiveFile::new(first_lsn, bytes as u64)));
        buffer = scanner.into_buffer();
    }
    Ok(files)
}

/// Fails unless the replayed log, which ends at `last_lsn` in `newest_file`, reaches a position that was durable.
fn check_end(
    disk: &dyn Disk,
    root: &Path,
    expected: DurableWalEnd,
    newest_file: u64,
    last_lsn: u64,
) -> Result<(), WalError> {
    if mutant::is_active(Mutant::WalEndUnchecked) || mutant::is_active(Mutant::CorruptionAsTornTail) {
        return Ok(());
    }
    let file = data_dir_layout::wal_file(root, expected.file);
    let problem = if newest_file < expected.file {
        "is missing".to_owned()
    } else if last_lsn < expected.lsn {
        format!("ends at log sequence number {last_lsn}, but the log was durable up to {}", expected.lsn)
    } else if newest_file == expected.file
        && expected.file_len > 0
        && disk.open(&file, OpenOptions::default())?.len()? < expected.file_len
    {
        // After a power failure, the marker's LSN can be too old to show the truncation.
        "is truncated".to_owned()
    } else {
        return Ok(());
    };
    Err(WalError::MissingEnd { file, problem })
}

/// Makes the last write of the newest file durable. It may not be durable yet: the previous process may have
/// been killed between the write and the fsync, or a failed fsync may have left unwritten pages marked as
/// clean in the page cache. The bytes are therefore rewritten and synced before recovery reports them as
/// durable.
///
/// The range is overwritten with identical bytes, so this cannot corrupt the log.
fn rewrite_last_write(disk: &dyn Disk, root: &Path, seq: u64, range: Range<u64>) -> Result<(), DiskError> {
    let options = OpenOptions { write: true, ..OpenOptions::default() };
    let file = disk.open(&data_dir_layout::wal_file(root, seq), options)?;
    let length = saturating_usize(range.end.saturating_sub(range.start));
    let mut contents = vec![0; length];
    file.read_exact_at(&mut contents, range.start)?;
    file.write_at(&contents, range.start)?;
    file.sync_data()
}

fn list_files(disk: &dyn Disk, root: &Path, config: &WalConfig) -> Result<WriterResumeState, WalError> {
    let mut resume = WriterResumeState::default();
    for dir_entry in disk.list(&data_dir_layout::wal_dir(root))? {
        if dir_entry.is_dir {
            continue;
        }
        if let Some(seq) = data_dir_layout::parse_wal_name(&dir_entry.name) {
            resume.files.push((seq, LiveFile::new(0, 0)));
        } else if let Some(number) = data_dir_layout::parse_recycle_name(&dir_entry.name) {
            let path = data_dir_layout::wal_dir(root).join(&dir_entry.name);
            let is_reusable = dir_entry.len == config.file_bytes && resume.spare.len() < config.pool_files;
            // A file with a second hard link is part of a segment. The broker stopped while it was releasing
            // that file.
            if is_reusable && disk.link_count(&path)? == 1 {
                resume.spare.push(number);
            } else {
                // The file cannot be reused, for example because it was created with a different file size or
                // was only partially created.
                disk.remove(&path)?;
            }
        }
    }
    resume.files.sort_by_key(|(seq, _)| *seq);
    Ok(resume)
}

fn read_headers(
    disk: &Arc<dyn Disk>,
    root: &Path,
    seqs: &[u64],
) -> Result<Vec<(u64, Option<FileHeader>)>, WalError> {
    let mut headers = Vec::with_capacity(seqs.len());
    for seq in seqs {
        let file = disk.open(&data_dir_layout::wal_file(root, *seq), OpenOptions::default())?;
        let mut block = vec![0; BLOCK_SIZE];
        let read = file.read_at(&mut block, 0)?;
        let header = FileHeader::decode(block.get(..read).unwrap_or(&[]));
        headers.push((*seq, header.filter(|header| header.seq == *seq)));
    }
    Ok(headers)
}
