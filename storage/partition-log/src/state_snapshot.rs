//! `LogStateSnapshot`: the state of a log at one point in time, as stored in state files and snapshots.

use std::sync::Arc;

use mutant::Mutant;
use wire::ids::{LeaderEpoch, Offset, ProducerId};

use crate::leader_epochs::{EpochStart, LeaderEpochs};
use crate::producer_kind::ProducerKind;
use crate::producer_state::{
    MAX_TRACKED_BATCHES, ProducerBatchSequenceRange, ProducerEntry, ProducerStateTable,
};
use crate::remote_segment_list::{RemoteSegment, RemoteSegmentList};
use crate::segment_append_times::AppendTimeRange;

/// Format version for logs without compacted segments.
const VERSION: u8 = 1;
/// Format version for logs with compacted segments, which adds segment generations.
const VERSION_COMPACTED: u8 = 2;
/// Format version for logs that have used tiered storage, which adds the local start and remote segments.
const VERSION_TIERED: u8 = 3;
/// Format version for logs with skipped remote offsets.
const VERSION_SKIPPED: u8 = 4;
const EPOCH_LEN: usize = 12;
const SEGMENT_LEN: usize = 48;
const PRODUCER_LEN_MIN: usize = 19;
const BATCH_LEN: usize = 16;
/// Set in a producer's batch count for [`ProducerEntry::has_conflict`], which requires feature level 14.
const CONFLICT_FLAG: u8 = 0x80;
/// Set in a producer's batch count if its epoch names a [`ProducerKind`] that requires feature level 16.
const SDK_KIND_FLAG: u8 = 0x40;

/// The position at which recovery truncates the log. Everything after it was not synced or is not referenced
/// by the state, and is replayed from the WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveryPoint {
    /// Base offset of the active segment, or the log end offset if there is none.
    pub segment_base: Offset,
    /// Number of durable bytes in that segment.
    pub synced_len: u64,
}

/// The metadata of one segment in a state snapshot. All segments but the last are sealed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentInfo {
    /// Base offset.
    pub base: Offset,
    /// Offset after the last record.
    pub next: Offset,
    /// Length of the log file in bytes.
    pub len: u64,
    /// Largest record timestamp in Unix milliseconds, or `i64::MIN` if the segment is empty.
    pub max_timestamp: i64,
    /// CRC-32C of the log file.
    pub crc: u32,
    /// Number of index entries.
    pub index_entries: u32,
    /// CRC-32C of the offset index.
    pub index_crc: u32,
    /// CRC-32C of the time index.
    pub time_index_crc: u32,
    /// Append times of the records, or `None` if they were not recorded. Not part of the encoded state.
    pub append_times: Option<AppendTimeRange>,
    /// Replica-local compaction generation that wrote this segment, or 0 if compaction did not write it.
    pub generation: u32,
}

/// The state of a log at one point in time.
///
/// All integers are little endian. The enclosing file or frame carries the checksum.
///
/// | size | field |
/// |---|---|
/// | 1 | version = 1, 2 with generations, 3 with tiered storage, or 4 with skipped offsets |
/// | 8 | log start |
/// | 8 | next offset |
/// | 4 | count of epochs; then each: |
/// | 4 + 8 | epoch, its first offset |
/// | 4 | count of segments; then each: |
/// | 8 + 8 + 8 | first offset, offset after its last record, bytes of its log |
/// | 8 | largest timestamp |
/// | 4 + 4 + 4 + 4 | CRC-32C of the log, index entries, CRC-32C of the offset index, of the time index |
/// | 4 | since version 2: generation |
/// | 4 | count of producers, ascending by id; then each: |
/// | 8 + 2 + 8 | id, epoch, time of its last entry |
/// | 1 | count of batches, 1 to [`MAX_TRACKED_BATCHES`], plus 128 after a sequence conflict, plus 64 for an SDK's [`ProducerKind`]; then each: |
/// | 4 + 4 + 8 | content checksum if the top bit is set and otherwise first sequence, last sequence, base offset |
/// | 8 | since version 3: local start, or 0 if it is the log start |
/// | 8 + 8 | since version 3: revision of the remote segment list, local start that commands have set |
/// | 4 | since version 3: count of remote segments; then each [`RemoteSegment`] |
/// | 4 | since version 4: count of skipped ranges; then each: |
/// | 8 + 8 | first offset, offset after the last |
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogStateSnapshot {
    /// The first readable offset.
    pub log_start: Offset,
    /// The first offset that is readable from `segments`, if it is above `log_start`.
    pub local_start: Option<Offset>,
    /// The segments in remote storage.
    pub remote: Arc<RemoteSegmentList>,
    /// Offset of the next record.
    pub next_offset: Offset,
    /// Leader epochs.
    pub epochs: LeaderEpochs,
    /// Local segments, oldest first. Each starts where the previous one ends.
    pub segments: Vec<SegmentInfo>,
    /// Idempotent producers.
    pub producers: ProducerStateTable,
}

/// An error from decoding a state snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StateDecodeError {
    /// The state was written by a newer version.
    #[error(
        "unsupported partition state version {0}: this build reads versions {VERSION} to {VERSION_SKIPPED}"
    )]
    UnsupportedVersion(u8),
    /// The input ends too early.
    #[error("partition state is truncated")]
    Truncated,
    /// The input has extra bytes after the state.
    #[error("unexpected trailing bytes after the partition state")]
    TrailingBytes,
    /// The fields contradict each other.
    #[error("partition state is inconsistent: {0}")]
    Inconsistent(&'static str),
}

impl LogStateSnapshot {
    /// Returns the recovery point that corresponds to this state.
    #[must_use]
    pub fn recovery_point(&self) -> RecoveryPoint {
        self.segments.last().map_or(
            RecoveryPoint { segment_base: self.next_offset, synced_len: 0 },
            |active| RecoveryPoint { segment_base: active.base, synced_len: active.len },
        )
    }

    /// Encodes the state.
    ///
    /// # Panics
    /// If there are 2³² segments, epochs or producers.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let batches: usize = self.producers.iter().map(|(_, producer)| producer.batches.len()).sum();
        let producers = self.producers.len() * PRODUCER_LEN_MIN + batches * BATCH_LEN;
        let is_compacted = self.segments.iter().any(|segment| segment.generation > 0);
        let mut out = Vec::with_capacity(64 + self.segments.len() * (SEGMENT_LEN + 4) + producers);
        let is_tiered = self.local_start.is_some() || *self.remote != RemoteSegmentList::default();
        out.push(match (is_tiered, is_compacted) {
            _ if !self.remote.skipped.is_empty() => VERSION_SKIPPED,
            (true, _) => VERSION_TIERED,
            (false, true) => VERSION_COMPACTED,
            (false, false) => VERSION,
        });
        out.extend_from_slice(&self.log_start.0.to_le_bytes());
        out.extend_from_slice(&self.next_offset.0.to_le_bytes());
        put_count(&mut out, self.epochs.entries().len());
        for entry in self.epochs.entries() {
            out.extend_from_slice(&entry.epoch.0.to_le_bytes());
            out.extend_from_slice(&entry.start.0.to_le_bytes());
        }
        put_count(&mut out, self.segments.len());
        for segment in &self.segments {
            put_segment(&mut out, segment);
            if is_compacted || is_tiered {
                out.extend_from_slice(&segment.generation.to_le_bytes());
            }
        }
        put_count(&mut out, self.producers.len());
        for (id, producer) in self.producers.iter() {
            put_producer(&mut out, id, producer);
        }
        if is_tiered {
            out.extend_from_slice(&self.local_start.unwrap_or_default().0.to_le_bytes());
            put_remote_segments(&mut out, &self.remote);
        }
        out
    }

    /// Decodes a state. Never allocates for a count that exceeds the remaining input.
    ///
    /// # Errors
    /// [`StateDecodeError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, StateDecodeError> {
        let mut input = Decoder(bytes);
        let [version] = input.take()?;
        if !(VERSION..=VERSION_SKIPPED).contains(&version) {
            return Err(StateDecodeError::UnsupportedVersion(version));
        }
        let (log_start, next_offset) = (input.offset()?, input.offset()?);
        let mut epochs = Vec::new();
        for _ in 0..input.count(EPOCH_LEN)? {
            epochs.push(EpochStart { epoch: LeaderEpoch(input.u32()?), start: input.offset()? });
        }
        let epochs = LeaderEpochs::from_entries(epochs)
            .ok_or(StateDecodeError::Inconsistent("leader epochs are not in ascending order"))?;
        let mut segments = Vec::new();
        for _ in 0..input.count(SEGMENT_LEN)? {
            let segment = input.segment()?;
            let generation = if version >= VERSION_COMPACTED { input.u32()? } else { 0 };
            segments.push(SegmentInfo { generation, ..segment });
        }
        let mut producers = ProducerStateTable::default();
        let mut last_id = None;
        for _ in 0..input.count(PRODUCER_LEN_MIN)? {
            let (id, producer) = input.producer()?;
            if last_id.is_some_and(|last| last >= id) {
                return Err(StateDecodeError::Inconsistent("producers are out of order"));
            }
            last_id = Some(id);
            producers.push(id, producer);
        }
        let (local_start, remote) = match version {
            VERSION_TIERED.. => {
                (Some(input.offset()?).filter(|start| start.0 > 0), Arc::new(input.remote_segments(version)?))
            }
            _ => (None, Arc::default()),
        };
        if !input.0.is_empty() {
            return Err(StateDecodeError::TrailingBytes);
        }
        let state = Self { log_start, local_start, remote, next_offset, epochs, segments, producers };
        state.validate()?;
        Ok(state)
    }

    pub(crate) fn validate(&self) -> Result<(), StateDecodeError> {
        let inconsistent = |reason| Err(StateDecodeError::Inconsistent(reason));
        if self.log_start > self.next_offset {
            return inconsistent("the log start offset is above the log end offset");
        }
        let local_start = self.local_start.unwrap_or(self.log_start);
        if !(self.log_start.max(self.remote.applied_local_start)..=self.next_offset).contains(&local_start) {
            return inconsistent("the local start offset is out of range");
        }
        if !self.remote.is_consistent(self.log_start, self.next_offset)
            && !mutant::is_active(Mutant::StaleRemoteSegmentAccepted)
        {
            return inconsistent("the remote segments are not a contiguous prefix of the log");
        }
        let Some((first, last)) = self.segments.first().zip(self.segments.last()) else {
            return if local_start == self.next_offset {
                Ok(())
            } else {
                inconsistent("segments are missing")
            };
        };
        if first.base > local_start {
            return inconsistent("the first segment starts after the local start offset");
        }
        if last.next != self.next_offset {
            return inconsistent("the last segment does not end at the log end offset");
        }
        if self.segments.iter().any(|segment| segment.base >= segment.next || segment.len == 0) {
            return inconsistent("a segment is empty");
        }
        let gap = |pair: &[SegmentInfo]| matches!(pair, [a, b] if a.next != b.base);
        if self.segments.windows(2).any(gap) { inconsistent("segments are not contiguous") } else { Ok(()) }
    }
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    let count = u32::try_from(count);
    assert!(count.is_ok(), "counts in a state must fit in 32 bits");
    out.extend_from_slice(&count.unwrap_or_default().to_le_bytes());
}

fn put_segment(out: &mut Vec<u8>, segment: &SegmentInfo) {
    for value in [segment.base.0, segment.next.0, segment.len] {
        out.extend_from_slice(&value.to_le_bytes());
    }
    out.extend_from_slice(&segment.max_timestamp.to_le_bytes());
    for value in [segment.crc, segment.index_entries, segment.index_crc, segment.time_index_crc] {
        out.extend_from_slice(&value.to_le_bytes());
    }
}

fn put_remote_segments(out: &mut Vec<u8>, list: &RemoteSegmentList) {
    out.extend_from_slice(&list.revision.to_le_bytes());
    out.extend_from_slice(&list.applied_local_start.0.to_le_bytes());
    put_count(out, list.len());
    list.segments().iter().for_each(|segment| segment.encode(out));
    if !list.skipped.is_empty() {
        put_count(out, list.skipped.len());
        out.extend(
            list.skipped.iter().flat_map(|range| [range.start.0, range.end.0]).flat_map(u64::to_le_bytes),
        );
    }
}

fn put_producer(out: &mut Vec<u8>, id: ProducerId, producer: &ProducerEntry) {
    out.extend_from_slice(&id.0.to_le_bytes());
    out.extend_from_slice(&producer.epoch.to_le_bytes());
    out.extend_from_slice(&producer.last_append_ms.to_le_bytes());
    let batches = producer.batches.iter().take(MAX_TRACKED_BATCHES);
    let conflict_flag = if producer.has_conflict { CONFLICT_FLAG } else { 0 };
    let kind_flag = if producer.kind.is_sdk_kind() { SDK_KIND_FLAG } else { 0 };
    out.push(u8::try_from(batches.len()).unwrap_or(u8::MAX) | conflict_flag | kind_flag);
    for batch in batches {
        out.extend_from_slice(&batch.fingerprint.to_le_bytes());
        out.extend_from_slice(&batch.last_sequence.to_le_bytes());
        out.extend_from_slice(&batch.base_offset.0.to_le_bytes());
    }
}

/// A cursor over the bytes that remain to be decoded.
struct Decoder<'a>(&'a [u8]);

impl Decoder<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], StateDecodeError> {
        let (head, rest) = self.0.split_first_chunk::<N>().ok_or(StateDecodeError::Truncated)?;
        self.0 = rest;
        Ok(*head)
    }

    fn u32(&mut self) -> Result<u32, StateDecodeError> {
        self.take().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, StateDecodeError> {
        self.take().map(u64::from_le_bytes)
    }

    fn offset(&mut self) -> Result<Offset, StateDecodeError> {
        self.u64().map(Offset)
    }

    /// Reads an item count, and checks that the input has at least `min_item_len` bytes left for each item.
    fn count(&mut self, min_item_len: usize) -> Result<usize, StateDecodeError> {
        let count = usize::try_from(self.u32()?).map_err(|_| StateDecodeError::Truncated)?;
        if count > self.0.len() / min_item_len { Err(StateDecodeError::Truncated) } else { Ok(count) }
    }

    fn segment(&mut self) -> Result<SegmentInfo, StateDecodeError> {
        Ok(SegmentInfo {
            base: self.offset()?,
            next: self.offset()?,
            len: self.u64()?,
            max_timestamp: i64::from_le_bytes(self.take()?),
            crc: self.u32()?,
            index_entries: self.u32()?,
            index_crc: self.u32()?,
            time_index_crc: self.u32()?,
            append_times: None,
            generation: 0,
        })
    }

    fn remote_segments(&mut self, version: u8) -> Result<RemoteSegmentList, StateDecodeError> {
        let mut list = RemoteSegmentList::default();
        (list.revision, list.applied_local_start) = (self.u64()?, self.offset()?);
        for _ in 0..self.count(RemoteSegment::ENCODED_LEN)? {
            list.push(RemoteSegment::decode(&self.take()?));
        }
        if version >= VERSION_SKIPPED {
            for _ in 0..self.count(2 * size_of::<u64>())? {
                list.skipped.push(self.offset()?..self.offset()?);
            }
            if list.skipped.is_empty()
                || !list.skipped.iter().flat_map(|range| [range.start, range.end]).is_sorted_by(|a, b| a < b)
            {
                return Err(StateDecodeError::Inconsistent(
                    "the skipped offsets are missing or out of order",
                ));
            }
        }
        Ok(list)
    }

    fn producer(&mut self) -> Result<(ProducerId, ProducerEntry), StateDecodeError> {
        let id = ProducerId(self.u64()?);
        let epoch = u16::from_le_bytes(self.take()?);
        let last_ms = i64::from_le_bytes(self.take()?);
        let [count] = self.take()?;
        let kind = ProducerKind::decode(id.0, epoch, count & SDK_KIND_FLAG != 0);
        let flags = CONFLICT_FLAG | if kind.is_sdk_kind() { SDK_KIND_FLAG } else { 0 };
        let (has_conflict, count) = (count & CONFLICT_FLAG != 0, usize::from(count & !flags));
        if count == 0 || count > MAX_TRACKED_BATCHES {
            return Err(StateDecodeError::Inconsistent("a producer has no batches or too many"));
        }
        let mut batches = Vec::with_capacity(count);
        for _ in 0..count {
            let (fingerprint, last_sequence) = (self.u32()?, self.u32()?);
            batches.push(ProducerBatchSequenceRange {
                fingerprint,
                last_sequence,
                base_offset: self.offset()?,
            });
        }
        Ok((
            id,
            ProducerEntry { epoch, kind, has_conflict, last_append_ms: last_ms, batches: batches.into() },
        ))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use wire::record::ProducerStamp;

    use super::*;

    fn example() -> LogStateSnapshot {
        let start = |epoch, start| EpochStart { epoch: LeaderEpoch(epoch), start: Offset(start) };
        let mut producers = ProducerStateTable::default();
        let stamp = ProducerStamp { id: ProducerId(9), epoch: 1, first_sequence: 0, last_sequence: 2 };
        producers.record(&stamp, None, Offset(4), 77);
        LogStateSnapshot {
            log_start: Offset(3),
            next_offset: Offset(7),
            epochs: LeaderEpochs::from_entries(vec![start(1, 2), start(4, 5)]).unwrap(),
            segments: vec![SegmentInfo {
                base: Offset(2),
                next: Offset(7),
                len: 500,
                max_timestamp: -1,
                crc: 0x0102_0304,
                index_entries: 1,
                index_crc: 5,
                time_index_crc: 6,
                append_times: None,
                generation: 0,
            }],
            producers,
            ..LogStateSnapshot::default()
        }
    }

    fn tiered_example() -> LogStateSnapshot {
        let mut list = RemoteSegmentList::default();
        list.push(RemoteSegment {
            base: Offset(1),
            next: Offset(5),
            size_bytes: 258,
            max_timestamp: -1,
            append_times: AppendTimeRange { first_ms: 10, last_ms: 11 },
            upload_id: 12,
            index_crc: 13,
        });
        (list.revision, list.applied_local_start) = (9, Offset(2));
        LogStateSnapshot {
            log_start: Offset(1),
            local_start: Some(Offset(4)),
            remote: Arc::new(list),
            ..example()
        }
    }

    #[test]
    fn tiered_state_matches_golden_bytes() {
        let (bytes, untiered_len) = (tiered_example().encode(), example().encode().len() + 4);
        let golden = [
            [4, 9, 2].map(i64::to_le_bytes).concat(),
            vec![1, 0, 0, 0],
            [1, 5, 258, -1, 10, 11, 12].map(i64::to_le_bytes).concat(),
            vec![13, 0, 0, 0],
        ];
        assert_eq!((bytes[0], bytes[untiered_len..].to_vec()), (3, golden.concat()));
        assert_eq!(LogStateSnapshot::decode(&bytes), Ok(tiered_example()));
        assert!((0..bytes.len()).all(|len| LogStateSnapshot::decode(&bytes[..len]).is_err()));
    }

    #[test]
    fn inconsistent_tiered_state_is_rejected() {
        let corruptions: [fn(&mut LogStateSnapshot); 4] = [
            |state| state.log_start = Offset(0),
            |state| state.local_start = None,
            |state| state.local_start = Some(Offset(8)),
            |state| Arc::make_mut(&mut state.remote).push(tiered_example().remote.segments()[0]),
        ];
        for change in corruptions {
            let mut state = tiered_example();
            change(&mut state);
            assert!(matches!(
                LogStateSnapshot::decode(&state.encode()),
                Err(StateDecodeError::Inconsistent(_))
            ));
        }
    }

    #[test]
    fn golden_bytes() {
        #[rustfmt::skip]
        let expected = [
            &[1][..],
            &[3, 0, 0, 0, 0, 0, 0, 0], &[7, 0, 0, 0, 0, 0, 0, 0],
            &[2, 0, 0, 0],
            &[1, 0, 0, 0], &[2, 0, 0, 0, 0, 0, 0, 0],
            &[4, 0, 0, 0], &[5, 0, 0, 0, 0, 0, 0, 0],
            &[1, 0, 0, 0],
            &[2, 0, 0, 0, 0, 0, 0, 0], &[7, 0, 0, 0, 0, 0, 0, 0], &[244, 1, 0, 0, 0, 0, 0, 0],
            &[255; 8], &[4, 3, 2, 1], &[1, 0, 0, 0], &[5, 0, 0, 0], &[6, 0, 0, 0],
            &[1, 0, 0, 0],
            &[9, 0, 0, 0, 0, 0, 0, 0], &[1, 0], &[77, 0, 0, 0, 0, 0, 0, 0], &[1],
            &[0, 0, 0, 0], &[2, 0, 0, 0], &[4, 0, 0, 0, 0, 0, 0, 0],
        ].concat();
        assert_eq!(example().encode(), expected);
        assert_eq!(LogStateSnapshot::decode(&expected), Ok(example()));

        let mut compacted = example();
        compacted.segments[0].generation = 258;
        let bytes = compacted.encode();
        let split = 1 + 8 + 8 + 4 + 2 * EPOCH_LEN + 4 + SEGMENT_LEN;
        assert_eq!((bytes[0], &bytes[1..split]), (2, &expected[1..split]));
        assert_eq!((&bytes[split..split + 4], &bytes[split + 4..]), (&[2, 1, 0, 0][..], &expected[split..]));
        assert_eq!(LogStateSnapshot::decode(&bytes), Ok(compacted));
    }

    #[test]
    fn content_checksum_and_conflict_take_no_extra_bytes() {
        let mut state = LogStateSnapshot { producers: ProducerStateTable::default(), ..example() };
        let stamp = ProducerStamp { id: ProducerId(9), epoch: 1, first_sequence: 0, last_sequence: 2 };
        state.producers.record(&stamp, crate::ContentChecksum::from_bits(0x8403_0201), Offset(4), 77);
        state.producers.record_conflict(stamp.id);
        let mut golden = example().encode();
        let count_position = golden.len() - BATCH_LEN - 1;
        golden[count_position..][..5].copy_from_slice(&[0x81, 1, 2, 3, 0x84]);
        assert_eq!(state.encode(), golden);
        assert_eq!(LogStateSnapshot::decode(&golden), Ok(state));
    }

    #[test]
    fn truncated_or_overlong_state_is_rejected() {
        let bytes = example().encode();
        for len in 0..bytes.len() {
            assert_eq!(
                LogStateSnapshot::decode(&bytes[..len]),
                Err(StateDecodeError::Truncated),
                "truncated to {len} bytes"
            );
        }
        assert_eq!(
            LogStateSnapshot::decode(&[&bytes[..], &[0]].concat()),
            Err(StateDecodeError::TrailingBytes)
        );
        assert_eq!(LogStateSnapshot::decode(&[5]), Err(StateDecodeError::UnsupportedVersion(5)));
    }

    #[test]
    fn inconsistent_state_is_rejected() {
        let corruptions: [fn(&mut LogStateSnapshot); 4] = [
            |state| state.log_start = Offset(8),
            |state| state.log_start = Offset(1),
            |state| state.next_offset = Offset(9),
            |state| state.segments.clear(),
        ];
        for change in corruptions {
            let mut state = example();
            change(&mut state);
            assert!(matches!(
                LogStateSnapshot::decode(&state.encode()),
                Err(StateDecodeError::Inconsistent(_))
            ));
        }
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = LogStateSnapshot::decode(&bytes);
        }

        #[test]
        fn flipped_bytes_never_panic(at in any::<prop::sample::Index>(), byte in any::<u8>()) {
            for mut bytes in [example().encode(), tiered_example().encode()] {
                let at = at.index(bytes.len());
                bytes[at] = byte;
                let _ = LogStateSnapshot::decode(&bytes);
            }
        }
    }
}
