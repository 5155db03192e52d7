//! Decodes fetched batches one after the other, as the application takes their records.

use std::collections::VecDeque;

use bytes::Bytes;
use wire::api_error::ApiError;
use wire::ids::Offset;
use wire::record::{OwnedRecord, decode_batch, split_batches};

use super::record::ConsumedRecord;
use super::shared::{Chunk, Shared};
use crate::config::ConsumerConfig;
use crate::error::ClientError;

/// A fetched chunk, decoded batch by batch.
#[derive(Debug)]
pub(super) struct OpenChunk {
    pub(super) chunk: Chunk,
    rest: VecDeque<Bytes>,
    /// The batch that `records` came from.
    batch: Option<Bytes>,
    records: std::vec::IntoIter<OwnedRecord>,
    /// Position after the batch that `records` came from.
    batch_end: u64,
    /// Offset of the next record to return.
    position: u64,
}

impl OpenChunk {
    pub(super) fn new(mut chunk: Chunk) -> Self {
        let rest = std::mem::take(&mut chunk.batches);
        let position = chunk.from;
        Self { position, chunk, rest, batch: None, records: Vec::new().into_iter(), batch_end: 0 }
    }

    /// The chunk without the records that were already returned.
    pub(super) fn put_back(self) -> Chunk {
        let Self { mut chunk, rest, batch, position, .. } = self;
        chunk.from = position;
        chunk.batches = batch.into_iter().chain(rest).collect();
        chunk
    }

    /// Moves records to `out` until it has `most` of them. False once the chunk has none that are still needed.
    pub(super) fn read(
        &mut self,
        config: &ConsumerConfig,
        shared: &Shared,
        most: usize,
        out: &mut Vec<ConsumedRecord>,
    ) -> Result<bool, ClientError> {
        if !shared.is_wanted(&self.chunk) {
            return Ok(false);
        }
        loop {
            let before = out.len();
            while out.len() < most {
                let Some(record) = self.records.next() else { break };
                if record.offset.0 < self.position {
                    continue;
                }
                self.position = record.offset.0 + 1;
                out.push(self.consumed(record));
            }
            let returned = out.len() - before;
            if out.len() >= most && !self.records.as_slice().is_empty() {
                shared.advance(&self.chunk, self.position, returned);
                return Ok(true);
            }
            // Move past the end of the batch even if its last records are missing: a position inside would
            // fetch the same batch for ever.
            self.position = self.position.max(self.batch_end);
            shared.advance(&self.chunk, self.position, returned);
            self.batch = None;
            let Some(batch) = self.rest.front() else { return Ok(false) };
            // A batch that begins later than the one before ends stands behind records that compaction removed.
            let (header, records) = decode_batch(batch, config.inflated_bytes_max as usize, config.check_crc)
                .map_err(|error| ClientError::Failed(error.into()))?;
            self.batch_end = header.next_offset().0;
            self.records = records.into_iter();
            self.batch = self.rest.pop_front();
        }
    }

    fn consumed(&self, record: OwnedRecord) -> ConsumedRecord {
        ConsumedRecord {
            topic: self.chunk.topic.clone(),
            partition: self.chunk.at.partition.0,
            offset: record.offset.0,
            timestamp_ms: record.timestamp_ms,
            key: record.key,
            value: record.value,
            headers: record.headers,
        }
    }
}

/// Cuts an answer into batches, and returns the offset after the last one. A damaged batch ends the list,
/// because the next one cannot be found.
pub(super) fn batches_of(bytes: Bytes) -> (VecDeque<Bytes>, Option<Offset>, Option<ApiError>) {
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
