//! Runs the WAL writer loop: on a dedicated thread in production, or as an async task in simulation.

use std::sync::Arc;
use std::time::Duration;

use super::cpu_pressure::CpuPressureGauge;
use super::error::WalError;
use super::request_queue::RequestQueueWaitOutcome;
use super::shared_state::WalShared;
use super::writer::{DURABILITY_MARKER_DELAY, WalWriter, WriterStepOutcome, WriterStepWaitMode};

/// Backoff before retrying a write that ran out of disk space or file descriptors. Polling is necessary
/// because nothing signals when space becomes available.
const STALL_RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Runs the writer on a dedicated thread until the WAL is closed or fails.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub fn drive_in_thread(mut writer: WalWriter) -> std::io::Result<WalThread> {
    let shared = Arc::clone(&writer.shared);
    let thread = std::thread::Builder::new().name("wal".into()).spawn(move || {
        let _guard = WriterPanicGuard(Arc::clone(&writer.shared));
        writer.cpu_pressure = CpuPressureGauge::open();
        loop {
            match writer.step(WriterStepWaitMode::Block) {
                WriterStepOutcome::Closed | WriterStepOutcome::Failed => return,
                WriterStepOutcome::Stalled => writer.shared.queue.wait_for_close(STALL_RETRY_BACKOFF),
                WriterStepOutcome::Idle | WriterStepOutcome::Wrote { .. } => {}
            }
        }
    })?;
    Ok(WalThread { shared, thread: Some(thread) })
}

/// Runs the writer in the calling task until the WAL is closed or fails. Each step is executed through the
/// WAL's `BlockingIoRunner`, so a simulation controls the disk latency. Requests accumulate during a step, as
/// they do with a real disk.
pub async fn drive_in_task(mut writer: WalWriter) {
    let mut stalled = false;
    loop {
        let timeout = writer.marker_pending().then_some(DURABILITY_MARKER_DELAY);
        let shared = Arc::clone(&writer.shared);
        let wait = if stalled {
            tokio::time::sleep(STALL_RETRY_BACKOFF).await;
            WriterStepWaitMode::NonBlocking
        } else {
            match shared.queue.wait_async(timeout).await {
                RequestQueueWaitOutcome::Timeout => WriterStepWaitMode::WriteMarker,
                RequestQueueWaitOutcome::Ready | RequestQueueWaitOutcome::Closed => {
                    WriterStepWaitMode::NonBlocking
                }
            }
        };
        let submitted = tokio::time::Instant::now();
        let (returned, step) = shared
            .io
            .run(move || {
                writer.start_delay = submitted.elapsed();
                let step = writer.step(wait);
                (writer, step)
            })
            .await;
        if matches!(step, WriterStepOutcome::Closed | WriterStepOutcome::Failed) {
            return;
        }
        stalled = step == WriterStepOutcome::Stalled;
        writer = returned;
    }
}

/// Marks the WAL as failed if the writer panics, so that pending requests do not wait forever.
struct WriterPanicGuard(Arc<WalShared>);

impl Drop for WriterPanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.fail(&WalError::Failed { reason: "the WAL writer panicked".to_owned() });
        }
    }
}

/// Handle to the thread that runs the WAL writer.
pub struct WalThread {
    shared: Arc<WalShared>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl std::fmt::Debug for WalThread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WalThread")
    }
}

impl WalThread {
    /// Closes the WAL and blocks until all submitted requests are written.
    pub fn close(mut self) {
        self.join();
    }

    fn join(&mut self) {
        self.shared.queue.close();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("WAL writer thread panicked");
        }
    }
}

impl Drop for WalThread {
    fn drop(&mut self) {
        self.join();
    }
}
