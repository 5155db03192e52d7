//! A reader's state for one partition: the remaining offset range and any fetch failure.

use std::sync::Arc;
use std::time::Duration;

use api::FetchResult;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, TopicPartition};
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{BatchHeader, decode_records};

use crate::rest::record_json::{DecodedFields, RecordWithTopicPartition, TopicIdPrefix};

/// The client is notified once a partition has been failing for this long, and again at this interval.
const ERROR_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The remaining offset range of one partition, and its fetch state.
#[derive(Debug, Clone)]
pub(crate) struct PartitionReadState {
    pub(crate) next: u64,
    /// The exclusive end offset; `None` reads indefinitely.
    pub(crate) end: Option<u64>,
    pub(crate) leader: Option<BrokerId>,
    pub(crate) is_fetch_in_flight: bool,
    /// When fetches started to fail, or when the failure was last reported.
    pub(crate) failing_since: Option<Instant>,
    /// The highest high watermark that a leader has reported.
    pub(crate) known_end: Option<u64>,
    /// Whether everything before `next` was read, in this session or an earlier one. If so, records deleted
    /// from `next` onward are reported as missed.
    pub(crate) is_contiguous: bool,
}

impl PartitionReadState {
    pub(crate) fn new(next: u64, end: Option<u64>) -> Self {
        Self {
            next,
            end,
            leader: None,
            is_fetch_in_flight: false,
            failing_since: None,
            known_end: None,
            is_contiguous: false,
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.end.is_some_and(|end| self.next >= end)
    }

    /// Records a fetch error. Returns true if it should be reported to the client now.
    pub(crate) fn record_error(&mut self, error: &ApiError) -> bool {
        let should_report = match self.failing_since {
            Some(since) => since.elapsed() >= ERROR_REPORT_INTERVAL,
            None => !error.retriable(),
        };
        if should_report || self.failing_since.is_none() {
            self.failing_since = Some(Instant::now());
        }
        should_report
    }

    /// Decodes the fetched batches and advances past them. `budget` is the number of record bytes to decode,
    /// which the last record may exceed.
    pub(crate) fn decode_fetched(
        &mut self,
        tp: &TopicPartition,
        id_prefix: Option<TopicIdPrefix>,
        fetched: &FetchResult,
        mut budget: usize,
    ) -> Result<Vec<RecordWithTopicPartition>, ApiError> {
        self.known_end = self.known_end.max(Some(fetched.readable_end.0));
        self.is_contiguous = true;
        let topic: Arc<str> = Arc::from(tp.topic.as_str());
        let mut records: Vec<RecordWithTopicPartition> = Vec::new();
        for batch in &fetched.batches {
            if budget == 0 || self.is_done() {
                break;
            }
            let decoded = match decode_records(batch, INFLATED_BYTES_MAX) {
                Ok(decoded) => decoded,
                Err(error) if records.is_empty() => return Err(error.into()),
                // Return the records before the invalid batch first.
                Err(_) => break,
            };
            for record in decoded {
                if record.offset.0 < self.next || self.is_done() {
                    continue;
                }
                if let Some(end) = self.end.filter(|end| record.offset.0 >= *end) {
                    // The range ends in a gap: its last offsets are transaction markers, aborted records or
                    // compacted records.
                    self.next = end;
                    continue;
                }
                if budget == 0 {
                    return Ok(records);
                }
                self.next = record.offset.0 + 1;
                let record = RecordWithTopicPartition {
                    decoded: DecodedFields::default(),
                    topic: Arc::clone(&topic),
                    id_prefix,
                    partition: tp.partition.0,
                    record,
                };
                budget = budget.saturating_sub(record.estimated_size());
                records.push(record);
            }
            if let Ok(header) = BatchHeader::parse(batch)
                && !self.is_done()
            {
                // Advance to the end of the batch. Its last records may have been compacted away, and a
                // placeholder for aborted records is empty.
                self.next = self.next.max(header.next_offset().0);
            }
        }
        Ok(records)
    }
}

/// Why a fetch failed for some partitions.
pub(crate) enum FetchFailure {
    /// Likely to resolve soon, for example during a leader change.
    Transient,
    Persistent(ApiError),
}

impl FetchFailure {
    pub(crate) fn into_persistent(self) -> Option<ApiError> {
        match self {
            Self::Transient => None,
            Self::Persistent(error) => Some(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use wire::ids::{LeaderEpoch, Offset, PartitionIndex};
    use wire::record::{Compression, RecordBatchBuilder};

    use super::*;

    /// Builds a batch with a single record.
    fn batch(offset: u64) -> Bytes {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(1, None, Some("a cake".as_bytes()), &[]);
        let mut batch = BytesMut::from(&builder.build().unwrap()[..]);
        // Set the base offset as a leader would. The checksum does not cover it.
        batch[..8].copy_from_slice(&offset.to_be_bytes());
        batch.freeze()
    }

    #[test]
    fn decoding_respects_budget_and_returns_records_before_corrupt_batch() {
        let tp = TopicPartition { topic: "t".into(), partition: PartitionIndex(0) };
        let mut range = PartitionReadState::new(0, None);
        let mut decode = |batches: Vec<Bytes>, budget: usize| {
            let (high_watermark, log_start, leader_epoch) = (Offset(9), Offset(0), LeaderEpoch(1));
            let fetched = FetchResult {
                batches: batches.into(),
                aborted: Vec::new(),
                high_watermark,
                readable_end: high_watermark,
                last_stable_offset: high_watermark,
                tombstone_end: Offset(0),
                log_start,
                leader_epoch,
            };
            let records = range.decode_fetched(&tp, None, &fetched, budget)?;
            Ok::<_, ApiError>(records.iter().map(|record| record.record.offset.0).collect::<Vec<_>>())
        };
        let corrupt = batch(2).slice(..70);
        assert_eq!(decode(vec![batch(0), batch(1)], 1), Ok(vec![0]));
        assert_eq!(decode(vec![batch(1), corrupt.clone()], usize::MAX), Ok(vec![1]));
        assert!(decode(vec![corrupt], usize::MAX).is_err());
    }
}
