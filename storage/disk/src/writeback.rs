//! A safe wrapper around `sync_file_range`, which no other crate provides.
//!
//! This and [`crate::kernel_clock`] contain the only `unsafe` code in this crate.

use std::io;
use std::os::fd::AsRawFd;

use rustix::io::Errno;

/// Starts writing the dirty pages of a range; they stay in the page cache.
pub(crate) fn start(file: &impl AsRawFd, offset: u64, len: u64) -> Result<(), Errno> {
    let (Ok(offset), Ok(len)) = (i64::try_from(offset), i64::try_from(len)) else { return Err(Errno::INVAL) };
    #[expect(unsafe_code, reason = "no crate offers a safe wrapper for this system call")]
    // SAFETY: the call takes integers only, and the borrow keeps the descriptor open until it returns.
    let status = unsafe { libc::sync_file_range(file.as_raw_fd(), offset, len, libc::SYNC_FILE_RANGE_WRITE) };
    match status {
        0 => Ok(()),
        _ => Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO)),
    }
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
        start(&file, 0, (PAGES * PAGE) as u64).unwrap();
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
        assert_eq!(start(&tempfile::tempfile().unwrap(), u64::MAX, 1), Err(Errno::INVAL));
    }
}
