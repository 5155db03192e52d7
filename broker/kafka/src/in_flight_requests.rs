//! The requests of one connection that are being processed, in request order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use api::WakeTrackedFuture;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use tokio::time::Instant;

/// Maximum number of in-flight requests per connection. Further requests stay in the socket buffer.
const MAX_DEPTH: usize = 64;
/// A request that takes this long has waited in a queue. Each further one in flight would only use up its timeout there,
/// whereas the timeout of a request in the socket buffer has not started.
const SLOW_REQUEST_TIME: Duration = Duration::from_secs(1);

/// Runs requests concurrently, and returns their results in request order.
pub(crate) struct InFlightRequests<T> {
    requests: VecDeque<InFlightRequest<T>>,
    task: Arc<AtomicWaker>,
    /// How many requests may be in flight. A slow request halves that number, and a fast one adds one.
    depth: usize,
}

struct InFlightRequest<T> {
    future: WakeTrackedFuture<T>,
    result: Option<T>,
    started_at: Instant,
}

impl<T> InFlightRequest<T> {
    fn is_slow(&self) -> bool {
        self.started_at.elapsed() >= SLOW_REQUEST_TIME
    }
}

impl<T> InFlightRequests<T> {
    pub(crate) fn new() -> Self {
        Self { requests: VecDeque::new(), task: Arc::default(), depth: MAX_DEPTH }
    }

    /// Returns true if another request may start. Only a completion changes that from false to true.
    pub(crate) fn has_room(&self) -> bool {
        self.requests.len() < self.depth && !self.requests.front().is_some_and(InFlightRequest::is_slow)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(crate) fn push(&mut self, request: BoxFuture<'static, T>) {
        let future = WakeTrackedFuture::new(request, self.task.clone());
        self.requests.push_back(InFlightRequest { future, result: None, started_at: Instant::now() });
    }

    /// Polls the new and the woken requests, oldest first. Is ready if the oldest request has completed.
    pub(crate) fn poll_oldest(&mut self, context: &Context<'_>) -> Poll<()> {
        self.task.register(context.waker());
        for InFlightRequest { future, result, .. } in &mut self.requests {
            if result.is_none()
                && let Poll::Ready(value) = future.poll_if_woken()
            {
                *result = Some(value);
            }
        }
        if self.requests.front().is_some_and(|oldest| oldest.result.is_some()) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Removes the oldest request if it has completed.
    pub(crate) fn pop_completed(&mut self) -> Option<T> {
        let depth_in_use = self.requests.len().min(self.depth);
        let oldest = self.requests.pop_front_if(|oldest| oldest.result.is_some())?;
        self.depth = if oldest.is_slow() { depth_in_use / 2 } else { self.depth + 1 }.clamp(1, MAX_DEPTH);
        oldest.result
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

    #[tokio::test(start_paused = true)]
    async fn slow_requests_reduce_pipelining_until_requests_are_fast_again() {
        let mut requests = InFlightRequests::new();
        let mut run_round = async |latency_ms| {
            let mut started = 0;
            while requests.has_room() {
                requests.push(std::future::ready(()).boxed());
                started += 1;
            }
            tokio::time::advance(Duration::from_millis(latency_ms)).await;
            assert!(requests.poll_oldest(&Context::from_waker(Waker::noop())).is_ready());
            while requests.pop_completed().is_some() {}
            started
        };
        let mut depths = Vec::new();
        for latency_ms in [999, 1_000, 5_000, 10, 10, 10, 10, 10, 10, 10, 10] {
            depths.push(run_round(latency_ms).await);
        }
        assert_eq!(depths, [64, 64, 1, 1, 2, 4, 8, 16, 32, 64, 64]);

        requests.push(std::future::pending().boxed());
        assert!(requests.has_room());
        tokio::time::advance(SLOW_REQUEST_TIME).await;
        assert!(!requests.has_room(), "nothing joins a request that is already slow");
    }
}
