//! Protobuf conversions for dead letters, delayed records and record traces.

use std::sync::Arc;

use api::{
    DeadLetter, DeadLetterTopic, DeadLetters, LetterQuery, ScheduledRecord, ScheduledRecords,
    SettleLettersRequest, TraceStep, TracedRecord,
};
use wire::pb;

use super::super::fetch::record_out;
use super::super::produce::record_as_sent;

pub(crate) fn letter_query(request: pb::ListDeadLettersRequest) -> LetterQuery {
    let pb::ListDeadLettersRequest { topic, reason, key, from_ms, until_ms, limit, after } = request;
    let (key, limit) = (key.map(Vec::from), usize::try_from(limit).unwrap_or(usize::MAX));
    LetterQuery { topic, reason, key, from_ms, until_ms, limit, after }
}

pub(crate) fn letters(found: DeadLetters) -> pb::ListDeadLettersResponse {
    let topic = |DeadLetterTopic { topic, letters, queues }| pb::DeadLetterTopic { topic, letters, queues };
    pb::ListDeadLettersResponse {
        topics: found.topics.into_iter().map(topic).collect(),
        letters: found.letters.into_iter().map(letter).collect(),
        next: found.next,
    }
}

fn letter(letter: DeadLetter) -> pb::DeadLetter {
    let DeadLetter { id, of: _, record, reason, attempts, error, origin, queue, time_ms } = letter;
    let record = Some(record_out(record));
    pb::DeadLetter { id, record, reason, attempts, error, origin, queue, time_ms }
}

pub(crate) fn settle_letters(request: pb::SettleDeadLettersRequest) -> SettleLettersRequest {
    let pb::SettleDeadLettersRequest { topic, reason, key, from_ms, until_ms, ids, redrive, dry_run } =
        request;
    let key = key.map(Vec::from);
    let query = LetterQuery { topic, reason, key, from_ms, until_ms, ..LetterQuery::default() };
    SettleLettersRequest { query, ids, redrive, dry_run }
}

pub(crate) fn scheduled(found: ScheduledRecords) -> pb::ListScheduledResponse {
    let one = |ScheduledRecord { id, topic, deliver_at_ms, record, error }| pb::ScheduledRecord {
        id,
        topic,
        deliver_at_ms,
        record: Some(record_as_sent(record)),
        error: error.map(|error| error.message).unwrap_or_default(),
    };
    let records = found.records.into_iter().map(one).collect();
    pb::ListScheduledResponse { records, next: found.next, waiting: found.waiting }
}

pub(crate) fn traced(TracedRecord { record, steps }: TracedRecord) -> pb::TraceRecordResponse {
    let step = |TraceStep { time_ms, group, what }| pb::TraceStep { time_ms, group, what };
    pb::TraceRecordResponse {
        record: Some(record_out(Arc::unwrap_or_clone(record))),
        steps: steps.into_iter().map(step).collect(),
    }
}
