//! A set of background tasks that are stopped when their owner is dropped.

use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::non_poisoning_locks::Mutex;

/// The background tasks of one client, producer or consumer. Dropping the set cancels its token and aborts
/// the tasks that are still running.
#[derive(Debug)]
pub(crate) struct BackgroundTaskSet {
    set: Mutex<JoinSet<()>>,
    stop: CancellationToken,
    runtime: Handle,
}

impl BackgroundTaskSet {
    /// Creates an empty set. Its tasks run on `runtime`, regardless of where they are spawned from.
    pub(crate) fn new(runtime: &Handle) -> Self {
        Self { set: Mutex::default(), stop: CancellationToken::new(), runtime: runtime.clone() }
    }

    /// Spawns a task that runs until it completes or the owner is dropped.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut set = self.set.lock();
        // Reap finished tasks, because the `JoinSet` keeps their results until they are joined.
        while let Some(result) = set.try_join_next() {
            if let Err(error) = result
                && error.is_panic()
            {
                tracing::error!(%error, "client task panicked");
            }
        }
        set.spawn_on(task, &self.runtime);
    }

    /// Returns a token that is cancelled when the owner stops.
    pub(crate) fn token(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Signals all tasks to stop.
    pub(crate) fn stop(&self) {
        self.stop.cancel();
    }

    /// Signals all tasks to stop and detaches them, so that they are not aborted when the owner is dropped.
    /// Used for tasks that still have results to report.
    pub(crate) fn stop_and_detach(&self) {
        self.stop.cancel();
        self.set.lock().detach_all();
    }
}

impl Drop for BackgroundTaskSet {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
