//! Applies the results of a queue task's reads, deliveries and writes to its partitions.

use std::sync::atomic::Ordering;
use std::time::Duration;

use engine::queue::{DeliveryPolicy, PendingDeadLetter, QueueDefinition, QueueDispatcher};
use engine::runtime::TaskSubject;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicIdPartition;

use super::unknown_leases::UnknownLeaseWindow;
use super::{QueueTask, lease_transfer, partition_io};
use crate::queues::runtime::actor::io_completion::{
    InFlightAckStateWrite, QueueIoCompletion, UndeliveredReason, UndeliveredRecords,
};
use crate::queues::runtime::actor::log_reads::RecordsReadFromLog;
use crate::queues::runtime::actor::partition_leader_state::{
    LeaseTransferState, LoadedAckState, QueuePartitionLeaderState,
};

/// Backoff after an operation on a partition fails.
const PARTITION_BACKOFF: Duration = Duration::from_millis(100);
/// Backoff after a dead letter could not be written.
const DEAD_LETTER_BACKOFF: Duration = Duration::from_secs(5);
/// Delay of records that remote storage does not return, so that they do not block local records.
const REMOTE_RECORD_DELAY_MS: i64 = 10_000;

impl QueueTask {
    pub(super) fn handle_event(&mut self, event: QueueIoCompletion) {
        match event {
            QueueIoCompletion::Initialized(id, generation, state) => {
                self.on_initialized(id, generation, state)
            }
            // The task checks its watches whenever it wakes up.
            QueueIoCompletion::FilterWatchEnded => {}
            QueueIoCompletion::PermitsReserved(rate, result) => {
                if let Some(permits) = self.permits.as_mut().filter(|permits| permits.rate == rate) {
                    permits.on_response(result.ok());
                }
            }
            QueueIoCompletion::Read(id, generation, chunk) => self.on_chunk_read(id, generation, chunk),
            QueueIoCompletion::Readable(id) => {
                if let Some(partition) = self.partitions.get_mut(&id) {
                    partition.in_flight.watching_log = false;
                }
            }
            QueueIoCompletion::AcksWritten(id, generation, written, result) => {
                self.on_acks_written(id, generation, written, &result)
            }
            QueueIoCompletion::Downloaded(id, generation, result) => {
                let now_ms = self.update_time();
                let Some(partition) = self.current_partition(id, generation) else { return };
                partition.in_flight.downloading = false;
                if let (Err(_), Some(dispatcher)) = (&result, &mut partition.dispatcher) {
                    dispatcher.postpone_before(
                        partition.replica.local_start().0,
                        now_ms + REMOTE_RECORD_DELAY_MS,
                        now_ms,
                    );
                }
                record_read_result(partition, result);
            }
            QueueIoCompletion::Delivered(undelivered, unserved) => {
                self.on_undelivered(undelivered);
                if let Some(waiter) = unserved {
                    waiter.is_served.store(false, Ordering::Relaxed);
                    self.waiters.push_front(waiter);
                }
            }
            QueueIoCompletion::DeadLettersWritten(id, generation, results) => {
                self.on_dead_letters_written(id, generation, results)
            }
            QueueIoCompletion::TransferAnnounced(id, notice) => {
                if let Some((partition, notice)) = self.partitions.get_mut(&id).zip(notice) {
                    lease_transfer::begin(partition, notice, &self.ops);
                }
            }
            QueueIoCompletion::TransferEnded(id) => {
                if let Some(partition) = self.partitions.get_mut(&id) {
                    partition.lease_transfer = LeaseTransferState::Unsubscribed;
                }
            }
        }
    }

    fn on_initialized(
        &mut self,
        id: TopicIdPartition,
        generation: u64,
        state: Result<LoadedAckState, ApiError>,
    ) {
        let (policy, queue) = (delivery_policy(&self.queue), self.queue.clone());
        let Some(partition) = self.current_partition(id, generation) else { return };
        partition.in_flight.initializing = false;
        match state {
            Ok(LoadedAckState { ack_state: mut state, epoch, is_new }) => {
                if is_new {
                    partition.unknown_leases = UnknownLeaseWindow::closed(epoch);
                }
                (partition.epoch, partition.seeks) = (epoch, state.seeks);
                let issued = partition.replica.last_lease.load(Ordering::Relaxed);
                let last_lease = issued.max(u64::from(epoch.0) << 32);
                // Retries and cancellations that are still in the outbox are not in the ack state yet, so apply
                // them to the new dispatcher.
                state.retries.extend(partition.outbox.retries.iter());
                let mut dispatcher = QueueDispatcher::new(&state, policy, last_lease);
                dispatcher.set_crash_policy(queue.settings.backoff, queue.settings.dead_letters.is_some());
                if queue.id == engine::queue::SCHEDULE_QUEUE_ID {
                    dispatcher.order_by_due_time();
                }
                partition.outbox.acked.iter().for_each(|range| dispatcher.cancel_unread(range));
                partition.dispatcher = Some(dispatcher);
                partition_io::skip_retries(partition, &queue);
                (partition.has_ack_state, partition.init_failed) = (true, false);
            }
            Err(error) => {
                partition.init_failed = true;
                partition.fail_deferred(&error);
                back_off(partition, &error);
            }
        }
    }

    fn on_undelivered(&mut self, undelivered: Vec<UndeliveredRecords>) {
        let now_ms = self.update_time();
        for UndeliveredRecords { partition_id: id, generation, records, reason } in undelivered {
            let current = self.partitions.get_mut(&id).filter(|partition| partition.generation == generation);
            let Some(partition) = current else { continue };
            if let UndeliveredReason::NotDownloaded(offset) = reason {
                partition_io::start_download(partition, offset, &self.ops);
            }
            match (reason, &mut partition.dispatcher) {
                (UndeliveredReason::Failed(error), _) => {
                    partition.reset_dispatcher(&error);
                    back_off(partition, &error);
                }
                (UndeliveredReason::NotSent | UndeliveredReason::NotDownloaded(_), Some(dispatcher)) => {
                    // Undo in reverse order, because requeuing a record also revokes the leases of
                    // later records with the same key.
                    let reversed = records.iter().rev();
                    reversed.for_each(|(offset, lease)| dispatcher.undo_delivery(*offset, *lease, now_ms));
                }
                (UndeliveredReason::Removed, Some(dispatcher)) => {
                    for (offset, _) in records {
                        dispatcher.cancel(offset);
                        partition.outbox.acked.add(offset, offset + 1);
                    }
                }
                (UndeliveredReason::Expired, Some(dispatcher)) => {
                    records.into_iter().for_each(|(offset, lease)| dispatcher.expire_delivery(offset, lease));
                }
                (_, None) => {}
            }
        }
    }

    fn on_dead_letters_written(
        &mut self,
        id: TopicIdPartition,
        generation: u64,
        results: Vec<(PendingDeadLetter, Result<(), ApiError>)>,
    ) {
        let outcome = results.iter().try_for_each(|(_, result)| result.as_ref().copied());
        self.api.access.task_failures().record(
            "writing dead letters",
            TaskSubject::Topic(id.topic),
            &outcome,
        );
        let queue = self.queue.clone();
        let Some(partition) = self.current_partition(id, generation) else { return };
        partition.in_flight.dead_lettering = false;
        let mut written = 0;
        for (dead, result) in results {
            let Err(error) = result else {
                partition.outbox.acked.add(dead.offset, dead.offset + 1);
                written += 1;
                continue;
            };
            partition.dead_letters.push_back(dead);
            if partition.dlq_backoff_until.is_none() {
                let partition = partition.replica.name();
                tracing::warn!(queue = %queue.name, %partition, %error, "failed to write dead letters");
            }
            partition.dlq_backoff_until = Some(Instant::now() + DEAD_LETTER_BACKOFF);
        }
        self.dead_lettered += written;
    }

    /// The partition that an operation was started for, or `None` if its dispatcher generation has changed
    /// since.
    fn current_partition(
        &mut self,
        id: TopicIdPartition,
        generation: u64,
    ) -> Option<&mut QueuePartitionLeaderState> {
        self.partitions.get_mut(&id).filter(|partition| partition.generation == generation)
    }

    fn on_acks_written(
        &mut self,
        id: TopicIdPartition,
        generation: u64,
        write: InFlightAckStateWrite,
        result: &Result<(), ApiError>,
    ) {
        self.writing.remove(&id);
        write.responses.into_iter().for_each(|response| response.complete(result.clone()));
        let now_ms = self.update_time();
        let Some(partition) = self.current_partition(id, generation) else { return };
        match result {
            Ok(()) => {
                let Some(dispatcher) = &mut partition.dispatcher else { return };
                write.acked.into_iter().for_each(|range| dispatcher.on_range_committed(range, now_ms));
            }
            Err(error) => {
                partition.reset_dispatcher(error);
                back_off(partition, error);
            }
        }
    }

    fn on_chunk_read(
        &mut self,
        id: TopicIdPartition,
        generation: u64,
        chunk: Result<RecordsReadFromLog, ApiError>,
    ) {
        let now_ms = self.update_time();
        let current = self.partitions.get_mut(&id).filter(|partition| partition.generation == generation);
        let Some(partition) = current else { return };
        partition.in_flight.reading = false;
        let result = chunk.map(|chunk| {
            let has_reached_end = chunk.has_reached_end;
            let was_accepted = partition_io::add_chunk(partition, chunk, &self.queue, &self.selector, now_ms);
            partition.memory.record_read(was_accepted);
            partition_io::skip_retries(partition, &self.queue);
            if has_reached_end && was_accepted {
                partition_io::start_filter_watch(
                    partition,
                    &self.queue,
                    &self.selector,
                    &self.api,
                    &self.ops,
                );
            }
        });
        record_read_result(partition, result);
    }
}

fn delivery_policy(queue: &QueueDefinition) -> DeliveryPolicy {
    let settings = &queue.settings;
    DeliveryPolicy {
        keyed: settings.mode == engine::queue::QueueMode::KeyedQueue,
        max_attempts: settings.max_attempts,
    }
}

fn record_read_result(partition: &mut QueuePartitionLeaderState, result: Result<(), ApiError>) {
    match result {
        Ok(()) => partition.remote_error = None,
        Err(error) if error.code == ErrorCode::RemoteStorageUnavailable => {
            partition.remote_error = Some((error, Instant::now()));
        }
        Err(error) => back_off(partition, &error),
    }
}

fn back_off(partition: &mut QueuePartitionLeaderState, error: &ApiError) {
    tracing::debug!(partition = %partition.replica.name(), %error, "queue operation on partition failed, backing off");
    partition.backoff_until = Some(Instant::now() + PARTITION_BACKOFF);
}
