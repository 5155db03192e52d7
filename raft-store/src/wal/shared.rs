//! The state shared by all handles of the write-ahead log, including request submission and failure handling.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use disk::{Disk, DiskError, Io, locked};
use futures::FutureExt;
use tokio::sync::{oneshot, watch};

use super::budget::ByteBudget;
use super::config::WalConfig;
use super::error::WalError;
use super::files::{self, WalFiles};
use super::group::Group;
use super::kept_checkpoints::KeptCheckpoints;
use super::queue::{Done, Op, Queue, Request};
use crate::metrics::WalMetrics;
use crate::observe::WalEvent;

/// Receives the result of a request once it is durable or has failed.
pub(super) type Written = oneshot::Receiver<Result<(), WalError>>;

/// The state shared by all WAL handles and the writer.
pub(crate) struct Shared {
    pub(crate) root: PathBuf,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) io: Io,
    pub(crate) config: WalConfig,
    pub(crate) queue: Queue,
    pub(crate) files: WalFiles,
    pub(crate) budget: ByteBudget,
    pub(crate) metrics: WalMetrics,
    pub(crate) cached: AtomicU64,
    pub(crate) failed: watch::Sender<Option<String>>,
    pub(super) tickets: AtomicU64,
    pub(super) groups: Mutex<BTreeMap<u64, Arc<Group>>>,
    pub(super) checkpoints: tokio::sync::Mutex<KeptCheckpoints>,
}

impl Shared {
    pub(crate) fn lock_groups(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Group>>> {
        locked(&self.groups)
    }

    /// Emits an event to the observer.
    pub(crate) fn note(&self, event: impl FnOnce() -> WalEvent) {
        self.config.observer.note(event);
    }

    pub(super) fn note_recovered(&self) {
        for group in self.lock_groups().values() {
            self.note(|| group.recovered());
        }
        self.note(|| WalEvent::Opened);
    }

    pub(crate) fn ticket(&self) -> u64 {
        self.tickets.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn uncache(&self, bytes: u64) {
        let left = self.cached.fetch_sub(bytes, Ordering::Relaxed).saturating_sub(bytes);
        self.metrics.cached_bytes.set(left);
    }

    /// Queues a request for the writer. The returned receiver completes once the request is durable.
    pub(super) fn submit(&self, op: Op) -> Result<Written, WalError> {
        let (sender, receiver) = oneshot::channel();
        self.queue.push([Request { op, done: Done::Signal(sender) }])?;
        Ok(receiver)
    }

    pub(super) async fn outcome(&self, written: Written) -> Result<(), WalError> {
        written.await.unwrap_or_else(|_| Err(self.failure()))
    }

    pub(crate) async fn submit_and_wait(&self, op: Op) -> Result<(), WalError> {
        let written = self.submit(op)?;
        self.outcome(written).await
    }

    /// Returns the error to report for a request that was dropped without a result.
    pub(super) fn failure(&self) -> WalError {
        match &*self.failed.borrow() {
            Some(reason) => WalError::Failed { reason: reason.clone() },
            None => WalError::Closed,
        }
    }

    /// Permanently fails the WAL because of `error`. Only the first failure reason is kept.
    pub(crate) fn fail(&self, error: &dyn std::error::Error) -> WalError {
        let mut reason = error.to_string();
        let mut source = error.source();
        while let Some(cause) = source {
            reason = format!("{reason}: {cause}");
            source = cause.source();
        }
        self.failed.send_if_modified(|failed| {
            let first = failed.is_none();
            if first {
                tracing::error!(reason, "write-ahead log failed");
                *failed = Some(reason.clone());
            }
            first
        });
        let failure = self.failure();
        self.queue.fail(&failure);
        failure
    }

    /// Records that a write is stalled by resource exhaustion, or that it has resumed if `cause` is `None`.
    /// Only state changes are logged.
    pub(crate) fn note_starved(&self, by: Option<&DiskError>) {
        if !self.files.note_starved(by.is_some()) {
            return;
        }
        match by {
            Some(error) => {
                tracing::error!(%error, "write-ahead log is stalled waiting for disk space or file descriptors; no writes are \
                     acknowledged until it resumes")
            }
            None => tracing::info!("write-ahead log resumed"),
        }
        self.update_levels();
    }

    /// Waits until all previously submitted requests are durable.
    pub(super) async fn written(&self) -> Result<(), WalError> {
        let (sender, receiver) = oneshot::channel();
        self.queue.push([Request { op: Op::Barrier, done: Done::Signal(sender) }])?;
        receiver.await.unwrap_or_else(|_| Err(self.failure()))
    }

    /// Creates spare files in the background until there are enough. Each call makes one attempt, and the
    /// next checkpoint retries after a failure. A failed fsync is fatal to the WAL (I3).
    pub(crate) fn make_files(self: &Arc<Self>) {
        for _ in 0..files::READY_MIN {
            let Some(number) = self.files.want_file() else { break };
            let shared = Arc::clone(self);
            let made = self.io.run(move || {
                let was_full = shared.files.counts().full;
                match shared.files.make_file(number) {
                    Err(error) if error.is_failed_sync() => drop(shared.fail(&error)),
                    // This runs every second, so only the first failure is logged.
                    Err(error) if !was_full => tracing::warn!(%error, "failed to create spare WAL file"),
                    Err(_) | Ok(()) => {}
                }
                shared.update_levels();
            });
            // The first poll submits the job. Its result is not needed.
            let _ = made.now_or_never();
        }
    }

    /// Updates the file metrics and the budget limit to match the existing files.
    pub(crate) fn update_levels(&self) {
        let counts = self.files.counts();
        let outstanding = self.budget.outstanding();
        self.metrics.files.set(counts.used as u64);
        self.metrics.pool_files.set(counts.ready as u64);
        self.metrics.outstanding_bytes.set(outstanding);
        let most = self.config.outstanding_max - self.config.reserve;
        let limit = if counts.full {
            // No more files can be created. Only the spare files are left, and one of them is reserved for
            // votes.
            let room = counts.ready as u64 * self.config.file_bytes;
            (outstanding + room).saturating_sub(self.config.file_bytes).min(most)
        } else {
            most
        };
        self.budget.set_limit(limit);
    }
}
