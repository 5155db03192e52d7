//! The text format of a lease (`orders/3@4711:1f000000025e6c1a2b`) and of a range of leases
//! (`orders/3@4711-4790:1f000000025e6c1a2b`).
//!
//! The colon is followed by the lease number and an eight-digit checksum that ties the lease to its queue and
//! topic. A new leader does not know its predecessor's leases, and must distinguish them from leases of other
//! queues or of an earlier topic with the same name.
//!
//! From [`engine::metadata::feature_level::LEASE_OFFSETS`] on, a lease ends with the run of consecutive offsets that were delivered with it, as
//! first offset and count in hex: `orders/3@4711:1f000000025e6c1a2b.1267.50`. The checksum covers the run, so a new leader can tell
//! which records the lease is for. All leases of a run have the same text after the colon, so clients can merge them into ranges.

use std::fmt;
use std::str::FromStr;

use engine::queue::QueueId;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicId, TopicPartition};
use wire::limits::TOPIC_NAME_LEN_MAX;

/// Maximum number of offsets in one lease range.
const MAX_RANGE_LEN: u64 = 10_000;

/// A run of consecutive offsets, as (first offset, count).
pub(crate) type OffsetRun = (u64, u64);

/// A lease on one record, or on a range of records that were delivered together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LeaseToken {
    /// The partition of the leased records.
    pub(crate) topic_partition: TopicPartition,
    /// Offset of the first record.
    pub(crate) first: u64,
    /// Offset of the last record, inclusive.
    pub(crate) last: u64,
    /// The lease number.
    pub(crate) number: u64,
    /// The run of offsets delivered with this lease, or `None` for the older format that omits it.
    delivered: Option<OffsetRun>,
    checksum: u32,
}

impl LeaseToken {
    /// Creates the lease for one record from its offset and lease number. Without a topic id, the checksum
    /// covers the topic name, as on older brokers.
    pub(crate) fn new(
        queue: QueueId,
        topic: Option<TopicId>,
        tp: TopicPartition,
        offset: u64,
        number: u64,
        delivered: Option<OffsetRun>,
    ) -> Self {
        let topic_bytes = topic.as_ref().map_or(tp.topic.as_bytes(), |topic| topic.0.as_bytes());
        let checksum = lease_checksum(queue, topic_bytes, tp.partition, number, delivered);
        Self { topic_partition: tp, first: offset, last: offset, number, delivered, checksum }
    }

    /// The same lease for the offsets from `first` to `last`.
    pub(crate) fn with_range(&self, first: u64, last: u64) -> Self {
        Self { first, last, ..self.clone() }
    }

    /// The epoch of the leader that issued the lease.
    pub(crate) fn leader_epoch(&self) -> u64 {
        (self.number & !wire::lease::LAST_ATTEMPT_FLAG) >> 32
    }

    /// False if the lease shows that this record was not delivered with it.
    pub(crate) fn covers(&self, offset: u64) -> bool {
        self.delivered.is_none_or(|(first, count)| offset >= first && offset - first < count)
    }

    /// True if this queue issued the lease for this topic. Also accepts a checksum over the topic name, as
    /// issued before all brokers supported topic ids in leases.
    pub(crate) fn is_issued_by(&self, queue: QueueId, topic: TopicId) -> bool {
        let topics = [topic.0.as_bytes().as_slice(), self.topic_partition.topic.as_bytes()];
        topics.iter().any(|topic| {
            self.checksum
                == lease_checksum(queue, topic, self.topic_partition.partition, self.number, self.delivered)
        })
    }
}

fn lease_checksum(
    queue: QueueId,
    topic: &[u8],
    partition: PartitionIndex,
    number: u64,
    delivered: Option<OffsetRun>,
) -> u32 {
    let parts: [&[u8]; 4] = [queue.0.as_bytes(), topic, &partition.0.to_le_bytes(), &number.to_le_bytes()];
    let crc = parts.iter().fold(0, |crc, part| crc32c::crc32c_append(crc, part));
    let run = delivered.into_iter().flat_map(|(first, count)| [first, count]);
    run.fold(crc, |crc, part| crc32c::crc32c_append(crc, &part.to_le_bytes()))
}

impl fmt::Display for LeaseToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            topic_partition: TopicPartition { topic, partition },
            first,
            last,
            number,
            delivered,
            checksum,
        } = self;
        write!(f, "{topic}/{partition}@{first}")?;
        if last > first {
            write!(f, "-{last}")?;
        }
        write!(f, ":{number:x}{checksum:08x}")?;
        delivered.map_or(Ok(()), |(first, count)| write!(f, ".{first:x}.{count:x}"))
    }
}

impl FromStr for LeaseToken {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self, ApiError> {
        let parse = || {
            let (location, number) = text.rsplit_once(':')?;
            let (partition_name, offsets) = location.rsplit_once('@')?;
            let (topic, partition) =
                partition_name.rsplit_once('/').filter(|(topic, _)| topic.len() <= TOPIC_NAME_LEN_MAX)?;
            let (first, last) = offsets.split_once('-').unwrap_or((offsets, offsets));
            let (first, last) = (parse_decimal(first)?, parse_decimal(last)?);
            let (number, delivered) = match number.split_once('.') {
                None => (number, None),
                Some((number, run)) => {
                    let (first, count) = run.split_once('.')?;
                    (number, Some((parse_hex(first)?, parse_hex(count)?)))
                }
            };
            let is_hex =
                (9..=24).contains(&number.len()) && number.bytes().all(|byte| byte.is_ascii_hexdigit());
            let (number, checksum) =
                number.split_at_checked(number.len().checked_sub(8)?).filter(|_| is_hex)?;
            let partition = PartitionIndex(u32::try_from(parse_decimal(partition)?).ok()?);
            Some(Self {
                topic_partition: TopicPartition { topic: topic.to_owned(), partition },
                first,
                last,
                number: u64::from_str_radix(number, 16).ok()?,
                delivered,
                checksum: u32::from_str_radix(checksum, 16).ok()?,
            })
        };
        let truncated: String = text.chars().take(80).collect();
        let lease = parse().ok_or_else(|| {
            ApiError::new(ErrorCode::UnknownLease, format!("invalid lease {truncated:?}"))
                .reason("a lease has the form orders/3@4711:1f000000025e6c1a2b")
        })?;
        if lease.first > lease.last || lease.last - lease.first >= MAX_RANGE_LEN {
            return Err(ApiError::new(ErrorCode::UnknownLease, format!("invalid lease range {truncated:?}"))
                .reason(format!("a range must be ascending and cover at most {MAX_RANGE_LEN} records")));
        }
        Ok(lease)
    }
}

/// Parses a decimal number that has no sign or whitespace.
fn parse_decimal(text: &str) -> Option<u64> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten()
}

/// Parses a hexadecimal number that has no sign or whitespace.
fn parse_hex(text: &str) -> Option<u64> {
    text.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| u64::from_str_radix(text, 16).ok()).flatten()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn lease_text_encodes_position_number_and_checksum() {
        let queue = QueueId(uuid::Uuid::from_u128(7));
        let tp = TopicPartition { topic: "shop.orders-eu".to_owned(), partition: PartitionIndex(3) };
        let [topic, recreated] = [8, 9].map(|id| TopicId(uuid::Uuid::from_u128(id)));
        assert!(
            LeaseToken::new(queue, None, tp.clone(), 4711, 7, None).is_issued_by(queue, topic),
            "a lease in the older format should still be accepted"
        );
        let lease = LeaseToken::new(queue, Some(topic), tp, 4711, 0x1f_0000_0002, None);
        let text = lease.to_string();
        assert!(text.starts_with("shop.orders-eu/3@4711:1f00000002") && text.len() == 40, "{text}");
        assert_eq!(text.parse::<LeaseToken>().unwrap(), lease);
        assert!(lease.is_issued_by(queue, topic) && !lease.is_issued_by(QueueId(uuid::Uuid::nil()), topic));
        assert!(
            !lease.is_issued_by(queue, recreated),
            "a recreated topic should not accept leases of the deleted one"
        );
        let range: LeaseToken = text.replace("@4711", "@4711-4790").parse().unwrap();
        assert_eq!((range.first, range.last, range.is_issued_by(queue, topic)), (4711, 4790, true));
        let invalid = [
            "",
            "orders/0@5",
            "orders/0@5:",
            "orders/0@5:a",
            "orders/0@5:+a12345678",
            "orders/0@-5:a12345678",
            "orders@5:a12345678",
            "o/x@5:a12345678",
            "o/0@9-5:a12345678",
            "o/0@0-10000:a12345678",
            "o/0@5:ä12345678",
            &format!("{}/0@5:a12345678", "o".repeat(TOPIC_NAME_LEN_MAX + 1)),
        ];
        for text in invalid {
            assert_eq!(text.parse::<LeaseToken>().unwrap_err().code, ErrorCode::UnknownLease, "{text}");
        }
    }

    #[test]
    fn checksum_covers_delivered_offsets() {
        let (queue, topic) = (QueueId(uuid::Uuid::from_u128(7)), TopicId(uuid::Uuid::from_u128(8)));
        let tp = TopicPartition { topic: "a.b".to_owned(), partition: PartitionIndex(3) };
        let text = LeaseToken::new(queue, Some(topic), tp, 17, 1 << 32, Some((16, 2))).to_string();
        let lease: LeaseToken = text.parse().unwrap();
        assert!(lease.is_issued_by(queue, topic));
        assert_eq!([15, 16, 17, 18].map(|offset| lease.covers(offset)), [false, true, true, false]);
        let stem = text.strip_suffix(".10.2").unwrap();
        for edited in ["", ".10.3", ".f.2"] {
            assert!(
                !format!("{stem}{edited}").parse::<LeaseToken>().unwrap().is_issued_by(queue, topic),
                "{edited}"
            );
        }
        for malformed in [".", ".10", ".10.", ".+10.2", ".10.2.1"] {
            assert!(format!("{stem}{malformed}").parse::<LeaseToken>().is_err(), "{malformed}");
        }
    }

    proptest! {
        #[test]
        fn lease_parser_never_panics(text in "[a-z0-9/@:.-]{0,40}|\\PC{0,20}") {
            if let Ok(lease) = text.parse::<LeaseToken>() {
                prop_assert_eq!(lease.to_string().parse::<LeaseToken>().unwrap(), lease);
            }
        }
    }
}
