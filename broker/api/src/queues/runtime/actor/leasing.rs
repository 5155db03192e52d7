//! Leases the ready records of a queue task's partitions to the waiting workers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use engine::metadata::feature_level;
use engine::metadata::group_config::{GroupConfig, SHARE_MAX_RECORD_LOCKS};
use engine::queue::{LeaseRequestOptions, QueueDispatcher, WorkerInstruction};
use tokio::sync::oneshot;
use wire::ids::TopicIdPartition;
use wire::worker_status::WorkerStatus;

use super::QueueTask;
use crate::queues::runtime::actor::command::{PendingReceive, QueueCommand};
use crate::queues::runtime::actor::deliver::{PendingLeasedDelivery, deliver};
use crate::queues::runtime::actor::partition_leader_state::QueuePartitionLeaderState;

/// A worker that began to wait this recently counts as waiting, because it may be between two long polls.
const RECENT_WAIT: Duration = Duration::from_secs(2);

impl QueueTask {
    /// False for push subscriptions and internal queues, whose records only this broker receives.
    pub(super) fn serves_clients(&self) -> bool {
        self.queue.settings.push.is_none()
            && !self.queue.name.0.starts_with(wire::topic_name::INTERNAL_PREFIX)
    }

    /// Postpones leader balancing for the partitions with leases that cannot be transferred at this feature level.
    /// Must run before the deliveries of new leases are polled.
    pub(super) fn postpone_leader_balancing(&mut self, level: u32) {
        if level >= feature_level::LEASE_TRANSFER || !self.serves_clients() {
            return;
        }
        for partition in self.partitions.values_mut() {
            // Until a settlement is written, its worker may need the lease for a retry.
            let has_leases =
                partition.dispatcher.as_ref().is_some_and(|dispatcher| dispatcher.leased_count() > 0)
                    || !partition.outbox.is_empty()
                    || self.writing.contains(&partition.id);
            if !has_leases {
                partition.balancing_guard = None;
            } else if partition.balancing_guard.is_none() {
                partition.balancing_guard = partition.replica.balancing_gate.try_postpone();
            }
        }
    }

    /// The limit on leased records in each partition. Group settings do not apply to push subscriptions.
    pub(super) fn max_leased(&self) -> usize {
        let image = self.api.access.deps().metadata.image();
        // A consumer group can have the name of an internal queue.
        let config = image.group_configs.get(&self.queue.name).filter(|_| self.serves_clients());
        config.unwrap_or(&GroupConfig::default()).number(&SHARE_MAX_RECORD_LOCKS) as usize
    }

    /// True if workers ask for records and get none.
    pub(super) fn has_waiting_workers(&self) -> bool {
        self.last_wait.is_some_and(|since| since.elapsed() < RECENT_WAIT)
            || self.ready_watchers.iter().any(|watcher| !watcher.is_closed())
            || self.waiters.iter().any(|waiter| !waiter.no_wait && !waiter.reply.is_closed())
    }

    /// Serves a worker that can isolate a job. A failed send means only that the worker has disconnected.
    pub(super) fn instruct_worker(
        &mut self,
        waiter: PendingReceive,
        status: &WorkerStatus,
        isolation: oneshot::Sender<u32>,
    ) {
        let (now_ms, is_paused) = (self.update_time(), self.queue.settings.paused.is_some());
        let dispatchers = self.partitions.values_mut().filter_map(|partition| partition.dispatcher.as_mut());
        match self.workers.instruct(status, dispatchers, is_paused, now_ms) {
            WorkerInstruction::Receive => return self.handle_command(QueueCommand::Receive(waiter)),
            WorkerInstruction::Drain(isolate_ms) => _ = isolation.send(isolate_ms),
            // An isolating worker does not wait, so one suspect may take its permit in advance.
            WorkerInstruction::RunSuspect
                if self.permits.as_ref().is_some_and(|permits| permits.has_debt) => {}
            WorkerInstruction::RunSuspect => {
                if let Some((delivery, isolate_ms)) = self.lease_suspect(&waiter, status, now_ms) {
                    self.permits.iter_mut().for_each(|permits| permits.consume(1));
                    _ = isolation.send(isolate_ms);
                    return self.ops.push(Box::pin(deliver(vec![delivery], waiter)));
                }
            }
            WorkerInstruction::Nothing => {}
        }
        drop(waiter.reply.send(Ok(Vec::new())));
    }

    fn lease_suspect(
        &mut self,
        waiter: &PendingReceive,
        status: &WorkerStatus,
        now_ms: i64,
    ) -> Option<(PendingLeasedDelivery, u32)> {
        let lease_ms = waiter.lease_ms.unwrap_or(self.queue.settings.lease_ms);
        let level = self.api.access.deps().metadata.image().feature_level;
        self.rotate_partitions().into_iter().find_map(|id| {
            let partition = self.partitions.get_mut(&id).filter(|partition| partition.can_deliver())?;
            let dispatcher = partition.dispatcher.as_mut()?;
            let (record, isolate_ms) = dispatcher.lease_suspect(status, lease_ms, now_ms)?;
            partition.replica.last_lease.fetch_max(dispatcher.last_lease(), Ordering::Relaxed);
            Some((
                PendingLeasedDelivery::new(partition, &self.queue, (level, now_ms), vec![record]),
                isolate_ms,
            ))
        })
    }

    /// Returns the partitions, starting with another one in each call.
    fn rotate_partitions(&mut self) -> Vec<TopicIdPartition> {
        let mut order: Vec<_> = self.partitions.keys().copied().collect();
        self.rotation = (self.rotation + 1) % order.len().max(1);
        order.rotate_left(self.rotation);
        order
    }

    /// Delivers ready records to the waiting workers in FIFO order.
    pub(super) fn serve_waiters(&mut self, now_ms: i64) {
        let is_ready = QueuePartitionLeaderState::can_lease;
        // Share consumers that do not read the ready partitions keep their place in the order.
        let mut skipped = Vec::new();
        while self.available_permits() > 0
            && self.partitions.values().any(is_ready)
            && let Some(waiter) = self.waiters.pop_front()
        {
            if waiter.reply.is_closed() {
                continue;
            }
            let deliveries = self.lease_records(&waiter, now_ms);
            if deliveries.is_empty() {
                skipped.push(waiter);
            } else {
                waiter.is_served.store(true, Ordering::Relaxed);
                self.ops.push(Box::pin(deliver(deliveries, waiter)));
            }
        }
        skipped.into_iter().rev().for_each(|waiter| self.waiters.push_front(waiter));
        while self.waiters.front().is_some_and(|waiter| waiter.reply.is_closed()) {
            self.waiters.pop_front();
        }
        if !self.ready_watchers.is_empty()
            && self.available_permits() > 0
            && self.partitions.values().any(is_ready)
        {
            // A send fails only if the watcher has disconnected, which is harmless.
            self.ready_watchers.drain(..).for_each(|watcher| _ = watcher.send(()));
        }
    }

    fn lease_records(&mut self, waiter: &PendingReceive, now_ms: i64) -> Vec<PendingLeasedDelivery> {
        let PendingReceive { mut max_records, max_bytes, in_order, .. } = *waiter;
        let lease_ms = waiter.lease_ms.unwrap_or(self.queue.settings.lease_ms);
        let level = self.api.access.deps().metadata.image().feature_level;
        let (mut deliveries, mut records, mut total_bytes) = (Vec::new(), 0, 0);
        let serves_clients = self.serves_clients();
        let (batch, mut batch_failures) = (self.records_per_permit(), None);
        max_records = max_records.min(if batch > 1 { batch } else { self.available_permits() });
        for id in self.rotate_partitions().into_iter().filter(|id| waiter.reads(id)) {
            if records >= max_records || total_bytes >= max_bytes {
                break;
            }
            let Some(partition) = self.partitions.get_mut(&id).filter(|partition| partition.can_lease())
            else {
                continue;
            };
            let Some(dispatcher) = partition.dispatcher.as_mut() else {
                continue;
            };
            let mut limit = max_records - records;
            if batch > 1 {
                limit = limit.min(ready_for_request(dispatcher, batch, records, &mut batch_failures));
            }
            if serves_clients && waiter.worker.is_none() {
                limit = dispatcher.ready_before_last_attempt(limit, now_ms);
            }
            if waiter.share_partitions.is_some() {
                limit = dispatcher.ready_within_bytes(limit, max_bytes - total_bytes, now_ms);
            }
            let is_alone = limit == 0;
            if is_alone && records > 0 {
                continue;
            }
            let remaining = LeaseRequestOptions {
                max_records: limit.max(1),
                max_bytes: max_bytes - total_bytes,
                lease_ms,
                in_order,
                is_for_worker: serves_clients
                    && waiter.share_partitions.is_none()
                    && level >= feature_level::LEASE_TRANSFER,
            };
            let leased = match &waiter.worker {
                Some(worker) => dispatcher.lease_to_worker(worker, remaining, now_ms),
                None => dispatcher.lease_records(remaining, now_ms),
            };
            partition.replica.last_lease.fetch_max(dispatcher.last_lease(), Ordering::Relaxed);
            partition.dead_letters.extend(dispatcher.take_dead_letters());
            if leased.is_empty() {
                continue;
            }
            if is_alone {
                max_records = 1;
            }
            records += leased.len();
            total_bytes += leased.iter().map(|record| record.bytes).sum::<usize>();
            deliveries.push(PendingLeasedDelivery::new(partition, &self.queue, (level, now_ms), leased));
        }
        if let Some(permits) = &mut self.permits {
            permits.consume(records.div_ceil(batch));
        }
        deliveries
    }
}

/// How many ready records fit into a subscription's request that has `used` records. A request holds only records with
/// the same number of `failures`, and each failure halves its size.
fn ready_for_request(
    dispatcher: &QueueDispatcher,
    batch: usize,
    used: usize,
    failures: &mut Option<u32>,
) -> usize {
    let failures = *failures.get_or_insert_with(|| dispatcher.ready_failures().next().unwrap_or(0));
    let free = batch.checked_shr(failures).unwrap_or(0).saturating_sub(used);
    dispatcher.ready_failures().take(free).position(|other| other != failures).unwrap_or(free)
}
