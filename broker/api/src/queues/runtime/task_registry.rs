//! The registry of this broker's queue tasks and the resources that they share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use engine::queue::{QueueDefinition, QueueId};
use engine::runtime::{MemoryBudget, TaskScope};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::queues::rate_limiter::RateLimiter;
use crate::queues::runtime::actor::command::{LocalLeaderPartition, QueueTaskHandle};
use crate::queues::runtime::actor::filter_scanner::FilterScanners;
use crate::queues::runtime::actor::partition_memory::QueueMemory;
use crate::queues::share::ShareMemberTable;
use crate::queues::webhook_pusher_interface::WebhookPusher;

/// This broker's queue tasks and their shared resources.
pub(crate) struct QueueTaskRegistry {
    pub(crate) queue_tasks: Mutex<BTreeMap<QueueId, QueueTaskEntry>>,
    pub(crate) push_queues: watch::Sender<Arc<Vec<Arc<QueueDefinition>>>>,
    pub(crate) memory: Arc<QueueMemory>,
    pub(crate) filter_scanners: FilterScanners,
    /// The limiters of the queues whose rate this broker coordinates.
    pub(crate) rate_limiters: Mutex<BTreeMap<QueueId, RateLimiter>>,
    pub(crate) pusher: OnceLock<Arc<dyn WebhookPusher>>,
    pub(crate) tasks: OnceLock<TaskScope>,
    leader_rotation: AtomicU16,
    share_members: Mutex<ShareMemberTable>,
}

/// A running queue task, with the settings and partitions that were last sent to it.
#[derive(Clone)]
pub(crate) struct QueueTaskEntry {
    pub(crate) handle: QueueTaskHandle,
    pub(crate) queue: Arc<QueueDefinition>,
    pub(crate) led: Vec<LocalLeaderPartition>,
    pub(crate) stop: CancellationToken,
}

impl QueueTaskRegistry {
    pub(crate) fn new(budget: MemoryBudget) -> Self {
        Self {
            queue_tasks: Mutex::default(),
            push_queues: watch::Sender::default(),
            memory: QueueMemory::new(budget),
            filter_scanners: FilterScanners::default(),
            rate_limiters: Mutex::default(),
            pusher: OnceLock::new(),
            tasks: OnceLock::new(),
            leader_rotation: AtomicU16::new(0),
            share_members: Mutex::default(),
        }
    }

    pub(crate) fn queue_tasks(&self) -> MutexGuard<'_, BTreeMap<QueueId, QueueTaskEntry>> {
        self.queue_tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The share group members whose sessions have not timed out.
    pub(crate) fn share_members(&self) -> MutexGuard<'_, ShareMemberTable> {
        let mut members = self.share_members.lock().unwrap_or_else(PoisonError::into_inner);
        members.expire(tokio::time::Instant::now());
        members
    }

    /// The handle of a queue's task, or `None` if this broker runs no task for the queue.
    pub(crate) fn task_handle(&self, queue: QueueId) -> Option<QueueTaskHandle> {
        self.queue_tasks().get(&queue).map(|entry| entry.handle.clone())
    }

    /// The queues that have a task on this broker.
    pub(crate) fn active_queues(&self) -> Vec<Arc<QueueDefinition>> {
        self.queue_tasks().values().map(|entry| entry.queue.clone()).collect()
    }

    /// Returns which of `count` leaders a receive polls first. All queues share the counter, so it advances by the
    /// golden ratio: with round robin, a worker that alternates between two queues would always begin at the same leader.
    pub(crate) fn next_first_leader(&self, count: usize) -> usize {
        let fraction = self.leader_rotation.fetch_add(0x9E37, Ordering::Relaxed);
        (usize::from(fraction) * count) >> u16::BITS
    }

    /// The task scope for background work on behalf of workers; `None` until [`crate::QueueLayer::serve_queues`]
    /// is called.
    pub(crate) fn tasks(&self) -> Option<&TaskScope> {
        self.tasks.get()
    }

    /// The webhook sender, if one is installed.
    pub(crate) fn pusher(&self) -> Option<&Arc<dyn WebhookPusher>> {
        self.pusher.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_queue_polls_every_leader_first_when_queues_take_turns() {
        for (queues, leaders) in [(1, 3), (2, 2), (3, 3), (6, 3), (5, 5)] {
            let registry = QueueTaskRegistry::new(MemoryBudget::default());
            let firsts: Vec<_> = (0..queues * 20).map(|_| registry.next_first_leader(leaders)).collect();
            for leader in 0..leaders {
                assert!(firsts.iter().step_by(queues).any(|first| *first == leader), "{queues}: {firsts:?}");
            }
        }
    }
}
