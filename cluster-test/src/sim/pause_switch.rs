//! Pauses the tasks of a simulated process or disk.

use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use disk::locked;
use engine::runtime::{FatalShutdown, TaskScope};

/// Holds the wakers of the paused tasks, or `None` while the tasks run. Clones control the same tasks.
#[derive(Debug, Clone, Default)]
pub(super) struct PauseSwitch(Arc<Mutex<Option<Vec<Waker>>>>);

impl PauseSwitch {
    pub(super) fn set_paused(&self, is_paused: bool) {
        if is_paused {
            locked(&self.0).get_or_insert_default();
        } else {
            let wakers = locked(&self.0).take();
            wakers.into_iter().flatten().for_each(Waker::wake);
        }
    }

    pub(super) fn is_paused(&self) -> bool {
        locked(&self.0).is_some()
    }

    /// Creates a root scope whose tasks this switch pauses.
    pub(super) fn task_scope(&self, fatal: FatalShutdown) -> TaskScope {
        let paused = self.0.clone();
        TaskScope::root_with_gate(
            fatal,
            Arc::new(move |cx| {
                locked(&paused).as_mut().map_or(Poll::Ready(()), |wakers| {
                    wakers.push(cx.waker().clone());
                    Poll::Pending
                })
            }),
        )
    }
}
