//! Runs blocking disk operations from async code.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use futures::channel::oneshot;

/// An executor for blocking jobs: a thread pool in production, the calling task in simulation.
pub trait BlockingExecutor: Send + Sync {
    /// Runs `job` soon, exactly once. A bounded pool may queue the job; it must not drop jobs while the
    /// runtime is alive.
    fn submit(&self, job: Box<dyn FnOnce() + Send>);
}

/// A cheap handle for running blocking disk work from async code.
#[derive(Clone)]
pub struct BlockingIoRunner {
    executor: Option<Arc<dyn BlockingExecutor>>,
}

impl BlockingIoRunner {
    /// Creates a handle that runs jobs on `executor`.
    #[must_use]
    pub fn new(executor: Arc<dyn BlockingExecutor>) -> Self {
        Self { executor: Some(executor) }
    }

    /// Runs jobs immediately in the calling task: for tests and for a simulation without disk latency.
    #[must_use]
    pub fn inline() -> Self {
        Self { executor: None }
    }

    /// Starts `job` without waiting for it.
    pub fn submit(&self, job: Box<dyn FnOnce() + Send>) {
        match &self.executor {
            Some(executor) => executor.submit(job),
            None => job(),
        }
    }

    /// Runs `work` and waits for its result. A panic in `work` is propagated to the caller.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop work that was submitted; its result is discarded.
    pub async fn run<T, F>(&self, work: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let Some(executor) = &self.executor else { return work() };
        let (result_tx, result_rx) = oneshot::channel();
        executor.submit(Box::new(move || {
            // If the caller was cancelled, the receiver has been dropped and the result is not needed.
            let _ = result_tx.send(catch_unwind(AssertUnwindSafe(work)));
        }));
        match result_rx.await {
            Ok(Ok(value)) => value,
            Ok(Err(panic)) => resume_unwind(panic),
            // The pool drops jobs only while the runtime shuts down, which drops this task too.
            Err(oneshot::Canceled) => std::future::pending().await,
        }
    }
}

impl fmt::Debug for BlockingIoRunner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.executor.is_some() { "Io(pool)" } else { "Io(inline)" })
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Wake, Waker};
    use std::thread::{self, Thread};

    use super::*;

    struct ThreadWaker(Thread);

    impl Wake for ThreadWaker {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    fn block_on<F: Future>(future: F) -> F::Output {
        let waker = Waker::from(Arc::new(ThreadWaker(thread::current())));
        let mut future = pin!(future);
        loop {
            match future.as_mut().poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(value) => return value,
                Poll::Pending => thread::park(),
            }
        }
    }

    struct ThreadPerJobExecutor;

    impl BlockingExecutor for ThreadPerJobExecutor {
        fn submit(&self, job: Box<dyn FnOnce() + Send>) {
            thread::spawn(job);
        }
    }

    #[test]
    fn result_is_returned_from_threaded_and_inline_jobs() {
        assert_eq!(block_on(BlockingIoRunner::inline().run(|| 7)), 7);
        assert_eq!(block_on(BlockingIoRunner::new(Arc::new(ThreadPerJobExecutor)).run(|| 8)), 8);
    }

    #[test]
    #[should_panic(expected = "bad block")]
    fn job_panic_propagates_to_caller() {
        block_on(BlockingIoRunner::new(Arc::new(ThreadPerJobExecutor)).run(|| panic!("bad block")));
    }
}
