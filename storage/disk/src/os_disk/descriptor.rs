//! An open file descriptor, with the pages that were written through it and have not reached the device.

use std::io;
use std::sync::{Mutex, OnceLock, RwLock};
use std::time::Instant;

use rustix::io::Errno;

use crate::blocking_call::may_block;
use crate::dirty_ranges::DirtyRanges;
use crate::scheduled_job::{BufferedFile, current_pacing};
use crate::{DeviceRequest, JobPacing, locked, page_cache};

#[expect(clippy::disallowed_types, reason = "this is the only module that may use std::fs")]
pub(super) type File = std::fs::File;

/// The kernel reports a failed write once, and a write-back that waits takes that report from the next sync, which may
/// use another descriptor. All later syncs of the process therefore fail (I3).
static WRITE_BACK_FAILURE: OnceLock<Errno> = OnceLock::new();

#[derive(Debug)]
pub(super) struct FileDescriptor {
    pub(super) file: File,
    pub(super) dirty: Mutex<DirtyRanges>,
    /// Shared from the start of a write-back until its failure is recorded.
    write_back_in_flight: RwLock<()>,
}

impl FileDescriptor {
    pub(super) fn new(file: File) -> Self {
        Self { file, dirty: Mutex::default(), write_back_in_flight: RwLock::default() }
    }

    /// Writes the oldest dirty ranges, one request at a time, until at most `kept_bytes` of the present ones remain.
    pub(super) fn write_back(&self, pacing: &dyn JobPacing, kept_bytes: u64) {
        // Concurrent appends must not prolong the call.
        let mut remaining = locked(&self.dirty).bytes();
        while remaining > kept_bytes {
            let max_bytes = pacing.max_request_bytes();
            let Some(range) = locked(&self.dirty).take(max_bytes) else { return };
            remaining = remaining.saturating_sub(range.bytes);
            let (in_flight, started) = (self.write_back_in_flight.read(), Instant::now());
            let (offset, len) = (range.span.start, range.span.end - range.span.start);
            // Only a call that does not wait shows that the file system or a sandbox does not support it.
            let result = match may_block(|| page_cache::start_writeback(&self.file, offset, len)) {
                Err(Errno::NOSYS | Errno::OPNOTSUPP | Errno::INVAL | Errno::SPIPE | Errno::PERM) => return,
                started => {
                    started.and_then(|()| may_block(|| page_cache::write_back(&self.file, offset, len)))
                }
            };
            if let Err(error) = result {
                WRITE_BACK_FAILURE.get_or_init(|| error);
                return;
            }
            drop(in_flight);
            pacing.record(DeviceRequest { bytes: range.bytes, latency: started.elapsed() });
        }
    }

    pub(super) fn sync_data(&self) -> io::Result<()> {
        if let Some(pacing) = current_pacing() {
            self.write_back(&*pacing, 0);
        }
        *locked(&self.dirty) = DirtyRanges::default();
        record_sync(|| may_block(|| self.file.sync_data()))?;
        if self.write_back_in_flight.try_write().is_err() {
            may_block(|| drop(self.write_back_in_flight.write()));
        }
        let to_error =
            |error| io::Error::other(format!("an earlier write to a file on this disk failed: {error}"));
        WRITE_BACK_FAILURE.get().map_or(Ok(()), |error| Err(to_error(error)))
    }
}

impl BufferedFile for FileDescriptor {
    fn write_back_full_requests(&self, pacing: &dyn JobPacing) {
        self.write_back(pacing, pacing.max_request_bytes() - 1);
    }
}

/// Runs a sync, and reports it if this is a scheduled job.
pub(super) fn record_sync(sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let Some(pacing) = current_pacing() else { return sync() };
    let started = Instant::now();
    sync().inspect(|()| pacing.record(DeviceRequest { bytes: 0, latency: started.elapsed() }))
}
