//! Redrives dead letters to their original topics, or drops them.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::queue::OffsetRanges;
use engine::queue::QueueDefinition;
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicPartition};
use wire::record::OwnedRecord;

use super::internal_queue::dlq_queue;
use super::letter::{DeadLetter, OMITTED_HEADER, lacks_value, original_headers};
use super::listing::{DeadLetterQuery, MAX_LIMIT};
use crate::queues::QueueLayer;
use crate::records::produce_types::EXPIRES_AT_HEADER;
use crate::schemas::validator::validation_deadline;
use crate::topics::reject_internal_topic;
use crate::{Operation, RequestContext, UnencodedRecord};

/// Number of dead letters that are redriven concurrently.
const REDRIVE_CONCURRENCY: usize = 256;
/// Redrive concurrency when some values are so large that they must be read from the original topic.
const LARGE_REDRIVE_CONCURRENCY: usize = 4;

/// A request to redrive dead letters to their original topics, or to drop them.
#[derive(Debug, Clone, Default)]
pub struct RedriveOrDropRequest {
    /// Selects the dead letters. Its `limit` and `after` are ignored.
    pub query: DeadLetterQuery,
    /// Restricts the selection to these ids. `None` selects all that match the query.
    pub ids: Option<Vec<String>>,
    /// True to redrive the dead letters, false to drop them.
    pub redrive: bool,
    /// Only count the matching dead letters; change nothing.
    pub dry_run: bool,
}

impl QueueLayer {
    /// Redrives dead letters to their original topics, or drops them. Returns the number of dead letters
    /// affected.
    ///
    /// # Errors
    /// Same as [`QueueLayer::dead_letters`]. Dead letters that were settled before an error stay settled.
    pub fn settle_dead_letters(
        &self,
        context: &RequestContext,
        request: RedriveOrDropRequest,
    ) -> BoxFuture<'_, Result<u64, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(
            self.access.admit(&context, Operation::SettleDeadLetters, &[&request.query.topic]),
            async move {
                let (mut from, mut settled) = ((PartitionIndex(0), 0), 0);
                let (mut request, mut not_redriven) = (request, None);
                if request.query.until_ms == 0 {
                    // Exclude records that are dead-lettered again during this request; they are new dead
                    // letters.
                    request.query.until_ms = self.access.now_ms().saturating_add(1);
                }
                let queue = dlq_queue(
                    self.routing.topic(&self.access.deps().metadata.image(), &request.query.topic)?,
                );
                if request.ids.as_ref().is_some_and(Vec::is_empty) {
                    return Ok(0);
                }
                loop {
                    let page = (request.ids.as_deref().unwrap_or_default(), from, MAX_LIMIT);
                    let (letters, next) = self.pending_letters(&request.query, page, deadline).await?;
                    // The origin header may be forged, so authorize the write to the topic that it names.
                    for letter in letters.iter().filter(|_| request.redrive) {
                        let (topic, _) = parse_origin(letter)?;
                        reject_internal_topic(topic)?;
                        self.access.authorize(&context, Operation::Produce, topic)?;
                    }
                    let concurrency = if letters.iter().any(lacks_value) {
                        LARGE_REDRIVE_CONCURRENCY
                    } else {
                        REDRIVE_CONCURRENCY
                    };
                    for chunk in letters.chunks(concurrency).filter(|_| !request.dry_run) {
                        match self.settle_chunk(&queue, chunk, request.redrive, deadline).await {
                            // A letter whose value is gone or invalid stays pending, and must not block the letters after it.
                            Err(error)
                                if matches!(
                                    error.code,
                                    ErrorCode::OffsetOutOfRange | ErrorCode::SchemaViolation
                                ) =>
                            {
                                not_redriven = Some(error)
                            }
                            result => result?,
                        }
                    }
                    settled += u64::try_from(letters.len()).unwrap_or(u64::MAX);
                    match next {
                        Some(next) => from = next,
                        None => return not_redriven.map_or(Ok(settled), Err),
                    }
                }
            },
        )
    }

    /// Settles dead letters of one topic. Those that were redriven successfully are acknowledged even if
    /// others failed.
    async fn settle_chunk(
        &self,
        queue: &QueueDefinition,
        letters: &[DeadLetter],
        redrive: bool,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let sent = letters.iter().map(|letter| async move {
            let sent = if redrive { self.redrive_letter(queue, letter, deadline).await } else { Ok(()) };
            (letter, sent)
        });
        let (mut acked, mut failure) = (BTreeMap::<TopicPartition, Vec<u64>>::new(), None);
        for (letter, sent) in join_all(sent).await {
            match sent {
                Ok(()) => {
                    acked.entry(letter.topic_partition.clone()).or_default().push(letter.record.offset.0)
                }
                Err(error) => failure = Some(error),
            }
        }
        for (tp, offsets) in acked {
            self.force_ack(&queue.name.0, &tp, offsets, deadline).await?;
        }
        failure.map_or(Ok(()), Err)
    }

    /// Redrives a dead letter to its original partition, or to any partition of the topic if that one no
    /// longer exists. The expiry header is removed, because a redrive means that the record is still wanted.
    async fn redrive_letter(
        &self,
        queue: &QueueDefinition,
        letter: &DeadLetter,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let (topic, partition) = parse_origin(letter)?;
        let image = self.access.deps().metadata.image();
        let partition = partition.parse().ok().map(PartitionIndex);
        let partition = partition
            .filter(|index| image.topic(topic).is_some_and(|topic| topic.partition(*index).is_some()));
        let OwnedRecord { key, mut value, mut headers, offset, .. } = letter.record.clone();
        if lacks_value(letter) {
            value = self.read_omitted_value(letter, deadline).await?;
        }
        headers.retain(|(name, _)| name != EXPIRES_AT_HEADER && name != OMITTED_HEADER);
        let record = UnencodedRecord { key, value, headers, ..UnencodedRecord::default() };
        self.records.validate_schemas(topic, std::slice::from_ref(&record), validation_deadline())?;
        // The key includes the queue id, because a recreated dead-letter topic reuses the same offsets.
        let dedup_key = format!("again:{}:{}@{offset}", queue.id.0, letter.topic_partition.partition);
        self.records
            .write_internal_record(topic, partition, record, (&dedup_key, Some(&letter.record)))
            .await
            .map(drop)
    }

    /// Reads a value that was omitted from a dead letter from the original record.
    async fn read_omitted_value(
        &self,
        letter: &DeadLetter,
        deadline: Instant,
    ) -> Result<Option<Bytes>, ApiError> {
        let gone = || {
            let message = format!(
                "dead letter {} does not contain the value, and the original record {} no longer exists",
                letter.id, letter.origin
            );
            ApiError::new(ErrorCode::OffsetOutOfRange, message).hint("drop the dead letter")
        };
        let (topic, partition) = parse_origin(letter)?;
        let tp = TopicPartition {
            topic: topic.to_owned(),
            partition: PartitionIndex(partition.parse().map_err(|_| gone())?),
        };
        let offset: u64 =
            letter.origin.rsplit('@').next().and_then(|index| index.parse().ok()).ok_or_else(gone)?;
        let (records, _) = self.read_unacked(&tp, offset, &OffsetRanges::default(), deadline).await?;
        // Compare the contents too, because a recreated topic has different records at the same offsets.
        let is_same = |record: &OwnedRecord| {
            let headers = original_headers(record).filter(|(name, _)| name != EXPIRES_AT_HEADER);
            record.offset.0 == offset
                && record.key == letter.record.key
                && headers.eq(original_headers(&letter.record))
        };
        let record = records.into_iter().find(is_same).ok_or_else(gone)?;
        Ok(record.value)
    }
}

/// The topic and partition named in a dead letter's origin header.
fn parse_origin(letter: &DeadLetter) -> Result<(&str, &str), ApiError> {
    let origin = letter.origin.rsplit_once('@').and_then(|(tp, _)| tp.rsplit_once('/'));
    origin.ok_or_else(|| {
        ApiError::new(
            ErrorCode::Conflict,
            format!("dead letter {} has no valid header with the position of its original record", letter.id),
        )
    })
}
