//! The asynchronous I/O of a queue task for one partition: loading the ack state, reading records, and
//! writing acknowledgements and dead letters.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engine::partition::{Isolation, Replica, slow_download_error};
use engine::queue::{
    AckChange, DispatcherInputRecord, OffsetRanges, PendingDeadLetter, QueueDefinition, QueueDispatcher,
    QueueId, QueueMode, QueueStartPosition, key_hash,
};
use engine::raft::ClusterTimeSample;
use futures::future::OptionFuture;
use mutant::Mutant;
use tokio::time::{Instant, Sleep, sleep_until, timeout};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, TopicIdPartition, TopicPartition};
use wire::record::OwnedRecord;

use crate::queues::record_selector::RecordSelector;
use crate::queues::runtime::actor::io_completion::{InFlightAckStateWrite, InFlightOps, QueueIoCompletion};
use crate::queues::runtime::actor::log_reads::{RecordsReadFromLog, detach, read_chunk};
use crate::queues::runtime::actor::partition_leader_state::{
    LoadedAckState, QueuePartitionLeaderState, not_leader_error,
};
use crate::queues::runtime::delayed_record_delivery;
use crate::queues::{QueueLayer, dead_letters};
use crate::records::produce_types::EXPIRES_AT_HEADER;

/// Timeout for reading or writing the ack state.
const ACK_STATE_TIMEOUT: Duration = Duration::from_secs(10);
/// Backoff after remote storage has failed a read.
const REMOTE_BACKOFF: Duration = Duration::from_millis(500);
/// Maximum number of dead letters per write operation and partition. Their source batches are read once for
/// all of them.
const DEAD_LETTER_BATCH_SIZE: usize = 1_000;

/// Starts loading the ack state from which the partition's dispatcher is created.
pub(crate) fn start_init(
    partition: &mut QueuePartitionLeaderState,
    queue: &Arc<QueueDefinition>,
    metadata_version: u64,
    ops: &InFlightOps,
) {
    partition.in_flight.initializing = true;
    let (id, generation, replica, queue) =
        (partition.id, partition.generation, partition.replica.clone(), queue.clone());
    let topic = partition.topic.clone();
    ops.push(Box::pin(async move {
        QueueIoCompletion::Initialized(
            id,
            generation,
            load_ack_state(&replica, &topic, &queue, metadata_version).await,
        )
    }));
}

/// Loads the ack state of a queue, and initializes it first if the queue is new to this partition.
async fn load_ack_state(
    replica: &Replica,
    topic: &str,
    queue: &QueueDefinition,
    metadata_version: u64,
) -> Result<LoadedAckState, ApiError> {
    let deadline = Instant::now() + ACK_STATE_TIMEOUT;
    let mut changes = Vec::new();
    if !replica.has_ack_state(queue.id) {
        // A new leader may not have applied the entry that created the ack state.
        replica.read_index(deadline).await?;
    }
    let is_new = !replica.has_ack_state(queue.id);
    if is_new {
        // A partition that was created after the queue is read from its start.
        let next_group = queue.settings.next_group_by_topic.get(topic).copied();
        let predates_queue = replica.group().0 < next_group.unwrap_or(queue.settings.next_group);
        let start_offset = match queue.settings.start {
            QueueStartPosition::Latest if predates_queue => replica.read_index(deadline).await?.0,
            QueueStartPosition::Latest | QueueStartPosition::Earliest => replica.log_start().0,
        };
        changes.push((queue.id, AckChange::Open { metadata_version, start_offset }));
    }
    if !changes.is_empty() || !mutant::is_active(Mutant::DispatchFromStaleAckState) {
        // Even an empty change acts as a barrier: it is ordered after all earlier proposals of this replica,
        // whatever their outcome.
        replica.propose_ack_changes(&changes, deadline).await?;
    }
    let epoch = replica.leader_epoch();
    let ack_state = replica.read_ack_state(queue.id, deadline).await?.ok_or_else(not_leader_error)?;
    if !ack_state.leases.is_empty() {
        replica.propose_ack_changes(&[(queue.id, AckChange::TransferLeases(Vec::new()))], deadline).await?;
    }
    if replica.leader_epoch() == epoch {
        Ok(LoadedAckState { ack_state, epoch, is_new })
    } else {
        Err(not_leader_error())
    }
}

/// Adds a chunk of records to the dispatcher. Records that the queue does not select are acknowledged. Returns
/// false if the dispatcher had no memory for all of them, so that the rest is read again.
pub(crate) fn add_chunk(
    partition: &mut QueuePartitionLeaderState,
    chunk: RecordsReadFromLog,
    queue: &QueueDefinition,
    selector: &RecordSelector,
    now_ms: i64,
) -> bool {
    partition.update_memory();
    let Some(dispatcher) = &mut partition.dispatcher else { return false };
    // A cached record keeps the buffer of its whole read alive, which is fine only if all are delivered together.
    let must_detach = queue.settings.mode == QueueMode::KeyedQueue
        || queue.settings.filter.is_some()
        || partition.topic.as_ref() == delayed_record_delivery::SCHEDULE_TOPIC
        || !dispatcher.can_cache(2 * chunk.decoded_bytes);
    let mut is_first = true;
    for record in chunk.records {
        let offset = record.offset.0;
        if offset > dispatcher.next_offset() {
            // The skipped offsets were removed by compaction or are already acknowledged.
            skip_gap(dispatcher, &mut partition.outbox.acked, offset, now_ms);
            dispatcher.advance_to(offset);
        }
        if !dispatcher.needs_record(offset) {
            continue;
        }
        if !selector.selects(&record) {
            partition.outbox.acked.add(offset, offset + 1);
            dispatcher.advance_to(offset + 1);
            continue;
        }
        // Other queues may have taken the memory since the read began, but each read makes progress.
        if !std::mem::take(&mut is_first) && !dispatcher.accepts_records() {
            return false;
        }
        partition.memory_limited_since_ms.take_if(|_| !dispatcher.has_unloaded_records());
        let (bytes, due_ms) = (
            DispatcherInputRecord::size(&record),
            delayed_record_delivery::due_ms(&record, &partition.topic),
        );
        let incoming = DispatcherInputRecord {
            offset,
            key: key_hash(record.key.as_deref()),
            due_ms,
            expires_ms: expires_ms(&record, (&partition.topic, &partition.replica), queue, now_ms),
            bytes,
            record: (due_ms <= now_ms && dispatcher.can_cache(bytes))
                .then(|| Arc::new(if must_detach { detach(record) } else { record })),
        };
        dispatcher.add_record(incoming, now_ms);
    }
    if chunk.next_offset > dispatcher.next_offset() {
        // The remaining offsets hold records of aborted transactions or transaction markers.
        skip_gap(dispatcher, &mut partition.outbox.acked, chunk.next_offset, now_ms);
    }
    dispatcher.advance_to(chunk.next_offset);
    true
}

/// Passes over the records in backoff that an earlier dispatcher has left, and charges the dispatcher's memory. A
/// delayed record is always read, because only its header can prove that it is due, and so is a record that a changed
/// filter may exclude.
pub(crate) fn skip_retries(partition: &mut QueuePartitionLeaderState, queue: &QueueDefinition) {
    partition.update_memory();
    if partition.topic.as_ref() != delayed_record_delivery::SCHEDULE_TOPIC && queue.settings.filter.is_none()
    {
        let log_end = partition.replica.readable_end(Isolation::Committed).0;
        partition.dispatcher.iter_mut().for_each(|dispatcher| dispatcher.skip_retries(log_end));
        partition.update_memory();
    }
}

/// Acknowledges the offsets before `end`, since the log has no records there. Offsets that still need a dead
/// letter get it first.
fn skip_gap(dispatcher: &mut QueueDispatcher, acked: &mut OffsetRanges, end: u64, now_ms: i64) {
    for offset in dispatcher.pending_dead_letters(end) {
        acked.add(dispatcher.next_offset(), offset);
        let removed = DispatcherInputRecord {
            offset,
            key: None,
            due_ms: 0,
            expires_ms: i64::MAX,
            bytes: 0,
            record: None,
        };
        dispatcher.add_record(removed, now_ms);
    }
    acked.add(dispatcher.next_offset(), end);
}

/// The time at which a record expires: the earlier of its expiry header and the queue's TTL. A delayed record
/// does not expire before it reaches its target topic. A dead letter's expiry header is ignored, because it
/// applied to the original record.
pub(super) fn expires_ms(
    record: &OwnedRecord,
    (topic, replica): (&str, &Replica),
    queue: &QueueDefinition,
    now_ms: i64,
) -> i64 {
    if topic == delayed_record_delivery::SCHEDULE_TOPIC {
        return i64::MAX;
    }
    let from_header = delayed_record_delivery::integer_header(record, EXPIRES_AT_HEADER)
        .filter(|_| !dead_letters::is_dead_letter(record));
    let has_expired_in_source =
        || record.offset.0 < queue.settings.origin.expired_end(replica.topic_partition());
    let ttl = queue
        .settings
        .ttl_ms
        .and_then(|ttl| if has_expired_in_source() { Some(0) } else { i64::try_from(ttl).ok() });
    let ttl = ttl.map(|ttl| {
        replica.append_time_ms(record.offset, record.timestamp_ms).min(now_ms).saturating_add(ttl)
    });
    from_header.into_iter().chain(ttl).min().unwrap_or(i64::MAX)
}

/// Starts the next read, or waits for new records if the dispatcher has reached the high watermark.
pub(crate) fn start_read(partition: &mut QueuePartitionLeaderState, ops: &InFlightOps) {
    let Some(from) = partition.dispatcher.as_ref().and_then(QueueDispatcher::next_read_offset) else {
        return;
    };
    if partition.in_flight.reading || partition.filter_watch.is_some() {
        return;
    }
    let (id, generation, replica) = (partition.id, partition.generation, partition.replica.clone());
    if from < replica.last_stable_offset().0 {
        partition.in_flight.reading = true;
        let (backoff, reservation) = (remote_backoff(partition), partition.memory.reserve_read());
        let max_bytes = partition.memory.read_bytes;
        ops.push(Box::pin(async move {
            backoff.await;
            let _reservation = reservation.await;
            QueueIoCompletion::Read(
                id,
                generation,
                read_chunk(&replica, from, max_bytes, replica.remote_read_wait()).await,
            )
        }));
    } else if !partition.in_flight.watching_log {
        partition.in_flight.watching_log = true;
        let dropped = partition.dropped.clone();
        ops.push(Box::pin(async move {
            tokio::select! {
                () = replica.wait_readable(Offset(from)) => {}
                () = dropped.cancelled() => {}
            }
            QueueIoCompletion::Readable(id)
        }));
    }
}

/// Leaves the next reads of a filtered subscription to the partition's scanner. The dispatcher must be at or near the
/// end of the log, because the scanner's other subscriptions wait while it reads older records.
pub(crate) fn start_filter_watch(
    partition: &mut QueuePartitionLeaderState,
    queue: &QueueDefinition,
    selector: &Arc<RecordSelector>,
    api: &QueueLayer,
    ops: &InFlightOps,
) {
    let settings = &queue.settings;
    if settings.push.is_none()
        || settings.filter.is_none()
        || settings.paused.is_some()
        || partition.replica.is_restoring()
    {
        return;
    }
    let (Some(dispatcher), Some(tasks)) = (&partition.dispatcher, api.registry.tasks()) else { return };
    let start = || api.registry.filter_scanners.get_or_start(&partition.replica, tasks);
    let watch = partition.filter_scanner.get_or_insert_with(start).watch(
        queue.id,
        selector.clone(),
        dispatcher.next_offset(),
    );
    let ended = watch.ended().clone();
    partition.filter_watch = Some(watch);
    ops.push(Box::pin(async move {
        ended.cancelled().await;
        QueueIoCompletion::FilterWatchEnded
    }));
}

/// Suspends leasing until the remote record at `offset` is downloaded. A lease that waited for the download could
/// expire, which counts as a delivery attempt.
pub(crate) fn start_download(partition: &mut QueuePartitionLeaderState, offset: u64, ops: &InFlightOps) {
    if std::mem::replace(&mut partition.in_flight.downloading, true) {
        return;
    }
    let (id, generation, replica) = (partition.id, partition.generation, partition.replica.clone());
    let backoff = remote_backoff(partition);
    ops.push(Box::pin(async move {
        backoff.await;
        let offset = Offset(offset).max(replica.log_start());
        // The record is not read afterwards, so that the cache holds it for the delivery.
        let result = match replica.fetch_or_download(offset, 1, Isolation::Committed).await {
            Ok((_, Some(download))) => timeout(replica.remote_read_wait(), download.finished())
                .await
                .map_err(|_| slow_download_error(&replica.name())),
            result => result.map(drop),
        };
        QueueIoCompletion::Downloaded(id, generation, result)
    }));
}

fn remote_backoff(partition: &QueuePartitionLeaderState) -> OptionFuture<Sleep> {
    partition.remote_error.as_ref().map(|(_, at)| sleep_until(*at + REMOTE_BACKOFF)).into()
}

/// Starts writing the outbox, unless `writing` shows that a write for this partition is already in flight.
pub(crate) fn flush_outbox(
    partition: &mut QueuePartitionLeaderState,
    queue: QueueId,
    time: ClusterTimeSample,
    writing: &mut BTreeSet<TopicIdPartition>,
    ops: &InFlightOps,
) {
    // A dispatcher that is being initialized would miss these changes.
    if partition.in_flight.initializing || partition.outbox.is_empty() || !writing.insert(partition.id) {
        return;
    }
    let mut outbox = std::mem::take(&mut partition.outbox);
    let has_overrides = !outbox.overrides.is_empty();
    let written = InFlightAckStateWrite {
        acked: outbox.acked.iter().collect(),
        responses: std::mem::take(&mut outbox.responses),
    };
    if has_overrides {
        // The dispatcher is recreated from the ack state after the write. No response waits in the new outbox.
        let error = ApiError::new(
            ErrorCode::LeaseLost,
            "the queue's offsets were reset while the request was in progress",
        );
        partition.reset_dispatcher(&error);
    }
    let (id, generation, replica) = (partition.id, partition.generation, partition.replica.clone());
    let scanner = partition.filter_scanner.clone().filter(|_| has_overrides);
    ops.push(Box::pin(async move {
        if let Some(scanner) = scanner {
            scanner.wait_for_write().await;
        }
        let (mut entries, mut result) = (outbox.entries(time.unconfirmed_ms), Ok(()));
        while result.is_ok()
            && let Some(changes) = entries.next()
        {
            let changes: Vec<_> = changes.into_iter().map(|change| (queue, change)).collect();
            result = replica.propose_ack_changes(&changes, Instant::now() + ACK_STATE_TIMEOUT).await;
        }
        QueueIoCompletion::AcksWritten(id, generation, written, result)
    }));
}

/// Acknowledges the pending dead letters of a queue that has no dead-letter topic. Returns their number.
pub(crate) fn discard_dead_letters(partition: &mut QueuePartitionLeaderState) -> u64 {
    let count = partition.dead_letters.len() as u64;
    for dead in partition.dead_letters.drain(..) {
        partition.outbox.acked.add(dead.offset, dead.offset + 1);
    }
    count
}

/// Starts writing pending dead letters.
pub(crate) fn write_dead_letters(
    partition: &mut QueuePartitionLeaderState,
    queue: &Arc<QueueDefinition>,
    api: &QueueLayer,
    ops: &InFlightOps,
) {
    let now = Instant::now();
    if partition.dlq_backoff_until.is_some_and(|until| until > now) {
        return;
    }
    partition.dlq_backoff_until = None;
    if partition.in_flight.dead_lettering || partition.dead_letters.is_empty() {
        return;
    }
    partition.in_flight.dead_lettering = true;
    let dead: Vec<PendingDeadLetter> =
        partition.dead_letters.drain(..partition.dead_letters.len().min(DEAD_LETTER_BATCH_SIZE)).collect();
    let (id, generation, replica, seeks) =
        (partition.id, partition.generation, partition.replica.clone(), partition.seeks);
    let (api, queue, topic) = (api.clone(), queue.clone(), partition.topic.clone());
    ops.push(Box::pin(async move {
        let tp = TopicPartition { topic: topic.to_string(), partition: id.partition };
        QueueIoCompletion::DeadLettersWritten(
            id,
            generation,
            dead_letters::write_dead_letters(&api, &queue, (&tp, &replica, seeks), dead).await,
        )
    }));
}
