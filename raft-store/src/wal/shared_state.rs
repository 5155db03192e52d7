//! The state shared by all handles of the write-ahead log, including request submission and failure handling.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use disk::{BlockingIoRunner, Disk, DiskError, locked};
use disk_scheduler::{DiskScheduler, DiskWork};
use tokio::sync::{oneshot, watch};

use super::config::WalConfig;
use super::error::WalError;
use super::file_manager::{self, WalFiles};
use super::group_state::WalGroup;
use super::proposal_window::ProposalWindow;
use super::request::{CompletionNotifier, WalOp, WalRequest};
use super::request_queue::RequestQueue;
use super::retained_checkpoints::RetainedCheckpoints;
use super::space_budget::WalSpaceBudget;
use crate::metrics::WalMetrics;
use crate::wal_event_observer::WalEvent;

/// Receives the result of a request once it is durable or has failed.
pub(super) type CompletionReceiver = oneshot::Receiver<Result<(), WalError>>;

/// The state shared by all WAL handles and the writer.
pub(crate) struct WalShared {
    pub(crate) root: PathBuf,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) io: BlockingIoRunner,
    pub(crate) scheduler: DiskScheduler,
    pub(crate) config: WalConfig,
    pub(crate) queue: RequestQueue,
    pub(super) proposal_window: ProposalWindow,
    pub(crate) files: WalFiles,
    pub(crate) budget: WalSpaceBudget,
    pub(crate) metrics: WalMetrics,
    pub(crate) cached_bytes: AtomicU64,
    pub(crate) failed: watch::Sender<Option<String>>,
    pub(super) append_id_counter: AtomicU64,
    pub(super) groups: Mutex<BTreeMap<u64, Arc<WalGroup>>>,
    pub(super) checkpoints: tokio::sync::Mutex<RetainedCheckpoints>,
    /// Number of checkpoints that callers have requested since the start.
    pub(super) checkpoint_requests: AtomicU64,
    /// The groups whose commit index is newer than the one in the WAL. The next write includes it.
    pub(super) pending_commit_hints: Mutex<BTreeMap<u64, Arc<WalGroup>>>,
    /// Whether the end marker and the conflict marker may be written.
    pub(super) markers_enabled: AtomicBool,
    /// Whether the next write must start a new file.
    pub(crate) roll_requested: AtomicBool,
    /// The number of reads that have met a corrupt entry, by group.
    pub(crate) corrupt_reads: Mutex<BTreeMap<u64, u64>>,
    /// The last LSN that recovery found.
    pub(super) recovered_lsn: u64,
    /// The last LSN of the newest durable write that had requests, or 0 if fsync is disabled.
    pub(super) acknowledged_lsn: AtomicU64,
}

impl WalShared {
    pub(crate) fn lock_groups(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<WalGroup>>> {
        locked(&self.groups)
    }

    pub(super) fn has_markers(&self) -> bool {
        self.markers_enabled.load(Ordering::Relaxed)
    }

    /// Has the writer store a group's commit index soon. After a crash, the stored index keeps a leader that
    /// lacks those entries from overwriting them (I17).
    pub(crate) fn schedule_commit_hint(&self, group: &Arc<WalGroup>) {
        locked(&self.pending_commit_hints).insert(group.group, Arc::clone(group));
        if self.has_markers() && self.config.fsync {
            self.wake_writer();
        }
    }

    /// Ensures that the writer takes another step, unless the WAL is closed.
    pub(super) fn wake_writer(&self) {
        if self.queue.is_empty() {
            drop(
                self.queue.push([WalRequest { op: WalOp::Barrier, completion: CompletionNotifier::Ignore }]),
            );
        }
    }

    /// Emits an event to the observer.
    pub(crate) fn emit(&self, event: impl FnOnce() -> WalEvent) {
        self.config.observer.emit(event);
    }

    pub(super) fn emit_recovered_events(&self) {
        for group in self.lock_groups().values() {
            self.emit(|| group.recovered_event());
        }
        self.emit(|| WalEvent::Opened);
    }

    pub(crate) fn next_append_id(&self) -> u64 {
        self.append_id_counter.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn release_cache_bytes(&self, bytes: u64) {
        let remaining = self.cached_bytes.fetch_sub(bytes, Ordering::Relaxed).saturating_sub(bytes);
        self.metrics.cached_bytes.set(remaining);
    }

    /// Queues a request for the writer. The returned receiver completes once the request is durable.
    pub(super) fn submit(&self, op: WalOp) -> Result<CompletionReceiver, WalError> {
        let (sender, receiver) = oneshot::channel();
        self.queue.push([WalRequest { op, completion: CompletionNotifier::Signal(sender) }])?;
        Ok(receiver)
    }

    pub(super) async fn wait_for_completion(&self, receiver: CompletionReceiver) -> Result<(), WalError> {
        receiver.await.unwrap_or_else(|_| Err(self.failure()))
    }

    pub(crate) async fn submit_and_wait(&self, op: WalOp) -> Result<(), WalError> {
        let receiver = self.submit(op)?;
        self.wait_for_completion(receiver).await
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
            let is_first = failed.is_none();
            if is_first {
                tracing::error!(reason, "write-ahead log failed");
                *failed = Some(reason.clone());
            }
            is_first
        });
        let failure = self.failure();
        self.queue.fail(&failure);
        failure
    }

    /// Records that a write is stalled by resource exhaustion, or that it has resumed if `cause` is `None`.
    /// Only state changes are logged.
    pub(crate) fn set_stalled(&self, cause: Option<&DiskError>) {
        if !self.files.set_stalled(cause.is_some()) {
            return;
        }
        match cause {
            Some(error) => {
                tracing::error!(%error, "write-ahead log is stalled waiting for disk space or file descriptors; no writes are \
                     acknowledged until it resumes")
            }
            None => tracing::info!("write-ahead log resumed"),
        }
        self.update_metrics_and_budget();
    }

    /// Waits until all previously submitted requests are durable.
    pub(super) async fn wait_durable(&self) -> Result<(), WalError> {
        let (sender, receiver) = oneshot::channel();
        self.queue
            .push([WalRequest { op: WalOp::Barrier, completion: CompletionNotifier::Signal(sender) }])?;
        receiver.await.unwrap_or_else(|_| Err(self.failure()))
    }

    /// Creates spare files in the background until there are enough. Each call makes one attempt, and the
    /// next checkpoint retries after a failure. A failed fsync is fatal to the WAL (I3).
    pub(crate) fn replenish_spare_files(self: &Arc<Self>) {
        for _ in 0..file_manager::MIN_SPARE_FILES {
            let Some(number) = self.files.reserve_spare_number() else { break };
            let shared = Arc::clone(self);
            self.scheduler.spawn(DiskWork::WalPreparation, move || {
                let was_exhausted = shared.files.counts().exhausted;
                match shared.files.create_spare(number) {
                    Err(error) if error.is_failed_sync() => drop(shared.fail(&error)),
                    // This runs every second, so only the first failure is logged.
                    Err(error) if !was_exhausted => tracing::warn!(%error, "failed to create spare WAL file"),
                    Err(_) | Ok(()) => {}
                }
                shared.update_metrics_and_budget();
            });
        }
    }

    /// Updates the file metrics and the budget limit to match the existing files.
    pub(crate) fn update_metrics_and_budget(&self) {
        let counts = self.files.counts();
        let outstanding = self.budget.outstanding();
        self.metrics.files.set(counts.live as u64);
        self.metrics.pool_files.set(counts.spare as u64);
        self.metrics.outstanding_bytes.set(outstanding);
        let configured_limit = self.config.max_outstanding_bytes - self.config.reserved_bytes;
        let limit = if counts.exhausted {
            // No more files can be created. Only the spare files are left, and one of them is reserved for
            // votes.
            let spare_bytes = counts.spare as u64 * self.config.file_bytes;
            (outstanding + spare_bytes).saturating_sub(self.config.file_bytes).min(configured_limit)
        } else {
            configured_limit
        };
        self.budget.set_limit(limit);
    }
}
