//! The asynchronous I/O of a queue task for one partition: loading the ack state, reading records, and
//! writing acknowledgements and dead letters.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use disk::mutant::{self, Mutant};
use engine::partition::Replica;
use engine::queue::{Arrival, Change, Dead, Desk, Filter, Queue, QueueId, Ranges, Start, key_hash};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{TopicIdPartition, TopicPartition};
use wire::record::OwnedRecord;

use crate::queues::event::{Event, Work, Written};
use crate::queues::partition::{Begun, Chunk, ReadAhead, ServedPartition, not_here, read};
use crate::queues::{Queues, letters, schedule};
use crate::records::item::EXPIRES;

/// Timeout for reading or writing the ack state.
const LEDGER_WITHIN: Duration = Duration::from_secs(10);
/// Maximum number of dead letters per write operation and partition. Their source batches are read once for
/// all of them.
const BURIED_AT_ONCE: usize = 1_000;

/// Starts loading the ack state from which the partition's dispatcher is created.
pub(super) fn begin(place: &mut ServedPartition, queue: &Arc<Queue>, born: u64, work: &Work) {
    place.busy.begins = true;
    let (at, round, replica, queue) = (place.at, place.round, place.replica.clone(), queue.clone());
    work.push(Box::pin(async move { Event::Began(at, round, begun(&replica, &queue, born).await) }));
}

/// Loads the ack state of a queue, and initializes it first if the queue is new to this partition.
async fn begun(replica: &Replica, queue: &Queue, born: u64) -> Result<Begun, ApiError> {
    let deadline = Instant::now() + LEDGER_WITHIN;
    let mut changes = Vec::new();
    if !replica.has_ledger(queue.id) {
        // A partition that was created after the queue is read from its start.
        let is_older = replica.group().0 < queue.settings.next_group;
        let first = match queue.settings.start {
            Start::Latest if is_older => replica.read_index(deadline).await?.0,
            Start::Latest | Start::Earliest => replica.log_start().0,
        };
        changes.push((queue.id, Change::Open { born, first }));
    }
    if !changes.is_empty() || !mutant::on(Mutant::DeskFromOldLedger) {
        // Even an empty change acts as a barrier: it is ordered after all earlier proposals of this replica,
        // whatever their outcome.
        replica.change_ledgers(&changes, deadline).await?;
    }
    let epoch = replica.leader_epoch();
    let ledger = replica.ledger(queue.id, deadline).await?.ok_or_else(not_here)?;
    if replica.leader_epoch() == epoch { Ok(Begun { ledger, epoch }) } else { Err(not_here()) }
}

/// Adds a chunk of records to the dispatcher. Records that do not match the filter are acknowledged.
pub(super) fn fill(
    place: &mut ServedPartition,
    chunk: Chunk,
    (queue, filter): (&Queue, Option<&Filter>),
    (now_ms, room): (i64, &ReadAhead),
) {
    let Some(desk) = &mut place.desk else { return };
    for record in chunk.records {
        let offset = record.offset.0;
        if offset > desk.next() {
            // The skipped offsets were removed by compaction or are already acknowledged.
            skip_gap(desk, &mut place.outbox.done, offset, now_ms);
        }
        if !desk.wants(offset) {
            continue;
        }
        if filter.is_some_and(|filter| !filter.passes(record.key.as_deref(), &record.headers)) {
            place.outbox.done.add(offset, offset + 1);
            desk.seen_until(offset + 1);
            continue;
        }
        let arrival = Arrival {
            offset,
            key: key_hash(record.key.as_deref()),
            due_ms: schedule::due_ms(&record, &place.topic),
            expires_ms: expires_ms(&record, (&place.topic, &place.replica), (queue.settings.ttl_ms, now_ms)),
            bytes: Arrival::size(&record),
            record: room.has_room().then(|| Arc::new(record)),
        };
        desk.take_in(arrival, now_ms);
    }
    if chunk.next > desk.next() {
        // The remaining offsets hold records of aborted transactions or transaction markers.
        skip_gap(desk, &mut place.outbox.done, chunk.next, now_ms);
    }
    desk.seen_until(chunk.next);
}

/// Acknowledges the offsets before `end`, since the log has no records there. Offsets that still need a dead
/// letter get it first.
fn skip_gap(desk: &mut Desk, done: &mut Ranges, end: u64, now_ms: i64) {
    for offset in desk.pending_dead_letters(end) {
        done.add(desk.next(), offset);
        let removed = Arrival { offset, key: None, due_ms: 0, expires_ms: i64::MAX, bytes: 0, record: None };
        desk.take_in(removed, now_ms);
    }
    done.add(desk.next(), end);
}

/// The time at which a record expires: the earlier of its expiry header and the queue's TTL. A delayed record
/// does not expire before it reaches its target topic. A dead letter's expiry header is ignored, because it
/// applied to the original record.
fn expires_ms(
    record: &OwnedRecord,
    (topic, replica): (&str, &Replica),
    (ttl_ms, now_ms): (Option<u64>, i64),
) -> i64 {
    if topic == schedule::TOPIC {
        return i64::MAX;
    }
    let own = schedule::number(record, EXPIRES).filter(|_| !letters::is_letter(record));
    let ttl = ttl_ms.and_then(|ttl| i64::try_from(ttl).ok());
    let ttl =
        ttl.map(|ttl| replica.taken_ms(record.offset, record.timestamp_ms).min(now_ms).saturating_add(ttl));
    own.into_iter().chain(ttl).min().unwrap_or(i64::MAX)
}

/// Starts the next read, or waits for new records if the dispatcher has reached the high watermark.
pub(super) fn look_ahead(place: &mut ServedPartition, work: &Work) {
    let Some(from) = place.desk.as_ref().and_then(Desk::reads_from) else { return };
    if place.busy.reads {
        return;
    }
    let (at, round, replica) = (place.at, place.round, place.replica.clone());
    if from < replica.high_watermark().0 {
        place.busy.reads = true;
        work.push(Box::pin(async move { Event::Read(at, round, read(&replica, from).await) }));
    } else if !place.busy.watches {
        place.busy.watches = true;
        let gone = place.gone.clone();
        work.push(Box::pin(async move {
            tokio::select! {
                () = replica.readable_past(wire::ids::Offset(from)) => {}
                () = gone.cancelled() => {}
            }
            Event::More(at)
        }));
    }
}

/// Starts writing the outbox, unless `writing` shows that a write for this partition is already in flight.
pub(super) fn write(
    place: &mut ServedPartition,
    queue: QueueId,
    writing: &mut BTreeSet<TopicIdPartition>,
    work: &Work,
) {
    // A dispatcher that is being initialized would miss these changes.
    if place.busy.begins || place.outbox.is_empty() || !writing.insert(place.at) {
        return;
    }
    let outbox = std::mem::take(&mut place.outbox);
    let changes: Vec<_> = outbox.changes().into_iter().map(|change| (queue, change)).collect();
    let is_sought = outbox.seek.is_some();
    let written = Written { done: outbox.done.iter().collect(), told: outbox.told };
    if is_sought {
        // The dispatcher is recreated from the ack state after the seek.
        let error = ApiError::new(ErrorCode::LeaseLost, "the queue's offsets were reset concurrently");
        place.close_desk(&error);
    }
    let (at, round, replica) = (place.at, place.round, place.replica.clone());
    work.push(Box::pin(async move {
        let result = replica.change_ledgers(&changes, Instant::now() + LEDGER_WITHIN).await;
        Event::Written(at, round, written, result)
    }));
}

/// Starts writing pending dead letters. If the queue has no dead-letter topic, the records are acknowledged
/// instead.
pub(super) fn write_dead_letters(place: &mut ServedPartition, queue: &Arc<Queue>, api: &Queues, work: &Work) {
    let now = Instant::now();
    if place.letters_rest.is_some_and(|until| until > now) {
        return;
    }
    place.letters_rest = None;
    if queue.settings.dead_letters.is_none() {
        for dead in place.dead.drain(..) {
            place.outbox.done.add(dead.offset, dead.offset + 1);
        }
    }
    if place.busy.buries || place.dead.is_empty() {
        return;
    }
    place.busy.buries = true;
    let dead: Vec<Dead> = place.dead.drain(..place.dead.len().min(BURIED_AT_ONCE)).collect();
    let (at, round, replica, seeks) = (place.at, place.round, place.replica.clone(), place.seeks);
    let (api, queue, topic) = (api.clone(), queue.clone(), place.topic.clone());
    work.push(Box::pin(async move {
        let of = TopicPartition { topic: topic.to_string(), partition: at.partition };
        Event::Buried(at, round, letters::write(&api, &queue, (&of, &replica, seeks), dead).await)
    }));
}
