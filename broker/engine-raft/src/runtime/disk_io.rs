//! Threads for blocking disk work.

use std::sync::Arc;

use disk::{BlockingExecutor, BlockingIoRunner};

/// Submits jobs to tokio's blocking thread pool. It keeps a runtime handle because the WAL thread, which is
/// outside the runtime, also submits jobs.
struct TokioBlockingSpawner(tokio::runtime::Handle);

impl BlockingExecutor for TokioBlockingSpawner {
    fn submit(&self, job: Box<dyn FnOnce() + Send>) {
        // The job reports its own result, so the join handle is not needed.
        drop(self.0.spawn_blocking(job));
    }
}

/// Returns the production disk executor, which runs jobs on the current tokio runtime's blocking threads. It
/// can be used from any thread.
///
/// # Panics
/// Panics if called outside a tokio runtime.
#[must_use]
pub fn disk_io() -> BlockingIoRunner {
    BlockingIoRunner::new(Arc::new(TokioBlockingSpawner(tokio::runtime::Handle::current())))
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    async fn work_runs_on_another_thread() {
        let test_thread = std::thread::current().id();
        assert_ne!(super::disk_io().run(|| std::thread::current().id()).await, test_thread);
    }

    #[tokio::test]
    async fn thread_outside_runtime_can_submit_work() {
        let io = super::disk_io();
        let (done, result) = tokio::sync::oneshot::channel();
        let outside = std::thread::spawn(move || {
            // The job is submitted at the first poll, which happens here.
            let work = std::pin::pin!(io.run(move || done.send(7)));
            let mut context = std::task::Context::from_waker(std::task::Waker::noop());
            let _ = std::future::Future::poll(work, &mut context);
        });
        outside.join().unwrap();
        assert_eq!(result.await, Ok(7));
    }
}
