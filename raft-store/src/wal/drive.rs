//! Drives the writer: a thread in production, a task in simulation.

use std::sync::Arc;
use std::time::Duration;

use super::error::WalError;
use super::queue::Waited;
use super::shared::Shared;
use super::writer::{MARK_AFTER, Step, Wait, WalWriter};

/// Pause before a write that met a shortage is tried again. Nothing signals when the disk has space again.
const STARVED_PAUSE: Duration = Duration::from_millis(200);

/// Drives the writer until the WAL is closed or fails, in a thread of its own.
///
/// # Errors
/// If the operating system gives no thread.
pub fn drive_in_thread(mut writer: WalWriter) -> std::io::Result<WalThread> {
    let shared = Arc::clone(&writer.shared);
    let thread = std::thread::Builder::new().name("wal".into()).spawn(move || {
        let _guard = FailOnPanic(Arc::clone(&writer.shared));
        loop {
            match writer.step(Wait::Block) {
                Step::Closed | Step::Failed => return,
                Step::Starved => writer.shared.queue.wait_for_close(STARVED_PAUSE),
                Step::Idle | Step::Wrote { .. } => {}
            }
        }
    })?;
    Ok(WalThread { shared, thread: Some(thread) })
}

/// Drives the writer until the WAL is closed or fails, in the calling task. Each step goes through the WAL's
/// `Io`, so that a simulation decides how long the device takes; meanwhile requests gather as they do with a
/// real one.
pub async fn drive_in_task(mut writer: WalWriter) {
    let mut starved = false;
    loop {
        let timeout = writer.mark_owed().then_some(MARK_AFTER);
        let shared = Arc::clone(&writer.shared);
        let wait = if starved {
            tokio::time::sleep(STARVED_PAUSE).await;
            Wait::No
        } else {
            match shared.queue.wait_async(timeout).await {
                Waited::Timeout => Wait::Mark,
                Waited::Work | Waited::Closed => Wait::No,
            }
        };
        let (returned, step) = shared
            .io
            .run(move || {
                let step = writer.step(wait);
                (writer, step)
            })
            .await;
        if matches!(step, Step::Closed | Step::Failed) {
            return;
        }
        starved = step == Step::Starved;
        writer = returned;
    }
}

/// Fails the WAL if the writer panics, so that nobody waits for it.
struct FailOnPanic(Arc<Shared>);

impl Drop for FailOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.fail(&WalError::Failed { reason: "the WAL writer panicked".to_owned() });
        }
    }
}

/// The thread that drives the writer.
pub struct WalThread {
    shared: Arc<Shared>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl std::fmt::Debug for WalThread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WalThread")
    }
}

impl WalThread {
    /// Closes the WAL and waits until what was submitted is written. Blocks.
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
