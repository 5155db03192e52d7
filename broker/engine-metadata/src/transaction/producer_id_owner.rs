//! Tags producer ids with the user that they were issued to, so that ownership needs no replicated table.
//!
//! A tagged id has bit 61 set, a hash of the user name in bits 40 to 60, and a serial number from the cluster's counter in bits 0 to 39.
//! Ids derived from idempotency keys have bit 62 set. All other ids are plain serial numbers and have no owner.

use serde::{Deserialize, Serialize};
use wire::ids::ProducerId;

const SERIAL_BITS: u32 = 40;
const HASH_BITS: u32 = 21;
const HASH_MASK: u64 = (1 << HASH_BITS) - 1;
const TAGGED: u64 = 1 << (SERIAL_BITS + HASH_BITS);

/// The user that a producer id was issued to, as a hash of the user name. The hash function is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProducerOwnerHash(u64);

impl ProducerOwnerHash {
    /// The owner for a user name; `None` for the empty name of an anonymous client.
    #[must_use]
    pub fn from_user(name: &str) -> Option<Self> {
        (!name.is_empty()).then(|| Self(u64::from(crc32c::crc32c(name.as_bytes())) & HASH_MASK))
    }

    /// The owner that a producer id is tagged with.
    #[must_use]
    pub fn from_producer(id: ProducerId) -> Option<Self> {
        (TAGGED..2 * TAGGED).contains(&id.0).then_some(Self((id.0 >> SERIAL_BITS) & HASH_MASK))
    }
}

/// Builds the producer id for a serial number. It stays untagged if there is no owner or the number is too large.
#[must_use]
pub fn tag_producer_id(serial: ProducerId, owner: Option<ProducerOwnerHash>) -> ProducerId {
    match owner {
        Some(ProducerOwnerHash(hash)) if serial.0 < 1 << SERIAL_BITS => {
            ProducerId(TAGGED | ((hash & HASH_MASK) << SERIAL_BITS) | serial.0)
        }
        _ => serial,
    }
}

/// Returns the serial number of a producer id, without its owner.
#[must_use]
pub fn untag_producer_id(id: ProducerId) -> ProducerId {
    ProducerOwnerHash::from_producer(id).map_or(id, |_| ProducerId(id.0 & ((1 << SERIAL_BITS) - 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tagged_ids_round_trip_and_other_ids_have_no_owner() {
        // The check value of CRC-32C is 0xe3069283.
        let owner = ProducerOwnerHash::from_user("123456789");
        let id = tag_producer_id(ProducerId(7), owner);
        assert_eq!(id, ProducerId(0x2692_8300_0000_0007));
        assert_eq!((ProducerOwnerHash::from_producer(id), untag_producer_id(id)), (owner, ProducerId(7)));
        for plain in [1 << SERIAL_BITS, (1 << 62) | id.0, u64::MAX].map(ProducerId) {
            assert_eq!((tag_producer_id(plain, owner), untag_producer_id(plain)), (plain, plain));
            assert_eq!(ProducerOwnerHash::from_producer(plain), None);
        }
    }
}
