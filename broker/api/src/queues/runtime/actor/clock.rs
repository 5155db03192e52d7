//! Reads the cluster time for a queue, and keeps the queue running when that time is set back.

use tokio::time::Instant;

use super::QueueTask;
use crate::queues::runtime::delayed_record_delivery::SCHEDULE_QUEUE_ID;

/// A smaller step back is treated as noise in the median of the brokers' clocks.
const MIN_STEP_BACK_MS: i64 = 2_500;

impl QueueTask {
    /// Returns the cluster time for this queue. If the time was set back since the last call, the queue's leases
    /// and retry backoffs move back with it.
    pub(super) fn update_time(&mut self) -> i64 {
        let time = self.api.access.deps().groups.peers().time();
        // `elapsed` lies between the two clock readings, so a stalled thread does not look like a step back.
        let (previous, elapsed) = (self.last_time.0, self.last_time.1.elapsed());
        // A delayed record cannot be taken back once it is written to its topic, so the schedule uses the
        // earlier time if the brokers' clocks disagree.
        let sample =
            if self.queue.id == SCHEDULE_QUEUE_ID { time.for_release() } else { time.for_deadlines() };
        self.last_time = (sample, Instant::now());
        let expected_ms =
            previous.now_ms.saturating_add(i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX));
        let step_ms = expected_ms.saturating_sub(sample.now_ms);
        if step_ms >= MIN_STEP_BACK_MS {
            for partition in self.partitions.values_mut() {
                let buffered = &mut partition.outbox.retries;
                *buffered = buffered.moved_back(step_ms);
                if let Some(dispatcher) = &mut partition.dispatcher {
                    buffered.extend(dispatcher.move_deadlines_back(step_ms, sample.now_ms).iter());
                }
            }
        }
        sample.now_ms
    }
}
