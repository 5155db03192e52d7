//! `OsFile`: the implementation of `DiskFile` on a file descriptor.

use std::cell::Cell;
use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
use rustix::io::{Errno, ReadWriteFlags, preadv2, pwritev};

use super::descriptor::{File, FileDescriptor};
use super::errors::{map_io_error, sync_error};
use crate::blocking_call::may_block;
use crate::scheduled_job::{current_pacing, next_request_len, write_back_at_end};
use crate::{
    AlignedBuf, DIRECT_ALIGN, DeviceRequest, DiskError, DiskFile, JobPacing, Result, locked, page_cache,
    saturating_usize,
};

/// Maximum number of buffers per vectored write: the kernel's `IOV_MAX`.
const IOV_MAX: usize = 1024;
/// The most bytes per write when zeroing a range.
const ZERO_CHUNK_BYTES: usize = 256 << 10;
const _: () =
    assert!(ZERO_CHUNK_BYTES.is_multiple_of(DIRECT_ALIGN), "zeroing must also work with direct I/O");
/// Since Linux 6.12, a read that may not wait still sends its request to the device, past any scheduler. A read above
/// this size therefore asks the page cache first.
const MAX_UNCHECKED_READ_BYTES: usize = 16 << 10;
/// A job that stays behind the kernel's read-ahead never waits, and reports its reads in parts of this size.
const MAX_UNREPORTED_BYTES: u64 = 1 << 20;

thread_local! {
    /// What the kernel has read ahead since this thread last waited. Reported without a wait, it would look like a fast request.
    static UNREPORTED_BYTES: Cell<u64> = const { Cell::new(0) };
}

#[derive(Debug)]
pub(super) struct OsFile {
    descriptor: Arc<FileDescriptor>,
    path: PathBuf,
    direct: bool,
}

impl OsFile {
    pub(super) fn new(file: File, path: &Path, direct: bool) -> Self {
        Self { descriptor: Arc::new(FileDescriptor::new(file)), path: path.to_path_buf(), direct }
    }

    /// Reads one request at a time, and reports what the device has to read for it.
    fn read_paced(&self, buf: &mut [u8], offset: u64, pacing: &dyn JobPacing) -> Result<usize> {
        let mut done = 0;
        while done < buf.len() {
            let (end, started) = (done + next_request_len(pacing, buf.len() - done), Instant::now());
            let requested_before = page_cache::bytes_read_by_thread();
            if !self.direct {
                done += self.read_cached(&mut buf[done..end], offset + done as u64)?;
            }
            let read = self.read_blocking(&mut buf[done..end], offset + done as u64)?;
            let bytes = match page_cache::bytes_read_by_thread() {
                0 => read as u64,
                requested => requested - requested_before + UNREPORTED_BYTES.take(),
            };
            if read > 0 || bytes >= MAX_UNREPORTED_BYTES {
                pacing.record(DeviceRequest { bytes, latency: started.elapsed() });
            } else {
                UNREPORTED_BYTES.set(bytes);
            }
            done += read;
            if done < end {
                break;
            }
        }
        Ok(done)
    }

    fn read_blocking(&self, buf: &mut [u8], offset: u64) -> Result<usize> {
        let mut done = 0;
        while done < buf.len() {
            match may_block(|| self.descriptor.file.read_at(&mut buf[done..], offset + done as u64)) {
                Ok(0) => break,
                Ok(read) => done += read,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(self.map_io_error("pread", error)),
            }
            // A direct read that stops within a block has reached the end of the file; the next read would be
            // misaligned.
            if self.direct && !done.is_multiple_of(DIRECT_ALIGN) {
                break;
            }
        }
        Ok(done)
    }

    /// Reads as far as the page cache has the bytes, and returns their number.
    fn read_cached(&self, buf: &mut [u8], offset: u64) -> Result<usize> {
        let mut done = 0;
        while done < buf.len() {
            let mut rest = [IoSliceMut::new(&mut buf[done..])];
            match preadv2(&self.descriptor.file, &mut rest, offset + done as u64, ReadWriteFlags::NOWAIT) {
                // Either the end of the file or an uncached page: some kernels return 0 for both.
                Ok(0) => break,
                Ok(read) => done += read,
                Err(Errno::INTR) => {}
                // The kernel or the filesystem does not support the flag, so any read may have to wait.
                Err(Errno::AGAIN | Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => break,
                Err(error) => return Err(self.map_io_error("preadv2", error.into())),
            }
        }
        Ok(done)
    }

    /// Runs a write of `len` bytes. Reports it if it goes to the device, and otherwise notes the dirty pages.
    fn track_write(&self, offset: u64, len: usize, write: impl FnOnce() -> Result<()>) -> Result<()> {
        if !self.direct {
            write()?;
            locked(&self.descriptor.dirty).add(offset..offset + len as u64);
            write_back_at_end(&self.descriptor);
            return Ok(());
        }
        let Some(pacing) = current_pacing() else { return write() };
        let started = Instant::now();
        write().inspect(|()| pacing.record(DeviceRequest { bytes: len as u64, latency: started.elapsed() }))
    }

    fn write_all(&self, buf: &[u8], offset: u64) -> Result<()> {
        let mut done = 0;
        while done < buf.len() {
            match may_block(|| self.descriptor.file.write_at(&buf[done..], offset + done as u64)) {
                Ok(0) => return Err(self.map_io_error("pwrite", ErrorKind::WriteZero.into())),
                Ok(written) => done += written,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(self.write_error(error, is_aligned(buf, offset))),
            }
        }
        Ok(())
    }

    fn write_all_vectored(&self, bufs: &[&[u8]], offset: u64) -> Result<()> {
        let mut slices: Vec<IoSlice<'_>> = bufs.iter().map(|buf| IoSlice::new(buf)).collect();
        let mut rest = slices.as_mut_slice();
        // Skip empty buffers at the front, which would look like a write of zero bytes.
        IoSlice::advance_slices(&mut rest, 0);
        let mut position = offset;
        while !rest.is_empty() {
            let group = &rest[..rest.len().min(IOV_MAX)];
            match may_block(|| pwritev(&self.descriptor.file, group, position)) {
                Ok(0) => return Err(self.map_io_error("pwritev", ErrorKind::WriteZero.into())),
                Ok(written) => {
                    position += written as u64;
                    IoSlice::advance_slices(&mut rest, written);
                }
                Err(Errno::INTR) => {}
                Err(error) => {
                    let aligned = bufs.iter().all(|buf| is_aligned(buf, offset));
                    return Err(self.write_error(error.into(), aligned));
                }
            }
        }
        let length: usize = bufs.iter().map(|buf| buf.len()).sum();
        assert_eq!(position, offset + length as u64, "all bytes must have been written");
        Ok(())
    }

    fn write_zeros(&self, offset: u64, len: u64) -> Result<()> {
        if len == 0 {
            return Ok(());
        }
        match may_block(|| fallocate(&self.descriptor.file, FallocateFlags::empty(), offset, len)) {
            // `fallocate` is only a hint to allocate contiguous blocks. The zeros written below are what
            // matters.
            Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INTR) => {}
            Err(error) => return Err(self.map_io_error("fallocate", error.into())),
        }
        let chunk = usize::try_from(len).unwrap_or(ZERO_CHUNK_BYTES).min(ZERO_CHUNK_BYTES);
        let zeros = AlignedBuf::zeroed(chunk);
        let mut position = offset;
        let end = offset + len;
        while position < end {
            let count = saturating_usize(end - position).min(chunk);
            let count = current_pacing().map_or(count, |pacing| next_request_len(&*pacing, count));
            self.write_at(&zeros.as_slice()[..count], position)?;
            position += count as u64;
        }
        assert_eq!(position, end, "the entire range must have been zeroed");
        Ok(())
    }

    fn map_io_error(&self, operation: &'static str, error: io::Error) -> DiskError {
        map_io_error(operation, &self.path, error)
    }

    fn write_error(&self, error: io::Error, aligned: bool) -> DiskError {
        if self.direct && aligned && error.raw_os_error() == Some(Errno::INVAL.raw_os_error()) {
            return DiskError::DirectIoUnsupported { path: self.path.clone() };
        }
        self.map_io_error("pwrite", error)
    }
}

impl DiskFile for OsFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize> {
        match current_pacing() {
            Some(pacing) => self.read_paced(buf, offset, &*pacing),
            None => self.read_blocking(buf, offset),
        }
    }

    fn read_nowait(&self, buf: &mut [u8], offset: u64) -> Result<bool> {
        if buf.len() > MAX_UNCHECKED_READ_BYTES
            && page_cache::has_uncached_pages(&self.descriptor.file, offset, buf.len() as u64)
        {
            return Ok(false);
        }
        Ok(self.read_cached(buf, offset)? == buf.len())
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> Result<()> {
        self.track_write(offset, buf.len(), || self.write_all(buf, offset))
    }

    fn write_vectored_at(&self, bufs: &[&[u8]], offset: u64) -> Result<()> {
        let len = bufs.iter().map(|buf| buf.len()).sum();
        self.track_write(offset, len, || self.write_all_vectored(bufs, offset))
    }

    fn sync_data(&self) -> Result<()> {
        self.descriptor.sync_data().map_err(|error| sync_error(crate::SYNC_FILE, &self.path, error))
    }

    fn start_writeback(&self, offset: u64, len: u64) -> Result<()> {
        // A length of 0 would mean the whole file.
        if len == 0 {
            return Ok(());
        }
        if let Some(pacing) = current_pacing() {
            self.descriptor.write_back(&*pacing, 0);
            return Ok(());
        }
        match may_block(|| page_cache::start_writeback(&self.descriptor.file, offset, len)) {
            Ok(()) | Err(Errno::NOSYS | Errno::OPNOTSUPP) => Ok(()),
            Err(error) => Err(self.map_io_error("sync_file_range", error.into())),
        }
    }

    fn release_cache(&self, offset: u64, len: u64) -> Result<()> {
        // Linux starts write-back of dirty pages and drops clean ones (mm/fadvise.c).
        let Some(len) = NonZeroU64::new(len) else { return Ok(()) };
        match may_block(|| fadvise(&self.descriptor.file, offset, Some(len), Advice::DontNeed)) {
            Ok(()) | Err(Errno::NOSYS | Errno::OPNOTSUPP) => Ok(()),
            Err(error) => Err(self.map_io_error("fadvise", error.into())),
        }
    }

    fn set_len(&self, len: u64) -> Result<()> {
        may_block(|| self.descriptor.file.set_len(len)).map_err(|error| self.map_io_error("ftruncate", error))
    }

    fn zero_range(&self, offset: u64, len: u64) -> Result<()> {
        self.write_zeros(offset, len)
    }

    fn punch_hole(&self, offset: u64, len: u64) -> Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        if len == 0 {
            return Ok(());
        }
        rustix::io::retry_on_intr(|| may_block(|| fallocate(&self.descriptor.file, flags, offset, len)))
            .map_err(|error| self.map_io_error("punch a hole into", error.into()))
    }

    fn preallocate(&self, len: u64) -> Result<()> {
        loop {
            match may_block(|| fallocate(&self.descriptor.file, FallocateFlags::empty(), 0, len)) {
                Ok(()) => return Ok(()),
                Err(Errno::INTR) => {}
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                    let written = self.len()?;
                    return self.write_zeros(written, len.saturating_sub(written));
                }
                Err(error) => return Err(self.map_io_error("fallocate", error.into())),
            }
        }
    }

    fn len(&self) -> Result<u64> {
        Ok(may_block(|| self.descriptor.file.metadata())
            .map_err(|error| self.map_io_error("fstat", error))?
            .len())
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

fn is_aligned(buf: &[u8], offset: u64) -> bool {
    buf.as_ptr().align_offset(DIRECT_ALIGN) == 0
        && buf.len().is_multiple_of(DIRECT_ALIGN)
        && offset.is_multiple_of(DIRECT_ALIGN as u64)
}
