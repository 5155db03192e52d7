//! The watch channel of Raft groups.
//!
//! openraft updates watch channels dozens of times per entry, and few tasks wait on each. tokio's channel is
//! built for many waiters: every update locks eight waiter lists. This channel has one.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft::{OptionalSend, OptionalSync};
use tokio::sync::Notify;
use tokio::task::coop::cooperative;

/// Creates openraft's watch channels.
pub struct RaftWatchChannel;

struct WatchedValue<T> {
    value: RwLock<T>,
    /// Increases under the write lock of `value`.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    changed: Notify,
}

impl<T> WatchedValue<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        self.value.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    fn receiver(self: &Arc<Self>, seen_version: u64) -> RaftWatchReceiver<T> {
        self.receivers.fetch_add(1, Ordering::SeqCst);
        RaftWatchReceiver { shared: self.clone(), seen_version }
    }
}

/// The sending half of a watch channel.
pub struct RaftWatchSender<T>(Arc<WatchedValue<T>>);

/// The receiving half of a watch channel.
pub struct RaftWatchReceiver<T> {
    shared: Arc<WatchedValue<T>>,
    seen_version: u64,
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
            changed: Notify::new(),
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
        self.0.version.fetch_add(1, Ordering::SeqCst);
        drop(value);
        self.0.changed.notify_waiters();
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> RaftWatchReceiver<T> {
        self.0.receiver(self.0.version())
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<RaftWatchChannel, T> for RaftWatchReceiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        let (shared, seen_version) = (&self.shared, &mut self.seen_version);
        cooperative(async move {
            loop {
                let notified = shared.changed.notified();
                // This is read before the version, so that the last value of a closed channel is not missed.
                let is_closed = shared.senders.load(Ordering::SeqCst) == 0;
                let version = shared.version();
                if std::mem::replace(seen_version, version) != version {
                    return Ok(());
                }
                if is_closed {
                    return Err(RecvError(()));
                }
                notified.await;
            }
        })
        .await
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
            self.0.changed.notify_waiters();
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
}
