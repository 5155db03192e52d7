//! The requests of one connection that are being processed, in request order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

use api::WakeTrackedFuture;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;

/// Runs requests concurrently, and returns their results in request order.
pub(crate) struct InFlightRequests<T> {
    /// Each request, with its result once it has completed.
    requests: VecDeque<(WakeTrackedFuture<T>, Option<T>)>,
    task: Arc<AtomicWaker>,
}

impl<T> InFlightRequests<T> {
    pub(crate) fn new() -> Self {
        Self { requests: VecDeque::new(), task: Arc::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(crate) fn push(&mut self, request: BoxFuture<'static, T>) {
        self.requests.push_back((WakeTrackedFuture::new(request, self.task.clone()), None));
    }

    /// Polls the new and the woken requests, oldest first. Is ready if the oldest request has completed.
    pub(crate) fn poll_oldest(&mut self, context: &Context<'_>) -> Poll<()> {
        self.task.register(context.waker());
        for (request, result) in &mut self.requests {
            if result.is_none()
                && let Poll::Ready(value) = request.poll_if_woken()
            {
                *result = Some(value);
            }
        }
        if matches!(self.requests.front(), Some((_, Some(_)))) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Removes the oldest request if it has completed.
    pub(crate) fn pop_completed(&mut self) -> Option<T> {
        let result = self.requests.front_mut()?.1.take()?;
        self.requests.pop_front();
        Some(result)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Wake, Waker};

    use futures::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn results_keep_request_order_and_only_completions_wake_the_task() {
        let wakes = Arc::new(WakeCounter(AtomicUsize::new(0)));
        let waker = Waker::from(wakes.clone());
        let context = Context::from_waker(&waker);
        let mut requests = InFlightRequests::new();
        let [first, second] = [(); 2].map(|()| {
            let (sender, receiver) = oneshot::channel::<u8>();
            requests.push(receiver.map(Result::unwrap).boxed());
            assert!(requests.poll_oldest(&context).is_pending());
            sender
        });
        assert_eq!(wakes.0.load(Ordering::Relaxed), 0);
        second.send(2).unwrap();
        assert!(requests.poll_oldest(&context).is_pending() && requests.pop_completed().is_none());
        first.send(1).unwrap();
        assert!(requests.poll_oldest(&context).is_ready());
        assert_eq!([(); 3].map(|()| requests.pop_completed()), [Some(1), Some(2), None]);
        assert_eq!(wakes.0.load(Ordering::Relaxed), 2);
    }
}
