//! Kafka's key hash (MurmurHash2), so that every client maps a key to the same partition.

use crate::ids::PartitionIndex;

/// Kafka's seed.
const SEED: u32 = 0x9747_b28c;
const MULTIPLIER: u32 = 0x5bd1_e995;
const SHIFT: u32 = 24;

/// Computes the 32-bit MurmurHash2 with Kafka's seed. The result is signed, as in Kafka.
///
/// The algorithm is Austin Appleby's public-domain MurmurHash2. The seed and test vectors come from Kafka's
/// `org.apache.kafka.common.utils.Utils`.
#[must_use]
pub fn murmur2(data: &[u8]) -> i32 {
    // Keys are shorter than 4 GiB. As in other implementations, the length is mixed in modulo 2³².
    let length = u32::try_from(data.len() & 0xffff_ffff).unwrap_or(u32::MAX);
    let mut hash = SEED ^ length;
    let (words, tail) = data.as_chunks();
    for word in words {
        let mut k = u32::from_le_bytes(*word).wrapping_mul(MULTIPLIER);
        k ^= k >> SHIFT;
        hash = hash.wrapping_mul(MULTIPLIER) ^ k.wrapping_mul(MULTIPLIER);
    }
    if !tail.is_empty() {
        let mut bytes = [0; 4];
        bytes[..tail.len()].copy_from_slice(tail);
        hash = (hash ^ u32::from_le_bytes(bytes)).wrapping_mul(MULTIPLIER);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(MULTIPLIER);
    (hash ^ (hash >> 15)).cast_signed()
}

/// Returns the partition for a key: its non-negative hash modulo the number of partitions.
///
/// # Panics
/// If `partitions` is 0.
#[must_use]
pub fn partition_for_key(key: &[u8], partitions: u32) -> PartitionIndex {
    assert!(partitions > 0, "a topic has at least one partition");
    PartitionIndex((murmur2(key) & i32::MAX).cast_unsigned() % partitions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_match_kafka_test_vectors() {
        let vectors: [(&[u8], i32); 7] = [
            (b"21", -973_932_308),
            (b"foobar", -790_332_482),
            (b"a-little-bit-long-string", -985_981_536),
            (b"a-little-bit-longer-string", -1_486_304_829),
            (b"lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            (b"abc", 479_470_107),
            (b"", 275_646_681),
        ];
        for (key, hash) in vectors {
            assert_eq!(murmur2(key), hash, "{:?}", String::from_utf8_lossy(key));
        }
    }

    #[test]
    fn negative_hash_maps_to_valid_partition() {
        assert_eq!(
            partition_for_key(b"21", 12),
            PartitionIndex(((-973_932_308_i32 & i32::MAX) % 12).unsigned_abs())
        );
        for n in 1..50 {
            assert!(partition_for_key(b"foobar", n).0 < n);
        }
    }
}
