//! Encoding of the commands in a partition's Raft entries.
//!
//! The proposer encodes a command once. The same bytes go to the WAL, to the followers and to `apply`, which
//! slices the batches out of them without copying. Offsets and leader epochs are *not* part of a command:
//! `apply` assigns them.

use bytes::{BufMut, Bytes, BytesMut};
use partition_log::Bounds;
use raft_store::EntryData;
use wire::ids::{Offset, ProducerId};
use wire::record::append_checksum;

/// Format version that this build writes.
const VERSION: u8 = 1;
/// Length of the header before the first item.
pub(crate) const HEADER_LEN: usize = 16;
/// Length of the header before each item.
pub(crate) const ITEM_HEADER_LEN: usize = 4;

/// Length of a command whose only content is one number.
const NUMBER_LEN: usize = HEADER_LEN + ITEM_HEADER_LEN + 8;

const KIND_APPEND: u8 = 1;
const KIND_SET_LOG_START: u8 = 2;
const KIND_FORGET_PRODUCERS: u8 = 3;
const KIND_QUEUES: u8 = 4;
const KIND_BEGIN: u8 = 5;
const KIND_ADOPT: u8 = 6;
const KIND_COMPACT: u8 = 7;
const KIND_TRANSACTIONS: u8 = 8;
const KIND_FORGET_INTERNAL_KEYS: u8 = 9;
/// Length of an `AdoptProducer` item: producer id, epoch and next sequence number.
const ADOPTED_LEN: usize = 8 + 2 + 4;
/// Length of a `Compact` item: two target bounds and the offset that all replicas have compacted.
const COMPACT_LEN: usize = 3 * 8;

/// Header flag of an append that encodes [`IdleProducerPolicy::Keep`].
const FLAG_KEEP_SILENT: u16 = 1;

/// A decoded Raft entry body of a partition.
///
/// | offset | size | field, little endian |
/// |---|---|---|
/// | 0 | 1 | version = 1 |
/// | 1 | 1 | kind: 1 append, 2 set log start, 3 expire producers, 4 queues, 5 set initial offset, 6 adopt producer, 7 compact, 8 transactions, 9 expire internal keys |
/// | 2 | 2 | flags: 1 = [`IdleProducerPolicy::Keep`], appends only |
/// | 4 | 8 | time_ms i64: cluster time of the proposal |
/// | 12 | 4 | item count |
/// | 16 | … | count × (length u32, bytes) |
///
/// An append has one RecordBatch v2 per item. Every other command has exactly one item:
///
/// - set log start, set initial offset: the offset (u64)
/// - adopt producer: producer id (u64), epoch (u16) and next sequence number (u32)
/// - compact: three offsets (u64)
/// - expire producers, expire internal keys: the cutoff in Unix milliseconds (i64)
/// - queues: the ack state changes, in an envelope defined in [`crate::queue`]
/// - transactions: an envelope of [`TransactionChange`](super::TransactionChange)s
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Appends record batches to the log, in order.
    Append {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// Whether this append may expire idle producers.
        silent: SilentProducers,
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
    ForgetProducers {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// Cutoff time: a producer expires if its last batch was in an entry older than this.
        before_ms: i64,
    },
    /// Like [`Command::ExpireProducers`], but only for the broker's internal idempotency keys. Requires
    /// feature level 12.
    ForgetInternalKeys {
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
    Begin {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// Offset that the first record will get.
        at: Offset,
    },
    /// Registers an unknown producer so that it can continue from a non-zero sequence number. Proposed only
    /// at a feature level that supports it.
    Adopt {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// The producer id.
        producer: ProducerId,
        /// The producer epoch.
        epoch: u16,
        /// Sequence number of the producer's next record.
        next: u32,
    },
    /// Requests a compaction round, or records that all replicas completed one. Proposed only at a feature
    /// level that supports it.
    Compact {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// The bounds up to which every replica must compact.
        wanted: Bounds,
        /// All replicas have compacted the log below this offset.
        everywhere: Offset,
    },
    /// Opens or ends transactions. Proposed only at a feature level that supports it.
    Transactions {
        /// Cluster time of the proposal, in Unix milliseconds.
        time_ms: i64,
        /// The encoded transaction changes, in an envelope.
        changes: Bytes,
    },
}

/// Whether an append expires idle producers, based on the time in its entry. Only some appends run the check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SilentProducers {
    /// Idle producers expire. This is the only behavior at older feature levels.
    Forget,
    /// Idle producers are kept. Entries carry a timestamp even when the leader's clock is unreliable, so that
    /// timestamp alone must not remove any state.
    Keep,
}

/// Returns how many bytes of an entry body will be stored in segments. Zero for all commands except appends.
pub(crate) fn stored_bytes(body: &Bytes) -> usize {
    if body.get(1) == Some(&KIND_APPEND) { body.len() } else { 0 }
}

/// Error from decoding an entry body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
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
    #[error("entry body is truncated: got {have} bytes, expected {wanted}")]
    Short {
        /// Actual length.
        have: usize,
        /// Declared length.
        wanted: usize,
    },
    /// There are bytes after the last item, or an item has a wrong length.
    #[error("entry body is malformed: its items do not match the command kind")]
    Shape,
}

impl Command {
    /// Encodes the command with a single allocation.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Append { time_ms, silent, batches } => encode_append(*time_ms, *silent, batches).body,
            Self::SetLogStart { time_ms, log_start } => {
                encode_number(KIND_SET_LOG_START, *time_ms, log_start.0.to_le_bytes())
            }
            Self::ForgetProducers { time_ms, before_ms } => {
                encode_number(KIND_FORGET_PRODUCERS, *time_ms, before_ms.to_le_bytes())
            }
            Self::ForgetInternalKeys { time_ms, before_ms } => {
                encode_number(KIND_FORGET_INTERNAL_KEYS, *time_ms, before_ms.to_le_bytes())
            }
            Self::Begin { time_ms, at } => encode_number(KIND_BEGIN, *time_ms, at.0.to_le_bytes()),
            Self::Adopt { time_ms, producer, epoch, next } => {
                let mut body = header((KIND_ADOPT, 0), *time_ms, 1, ITEM_HEADER_LEN + ADOPTED_LEN);
                body.put_u32_le(u32::try_from(ADOPTED_LEN).unwrap_or(u32::MAX));
                body.put_u64_le(producer.0);
                body.put_u16_le(*epoch);
                body.put_u32_le(*next);
                body.freeze()
            }
            Self::Compact { time_ms, wanted, everywhere } => {
                let mut body = header((KIND_COMPACT, 0), *time_ms, 1, ITEM_HEADER_LEN + COMPACT_LEN);
                body.put_u32_le(u32::try_from(COMPACT_LEN).unwrap_or(u32::MAX));
                [wanted.upto, wanted.tombstones, *everywhere]
                    .iter()
                    .for_each(|offset| body.put_u64_le(offset.0));
                body.freeze()
            }
            Self::Queues { time_ms, changes } | Self::Transactions { time_ms, changes } => {
                let kind = if matches!(self, Self::Queues { .. }) { KIND_QUEUES } else { KIND_TRANSACTIONS };
                let mut body = header((kind, 0), *time_ms, 1, ITEM_HEADER_LEN + changes.len());
                // An envelope has at most 16 MiB.
                body.put_u32_le(u32::try_from(changes.len()).unwrap_or(u32::MAX));
                body.put_slice(changes);
                body.freeze()
            }
        }
    }

    /// Decodes a body; batches are slices of it.
    ///
    /// # Errors
    /// [`CommandError`] if the body is invalid. Declared lengths are checked before any allocation.
    pub fn decode(body: &Bytes) -> Result<Self, CommandError> {
        let Some((head, _)) = body.split_first_chunk::<HEADER_LEN>() else {
            return Err(CommandError::Short { have: body.len(), wanted: HEADER_LEN });
        };
        let [version, kind, f0, f1, t0, t1, t2, t3, t4, t5, t6, t7, c0, c1, c2, c3] = *head;
        if version != VERSION {
            return Err(CommandError::Version(version));
        }
        let silent = match (u16::from_le_bytes([f0, f1]), kind) {
            (0, _) => SilentProducers::Forget,
            (FLAG_KEEP_SILENT, KIND_APPEND) => SilentProducers::Keep,
            (flags, _) => return Err(CommandError::Flags(flags)),
        };
        let time_ms = i64::from_le_bytes([t0, t1, t2, t3, t4, t5, t6, t7]);
        let count = u32::from_le_bytes([c0, c1, c2, c3]);
        let batches = items(body, count)?;
        match kind {
            KIND_APPEND => Ok(Self::Append { time_ms, silent, batches }),
            KIND_SET_LOG_START => {
                let log_start = Offset(u64::from_le_bytes(item(&batches)?));
                Ok(Self::SetLogStart { time_ms, log_start })
            }
            KIND_FORGET_PRODUCERS => {
                Ok(Self::ForgetProducers { time_ms, before_ms: i64::from_le_bytes(item(&batches)?) })
            }
            KIND_FORGET_INTERNAL_KEYS => {
                Ok(Self::ForgetInternalKeys { time_ms, before_ms: i64::from_le_bytes(item(&batches)?) })
            }
            KIND_BEGIN => Ok(Self::Begin { time_ms, at: Offset(u64::from_le_bytes(item(&batches)?)) }),
            KIND_ADOPT => {
                let [p0, p1, p2, p3, p4, p5, p6, p7, e0, e1, n0, n1, n2, n3] = item(&batches)?;
                Ok(Self::Adopt {
                    time_ms,
                    producer: ProducerId(u64::from_le_bytes([p0, p1, p2, p3, p4, p5, p6, p7])),
                    epoch: u16::from_le_bytes([e0, e1]),
                    next: u32::from_le_bytes([n0, n1, n2, n3]),
                })
            }
            KIND_COMPACT => {
                let item: [u8; COMPACT_LEN] = item(&batches)?;
                let offset = |at: usize| {
                    Offset(u64::from_le_bytes(item[at..].first_chunk().copied().unwrap_or_default()))
                };
                let wanted = Bounds { upto: offset(0), tombstones: offset(8) };
                Ok(Self::Compact { time_ms, wanted, everywhere: offset(16) })
            }
            KIND_QUEUES => match batches.as_slice() {
                [changes] => Ok(Self::Queues { time_ms, changes: changes.clone() }),
                _ => Err(CommandError::Shape),
            },
            KIND_TRANSACTIONS => match batches.as_slice() {
                [changes] => Ok(Self::Transactions { time_ms, changes: changes.clone() }),
                _ => Err(CommandError::Shape),
            },
            other => Err(CommandError::Kind(other)),
        }
    }
}

fn encode_number(kind: u8, time_ms: i64, number: [u8; 8]) -> Bytes {
    let mut body = header((kind, 0), time_ms, 1, NUMBER_LEN - HEADER_LEN);
    body.put_u32_le(8);
    body.put_slice(&number);
    assert_eq!(body.len(), NUMBER_LEN, "older brokers require this exact length");
    body.freeze()
}

/// Returns the single fixed-length item of a command.
fn item<const N: usize>(items: &[Bytes]) -> Result<[u8; N], CommandError> {
    let [item] = items else { return Err(CommandError::Shape) };
    item.as_ref().try_into().map_err(|_| CommandError::Shape)
}

/// Encodes an append of validated batches without building a [`Command`] first.
pub(crate) fn encode_append(time_ms: i64, silent: SilentProducers, batches: &[Bytes]) -> EntryData {
    let items: usize = batches.iter().map(|batch| ITEM_HEADER_LEN + batch.len()).sum();
    let count = u32::try_from(batches.len()).unwrap_or(u32::MAX);
    let flags = match silent {
        SilentProducers::Forget => 0,
        SilentProducers::Keep => FLAG_KEEP_SILENT,
    };
    let mut body = header((KIND_APPEND, flags), time_ms, count, items);
    let mut crc = crc32c::crc32c(&body);
    for batch in batches {
        // A batch is at most 8 MiB (validated before), so its length always fits.
        let length = u32::try_from(batch.len()).unwrap_or(u32::MAX).to_le_bytes();
        body.put_slice(&length);
        body.put_slice(batch);
        crc = crc32c::crc32c_append(crc, &length);
        crc = match batch.split_first_chunk() {
            Some((header, records)) => append_checksum(crc, header, records),
            None => crc32c::crc32c_append(crc, batch),
        };
    }
    assert_eq!(body.len(), HEADER_LEN + items, "encoded length must match the preallocated size");
    EntryData { body: body.freeze(), crc: Some(crc), durable: None }
}

fn header((kind, flags): (u8, u16), time_ms: i64, count: u32, items: usize) -> BytesMut {
    let mut body = BytesMut::with_capacity(HEADER_LEN + items);
    body.put_u8(VERSION);
    body.put_u8(kind);
    body.put_u16_le(flags);
    body.put_i64_le(time_ms);
    body.put_u32_le(count);
    body
}

fn items(body: &Bytes, count: u32) -> Result<Vec<Bytes>, CommandError> {
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let least = count.saturating_mul(ITEM_HEADER_LEN).saturating_add(HEADER_LEN);
    if body.len() < least {
        return Err(CommandError::Short { have: body.len(), wanted: least });
    }
    let mut found = Vec::with_capacity(count);
    let mut at = HEADER_LEN;
    for _ in 0..count {
        let Some((raw, _)) = body.get(at..).and_then(|rest| rest.split_first_chunk::<ITEM_HEADER_LEN>())
        else {
            return Err(CommandError::Short { have: body.len(), wanted: at.saturating_add(ITEM_HEADER_LEN) });
        };
        let length = usize::try_from(u32::from_le_bytes(*raw)).unwrap_or(usize::MAX);
        let start = at.saturating_add(ITEM_HEADER_LEN);
        let end = start.saturating_add(length);
        if end > body.len() {
            return Err(CommandError::Short { have: body.len(), wanted: end });
        }
        found.push(body.slice(start..end));
        at = end;
    }
    if at == body.len() { Ok(found) } else { Err(CommandError::Shape) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use wire::record::{Compression, RecordBatchBuilder};

    use super::*;

    #[test]
    fn append_has_its_golden_bytes() {
        let command = Command::Append {
            time_ms: 0x0102_0304_0506_0708,
            silent: SilentProducers::Forget,
            batches: vec![Bytes::from_static(b"ab"), Bytes::from_static(b"c")],
        };
        let golden =
            [1, 1, 0, 0, 8, 7, 6, 5, 4, 3, 2, 1, 2, 0, 0, 0, 2, 0, 0, 0, b'a', b'b', 1, 0, 0, 0, b'c'];
        assert_eq!(command.encode().as_ref(), golden);
        assert_eq!(Command::decode(&Bytes::copy_from_slice(&golden)), Ok(command));
    }

    #[test]
    fn only_an_append_says_that_silent_producers_stay() {
        let command = Command::Append { time_ms: 1, silent: SilentProducers::Keep, batches: Vec::new() };
        let golden = [1, 1, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(command.encode().as_ref(), golden);
        assert_eq!(Command::decode(&Bytes::copy_from_slice(&golden)), Ok(command));
        let mut other = Command::SetLogStart { time_ms: 1, log_start: Offset(1) }.encode().to_vec();
        other[2] = 1;
        assert_eq!(Command::decode(&Bytes::from(other)), Err(CommandError::Flags(1)));
    }

    #[test]
    fn the_checksum_of_an_append_is_that_of_its_bytes() {
        let batch = |size: usize| {
            let mut builder = RecordBatchBuilder::new(Compression::None);
            builder.push(5, Some(b"key"), Some(&vec![7; size]), &[]);
            builder.build().expect("batch should build")
        };
        let data = encode_append(
            1_700_000_000_000,
            SilentProducers::Keep,
            &[batch(100), batch(100_000), Bytes::from_static(b"x")],
        );
        assert_eq!(data.crc, Some(crc32c::crc32c(&data.body)));
    }

    #[test]
    fn set_log_start_has_its_golden_bytes() {
        let command = Command::SetLogStart { time_ms: 1, log_start: Offset(258) };
        let golden = [1, 2, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 8, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0];
        assert_eq!(command.encode().as_ref(), golden);
        assert_eq!(Command::decode(&Bytes::copy_from_slice(&golden)), Ok(command));
    }

    #[test]
    fn compact_has_its_golden_bytes() {
        let wanted = Bounds { upto: Offset(3), tombstones: Offset(2) };
        let command = Command::Compact { time_ms: 4, wanted, everywhere: Offset(258) };
        let golden = [
            &[1, 7, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 24, 0, 0, 0][..],
            &[3, 0, 0, 0, 0, 0, 0, 0],
            &[2, 0, 0, 0, 0, 0, 0, 0],
            &[2, 1, 0, 0, 0, 0, 0, 0],
        ]
        .concat();
        assert_eq!(command.encode().as_ref(), golden);
        assert_eq!(Command::decode(&Bytes::from(golden)), Ok(command));
    }

    #[test]
    fn forget_internal_keys_has_its_golden_bytes() {
        let command = Command::ForgetInternalKeys { time_ms: 1, before_ms: 2 };
        let golden = [1, 9, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 8, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(command.encode().as_ref(), golden);
        assert_eq!(Command::decode(&Bytes::copy_from_slice(&golden)), Ok(command));
    }

    #[test]
    fn forget_producers_has_its_golden_bytes() {
        let command = Command::ForgetProducers { time_ms: 1, before_ms: -2 };
        let golden = [
            1, 3, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 8, 0, 0, 0, 254, 255, 255, 255, 255, 255, 255,
            255,
        ];
        assert_eq!(command.encode().as_ref(), golden);
        assert_eq!(Command::decode(&Bytes::copy_from_slice(&golden)), Ok(command));
    }

    #[test]
    fn begin_has_its_golden_bytes() {
        let command = Command::Begin { time_ms: 1, at: Offset(258) };
        let golden = [1, 5, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 8, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0];
        assert_eq!(command.encode().as_ref(), golden);
        assert_eq!(Command::decode(&Bytes::copy_from_slice(&golden)), Ok(command));
    }

    #[test]
    fn adopt_has_its_golden_bytes() {
        let command = Command::Adopt { time_ms: 1, producer: ProducerId(258), epoch: 3, next: 4 };
        let mut golden = vec![1, 6, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 14, 0, 0, 0];
        golden.extend([2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 4, 0, 0, 0]);
        assert_eq!(command.encode().as_ref(), golden);
        assert_eq!(Command::decode(&Bytes::from(golden)), Ok(command));
    }

    #[test]
    fn queues_have_their_golden_bytes() {
        let command = Command::Queues { time_ms: 1, changes: Bytes::from_static(b"abc") };
        let golden = [1, 4, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 3, 0, 0, 0, b'a', b'b', b'c'];
        assert_eq!(command.encode().as_ref(), golden);
        assert_eq!(Command::decode(&Bytes::copy_from_slice(&golden)), Ok(command));
    }

    #[test]
    fn transactions_have_their_golden_bytes() {
        let command = Command::Transactions { time_ms: 1, changes: Bytes::from_static(b"abc") };
        let golden = [1, 8, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 3, 0, 0, 0, b'a', b'b', b'c'];
        assert_eq!(command.encode().as_ref(), golden);
        assert_eq!(Command::decode(&Bytes::copy_from_slice(&golden)), Ok(command));
    }

    #[test]
    fn a_count_without_its_items_is_refused_before_any_allocation() {
        let mut body = Command::Append { time_ms: 0, silent: SilentProducers::Forget, batches: Vec::new() }
            .encode()
            .to_vec();
        body[12..16].copy_from_slice(&u32::MAX.to_le_bytes());
        assert!(matches!(Command::decode(&Bytes::from(body)), Err(CommandError::Short { .. })));
    }

    #[test]
    fn a_newer_version_is_named() {
        let mut body = Command::SetLogStart { time_ms: 0, log_start: Offset(1) }.encode().to_vec();
        body[0] = 2;
        assert_eq!(Command::decode(&Bytes::from(body)), Err(CommandError::Version(2)));
    }

    proptest! {
        #[test]
        fn garbage_never_panics(body in proptest::collection::vec(any::<u8>(), 0..256)) {
            drop(Command::decode(&Bytes::from(body)));
        }

        #[test]
        fn damaged_bodies_never_panic(at in 0usize..40, value in any::<u8>()) {
            let command = Command::Append {
                time_ms: 7,
                silent: SilentProducers::Forget,
                batches: vec![Bytes::from_static(b"0123456789")],
            };
            let mut body = command.encode().to_vec();
            if let Some(byte) = body.get_mut(at) {
                *byte = value;
            }
            drop(Command::decode(&Bytes::from(body)));
        }

        #[test]
        fn what_is_encoded_is_decoded(
            time_ms in any::<i64>(),
            batches in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..64), 0..8),
        ) {
            let batches = batches.into_iter().map(Bytes::from).collect();
            let command = Command::Append { time_ms, silent: SilentProducers::Keep, batches };
            prop_assert_eq!(Command::decode(&command.encode()), Ok(command));
        }
    }
}
