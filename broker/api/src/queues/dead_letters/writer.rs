//! Writes the records that a queue has dead-lettered to its dead-letter topic.

use std::sync::Arc;

use bytes::Bytes;
use engine::metadata::feature_level;
use engine::partition::Replica;
use engine::queue::PendingDeadLetter;
use engine::queue::QueueDefinition;
use futures::future::join_all;
use mutant::Mutant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::record::OwnedRecord;

use super::letter::{
    ATTEMPTS_HEADER, ERROR_HEADER, OMITTED_HEADER, ORIGIN_HEADER, QUEUE_HEADER, REASON_HEADER, TIME_HEADER,
    original_headers,
};
use crate::UnencodedRecord;
use crate::queues::QueueLayer;
use crate::queues::redelivery_headers::{DEAD_LETTER_IDENTITY_HEADER, RecordIdentity, is_copy};
use crate::queues::rejected_parts;
use crate::queues::runtime::actor::log_reads::read_offsets;
use crate::records::idempotency::IdempotencyKey;
use crate::records::produce_types::EXPIRES_AT_HEADER;

/// Bytes of source records that are read at a time for dead-lettering, and the number of dead letters written
/// concurrently.
const SOURCE_READ_BYTES: usize = 4 << 20;
const WRITE_CONCURRENCY: usize = 64;

/// The source of a dead-lettered record: its partition, the leader replica, and the queue's seek count.
pub(crate) type DeadLetterSourcePartition<'a> = (&'a TopicPartition, &'a Replica, u32);

/// Writes dead letters for these records, exactly once even if retried. Returns the result for each record.
pub(crate) async fn write_dead_letters(
    api: &QueueLayer,
    queue: &QueueDefinition,
    source: DeadLetterSourcePartition<'_>,
    mut dead: Vec<PendingDeadLetter>,
) -> Vec<(PendingDeadLetter, Result<(), ApiError>)> {
    dead.sort_unstable_by_key(|dead| dead.offset);
    let offsets: Vec<u64> = dead.iter().map(|dead| dead.offset).collect();
    let (mut dead, mut results) = (dead.into_iter(), Vec::with_capacity(offsets.len()));
    while let Some(remaining) = offsets.get(results.len()..).filter(|remaining| !remaining.is_empty()) {
        let (records, scanned) =
            match read_offsets(source.1, remaining, SOURCE_READ_BYTES, source.1.remote_read_wait()).await {
                Ok(loaded) => loaded,
                Err(error) => {
                    results.extend(dead.by_ref().map(|dead| (dead, Err(error.clone()))));
                    break;
                }
            };
        let chunk_end = results.len() + scanned;
        while results.len() < chunk_end {
            let count = (chunk_end - results.len()).min(WRITE_CONCURRENCY);
            let written = dead.by_ref().take(count).map(|dead| async {
                let found = records.binary_search_by_key(&dead.offset, |record| record.offset.0);
                let record = found.ok().and_then(|index| records.get(index)).map(Arc::as_ref);
                let result = write_one(api, queue, source, &dead, record).await;
                (dead, result)
            });
            results.extend(join_all(written).await);
        }
    }
    results
}

/// Writes one dead letter. `record` is `None` if compaction or retention has removed it: the letter then has
/// only the dead-letter headers.
async fn write_one(
    api: &QueueLayer,
    queue: &QueueDefinition,
    (tp, replica, seeks): DeadLetterSourcePartition<'_>,
    dead: &PendingDeadLetter,
    record: Option<&OwnedRecord>,
) -> Result<(), ApiError> {
    let Some(topic) = &queue.settings.dead_letters else { return Ok(()) };
    // The source may itself be a dead-letter topic.
    let record = record.map(rejected_parts::restore);
    let record = record.as_ref();
    let header = |name: &str, value: String| (name.to_owned(), Bytes::from(value));
    // Drop the expiry header: the dead-letter topic's retention decides how long a dead letter is kept.
    let mut headers: Vec<(String, Bytes)> =
        record.into_iter().flat_map(original_headers).filter(|(name, _)| name != EXPIRES_AT_HEADER).collect();
    headers.push(header(REASON_HEADER, dead.cause.name().to_owned()));
    headers.push(header(ATTEMPTS_HEADER, dead.attempts.to_string()));
    headers.push(header(ERROR_HEADER, dead.error.as_deref().unwrap_or_default().to_owned()));
    headers.push(header(ORIGIN_HEADER, format!("{tp}@{}", dead.offset)));
    headers.push(header(QUEUE_HEADER, queue.name.0.clone()));
    headers.push(header(TIME_HEADER, api.access.now_ms().to_string()));
    if record.is_none() {
        headers.push(header(OMITTED_HEADER, "record".to_owned()));
    }
    let mut letter = UnencodedRecord {
        key: record.and_then(|record| record.key.clone()),
        value: record.and_then(|record| record.value.clone()),
        headers,
        ..UnencodedRecord::default()
    };
    rejected_parts::move_to_headers(&api.records, topic, &mut letter);
    let epoch = if mutant::is_active(Mutant::DeadLettersRepeat) { replica.leader_epoch().0 } else { 0 };
    let key = format!("letter:{}:{}:{}:{seeks}:{epoch}", queue.id.0, replica.group(), dead.offset);
    let level = api.access.deps().metadata.image().feature_level;
    let stores_identity = |record: &OwnedRecord| {
        queue.settings.is_webhook() && level >= feature_level::JOB_ACTIONS
            || is_copy(record) && level >= feature_level::SELECTIVE_CANCELLATION
    };
    let key = match record {
        Some(record) if stores_identity(record) => {
            let identity = RecordIdentity::new(&tp.topic, tp.partition, record);
            let text = format!("{} {}", identity.position(), identity.timestamp_ms);
            letter.headers.push(header(DEAD_LETTER_IDENTITY_HEADER, text));
            IdempotencyKey::for_source(&key, record)?.with_trusted_headers()
        }
        Some(record) => IdempotencyKey::for_source(&key, record)?,
        None => IdempotencyKey::new_internal(&key)?,
    };
    match api.records.write_internal_records(topic, None, vec![letter.clone()], &key).await {
        // The record was compressed, or the dead-letter topic has a lower size limit than the source topic.
        // Omit the value; the origin header says where to find it.
        Err(error) if is_too_large(&error) && record.is_some() => {
            letter.value = None;
            letter.headers.retain(|(name, _)| name != rejected_parts::VALUE_HEADER);
            letter.headers.push(header(OMITTED_HEADER, "value".to_owned()));
            api.records.write_internal_records(topic, None, vec![letter], &key).await.map(drop)
        }
        written => written.map(drop),
    }
}

fn is_too_large(error: &ApiError) -> bool {
    matches!(error.code, ErrorCode::RecordTooLarge | ErrorCode::RequestTooLarge)
}
