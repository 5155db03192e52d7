//! Replays the frames of the write-ahead log in LSN order on top of the newest checkpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use disk::DiskError;
use mutant::Mutant;
use uuid::Uuid;

use super::config::WalConfig;
use super::error::WalError;
use super::file_format::{BLOCK_SIZE, FileHeader, FrameHeader, FrameKind, WriteStartFrameBody};
use super::frame_scanner::{FileScanner, ScannedFrame};
use super::group_replay::GroupReplayState;
use super::group_state::{EntrySlot, FrameLocation, WalGroup, WalGroupState};
use super::recovery_result::RecoveryReport;
use crate::checkpoint_format::{CheckpointedGroupState, WalCheckpoint};
use crate::raft_type_codec;
use crate::types::LogPosition;
use crate::wal_event_observer::GroupReplicaId;

/// A range of lost LSNs that has not been attributed to any group yet.
struct LsnGap {
    from: u64,
    to: u64,
}

pub(super) struct WalReplayState {
    pub(super) next_lsn: u64,
    base_lsn: u64,
    groups: BTreeMap<u64, GroupReplayState>,
    gaps: Vec<LsnGap>,
    /// The groups that lost frames.
    corrupt_groups: BTreeSet<u64>,
    all_corrupt: bool,
    cache_bytes_left: u64,
    append_id: u64,
    /// The offset of the last write in the current file. All earlier writes are proven to be durable.
    pub(super) last_write_offset: u64,
    pub(super) report: RecoveryReport,
}

impl WalReplayState {
    pub(super) fn new(base: Option<&WalCheckpoint>, config: &WalConfig, report: RecoveryReport) -> Self {
        let groups = base.into_iter().flat_map(|base| base.groups.values());
        Self {
            next_lsn: 1,
            base_lsn: base.map_or(0, |base| base.lsn),
            groups: groups.map(|group| (group.group, GroupReplayState::new(group.clone()))).collect(),
            gaps: Vec::new(),
            corrupt_groups: BTreeSet::new(),
            all_corrupt: false,
            cache_bytes_left: config.tail_cache_bytes,
            append_id: 0,
            last_write_offset: 0,
            report,
        }
    }

    /// Determines the LSN at which replay starts, and checks that the existing files go back far enough.
    pub(super) fn find_start(
        &mut self,
        base: Option<&WalCheckpoint>,
        headers: &[(u64, Option<FileHeader>)],
    ) -> Result<(), WalError> {
        let first_lsn = headers.iter().find_map(|(_, header)| header.map(|header| header.first_lsn));
        match (base, first_lsn) {
            (None, Some(first_lsn)) if first_lsn > 1 => {
                let reason = "no checkpoint is readable and older WAL files have already been released";
                Err(WalError::Unrecoverable { reason })
            }
            (None, None) if !headers.is_empty() && self.report.corrupt_checkpoints > 0 => {
                Err(WalError::Unrecoverable { reason: "no checkpoint and no WAL file is readable" })
            }
            (None, _) => Ok(()),
            (Some(base), first_lsn) => {
                // Older files may still exist because the older checkpoint needs them.
                self.next_lsn = first_lsn
                    .map_or(base.oldest_needed_lsn, |first_lsn| first_lsn.min(base.oldest_needed_lsn))
                    .max(1);
                if headers.is_empty() {
                    // The WAL file that the checkpoint refers to is missing, as are all later files.
                    self.all_corrupt = true;
                    self.report.lost_ranges.push((base.oldest_needed_lsn, base.lsn.saturating_add(1)));
                    self.next_lsn = base.lsn.saturating_add(1);
                }
                Ok(())
            }
        }
    }

    /// Advances to a file that starts at `first_lsn`. Any earlier frames that have not been seen are recorded
    /// as lost.
    pub(super) fn advance_to(&mut self, first_lsn: u64) {
        if first_lsn > self.next_lsn {
            self.record_gap(self.next_lsn, first_lsn);
        }
        self.next_lsn = self.next_lsn.max(first_lsn);
    }

    /// Handles a file without a readable header. This is always corruption, because the header is synced
    /// before the file gets its final name.
    pub(super) fn skip_unreadable_file(&mut self, next_file_lsn: Option<u64>) {
        self.all_corrupt = true;
        let next = next_file_lsn.unwrap_or_else(|| self.next_lsn.max(self.base_lsn.saturating_add(1)));
        self.report.lost_ranges.push((self.next_lsn, next));
        self.next_lsn = self.next_lsn.max(next);
    }

    fn record_gap(&mut self, from: u64, to: u64) {
        self.report.lost_ranges.push((from, to));
        self.gaps.push(LsnGap { from, to });
    }

    /// Replays one file and returns the offset at which its frames end.
    pub(super) fn replay_file(
        &mut self,
        scanner: &mut FileScanner,
        header: FileHeader,
        next_file_lsn: Option<u64>,
    ) -> Result<usize, DiskError> {
        let mut position = BLOCK_SIZE;
        self.last_write_offset = BLOCK_SIZE as u64;
        let reached_next_file = |next_lsn: u64| next_file_lsn.is_some_and(|next| next_lsn >= next);
        while !reached_next_file(self.next_lsn) {
            let candidate = scanner.read_frame(position, header.salt)?;
            if let ScannedFrame::Valid(frame) = candidate
                && frame.lsn == self.next_lsn
            {
                self.apply_frame(scanner, header.seq, position, &frame)?;
                position += frame.total_len();
                continue;
            }
            let was_durable = next_file_lsn.is_some()
                || (!mutant::is_active(Mutant::CorruptionAsTornTail)
                    && scanner.proves_durable(position, header.salt, self.next_lsn)?);
            if !was_durable {
                self.report.torn_tail |=
                    !matches!(candidate, ScannedFrame::Invalid) || has_nonzero_bytes(scanner, position)?;
                break;
            }
            position = self.handle_corruption(scanner, header, position, next_file_lsn)?;
        }
        Ok(position.min(scanner.length()))
    }

    /// Repairs or skips the corrupt frame at `position` and returns the offset at which replay continues.
    fn handle_corruption(
        &mut self,
        scanner: &mut FileScanner,
        header: FileHeader,
        position: usize,
        next_file_lsn: Option<u64>,
    ) -> Result<usize, DiskError> {
        let lsn = self.next_lsn;
        let mut candidate = scanner.read_frame(position, header.salt)?;
        if candidate == ScannedFrame::Invalid {
            candidate = scanner.repair_header(position, header.salt, lsn)?;
            self.report.repaired_frames += u64::from(matches!(candidate, ScannedFrame::Valid(_)));
        }
        match candidate {
            ScannedFrame::Valid(frame) if frame.lsn == lsn => {
                self.apply_frame(scanner, header.seq, position, &frame)?;
                return Ok(position + frame.total_len());
            }
            ScannedFrame::CorruptBody(frame) if frame.lsn == lsn => {
                self.handle_corrupt_body(&frame);
                return Ok(position + frame.total_len());
            }
            _ => {}
        }
        let end = next_file_lsn.unwrap_or(u64::MAX);
        match scanner.next_frame(position, header.salt, lsn + 1..end)? {
            Some((offset, frame)) => {
                self.record_gap(lsn, frame.lsn);
                self.next_lsn = frame.lsn;
                Ok(offset)
            }
            None => {
                // All frames up to the next file are lost. If there is no next file, nothing proves that
                // frames were lost.
                self.record_gap(lsn, next_file_lsn.unwrap_or(lsn));
                self.next_lsn = next_file_lsn.unwrap_or(lsn);
                Ok(scanner.length())
            }
        }
    }

    /// Handles a frame that has a valid header but a corrupt body.
    fn handle_corrupt_body(&mut self, frame: &FrameHeader) {
        self.report.lost_ranges.push((frame.lsn, frame.lsn + 1));
        self.next_lsn = frame.lsn + 1;
        match frame.kind {
            FrameKind::Entry => {
                if let Some(group) = self.live_group(frame) {
                    group.lost_entries.insert(frame.index, frame.term);
                }
            }
            FrameKind::Vote => {
                if let Some(group) = self.live_group(frame) {
                    group.vote_lost = true;
                }
            }
            FrameKind::GroupCreate => {
                self.corrupt_groups.insert(frame.group);
            }
            FrameKind::GroupDelete if frame.lsn > self.base_lsn => {
                self.groups.remove(&frame.group);
            }
            // A `WriteStart` frame only loses its value as proof of durability, a `Pad` frame has no content,
            // and the remaining kinds have no body.
            _ => {}
        }
    }

    /// Returns the group that the frame belongs to, unless the group no longer exists or was created after
    /// the frame.
    fn live_group(&mut self, frame: &FrameHeader) -> Option<&mut GroupReplayState> {
        self.groups.get_mut(&frame.group).filter(|group| frame.lsn > group.base.created_lsn)
    }

    fn apply_frame(
        &mut self,
        scanner: &mut FileScanner,
        seq: u64,
        position: usize,
        frame: &FrameHeader,
    ) -> Result<(), DiskError> {
        self.next_lsn = frame.lsn + 1;
        self.report.frames += 1;
        match frame.kind {
            FrameKind::WriteStart => {
                self.last_write_offset = position as u64;
                let start = WriteStartFrameBody::decode(scanner.read_body(position, frame)?);
                self.attribute_gaps(frame.lsn, start.as_ref());
            }
            FrameKind::Pad => {}
            FrameKind::Entry => {
                let location = FrameLocation { file: seq, offset: position as u64 };
                self.apply_entry(scanner, position, frame, location)?;
            }
            FrameKind::GroupCreate => self.apply_group_create(frame, scanner.read_body(position, frame)?),
            FrameKind::GroupDelete => {
                if frame.lsn > self.base_lsn {
                    self.groups.remove(&frame.group);
                    self.corrupt_groups.remove(&frame.group);
                }
            }
            FrameKind::Vote => {
                let vote = raft_type_codec::decode_vote(&mut scanner.read_body(position, frame)?);
                let after_checkpoint = frame.lsn > self.base_lsn;
                if let (Some(group), Ok(vote)) = (self.live_group(frame), vote) {
                    group.vote_lost = false;
                    if after_checkpoint {
                        group.base.vote = Some(vote);
                    }
                }
            }
            FrameKind::Truncate => {
                if let Some(group) = self.live_group(frame) {
                    group.truncate(frame.index);
                }
            }
            FrameKind::Purge | FrameKind::Committed => {
                let upto = LogPosition { term: frame.term, index: frame.index };
                if let Some(group) = self.live_group(frame) {
                    group.advance_purged_or_committed(frame.kind, upto);
                }
            }
        }
        Ok(())
    }

    /// Attributes lost frames to their groups, using the group list in a later `WriteStart` frame.
    fn attribute_gaps(&mut self, lsn: u64, start: Option<&WriteStartFrameBody>) {
        for gap in std::mem::take(&mut self.gaps) {
            let listed = start
                .filter(|start| start.previous_first_lsn != 0 && start.previous_first_lsn <= gap.from)
                .filter(|_| gap.to <= lsn)
                .and_then(|start| start.previous_groups.as_ref());
            match listed {
                Some(groups) => self.corrupt_groups.extend(groups),
                None => self.all_corrupt = true,
            }
        }
    }

    fn apply_group_create(&mut self, frame: &FrameHeader, mut body: &[u8]) {
        if frame.lsn <= self.base_lsn {
            return;
        }
        let (Ok(replica), Some((topic, mut rest))) = (body.try_get_u64_le(), body.split_first_chunk::<16>())
        else {
            return;
        };
        let created = CheckpointedGroupState {
            group: frame.group,
            replica,
            topic: Uuid::from_bytes(*topic),
            partition: rest.try_get_u32_le().unwrap_or(0),
            created_lsn: frame.lsn,
            vote: None,
            purged: None,
            committed: None,
            flush_mark: None,
            corrupt: false,
        };
        self.corrupt_groups.remove(&frame.group);
        self.groups.insert(frame.group, GroupReplayState::new(created));
    }

    fn apply_entry(
        &mut self,
        scanner: &mut FileScanner,
        position: usize,
        frame: &FrameHeader,
        location: FrameLocation,
    ) -> Result<(), DiskError> {
        self.append_id += 1;
        let (append_id, cache_bytes_left) = (self.append_id, self.cache_bytes_left);
        let Some(group) = self.live_group(frame).filter(|group| !group.is_purged_in_checkpoint(frame.index))
        else {
            return Ok(());
        };
        let mut slot = EntrySlot {
            term: frame.term,
            append_id,
            location: Some(location),
            payload: None,
            kind: frame.payload_kind(),
            body_len: frame.body_len,
            body_crc: frame.body_crc,
        };
        let applied = group.base.flush_mark.map(|mark| mark.applied.index);
        if applied.is_none_or(|applied| frame.index > applied) && slot.memory_size() <= cache_bytes_left {
            let body = Bytes::copy_from_slice(scanner.read_body(position, frame)?);
            slot.payload = raft_type_codec::decode_payload(slot.kind, body).ok();
        }
        let cost = if slot.payload.is_some() { slot.memory_size() } else { 0 };
        group.insert(frame, slot);
        self.cache_bytes_left -= cost;
        Ok(())
    }

    /// Applies a commit index from the end marker. Returns true if the replayed frames lack it.
    pub(super) fn apply_commit_hint(&mut self, owner: GroupReplicaId, upto: LogPosition) -> bool {
        let Some(group) = self.groups.get_mut(&owner.group) else { return false };
        let is_new = group.base.replica == owner.replica && !group.has_committed(upto);
        if is_new {
            group.advance_purged_or_committed(FrameKind::Committed, upto);
        }
        is_new
    }

    pub(super) fn finish(mut self) -> (BTreeMap<u64, Arc<WalGroup>>, u64, RecoveryReport) {
        if !self.gaps.is_empty() {
            self.all_corrupt = true;
        }
        let mut groups = BTreeMap::new();
        for id in self.corrupt_groups.iter().filter(|id| !self.groups.contains_key(id)) {
            // The frame that created the group was lost, so its replica ID is unknown. The group must not
            // restart as if it were new.
            let state = WalGroupState { corrupt: true, created_lsn: 1, ..WalGroupState::default() };
            groups.insert(*id, Arc::new(WalGroup::new(*id, 0, Uuid::nil(), 0, state)));
        }
        for (id, replay) in self.groups {
            let corrupt = self.all_corrupt || self.corrupt_groups.contains(&id);
            groups.insert(id, Arc::new(replay.finish(corrupt, self.report.corrupt_checkpoints > 0)));
        }
        let corrupt = groups.values().filter(|group| group.lock().corrupt).map(|group| group.group);
        self.report.corrupt_groups = corrupt.collect();
        (groups, self.append_id + 1, self.report)
    }
}

/// Returns `true` if the block at `position` contains any non-zero byte.
fn has_nonzero_bytes(scanner: &mut FileScanner, position: usize) -> Result<bool, DiskError> {
    Ok(scanner.read_bytes(position, BLOCK_SIZE)?.iter().any(|byte| *byte != 0))
}
