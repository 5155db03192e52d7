//! Counts the keys that have a value in a partition other than the one that lookups search.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::murmur2::partition_for_key;
use wire::record::{BatchHeader, RecordError, keys};

use crate::partition::replica::Replica;

const READ_BYTES: usize = 1 << 20;
/// A scan stops once it has found this many keys, which bounds its memory.
const MAX_COUNTED_KEYS: usize = 100_000;
/// How long a misplaced tombstone is reported after it was written.
const TOMBSTONE_REPORT_MS: i64 = 3_600_000;

impl Replica {
    /// Returns the offset of a recent tombstone that deleted nothing because its key belongs in another partition.
    #[must_use]
    pub fn misplaced_tombstone(&self) -> Option<u64> {
        let offset = *disk::locked(&self.core().misplaced_tombstone);
        let offset = offset.filter(|_| self.cleanup_policy().has_key_index)?;
        let written_ms = self.core().log.lock().log.append_time_at(offset)?.last_ms;
        (self.core().now_ms().saturating_sub(written_ms) < TOMBSTONE_REPORT_MS).then_some(offset.0)
    }

    /// Returns the number of misplaced keys among the indexed records.
    #[must_use]
    pub fn indexed_misplaced_keys(&self) -> u64 {
        let log_start = self.log_start().0;
        self.core().indexed.borrow().as_ref().map_or(0, |indexed| indexed.misplaced.count_from(log_start))
    }

    /// Counts the misplaced keys by reading the log, until the deadline at most. Also returns whether all records
    /// were checked, which an open transaction prevents.
    ///
    /// # Errors
    /// As [`Replica::fetch`].
    pub async fn scan_misplaced_keys(
        &self,
        partition_count: u32,
        deadline: Instant,
    ) -> Result<(u64, bool), ApiError> {
        let (partition, end) = (self.core().partition, self.confirm_log_end(deadline).await?);
        // A key index requires tiering to be switched off, which discards the records below the local start.
        let (mut hashes, mut from) = (BTreeSet::<u64>::new(), self.local_start());
        while from < end && hashes.len() < MAX_COUNTED_KEYS && Instant::now() < deadline {
            let fetched = self.fetch(from, READ_BYTES).await?;
            if fetched.batches.is_empty() {
                break;
            }
            let step = self.core().io.run(move || {
                let is_misplaced = |key: &&[u8]| partition_for_key(key, partition_count) != partition;
                let mut next = from;
                for batch in &fetched.batches {
                    keys(batch, |record| {
                        if let Some(key) = record.key.filter(|key| record.offset >= from && is_misplaced(key))
                        {
                            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
                            if record.is_tombstone {
                                hashes.remove(&hash);
                            } else {
                                hashes.insert(hash);
                            }
                        }
                    })?;
                    next = BatchHeader::parse(batch)?.next_offset();
                }
                Ok::<_, RecordError>((hashes, next))
            });
            (hashes, from) = step.await?;
        }
        Ok((hashes.len() as u64, from >= end))
    }
}
