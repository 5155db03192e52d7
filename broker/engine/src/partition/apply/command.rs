//! Encoding of the commands in a partition's Raft entries.
//!
//! The proposer encodes a command once. The same bytes go to the WAL, to the followers and to `apply`, which
//! slices the batches out of them without copying. Offsets and leader epochs are *not* part of a command:
//! `apply` assigns them.

use bytes::{BufMut, Bytes, BytesMut};
use partition_log::{CompactionBounds, ContentChecksum, TieringChange};
use raft_store::EntryData;
use wire::ids::{Offset, ProducerId};
use wire::record::append_checksum;

use crate::partition::mirror::write_mode::WriteMode;

/// Format version that this build writes.
const VERSION: u8 = 1;
/// Length of the header before the first item.
pub(crate) const HEADER_LEN: usize = 16;
/// Length of the header before each item.
pub(crate) const ITEM_HEADER_LEN: usize = 4;

/// Length of a command whose only content is one number.
const NUMBER_COMMAND_LEN: usize = HEADER_LEN + ITEM_HEADER_LEN + 8;

const KIND_APPEND: u8 = 1;
const KIND_SET_LOG_START: u8 = 2;
const KIND_EXPIRE_PRODUCERS: u8 = 3;
const KIND_QUEUES: u8 = 4;
const KIND_SET_INITIAL_OFFSET: u8 = 5;
const KIND_ADOPT_PRODUCER: u8 = 6;
const KIND_COMPACT: u8 = 7;
const KIND_TRANSACTIONS: u8 = 8;
const KIND_EXPIRE_INTERNAL_KEYS: u8 = 9;
const KIND_APPEND_AT: u8 = 10;
const KIND_SET_WRITE_MODE: u8 = 11;
const KIND_COPY: u8 = 12;
const KIND_TIERING: u8 = 13;
/// Length of the first item of a `Copy`: generation, offset and log start offset.
const COPY_ITEM_LEN: usize = 3 * 8;
/// Length of an `AdoptProducer` item: producer id, epoch and next sequence number.
const ADOPT_ITEM_LEN: usize = 8 + 2 + 4;
/// Length of a `Compact` item: two target bounds and the offset that all replicas have compacted.
const COMPACT_ITEM_LEN: usize = 3 * 8;

/// Header flag of an append that encodes [`IdleProducerAction::Keep`].
const FLAG_KEEP_IDLE_PRODUCERS: u16 = 1;
/// Header flag that makes an append a [`Command::AppendWithChecksums`].
const FLAG_CHECKSUMS: u16 = 2;
/// Header flag that encodes `has_sdk_kinds` of a [`Command::Copy`].
const FLAG_SDK_KINDS: u16 = 4;
/// Header flags of a [`Command::AppendWithChecksums`] with `bounds_conflicts`.
const FLAGS_BOUNDED_CONFLICTS: u16 = FLAG_CHECKSUMS | 8;

/// A decoded Raft entry body of a partition.
///
/// | offset | size | field, little endian |
/// |---|---|---|
/// | 0 | 1 | version = 1 |
/// | 1 | 1 | kind: 1 append, 2 set log start, 3 expire producers, 4 queues, 5 set initial offset, 6 adopt producer, 7 compact, 8 transactions, 9 expire internal keys, 10 append at, 11 set write mode, 12 copy, 13 tiering |
/// | 2 | 2 | flags of an append: 1 = [`IdleProducerAction::Keep`], 2 = with checksums, 10 = also with bounded conflicts; of a copy: 4 = with SDK kinds |
/// | 4 | 8 | time_ms i64: cluster time of the proposal |
/// | 12 | 4 | item count |
/// | 16 | … | count × (length u32, bytes) |
///
/// An append has one RecordBatch v2 per item. With checksums, a first item holds one u32 per batch, 0 for none.
/// An append at an offset has that offset (u64) as its first item,
/// followed by the batches. The first item of a copy has the generation, the offset and the log start offset
/// (u64 each). Every other command has exactly one item:
///
/// - set write mode: the mode (u8) and the generation (u64)
/// - set log start, set initial offset: the offset (u64)
/// - adopt producer: producer id (u64), epoch (u16) and next sequence number (u32)
/// - compact: three offsets (u64)
/// - expire producers, expire internal keys: the cutoff in Unix milliseconds (i64)
/// - queues: the ack state changes, in an envelope defined in [`crate::queue`]
/// - transactions: an envelope of [`TransactionChange`](crate::partition::TransactionChange)s
/// - tiering: a [`TieringChange`]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Appends record batches to the log, in order.
    Append {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// Whether this append may expire idle producers.
        idle_policy: IdleProducerAction,
        /// One RecordBatch v2 each, validated before the proposal.
        batches: Vec<Bytes>,
    },
    /// Like [`Command::Append`], but compares the content of duplicates (I16). Never expires producers. Requires
    /// feature level 14.
    AppendWithChecksums {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// Whether a batch in sequence ends a conflict, and late copies are rejected. Requires feature level 16.
        bounds_conflicts: bool,
        /// The content checksum of each batch.
        checksums: Vec<Option<ContentChecksum>>,
        /// One RecordBatch v2 each, validated before the proposal.
        batches: Vec<Bytes>,
    },
    /// Appends record batches only if the log ends exactly at `offset`, so a decision that was based on an
    /// older log has no effect. Never expires producers. Requires feature level 12.
    AppendAt {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// The required log end offset.
        offset: Offset,
        /// One RecordBatch v2 each, validated before the proposal.
        batches: Vec<Bytes>,
    },
    /// Advances the log start offset. Segments entirely below it are deleted.
    SetLogStart {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// The new log start offset. Has no effect if it is below the current one.
        log_start: Offset,
    },
    /// Expires idle idempotent producers. Proposed only at a feature level that supports it.
    ExpireProducers {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// Cutoff time: a producer expires if its last batch was in an entry older than this.
        before_ms: i64,
    },
    /// Like [`Command::ExpireProducers`], but only for the entries of the broker and the SDKs. Requires
    /// feature level 12.
    ExpireInternalKeys {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// Cutoff time: keys written before it expire.
        before_ms: i64,
    },
    /// Updates the ack state of the queues on this partition. Proposed only at a feature level that supports
    /// it.
    Queues {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// The ack state changes, encoded by [`crate::queue::encode_changes`].
        changes: Bytes,
    },
    /// Sets the offset of the partition's first record. Has no effect if the partition ever had a record.
    /// Proposed only at a feature level that supports it.
    SetInitialOffset {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// Offset that the first record will get.
        offset: Offset,
    },
    /// Registers an unknown producer so that it can continue from a non-zero sequence number. Proposed only
    /// at a feature level that supports it.
    AdoptProducer {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// The producer id.
        producer: ProducerId,
        /// The producer epoch.
        epoch: u16,
        /// Sequence number of the producer's next record.
        next_sequence: u32,
    },
    /// Requests a compaction round, or records that all replicas completed one. Proposed only at a feature
    /// level that supports it.
    Compact {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// The bounds up to which every replica must compact.
        target: CompactionBounds,
        /// All replicas have compacted the log below this offset.
        completed_by_all: Offset,
    },
    /// Opens or ends transactions. Proposed only at a feature level that supports it.
    Transactions {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// The encoded transaction changes, in an envelope.
        changes: Bytes,
    },
    /// Sets the write mode, unless the partition has reached the generation. Requires feature level 12.
    SetWriteMode {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// The new mode.
        mode: WriteMode,
        /// The generation of the topic role.
        generation: u64,
    },
    /// Appends batches that a mirror has copied, only if the partition is mirroring under `generation` and its
    /// log ends exactly at `offset`. Requires feature level 12.
    Copy {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// The required generation.
        generation: u64,
        /// The required log end offset.
        offset: Offset,
        /// The new log start offset. It can exceed the log end, and then moves it, only if there are no batches.
        log_start: Offset,
        /// Whether the batches of SDKs count toward their own [`partition_log::ProducerKind`]. Requires feature level
        /// 16: the source cluster may be newer than this one, whose replicas must all evict the same keys.
        has_sdk_kinds: bool,
        /// One RecordBatch v2 each, validated before the proposal.
        batches: Vec<Bytes>,
    },
    /// Changes the remote segments or the local start offset. Requires feature level 13.
    Tiering {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// The change.
        change: TieringChange,
    },
}

/// Whether an append expires idle producers, based on the time in its entry. Only some appends run the check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdleProducerAction {
    /// Idle producers expire. This is the only behavior at older feature levels.
    Expire,
    /// Idle producers are kept. Entries carry a timestamp even when the leader's clock is unreliable, so that
    /// timestamp alone must not remove any state.
    Keep,
}

/// Returns how many bytes of an entry body will be stored in segments. Zero for all commands except appends.
pub(crate) fn stored_bytes(body: &Bytes) -> usize {
    if matches!(body.get(1), Some(&(KIND_APPEND | KIND_APPEND_AT | KIND_COPY))) { body.len() } else { 0 }
}

/// Error from decoding an entry body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CommandDecodeError {
    /// The format is newer than this build.
    #[error("unsupported entry body version {0}: this build supports version {VERSION}")]
    Version(u8),
    /// Unknown kind of command.
    #[error("unknown entry body kind {0}")]
    Kind(u8),
    /// Unknown flags.
    #[error("entry body has unknown flags {0:#06x}")]
    Flags(u16),
    /// The body is shorter than its fields declare.
    #[error("entry body is truncated: got {actual} bytes, expected {expected}")]
    Truncated {
        /// Actual length.
        actual: usize,
        /// Declared length.
        expected: usize,
    },
    /// There are bytes after the last item, or an item has a wrong length.
    #[error("entry body is malformed: its items do not match the command kind")]
    Malformed,
}

impl Command {
    /// Returns the record batches that the command appends.
    pub(crate) fn into_batches(self) -> Vec<Bytes> {
        match self {
            Self::Append { batches, .. }
            | Self::AppendWithChecksums { batches, .. }
            | Self::AppendAt { batches, .. }
            | Self::Copy { batches, .. } => batches,
            _ => Vec::new(),
        }
    }

    /// Encodes the command with a single allocation.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Append { time_ms, idle_policy, batches } => {
                encode_append(*time_ms, *idle_policy, batches).body
            }
            Self::AppendWithChecksums { time_ms, bounds_conflicts, checksums, batches } => {
                encode_append_with_checksums(*time_ms, *bounds_conflicts, checksums, batches).body
            }
            Self::AppendAt { time_ms, offset, batches } => encode_append_at(*time_ms, *offset, batches).body,
            Self::SetWriteMode { time_ms, mode, generation } => {
                let item = [&[*mode as u8][..], &generation.to_le_bytes()].concat();
                encode_batch_items(KIND_SET_WRITE_MODE, 0, *time_ms, &[item.into()]).body
            }
            Self::Copy { time_ms, generation, offset, log_start, has_sdk_kinds, batches } => {
                let first = [*generation, offset.0, log_start.0].map(u64::to_le_bytes).concat();
                let items = [&[Bytes::from(first)], batches.as_slice()].concat();
                let flags = if *has_sdk_kinds { FLAG_SDK_KINDS } else { 0 };
                encode_batch_items(KIND_COPY, flags, *time_ms, &items).body
            }
            Self::Tiering { time_ms, change } => encode_item(KIND_TIERING, *time_ms, &change.encode()),
            Self::SetLogStart { time_ms, log_start } => {
                encode_number(KIND_SET_LOG_START, *time_ms, log_start.0.to_le_bytes())
            }
            Self::ExpireProducers { time_ms, before_ms } => {
                encode_number(KIND_EXPIRE_PRODUCERS, *time_ms, before_ms.to_le_bytes())
            }
            Self::ExpireInternalKeys { time_ms, before_ms } => {
                encode_number(KIND_EXPIRE_INTERNAL_KEYS, *time_ms, before_ms.to_le_bytes())
            }
            Self::SetInitialOffset { time_ms, offset } => {
                encode_number(KIND_SET_INITIAL_OFFSET, *time_ms, offset.0.to_le_bytes())
            }
            Self::AdoptProducer { time_ms, producer, epoch, next_sequence } => {
                let mut body =
                    encode_header(KIND_ADOPT_PRODUCER, 0, *time_ms, 1, ITEM_HEADER_LEN + ADOPT_ITEM_LEN);
                body.put_u32_le(u32::try_from(ADOPT_ITEM_LEN).unwrap_or(u32::MAX));
                body.put_u64_le(producer.0);
                body.put_u16_le(*epoch);
                body.put_u32_le(*next_sequence);
                body.freeze()
            }
            Self::Compact { time_ms, target, completed_by_all } => {
                let mut body =
                    encode_header(KIND_COMPACT, 0, *time_ms, 1, ITEM_HEADER_LEN + COMPACT_ITEM_LEN);
                body.put_u32_le(u32::try_from(COMPACT_ITEM_LEN).unwrap_or(u32::MAX));
                [target.end, target.tombstone_end, *completed_by_all]
                    .iter()
                    .for_each(|offset| body.put_u64_le(offset.0));
                body.freeze()
            }
            Self::Queues { time_ms, changes } | Self::Transactions { time_ms, changes } => {
                let kind = if matches!(self, Self::Queues { .. }) { KIND_QUEUES } else { KIND_TRANSACTIONS };
                encode_item(kind, *time_ms, changes)
            }
        }
    }

    /// Decodes a body; batches are slices of it.
    ///
    /// # Errors
    /// [`CommandDecodeError`] if the body is invalid. Declared lengths are checked before any allocation.
    pub fn decode(body: &Bytes) -> Result<Self, CommandDecodeError> {
        let Some((head, _)) = body.split_first_chunk::<HEADER_LEN>() else {
            return Err(CommandDecodeError::Truncated { actual: body.len(), expected: HEADER_LEN });
        };
        let [version, kind, f0, f1, t0, t1, t2, t3, t4, t5, t6, t7, c0, c1, c2, c3] = *head;
        if version != VERSION {
            return Err(CommandDecodeError::Version(version));
        }
        let flags = u16::from_le_bytes([f0, f1]);
        let idle_policy = match (flags, kind) {
            (0, _) | (FLAG_SDK_KINDS, KIND_COPY) => IdleProducerAction::Expire,
            (FLAG_KEEP_IDLE_PRODUCERS | FLAG_CHECKSUMS | FLAGS_BOUNDED_CONFLICTS, KIND_APPEND) => {
                IdleProducerAction::Keep
            }
            _ => return Err(CommandDecodeError::Flags(flags)),
        };
        let time_ms = i64::from_le_bytes([t0, t1, t2, t3, t4, t5, t6, t7]);
        let count = u32::from_le_bytes([c0, c1, c2, c3]);
        let batches = split_items(body, count)?;
        match kind {
            KIND_APPEND if flags & FLAG_CHECKSUMS != 0 => {
                decode_append_with_checksums(time_ms, flags, &batches)
            }
            KIND_APPEND => Ok(Self::Append { time_ms, idle_policy, batches }),
            KIND_APPEND_AT => {
                let (offset, batches) = batches.split_at_checked(1).ok_or(CommandDecodeError::Malformed)?;
                let offset = Offset(u64::from_le_bytes(single_item(offset)?));
                Ok(Self::AppendAt { time_ms, offset, batches: batches.to_vec() })
            }
            KIND_SET_LOG_START => {
                let log_start = Offset(u64::from_le_bytes(single_item(&batches)?));
                Ok(Self::SetLogStart { time_ms, log_start })
            }
            KIND_EXPIRE_PRODUCERS => {
                Ok(Self::ExpireProducers { time_ms, before_ms: i64::from_le_bytes(single_item(&batches)?) })
            }
            KIND_EXPIRE_INTERNAL_KEYS => Ok(Self::ExpireInternalKeys {
                time_ms,
                before_ms: i64::from_le_bytes(single_item(&batches)?),
            }),
            KIND_SET_INITIAL_OFFSET => Ok(Self::SetInitialOffset {
                time_ms,
                offset: Offset(u64::from_le_bytes(single_item(&batches)?)),
            }),
            KIND_ADOPT_PRODUCER => {
                let [p0, p1, p2, p3, p4, p5, p6, p7, e0, e1, n0, n1, n2, n3] = single_item(&batches)?;
                Ok(Self::AdoptProducer {
                    time_ms,
                    producer: ProducerId(u64::from_le_bytes([p0, p1, p2, p3, p4, p5, p6, p7])),
                    epoch: u16::from_le_bytes([e0, e1]),
                    next_sequence: u32::from_le_bytes([n0, n1, n2, n3]),
                })
            }
            KIND_COMPACT => {
                let item: [u8; COMPACT_ITEM_LEN] = single_item(&batches)?;
                let offset = |at: usize| {
                    Offset(u64::from_le_bytes(item[at..].first_chunk().copied().unwrap_or_default()))
                };
                let target = CompactionBounds { end: offset(0), tombstone_end: offset(8) };
                Ok(Self::Compact { time_ms, target, completed_by_all: offset(16) })
            }
            KIND_QUEUES => match batches.as_slice() {
                [changes] => Ok(Self::Queues { time_ms, changes: changes.clone() }),
                _ => Err(CommandDecodeError::Malformed),
            },
            KIND_TRANSACTIONS => match batches.as_slice() {
                [changes] => Ok(Self::Transactions { time_ms, changes: changes.clone() }),
                _ => Err(CommandDecodeError::Malformed),
            },
            KIND_SET_WRITE_MODE => {
                let [mode, generation @ ..]: [u8; 9] = single_item(&batches)?;
                let mode = WriteMode::from_code(mode).ok_or(CommandDecodeError::Malformed)?;
                Ok(Self::SetWriteMode { time_ms, mode, generation: u64::from_le_bytes(generation) })
            }
            KIND_COPY => decode_copy(time_ms, flags == FLAG_SDK_KINDS, &batches),
            KIND_TIERING => decode_tiering(time_ms, &batches),
            other => Err(CommandDecodeError::Kind(other)),
        }
    }
}

fn decode_append_with_checksums(
    time_ms: i64,
    flags: u16,
    items: &[Bytes],
) -> Result<Command, CommandDecodeError> {
    let (first, batches) = items.split_first().ok_or(CommandDecodeError::Malformed)?;
    if first.len() != batches.len() * size_of::<u32>() {
        return Err(CommandDecodeError::Malformed);
    }
    let bits = first.as_chunks().0.iter().copied().map(u32::from_le_bytes);
    let checksums = bits.map(ContentChecksum::from_entry_bits).collect();
    let bounds_conflicts = flags == FLAGS_BOUNDED_CONFLICTS;
    Ok(Command::AppendWithChecksums { time_ms, bounds_conflicts, checksums, batches: batches.to_vec() })
}

fn decode_copy(time_ms: i64, has_sdk_kinds: bool, items: &[Bytes]) -> Result<Command, CommandDecodeError> {
    let (first, batches) = items.split_at_checked(1).ok_or(CommandDecodeError::Malformed)?;
    let first: [u8; COPY_ITEM_LEN] = single_item(first)?;
    let number = |at: usize| u64::from_le_bytes(first[at..].first_chunk().copied().unwrap_or_default());
    let (generation, offset, log_start) = (number(0), Offset(number(8)), Offset(number(16)));
    Ok(Command::Copy { time_ms, generation, offset, log_start, has_sdk_kinds, batches: batches.to_vec() })
}

fn decode_tiering(time_ms: i64, items: &[Bytes]) -> Result<Command, CommandDecodeError> {
    let [item] = items else { return Err(CommandDecodeError::Malformed) };
    let change = TieringChange::decode(item).ok_or(CommandDecodeError::Malformed)?;
    Ok(Command::Tiering { time_ms, change })
}

fn encode_item(kind: u8, time_ms: i64, item: &[u8]) -> Bytes {
    let mut body = encode_header(kind, 0, time_ms, 1, ITEM_HEADER_LEN + item.len());
    // The largest item is an envelope, which has at most 16 MiB.
    body.put_u32_le(u32::try_from(item.len()).unwrap_or(u32::MAX));
    body.put_slice(item);
    body.freeze()
}

fn encode_number(kind: u8, time_ms: i64, number: [u8; 8]) -> Bytes {
    let mut body = encode_header(kind, 0, time_ms, 1, NUMBER_COMMAND_LEN - HEADER_LEN);
    body.put_u32_le(8);
    body.put_slice(&number);
    assert_eq!(body.len(), NUMBER_COMMAND_LEN, "older brokers require this exact length");
    body.freeze()
}

/// Returns the single fixed-length item of a command.
fn single_item<const N: usize>(items: &[Bytes]) -> Result<[u8; N], CommandDecodeError> {
    let [item] = items else { return Err(CommandDecodeError::Malformed) };
    item.as_ref().try_into().map_err(|_| CommandDecodeError::Malformed)
}

/// Encodes an append of validated batches without building a [`Command`] first.
pub(crate) fn encode_append(time_ms: i64, idle_policy: IdleProducerAction, batches: &[Bytes]) -> EntryData {
    let flags = match idle_policy {
        IdleProducerAction::Expire => 0,
        IdleProducerAction::Keep => FLAG_KEEP_IDLE_PRODUCERS,
    };
    encode_batch_items(KIND_APPEND, flags, time_ms, batches)
}

/// Like [`encode_append`], for [`Command::AppendWithChecksums`].
pub(crate) fn encode_append_with_checksums(
    time_ms: i64,
    bounds_conflicts: bool,
    checksums: &[Option<ContentChecksum>],
    batches: &[Bytes],
) -> EntryData {
    let bits = checksums.iter().map(|checksum| checksum.map_or(0, ContentChecksum::to_entry_bits));
    let first: Bytes = bits.flat_map(u32::to_le_bytes).collect();
    let flags = if bounds_conflicts { FLAGS_BOUNDED_CONFLICTS } else { FLAG_CHECKSUMS };
    encode_batch_items(KIND_APPEND, flags, time_ms, &[&[first], batches].concat())
}

/// Like [`encode_append`], for [`Command::AppendAt`].
pub(crate) fn encode_append_at(time_ms: i64, offset: Offset, batches: &[Bytes]) -> EntryData {
    let items = [&[Bytes::copy_from_slice(&offset.0.to_le_bytes())], batches].concat();
    encode_batch_items(KIND_APPEND_AT, 0, time_ms, &items)
}

fn encode_batch_items(kind: u8, flags: u16, time_ms: i64, batches: &[Bytes]) -> EntryData {
    let items_len: usize = batches.iter().map(|batch| ITEM_HEADER_LEN + batch.len()).sum();
    let count = u32::try_from(batches.len()).unwrap_or(u32::MAX);
    let mut body = encode_header(kind, flags, time_ms, count, items_len);
    let mut crc = crc32c::crc32c(&body);
    for (index, batch) in batches.iter().enumerate() {
        // A batch is at most 11 MiB (validated before), so its length always fits.
        let length = u32::try_from(batch.len()).unwrap_or(u32::MAX).to_le_bytes();
        body.put_slice(&length);
        body.put_slice(batch);
        crc = crc32c::crc32c_append(crc, &length);
        let is_batch = index > 0 || flags & FLAG_CHECKSUMS == 0;
        crc = match batch.split_first_chunk().filter(|_| is_batch) {
            Some((header, records)) => append_checksum(crc, header, records),
            None => crc32c::crc32c_append(crc, batch),
        };
    }
    assert_eq!(body.len(), HEADER_LEN + items_len, "encoded length must match the preallocated size");
    EntryData { body: body.freeze(), crc: Some(crc), durable_token: None }
}

fn encode_header(kind: u8, flags: u16, time_ms: i64, count: u32, items_len: usize) -> BytesMut {
    let mut body = BytesMut::with_capacity(HEADER_LEN + items_len);
    body.put_u8(VERSION);
    body.put_u8(kind);
    body.put_u16_le(flags);
    body.put_i64_le(time_ms);
    body.put_u32_le(count);
    body
}

fn split_items(body: &Bytes, count: u32) -> Result<Vec<Bytes>, CommandDecodeError> {
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let min_len = count.saturating_mul(ITEM_HEADER_LEN).saturating_add(HEADER_LEN);
    if body.len() < min_len {
        return Err(CommandDecodeError::Truncated { actual: body.len(), expected: min_len });
    }
    let mut items = Vec::with_capacity(count);
    let mut position = HEADER_LEN;
    for _ in 0..count {
        let Some((raw, _)) =
            body.get(position..).and_then(|rest| rest.split_first_chunk::<ITEM_HEADER_LEN>())
        else {
            return Err(CommandDecodeError::Truncated {
                actual: body.len(),
                expected: position.saturating_add(ITEM_HEADER_LEN),
            });
        };
        let length = usize::try_from(u32::from_le_bytes(*raw)).unwrap_or(usize::MAX);
        let start = position.saturating_add(ITEM_HEADER_LEN);
        let end = start.saturating_add(length);
        if end > body.len() {
            return Err(CommandDecodeError::Truncated { actual: body.len(), expected: end });
        }
        items.push(body.slice(start..end));
        position = end;
    }
    if position == body.len() { Ok(items) } else { Err(CommandDecodeError::Malformed) }
}

#[cfg(test)]
mod tests;
