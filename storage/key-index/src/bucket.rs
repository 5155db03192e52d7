//! Buckets: the entries whose hashes have the same leading bits, packed into one database value.
//!
//! sled keeps bookkeeping in memory for every page of at most 16 values. With one value per key, that memory
//! would grow with the number of keys. A fixed number of buckets bounds it.

use crate::error::KeyIndexError;

/// Number of leading hash bits that select the bucket. Ten million keys make buckets of about 1 KiB.
const BUCKET_BITS: u32 = 18;
/// Length of an encoded [`Entry`].
pub(crate) const ENTRY_LEN: usize = 28;

/// The offset of the newest record of one key. A bucket is a sequence of entries.
///
/// | offset | size | field, little endian |
/// |---|---|---|
/// | 0 | 16 | hash of the table ID and the key |
/// | 16 | 4 | table ID |
/// | 20 | 8 | record offset |
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) hash: u128,
    pub(crate) table: u32,
    pub(crate) offset: u64,
}

impl Entry {
    pub(crate) fn encode_to(&self, bucket: &mut Vec<u8>) {
        bucket.extend_from_slice(&self.hash.to_le_bytes());
        bucket.extend_from_slice(&self.table.to_le_bytes());
        bucket.extend_from_slice(&self.offset.to_le_bytes());
    }

    fn decode(bytes: &[u8; ENTRY_LEN]) -> Self {
        let [hash @ .., t0, t1, t2, t3, o0, o1, o2, o3, o4, o5, o6, o7] = *bytes;
        Self {
            hash: u128::from_le_bytes(hash),
            table: u32::from_le_bytes([t0, t1, t2, t3]),
            offset: u64::from_le_bytes([o0, o1, o2, o3, o4, o5, o6, o7]),
        }
    }

    fn checksum(&self) -> u128 {
        (self.hash | 1).wrapping_mul(u128::from(self.table) << 65 | u128::from(self.offset) << 1 | 1)
    }
}

/// The number of stored entries and a checksum that does not depend on their order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ContentDigest {
    pub(crate) entries: u64,
    pub(crate) checksum: u128,
}

impl ContentDigest {
    pub(crate) fn add(&mut self, entry: &Entry) {
        self.entries = self.entries.wrapping_add(1);
        self.checksum = self.checksum.wrapping_add(entry.checksum());
    }

    pub(crate) fn remove(&mut self, entry: &Entry) {
        self.entries = self.entries.wrapping_sub(1);
        self.checksum = self.checksum.wrapping_sub(entry.checksum());
    }
}

/// Returns the number of the bucket that holds `hash`. Ascending hashes have ascending buckets.
pub(crate) fn bucket_for(hash: u128) -> u32 {
    u32::try_from(hash >> (u128::BITS - BUCKET_BITS)).unwrap_or(u32::MAX)
}

pub(crate) fn decode_bucket(bucket: &[u8]) -> Result<impl Iterator<Item = Entry>, KeyIndexError> {
    match bucket.as_chunks() {
        (entries, []) => Ok(entries.iter().map(Entry::decode)),
        _ => Err(KeyIndexError::Corrupt("a bucket ends with a partial entry")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_matches_golden_bytes() {
        let (entry, mut bucket) = (Entry { hash: 3 << 120 | 1, table: 2, offset: 258 }, Vec::new());
        entry.encode_to(&mut bucket);
        let golden = [&[1][..], &[0; 14], &[3], &[2, 0, 0, 0], &[2, 1, 0, 0, 0, 0, 0, 0]].concat();
        assert_eq!(bucket, golden);
        assert_eq!(decode_bucket(&golden).unwrap().collect::<Vec<_>>(), [entry]);
        assert_eq!(bucket_for(entry.hash), 3 << 10);
        assert!(decode_bucket(&golden[1..]).is_err());
    }
}
