//! The manifest, which holds everything about the index except the entries.
//!
//! Its payload is the secret of the key hash (32 bytes), followed by little-endian fields of 8 bytes:
//!
//! | item | fields |
//! |---|---|
//! | once | next table ID, next run number, number of tables |
//! | each table | ID, topic ID (low, high), replica ID, partition count, start offset, anchor (offset, leader epoch, checksum), position, number of runs |
//! | each of its runs | number, salt, 1 for a file, home blocks, blocks, entries, tombstones, position |
//! | a position | next offset, number and end offset of the misplaced keys |

use std::collections::BTreeMap;

use disk::DiskError;
use disk::framed_file::{FramedFileError, read_framed, write_framed};

use crate::block::RunId;
use crate::error::KeyIndexError;
use crate::position::{IndexedPosition, MisplacedKeys};
use crate::run::{FilteredRun, Run};
use crate::run_store::KeyIndexLocation;
use crate::table::{LogAnchor, OpenTable, ReplicaKey, TableId};

/// Older brokers look for a file named `marker`. They do not find it, and delete the directory.
const MANIFEST_FILE: &str = "manifest";
const MAGIC: [u8; 8] = *b"ALTKEYIX";
/// Must change with the layout of the manifest or of the runs. An index with another version is rebuilt.
const VERSION: u16 = 3;

/// The tables of an index. Their write buffers and filters are not stored.
pub(crate) struct IndexManifest {
    pub(crate) secret: [u8; 32],
    pub(crate) next_table: u32,
    pub(crate) next_run: u64,
    pub(crate) tables: BTreeMap<TableId, OpenTable>,
}

impl IndexManifest {
    pub(crate) fn new(secret: [u8; 32]) -> Self {
        Self { secret, next_table: 0, next_run: 0, tables: BTreeMap::new() }
    }

    pub(crate) fn runs(&self) -> impl Iterator<Item = &FilteredRun> {
        self.tables.values().flat_map(|table| &table.runs)
    }

    /// Reads the manifest. Its tables are not confirmed.
    pub(crate) fn read(KeyIndexLocation { disk, dir, .. }: &KeyIndexLocation) -> Result<Self, KeyIndexError> {
        let manifest = match read_framed(disk.as_ref(), &dir.join(MANIFEST_FILE), MAGIC) {
            Ok((VERSION, payload)) => Self::decode(&payload),
            Err(FramedFileError::Disk(error)) => return Err(error.into()),
            _ => None,
        };
        manifest.ok_or(KeyIndexError::Corrupt("there is no valid manifest"))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let tables =
            Vec::from_iter(self.tables.iter().filter_map(|(id, table)| Some((id, table, table.anchor?))));
        let mut fields = vec![self.next_table.into(), self.next_run, tables.len() as u64];
        for (id, table, anchor) in tables {
            let ReplicaKey { topic, replica, partition_count } = table.replica;
            fields.push(id.0.into());
            fields.extend(topic.to_le_bytes().as_chunks().0.iter().map(|half| u64::from_le_bytes(*half)));
            fields.extend([replica, partition_count.into(), table.start_offset]);
            fields.extend([anchor.offset, anchor.leader_epoch.into(), anchor.crc.into()]);
            fields.extend(encode_position(table.stored));
            fields.push(table.runs.len() as u64);
            for FilteredRun { run, .. } in &table.runs {
                fields.extend([run.id.number, run.id.salt.into(), run.is_file.into()]);
                fields.extend([run.home_blocks, run.blocks, run.entries, run.tombstones]);
                fields.extend(encode_position(run.position));
            }
        }
        self.secret.into_iter().chain(fields.into_iter().flat_map(u64::to_le_bytes)).collect()
    }

    fn decode(payload: &[u8]) -> Option<Self> {
        let (secret, rest) = payload.split_first_chunk()?;
        let mut fields = FieldReader(rest);
        let mut manifest = Self { next_table: fields.u32()?, next_run: fields.u64()?, ..Self::new(*secret) };
        for _ in 0..fields.u64()? {
            let id = TableId(fields.u32()?);
            let topic = u128::from(fields.u64()?) | u128::from(fields.u64()?) << 64;
            let mut table =
                OpenTable::new(ReplicaKey { topic, replica: fields.u64()?, partition_count: fields.u32()? });
            (table.start_offset, table.is_confirmed) = (fields.u64()?, false);
            table.anchor =
                Some(LogAnchor { offset: fields.u64()?, leader_epoch: fields.u32()?, crc: fields.u32()? });
            table.stored = fields.position()?;
            table.position = table.stored;
            for _ in 0..fields.u64()? {
                table.runs.push(FilteredRun { run: fields.run()?, filter: None });
            }
            manifest.tables.insert(id, table);
        }
        Some(manifest)
    }
}

/// Replaces the manifest with the result of [`IndexManifest::encode`].
pub(crate) fn write_manifest(location: &KeyIndexLocation, payload: &[u8]) -> Result<(), DiskError> {
    write_framed(location.disk.as_ref(), &location.dir.join(MANIFEST_FILE), MAGIC, VERSION, payload)
}

/// Durably removes the manifest of an index that is not open, so that it is rebuilt.
///
/// # Errors
/// [`KeyIndexError::Disk`].
pub fn remove_manifest(KeyIndexLocation { disk, dir, .. }: &KeyIndexLocation) -> Result<(), KeyIndexError> {
    match disk.remove(&dir.join(MANIFEST_FILE)).and_then(|()| disk.sync_dir(dir)) {
        Ok(()) | Err(DiskError::NotFound { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn encode_position(position: IndexedPosition) -> [u64; 3] {
    [position.next_offset, position.misplaced.count, position.misplaced.end_offset]
}

struct FieldReader<'a>(&'a [u8]);

impl FieldReader<'_> {
    fn u64(&mut self) -> Option<u64> {
        let (field, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u64::from_le_bytes(*field))
    }

    fn u32(&mut self) -> Option<u32> {
        self.u64()?.try_into().ok()
    }

    fn position(&mut self) -> Option<IndexedPosition> {
        let next_offset = self.u64()?;
        let misplaced = MisplacedKeys { count: self.u64()?, end_offset: self.u64()? };
        Some(IndexedPosition { next_offset, misplaced })
    }

    fn run(&mut self) -> Option<Run> {
        Some(Run {
            id: RunId { number: self.u64()?, salt: self.u32()? },
            is_file: self.u64()? == 1,
            home_blocks: self.u64()?,
            blocks: self.u64()?,
            entries: self.u64()?,
            tombstones: self.u64()?,
            position: self.position()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_matches_golden_bytes_and_rejects_truncation() {
        let table = [3, 5, 2, 6, 10, 7, 20, 21, 22, 8, 12, 13, 1];
        let run = [30, 31, 1, 32, 33, 34, 35, 36, 37, 38];
        let fields = [4_u64, 40, 1].into_iter().chain(table).chain(run);
        let golden = Vec::from_iter([9; 32].into_iter().chain(fields.flat_map(u64::to_le_bytes)));
        let manifest = IndexManifest::decode(&golden).unwrap();
        assert_eq!(manifest.encode(), golden);
        let table = manifest.tables[&TableId(3)].progress();
        assert_eq!(table.replica, ReplicaKey { topic: 2 << 64 | 5, replica: 6, partition_count: 10 });
        assert_eq!(table.unconfirmed_anchor, Some(LogAnchor { offset: 20, leader_epoch: 21, crc: 22 }));
        assert_eq!((table.start_offset, table.next_offset, table.misplaced.count), (7, 8, 12));
        let run = manifest.runs().next().unwrap().run;
        assert_eq!((run.id.number, run.blocks, run.entries, run.position.next_offset), (30, 33, 34, 36));
        assert!((0..golden.len()).all(|len| IndexManifest::decode(&golden[..len]).is_none()));
    }
}
