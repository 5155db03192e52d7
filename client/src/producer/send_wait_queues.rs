//! Preserves the order of `send` calls that have to wait.
//!
//! When an awaited resource (topic metadata, buffer space or a rate limit permit) becomes available, waiters
//! are woken in arbitrary order. Concurrent calls from one task for one topic therefore form a FIFO queue:
//! only the first call waits for resources, and the next one starts once that record is buffered. Calls from
//! different tasks, or for different topics, do not wait for each other.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::timeout;

use crate::non_poisoning_locks::Mutex;

/// The calling task's ID (`None` outside of a task) and the topic.
type TaskAndTopicKey = (Option<tokio::task::Id>, Arc<str>);

#[derive(Debug, Default)]
struct FifoLock {
    /// Tokio's mutex is fair, so waiting calls acquire it in FIFO order.
    lock: tokio::sync::Mutex<()>,
    /// The number of calls that have acquired the lock so far.
    acquisitions: AtomicU64,
}

#[derive(Debug, Default)]
struct SendWaitQueue {
    fifo: Arc<FifoLock>,
    /// The number of calls in the queue, including the one that holds the lock.
    calls: usize,
}

/// The wait queues of one producer.
#[derive(Debug, Default)]
pub(super) struct SendWaitQueues {
    queues: Mutex<HashMap<TaskAndTopicKey, SendWaitQueue>>,
    /// The number of queues. It is checked for every record, so that the fast path needs no lock.
    queue_count: AtomicUsize,
}

impl SendWaitQueues {
    /// Returns true if the current task has a waiting call for this topic, which a new call must not
    /// overtake.
    pub(super) fn has_waiter(&self, topic: &Arc<str>) -> bool {
        // Relaxed ordering is enough: a task sees its own writes, and the queues of other tasks are
        // irrelevant.
        self.queue_count.load(Ordering::Relaxed) > 0 && self.queues.lock().contains_key(&queue_key(topic))
    }

    /// Joins the queue behind this task's other calls for the topic.
    pub(super) fn join(&self, topic: &Arc<str>) -> SendWaiter<'_> {
        let key = queue_key(topic);
        let mut queues = self.queues.lock();
        let queue = queues.entry(key.clone()).or_default();
        queue.calls += 1;
        let fifo = Arc::clone(&queue.fifo);
        self.queue_count.store(queues.len(), Ordering::Relaxed);
        SendWaiter { send_order: self, key, fifo }
    }
}

fn queue_key(topic: &Arc<str>) -> TaskAndTopicKey {
    (tokio::task::try_id(), Arc::clone(topic))
}

/// A call's position in a wait queue. Dropping it leaves the queue.
#[derive(Debug)]
pub(super) struct SendWaiter<'a> {
    send_order: &'a SendWaitQueues,
    key: TaskAndTopicKey,
    fifo: Arc<FifoLock>,
}

impl SendWaiter<'_> {
    /// Waits until all earlier calls have finished. Later calls wait until the returned guard is dropped.
    /// Returns `None` if the queue has not advanced for `stall_timeout`, for example because the application
    /// has stopped polling the first call.
    ///
    /// # Cancel safety
    /// Cancel safe: the call loses its position in the queue.
    pub(super) async fn wait_for_turn(
        &self,
        stall_timeout: Duration,
    ) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        // Use `unconstrained`, because a task that has exhausted its cooperative budget would yield before
        // joining the mutex's queue and could lose its position.
        let mut acquire = pin!(tokio::task::unconstrained(self.fifo.lock.lock()));
        loop {
            let acquisitions = self.fifo.acquisitions.load(Ordering::Relaxed);
            if let Ok(guard) = timeout(stall_timeout, acquire.as_mut()).await {
                self.fifo.acquisitions.fetch_add(1, Ordering::Relaxed);
                return Some(guard);
            }
            if self.fifo.acquisitions.load(Ordering::Relaxed) == acquisitions {
                return None;
            }
        }
    }
}

impl Drop for SendWaiter<'_> {
    fn drop(&mut self) {
        let mut queues = self.send_order.queues.lock();
        if let Some(queue) = queues.get_mut(&self.key) {
            queue.calls -= 1;
            if queue.calls == 0 {
                queues.remove(&self.key);
            }
        }
        self.send_order.queue_count.store(queues.len(), Ordering::Relaxed);
    }
}
