//! Obtains the permits that a queue task needs for its waiting workers. A permit allows one record, or one request of
//! a subscription that sends batches.

use engine::queue::QueueDispatcher;

use super::QueueTask;
use super::io_completion::QueueIoCompletion;
use super::rate_permits::RatePermits;
use crate::queues::rate_coordinator::find_coordinator;

impl QueueTask {
    /// Serves the waiting workers, and reserves permits for those that remain.
    pub(super) fn serve_within_rate(&mut self, now_ms: i64) {
        self.permits.iter_mut().for_each(RatePermits::tick);
        self.serve_waiters(now_ms);
        let Some(permits) = self.permits.as_ref().filter(|permits| permits.is_empty()) else { return };
        let wanted =
            self.wanted_records().div_ceil(self.records_per_permit()) + usize::from(permits.has_debt);
        if wanted > 0 {
            self.request_permits(u32::try_from(wanted).unwrap_or(u32::MAX));
        }
    }

    pub(super) fn available_permits(&self) -> usize {
        self.permits.as_ref().map_or(usize::MAX, RatePermits::available)
    }

    pub(super) fn records_per_permit(&self) -> usize {
        let push = self.queue.settings.push.as_ref().filter(|_| self.permits.is_some());
        push.map_or(1, |push| push.batch.max(1) as usize)
    }

    /// The number of deliverable records in the partitions that a worker waits for.
    fn wanted_records(&self) -> usize {
        let has_watcher = self.ready_watchers.iter().any(|watcher| !watcher.is_closed());
        let has_waiter = |id| self.waiters.iter().any(|waiter| !waiter.reply.is_closed() && waiter.reads(id));
        let wanted = self
            .partitions
            .values()
            .filter(|partition| partition.can_lease() && (has_watcher || has_waiter(&partition.id)));
        wanted.flat_map(|partition| &partition.dispatcher).map(QueueDispatcher::max_deliverable).sum()
    }

    fn request_permits(&mut self, wanted: u32) {
        let Some(permits) = &mut self.permits else { return };
        let image = self.api.access.deps().metadata.image();
        if let Some(coordinator) = find_coordinator(&image, &self.queue)
            && permits.start_request()
        {
            let (api, queue, rate) = (self.api.clone(), self.queue.id, permits.rate);
            self.ops.push(Box::pin(async move {
                QueueIoCompletion::PermitsReserved(
                    rate,
                    api.reserve_permits(coordinator, queue, rate, wanted).await,
                )
            }));
        } else {
            let total = image
                .covered_topics(&self.queue.settings.topics)
                .iter()
                .map(|topic| topic.partitions.len())
                .sum();
            permits.reserve_from_share(wanted, self.partitions.len(), total);
        }
    }
}
