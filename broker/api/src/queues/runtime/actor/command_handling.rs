//! Handles the commands that a queue task receives: settlements, seeks, cancellations, status queries and
//! changes of its settings or partitions.

use std::sync::Arc;

use engine::queue::{AckChange, AckState, OffsetRanges, QueueDefinition, QueueDispatcher};
use mutant::Mutant;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{TopicIdPartition, TopicPartition};

use super::QueueTask;
use super::rate_permits::RatePermits;
use crate::queues::lease_token::LeaseToken;
use crate::queues::record_selector::RecordSelector;
use crate::queues::request_response_types::{QueuePartitionStatus, RequestedSettlement};
use crate::queues::runtime::actor::command::{
    DelayedRecordDueEntry, LocalLeaderPartition, QueueCommand, QueueStatusByPartition,
};
use crate::queues::runtime::actor::partition_leader_state::{
    ItemResultsSender, PendingItemResult, QueuePartitionLeaderState, RequestResultCollector, not_leader_error,
};
use crate::queues::runtime::actor::settle::{SettlementWriteStatus, apply_settlement};
use crate::queues::runtime::delayed_record_delivery;
use crate::queues::schedule_id::DUE_REASON;

impl QueueTask {
    pub(super) fn handle_command(&mut self, command: QueueCommand) {
        match command {
            QueueCommand::Receive(waiter) => {
                self.last_request = Instant::now();
                self.longest_lease_ms = self.longest_lease_ms.max(waiter.lease_ms.unwrap_or(0));
                self.waiters.push_back(waiter);
                if self.waiters.len() > self.prune_threshold {
                    self.waiters.retain(|waiter| !waiter.reply.is_closed());
                    self.prune_threshold = 2 * self.waiters.len() + 64;
                }
            }
            QueueCommand::ReceiveWithStatus(waiter, status, isolation) => {
                self.instruct_worker(waiter, &status, isolation)
            }
            QueueCommand::ListJobs(query, reply) => drop(reply.send(self.list_jobs(&query))),
            QueueCommand::ChangeJobs(change) => self.change_jobs(change),
            QueueCommand::NotifyReady(reply) => {
                self.last_wait = Some(Instant::now());
                self.last_request = Instant::now();
                self.ready_watchers.retain(|watcher| !watcher.is_closed());
                self.ready_watchers.push_back(reply);
            }
            QueueCommand::Settle(settlements, reply) => self.settle(settlements, reply),
            QueueCommand::GetStatus(with_acked, reply) => {
                drop(reply.send((self.statuses(with_acked), self.dead_lettered, self.discarded)))
            }
            QueueCommand::Seek(tp, offset, retries, reply) => {
                let response =
                    PendingItemResult { collector: RequestResultCollector::new(1, reply), index: 0 };
                let Some(partition) = self.find_partition(&tp) else {
                    return response.complete(Err(not_leader_error()));
                };
                partition.outbox.overrides = vec![AckChange::Seek(offset), AckChange::Retry(retries)];
                partition.outbox.responses.push(response);
            }
            QueueCommand::Copy(id, changes, reply) => self.buffer_copy(id, changes, reply),
            QueueCommand::ForceAck(tp, offsets, reply) => {
                let response =
                    PendingItemResult { collector: RequestResultCollector::new(1, reply), index: 0 };
                match self.find_partition(&tp) {
                    None => response.complete(Err(not_leader_error())),
                    Some(_) if *tp.topic == *delayed_record_delivery::SCHEDULE_TOPIC => {
                        self.cancels.push((tp, offsets, response))
                    }
                    Some(partition) => force_ack(partition, offsets, response),
                }
            }
            QueueCommand::Park(lease, topic) => {
                let dispatcher = self
                    .find_partition(&lease.topic_partition)
                    .and_then(|partition| partition.dispatcher.as_mut());
                dispatcher
                    .into_iter()
                    .for_each(|dispatcher| dispatcher.park(lease.first, lease.number, topic));
            }
            QueueCommand::Unpark(topics) => {
                let now_ms = self.update_time();
                for dispatcher in
                    self.partitions.values_mut().filter_map(|partition| partition.dispatcher.as_mut())
                {
                    topics.iter().for_each(|topic| dispatcher.unpark(*topic, now_ms));
                }
            }
            QueueCommand::GetRecordStatus(tp, offset, reply) => {
                let id = self.queue.id;
                // The requester may have disconnected.
                let _ = reply
                    .send(self.find_partition(&tp).and_then(|partition| partition.record_status(id, offset)));
            }
            QueueCommand::ListDelayed(query) => self.delayed_queries.push(query),
            QueueCommand::SetPartitions(led) => self.set_partitions(led),
            QueueCommand::UpdateSettings(queue) => self.update_settings(queue),
        }
    }

    /// A promotion resumes the queue before the partition has changed its write mode. Requiring a paused queue
    /// orders every copy before the first delivery.
    fn buffer_copy(&mut self, id: TopicIdPartition, changes: Vec<AckChange>, reply: ItemResultsSender) {
        let response = PendingItemResult { collector: RequestResultCollector::new(1, reply), index: 0 };
        let Some(partition) = self.partitions.get_mut(&id) else {
            return response.complete(Err(not_leader_error()));
        };
        if self.queue.settings.paused.is_none() || !partition.outbox.overrides.is_empty() {
            let message = "the queue is not paused, or an earlier change of its progress is pending";
            return response.complete(Err(ApiError::new(ErrorCode::NotReady, message)));
        }
        partition.outbox.overrides = changes;
        partition.outbox.responses.push(response);
    }

    /// Processes pending cancellations of delayed records. A record that is ready, is leased or has had a
    /// failed attempt cannot be cancelled, because it may be in its target topic already or is about to be
    /// written.
    pub(super) fn process_cancels(&mut self) {
        let id = self.queue.id;
        for (tp, offsets, response) in std::mem::take(&mut self.cancels) {
            let Some(partition) = self.find_partition(&tp) else {
                response.complete(Err(not_leader_error()));
                continue;
            };
            let is_unacked = offsets.iter().all(|offset| partition.is_unacked(id, *offset));
            let cancellable = |offset: &u64| partition.dispatcher.as_ref()?.is_cancellable(*offset);
            let cancellable: Option<Vec<bool>> = offsets.iter().map(cancellable).collect();
            match cancellable {
                _ if !is_unacked => {
                    response.complete(Err(delayed_record_delivery::not_cancellable(&tp, &offsets)))
                }
                Some(all) if all.iter().all(|is_cancellable| *is_cancellable) => {
                    force_ack(partition, offsets, response)
                }
                Some(_) => response.complete(Err(
                    delayed_record_delivery::not_cancellable(&tp, &offsets).reason(DUE_REASON)
                )),
                None if partition.init_failed || partition.backoff_until.is_some() => {
                    response.complete(Err(not_leader_error()))
                }
                // The dispatcher is full, and it is unknown when it will resume reading.
                None if partition.dispatcher.as_ref().is_some_and(QueueDispatcher::is_full) => {
                    response.complete(Err(schedule_backlog_error()))
                }
                None => self.cancels.push((tp, offsets, response)),
            }
        }
    }

    pub(super) fn update_settings(&mut self, queue: Arc<QueueDefinition>) {
        self.selector = Arc::new(RecordSelector::new(&queue));
        self.partitions.values_mut().for_each(QueuePartitionLeaderState::end_filter_watch);
        let rate = queue.settings.rate_limit();
        if self.permits.as_ref().map(|permits| permits.rate) != rate {
            self.permits = rate.map(RatePermits::new);
        }
        let now_ms = self.update_time();
        let dispatchers = self.partitions.values_mut().filter_map(|partition| partition.dispatcher.as_mut());
        for dispatcher in dispatchers {
            dispatcher.set_max_attempts(queue.settings.max_attempts);
            dispatcher.set_crash_policy(queue.settings.backoff, queue.settings.dead_letters.is_some());
            if should_retry_now(&self.queue, &queue) {
                dispatcher.retry_now(now_ms);
            }
        }
        self.queue = queue;
    }

    fn set_partitions(&mut self, led: Vec<LocalLeaderPartition>) {
        let mut previous = std::mem::take(&mut self.partitions);
        for (id, topic, replica) in led {
            let is_same = |partition: &QueuePartitionLeaderState| {
                Arc::ptr_eq(&partition.replica, &replica) && partition.topic == topic
            };
            let existing = previous.remove(&id).filter(is_same);
            self.partitions.insert(
                id,
                existing.unwrap_or_else(|| {
                    QueuePartitionLeaderState::new(
                        id,
                        topic,
                        replica,
                        self.generations.clone(),
                        self.api.registry.memory.clone(),
                    )
                }),
            );
        }
        for partition in previous.values_mut() {
            partition.reset_dispatcher(&not_leader_error());
            partition.fail_deferred(&not_leader_error());
        }
    }

    fn settle(&mut self, settlements: Vec<(LeaseToken, RequestedSettlement)>, reply: ItemResultsSender) {
        let collector = RequestResultCollector::new(settlements.len(), reply);
        let now_ms = self.update_time();
        let mut settlements: Vec<_> = settlements.into_iter().enumerate().collect();
        // Settle in offset order, because the outcome of a record affects later records with the same key.
        settlements.sort_by_key(|(_, (lease, _))| lease.first);
        for (index, (lease, outcome)) in settlements {
            let response = PendingItemResult { collector: collector.clone(), index };
            match self.partitions.values_mut().find(|partition| partition.matches(&lease.topic_partition)) {
                None => response.complete(Err(not_leader_error())),
                Some(partition) if !partition.deferred.is_empty() => {
                    partition.deferred.push((lease, outcome, response))
                }
                Some(partition) => {
                    self.jitter = next_jitter(self.jitter);
                    settle_in_partition(
                        partition,
                        &self.queue,
                        (lease, outcome, response),
                        (now_ms, self.jitter),
                    );
                }
            }
        }
    }

    /// Applies the deferred settlements of the partitions that are ready for them.
    pub(super) fn settle_deferred(&mut self, now_ms: i64) {
        for partition in self.partitions.values_mut() {
            partition.forget_unreadable_leases();
            while partition.can_settle() && !partition.deferred.is_empty() {
                for settlement in std::mem::take(&mut partition.deferred) {
                    self.jitter = next_jitter(self.jitter);
                    settle_in_partition(partition, &self.queue, settlement, (now_ms, self.jitter));
                }
                partition.forget_unreadable_leases();
            }
        }
    }

    fn find_partition(&mut self, tp: &TopicPartition) -> Option<&mut QueuePartitionLeaderState> {
        self.partitions.values_mut().find(|partition| partition.matches(tp))
    }

    /// Up to `limit` delayed records from each partition, starting at `from`.
    pub(super) fn list_delayed(&self, from: (i64, u64), limit: usize) -> Vec<DelayedRecordDueEntry> {
        let entries_of = |partition: &QueuePartitionLeaderState| -> Vec<DelayedRecordDueEntry> {
            let delayed =
                partition.dispatcher.iter().flat_map(|dispatcher| dispatcher.delayed_from(from).take(limit));
            delayed.map(|(due_ms, offset)| (due_ms, partition.id.partition, offset)).collect()
        };
        self.partitions.values().flat_map(entries_of).collect()
    }

    fn statuses(&self, with_acked: bool) -> QueueStatusByPartition {
        let has_waiting_workers = self.has_waiting_workers();
        let is_rate_limited = self.permits.as_ref().is_some_and(RatePermits::has_delayed_recently);
        let image = self.api.access.deps().metadata.image();
        let status_of = |partition: &QueuePartitionLeaderState| {
            let last_stable_offset = partition.replica.last_stable_offset().0;
            // A backup or mirror copies only stored acknowledgements.
            let skipped = if with_acked { 0..0 } else { partition.skipped_offsets() };
            let read = |state: &AckState| {
                let acked = if with_acked { state.done.clone() } else { OffsetRanges::default() };
                let gaps = image.offset_gaps(partition.id);
                let unwritten = (skipped.start.max(state.floor), skipped.end.min(last_stable_offset));
                let backlog = state
                    .backlog_until(last_stable_offset, gaps)
                    .saturating_sub(state.done.count_missing(unwritten, gaps));
                let floor = if skipped.contains(&state.floor) { unwritten.1 } else { state.floor };
                (floor, backlog, state.retries.len(), acked)
            };
            let state = partition.replica.with_ack_state(self.queue.id, read);
            let is_initialized = state.is_some();
            let (floor, backlog, retries, acked) = state.unwrap_or_default();
            let (leased, waiting) = partition
                .dispatcher
                .as_ref()
                .map_or((0, retries), |dispatcher| (dispatcher.leased_count(), dispatcher.delayed_count()));
            let status = QueuePartitionStatus {
                floor,
                last_stable_offset,
                backlog,
                leased: u64::try_from(leased).unwrap_or(u64::MAX),
                waiting: u64::try_from(waiting).unwrap_or(u64::MAX),
                oldest_ms: 0,
                lost: partition.dispatcher.as_ref().map_or(0, QueueDispatcher::lost_count),
                lost_ms: partition.dispatcher.as_ref().map_or(0, QueueDispatcher::lost_ms),
                is_initialized,
                suspects: partition.dispatcher.as_ref().map_or(0, QueueDispatcher::suspect_count) as u64,
                memory_limited: partition
                    .dispatcher
                    .as_ref()
                    .filter(|_| partition.is_memory_limited())
                    .map_or(0, |dispatcher| {
                        dispatcher.untried_count(last_stable_offset, image.offset_gaps(partition.id))
                    }),
                has_idle_workers: has_waiting_workers && !partition.can_lease() && !is_rate_limited,
                is_rate_limited,
                blocking: partition.dispatcher.as_ref().and_then(QueueDispatcher::blocking_record),
            };
            let tp = TopicPartition { topic: partition.topic.to_string(), partition: partition.id.partition };
            (tp, (status, acked))
        };
        self.partitions.values().map(status_of).collect_map()
    }
}

/// True if failed pushes may succeed now, because the endpoint URL changed or the subscription was resumed.
fn should_retry_now(previous: &QueueDefinition, updated: &QueueDefinition) -> bool {
    let url = |queue: &QueueDefinition| queue.settings.push.as_ref().map(|push| push.url.clone());
    updated.settings.push.is_some()
        && (url(previous) != url(updated)
            || previous.settings.paused.is_some() && updated.settings.paused.is_none())
}

/// Advances the linear congruential generator used for jitter.
fn next_jitter(last: u64) -> u64 {
    last.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407)
}

fn schedule_backlog_error() -> ApiError {
    ApiError::new(ErrorCode::Overloaded, "the delayed record has not been loaded by the scheduler yet")
        .reason("earlier delayed records use all the memory that the broker has for them")
        .retry_after_ms(1_000)
}

/// Acknowledges records without a lease, even if a worker holds them.
fn force_ack(partition: &mut QueuePartitionLeaderState, offsets: Vec<u64>, response: PendingItemResult) {
    offsets.into_iter().for_each(|offset| partition.force_ack(offset));
    partition.outbox.responses.push(response);
}

/// Applies or defers a settlement. Its response is completed immediately or once the change is written.
fn settle_in_partition(
    partition: &mut QueuePartitionLeaderState,
    queue: &QueueDefinition,
    (lease, outcome, response): (LeaseToken, RequestedSettlement, PendingItemResult),
    now: (i64, u64),
) {
    if !partition.can_settle() {
        return partition.deferred.push((lease, outcome, response));
    }
    match apply_settlement(partition, queue, &lease, outcome, now) {
        SettlementWriteStatus::Finished(result) => response.complete(result),
        SettlementWriteStatus::Buffered if mutant::is_active(Mutant::AckNotAwaited) => {
            response.complete(Ok(()))
        }
        SettlementWriteStatus::Buffered => partition.outbox.responses.push(response),
    }
}
