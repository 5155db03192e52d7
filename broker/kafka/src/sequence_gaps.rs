//! Lets a producer that cannot bump its epoch continue after a gap in its sequence numbers.
//!
//! After `OUT_OF_ORDER_SEQUENCE_NUMBER`, a conforming client fills the gap and resends the batch unchanged, or takes
//! a new epoch. KafkaJS gives the rejected sequence number to its next batch. Only such a batch may skip the gap,
//! because any other could overtake a batch that its producer is still retrying.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use api::{ContentChecksum, ProduceItem, ProducePayload};
use wire::ids::{ProducerId, TopicPartition};
use wire::record::BatchHeader;

const REJECTIONS_MAX: usize = 4096;

/// A batch's producer id, epoch, first sequence number and partition.
type BatchPosition = (ProducerId, u16, u32, TopicPartition);

/// The positions and CRCs of the latest out-of-order batches. They outlive a connection, because a producer that
/// rarely sends can use a new connection for each batch.
#[derive(Debug, Default)]
pub(crate) struct SequenceGaps(Mutex<VecDeque<(BatchPosition, u32)>>);

impl SequenceGaps {
    /// Records that an item was out of order. If it replaces a different rejected batch, returns a copy that the
    /// partition stores despite the gap.
    pub(crate) fn record_rejection(&self, item: &ProduceItem) -> Option<ProduceItem> {
        let ProducePayload::Batches(batches) = &item.payload else { return None };
        let header = BatchHeader::parse(batches).ok().filter(ContentChecksum::excludes_only_timestamps)?;
        let stamp = header.producer()?;
        let partition = TopicPartition { topic: item.topic.clone(), partition: item.partition? };
        let position = (stamp.id, stamp.epoch, stamp.first_sequence, partition);
        (self.first_crc(position, header.crc) != header.crc).then(|| ProduceItem {
            payload: ProducePayload::Batches(ContentChecksum::allow_gap(batches.clone())),
            ..item.clone()
        })
    }

    /// Returns the CRC of the first batch that was rejected at a position, and records `crc` if there is none.
    fn first_crc(&self, position: BatchPosition, crc: u32) -> u32 {
        let mut rejections = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, first)) = rejections.iter().find(|(other, _)| *other == position) {
            return *first;
        }
        rejections.truncate(REJECTIONS_MAX - 1);
        rejections.push_front((position, crc));
        crc
    }
}
