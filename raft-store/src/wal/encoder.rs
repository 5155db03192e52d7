//! Encodes requests into the frames of the next write, preserving the request order within each group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use disk::memory_len;
use disk::mutant::{self, Mutant};

use super::frame::{self, BLOCK, FRAME_HEADER, FrameHeader, FrameKind, GroupStart};
use super::group::Group;
use super::queue::{Op, Request};
use super::shared::Shared;
use super::write_buffer::{LARGE, WriteBuffer};
use crate::entry;
use crate::observe::WalEvent;
use crate::types::LogPosition;

/// Limits on the group list in a `WriteStart` frame: the maximum number of groups, and the divisor that caps
/// the list at a fraction of the file size.
const LISTED_MAX: u64 = 8192;
const LISTED_FILE_PART: u64 = 64;

/// An encoded entry and the offset of its frame within the pending write.
pub(super) struct Placed {
    pub(super) group: Arc<Group>,
    pub(super) index: u64,
    pub(super) ticket: u64,
    pub(super) offset: u64,
    pub(super) relocated: bool,
}

/// A batch of requests that has been encoded into the write buffer but not written to a file yet.
pub(super) struct Unwritten {
    pub(super) requests: Vec<Request>,
    pub(super) first_lsn: u64,
    /// Number of frames encoded for Raft groups, excluding the `WriteStart` and `Pad` frames.
    pub(super) frames: usize,
    pub(super) placed: Vec<Placed>,
    pub(super) groups: BTreeSet<u64>,
}

/// The contents of a frame before it is encoded.
struct Frame {
    kind: FrameKind,
    flags: u8,
    /// The group ID, Raft index and Raft term.
    about: [u64; 3],
    body: Bytes,
    /// The checksum of the body, if it has already been computed.
    crc: Option<u32>,
    /// Whether a large body is written through the page cache.
    is_cached: bool,
}

impl Frame {
    fn new(kind: FrameKind, about: [u64; 3], body: impl Into<Bytes>) -> Self {
        Self { kind, flags: 0, about, body: body.into(), crc: None, is_cached: true }
    }
}

/// Assigns LSNs to frames and appends them to the buffer of the next write.
pub(super) struct Encoder {
    shared: Arc<Shared>,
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
    /// Recently written groups that may have an unwritten commit index. It is written with the next
    /// durability marker.
    touched: BTreeMap<u64, Arc<Group>>,
    /// Events to send to the observer once the write is durable.
    untold: Vec<WalEvent>,
}

impl Encoder {
    pub(super) fn new(shared: &Arc<Shared>, next_lsn: u64) -> Self {
        assert!(next_lsn > 0, "LSNs must start at 1");
        Self {
            shared: Arc::clone(shared),
            buf: WriteBuffer::with_capacity(256 << 10),
            salt: 0,
            is_direct: false,
            next_lsn,
            previous_first_lsn: 0,
            previous_groups: Some(BTreeSet::new()),
            touched: BTreeMap::new(),
            untold: Vec::new(),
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
    pub(super) fn encode(&mut self, requests: Vec<Request>, salt: u64, durable_lsn: u64) -> Unwritten {
        assert_eq!(self.buf.len(), 0, "the previous write must finish before the next one is encoded");
        self.salt = salt;
        let first_lsn = self.next_lsn;
        self.put_group_start(durable_lsn);
        let mut placed = Vec::with_capacity(requests.len());
        let mut groups = BTreeSet::new();
        let ops = || requests.iter().map(|request| &request.op);
        let is_large_own =
            |op: &&Op| matches!(op, Op::Entry { is_own: true, body, .. } if body.len() >= LARGE);
        let last: BTreeSet<_> = ops().filter(is_large_own).map(Op::group).collect();
        let is_last = |op: &&Op| last.contains(&op.group());
        for op in ops().filter(|op| !is_last(op)).chain(ops().filter(is_last)) {
            self.put_op(op, &mut placed, &mut groups);
        }
        if requests.is_empty() {
            self.put_owed_hints(&mut groups);
        }
        let frames = memory_len(self.next_lsn - first_lsn) - 1;
        self.put_pad();
        Unwritten { requests, first_lsn, frames, placed, groups }
    }

    /// Clears the buffer after it has been written, and remembers which groups had frames in it.
    pub(super) fn wrote(&mut self, first_lsn: u64, groups: BTreeSet<u64>) {
        let most = LISTED_MAX.min(self.shared.config.file_bytes / LISTED_FILE_PART / 8);
        self.previous_first_lsn = first_lsn;
        self.previous_groups = (groups.len() as u64 <= most).then_some(groups);
        self.buf.clear();
    }

    fn put_group_start(&mut self, durable_lsn: u64) {
        let start = GroupStart {
            durable_lsn,
            previous_first_lsn: self.previous_first_lsn,
            previous_groups: self.previous_groups.as_ref().map(|groups| groups.iter().copied().collect()),
        };
        let mut body = Vec::new();
        start.encode(&mut body);
        self.put(Frame::new(FrameKind::GroupStart, [0; 3], body));
    }

    fn put_op(&mut self, op: &Op, placed: &mut Vec<Placed>, groups: &mut BTreeSet<u64>) {
        match op {
            Op::Entry { group, index, term, kind, ticket, body, crc, relocated, is_own } => {
                if *relocated && group.lock().slot(*index).is_none_or(|slot| slot.ticket != *ticket) {
                    // The entry was truncated or purged in the meantime. Writing it now would resurrect it
                    // during the next recovery.
                    return;
                }
                self.put_hint(group, groups);
                let offset = self.buf.len() as u64;
                let flags = frame::entry_flags(*kind, *relocated);
                let about = [group.group, *index, *term];
                let (body, is_cached) = (body.clone(), *is_own || !self.is_direct);
                self.put(Frame { kind: FrameKind::Entry, flags, about, body, crc: Some(*crc), is_cached });
                self.owe(|| WalEvent::EntryDurable {
                    of: group.of(),
                    position: LogPosition { term: *term, index: *index },
                    digest: entry::digest(*kind, *crc),
                    // Filled in by `emit_durable_events` once the file is known.
                    file: 0,
                    relocated: *relocated,
                });
                placed.push(Placed {
                    group: Arc::clone(group),
                    index: *index,
                    ticket: *ticket,
                    offset,
                    relocated: *relocated,
                });
                self.touch(group, groups);
            }
            Op::Vote { .. } if mutant::on(Mutant::VoteNotPersisted) => {}
            Op::Vote { group, vote } => {
                let mut body = Vec::with_capacity(entry::VOTE_LEN);
                entry::encode_vote(vote, &mut body);
                assert_eq!(
                    body.len(),
                    entry::VOTE_LEN,
                    "an encoded vote must have the length that recovery expects"
                );
                self.put(Frame::new(FrameKind::Vote, [group.group, 0, vote.leader_id.term], body));
                self.owe(|| WalEvent::VoteDurable { of: group.of(), vote: *vote });
                self.touch(group, groups);
            }
            Op::Truncate { .. } if mutant::on(Mutant::TruncateNotPersisted) => {}
            Op::Truncate { group, from } => {
                self.put(Frame::new(FrameKind::Truncate, [group.group, *from, 0], Bytes::new()));
                self.owe(|| WalEvent::TruncateDurable { of: group.of(), from: *from });
                self.touch(group, groups);
            }
            Op::Purge { group, upto } => {
                self.put(Frame::new(FrameKind::Purge, [group.group, upto.index, upto.term], Bytes::new()));
                self.touch(group, groups);
            }
            Op::Create { group } => {
                let lsn = self.next_lsn;
                let mut body = group.replica.to_le_bytes().to_vec();
                body.extend_from_slice(group.topic.as_bytes());
                body.extend_from_slice(&group.partition.to_le_bytes());
                self.put(Frame::new(FrameKind::GroupCreate, [group.group, 0, 0], body));
                group.lock().created_lsn = lsn;
                self.owe(|| WalEvent::Created { of: group.of() });
                self.touch(group, groups);
            }
            Op::Delete { group } => {
                let body = group.replica.to_le_bytes().to_vec();
                self.put(Frame::new(FrameKind::GroupDelete, [group.group, 0, 0], body));
                self.shared.note(|| WalEvent::Deleting { of: group.of() });
                self.owe(|| WalEvent::Deleted { of: group.of() });
                groups.insert(group.group);
                self.touched.remove(&group.group);
            }
            Op::Barrier | Op::Snapshot { .. } => {}
        }
    }

    fn touch(&mut self, group: &Arc<Group>, groups: &mut BTreeSet<u64>) {
        if groups.insert(group.group) {
            self.touched.insert(group.group, Arc::clone(group));
        }
    }

    /// Encodes a `Committed` frame if the group's commit index is newer than the one recorded in the WAL.
    fn put_hint(&mut self, group: &Arc<Group>, groups: &mut BTreeSet<u64>) {
        let committed = {
            let mut state = group.lock();
            if !state.hint_owed || state.deleted {
                return;
            }
            state.hint_owed = false;
            state.committed
        };
        if let Some(upto) = committed {
            let about = [group.group, upto.index, upto.term];
            self.put(Frame::new(FrameKind::Committed, about, Bytes::new()));
            self.owe(|| WalEvent::CommittedDurable { of: group.of(), upto });
            groups.insert(group.group);
        }
    }

    /// Queues an event to be emitted once the write is durable.
    fn owe(&mut self, event: impl FnOnce() -> WalEvent) {
        // With fsync disabled, no write is ever known to be durable.
        if self.shared.config.observer.listens() && self.shared.config.fsync {
            self.untold.push(event());
        }
    }

    /// Emits the deferred events for the write that has just become durable in `file`.
    pub(super) fn tell(&mut self, file: u64) {
        for mut event in self.untold.drain(..) {
            if let WalEvent::EntryDurable { file: of_entry, .. } = &mut event {
                *of_entry = file;
            }
            self.shared.note(|| event);
        }
    }

    /// Encodes the commit indexes of recently written groups, as many as fit into one write. The rest are
    /// written with the next durability marker.
    fn put_owed_hints(&mut self, groups: &mut BTreeSet<u64>) {
        let most = self.shared.config.file_bytes / 2;
        while (self.buf.len() as u64) < most
            && let Some((_, group)) = self.touched.pop_first()
        {
            self.put_hint(&group, groups);
        }
    }

    /// Appends one frame to the write buffer.
    fn put(&mut self, frame: Frame) {
        let Frame { kind, flags, about: [group, index, term], body, crc, is_cached } = frame;
        let body_len = u32::try_from(body.len()).unwrap_or(u32::MAX);
        assert!(body_len < u32::MAX, "body length must have been limited to half a file on append");
        let body_crc = crc.unwrap_or_else(|| crc32c::crc32c(&body));
        let header = FrameHeader { body_len, kind, flags, lsn: self.next_lsn, group, index, term, body_crc };
        self.next_lsn += 1;
        self.buf.put(&header.encode(self.salt), body, is_cached);
    }

    fn put_pad(&mut self) {
        let rest = BLOCK - self.buf.len() % BLOCK;
        let room = match rest {
            BLOCK => return,
            rest if rest < FRAME_HEADER => rest + BLOCK,
            rest => rest,
        };
        let zeros = vec![0; room - FRAME_HEADER];
        self.put(Frame::new(FrameKind::Pad, [0; 3], zeros));
        assert!(self.buf.len().is_multiple_of(BLOCK), "the next write must start on a block boundary");
    }
}
