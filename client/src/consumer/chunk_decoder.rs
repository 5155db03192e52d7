//! Lazily decodes fetched record batches as the application consumes their records.

use std::collections::VecDeque;

use bytes::Bytes;
use wire::api_error::ApiError;
use wire::ids::Offset;
use wire::record::{OwnedRecord, decode_batch, split_batches};

use super::consumer_types::ConsumedRecord;
use super::shared_state::{FetchedPartitionBatches, SharedConsumerState};
use crate::config::ConsumerConfig;
use crate::error::ClientError;

/// A fetched chunk, decoded batch by batch.
#[derive(Debug)]
pub(super) struct FetchedChunkDecoder {
    pub(super) chunk: FetchedPartitionBatches,
    remaining_batches: VecDeque<Bytes>,
    /// The batch that `records` was decoded from.
    batch: Option<Bytes>,
    records: std::vec::IntoIter<OwnedRecord>,
    /// The offset following the last offset of `batch`.
    batch_end: u64,
    /// Offset of the next record to return.
    position: u64,
}

impl FetchedChunkDecoder {
    pub(super) fn new(mut chunk: FetchedPartitionBatches) -> Self {
        let remaining_batches = std::mem::take(&mut chunk.batches);
        let position = chunk.from;
        Self {
            position,
            chunk,
            remaining_batches,
            batch: None,
            records: Vec::new().into_iter(),
            batch_end: 0,
        }
    }

    /// Converts back into a `FetchedPartitionBatches` that starts at the first record not yet returned.
    pub(super) fn into_remaining(self) -> FetchedPartitionBatches {
        let Self { mut chunk, remaining_batches, batch, position, .. } = self;
        chunk.from = position;
        chunk.batches = batch.into_iter().chain(remaining_batches).collect();
        chunk
    }

    /// Appends records to `out` until it holds `limit` records. Returns false if the chunk is exhausted or
    /// stale.
    pub(super) fn read(
        &mut self,
        config: &ConsumerConfig,
        shared: &SharedConsumerState,
        limit: usize,
        out: &mut Vec<ConsumedRecord>,
    ) -> Result<bool, ClientError> {
        if !shared.is_current(&self.chunk) {
            return Ok(false);
        }
        loop {
            let initial_len = out.len();
            while out.len() < limit {
                let Some(record) = self.records.next() else { break };
                if record.offset.0 < self.position {
                    continue;
                }
                self.position = record.offset.0 + 1;
                out.push(self.to_consumed_record(record));
            }
            let returned = out.len() - initial_len;
            if out.len() >= limit && !self.records.as_slice().is_empty() {
                shared.advance(&self.chunk, self.position, returned);
                return Ok(true);
            }
            // Advance to the end of the batch even if its last records were removed. A position inside the
            // batch would fetch the same batch forever.
            self.position = self.position.max(self.batch_end);
            shared.advance(&self.chunk, self.position, returned);
            self.batch = None;
            let Some(batch) = self.remaining_batches.front() else { return Ok(false) };
            // An offset gap between consecutive batches is normal: compaction removed those records.
            let (header, records) = decode_batch(batch, config.inflated_bytes_max as usize, config.check_crc)
                .map_err(|error| ClientError::Failed(error.into()))?;
            self.batch_end = header.next_offset().0;
            self.records = records.into_iter();
            self.batch = self.remaining_batches.pop_front();
        }
    }

    fn to_consumed_record(&self, record: OwnedRecord) -> ConsumedRecord {
        ConsumedRecord {
            topic: self.chunk.topic.clone(),
            partition: self.chunk.tp.partition.0,
            offset: record.offset.0,
            timestamp_ms: record.timestamp_ms,
            key: record.key,
            value: record.value,
            headers: record.headers,
        }
    }
}

/// Splits fetched bytes into batches. Also returns the offset after the last batch and the corruption error,
/// if any. Splitting stops at a corrupt batch, because the start of the next batch is unknown.
pub(super) fn split_fetched_batches(bytes: Bytes) -> (VecDeque<Bytes>, Option<Offset>, Option<ApiError>) {
    let mut batches = VecDeque::new();
    let mut end = None;
    for batch in split_batches(bytes) {
        match batch {
            Ok((header, batch)) => {
                end = Some(header.next_offset());
                batches.push_back(batch);
            }
            Err(error) => return (batches, end, Some(error.into())),
        }
    }
    (batches, end, None)
}
