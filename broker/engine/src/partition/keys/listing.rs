//! Lists the keys of a replica by prefix.
//!
//! The index has only hashes, so a listing reads the log, and returns each record that is the newest of its key.
//! Its position consists of offsets, which are valid on every replica.
//!
//! A write moves a key to the end of the log, so a listing that followed that end might never finish. The first
//! pass stops at the log end from when it began. If it skipped a key that has moved beyond that offset, a
//! catch-up pass reads the records written meanwhile, and returns them even if their keys have moved again.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{Offset, PartitionIndex, ProducerId};
use wire::limits::INFLATED_BYTES_MAX;
use wire::murmur2::partition_for_key;
use wire::record::{BatchHeader, OwnedRecord, decode_records, keys};

use super::key_search::KeySearch;
use super::log_scan::{KeySearchError, ReadMode, read_batches, scan_batches};
use crate::partition::replica::Replica;
use crate::partition::transaction::state::OngoingTransaction;

const READ_BYTES: usize = 128 << 10;
/// Added to the size of each batch, record and header, so that a byte limit also bounds their number.
const OVERHEAD_BYTES: usize = 32;
/// Maximum number of keys that one scan looks up in the index. Each can need a disk read.
const MAX_INDEX_READS: usize = 2048;
/// Maximum size of the matching keys among the unindexed records. With more, a scan waits for the indexer.
const MAX_UNINDEXED_KEY_BYTES: usize = 16 << 20;

/// One bounded step of a listing.
#[derive(Debug, Clone)]
pub struct KeyScan {
    /// Selects the keys that start with these bytes.
    pub prefix: Bytes,
    /// The topic's number of partitions. Like a lookup, a listing ignores misplaced keys.
    pub partition_count: u32,
    /// The position that the previous step returned.
    pub position: KeyScanPosition,
    /// The scan stops once it has found this many keys.
    pub max_records: usize,
    /// The scan stops once [`KeyScanPage::scanned_bytes`] reaches this size.
    pub max_bytes: usize,
}

/// The progress of a listing in one partition. The default is the start. Clients can send any value.
#[derive(Debug, Clone, Copy, Default)]
pub struct KeyScanPosition {
    /// The next offset to read.
    pub next: Offset,
    /// The offset at which the pass ends, once it has begun.
    pub end: Option<Offset>,
    /// True if the first pass has skipped a key whose newest record is at or after `end`.
    pub needs_catch_up: bool,
    /// True in the second pass, which reads the records that were written during the first.
    pub is_catching_up: bool,
}

/// The result of a [`KeyScan`].
#[derive(Debug, Default)]
pub struct KeyScanPage {
    /// One record per key, in offset order.
    pub records: Vec<OwnedRecord>,
    /// `None` if the partition is listed completely.
    pub next: Option<KeyScanPosition>,
    /// The uncompressed size of the examined records, including those that are not returned.
    pub scanned_bytes: usize,
}

type PendingTransactions = Vec<(ProducerId, OngoingTransaction)>;

impl Replica {
    /// Runs one step of a listing on the leader. A key that exists during all steps is returned at least once.
    ///
    /// # Errors
    /// As [`Replica::confirm_log_end`] and [`Replica::lookup_key`].
    ///
    /// # Cancel safety
    /// Changes nothing; can be dropped at any time.
    pub async fn scan_keys(&self, scan: &KeyScan, deadline: Instant) -> Result<KeyScanPage, ApiError> {
        self.confirm_log_end(deadline).await?;
        loop {
            let (scan, partition) = (scan.clone(), self.core().partition);
            let scanned = self.run_search(deadline, move |search, mode| match mode {
                ReadMode::Inline => Err(KeySearchError::WouldBlock),
                ReadMode::Blocking => KeyScanner::new(search, &scan, partition).run(),
            });
            let ((page, pending), end) = scanned.await?;
            if !self.has_decided_transaction(&pending, deadline).await? {
                return Ok(page);
            }
            self.wait_for_transaction(end, deadline).await?;
        }
    }
}

struct KeyScanner<'a> {
    search: &'a KeySearch,
    scan: &'a KeyScan,
    partition: PartitionIndex,
    next: Offset,
    end: Offset,
    needs_catch_up: bool,
    /// The offset of each key's value, or `None` if the key is deleted or already in the page. The index is read
    /// only once per key, because it can advance during the scan.
    newest: BTreeMap<Vec<u8>, Option<Offset>>,
    index_reads: usize,
    page: KeyScanPage,
}

impl<'a> KeyScanner<'a> {
    fn new(search: &'a KeySearch, scan: &'a KeyScan, partition: PartitionIndex) -> Self {
        let KeyScanPosition { next, end, needs_catch_up, .. } = scan.position;
        let (log_start, compaction) = search.removal_bounds;
        // The pass is extended if retention or compaction may have removed the old record of a moved key.
        let end = end.filter(|end| log_start <= next && compaction.end <= *end);
        Self {
            search,
            scan,
            partition,
            next: next.max(log_start),
            end: end.map_or(search.end, |end| end.min(search.end)),
            needs_catch_up,
            newest: BTreeMap::new(),
            index_reads: 0,
            page: KeyScanPage::default(),
        }
    }

    fn run(mut self) -> Result<(KeyScanPage, PendingTransactions), KeySearchError> {
        let pending = self.read_unindexed()?;
        while !self.is_done() {
            let batches = read_batches(
                &self.search.reader,
                self.next..self.search.end,
                READ_BYTES,
                ReadMode::Blocking,
            )?;
            if batches.is_empty() {
                self.next = self.end;
            }
            for batch in &batches {
                if !self.is_done() {
                    self.visit_batch(batch)?;
                }
            }
        }
        let (next, end, needs_catch_up) = (self.next, self.end, self.needs_catch_up);
        self.page.next = if next < end {
            Some(KeyScanPosition { next, end: Some(end), needs_catch_up, ..self.scan.position })
        } else {
            needs_catch_up.then(|| KeyScanPosition { next: end, is_catching_up: true, ..Default::default() })
        };
        Ok((self.page, pending))
    }

    /// Fills `newest` from the unindexed records. Returns the open transactions that have written a matching key.
    fn read_unindexed(&mut self) -> Result<PendingTransactions, KeySearchError> {
        let (search, mut pending, mut key_bytes) = (self.search, PendingTransactions::new(), 0);
        search.check_index_lag()?;
        scan_batches(
            &search.reader,
            search.unindexed_start..search.end,
            ReadMode::Blocking,
            |header, batch| {
                if search.is_aborted(header) || key_bytes > MAX_UNINDEXED_KEY_BYTES {
                    return Ok(());
                }
                let open = search.find_open_transaction(header);
                keys(batch, |record| {
                    let Some(key) = record.key.filter(|key| self.matches(key)) else { return };
                    let offset = (!record.is_tombstone).then_some(record.offset);
                    if let Some(open) = open {
                        if !pending.contains(&open) {
                            pending.push(open);
                        }
                    } else if self.newest.insert(key.to_vec(), offset).is_none() {
                        key_bytes += OVERHEAD_BYTES + key.len();
                    }
                })
            },
        )?;
        if key_bytes > MAX_UNINDEXED_KEY_BYTES { Err(KeySearchError::IndexBehind) } else { Ok(pending) }
    }

    fn matches(&self, key: &[u8]) -> bool {
        key.starts_with(&self.scan.prefix)
            && partition_for_key(key, self.scan.partition_count) == self.partition
    }

    fn is_done(&self) -> bool {
        self.next >= self.end
            || self.page.records.len() >= self.scan.max_records
            || self.page.scanned_bytes >= self.scan.max_bytes
            || self.index_reads >= MAX_INDEX_READS
    }

    fn visit_batch(&mut self, batch: &[u8]) -> Result<(), KeySearchError> {
        let (header, from) = (BatchHeader::parse(batch)?, self.next);
        if !header.is_control() {
            let records = decode_records(batch, INFLATED_BYTES_MAX)?;
            for record in records.into_iter().filter(|record| record.offset >= from) {
                self.next = record.offset;
                if self.is_done() {
                    return Ok(());
                }
                self.page.scanned_bytes += scanned_size(&record);
                self.visit_record(&header, record)?;
            }
        }
        self.page.scanned_bytes += OVERHEAD_BYTES;
        self.next = header.next_offset();
        Ok(())
    }

    fn visit_record(&mut self, header: &BatchHeader, record: OwnedRecord) -> Result<(), KeySearchError> {
        let Some(key) = record.key.as_deref().filter(|key| record.value.is_some() && self.matches(key))
        else {
            return Ok(());
        };
        let Some(newest) = self.find_newest(key)? else { return Ok(()) };
        let is_listed = if newest < self.end {
            newest == record.offset && !self.search.has_expired(&record)
        } else if self.scan.position.is_catching_up {
            // The record's TTL is ignored, because the newer record may have renewed it.
            !self.search.is_aborted(header) && self.search.find_open_transaction(header).is_none()
        } else {
            self.needs_catch_up = true;
            false
        };
        if is_listed {
            self.newest.insert(key.to_vec(), None);
            self.page.records.push(record);
        }
        Ok(())
    }

    fn find_newest(&mut self, key: &[u8]) -> Result<Option<Offset>, KeySearchError> {
        if let Some(offset) = self.newest.get(key) {
            return Ok(*offset);
        }
        let Some(indexed) = &self.search.indexed else { return Ok(None) };
        let offset = indexed.index.get(indexed.table, key)?.map(Offset);
        self.index_reads += 1;
        self.newest.insert(key.to_vec(), offset);
        Ok(offset)
    }
}

fn scanned_size(record: &OwnedRecord) -> usize {
    let headers = record.headers.iter().map(|(name, value)| OVERHEAD_BYTES + name.len() + value.len());
    OVERHEAD_BYTES + record.key.iter().chain(&record.value).map(Bytes::len).chain(headers).sum::<usize>()
}
