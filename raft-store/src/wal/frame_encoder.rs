//! Encodes requests into the frames of the next write, preserving the request order within each group.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use disk::{locked, saturating_usize};
use mutant::Mutant;

use super::file_format::{self, BLOCK_SIZE, FRAME_HEADER_LEN, FrameHeader, FrameKind, WriteStartFrameBody};
use super::group_state::WalGroup;
use super::request::{WalOp, WalRequest};
use super::shared_state::WalShared;
use super::write_buffer::{LARGE_BODY_BYTES, WriteBuffer};
use crate::Vote;
use crate::raft_type_codec;
use crate::types::LogPosition;
use crate::wal_event_observer::WalEvent;

/// Limits on the group list in a `WriteStart` frame: the maximum number of groups, and the divisor that caps
/// the list at a fraction of the file size.
const MAX_LISTED_GROUPS: u64 = 8192;
const GROUP_LIST_FILE_DIVISOR: u64 = 64;

/// An encoded entry and the offset of its frame within the pending write.
pub(super) struct EncodedEntry {
    pub(super) group: Arc<WalGroup>,
    pub(super) index: u64,
    pub(super) append_id: u64,
    pub(super) offset: u64,
    pub(super) relocated: bool,
}

/// A batch of requests that has been encoded into the write buffer but not written to a file yet.
pub(super) struct EncodedRequestBatch {
    pub(super) requests: Vec<WalRequest>,
    pub(super) first_lsn: u64,
    /// Number of frames encoded for Raft groups, excluding the `WriteStart` and `Pad` frames.
    pub(super) frames: usize,
    pub(super) entries: Vec<EncodedEntry>,
    pub(super) groups: BTreeSet<u64>,
}

/// The contents of a frame before it is encoded.
struct UnencodedFrame {
    kind: FrameKind,
    flags: u8,
    /// The group ID, Raft index and Raft term.
    group_index_term: [u64; 3],
    body: Bytes,
    /// The checksum of the body, if it has already been computed.
    crc: Option<u32>,
    /// Whether a large body is written through the page cache.
    use_page_cache: bool,
}

impl UnencodedFrame {
    fn new(kind: FrameKind, group_index_term: [u64; 3], body: impl Into<Bytes>) -> Self {
        Self { kind, flags: 0, group_index_term, body: body.into(), crc: None, use_page_cache: true }
    }
}

/// Assigns LSNs to frames and appends them to the buffer of the next write.
pub(super) struct FrameEncoder {
    shared: Arc<WalShared>,
    pub(super) buf: WriteBuffer,
    /// The salt of the file that the write is destined for.
    salt: u64,
    /// Whether that file is open for direct I/O.
    pub(super) is_direct: bool,
    next_lsn: u64,
    /// The first LSN of the previous write. The next write records it, so that recovery can determine which
    /// groups lost frames if the previous write is corrupt.
    previous_first_lsn: u64,
    previous_groups: Option<BTreeSet<u64>>,
    /// Events to send to the observer once the write is durable.
    pending_events: Vec<WalEvent>,
}

impl FrameEncoder {
    pub(super) fn new(shared: &Arc<WalShared>, next_lsn: u64) -> Self {
        assert!(next_lsn > 0, "LSNs must start at 1");
        Self {
            shared: Arc::clone(shared),
            buf: WriteBuffer::with_capacity(256 << 10),
            salt: 0,
            is_direct: false,
            next_lsn,
            previous_first_lsn: 0,
            previous_groups: Some(BTreeSet::new()),
            pending_events: Vec::new(),
        }
    }

    /// Returns the LSN of the last encoded frame.
    pub(super) fn last_lsn(&self) -> u64 {
        self.next_lsn - 1
    }

    /// Encodes the frames of one write for a file with this salt. All frames up to `durable_lsn` are already
    /// durable.
    ///
    /// Groups with a large, locally proposed entry are encoded last, so that everything before them can be
    /// written as one contiguous range with direct I/O.
    pub(super) fn encode(
        &mut self,
        requests: Vec<WalRequest>,
        salt: u64,
        durable_lsn: u64,
    ) -> EncodedRequestBatch {
        assert_eq!(self.buf.len(), 0, "the previous write must finish before the next one is encoded");
        self.salt = salt;
        let first_lsn = self.next_lsn;
        self.put_write_start(durable_lsn);
        let mut entries = Vec::with_capacity(requests.len());
        let mut groups = BTreeSet::new();
        let ops = || requests.iter().map(|request| &request.op);
        let is_large_local = |op: &&WalOp| matches!(op, WalOp::Entry { proposed_locally: true, body, .. } if body.len() >= LARGE_BODY_BYTES);
        let trailing_groups: BTreeSet<_> = ops().filter(is_large_local).map(WalOp::group).collect();
        let is_trailing = |op: &&WalOp| trailing_groups.contains(&op.group());
        for op in ops().filter(|op| !is_trailing(op)).chain(ops().filter(is_trailing)) {
            self.put_op(op, &mut entries, &mut groups);
        }
        self.put_pending_commit_hints(&mut groups);
        let frames = saturating_usize(self.next_lsn - first_lsn) - 1;
        self.put_pad();
        EncodedRequestBatch { requests, first_lsn, frames, entries, groups }
    }

    /// Clears the buffer after it has been written, and remembers which groups had frames in it.
    pub(super) fn finish_write(&mut self, first_lsn: u64, groups: BTreeSet<u64>) {
        let limit = MAX_LISTED_GROUPS.min(self.shared.config.file_bytes / GROUP_LIST_FILE_DIVISOR / 8);
        self.previous_first_lsn = first_lsn;
        self.previous_groups = (groups.len() as u64 <= limit).then_some(groups);
        self.buf.clear();
    }

    fn put_write_start(&mut self, durable_lsn: u64) {
        let start = WriteStartFrameBody {
            durable_lsn,
            previous_first_lsn: self.previous_first_lsn,
            previous_groups: self.previous_groups.as_ref().map(|groups| groups.iter().copied().collect()),
        };
        let mut body = Vec::new();
        start.encode(&mut body);
        self.put_frame(UnencodedFrame::new(FrameKind::WriteStart, [0; 3], body));
    }

    fn put_op(&mut self, op: &WalOp, entries: &mut Vec<EncodedEntry>, groups: &mut BTreeSet<u64>) {
        match op {
            WalOp::Entry {
                group,
                index,
                term,
                kind,
                append_id,
                body,
                crc,
                relocated,
                proposed_locally: is_own,
            } => {
                if *relocated && group.lock().slot(*index).is_none_or(|slot| slot.append_id != *append_id) {
                    // The entry was truncated or purged in the meantime. Writing it now would resurrect it
                    // during the next recovery.
                    return;
                }
                let offset = self.buf.len() as u64;
                let flags = file_format::entry_flags(*kind, *relocated);
                let group_index_term = [group.group, *index, *term];
                let (body, use_page_cache) = (body.clone(), *is_own || !self.is_direct);
                self.put_frame(UnencodedFrame {
                    kind: FrameKind::Entry,
                    flags,
                    group_index_term,
                    body,
                    crc: Some(*crc),
                    use_page_cache,
                });
                self.defer_event(|| WalEvent::EntryDurable {
                    owner: group.owner(),
                    position: LogPosition { term: *term, index: *index },
                    digest: raft_type_codec::digest(*kind, *crc),
                    // Filled in by `emit_durable_events` once the file is known.
                    file: 0,
                    relocated: *relocated,
                });
                entries.push(EncodedEntry {
                    group: Arc::clone(group),
                    index: *index,
                    append_id: *append_id,
                    offset,
                    relocated: *relocated,
                });
                groups.insert(group.group);
            }
            WalOp::Vote { .. } if mutant::is_active(Mutant::VoteNotPersisted) => {}
            WalOp::Vote { group, vote } => self.put_vote(group, vote, groups),
            WalOp::Truncate { .. } if mutant::is_active(Mutant::TruncateNotPersisted) => {}
            WalOp::Truncate { group, from } => {
                self.put_frame(UnencodedFrame::new(
                    FrameKind::Truncate,
                    [group.group, *from, 0],
                    Bytes::new(),
                ));
                self.defer_event(|| WalEvent::TruncateDurable { owner: group.owner(), from: *from });
                groups.insert(group.group);
            }
            WalOp::Purge { group, upto } => {
                self.put_frame(UnencodedFrame::new(
                    FrameKind::Purge,
                    [group.group, upto.index, upto.term],
                    Bytes::new(),
                ));
                groups.insert(group.group);
            }
            WalOp::Create { group } => self.put_create(group, groups),
            WalOp::Delete { group } => self.put_delete(group, groups),
            WalOp::Barrier | WalOp::GroupBarrier { .. } | WalOp::CaptureCheckpoint { .. } => {}
        }
    }

    fn put_vote(&mut self, group: &Arc<WalGroup>, vote: &Vote, groups: &mut BTreeSet<u64>) {
        let mut body = Vec::with_capacity(raft_type_codec::VOTE_LEN);
        raft_type_codec::encode_vote(vote, &mut body);
        assert_eq!(
            body.len(),
            raft_type_codec::VOTE_LEN,
            "an encoded vote must have the length that recovery expects"
        );
        self.put_frame(UnencodedFrame::new(FrameKind::Vote, [group.group, 0, vote.leader_id.term], body));
        self.defer_event(|| WalEvent::VoteDurable { owner: group.owner(), vote: *vote });
        groups.insert(group.group);
    }

    fn put_create(&mut self, group: &Arc<WalGroup>, groups: &mut BTreeSet<u64>) {
        let lsn = self.next_lsn;
        let mut body = group.replica.to_le_bytes().to_vec();
        body.extend_from_slice(group.topic.as_bytes());
        body.extend_from_slice(&group.partition.to_le_bytes());
        self.put_frame(UnencodedFrame::new(FrameKind::GroupCreate, [group.group, 0, 0], body));
        group.lock().created_lsn = lsn;
        self.defer_event(|| WalEvent::Created { owner: group.owner() });
        groups.insert(group.group);
    }

    fn put_delete(&mut self, group: &Arc<WalGroup>, groups: &mut BTreeSet<u64>) {
        let body = group.replica.to_le_bytes().to_vec();
        self.put_frame(UnencodedFrame::new(FrameKind::GroupDelete, [group.group, 0, 0], body));
        self.shared.emit(|| WalEvent::Deleting { owner: group.owner() });
        self.defer_event(|| WalEvent::Deleted { owner: group.owner() });
        groups.insert(group.group);
    }

    /// Queues an event to be emitted once the write is durable.
    fn defer_event(&mut self, event: impl FnOnce() -> WalEvent) {
        // With fsync disabled, no write is ever known to be durable.
        if self.shared.config.observer.has_listener() && self.shared.config.fsync {
            self.pending_events.push(event());
        }
    }

    /// Emits the deferred events for the write that has just become durable in `file`.
    pub(super) fn emit_durable_events(&mut self, file: u64) {
        for mut event in self.pending_events.drain(..) {
            if let WalEvent::EntryDurable { file: entry_file, .. } = &mut event {
                *entry_file = file;
            }
            self.shared.emit(|| event);
        }
    }

    /// Encodes the commit indexes that have advanced, as many as fit into one write. The rest wait for the next
    /// write.
    fn put_pending_commit_hints(&mut self, groups: &mut BTreeSet<u64>) {
        while (self.buf.len() as u64) < self.shared.config.file_bytes / 2 {
            let Some((_, group)) = locked(&self.shared.pending_commit_hints).pop_first() else { return };
            let committed =
                Some(group.lock()).filter(|state| !state.deleted).and_then(|state| state.committed);
            if let Some(upto) = committed {
                let group_index_term = [group.group, upto.index, upto.term];
                self.put_frame(UnencodedFrame::new(FrameKind::Committed, group_index_term, Bytes::new()));
                self.defer_event(|| WalEvent::CommittedDurable { owner: group.owner(), upto });
                groups.insert(group.group);
            }
        }
    }

    /// Appends one frame to the write buffer.
    fn put_frame(&mut self, frame: UnencodedFrame) {
        let UnencodedFrame { kind, flags, group_index_term: [group, index, term], body, crc, use_page_cache } =
            frame;
        let body_len = u32::try_from(body.len()).unwrap_or(u32::MAX);
        assert!(body_len < u32::MAX, "body length must have been limited to half a file on append");
        let body_crc = crc.unwrap_or_else(|| crc32c::crc32c(&body));
        let header = FrameHeader { body_len, kind, flags, lsn: self.next_lsn, group, index, term, body_crc };
        self.next_lsn += 1;
        self.buf.put(&header.encode(self.salt), body, use_page_cache);
    }

    fn put_pad(&mut self) {
        let remaining = BLOCK_SIZE - self.buf.len() % BLOCK_SIZE;
        let pad_len = match remaining {
            BLOCK_SIZE => return,
            remaining if remaining < FRAME_HEADER_LEN => remaining + BLOCK_SIZE,
            remaining => remaining,
        };
        let zeros = vec![0; pad_len - FRAME_HEADER_LEN];
        self.put_frame(UnencodedFrame::new(FrameKind::Pad, [0; 3], zeros));
        assert!(self.buf.len().is_multiple_of(BLOCK_SIZE), "the next write must start on a block boundary");
    }
}
