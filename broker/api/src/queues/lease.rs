//! The text of a lease: `orders/3@4711:1f000000025e6c1a2b`, and of a range of them: `orders/3@4711-4790:1f000000025e6c1a2b`.
//!
//! Behind the colon stand the number of the lease and eight digits that prove whose it is: a new leader knows no leases of the
//! one before, and has to tell them from those of other queues, and of an earlier topic of the same name.

use std::fmt;
use std::str::FromStr;

use engine::queue::QueueId;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicId, TopicPartition};
use wire::limits::TOPIC_NAME_LEN_MAX;

/// Longest range that one text may name.
const RANGE_MAX: u64 = 10_000;

/// The leases of one or more records that were handed out together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Lease {
    /// Their partition.
    pub(super) of: TopicPartition,
    /// The first record.
    pub(super) first: u64,
    /// The last one.
    pub(super) last: u64,
    /// Number of the lease.
    pub(super) number: u64,
    proof: u32,
}

impl Lease {
    /// The lease of one record: its offset, and the number of the lease. Without a topic it proves the name, as older brokers do.
    pub(super) fn new(
        (queue, topic): (QueueId, Option<TopicId>),
        of: TopicPartition,
        (offset, number): (u64, u64),
    ) -> Self {
        let proven = topic.as_ref().map_or(of.topic.as_bytes(), |topic| topic.0.as_bytes());
        let proof = proof(queue, proven, (of.partition, number));
        Self { of, first: offset, last: offset, number, proof }
    }

    /// True if the queue gave it out, perhaps before all brokers knew proofs of a topic's identity.
    pub(super) fn is_of(&self, queue: QueueId, topic: TopicId) -> bool {
        let topics = [topic.0.as_bytes().as_slice(), self.of.topic.as_bytes()];
        topics.iter().any(|topic| self.proof == proof(queue, topic, (self.of.partition, self.number)))
    }
}

fn proof(queue: QueueId, topic: &[u8], (partition, number): (PartitionIndex, u64)) -> u32 {
    let parts: [&[u8]; 4] = [queue.0.as_bytes(), topic, &partition.0.to_le_bytes(), &number.to_le_bytes()];
    parts.iter().fold(0, |crc, part| crc32c::crc32c_append(crc, part))
}

impl fmt::Display for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { of: TopicPartition { topic, partition }, first, last, number, proof } = self;
        write!(f, "{topic}/{partition}@{first}")?;
        if last > first {
            write!(f, "-{last}")?;
        }
        write!(f, ":{number:x}{proof:08x}")
    }
}

impl FromStr for Lease {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self, ApiError> {
        let parse = || {
            let (place, number) = text.rsplit_once(':')?;
            let (of, offsets) = place.rsplit_once('@')?;
            let (topic, partition) =
                of.rsplit_once('/').filter(|(topic, _)| topic.len() <= TOPIC_NAME_LEN_MAX)?;
            let (first, last) = offsets.split_once('-').unwrap_or((offsets, offsets));
            let (first, last) = (digits(first)?, digits(last)?);
            let is_hex =
                (9..=24).contains(&number.len()) && number.bytes().all(|byte| byte.is_ascii_hexdigit());
            let (number, proof) = number.split_at_checked(number.len().checked_sub(8)?).filter(|_| is_hex)?;
            let partition = PartitionIndex(u32::try_from(digits(partition)?).ok()?);
            Some(Self {
                of: TopicPartition { topic: topic.to_owned(), partition },
                first,
                last,
                number: u64::from_str_radix(number, 16).ok()?,
                proof: u32::from_str_radix(proof, 16).ok()?,
            })
        };
        let shown: String = text.chars().take(80).collect();
        let lease = parse().ok_or_else(|| {
            ApiError::new(ErrorCode::UnknownLease, format!("{shown:?} is no lease"))
                .reason("one looks like orders/3@4711:1f000000025e6c1a2b")
        })?;
        if lease.first > lease.last || lease.last - lease.first >= RANGE_MAX {
            return Err(ApiError::new(ErrorCode::UnknownLease, format!("{shown:?} is no range of leases"))
                .reason(format!(
                    "it goes from a lower to a higher offset, over at most {RANGE_MAX} records"
                )));
        }
        Ok(lease)
    }
}

/// A number without sign or spaces.
fn digits(text: &str) -> Option<u64> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_lease_is_a_place_a_number_and_a_proof() {
        let queue = QueueId(uuid::Uuid::from_u128(7));
        let of = TopicPartition { topic: "shop.orders-eu".to_owned(), partition: PartitionIndex(3) };
        let [topic, later] = [8, 9].map(|id| TopicId(uuid::Uuid::from_u128(id)));
        assert!(
            Lease::new((queue, None), of.clone(), (4711, 7)).is_of(queue, topic),
            "it was given out before"
        );
        let lease = Lease::new((queue, Some(topic)), of, (4711, 0x1f_0000_0002));
        let text = lease.to_string();
        assert!(text.starts_with("shop.orders-eu/3@4711:1f00000002") && text.len() == 40, "{text}");
        assert_eq!(text.parse::<Lease>().unwrap(), lease);
        assert!(lease.is_of(queue, topic) && !lease.is_of(QueueId(uuid::Uuid::nil()), topic));
        assert!(!lease.is_of(queue, later), "it took the name of one that was deleted");
        let range: Lease = text.replace("@4711", "@4711-4790").parse().unwrap();
        assert_eq!((range.first, range.last, range.is_of(queue, topic)), (4711, 4790, true));
        let wrong = [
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
        for text in wrong {
            assert_eq!(text.parse::<Lease>().unwrap_err().code, ErrorCode::UnknownLease, "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_text_makes_it_panic(text in "[a-z0-9/@:-]{0,40}|\\PC{0,20}") {
            if let Ok(lease) = text.parse::<Lease>() {
                prop_assert_eq!(lease.to_string().parse::<Lease>().unwrap(), lease);
            }
        }
    }
}
