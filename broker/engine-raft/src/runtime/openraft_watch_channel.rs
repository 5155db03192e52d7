//! The watch channel of Raft groups.
//!
//! openraft polls watch channels more than a hundred times per entry, and nearly always finds them unchanged. A
//! receiver therefore stays registered from one wait to the next, so that such a poll takes no lock.
//!
//! Wakers may run while the channel is locked, so they must not use it. Waiting ignores tokio's cooperative budget, so a
//! waker is called only after a change.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::task::{Context, Poll, Waker};

use disk::locked;
use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft::{OptionalSend, OptionalSync};

/// Creates openraft's watch channels.
pub struct RaftWatchChannel;

struct WatchedValue<T> {
    value: RwLock<T>,
    /// Increases while both `value` and `waiters` are locked.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    next_receiver_id: AtomicU64,
    /// The receivers that have waited since the last change, with their IDs.
    waiters: Mutex<Vec<(u64, Waker)>>,
}

impl<T> WatchedValue<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        self.value.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    fn is_closed(&self) -> bool {
        self.senders.load(Ordering::SeqCst) == 0
    }

    fn receiver(self: &Arc<Self>, seen_version: u64) -> RaftWatchReceiver<T> {
        self.receivers.fetch_add(1, Ordering::SeqCst);
        let id = self.next_receiver_id.fetch_add(1, Ordering::Relaxed);
        RaftWatchReceiver { shared: self.clone(), id, seen_version, registration: None }
    }
}

/// The last waiter, usually the only one, is woken after the unlock. Its thread may preempt this one, and would then
/// have to wait for the lock.
fn wake_all(mut waiters: MutexGuard<'_, Vec<(u64, Waker)>>) {
    let Some((_, last)) = waiters.pop() else { return };
    waiters.drain(..).for_each(|(_, waker)| waker.wake());
    drop(waiters);
    last.wake();
}

/// The sending half of a watch channel.
pub struct RaftWatchSender<T>(Arc<WatchedValue<T>>);

/// The receiving half of a watch channel.
pub struct RaftWatchReceiver<T> {
    shared: Arc<WatchedValue<T>>,
    id: u64,
    seen_version: u64,
    /// The waker that is among the waiters for as long as the channel has this version.
    registration: Option<(u64, Waker)>,
}

impl Watch for RaftWatchChannel {
    type Sender<T: OptionalSend + OptionalSync> = RaftWatchSender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = RaftWatchReceiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(initial: T) -> (Self::Sender<T>, Self::Receiver<T>) {
        let shared = Arc::new(WatchedValue {
            value: RwLock::new(initial),
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
            next_receiver_id: AtomicU64::new(0),
            waiters: Mutex::default(),
        });
        let receiver = shared.receiver(0);
        (RaftWatchSender(shared), receiver)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<RaftWatchChannel, T> for RaftWatchSender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Ordering::SeqCst) == 0 {
            return Err(SendError(value));
        }
        // The old value is dropped after the lock is released.
        self.send_if_modified(|current| {
            std::mem::swap(current, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write().unwrap_or_else(PoisonError::into_inner);
        if !modify(&mut value) {
            return false;
        }
        let waiters = locked(&self.0.waiters);
        self.0.version.fetch_add(1, Ordering::SeqCst);
        drop(value);
        wake_all(waiters);
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> RaftWatchReceiver<T> {
        self.0.receiver(self.0.version())
    }
}

impl<T> RaftWatchReceiver<T> {
    fn poll_changed(&mut self, cx: &Context<'_>) -> Poll<Result<(), RecvError>> {
        loop {
            // This is read before the version, so that the last value of a closed channel is not missed.
            let is_closed = self.shared.is_closed();
            let version = self.shared.version();
            if std::mem::replace(&mut self.seen_version, version) != version {
                return Poll::Ready(Ok(()));
            }
            if is_closed {
                return Poll::Ready(Err(RecvError(())));
            }
            let is_current = |(at, waker): &(u64, Waker)| *at == version && waker.will_wake(cx.waker());
            if self.registration.as_ref().is_some_and(is_current) || self.register(cx.waker()) {
                return Poll::Pending;
            }
        }
    }

    /// Returns false if the channel has changed or closed in the meantime.
    fn register(&mut self, waker: &Waker) -> bool {
        let mut waiters = locked(&self.shared.waiters);
        if self.shared.version() != self.seen_version || self.shared.is_closed() {
            return false;
        }
        match &mut self.registration {
            Some((version, previous)) => {
                if std::mem::replace(version, self.seen_version) == self.seen_version {
                    waiters.retain(|(id, _)| *id != self.id);
                }
                previous.clone_from(waker);
            }
            None => self.registration = Some((self.seen_version, waker.clone())),
        }
        waiters.push((self.id, waker.clone()));
        true
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<RaftWatchChannel, T> for RaftWatchReceiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        poll_fn(|cx| self.poll_changed(cx))
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.read();
        self.seen_version = self.shared.version();
        value
    }
}

impl<T> Clone for RaftWatchSender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Ordering::SeqCst);
        Self(self.0.clone())
    }
}

impl<T> Drop for RaftWatchSender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::SeqCst) == 1 {
            wake_all(locked(&self.0.waiters));
        }
    }
}

impl<T> Clone for RaftWatchReceiver<T> {
    fn clone(&self) -> Self {
        self.shared.receiver(self.seen_version)
    }
}

impl<T> Drop for RaftWatchReceiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, Ordering::SeqCst);
        if self.registration.as_ref().is_some_and(|(version, _)| *version == self.shared.version()) {
            locked(&self.shared.waiters).retain(|(id, _)| *id != self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// openraft's own suite, which `openraft_async_runtime` runs, covers the semantics of the channel.
    #[test]
    fn receiver_sees_the_last_value_that_another_thread_sends_before_it_closes_the_channel() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        for _ in 0..200 {
            let (sender, mut receiver) = RaftWatchChannel::channel(0);
            let mut last = 0;
            std::thread::scope(|scope| {
                scope.spawn(move || (1..=20).for_each(|value| assert!(sender.send(value).is_ok())));
                runtime.block_on(async {
                    while receiver.changed().await.is_ok() {
                        last = *receiver.borrow_and_update();
                    }
                });
            });
            assert_eq!(last, 20);
        }
    }

    #[test]
    fn receiver_keeps_one_waker_and_removes_it_when_it_is_dropped() {
        struct Task;
        impl std::task::Wake for Task {
            fn wake(self: Arc<Self>) {
                unreachable!("the channel does not change");
            }
        }
        let (sender, mut receiver) = RaftWatchChannel::channel(0);
        let tasks = [Arc::new(Task), Arc::new(Task)];
        for task in [0, 0, 1].map(|number| tasks[number].clone()) {
            assert!(receiver.poll_changed(&Context::from_waker(&task.into())).is_pending());
            assert_eq!(locked(&sender.0.waiters).len(), 1);
        }
        assert_eq!(Arc::strong_count(&tasks[0]), 1);
        drop(receiver);
        assert_eq!(Arc::strong_count(&tasks[1]), 1);
    }
}
