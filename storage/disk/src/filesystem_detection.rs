//! Detects filesystems that behave differently from ext4 and xfs.

use std::path::Path;

use crate::{Disk, OpenOptions, Result};

/// Returns a warning about running a broker on the filesystem type with this `statfs` magic number, if there
/// is one.
///
/// The magic numbers come from linux/magic.h and the sources of ZFS, bcachefs, Lustre and VirtualBox.
pub(crate) fn warning_for_type(magic: u64) -> Option<&'static str> {
    const COPY_ON_WRITE: &str = "the filesystem is copy-on-write, so the write-ahead log needs free space each time it reuses a \
         file and stalls when there is none; keep filesystem snapshots short-lived";
    const NETWORK: &str = "the filesystem is on the network, so two hosts may not be prevented from using the same data \
         directory, and every acknowledgement waits for the file server";
    const NO_LINKS: &str = "the filesystem does not support hard links, so large batches are written twice";
    match magic {
        0x9123_683e | 0x2fc1_2fc1 | 0xca45_1a4e => Some(COPY_ON_WRITE),
        0x6969 | 0x0bd0_0bd0 | 0x517b | 0xff53_4d42 | 0xfe53_4d42 => Some(NETWORK),
        0x2011_bab0 | 0x4d44 | 0x786f_4256 => Some(NO_LINKS),
        _ => None,
    }
}

/// Returns true if `dir` supports both hard links and [holes](crate::DiskFile::punch_hole). Probes with a temporary file.
///
/// # Errors
/// Returns the disk error if the temporary file cannot be created or removed.
pub fn supports_links_and_holes(disk: &dyn Disk, dir: &Path) -> Result<bool> {
    let (file, link) = (dir.join("links.tmp"), dir.join("links-2.tmp"));
    // A process that was killed during this probe may have left the link behind.
    drop(disk.remove(&link));
    let probe = disk.open(&file, OpenOptions { create: true, write: true, ..OpenOptions::default() })?;
    let punched = probe.punch_hole(0, crate::DIRECT_ALIGN as u64);
    drop(probe);
    let linked = disk.hard_link(&file, &link).is_ok() && disk.link_count(&file).is_ok_and(|count| count == 2);
    drop(disk.remove(&link));
    disk.remove(&file)?;
    Ok(linked && punched.err().is_none_or(|error| error.is_resource_exhausted()))
}
