//! The content of one simulated file: the bytes that readers see, and the bytes that would survive a power
//! failure.
//!
//! Content is stored as sparse pages. The first write to a clean page saves its pre-image, and each write
//! records the sectors that it touches. A sync drops the pre-images. The cost of a sync therefore depends on
//! the amount written rather than on the file size, and a crash can treat each unsynced sector separately.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use super::rng::SplitMix64;

/// Page size of the simulated page cache, in bytes.
pub(super) const PAGE_SIZE: usize = 4096;
/// Sector size of the simulated device, in bytes: its unit of atomic writes.
pub(super) const SECTOR_SIZE: usize = 512;
const _: () =
    assert!(PAGE_SIZE == 8 * SECTOR_SIZE, "the dirty sectors of a page must fit in a one-byte bitmap");

/// A page that is copied on write, so that preallocated files share one page of zeros.
type PageData = Arc<[u8; PAGE_SIZE]>;

/// A page's content before its unsynced writes. `image` is `None` if the page was all zeros or past the end
/// of the file.
#[derive(Debug, Default)]
struct PageBeforeUnsyncedWrites {
    image: Option<PageData>,
    /// Bitmap of the sectors written since the last sync.
    dirty_sectors: u8,
}

#[derive(Debug, Default)]
pub(super) struct FileContent {
    pages: BTreeMap<u64, PageData>,
    /// Pre-images of the pages with unsynced writes.
    dirty: BTreeMap<u64, PageBeforeUnsyncedWrites>,
    /// Pre-images of the pages whose sync failed. The page cache treats them as clean, but they never reached
    /// the device, which is why callers must stop (I3).
    lost: BTreeMap<u64, PageBeforeUnsyncedWrites>,
    len: u64,
    durable_len: u64,
}

/// The part of one page that a byte range covers.
struct PageSpan {
    page: u64,
    /// Offset of the first byte within the page.
    start: usize,
    /// Length in bytes.
    count: usize,
}

impl FileContent {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn page_count(&self) -> u64 {
        self.pages.len() as u64
    }

    /// Returns the number of new pages that a write of `len` bytes at `offset` would allocate.
    pub(super) fn pages_added(&self, offset: u64, len: u64) -> u64 {
        if len == 0 {
            return 0;
        }
        let (first, last) = (offset / PAGE_SIZE as u64, (offset + len - 1) / PAGE_SIZE as u64);
        (last - first + 1) - self.pages.range(first..=last).count() as u64
    }

    pub(super) fn read(&self, buf: &mut [u8], offset: u64) -> usize {
        let available = self.len.saturating_sub(offset);
        let count = usize::try_from(available).unwrap_or(usize::MAX).min(buf.len());
        let mut done = 0;
        for span in spans(offset, count) {
            let target = &mut buf[done..done + span.count];
            match self.pages.get(&span.page) {
                Some(page) => target.copy_from_slice(&page[span.start..span.start + span.count]),
                None => target.fill(0),
            }
            done += span.count;
        }
        count
    }

    /// Writes `buf` at `offset`. `track_unsynced` is false if crashes are not simulated.
    pub(super) fn write(&mut self, buf: &[u8], offset: u64, track_unsynced: bool) {
        if buf.is_empty() {
            return;
        }
        let mut done = 0;
        for span in spans(offset, buf.len()) {
            if track_unsynced {
                self.mark_dirty(&span);
            }
            let page = self.pages.entry(span.page).or_insert_with(zero_page);
            let (range, bytes) = (span.start..span.start + span.count, &buf[done..done + span.count]);
            if page[range.clone()] != *bytes {
                Arc::make_mut(page)[range].copy_from_slice(bytes);
            }
            done += span.count;
        }
        self.len = self.len.max(offset + buf.len() as u64);
        if !track_unsynced {
            self.durable_len = self.len;
        }
    }

    pub(super) fn set_len(&mut self, len: u64, track_unsynced: bool) {
        if len < self.len {
            let kept_pages = len.div_ceil(PAGE_SIZE as u64);
            let truncated: Vec<u64> = self.pages.range(kept_pages..).map(|(&page, _)| page).collect();
            for page in truncated {
                if track_unsynced {
                    self.mark_dirty(&PageSpan { page, start: 0, count: PAGE_SIZE });
                }
                self.pages.remove(&page);
            }
            self.zero_after(len, track_unsynced);
        }
        self.len = len;
        let past_end = self.pages.range(len.div_ceil(PAGE_SIZE as u64)..).next();
        assert!(past_end.is_none(), "no page may remain past the end of a truncated file");
        if !track_unsynced {
            self.durable_len = len;
        }
    }

    /// Zeros a range within the file, and frees the pages that it covers entirely.
    pub(super) fn punch_hole(&mut self, offset: u64, len: u64, track_unsynced: bool) {
        for span in spans(offset, crate::saturating_usize(len.min(self.len.saturating_sub(offset)))) {
            if track_unsynced && self.pages.contains_key(&span.page) {
                self.mark_dirty(&span);
            }
            if span.count == PAGE_SIZE {
                self.pages.remove(&span.page);
            } else if let Some(page) = self.pages.get_mut(&span.page) {
                Arc::make_mut(page)[span.start..span.start + span.count].fill(0);
            }
        }
    }

    /// Zeros the rest of the last page, so that the bytes read as zeros if the file grows again.
    fn zero_after(&mut self, len: u64, track_unsynced: bool) {
        let (page, start) = split_offset(len);
        if start == 0 || !self.pages.contains_key(&page) {
            return;
        }
        if track_unsynced {
            self.mark_dirty(&PageSpan { page, start, count: PAGE_SIZE - start });
        }
        if let Some(page) = self.pages.get_mut(&page) {
            Arc::make_mut(page)[start..].fill(0);
        }
    }

    fn mark_dirty(&mut self, span: &PageSpan) {
        let pre_image = match self.dirty.entry(span.page) {
            std::collections::btree_map::Entry::Occupied(entry) => entry.into_mut(),
            std::collections::btree_map::Entry::Vacant(entry) => {
                let lost = self.lost.remove(&span.page);
                let clean = || PageBeforeUnsyncedWrites {
                    image: self.pages.get(&span.page).cloned(),
                    dirty_sectors: 0,
                };
                // Dirtiness is tracked per page, so the next successful sync also writes the sectors that a
                // failed sync left unwritten.
                entry.insert(lost.unwrap_or_else(clean))
            }
        };
        assert!(
            span.count > 0 && span.start + span.count <= PAGE_SIZE,
            "a span must be non-empty and lie within one page"
        );
        let (first, last) = (span.start / SECTOR_SIZE, (span.start + span.count - 1) / SECTOR_SIZE);
        for sector in first..=last {
            pre_image.dirty_sectors |= 1 << sector;
        }
    }

    /// Simulates a successful sync.
    pub(super) fn sync(&mut self) {
        self.dirty.clear();
        self.durable_len = self.len;
    }

    /// Simulates a failed sync: dirty pages are marked clean although they never reached the device.
    pub(super) fn fail_sync(&mut self) {
        for (page, pre_image) in std::mem::take(&mut self.dirty) {
            self.lost.entry(page).or_insert(pre_image);
        }
    }

    /// Simulates a power failure: each unsynced sector is kept, lost, or torn at a multiple of
    /// `atomic_bytes`.
    pub(super) fn crash(&mut self, rng: &mut SplitMix64, atomic_bytes: usize) {
        let live_len = self.len;
        let len = if live_len == self.durable_len {
            live_len
        } else {
            let (low, high) = (live_len.min(self.durable_len), live_len.max(self.durable_len));
            match rng.next_below(3) {
                0 => self.durable_len,
                1 => live_len,
                _ => low + rng.next_below(high - low + 1),
            }
        };
        for (page, pre_image) in std::mem::take(&mut self.lost) {
            self.restore(page, &pre_image, &mut |_| 0);
        }
        // Pick one mode for the entire crash, so that "everything was written" and "nothing was written" are
        // common outcomes.
        let crash_mode = rng.next_below(4);
        for (page, pre_image) in std::mem::take(&mut self.dirty) {
            self.restore(page, &pre_image, &mut |sector_len| match crash_mode {
                0 => 0,
                1 => sector_len,
                _ => match rng.next_below(8) {
                    0..=3 => 0,
                    4..=6 => sector_len,
                    _ => {
                        usize::try_from(rng.next_below(SECTOR_SIZE as u64)).unwrap_or(0) & !(atomic_bytes - 1)
                    }
                },
            });
        }
        // Pages past the new end may have been restored. Remove them so that they read as zeros if the file
        // grows again.
        self.len = u64::MAX;
        self.set_len(len, false);
    }

    /// Restores a page's pre-image, except for the first `persisted_len(SECTOR_SIZE)` bytes of each dirty
    /// sector.
    fn restore(
        &mut self,
        page: u64,
        pre_image: &PageBeforeUnsyncedWrites,
        persisted_len: &mut dyn FnMut(usize) -> usize,
    ) {
        let mut image = *pre_image.image.clone().unwrap_or_else(zero_page);
        let live = self.pages.remove(&page);
        for sector in 0..PAGE_SIZE / SECTOR_SIZE {
            let start = sector * SECTOR_SIZE;
            let kept = if pre_image.dirty_sectors & (1 << sector) == 0 {
                SECTOR_SIZE
            } else {
                persisted_len(SECTOR_SIZE)
            };
            match &live {
                Some(live) => image[start..start + kept].copy_from_slice(&live[start..start + kept]),
                None => image[start..start + kept].fill(0),
            }
        }
        if image.iter().any(|&byte| byte != 0) {
            self.pages.insert(page, Arc::new(image));
        }
    }

    /// Simulates bit rot: readers see the flipped bit, and it survives crashes. Returns false if `offset` is
    /// past the end.
    pub(super) fn flip_bit(&mut self, offset: u64, bit: u8) -> bool {
        if offset >= self.len {
            return false;
        }
        let (page, index) = split_offset(offset);
        let mask = 1_u8 << (bit % 8);
        Arc::make_mut(self.pages.entry(page).or_insert_with(zero_page))[index] ^= mask;
        for images in [&mut self.dirty, &mut self.lost] {
            if let Some(image) = images.get_mut(&page).and_then(|pre_image| pre_image.image.as_mut()) {
                Arc::make_mut(image)[index] ^= mask;
            }
        }
        true
    }
}

fn zero_page() -> PageData {
    static ZEROS: LazyLock<PageData> = LazyLock::new(|| Arc::new([0; PAGE_SIZE]));
    ZEROS.clone()
}

/// Splits a file offset into a page number and an offset within that page.
fn split_offset(offset: u64) -> (u64, usize) {
    (offset / PAGE_SIZE as u64, usize::try_from(offset % PAGE_SIZE as u64).unwrap_or(0))
}

fn spans(offset: u64, len: usize) -> impl Iterator<Item = PageSpan> {
    let mut done = 0;
    std::iter::from_fn(move || {
        if done == len {
            return None;
        }
        let (page, start) = split_offset(offset + done as u64);
        let count = (PAGE_SIZE - start).min(len - done);
        done += count;
        Some(PageSpan { page, start, count })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeroed_pages_share_memory_until_they_are_written() {
        let mut file = FileContent::default();
        file.write(&[0; 3 * PAGE_SIZE], 0, true);
        file.write(&[7], 0, true);
        assert!(Arc::ptr_eq(&file.pages[&1], &file.pages[&2]));
        assert_eq!((file.pages[&0][0], file.pages[&1][0], file.page_count()), (7, 0, 3));
    }
}
