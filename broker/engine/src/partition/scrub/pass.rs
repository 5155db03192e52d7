//! The options, the rate limit and the progress of one pass over some of a broker's data.

use std::error::Error;
use std::sync::Mutex;

use disk::{DiskError, locked};
use tokio_util::sync::CancellationToken;

use super::report::{ScrubOptions, ScrubProgress};
use crate::runtime::{DiskScheduler, DiskWork, FatalShutdown, format_error_chain};

/// Why a check or a repair has no result.
#[derive(Debug)]
pub(super) enum ScrubError {
    /// The pass was cancelled, or the replica or the segment was replaced.
    Interrupted,
    Failed(String),
}

impl ScrubError {
    /// Describes a storage error, and stops the broker if a sync has failed (I3).
    pub(super) fn from_storage(fatal: &FatalShutdown, error: &(dyn Error + 'static)) -> Self {
        let causes = std::iter::successors(Some(error), |error| (*error).source());
        causes
            .filter_map(|cause| cause.downcast_ref::<DiskError>())
            .for_each(|cause| fatal.stop_on_failed_sync(cause));
        Self::Failed(format_error_chain(error))
    }
}

pub(super) struct ScrubPass {
    pub options: ScrubOptions,
    pub progress: Mutex<ScrubProgress>,
    /// Ends the pass between two steps. Dropping its future could interrupt a flush or a checkpoint.
    pub stop: CancellationToken,
    /// Spreads the background scrub over its interval.
    pub(super) bytes_per_second: Option<u64>,
}

impl ScrubPass {
    pub(super) fn new(
        options: ScrubOptions,
        bytes_per_second: Option<u64>,
        total_bytes: u64,
        stop: CancellationToken,
    ) -> Self {
        let progress =
            Mutex::new(ScrubProgress { is_running: true, total_bytes, ..ScrubProgress::default() });
        Self { options, progress, stop, bytes_per_second }
    }

    /// Runs a cancel-safe future until the pass is stopped.
    pub(super) async fn wait<T>(&self, future: impl Future<Output = T>) -> Result<T, ScrubError> {
        self.stop.run_until_cancelled(future).await.ok_or(ScrubError::Interrupted)
    }

    /// Waits until this many bytes may be read.
    pub(super) async fn pace(&self, scheduler: &DiskScheduler, bytes: u64) -> Result<(), ScrubError> {
        self.wait(scheduler.wait_for_limit(DiskWork::Scrub, bytes, self.bytes_per_second)).await
    }

    /// Records a failure, which does not end the pass.
    pub(super) fn record(&self, result: Result<(), ScrubError>) {
        if let Err(ScrubError::Failed(error)) = result {
            locked(&self.progress).error.get_or_insert(error);
        }
    }
}
