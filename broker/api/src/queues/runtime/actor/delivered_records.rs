//! The loaded records that a queue task sends to a worker, and their leases.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::queue::{OffsetRanges, QueueId};
use wire::collect_map::CollectMap;
use wire::ids::{LeaderEpoch, TopicId, TopicIdPartition, TopicPartition};
use wire::record::OwnedRecord;

use crate::queues::lease_token::{LeaseToken, OffsetRun};
use crate::queues::request_response_types::LeasedRecord;

/// The records that a worker receives from one partition. The receiver builds their leases, which keeps that
/// work out of the queue task.
pub(crate) struct DeliveredPartitionRecords {
    pub(crate) partition_id: TopicIdPartition,
    pub(crate) topic: Arc<str>,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) records: Vec<DeliveredRecord>,
    pub(super) queue: QueueId,
    pub(super) checksum_topic: Option<TopicId>,
    pub(super) includes_offsets: bool,
}

/// A loaded record. See [`engine::queue::DispatchedRecord`] for the other fields.
pub(crate) struct DeliveredRecord {
    pub(crate) record: Arc<OwnedRecord>,
    pub(crate) attempt: u32,
    pub(crate) until_ms: i64,
    pub(super) failures: u32,
    pub(super) lease: u64,
}

impl DeliveredPartitionRecords {
    /// The lease of one record, which is part of this run of delivered offsets.
    pub(crate) fn lease_token(&self, delivered: &DeliveredRecord, run: OffsetRun) -> LeaseToken {
        let tp = TopicPartition { topic: self.topic.to_string(), partition: self.partition_id.partition };
        let run = self.includes_offsets.then_some(run);
        LeaseToken::new(self.queue, self.checksum_topic, tp, delivered.record.offset.0, delivered.lease, run)
    }

    /// The records with their leases in text form.
    pub(crate) fn leased_records(&self) -> impl Iterator<Item = LeasedRecord> {
        let mut offsets = OffsetRanges::default();
        for DeliveredRecord { record, .. } in &self.records {
            offsets.add(record.offset.0, record.offset.0 + 1);
        }
        let runs: BTreeMap<u64, u64> = offsets.iter().collect_map();
        self.records.iter().map(move |delivered| {
            let offset = delivered.record.offset.0;
            let run =
                runs.range(..=offset).next_back().map_or((offset, 1), |(first, end)| (*first, end - first));
            LeasedRecord {
                topic: self.topic.to_string(),
                partition: self.partition_id.partition,
                record: delivered.record.clone(),
                lease: self.lease_token(delivered, run).to_string(),
                attempt: delivered.attempt,
                failures: delivered.failures,
                lease_until_ms: delivered.until_ms,
            }
        })
    }
}
