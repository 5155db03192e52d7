//! Leases the ready records of a queue task's partitions to the waiting workers.

use std::sync::atomic::Ordering;

use engine::metadata::feature_level;
use engine::metadata::group_config::{GroupConfig, SHARE_MAX_RECORD_LOCKS};
use engine::queue::LeaseRequestOptions;
use wire::ids::TopicIdPartition;

use super::QueueTask;
use crate::queues::runtime::actor::command::PendingReceive;
use crate::queues::runtime::actor::deliver::{PendingLeasedDelivery, deliver};
use crate::queues::runtime::actor::partition_leader_state::QueuePartitionLeaderState;

impl QueueTask {
    /// False for push subscriptions and internal queues, whose records only this broker receives.
    pub(super) fn serves_clients(&self) -> bool {
        self.queue.settings.push.is_none()
            && !self.queue.name.0.starts_with(wire::topic_name::INTERNAL_PREFIX)
    }

    /// The limit on leased records in each partition. Group settings do not apply to push subscriptions.
    pub(super) fn max_leased(&self) -> usize {
        let image = self.api.access.deps().metadata.image();
        // A consumer group can have the name of an internal queue.
        let config = image.group_configs.get(&self.queue.name).filter(|_| self.serves_clients());
        config.unwrap_or(&GroupConfig::default()).number(&SHARE_MAX_RECORD_LOCKS) as usize
    }

    /// Delivers ready records to the waiting workers in FIFO order.
    pub(super) fn serve_waiters(&mut self, now_ms: i64) {
        let is_ready = QueuePartitionLeaderState::can_lease;
        // Share consumers that do not read the ready partitions keep their place in the order.
        let mut skipped = Vec::new();
        while self.partitions.values().any(is_ready)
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
        if !self.ready_watchers.is_empty() && self.partitions.values().any(is_ready) {
            // A send fails only if the watcher has disconnected, which is harmless.
            self.ready_watchers.drain(..).for_each(|watcher| _ = watcher.send(()));
        }
    }

    fn lease_records(&mut self, waiter: &PendingReceive, now_ms: i64) -> Vec<PendingLeasedDelivery> {
        let PendingReceive { mut max_records, max_bytes, in_order, .. } = *waiter;
        let lease_ms = waiter.lease_ms.unwrap_or(self.queue.settings.lease_ms);
        let level = self.api.access.deps().metadata.image().feature_level;
        let count = self.partitions.len().max(1);
        self.rotation = (self.rotation + 1) % count;
        let (mut deliveries, mut records, mut total_bytes) = (Vec::new(), 0, 0);
        let (rotation, serves_clients) = (self.rotation, self.serves_clients());
        let order: Vec<TopicIdPartition> = self
            .partitions
            .keys()
            .skip(rotation)
            .chain(self.partitions.keys().take(rotation))
            .copied()
            .filter(|id| waiter.reads(id))
            .collect();
        for id in order {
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
            if serves_clients {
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
            let leased = dispatcher.lease_records(remaining, now_ms);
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
            deliveries.push(PendingLeasedDelivery::new(partition, self.queue.id, level, leased));
        }
        deliveries
    }
}
