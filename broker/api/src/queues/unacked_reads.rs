//! Reads the unacknowledged records of a partition from its leader, for requests that inspect a queue's records.

use engine::queue::OffsetRanges;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, TopicPartition};
use wire::record::{BatchHeader, OwnedRecord};

use crate::queues::QueueLayer;
use crate::queues::read_span::ReadSpanEstimator;
use crate::queues::redelivery_headers::decode_for_queue;
use crate::queues::runtime::actor::log_reads::detach;
use crate::queues::runtime::actor::partition_leader_state::not_leader_error;
use crate::{FetchRequest, Isolation, PartitionFetchRequest};

/// Maximum number of bytes per fetch.
const MAX_FETCH_BYTES: usize = 1 << 20;

pub(super) fn no_record_error(tp: &TopicPartition, offset: u64) -> ApiError {
    ApiError::new(ErrorCode::OffsetOutOfRange, format!("{tp} has no record at offset {offset}"))
        .hint("check the position; retention or compaction may have removed the record")
}

impl QueueLayer {
    /// Fetches one record, or fails with `OffsetOutOfRange`.
    pub(crate) async fn read_record(
        &self,
        tp: &TopicPartition,
        offset: u64,
        deadline: Instant,
    ) -> Result<OwnedRecord, ApiError> {
        let (records, _) = self.read_near(tp, &[offset], &mut ReadSpanEstimator::default(), deadline).await?;
        records
            .into_iter()
            .find(|record| record.offset.0 == offset)
            .map(detach)
            .ok_or_else(|| no_record_error(tp, offset))
    }

    /// Fetches one chunk of records, skipping the offsets in `acked`. Also returns the offset to read from
    /// next.
    pub(crate) async fn read_unacked(
        &self,
        tp: &TopicPartition,
        from: u64,
        acked: &OffsetRanges,
        deadline: Instant,
    ) -> Result<(Vec<OwnedRecord>, u64), ApiError> {
        let from = acked.range_end(from).unwrap_or(from);
        let (mut records, next) = self
            .fetch_records(tp, (from, MAX_FETCH_BYTES), &mut ReadSpanEstimator::default(), deadline)
            .await?;
        records.retain(|record| !acked.contains(record.offset.0));
        Ok((records, next))
    }

    /// Fetches the batch with the first of these ascending offsets, and the batches with those near it. Also returns
    /// the offset after the last batch.
    pub(crate) async fn read_near(
        &self,
        tp: &TopicPartition,
        wanted: &[u64],
        span: &mut ReadSpanEstimator,
        deadline: Instant,
    ) -> Result<(Vec<OwnedRecord>, u64), ApiError> {
        let from = wanted.first().copied().unwrap_or_default();
        let max_bytes = span.read_bytes(wanted, MAX_FETCH_BYTES);
        self.fetch_records(tp, (from, max_bytes), span, deadline).await
    }

    async fn fetch_records(
        &self,
        tp: &TopicPartition,
        (from, max_bytes): (u64, usize),
        span: &mut ReadSpanEstimator,
        deadline: Instant,
    ) -> Result<(Vec<OwnedRecord>, u64), ApiError> {
        let item = PartitionFetchRequest {
            topic: tp.topic.clone(),
            partition: tp.partition,
            offset: Offset(from),
            max_bytes,
            leader_epoch: None,
        };
        let wait = std::time::Duration::ZERO;
        let request = FetchRequest {
            items: vec![item],
            min_bytes: 0,
            max_bytes,
            wait,
            isolation: Isolation::Committed,
            filter: None,
        };
        let fetched = self.records.fetch_at_leaders(&request, deadline.min(Instant::now())).await.pop();
        let fetched = fetched.map_or_else(|| Err(not_leader_error()), |item| item.result)?;
        span.record(&fetched.batches);
        let (mut records, mut next) = (Vec::new(), from.max(fetched.log_start.0));
        for batch in &fetched.batches {
            records.extend(decode_for_queue(batch)?.into_iter().filter(|record| record.offset.0 >= from));
            next = next.max(BatchHeader::parse(batch)?.next_offset().0);
        }
        Ok((records, next))
    }
}
