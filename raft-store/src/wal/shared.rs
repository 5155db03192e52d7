//! State that all handles of the write-ahead log share, and how requests are answered.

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

/// Receives the answer to a request.
pub(super) type Written = oneshot::Receiver<Result<(), WalError>>;

/// State that all handles share.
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

    /// Sends an event to the observer.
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

    /// Hands a request to the writer; it is answered when it is durable.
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

    /// Why a request got no answer.
    pub(super) fn failure(&self) -> WalError {
        match &*self.failed.borrow() {
            Some(reason) => WalError::Failed { reason: reason.clone() },
            None => WalError::Closed,
        }
    }

    /// Ends the WAL because of an error. The first reason stays.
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

    /// Notes that a write waits because something ran out, or that it no longer does; logs only changes.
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

    /// Waits until all requests submitted before are durable.
    pub(super) async fn written(&self) -> Result<(), WalError> {
        let (sender, receiver) = oneshot::channel();
        self.queue.push([Request { op: Op::Barrier, done: Done::Signal(sender) }])?;
        receiver.await.unwrap_or_else(|_| Err(self.failure()))
    }

    /// Creates ready files in the background until there are enough. Each call tries once: after a failure,
    /// the next checkpoint tries again. A failed sync ends the WAL (I3).
    pub(crate) fn make_files(self: &Arc<Self>) {
        for _ in 0..files::READY_MIN {
            let Some(number) = self.files.want_file() else { break };
            let shared = Arc::clone(self);
            let made = self.io.run(move || {
                let was_full = shared.files.counts().full;
                match shared.files.make_file(number) {
                    Err(error) if error.is_failed_sync() => drop(shared.fail(&error)),
                    // This is called every second, so log only the first failure.
                    Err(error) if !was_full => tracing::warn!(%error, "failed to create spare WAL file"),
                    Err(_) | Ok(()) => {}
                }
                shared.update_levels();
            });
            // The first poll hands the job over; its result is not needed.
            let _ = made.now_or_never();
        }
    }

    /// Updates the metrics and the budget's bound to match the existing files.
    pub(crate) fn update_levels(&self) {
        let counts = self.files.counts();
        let outstanding = self.budget.outstanding();
        self.metrics.files.set(counts.used as u64);
        self.metrics.pool_files.set(counts.ready as u64);
        self.metrics.outstanding_bytes.set(outstanding);
        let most = self.config.outstanding_max - self.config.reserve;
        let limit = if counts.full {
            // No more files can be created: only the ready ones are left, and one of them is kept for votes.
            let room = counts.ready as u64 * self.config.file_bytes;
            (outstanding + room).saturating_sub(self.config.file_bytes).min(most)
        } else {
            most
        };
        self.budget.set_limit(limit);
    }
}
