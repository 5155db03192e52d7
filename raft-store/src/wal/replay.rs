//! Replays the frames of the write-ahead log in LSN order on top of the newest checkpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use disk::DiskError;
use disk::mutant::{self, Mutant};
use uuid::Uuid;

use super::config::WalConfig;
use super::error::WalError;
use super::frame::{BLOCK, FileHeader, FrameHeader, FrameKind, GroupStart};
use super::group::{Group, GroupState, Place, Slot};
use super::group_replay::GroupReplay;
use super::recovered::RecoveryReport;
use super::scan::{Candidate, FileImage};
use crate::checkpoint::{Checkpoint, CheckpointGroup};
use crate::entry;
use crate::types::LogPosition;

/// A range of lost LSNs that has not been attributed to any group yet.
struct Gap {
    from: u64,
    to: u64,
}

pub(super) struct Replay {
    pub(super) expected: u64,
    base_lsn: u64,
    groups: BTreeMap<u64, GroupReplay>,
    gaps: Vec<Gap>,
    /// The groups that lost frames.
    damaged: BTreeSet<u64>,
    all_damaged: bool,
    cache_left: u64,
    ticket: u64,
    /// The offset of the last write in the current file. All earlier writes are proven to be durable.
    pub(super) last_write: u64,
    pub(super) report: RecoveryReport,
}

impl Replay {
    pub(super) fn new(base: Option<&Checkpoint>, config: &WalConfig, report: RecoveryReport) -> Self {
        let groups = base.into_iter().flat_map(|base| base.groups.values());
        Self {
            expected: 1,
            base_lsn: base.map_or(0, |base| base.lsn),
            groups: groups.map(|group| (group.group, GroupReplay::new(group.clone()))).collect(),
            gaps: Vec::new(),
            damaged: BTreeSet::new(),
            all_damaged: false,
            cache_left: config.tail_cache_bytes,
            ticket: 0,
            last_write: 0,
            report,
        }
    }

    /// Determines the LSN at which replay starts, and checks that the existing files go back far enough.
    pub(super) fn begin(
        &mut self,
        base: Option<&Checkpoint>,
        headers: &[(u64, Option<FileHeader>)],
    ) -> Result<(), WalError> {
        let first = headers.iter().find_map(|(_, header)| header.map(|header| header.first_lsn));
        match (base, first) {
            (None, Some(first)) if first > 1 => {
                let reason = "no checkpoint is readable and older WAL files have already been released";
                Err(WalError::Unrecoverable { reason })
            }
            (None, None) if !headers.is_empty() && self.report.damaged_checkpoints > 0 => {
                Err(WalError::Unrecoverable { reason: "no checkpoint and no WAL file is readable" })
            }
            (None, _) => Ok(()),
            (Some(base), first) => {
                // Older files may still exist because the older checkpoint needs them.
                self.expected = first.map_or(base.floor_lsn, |first| first.min(base.floor_lsn)).max(1);
                if headers.is_empty() {
                    // The WAL file that the checkpoint refers to is missing, as are all later files.
                    self.all_damaged = true;
                    self.report.lost.push((base.floor_lsn, base.lsn.saturating_add(1)));
                    self.expected = base.lsn.saturating_add(1);
                }
                Ok(())
            }
        }
    }

    /// Advances to a file that starts at `first_lsn`. Any earlier frames that have not been seen are recorded
    /// as lost.
    pub(super) fn jump_to(&mut self, first: u64) {
        if first > self.expected {
            self.gap(self.expected, first);
        }
        self.expected = self.expected.max(first);
    }

    /// Handles a file without a readable header. This is always corruption, because the header is synced
    /// before the file gets its final name.
    pub(super) fn lost_file(&mut self, next_first: Option<u64>) {
        self.all_damaged = true;
        let next = next_first.unwrap_or_else(|| self.expected.max(self.base_lsn.saturating_add(1)));
        self.report.lost.push((self.expected, next));
        self.expected = self.expected.max(next);
    }

    fn gap(&mut self, from: u64, to: u64) {
        self.report.lost.push((from, to));
        self.gaps.push(Gap { from, to });
    }

    /// Replays one file and returns the offset at which its frames end.
    pub(super) fn file(
        &mut self,
        image: &mut FileImage,
        header: FileHeader,
        next_first: Option<u64>,
    ) -> Result<usize, DiskError> {
        let mut position = BLOCK;
        self.last_write = BLOCK as u64;
        let sealed = |expected: u64| next_first.is_some_and(|next| expected >= next);
        while !sealed(self.expected) {
            let found = image.frame(position, header.salt)?;
            if let Candidate::Good(frame) = found
                && frame.lsn == self.expected
            {
                self.good(image, header.seq, position, &frame)?;
                position += frame.total_len();
                continue;
            }
            let proven = next_first.is_some()
                || (!mutant::on(Mutant::DamageAsTornTail)
                    && image.proves_durable(position, header.salt, self.expected)?);
            if !proven {
                self.report.torn_tail |= !matches!(found, Candidate::Bad) || has_bytes(image, position)?;
                break;
            }
            position = self.damage(image, header, position, next_first)?;
        }
        Ok(position.min(image.length()))
    }

    /// Repairs or skips the corrupt frame at `position` and returns the offset at which replay continues.
    fn damage(
        &mut self,
        image: &mut FileImage,
        header: FileHeader,
        position: usize,
        next_first: Option<u64>,
    ) -> Result<usize, DiskError> {
        let lsn = self.expected;
        let mut found = image.frame(position, header.salt)?;
        if found == Candidate::Bad {
            found = image.mend(position, header.salt, lsn)?;
            self.report.mended_frames += u64::from(matches!(found, Candidate::Good(_)));
        }
        match found {
            Candidate::Good(frame) if frame.lsn == lsn => {
                self.good(image, header.seq, position, &frame)?;
                return Ok(position + frame.total_len());
            }
            Candidate::BadBody(frame) if frame.lsn == lsn => {
                self.bad_body(&frame);
                return Ok(position + frame.total_len());
            }
            _ => {}
        }
        let end = next_first.unwrap_or(u64::MAX);
        match image.next_frame(position, header.salt, lsn + 1..end)? {
            Some((at, frame)) => {
                self.gap(lsn, frame.lsn);
                self.expected = frame.lsn;
                Ok(at)
            }
            None => {
                // All frames up to the next file are lost. If there is no next file, nothing proves that
                // frames were lost.
                self.gap(lsn, next_first.unwrap_or(lsn));
                self.expected = next_first.unwrap_or(lsn);
                Ok(image.length())
            }
        }
    }

    /// Handles a frame that has a valid header but a corrupt body.
    fn bad_body(&mut self, frame: &FrameHeader) {
        self.report.lost.push((frame.lsn, frame.lsn + 1));
        self.expected = frame.lsn + 1;
        match frame.kind {
            FrameKind::Entry => {
                if let Some(group) = self.live(frame) {
                    group.lost.insert(frame.index, frame.term);
                }
            }
            FrameKind::Vote => {
                if let Some(group) = self.live(frame) {
                    group.vote_lost = true;
                }
            }
            FrameKind::GroupCreate => {
                self.damaged.insert(frame.group);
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
    fn live(&mut self, frame: &FrameHeader) -> Option<&mut GroupReplay> {
        self.groups.get_mut(&frame.group).filter(|group| frame.lsn > group.base.created_lsn)
    }

    fn good(
        &mut self,
        image: &mut FileImage,
        seq: u64,
        position: usize,
        frame: &FrameHeader,
    ) -> Result<(), DiskError> {
        self.expected = frame.lsn + 1;
        self.report.frames += 1;
        match frame.kind {
            FrameKind::GroupStart => {
                self.last_write = position as u64;
                let start = GroupStart::decode(image.body(position, frame)?);
                self.attribute_gaps(frame.lsn, start.as_ref());
            }
            FrameKind::Pad => {}
            FrameKind::Entry => {
                let place = Place { file: seq, offset: position as u64 };
                self.entry(image, position, frame, place)?;
            }
            FrameKind::GroupCreate => self.create(frame, image.body(position, frame)?),
            FrameKind::GroupDelete => {
                if frame.lsn > self.base_lsn {
                    self.groups.remove(&frame.group);
                    self.damaged.remove(&frame.group);
                }
            }
            FrameKind::Vote => {
                let vote = entry::decode_vote(&mut image.body(position, frame)?);
                let newer = frame.lsn > self.base_lsn;
                if let (Some(group), Ok(vote)) = (self.live(frame), vote) {
                    group.vote_lost = false;
                    if newer {
                        group.base.vote = Some(vote);
                    }
                }
            }
            FrameKind::Truncate => {
                if let Some(group) = self.live(frame) {
                    group.truncate(frame.index);
                }
            }
            FrameKind::Purge | FrameKind::Committed => {
                let upto = LogPosition { term: frame.term, index: frame.index };
                if let Some(group) = self.live(frame) {
                    group.advance(frame.kind, upto);
                }
            }
        }
        Ok(())
    }

    /// Attributes lost frames to their groups, using the group list in a later `WriteStart` frame.
    fn attribute_gaps(&mut self, lsn: u64, start: Option<&GroupStart>) {
        for gap in std::mem::take(&mut self.gaps) {
            let listed = start
                .filter(|start| start.previous_first_lsn != 0 && start.previous_first_lsn <= gap.from)
                .filter(|_| gap.to <= lsn)
                .and_then(|start| start.previous_groups.as_ref());
            match listed {
                Some(groups) => self.damaged.extend(groups),
                None => self.all_damaged = true,
            }
        }
    }

    fn create(&mut self, frame: &FrameHeader, mut body: &[u8]) {
        if frame.lsn <= self.base_lsn {
            return;
        }
        let (Ok(replica), Some((topic, mut rest))) = (body.try_get_u64_le(), body.split_first_chunk::<16>())
        else {
            return;
        };
        let created = CheckpointGroup {
            group: frame.group,
            replica,
            topic: Uuid::from_bytes(*topic),
            partition: rest.try_get_u32_le().unwrap_or(0),
            created_lsn: frame.lsn,
            vote: None,
            purged: None,
            committed: None,
            mark: None,
            damaged: false,
        };
        self.damaged.remove(&frame.group);
        self.groups.insert(frame.group, GroupReplay::new(created));
    }

    fn entry(
        &mut self,
        image: &mut FileImage,
        position: usize,
        frame: &FrameHeader,
        place: Place,
    ) -> Result<(), DiskError> {
        self.ticket += 1;
        let (ticket, cache_left) = (self.ticket, self.cache_left);
        let Some(group) = self.live(frame).filter(|group| !group.behind_base(frame.index)) else {
            return Ok(());
        };
        let mut slot = Slot {
            term: frame.term,
            ticket,
            place: Some(place),
            payload: None,
            kind: frame.payload_kind(),
            body_len: frame.body_len,
            body_crc: frame.body_crc,
        };
        let applied = group.base.mark.map(|mark| mark.applied.index);
        if applied.is_none_or(|applied| frame.index > applied) && slot.cost() <= cache_left {
            let body = Bytes::copy_from_slice(image.body(position, frame)?);
            slot.payload = entry::decode_payload(slot.kind, body).ok();
        }
        let cost = if slot.payload.is_some() { slot.cost() } else { 0 };
        group.insert(frame, slot);
        self.cache_left -= cost;
        Ok(())
    }

    pub(super) fn finish(mut self) -> (BTreeMap<u64, Arc<Group>>, u64, RecoveryReport) {
        if !self.gaps.is_empty() {
            self.all_damaged = true;
        }
        let mut groups = BTreeMap::new();
        for id in self.damaged.iter().filter(|id| !self.groups.contains_key(id)) {
            // The frame that created the group was lost, so its replica ID is unknown. The group must not
            // restart as if it were new.
            let state = GroupState { damaged: true, created_lsn: 1, ..GroupState::default() };
            groups.insert(*id, Arc::new(Group::new(*id, 0, Uuid::nil(), 0, state)));
        }
        for (id, replay) in self.groups {
            let damaged = self.all_damaged || self.damaged.contains(&id);
            groups.insert(id, Arc::new(replay.finish(damaged, self.report.damaged_checkpoints > 0)));
        }
        let damaged = groups.values().filter(|group| group.lock().damaged).map(|group| group.group);
        self.report.damaged_groups = damaged.collect();
        (groups, self.ticket + 1, self.report)
    }
}

/// Returns `true` if the block at `position` contains any non-zero byte.
fn has_bytes(image: &mut FileImage, position: usize) -> Result<bool, DiskError> {
    Ok(image.bytes(position, BLOCK)?.iter().any(|byte| *byte != 0))
}
