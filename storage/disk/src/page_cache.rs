//! Safe wrappers around `sync_file_range`, `cachestat` and `getrusage`, which no other crate provides.
//!
//! This and [`crate::kernel_clock`] contain the only `unsafe` code in this crate.

use std::io;
use std::os::fd::AsRawFd;

use rustix::io::Errno;

/// The number of `cachestat`, which is the same on all supported architectures.
const SYS_CACHESTAT: libc::c_long = 451;

/// Starts writing the dirty pages of a range; they stay in the page cache.
pub(crate) fn start_writeback(file: &impl AsRawFd, offset: u64, len: u64) -> Result<(), Errno> {
    sync_file_range(file, offset, len, libc::SYNC_FILE_RANGE_WRITE)
}

/// Like [`start_writeback`], but waits for the device. The next fsync no longer reports an error that this returns.
pub(crate) fn write_back(file: &impl AsRawFd, offset: u64, len: u64) -> Result<(), Errno> {
    sync_file_range(file, offset, len, libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER)
}

fn sync_file_range(file: &impl AsRawFd, offset: u64, len: u64, flags: libc::c_uint) -> Result<(), Errno> {
    let (Ok(offset), Ok(len)) = (i64::try_from(offset), i64::try_from(len)) else { return Err(Errno::INVAL) };
    #[expect(unsafe_code, reason = "no crate offers a safe wrapper for this system call")]
    // SAFETY: the call takes integers only, and the borrow keeps the descriptor open until it returns.
    let status = unsafe { libc::sync_file_range(file.as_raw_fd(), offset, len, flags) };
    match status {
        0 => Ok(()),
        _ => Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO)),
    }
}

/// Returns true if a part of the range is known not to be in the page cache. Kernels before 6.5 cannot tell.
pub(crate) fn has_uncached_pages(file: &impl AsRawFd, offset: u64, len: u64) -> bool {
    // The first of the five counters is that of the cached pages.
    let (range, mut counters) = ([offset, len], [0u64; 5]);
    #[expect(unsafe_code, reason = "no crate offers a safe wrapper for this system call")]
    // SAFETY: the arrays have the layouts of `cachestat_range` and `cachestat`, and outlive the call.
    let status =
        unsafe { libc::syscall(SYS_CACHESTAT, file.as_raw_fd(), range.as_ptr(), counters.as_mut_ptr(), 0) };
    let page_bytes = rustix::param::page_size() as u64;
    status == 0 && counters[0] < (offset + len).div_ceil(page_bytes) - offset / page_bytes
}

/// Returns the bytes that this thread has requested from devices, including the kernel's read-ahead. It stays at 0
/// without the kernel's I/O accounting.
pub(crate) fn bytes_read_by_thread() -> u64 {
    #[expect(unsafe_code, reason = "no crate offers a safe wrapper for this system call")]
    // SAFETY: `rusage` consists of integers, for which zeros are valid, and it outlives the call.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage);
        usage
    };
    u64::try_from(usage.ru_inblock).unwrap_or(0) * 512
}

#[cfg(test)]
mod tests {
    use std::io::{IoSliceMut, Write};

    use rustix::io::{ReadWriteFlags, preadv2};

    use super::*;

    const PAGE: usize = 4096;
    const PAGES: usize = 512;

    #[test]
    fn writeback_keeps_clean_pages_in_page_cache() {
        let mut file = tempfile::tempfile().unwrap();
        // The reads below must not trigger read-ahead.
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random).unwrap();
        file.write_all(&vec![7; PAGES * PAGE]).unwrap();
        file.sync_data().unwrap();
        start_writeback(&file, 0, (PAGES * PAGE) as u64).unwrap();
        let is_cached = |page: &usize| {
            let mut byte = [0; 1];
            let (mut buffers, offset) = ([IoSliceMut::new(&mut byte)], (page * PAGE) as u64);
            match preadv2(&file, &mut buffers, offset, ReadWriteFlags::NOWAIT) {
                // If the filesystem does not support non-blocking reads, assume that the page is cached.
                Ok(_) | Err(Errno::OPNOTSUPP | Errno::INVAL) => true,
                Err(_) => false,
            }
        };
        assert_eq!((0..PAGES).filter(is_cached).count(), PAGES);
    }

    #[test]
    fn out_of_range_offset_is_rejected() {
        assert_eq!(start_writeback(&tempfile::tempfile().unwrap(), u64::MAX, 1), Err(Errno::INVAL));
    }
}
