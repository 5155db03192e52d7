//! Protobuf conversions for dead letters, delayed records and record traces.

use std::sync::Arc;

use api::{
    DeadLetter, DeadLetterListing, DeadLetterQuery, DeadLetterTopicSummary, RecordHistoryEvent,
    RecordWithHistory, RedriveOrDropRequest, ScheduledRecord, ScheduledRecordPage,
};
use wire::pb;

use super::super::produce::pending_record_to_proto;

pub(crate) fn dead_letter_query(request: pb::ListDeadLettersRequest, queue: String) -> DeadLetterQuery {
    let pb::ListDeadLettersRequest { topic, reason, key, from_ms, until_ms, limit, after } = request;
    let (key, limit) = (key.map(Vec::from), usize::try_from(limit).unwrap_or(usize::MAX));
    DeadLetterQuery { topic, queue, reason, key, from_ms, until_ms, limit, after }
}

pub(crate) fn dead_letters_response(page: DeadLetterListing) -> pb::ListDeadLettersResponse {
    let topic =
        |DeadLetterTopicSummary { topic, letters, queues }| pb::DeadLetterTopic { topic, letters, queues };
    pb::ListDeadLettersResponse {
        topics: page.topics.into_iter().map(topic).collect(),
        letters: page.letters.into_iter().map(dead_letter).collect(),
        next: page.next,
    }
}

fn dead_letter(dead_letter: DeadLetter) -> pb::DeadLetter {
    let DeadLetter {
        id,
        topic_partition: _,
        record,
        reason,
        attempts,
        error,
        origin,
        queue,
        time_ms,
        identity: _,
    } = dead_letter;
    let record = Some(pb::StoredRecord::from(record));
    pb::DeadLetter { id, record, reason, attempts, error, origin, queue, time_ms }
}

pub(crate) fn settle_dead_letters_request(
    request: pb::SettleDeadLettersRequest,
    queue: String,
) -> RedriveOrDropRequest {
    let pb::SettleDeadLettersRequest { topic, reason, key, from_ms, until_ms, ids, redrive, dry_run } =
        request;
    let key = key.map(Vec::from);
    let query =
        DeadLetterQuery { topic, queue, reason, key, from_ms, until_ms, ..DeadLetterQuery::default() };
    // Protobuf cannot distinguish an empty list from an absent one.
    RedriveOrDropRequest { query, ids: (!ids.is_empty()).then_some(ids), redrive, dry_run }
}

pub(crate) fn scheduled_response(page: ScheduledRecordPage) -> pb::ListScheduledResponse {
    let to_proto =
        |ScheduledRecord { id, topic, deliver_at_ms, record, error, is_tick: _ }| pb::ScheduledRecord {
            id,
            topic,
            deliver_at_ms,
            record: Some(pending_record_to_proto(record)),
            error: error.map(|error| error.message).unwrap_or_default(),
        };
    let records = page.records.into_iter().map(to_proto).collect();
    pb::ListScheduledResponse { records, next: page.next, waiting: page.waiting }
}

pub(crate) fn trace_response(
    RecordWithHistory { record, steps }: RecordWithHistory,
) -> pb::TraceRecordResponse {
    let step = |RecordHistoryEvent { time_ms, group, description }| pb::TraceStep {
        time_ms,
        group,
        what: description,
    };
    pb::TraceRecordResponse {
        record: Some(pb::StoredRecord::from(Arc::unwrap_or_clone(record))),
        steps: steps.into_iter().map(step).collect(),
    }
}
