//! The clean-shutdown marker, which holds everything about the index except the entries in the database.

use std::collections::BTreeMap;

use crate::bucket::ContentDigest;

pub(crate) const MAGIC: [u8; 8] = *b"ALTKEYIX";
/// Must change with the layout of the marker or of the buckets. An index with another version is rebuilt.
pub(crate) const VERSION: u16 = 2;

/// Identifies a table. An index never reuses an ID, so entries of a dropped table are never read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableId(pub(crate) u32);

/// Identifies a replica across restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaKey {
    /// The topic ID.
    pub topic: u128,
    /// The replica ID.
    pub replica: u64,
    /// The topic's number of partitions, which determines the keys that are misplaced.
    pub partition_count: u32,
}

/// The part of the index that belongs to one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Table {
    /// The replica.
    pub replica: ReplicaKey,
    /// The replica's log start offset. Entries below it are obsolete.
    pub start_offset: u64,
    /// All records below this offset are indexed.
    pub next_offset: u64,
    /// The number of this table's entries in the database.
    pub(crate) entries: u64,
    /// The keys that belong in another partition.
    pub misplaced: MisplacedKeys,
}

/// The keys of a table that have a value although they belong in another partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MisplacedKeys {
    pub(crate) count: u64,
    /// The offset after the newest value of any such key.
    pub(crate) end_offset: u64,
}

impl MisplacedKeys {
    /// Returns the number of keys, which is an upper bound while retention has removed only some of them.
    #[must_use]
    pub fn count_from(&self, log_start: u64) -> u64 {
        self.count.min(self.end_offset.saturating_sub(log_start))
    }
}

/// The payload of the marker file.
///
/// | size | field, little endian |
/// |---|---|
/// | 32 | secret of the key hash |
/// | 8, 16 | number and checksum of the stored entries |
/// | 4 | next table ID |
/// | 8 | number of tables |
/// | 72 each | tables: ID (4), topic ID (16), replica ID (8), partition count (4), start offset (8), next offset (8), stored entries (8), number (8) and end offset (8) of the misplaced keys |
///
/// The rest of the payload is the write buffer, encoded like a bucket.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct IndexMarker {
    pub(crate) secret: [u8; 32],
    pub(crate) digest: ContentDigest,
    pub(crate) next_table: u32,
    pub(crate) tables: BTreeMap<TableId, Table>,
}

impl IndexMarker {
    /// Creates the state of an empty index.
    pub(crate) fn new(secret: [u8; 32]) -> Self {
        Self { secret, digest: ContentDigest::default(), next_table: 0, tables: BTreeMap::new() }
    }

    /// Changes the number of stored entries of a table, unless it was dropped.
    pub(crate) fn add_entries(&mut self, table: TableId, count: i64) {
        if let Some(table) = self.tables.get_mut(&table) {
            table.entries = table.entries.saturating_add_signed(count);
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = self.secret.to_vec();
        bytes.extend(self.digest.entries.to_le_bytes());
        bytes.extend(self.digest.checksum.to_le_bytes());
        bytes.extend(self.next_table.to_le_bytes());
        bytes.extend((self.tables.len() as u64).to_le_bytes());
        for (id, Table { replica, start_offset, next_offset, entries, misplaced }) in &self.tables {
            bytes.extend(id.0.to_le_bytes());
            bytes.extend(replica.topic.to_le_bytes());
            bytes.extend(replica.replica.to_le_bytes());
            bytes.extend(replica.partition_count.to_le_bytes());
            let fields = [*start_offset, *next_offset, *entries, misplaced.count, misplaced.end_offset];
            bytes.extend(fields.map(u64::to_le_bytes).as_flattened());
        }
        bytes
    }

    /// Decodes a marker and advances `bytes` past it.
    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mut marker = Self::new(take(bytes)?);
        marker.digest.entries = u64::from_le_bytes(take(bytes)?);
        marker.digest.checksum = u128::from_le_bytes(take(bytes)?);
        marker.next_table = u32::from_le_bytes(take(bytes)?);
        for _ in 0..u64::from_le_bytes(take(bytes)?) {
            let (id, topic) = (u32::from_le_bytes(take(bytes)?), u128::from_le_bytes(take(bytes)?));
            let replica = u64::from_le_bytes(take(bytes)?);
            let replica = ReplicaKey { topic, replica, partition_count: u32::from_le_bytes(take(bytes)?) };
            let [start_offset, next_offset, entries, count, end_offset] =
                [take(bytes)?, take(bytes)?, take(bytes)?, take(bytes)?, take(bytes)?]
                    .map(u64::from_le_bytes);
            let misplaced = MisplacedKeys { count, end_offset };
            let table = Table { replica, start_offset, next_offset, entries, misplaced };
            marker.tables.insert(TableId(id), table);
        }
        Some(marker)
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (field, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*field)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_matches_golden_bytes_and_rejects_truncation() {
        let table = Table {
            replica: ReplicaKey { topic: 5, replica: 6, partition_count: 10 },
            start_offset: 7,
            next_offset: 8,
            entries: 11,
            misplaced: MisplacedKeys { count: 12, end_offset: 13 },
        };
        let marker = IndexMarker {
            secret: [9; 32],
            digest: ContentDigest { entries: 1, checksum: 2 },
            next_table: 4,
            tables: [(TableId(3), table)].into(),
        };
        let mut golden = vec![9; 32];
        let table_fields = [(3, 4), (5, 16), (6, 8), (10, 4), (7, 8), (8, 8), (11, 8), (12, 8), (13, 8)];
        for (value, len) in [(1, 8), (2, 16), (4, 4), (1, 8)].into_iter().chain(table_fields) {
            golden.extend([value].into_iter().chain(std::iter::repeat_n(0, len - 1)));
        }
        assert_eq!(marker.encode(), golden);
        assert!(IndexMarker::decode(&mut &golden[..]) == Some(marker));
        assert!((0..golden.len()).all(|len| IndexMarker::decode(&mut &golden[..len]).is_none()));
    }
}
