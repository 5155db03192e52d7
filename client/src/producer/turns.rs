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

use crate::sync::Mutex;

/// The calling task's ID (`None` outside of a task) and the topic.
type Key = (Option<tokio::task::Id>, Arc<str>);

#[derive(Debug, Default)]
struct Gate {
    /// Tokio's mutex is fair, so waiting calls acquire it in FIFO order.
    lock: tokio::sync::Mutex<()>,
    /// The number of calls that have acquired the lock so far.
    passed: AtomicU64,
}

#[derive(Debug, Default)]
struct Line {
    gate: Arc<Gate>,
    /// The number of calls in the queue, including the one that holds the lock.
    calls: usize,
}

/// The wait queues of one producer.
#[derive(Debug, Default)]
pub(super) struct Turns {
    lines: Mutex<HashMap<Key, Line>>,
    /// The number of queues. It is checked for every record, so that the fast path needs no lock.
    open: AtomicUsize,
}

impl Turns {
    /// Returns true if the current task has a waiting call for this topic, which a new call must not
    /// overtake.
    pub(super) fn is_taken(&self, topic: &Arc<str>) -> bool {
        // Relaxed ordering is enough: a task sees its own writes, and the queues of other tasks are
        // irrelevant.
        self.open.load(Ordering::Relaxed) > 0 && self.lines.lock().contains_key(&key(topic))
    }

    /// Joins the queue behind this task's other calls for the topic.
    pub(super) fn join(&self, topic: &Arc<str>) -> Place<'_> {
        let key = key(topic);
        let mut lines = self.lines.lock();
        let line = lines.entry(key.clone()).or_default();
        line.calls += 1;
        let gate = Arc::clone(&line.gate);
        self.open.store(lines.len(), Ordering::Relaxed);
        Place { turns: self, key, gate }
    }
}

fn key(topic: &Arc<str>) -> Key {
    (tokio::task::try_id(), Arc::clone(topic))
}

/// A call's position in a wait queue. Dropping it leaves the queue.
#[derive(Debug)]
pub(super) struct Place<'a> {
    turns: &'a Turns,
    key: Key,
    gate: Arc<Gate>,
}

impl Place<'_> {
    /// Waits until all earlier calls have finished. Later calls wait until the returned guard is dropped.
    /// Returns `None` if the queue has not advanced for `stall_timeout`, for example because the application
    /// has stopped polling the first call.
    ///
    /// # Cancel safety
    /// Cancel safe: the call loses its position in the queue.
    pub(super) async fn turn(&self, patience: Duration) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        // Use `unconstrained`, because a task that has exhausted its cooperative budget would yield before
        // joining the mutex's queue and could lose its position.
        let mut turn = pin!(tokio::task::unconstrained(self.gate.lock.lock()));
        loop {
            let passed = self.gate.passed.load(Ordering::Relaxed);
            if let Ok(turn) = timeout(patience, turn.as_mut()).await {
                self.gate.passed.fetch_add(1, Ordering::Relaxed);
                return Some(turn);
            }
            if self.gate.passed.load(Ordering::Relaxed) == passed {
                return None;
            }
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut lines = self.turns.lines.lock();
        if let Some(line) = lines.get_mut(&self.key) {
            line.calls -= 1;
            if line.calls == 0 {
                lines.remove(&self.key);
            }
        }
        self.turns.open.store(lines.len(), Ordering::Relaxed);
    }
}
