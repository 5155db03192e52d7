//! The registry of this broker's queue tasks and the resources that they share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use engine::queue::{Queue, QueueId};
use engine::runtime::{Tasks, memory_limit};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::queues::ask::{LedPartition, QueueHandle};
use crate::queues::endpoint::Pusher;
use crate::queues::partition::ReadAhead;

/// Maximum memory for records that queues read ahead, in bytes. The budget is also capped at a sixteenth of
/// the memory limit.
const READ_AHEAD_MAX: usize = 256 << 20;

/// This broker's queue tasks and their shared resources.
pub(crate) struct Hub {
    pub(super) queue_tasks: Mutex<BTreeMap<QueueId, Open>>,
    pub(super) pushed: watch::Sender<Arc<Vec<Arc<Queue>>>>,
    pub(super) read_ahead: Arc<ReadAhead>,
    pub(super) pusher: OnceLock<Arc<dyn Pusher>>,
    pub(super) tasks: OnceLock<Tasks>,
    turn: AtomicUsize,
}

/// A running queue task, with the settings and partitions that were last sent to it.
#[derive(Clone)]
pub(super) struct Open {
    pub(super) handle: QueueHandle,
    pub(super) queue: Arc<Queue>,
    pub(super) led: Vec<LedPartition>,
    pub(super) stop: CancellationToken,
}

impl Default for Hub {
    fn default() -> Self {
        Self {
            queue_tasks: Mutex::default(),
            pushed: watch::Sender::default(),
            read_ahead: Arc::new(ReadAhead::new(memory_limit().part(16, READ_AHEAD_MAX))),
            pusher: OnceLock::new(),
            tasks: OnceLock::new(),
            turn: AtomicUsize::new(0),
        }
    }
}

impl Hub {
    pub(super) fn queue_tasks(&self) -> MutexGuard<'_, BTreeMap<QueueId, Open>> {
        self.queue_tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The handle of a queue's task, or `None` if this broker runs no task for the queue.
    pub(super) fn task_of(&self, queue: QueueId) -> Option<QueueHandle> {
        self.queue_tasks().get(&queue).map(|open| open.handle.clone())
    }

    /// The queues that have a task on this broker.
    pub(super) fn open(&self) -> Vec<Arc<Queue>> {
        self.queue_tasks().values().map(|open| open.queue.clone()).collect()
    }

    /// Returns the next value of a counter for round-robin selection.
    pub(super) fn next_turn(&self) -> usize {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }

    /// The task scope for background work on behalf of workers; `None` until [`super::Queues::serve_queues`]
    /// is called.
    pub(super) fn tasks(&self) -> Option<&Tasks> {
        self.tasks.get()
    }

    /// The webhook sender, if one is installed.
    pub(super) fn pusher(&self) -> Option<&Arc<dyn Pusher>> {
        self.pusher.get()
    }
}
