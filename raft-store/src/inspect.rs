//! Read-only views of a stopped broker's data directory, for inspection tools.
//!
//! This module never repairs or writes anything. It also works on the directory of a running broker, but the
//! end of the active WAL file may then look like a torn write.

use std::path::Path;

use disk::{Disk, OpenOptions};

use crate::checkpoint_format::{ReplicaFlushPosition, WalCheckpoint};
use crate::data_dir_layout;
use crate::raft_type_codec;
use crate::types::{LogPosition, Vote};
use crate::wal::WalError;
use crate::wal::file_format::{BLOCK_SIZE, FileHeader, FrameHeader, FrameKind, WriteStartFrameBody};
use crate::wal::frame_scanner::{FileScanner, ScannedFrame};

/// Summary of one WAL file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalFileSummary {
    /// The sequence number in the file name.
    pub seq: u64,
    /// The file size in bytes.
    pub len: u64,
    /// The LSN of the first frame, or `None` if no copy of the file header is valid.
    pub first_lsn: Option<u64>,
    /// Whether the file was written with direct I/O.
    pub direct: bool,
}

/// A decoded WAL frame and its location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InspectedWalFrame {
    /// The byte offset of the frame in its file.
    pub offset: u64,
    /// The log sequence number of the frame.
    pub lsn: u64,
    /// The Raft group ID. Frames that do not belong to a group also have 0 here.
    pub group: u64,
    /// The frame length in bytes, including header and padding.
    pub len: u64,
    /// The decoded contents of the frame.
    pub content: FrameContent,
}

/// The decoded contents of a WAL frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FrameContent {
    /// Marks the start of a write.
    WriteStart {
        /// All frames up to this LSN were durable before this write started.
        durable_lsn: u64,
    },
    /// A Raft log entry.
    Entry {
        /// The term and index of the entry.
        position: LogPosition,
        /// The payload kind: "blank", "normal", "membership" or "unknown".
        kind: &'static str,
        /// The encoded payload.
        body: Vec<u8>,
        /// Whether this frame is a relocated copy of an entry from an older file.
        relocated: bool,
    },
    /// A Raft vote, or `None` if the vote cannot be decoded.
    Vote(Option<Vote>),
    /// Removes the entries at and after an index.
    Truncate {
        /// The index of the first removed entry.
        from: u64,
    },
    /// Removes the entries up to and including this position.
    Purge(LogPosition),
    /// Records that entries up to this position are committed.
    Committed(LogPosition),
    /// Creates the log of a group.
    GroupCreate {
        /// The ID of the group's replica on this broker.
        replica: u64,
    },
    /// Deletes the log of a group.
    GroupDelete,
    /// Padding up to the next block boundary.
    Pad,
}

/// Summary of one checkpoint file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointFileSummary {
    /// The checkpoint ID in the file name.
    pub id: u64,
    /// The last LSN that the checkpoint covers, or `None` if the checkpoint is corrupt.
    pub lsn: Option<u64>,
    /// The sequence number of the oldest WAL file that the checkpoint needs.
    pub oldest_needed_file: u64,
    /// The group ID, replica ID and flush mark of every group.
    pub groups: Vec<(u64, u64, Option<ReplicaFlushPosition>)>,
}

/// Lists the WAL files of a data directory, ordered by sequence number.
///
/// # Errors
/// [`WalError::Disk`].
pub fn wal_files(disk: &dyn Disk, root: &Path) -> Result<Vec<WalFileSummary>, WalError> {
    let mut files = Vec::new();
    for dir_entry in disk.list(&data_dir_layout::wal_dir(root))? {
        let Some(seq) = data_dir_layout::parse_wal_name(&dir_entry.name) else { continue };
        let file = disk.open(&data_dir_layout::wal_file(root, seq), OpenOptions::default())?;
        let header = read_file_header(&mut FileScanner::new(file, Vec::new())?, seq)?;
        files.push(WalFileSummary {
            seq,
            len: dir_entry.len,
            first_lsn: header.map(|header| header.first_lsn),
            direct: header.is_some_and(|header| header.direct),
        });
    }
    Ok(files)
}

/// Lists the checkpoints of a data directory, oldest first.
///
/// # Errors
/// [`WalError::Disk`].
pub fn checkpoints(disk: &dyn Disk, root: &Path) -> Result<Vec<CheckpointFileSummary>, WalError> {
    let dir_entries = disk.list(&data_dir_layout::checkpoint_dir(root))?;
    let ids =
        dir_entries.iter().filter_map(|dir_entry| data_dir_layout::parse_checkpoint_name(&dir_entry.name));
    ids.map(|id| {
        let checkpoint = WalCheckpoint::load(disk, root, id)?;
        let lsn = checkpoint.as_ref().map(|checkpoint| checkpoint.lsn);
        let checkpoint = checkpoint.unwrap_or_default();
        let groups = checkpoint.groups.values().map(|group| (group.group, group.replica, group.flush_mark));
        Ok(CheckpointFileSummary {
            id,
            lsn,
            oldest_needed_file: checkpoint.oldest_needed_file,
            groups: groups.collect(),
        })
    })
    .collect()
}

/// Calls `visit` for each frame of one WAL file in order, until it returns `false` or no valid frame follows.
/// Returns the byte offset at which the scan stopped.
///
/// # Errors
/// [`WalError::Disk`].
pub fn visit_frames(
    disk: &dyn Disk,
    root: &Path,
    seq: u64,
    mut visit: impl FnMut(InspectedWalFrame) -> bool,
) -> Result<u64, WalError> {
    let file = disk.open(&data_dir_layout::wal_file(root, seq), OpenOptions::default())?;
    let mut scanner = FileScanner::new(file, Vec::new())?;
    let Some(header) = read_file_header(&mut scanner, seq)? else { return Ok(0) };
    let (mut position, mut lsn) = (BLOCK_SIZE, header.first_lsn);
    while let ScannedFrame::Valid(frame) = scanner.read_frame(position, header.salt)? {
        if frame.lsn != lsn {
            break;
        }
        let content = decode_frame_content(&frame, scanner.read_body(position, &frame)?);
        let len = frame.total_len();
        let view =
            InspectedWalFrame { offset: position as u64, lsn, group: frame.group, len: len as u64, content };
        position += len;
        lsn += 1;
        if !visit(view) {
            break;
        }
    }
    Ok(position as u64)
}

fn read_file_header(scanner: &mut FileScanner, seq: u64) -> Result<Option<FileHeader>, WalError> {
    let header = FileHeader::decode(scanner.read_bytes(0, BLOCK_SIZE)?);
    Ok(header.filter(|header| header.seq == seq))
}

fn decode_frame_content(frame: &FrameHeader, body: &[u8]) -> FrameContent {
    let position = LogPosition { term: frame.term, index: frame.index };
    match frame.kind {
        FrameKind::WriteStart => FrameContent::WriteStart {
            durable_lsn: WriteStartFrameBody::decode(body).unwrap_or_default().durable_lsn,
        },
        FrameKind::Entry => FrameContent::Entry {
            position,
            kind: match frame.payload_kind() {
                raft_type_codec::KIND_BLANK => "blank",
                raft_type_codec::KIND_NORMAL => "normal",
                raft_type_codec::KIND_MEMBERSHIP => "membership",
                _ => "unknown",
            },
            body: body.to_vec(),
            relocated: frame.is_relocated(),
        },
        FrameKind::Vote => {
            let mut rest = body;
            FrameContent::Vote(raft_type_codec::decode_vote(&mut rest).ok())
        }
        FrameKind::Truncate => FrameContent::Truncate { from: frame.index },
        FrameKind::Purge => FrameContent::Purge(position),
        FrameKind::Committed => FrameContent::Committed(position),
        FrameKind::GroupCreate => {
            let replica = body.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
            FrameContent::GroupCreate { replica }
        }
        FrameKind::GroupDelete => FrameContent::GroupDelete,
        FrameKind::Pad => FrameContent::Pad,
    }
}
