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
const MAX_REQUESTS: usize = 64;
/// A request that takes this long has waited in a queue. The broker's timeout for further ones would run out there, so
/// they stay in the socket buffer too.
const SLOW_REQUEST_TIME: Duration = Duration::from_secs(1);
/// Small requests are always pipelined. librdkafka sends one for each partition.
const MIN_WINDOW_BYTES: usize = 1 << 20;

/// Runs requests concurrently, and returns their results in request order.
pub(crate) struct InFlightRequests<T> {
    requests: VecDeque<InFlightRequest<T>>,
    task: Arc<AtomicWaker>,
    /// The size of the requests that have no result yet.
    pending_bytes: usize,
    /// No request starts beyond this size. A slow request resets it to the minimum, and a fast one adds its own size.
    window_bytes: usize,
}

struct InFlightRequest<T> {
    future: WakeTrackedFuture<T>,
    result: Option<T>,
    bytes: usize,
    started_at: Instant,
}

impl<T> InFlightRequest<T> {
    fn is_slow(&self) -> bool {
        self.started_at.elapsed() >= SLOW_REQUEST_TIME
    }
}

impl<T> InFlightRequests<T> {
    pub(crate) fn new() -> Self {
        Self { requests: VecDeque::new(), task: Arc::default(), pending_bytes: 0, window_bytes: usize::MAX }
    }

    /// Returns true if another request may start.
    pub(crate) fn has_room(&self) -> bool {
        let is_slow = || self.requests.front().is_some_and(InFlightRequest::is_slow);
        self.requests.len() < MAX_REQUESTS
            && (self.pending_bytes < MIN_WINDOW_BYTES || self.pending_bytes < self.window_bytes && !is_slow())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(crate) fn push(&mut self, request: BoxFuture<'static, T>, bytes: usize) {
        let future = WakeTrackedFuture::new(request, self.task.clone());
        self.pending_bytes += bytes;
        self.requests.push_back(InFlightRequest { future, result: None, bytes, started_at: Instant::now() });
    }

    /// Polls the new and the woken requests, oldest first. Is ready if the oldest request has completed, or if a later
    /// one has made the room that the caller waits for.
    pub(crate) fn poll_progress(&mut self, context: &Context<'_>, waits_for_room: bool) -> Poll<()> {
        self.task.register(context.waker());
        for request in &mut self.requests {
            if request.result.is_none()
                && let Poll::Ready(value) = request.future.poll_if_woken()
            {
                request.result = Some(value);
                self.pending_bytes -= request.bytes;
                self.window_bytes = match request.is_slow() {
                    true => MIN_WINDOW_BYTES,
                    false => self.window_bytes.saturating_add(request.bytes),
                };
            }
        }
        let is_oldest_complete = self.requests.front().is_some_and(|oldest| oldest.result.is_some());
        if is_oldest_complete || waits_for_room && self.has_room() { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Removes the oldest request if it has completed.
    pub(crate) fn pop_completed(&mut self) -> Option<T> {
        self.requests.pop_front_if(|oldest| oldest.result.is_some())?.result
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
            requests.push(receiver.map(Result::unwrap).boxed(), 1);
            assert!(requests.poll_progress(&context, false).is_pending());
            sender
        });
        assert_eq!(wakes.0.load(Ordering::Relaxed), 0);
        second.send(2).unwrap();
        assert!(requests.poll_progress(&context, false).is_pending() && requests.pop_completed().is_none());
        first.send(1).unwrap();
        assert!(requests.poll_progress(&context, false).is_ready());
        assert_eq!([(); 3].map(|()| requests.pop_completed()), [Some(1), Some(2), None]);
        assert_eq!(wakes.0.load(Ordering::Relaxed), 2);
    }

    fn poll<T>(requests: &mut InFlightRequests<T>, waits_for_room: bool) -> Poll<()> {
        requests.poll_progress(&Context::from_waker(Waker::noop()), waits_for_room)
    }

    /// Returns how many requests start in each round, if they all take the round's time.
    async fn started_requests(request_bytes: usize, latencies_ms: &[u64]) -> Vec<usize> {
        let (mut requests, mut counts) = (InFlightRequests::new(), Vec::new());
        for latency_ms in latencies_ms {
            while requests.has_room() {
                requests.push(std::future::ready(()).boxed(), request_bytes);
            }
            tokio::time::advance(Duration::from_millis(*latency_ms)).await;
            assert!(poll(&mut requests, false).is_ready());
            counts.push(std::iter::from_fn(|| requests.pop_completed()).count());
        }
        counts
    }

    #[tokio::test(start_paused = true)]
    async fn slow_requests_reduce_the_pipelined_bytes_until_requests_are_fast_again() {
        let latencies_ms = [999, 1_000, 5_000, 10, 10, 10, 10];
        assert_eq!(started_requests(4 << 20, &latencies_ms).await, [64, 64, 1, 1, 2, 4, 8]);
        assert_eq!(started_requests(100_000, &latencies_ms).await, [64, 64, 11, 11, 22, 44, 64]);
        assert_eq!(started_requests(16_000, &latencies_ms).await, [64; 7]);
    }

    #[tokio::test(start_paused = true)]
    async fn other_requests_pass_a_small_one_that_is_stuck() {
        let mut requests = InFlightRequests::new();
        requests.push(std::future::pending().boxed(), 1_000);
        tokio::time::advance(SLOW_REQUEST_TIME).await;
        for _ in 0..10 {
            let (sender, receiver) = oneshot::channel();
            requests.push(receiver.map(Result::unwrap).boxed(), 1 << 20);
            assert!(poll(&mut requests, true).is_pending() && !requests.has_room());
            sender.send(()).unwrap();
            assert!(poll(&mut requests, true).is_ready() && requests.has_room());
            assert!(poll(&mut requests, false).is_pending() && requests.pop_completed().is_none());
        }
    }
}
