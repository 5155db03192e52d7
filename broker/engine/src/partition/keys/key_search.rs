//! Finds the newest committed record of a key in one replica, using the unindexed records and then the index.

use std::sync::Arc;

use key_index::KeyIndexError;
use mutant::Mutant;
use partition_log::{CompactionBounds, LogReader};
use wire::ids::{Offset, ProducerId};
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{BatchHeader, DecompressedBatch, OwnedRecord, decode_records};

use super::index_state::IndexedPrefix;
use super::log_scan::{KeySearchError, ReadMode, read_batches, scan_batches};
use super::record_cache::{LogVersion, RecordCache};
use crate::partition::shared_replica_state::SharedReplicaState;
use crate::partition::transaction::state::{AbortedRanges, OngoingTransaction, aborted_between};

/// The header that holds the time at which a record expires for queues, webhook subscriptions and key lookups,
/// in Unix milliseconds.
pub const EXPIRES_AT_HEADER: &str = "altair-expires-at";
/// Maximum size of the unindexed records that a lookup scans. With more, it waits for the indexer.
pub(super) const MAX_SCAN_BYTES: u64 = 16 << 20;

/// The state of a replica as of one applied entry.
pub(super) struct KeySearch {
    pub reader: Arc<LogReader>,
    pub indexed: Option<IndexedPrefix>,
    /// The first offset that the index does not cover.
    pub unindexed_start: Offset,
    /// The log end offset, including records of open transactions.
    pub end: Offset,
    /// The log start offset and the compaction target. The result is valid only if both are still current
    /// afterwards: otherwise the key's record may have been removed after a write beyond `end` replaced it.
    pub removal_bounds: (Offset, CompactionBounds),
    version: LogVersion,
    open: Vec<(ProducerId, OngoingTransaction)>,
    aborted: Arc<AbortedRanges>,
    now_ms: i64,
}

/// The state of a key.
#[derive(Debug, Default)]
pub(super) struct KeyState {
    /// The newest committed record, unless it is a tombstone or has expired.
    pub record: Option<OwnedRecord>,
    /// The open transactions that have a newer record of the key.
    pub pending: Vec<(ProducerId, OngoingTransaction)>,
}

impl KeySearch {
    pub(super) fn new(core: &SharedReplicaState) -> Self {
        // Read this first, so that the indexed prefix does not extend beyond `end`.
        let indexed = core.indexed.borrow().clone().filter(|indexed| !indexed.index.has_failed());
        let now_ms = core.cluster_time_ms();
        let inner = core.log.lock();
        let unindexed_start =
            indexed.as_ref().map_or(Offset(0), |indexed| indexed.end).max(inner.log.log_start());
        let reader = core.log.reader();
        Self {
            version: LogVersion {
                group: core.group_id().0,
                reader: Arc::downgrade(&reader),
                compaction: [inner.compaction.target, inner.compaction.completed],
            },
            reader,
            indexed,
            unindexed_start,
            end: inner.end(),
            removal_bounds: inner.removal_bounds(),
            open: inner.transactions.open().map(|(producer, open)| (producer, *open)).collect(),
            aborted: inner.transactions.aborted().clone(),
            now_ms,
        }
    }

    /// Searches for `key`.
    pub(super) fn find(&self, key: &[u8], mode: ReadMode) -> Result<KeyState, KeySearchError> {
        if mode == ReadMode::Blocking {
            self.check_index_lag()?;
        }
        let mut newest = None;
        let mut pending = Vec::new();
        let scan_end =
            if mutant::is_active(Mutant::UnindexedIgnored) { self.unindexed_start } else { self.end };
        scan_batches(&self.reader, self.unindexed_start..scan_end, mode, |header, batch| {
            let (batch, mut found) = (DecompressedBatch::new(batch)?, None);
            batch.keys(|record| {
                if record.key == Some(key) && record.offset >= self.unindexed_start {
                    found = Some(record.offset);
                }
            })?;
            match (found.filter(|_| !self.is_aborted(header)), self.find_open_transaction(header)) {
                (None, _) => {}
                (Some(_), Some(open)) if pending.contains(&open) => {}
                (Some(_), Some(open)) => pending.push(open),
                (Some(offset), None) => {
                    newest = batch.record_at(offset)?;
                    pending.clear();
                }
            }
            Ok(())
        })?;
        let record = match newest {
            Some(record) => record.value.is_some().then_some(record),
            None => self.find_indexed(key, mode)?,
        };
        let record = record.filter(|record| !self.has_expired(record));
        Ok(KeyState { record, pending })
    }

    /// Fails if there are too many unindexed records to scan. Blocks.
    pub(super) fn check_index_lag(&self) -> Result<(), KeySearchError> {
        if self.reader.bytes_to_end(self.unindexed_start, false)? > Some(MAX_SCAN_BYTES) {
            return Err(KeySearchError::IndexBehind);
        }
        Ok(())
    }

    pub(super) fn has_expired(&self, record: &OwnedRecord) -> bool {
        expiry_ms(record).is_some_and(|at_ms| at_ms <= self.now_ms)
    }

    fn find_indexed(&self, key: &[u8], mode: ReadMode) -> Result<Option<OwnedRecord>, KeySearchError> {
        let Some(IndexedPrefix { index, records, table, .. }) = &self.indexed else { return Ok(None) };
        let offset = match mode {
            ReadMode::Inline => index.get_from_memory(*table, key).ok_or(KeySearchError::WouldBlock)?,
            ReadMode::Blocking => index.get(*table, key)?,
        };
        let (log_start, _) = self.removal_bounds;
        let Some(offset) = offset.map(Offset).filter(|offset| *offset >= log_start) else {
            return Ok(None);
        };
        // The scan found no newer record. If compaction has removed this one, then a tombstone replaced it and
        // expired before the indexer read it.
        let record = self.read_record(records, offset, mode)?;
        if record.as_ref().is_some_and(|record| record.key.as_deref() != Some(key) || record.value.is_none())
        {
            let error = KeyIndexError::Corrupt("an entry refers to a record that is not a value of its key");
            index.mark_failed(&error);
            return Err(error.into());
        }
        Ok(record)
    }

    fn read_record(
        &self,
        cache: &RecordCache,
        offset: Offset,
        mode: ReadMode,
    ) -> Result<Option<OwnedRecord>, KeySearchError> {
        if let Some(record) = cache.get(&self.version, offset) {
            return Ok(Some(record));
        }
        // If a snapshot has replaced the reader's files, they may end before the record. The read must then fail.
        let read_end = self.reader.next_offset().max(Offset(offset.0.saturating_add(1)));
        let batches = read_batches(&self.reader, offset..read_end, 1, mode)?;
        let Some(batch) = batches.first() else { return Ok(None) };
        if BatchHeader::parse(batch)?.base_offset > offset.0 {
            return Ok(None);
        }
        let records = decode_records(batch, INFLATED_BYTES_MAX)?;
        let record = records.iter().find(|record| record.offset == offset);
        Ok(record.inspect(|record| cache.insert(&self.version, record, &records)).cloned())
    }

    pub(super) fn find_open_transaction(
        &self,
        header: &BatchHeader,
    ) -> Option<(ProducerId, OngoingTransaction)> {
        let producer = header.producer().filter(|_| header.is_transactional())?.id;
        let contains_batch =
            |open: &OngoingTransaction| open.first.is_some_and(|first| first <= header.base_offset);
        self.open.iter().copied().find(|(id, open)| *id == producer && contains_batch(open))
    }

    pub(super) fn is_aborted(&self, header: &BatchHeader) -> bool {
        let Some(stamp) = header.producer().filter(|_| header.is_transactional()) else { return false };
        let overlapping = aborted_between(&self.aborted, Offset(header.base_offset), header.next_offset());
        !mutant::is_active(Mutant::AbortedLookedUp)
            && overlapping
                .iter()
                .any(|txn| txn.producer == stamp.id && (txn.first..txn.last).contains(&header.base_offset))
    }
}

/// Returns the size of the log from `offset` to its end without blocking. The size is only an estimate if the
/// offset's segment has not been read recently.
pub(super) fn bytes_to_end(core: &SharedReplicaState, offset: Offset) -> u64 {
    let measured = core.log.reader().bytes_to_end(offset, true).ok().flatten();
    measured.unwrap_or_else(|| core.log.lock().log.bytes_between(offset..Offset(u64::MAX)))
}

fn expiry_ms(record: &OwnedRecord) -> Option<i64> {
    let (_, value) = record.headers.iter().rfind(|(name, _)| name == EXPIRES_AT_HEADER)?;
    std::str::from_utf8(value).ok()?.parse().ok()
}
