//! Finds the pending dead letters of the jobs that one request retries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::queue::QueueDefinition;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::record::OwnedRecord;

use super::internal_queue::dlq_queue;
use super::letter::DeadLetter;
use super::listing::{DeadLetterCursor, DeadLetterQuery, MAX_LIMIT};
use crate::queues::QueueLayer;
use crate::queues::redelivery_headers::RecordIdentity;

/// The positions of pending dead letters, by the position of their job. It holds no records, because they can be large.
#[derive(Default)]
pub(crate) struct PendingLetterIndex(BTreeMap<String, Vec<PendingLetterPosition>>);

/// The internal queue of a dead-letter topic, and a partition and an offset in that topic.
type PendingLetterPosition = (Arc<QueueDefinition>, TopicPartition, u64);

impl QueueLayer {
    /// Scans a queue's pending dead letters once for those of the jobs at `positions`.
    pub(crate) async fn index_pending_letters(
        &self,
        queue: &QueueDefinition,
        positions: &BTreeSet<String>,
        deadline: Instant,
    ) -> Result<PendingLetterIndex, ApiError> {
        let (image, mut index) = (self.access.deps().metadata.image(), PendingLetterIndex::default());
        let topic = queue.settings.dead_letters.as_ref().and_then(|name| image.topic(name));
        let Some(topic) = topic.filter(|_| !positions.is_empty()) else { return Ok(index) };
        let letter_queue = dlq_queue(topic);
        let query = DeadLetterQuery {
            topic: topic.name.clone(),
            queue: queue.name.0.clone(),
            ..DeadLetterQuery::default()
        };
        let mut from = DeadLetterCursor::default();
        loop {
            let (letters, next) =
                self.pending_letters(&query, (&[], from, MAX_LIMIT), Some(deadline), deadline).await?;
            for letter in letters {
                // The dead letter of a copy also belongs to the original.
                let original = letter.identity.as_ref().map(RecordIdentity::position);
                let jobs: BTreeSet<String> = original.into_iter().chain([letter.origin]).collect();
                for job in jobs.into_iter().filter(|job| positions.contains(job)) {
                    let entry =
                        (letter_queue.clone(), letter.topic_partition.clone(), letter.record.offset.0);
                    index.0.entry(job).or_default().push(entry);
                }
            }
            let Some(next) = next else { return Ok(index) };
            if Instant::now() >= deadline {
                let message = format!(
                    "the request has run out of time while it searched topic {:?} for dead letters",
                    topic.name
                );
                return Err(ApiError::new(ErrorCode::Overloaded, message)
                    .hint("redrive the job's dead letter by its ID instead"));
            }
            from = next;
        }
    }

    /// Reads the indexed dead letters that were made from `record`, each with its internal queue.
    pub(crate) async fn read_letters_of(
        &self,
        index: &PendingLetterIndex,
        position: &str,
        record: &OwnedRecord,
        deadline: Instant,
    ) -> Result<Vec<(Arc<QueueDefinition>, DeadLetter)>, ApiError> {
        let mut letters = Vec::new();
        for (letter_queue, tp, offset) in index.0.get(position).map_or(&[][..], Vec::as_slice) {
            let stored = self.read_record(tp, *offset, deadline).await?;
            let letter = DeadLetter::from_record(&tp.topic, tp.partition, &stored);
            if letter.is_made_from(record) {
                letters.push((letter_queue.clone(), letter));
            }
        }
        Ok(letters)
    }
}
