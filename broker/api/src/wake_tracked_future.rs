//! A future that is polled only after it was woken, for tasks that drive many futures.
//!
//! Unlike with `FuturesUnordered`, the caller keeps the futures in its own collection, and the task is not woken
//! again merely because every future was polled.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;
use futures::task::AtomicWaker;

/// A boxed future with a flag that records its wake-ups.
pub struct WakeTrackedFuture<T> {
    future: BoxFuture<'static, T>,
    flag: Arc<WakeFlag>,
}

struct WakeFlag {
    is_woken: AtomicBool,
    task: Arc<AtomicWaker>,
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}

impl<T> WakeTrackedFuture<T> {
    /// Wraps `future`, whose wake-ups are forwarded to the task that is registered in `task`.
    #[must_use]
    pub fn new(future: BoxFuture<'static, T>, task: Arc<AtomicWaker>) -> Self {
        Self { future, flag: Arc::new(WakeFlag { is_woken: AtomicBool::new(true), task }) }
    }

    /// Polls the future if it is new or was woken. The caller must register its task first, and must not poll a
    /// completed future.
    pub fn poll_if_woken(&mut self) -> Poll<T> {
        if !self.flag.is_woken.swap(false, Ordering::SeqCst) {
            return Poll::Pending;
        }
        self.future.as_mut().poll(&mut Context::from_waker(&Waker::from(self.flag.clone())))
    }
}

impl<T> fmt::Debug for WakeTrackedFuture<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("WakeTrackedFuture").finish_non_exhaustive()
    }
}
