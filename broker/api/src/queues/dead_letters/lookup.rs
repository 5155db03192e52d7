//! Finds the dead letter of one record and its state, for the record's delivery history.

use engine::queue::OffsetRanges;
use engine::queue::QueueDefinition;
use tokio::time::Instant;
use wire::ids::{Offset, TopicPartition};
use wire::record::OwnedRecord;

use super::internal_queue::dlq_queue;
use super::letter::{DeadLetter, lacks_value, original_headers};
use crate::header_text;
use crate::queues::QueueLayer;
use crate::queues::describe::QueueReportOptions;
use crate::queues::redelivery_headers::QUEUE_HEADER;
use crate::records::produce_types::EXPIRES_AT_HEADER;

/// Whether a dead letter is still pending or has been redriven or dropped.
pub(crate) enum DeadLetterState {
    /// Neither redriven nor dropped yet.
    Pending,
    /// Redriven to this position at this time, in Unix milliseconds.
    Redriven(String, i64),
    /// Either redriven or dropped; it is not known which.
    Settled,
}

impl QueueLayer {
    /// Finds the dead letter for a record of a queue, and its state. Scans all dead letters, because settled
    /// ones remain in the topic.
    pub(crate) async fn find_dead_letter(
        &self,
        queue: &QueueDefinition,
        tp: &TopicPartition,
        offset: Offset,
        deadline: Instant,
    ) -> Option<(DeadLetter, DeadLetterState)> {
        let image = self.access.deps().metadata.image();
        let topic = image.topic(queue.settings.dead_letters.as_ref()?)?;
        let report_query = QueueReportOptions { with_acked: true, ..QueueReportOptions::default() };
        let reports = self.leader_reports(&dlq_queue(topic), &report_query, deadline).await;
        let origin = format!("{tp}@{offset}");
        let is_match = |letter: &DeadLetter| letter.queue == queue.name.0 && letter.origin == origin;
        for partition in &topic.partitions {
            let dlq_tp = TopicPartition { topic: topic.name.clone(), partition: partition.index };
            let Some((status, acked)) = reports.iter().find_map(|report| report.partitions.get(&dlq_tp))
            else {
                continue;
            };
            let mut next = 0;
            while next < status.last_stable_offset && Instant::now() < deadline {
                let (records, next_offset) =
                    self.read_unacked(&dlq_tp, next, &OffsetRanges::default(), deadline).await.ok()?;
                let letters = records
                    .iter()
                    .map(|record| DeadLetter::from_record(&topic.name, partition.index, record));
                if let Some(letter) = letters.into_iter().find(is_match) {
                    let is_pending =
                        letter.record.offset.0 >= status.floor && !acked.contains(letter.record.offset.0);
                    let state = if is_pending {
                        DeadLetterState::Pending
                    } else {
                        self.settled_state(&letter, tp, offset, deadline).await
                    };
                    return Some((letter, state));
                }
                if next_offset <= next {
                    break;
                }
                next = next_offset;
            }
        }
        None
    }

    /// Determines whether a settled dead letter was redriven, by searching the original partition for an
    /// identical record that follows the original and is not older than the dead letter.
    async fn settled_state(
        &self,
        letter: &DeadLetter,
        tp: &TopicPartition,
        offset: Offset,
        deadline: Instant,
    ) -> DeadLetterState {
        let headers = || original_headers(&letter.record).filter(|(name, _)| name != EXPIRES_AT_HEADER);
        let mut next = offset.0 + 1;
        while Instant::now() < deadline {
            let Ok((records, next_offset)) =
                self.read_unacked(tp, next, &OffsetRanges::default(), deadline).await
            else {
                break;
            };
            let is_copy = |record: &&OwnedRecord| {
                record.timestamp_ms >= letter.time_ms
                    && header_text(&record.headers, QUEUE_HEADER).is_none_or(|queue| queue == letter.queue)
                    && record.key == letter.record.key
                    && (record.value == letter.record.value || lacks_value(letter))
                    && headers().eq(original_headers(record))
            };
            if let Some(redriven) = records.iter().find(is_copy) {
                return DeadLetterState::Redriven(format!("{tp}@{}", redriven.offset), redriven.timestamp_ms);
            }
            if next_offset <= next {
                break;
            }
            next = next_offset;
        }
        DeadLetterState::Settled
    }
}
