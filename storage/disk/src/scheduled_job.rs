//! The link between a disk scheduler and the files that one of its jobs uses.
//!
//! A job is ordinary blocking code. While it runs, a file has at most one request of the scheduler's size in flight,
//! and reports each request. What the job writes to the page cache goes to the device in the same way, at a sync or
//! at the end of the job. It would otherwise arrive there later in one burst.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

/// What a scheduler provides to a running job.
pub trait JobPacing: Send + Sync {
    /// Returns the size of the largest request that the job may send to the device now.
    fn max_request_bytes(&self) -> u64;
    /// Records a completed request.
    fn record(&self, request: DeviceRequest);
}

/// A request that reached the device, and was not served by the page cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeviceRequest {
    /// The bytes that were transferred. A sync has none, because its data is reported before it.
    pub bytes: u64,
    /// The time for which the job waited.
    pub latency: Duration,
}

/// A file with data in the page cache.
pub(crate) trait BufferedFile {
    /// Writes the dirty pages as far as they fill whole requests.
    fn write_back_full_requests(&self, pacing: &dyn JobPacing);
}

struct ScheduledJob {
    pacing: Arc<dyn JobPacing>,
    written_files: Vec<Arc<dyn BufferedFile>>,
}

thread_local! {
    static CURRENT_JOB: RefCell<Option<ScheduledJob>> = const { RefCell::new(None) };
}

/// Restores the enclosing job, also after a panic.
struct EnclosingJob(Option<ScheduledJob>);

impl Drop for EnclosingJob {
    fn drop(&mut self) {
        CURRENT_JOB.set(self.0.take());
    }
}

/// Runs `job` on this thread, with its requests paced by `pacing`.
pub fn run_paced<T>(pacing: Arc<dyn JobPacing>, job: impl FnOnce() -> T) -> T {
    let _enclosing =
        EnclosingJob(CURRENT_JOB.replace(Some(ScheduledJob { pacing, written_files: Vec::new() })));
    let result = job();
    // The job has released its locks by now, so no other thread waits for these writes.
    if let Some(ScheduledJob { pacing, written_files }) = CURRENT_JOB.take() {
        written_files.iter().for_each(|file| file.write_back_full_requests(&*pacing));
    }
    result
}

/// Returns `None` outside a scheduled job.
pub(crate) fn current_pacing() -> Option<Arc<dyn JobPacing>> {
    CURRENT_JOB.with_borrow(|job| Some(job.as_ref()?.pacing.clone()))
}

/// Has the current job, if there is one, write back `file` when it ends.
pub(crate) fn write_back_at_end(file: &Arc<impl BufferedFile + 'static>) {
    CURRENT_JOB.with_borrow_mut(|job| {
        if let Some(job) = job
            && !job.written_files.iter().any(|other| std::ptr::addr_eq(Arc::as_ptr(other), Arc::as_ptr(file)))
        {
            job.written_files.push(file.clone());
        }
    });
}

/// Returns the size of the next request for `remaining` bytes. Equal parts avoid a small request at the end.
pub(crate) fn next_request_len(pacing: &dyn JobPacing, remaining: usize) -> usize {
    let parts = remaining.div_ceil(crate::saturating_usize(pacing.max_request_bytes()).max(1));
    remaining.div_ceil(parts.max(1)).next_multiple_of(crate::DIRECT_ALIGN).min(remaining)
}
