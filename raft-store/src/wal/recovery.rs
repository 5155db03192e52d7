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

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use disk::{Disk, DiskError, OpenOptions, memory_len};

use super::config::WalConfig;
use super::error::WalError;
use super::files::UsedFile;
use super::frame::{BLOCK, FileHeader};
use super::group::Group;
use super::kept_checkpoints::{KeptCheckpoints, load_checkpoints, oldest_needed};
use super::recovered::RecoveryReport;
use super::replay::Replay;
use super::scan::FileImage;
use crate::layout;

/// The files and sequence numbers with which the writer resumes after recovery.
#[derive(Debug, Default)]
pub(super) struct Tail {
    pub(super) files: Vec<(u64, UsedFile)>,
    pub(super) ready: Vec<u64>,
    pub(super) unused: Vec<u64>,
    pub(super) next_seq: u64,
    pub(super) next_lsn: u64,
}

/// The internal state that [`recover`] rebuilds from disk.
pub(super) struct Recovered {
    pub(super) groups: BTreeMap<u64, Arc<Group>>,
    pub(super) checkpoints: KeptCheckpoints,
    pub(super) tail: Tail,
    pub(super) next_ticket: u64,
    pub(super) report: RecoveryReport,
}

/// Loads the checkpoints of a data directory and replays its WAL files.
pub(super) fn recover(disk: &Arc<dyn Disk>, root: &Path, config: &WalConfig) -> Result<Recovered, WalError> {
    let mut report = RecoveryReport::default();
    for directory in [layout::wal_dir(root), layout::checkpoint_dir(root)] {
        disk.create_dir_all(&directory)?;
    }
    // Everything recovered here must survive a power failure. A killed process may have left directory
    // entries that are visible to this process but were never synced.
    for directory in [layout::wal_dir(root), layout::checkpoint_dir(root), root.to_path_buf()] {
        disk.sync_dir(&directory)?;
    }
    let checkpoints = load_checkpoints(&**disk, root, &mut report)?;
    let base = checkpoints.kept.last();
    report.checkpoint = base.map(|base| base.id);
    let mut tail = list_files(&**disk, root, config)?;
    let seqs = std::mem::take(&mut tail.files);
    let floor = base.map_or(0, |base| oldest_needed(&checkpoints, base));
    let (needed, stale): (Vec<_>, Vec<_>) =
        seqs.into_iter().map(|(seq, _)| seq).partition(|seq| *seq >= floor);
    tail.unused.extend(stale);
    tail.next_seq = needed.last().map_or(floor.max(1), |last| last.saturating_add(1));
    let mut replay = Replay::new(base, config, report);
    let headers = read_headers(disk, root, &needed)?;
    replay.begin(base, &headers)?;
    let mut buffer = Vec::new();
    for (at, (seq, header)) in headers.iter().enumerate() {
        let next_first =
            headers[at + 1..].iter().find_map(|(_, header)| header.map(|header| header.first_lsn));
        let file = disk.open(&layout::wal_file(root, *seq), OpenOptions::default())?;
        let mut image = FileImage::new(file, std::mem::take(&mut buffer))?;
        let (first, bytes) = match header {
            Some(header) => {
                replay.jump_to(header.first_lsn);
                (header.first_lsn, replay.file(&mut image, *header, next_first)?)
            }
            None => {
                replay.lost_file(next_first);
                replay.last_write = image.length() as u64;
                (replay.expected, image.length())
            }
        };
        replay.report.files += 1;
        replay.report.bytes += bytes as u64;
        tail.files.push((*seq, UsedFile::new(first, bytes as u64)));
        buffer = image.into_buffer();
    }
    if let Some((seq, UsedFile { bytes, .. })) = tail.files.last().filter(|_| config.fsync) {
        rewrite_last_write(&**disk, root, *seq, replay.last_write..*bytes)?;
    }
    tail.next_lsn = replay.expected;
    let (groups, next_ticket, report) = replay.finish();
    Ok(Recovered { groups, checkpoints, tail, next_ticket, report })
}

/// Makes the last write of the newest file durable. It may not be durable yet: the previous process may have
/// been killed between the write and the fsync, or a failed fsync may have left unwritten pages marked as
/// clean in the page cache. The bytes are therefore rewritten and synced before recovery reports them as
/// durable.
///
/// The range is overwritten with identical bytes, so this cannot corrupt the log.
fn rewrite_last_write(disk: &dyn Disk, root: &Path, seq: u64, bytes: Range<u64>) -> Result<(), DiskError> {
    let options = OpenOptions { write: true, ..OpenOptions::default() };
    let file = disk.open(&layout::wal_file(root, seq), options)?;
    let length = memory_len(bytes.end.saturating_sub(bytes.start));
    let mut write = vec![0; length];
    file.read_exact_at(&mut write, bytes.start)?;
    file.write_at(&write, bytes.start)?;
    file.sync_data()
}

fn list_files(disk: &dyn Disk, root: &Path, config: &WalConfig) -> Result<Tail, WalError> {
    let mut tail = Tail::default();
    for item in disk.list(&layout::wal_dir(root))? {
        if item.is_dir {
            continue;
        }
        if let Some(seq) = layout::parse_wal_name(&item.name) {
            tail.files.push((seq, UsedFile::new(0, 0)));
        } else if let Some(number) = layout::parse_recycle_name(&item.name) {
            let path = layout::wal_dir(root).join(&item.name);
            let fits = item.len == config.file_bytes && tail.ready.len() < config.pool_files;
            // A file with a second hard link is part of a segment. The broker stopped while it was releasing
            // that file.
            if fits && disk.links(&path)? == 1 {
                tail.ready.push(number);
            } else {
                // The file cannot be reused, for example because it was created with a different file size or
                // was only partially created.
                disk.remove(&path)?;
            }
        }
    }
    tail.files.sort_by_key(|(seq, _)| *seq);
    Ok(tail)
}

fn read_headers(
    disk: &Arc<dyn Disk>,
    root: &Path,
    seqs: &[u64],
) -> Result<Vec<(u64, Option<FileHeader>)>, WalError> {
    let mut headers = Vec::with_capacity(seqs.len());
    for seq in seqs {
        let file = disk.open(&layout::wal_file(root, *seq), OpenOptions::default())?;
        let mut block = vec![0; BLOCK];
        let read = file.read_at(&mut block, 0)?;
        let header = FileHeader::decode(block.get(..read).unwrap_or(&[]));
        headers.push((*seq, header.filter(|header| header.seq == *seq)));
    }
    Ok(headers)
}
