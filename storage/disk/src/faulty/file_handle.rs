//! File handles and locks of the simulated disk.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::fault_plan::{OpKind, io_error};
use super::file_content::{FileContent, PAGE_SIZE};
use super::shared_disk_state::SharedDisk;
use crate::scheduled_job::current_pacing;
use crate::{DIRECT_ALIGN, DeviceRequest, DiskError, DiskFile, DiskLock, Result, locked};

/// Chunk size for writing zeros, in bytes.
const ZERO_CHUNK_BYTES: usize = 1 << 16;

#[derive(Debug)]
pub(super) struct FaultyFile {
    pub(super) shared: Arc<SharedDisk>,
    pub(super) content: Arc<Mutex<FileContent>>,
    pub(super) path: PathBuf,
    pub(super) generation: u64,
    pub(super) writable: bool,
    pub(super) direct: bool,
    /// The bytes that were written through this handle since its last sync.
    pub(super) unsynced_bytes: AtomicU64,
}

impl FaultyFile {
    fn check_alignment(&self, kind: OpKind, buf: &[u8], offset: u64) -> Result<()> {
        let aligned = buf.as_ptr().align_offset(DIRECT_ALIGN) == 0
            && buf.len().is_multiple_of(DIRECT_ALIGN)
            && offset.is_multiple_of(DIRECT_ALIGN as u64);
        if self.direct && !aligned {
            return Err(io_error(kind, &self.path, "direct I/O must be aligned"));
        }
        Ok(())
    }

    fn check_writable(&self, kind: OpKind) -> Result<()> {
        if self.writable {
            return Ok(());
        }
        let source = io::Error::from(ErrorKind::PermissionDenied);
        Err(DiskError::Io { operation: kind.name(), path: self.path.clone(), source })
    }

    fn read(&self, buf: &mut [u8], offset: u64) -> Result<usize> {
        self.check_alignment(OpKind::Read, buf, offset)?;
        let mut state = self.shared.begin_op(OpKind::Read, &self.path, Some(self.generation))?;
        if state.plan.read_fails() {
            return Err(io_error(OpKind::Read, &self.path, "injected failure"));
        }
        drop(state);
        Ok(locked(&self.content).read(buf, offset))
    }

    /// Counts a request that a real disk would send to its device. It takes no time here.
    fn record_transfer(&self, bytes: u64) {
        self.shared.state().plan.stats.transferred_bytes += bytes;
        if let Some(pacing) = current_pacing() {
            let max_request_bytes = pacing.max_request_bytes();
            self.shared.state().plan.stats.max_request_bytes = max_request_bytes;
            pacing.record(DeviceRequest { bytes, latency: Duration::ZERO });
        }
    }

    /// Writes the chunks contiguously as a single operation.
    fn write(&self, chunks: &[&[u8]], offset: u64) -> Result<()> {
        self.check_writable(OpKind::Write)?;
        let total: usize = chunks.iter().map(|chunk| chunk.len()).sum();
        let mut state = self.shared.begin_op(OpKind::Write, &self.path, Some(self.generation))?;
        let fails = state.plan.write_fails();
        let write_len = if fails {
            let end = offset + state.rng.next_below(total as u64 + 1);
            let end = end - end % state.plan.atomic_write_bytes as u64;
            usize::try_from(end.saturating_sub(offset)).unwrap_or(0)
        } else {
            total
        };
        let mut content = locked(&self.content);
        let added = content.pages_added(offset, write_len as u64);
        if (state.pages_used + added) * PAGE_SIZE as u64 > state.plan.capacity {
            return Err(DiskError::Full { path: self.path.clone() });
        }
        state.pages_used += added;
        state.plan.stats.bytes_written += write_len as u64;
        drop(state);
        self.unsynced_bytes.fetch_add(write_len as u64, Ordering::Relaxed);
        let (mut position, mut remaining) = (offset, write_len);
        for chunk in chunks {
            let count = chunk.len().min(remaining);
            content.write(&chunk[..count], position, self.shared.track_unsynced);
            position += count as u64;
            remaining -= count;
        }
        if fails {
            return Err(io_error(OpKind::Write, &self.path, "injected failure"));
        }
        Ok(())
    }
}

impl DiskFile for FaultyFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize> {
        self.read(buf, offset).inspect(|read| self.record_transfer(*read as u64))
    }

    fn read_nowait(&self, buf: &mut [u8], offset: u64) -> Result<bool> {
        if self.shared.state().plan.cold_cache {
            return Ok(false);
        }
        Ok(self.read(buf, offset)? == buf.len())
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> Result<()> {
        self.write_vectored_at(&[buf], offset)
    }

    fn write_vectored_at(&self, bufs: &[&[u8]], offset: u64) -> Result<()> {
        for buf in bufs {
            self.check_alignment(OpKind::Write, buf, offset)?;
        }
        self.write(bufs, offset)
    }

    fn sync_data(&self) -> Result<()> {
        let mut state = self.shared.begin_op(OpKind::Sync, &self.path, Some(self.generation))?;
        let mut content = locked(&self.content);
        if state.plan.sync_fails(&self.path) {
            content.fail_sync();
            return Err(io_error(OpKind::Sync, &self.path, "injected failure"));
        }
        content.sync();
        drop((state, content));
        self.record_transfer(self.unsynced_bytes.swap(0, Ordering::Relaxed));
        Ok(())
    }

    fn start_writeback(&self, _offset: u64, _len: u64) -> Result<()> {
        // Write-back gives no guarantee, and whether an unsynced sector survives a crash is random anyway.
        drop(self.shared.begin_op(OpKind::Open, &self.path, Some(self.generation))?);
        Ok(())
    }

    fn release_cache(&self, _offset: u64, _len: u64) -> Result<()> {
        drop(self.shared.begin_op(OpKind::Open, &self.path, Some(self.generation))?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.check_writable(OpKind::SetLen)?;
        let mut state = self.shared.begin_op(OpKind::SetLen, &self.path, Some(self.generation))?;
        let mut content = locked(&self.content);
        let pages_before = content.page_count();
        content.set_len(len, self.shared.track_unsynced);
        let freed = pages_before.saturating_sub(content.page_count());
        state.pages_used = state.pages_used.saturating_sub(freed);
        Ok(())
    }

    fn zero_range(&self, offset: u64, len: u64) -> Result<()> {
        let zeros = [0; ZERO_CHUNK_BYTES];
        let count = usize::try_from(len).unwrap_or(usize::MAX);
        let mut chunks: Vec<&[u8]> = vec![&zeros; count / ZERO_CHUNK_BYTES];
        chunks.push(&zeros[..count % ZERO_CHUNK_BYTES]);
        self.write(&chunks, offset)
    }

    fn punch_hole(&self, offset: u64, len: u64) -> Result<()> {
        self.check_writable(OpKind::PunchHole)?;
        let mut state = self.shared.begin_op(OpKind::PunchHole, &self.path, Some(self.generation))?;
        let mut content = locked(&self.content);
        let pages_before = content.page_count();
        content.punch_hole(offset, len, self.shared.track_unsynced);
        state.pages_used = state.pages_used.saturating_sub(pages_before - content.page_count());
        Ok(())
    }

    fn preallocate(&self, len: u64) -> Result<()> {
        let written = locked(&self.content).len();
        self.zero_range(written, len.saturating_sub(written))
    }

    fn len(&self) -> Result<u64> {
        drop(self.shared.begin_op(OpKind::Read, &self.path, Some(self.generation))?);
        Ok(locked(&self.content).len())
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> Result<()> {
        let read = self.read_at(buf, offset)?;
        if read < buf.len() {
            let (path, wanted) = (self.path.clone(), buf.len());
            return Err(DiskError::ShortRead { path, offset, requested: wanted, len: offset + read as u64 });
        }
        Ok(())
    }

    fn path(&self) -> &Path {
        &self.path
    }
}

#[derive(Debug)]
pub(super) struct FaultyLock {
    pub(super) shared: Arc<SharedDisk>,
    pub(super) path: PathBuf,
    pub(super) generation: u64,
}

impl DiskLock for FaultyLock {}

impl Drop for FaultyLock {
    fn drop(&mut self) {
        let mut state = self.shared.state();
        if state.generation == self.generation {
            state.locks.remove(&self.path);
        }
    }
}
