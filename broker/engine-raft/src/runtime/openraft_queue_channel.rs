//! The bounded message queue of Raft groups.
//!
//! A group has about ten queues, which are nearly always empty. tokio's channel keeps blocks of 32 messages for each
//! of them, and moves through their slots. This queue allocates only for the messages that it has held at once.
//!
//! Wakers can run while the queue is locked, so they must not use it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker, ready};

use disk::locked;
use openraft::async_runtime::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError};
use tokio::sync::Notify;
use tokio::task::coop::poll_proceed;

/// An empty queue frees the slots above this number.
const MAX_IDLE_SLOTS: usize = 32;

/// Creates openraft's message queues.
pub struct RaftQueueChannel;

struct SharedQueue<T> {
    state: Mutex<QueueState<T>>,
    capacity: usize,
    unblocked: Notify,
}

struct QueueState<T> {
    messages: VecDeque<T>,
    receiver: Option<Waker>,
    /// Once a sender has found the queue full, all senders wait until it is half empty. A new one would otherwise
    /// take each free slot before those that have waited. Concurrent sends still have no defined order.
    is_blocked: bool,
    /// Whether the receiver or all senders are gone.
    is_closed: bool,
}

impl<T> SharedQueue<T> {
    fn pop(&self, state: &mut QueueState<T>) -> Result<T, TryRecvError> {
        let missing = if state.is_closed { TryRecvError::Disconnected } else { TryRecvError::Empty };
        let message = state.messages.pop_front().ok_or(missing)?;
        if state.messages.is_empty() {
            state.messages.shrink_to(MAX_IDLE_SLOTS);
        }
        if state.is_blocked && state.messages.len() <= self.capacity / 2 {
            state.is_blocked = false;
            self.unblocked.notify_waiters();
        }
        Ok(message)
    }

    /// Returns the remaining messages if `takes_messages` is set, so that they are dropped outside the lock.
    fn close(&self, takes_messages: bool) -> Option<VecDeque<T>> {
        let mut state = locked(&self.state);
        state.is_closed = true;
        state.receiver.take().into_iter().for_each(Waker::wake);
        self.unblocked.notify_waiters();
        takes_messages.then(|| std::mem::take(&mut state.messages))
    }
}

/// Closes the queue when the last sender is dropped.
struct SendingEnd<T>(Arc<SharedQueue<T>>);

/// The sending half of a queue.
pub struct RaftQueueSender<T>(Arc<SendingEnd<T>>);

/// A sender that does not keep its queue open.
pub struct RaftQueueWeakSender<T>(Weak<SendingEnd<T>>);

/// The receiving half of a queue.
pub struct RaftQueueReceiver<T>(Arc<SharedQueue<T>>);

impl Mpsc for RaftQueueChannel {
    type Sender<T: Send> = RaftQueueSender<T>;
    type Receiver<T: Send> = RaftQueueReceiver<T>;
    type WeakSender<T: Send> = RaftQueueWeakSender<T>;

    fn channel<T: Send>(capacity: usize) -> (RaftQueueSender<T>, RaftQueueReceiver<T>) {
        let state =
            QueueState { messages: VecDeque::new(), receiver: None, is_blocked: false, is_closed: false };
        let queue = Arc::new(SharedQueue { state: Mutex::new(state), capacity, unblocked: Notify::new() });
        (RaftQueueSender(Arc::new(SendingEnd(queue.clone()))), RaftQueueReceiver(queue))
    }

    fn buffer_size_range() -> std::ops::RangeInclusive<usize> {
        1..=usize::MAX
    }
}

impl<T: Send> MpscSender<RaftQueueChannel, T> for RaftQueueSender<T> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        let queue = &self.0.0;
        loop {
            let unblocked = {
                let mut state = locked(&queue.state);
                if state.is_closed {
                    return Err(SendError(message));
                }
                state.is_blocked |= state.messages.len() >= queue.capacity;
                if !state.is_blocked {
                    state.messages.push_back(message);
                    let receiver = state.receiver.take();
                    drop(state);
                    receiver.into_iter().for_each(Waker::wake);
                    return Ok(());
                }
                queue.unblocked.notified()
            };
            unblocked.await;
        }
    }

    fn downgrade(&self) -> RaftQueueWeakSender<T> {
        RaftQueueWeakSender(Arc::downgrade(&self.0))
    }
}

impl<T: Send> MpscWeakSender<RaftQueueChannel, T> for RaftQueueWeakSender<T> {
    fn upgrade(&self) -> Option<RaftQueueSender<T>> {
        self.0.upgrade().map(RaftQueueSender)
    }
}

impl<T> RaftQueueReceiver<T> {
    fn poll_recv(&self, cx: &mut Context<'_>) -> Poll<Option<T>> {
        let mut state = locked(&self.0.state);
        if state.messages.is_empty() && !state.is_closed {
            state.receiver.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
            return Poll::Pending;
        }
        // A receiver that always has messages must let other tasks run.
        ready!(poll_proceed(cx)).made_progress();
        Poll::Ready(self.0.pop(&mut state).ok())
    }
}

impl<T: Send> MpscReceiver<T> for RaftQueueReceiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + Send {
        poll_fn(|cx| self.poll_recv(cx))
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.0.pop(&mut locked(&self.0.state))
    }
}

impl<T> Clone for RaftQueueSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Clone for RaftQueueWeakSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Drop for SendingEnd<T> {
    fn drop(&mut self) {
        self.0.close(false);
    }
}

impl<T> Drop for RaftQueueReceiver<T> {
    fn drop(&mut self) {
        self.0.close(true);
    }
}

/// openraft's own suite, which `openraft_async_runtime` runs, covers the other semantics of the channel.
#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn senders_on_other_threads_lose_no_message_and_keep_their_order() {
        let new_runtime = || tokio::runtime::Builder::new_current_thread().build().unwrap();
        for capacity in [1, 2, 7] {
            let (sender, mut receiver) = RaftQueueChannel::channel(capacity);
            let mut received = [0; 4];
            std::thread::scope(|scope| {
                for (thread, sender) in vec![sender; 4].into_iter().enumerate() {
                    let send_all = async move {
                        for number in 0..500 {
                            assert!(sender.send((thread, number)).await.is_ok());
                        }
                    };
                    scope.spawn(move || new_runtime().block_on(send_all));
                }
                new_runtime().block_on(async {
                    while let Some((thread, number)) = receiver.recv().await {
                        assert_eq!(number, received[thread]);
                        received[thread] += 1;
                    }
                });
            });
            assert_eq!(received, [500; 4]);
        }
    }

    #[test]
    fn dropped_receiver_drops_its_messages_and_fails_a_waiting_sender() {
        let ((sender, receiver), message) = (RaftQueueChannel::channel(1), Arc::new(()));
        assert!(matches!(sender.send(message.clone()).now_or_never(), Some(Ok(()))));
        let mut waiting = Box::pin(sender.send(Arc::new(())));
        assert!((&mut waiting).now_or_never().is_none());
        drop(receiver);
        assert_eq!(Arc::strong_count(&message), 1);
        assert!(matches!(waiting.now_or_never(), Some(Err(_))));
    }
}
