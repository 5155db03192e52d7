//! The content of one simulated file: the bytes that readers see, and the bytes that would survive a power
//! failure.
//!
//! Content is stored as sparse pages. The first write to a clean page saves its pre-image, and each write
//! records the sectors that it touches. A sync drops the pre-images. The cost of a sync therefore depends on
//! the amount written rather than on the file size, and a crash can treat each unsynced sector separately.

use std::collections::BTreeMap;

use super::seed::Seed;

/// Page size of the simulated page cache, in bytes.
pub(super) const PAGE: usize = 4096;
/// Sector size of the simulated device, in bytes: its unit of atomic writes.
pub(super) const SECTOR: usize = 512;
const _: () = assert!(PAGE == 8 * SECTOR, "the dirty sectors of a page must fit in a one-byte bitmap");

type Image = Box<[u8; PAGE]>;

/// A page's content before its unsynced writes. `image` is `None` if the page was all zeros or past the end
/// of the file.
#[derive(Debug, Default)]
struct Before {
    image: Option<Image>,
    /// Bitmap of the sectors written since the last sync.
    sectors: u8,
}

#[derive(Debug, Default)]
pub(super) struct Content {
    pages: BTreeMap<u64, Image>,
    /// Pre-images of the pages with unsynced writes.
    before: BTreeMap<u64, Before>,
    /// Pre-images of the pages whose sync failed. The page cache treats them as clean, but they never reached
    /// the device, which is why callers must stop (I3).
    lost: BTreeMap<u64, Before>,
    len: u64,
    durable_len: u64,
}

/// The part of one page that a byte range covers.
struct Span {
    page: u64,
    /// Offset of the first byte within the page.
    from: usize,
    /// Length in bytes.
    count: usize,
}

impl Content {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn pages(&self) -> u64 {
        self.pages.len() as u64
    }

    /// Returns the number of new pages that a write of `len` bytes at `offset` would allocate.
    pub(super) fn pages_added(&self, offset: u64, len: u64) -> u64 {
        if len == 0 {
            return 0;
        }
        let (first, last) = (offset / PAGE as u64, (offset + len - 1) / PAGE as u64);
        (last - first + 1) - self.pages.range(first..=last).count() as u64
    }

    pub(super) fn read(&self, buf: &mut [u8], offset: u64) -> usize {
        let there = self.len.saturating_sub(offset);
        let count = usize::try_from(there).unwrap_or(usize::MAX).min(buf.len());
        let mut done = 0;
        for span in spans(offset, count) {
            let target = &mut buf[done..done + span.count];
            match self.pages.get(&span.page) {
                Some(page) => target.copy_from_slice(&page[span.from..span.from + span.count]),
                None => target.fill(0),
            }
            done += span.count;
        }
        count
    }

    /// Writes `buf` at `offset`. `track_unsynced` is false if crashes are not simulated.
    pub(super) fn write(&mut self, buf: &[u8], offset: u64, track: bool) {
        if buf.is_empty() {
            return;
        }
        let mut done = 0;
        for span in spans(offset, buf.len()) {
            if track {
                self.remember(&span);
            }
            let page = self.pages.entry(span.page).or_insert_with(zero_page);
            page[span.from..span.from + span.count].copy_from_slice(&buf[done..done + span.count]);
            done += span.count;
        }
        self.len = self.len.max(offset + buf.len() as u64);
        if !track {
            self.durable_len = self.len;
        }
    }

    pub(super) fn set_len(&mut self, len: u64, track: bool) {
        if len < self.len {
            let keep = len.div_ceil(PAGE as u64);
            let cut: Vec<u64> = self.pages.range(keep..).map(|(&page, _)| page).collect();
            for page in cut {
                if track {
                    self.remember(&Span { page, from: 0, count: PAGE });
                }
                self.pages.remove(&page);
            }
            self.zero_after(len, track);
        }
        self.len = len;
        let behind = self.pages.range(len.div_ceil(PAGE as u64)..).next();
        assert!(behind.is_none(), "no page may remain past the end of a truncated file");
        if !track {
            self.durable_len = len;
        }
    }

    /// Zeros the rest of the last page, so that the bytes read as zeros if the file grows again.
    fn zero_after(&mut self, len: u64, track: bool) {
        let (page, from) = split(len);
        if from == 0 || !self.pages.contains_key(&page) {
            return;
        }
        if track {
            self.remember(&Span { page, from, count: PAGE - from });
        }
        if let Some(page) = self.pages.get_mut(&page) {
            page[from..].fill(0);
        }
    }

    fn remember(&mut self, span: &Span) {
        let before = match self.before.entry(span.page) {
            std::collections::btree_map::Entry::Occupied(entry) => entry.into_mut(),
            std::collections::btree_map::Entry::Vacant(entry) => {
                let lost = self.lost.remove(&span.page);
                let clean = || Before { image: self.pages.get(&span.page).cloned(), sectors: 0 };
                // Dirtiness is tracked per page, so the next successful sync also writes the sectors that a
                // failed sync left unwritten.
                entry.insert(lost.unwrap_or_else(clean))
            }
        };
        assert!(
            span.count > 0 && span.from + span.count <= PAGE,
            "a span must be non-empty and lie within one page"
        );
        let (first, last) = (span.from / SECTOR, (span.from + span.count - 1) / SECTOR);
        for sector in first..=last {
            before.sectors |= 1 << sector;
        }
    }

    /// Simulates a successful sync.
    pub(super) fn sync(&mut self) {
        self.before.clear();
        self.durable_len = self.len;
    }

    /// Simulates a failed sync: dirty pages are marked clean although they never reached the device.
    pub(super) fn fail_sync(&mut self) {
        for (page, before) in std::mem::take(&mut self.before) {
            self.lost.entry(page).or_insert(before);
        }
    }

    /// Simulates a power failure: each unsynced sector is kept, lost or torn.
    pub(super) fn crash(&mut self, seed: &mut Seed) {
        let live_len = self.len;
        let len = if live_len == self.durable_len {
            live_len
        } else {
            let (low, high) = (live_len.min(self.durable_len), live_len.max(self.durable_len));
            match seed.below(3) {
                0 => self.durable_len,
                1 => live_len,
                _ => low + seed.below(high - low + 1),
            }
        };
        for (page, before) in std::mem::take(&mut self.lost) {
            self.restore(page, &before, &mut |_| 0);
        }
        // Pick one mode for the entire crash, so that "everything was written" and "nothing was written" are
        // common outcomes.
        let mood = seed.below(4);
        for (page, before) in std::mem::take(&mut self.before) {
            self.restore(page, &before, &mut |seed_bytes| match mood {
                0 => 0,
                1 => seed_bytes,
                _ => match seed.below(8) {
                    0..=3 => 0,
                    4..=6 => seed_bytes,
                    _ => usize::try_from(seed.below(SECTOR as u64)).unwrap_or(0),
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
    fn restore(&mut self, page: u64, before: &Before, landed: &mut dyn FnMut(usize) -> usize) {
        let mut image = before.image.clone().unwrap_or_else(zero_page);
        let live = self.pages.remove(&page);
        for sector in 0..PAGE / SECTOR {
            let from = sector * SECTOR;
            let kept = if before.sectors & (1 << sector) == 0 { SECTOR } else { landed(SECTOR) };
            match &live {
                Some(live) => image[from..from + kept].copy_from_slice(&live[from..from + kept]),
                None => image[from..from + kept].fill(0),
            }
        }
        if image.iter().any(|&byte| byte != 0) {
            self.pages.insert(page, image);
        }
    }

    /// Simulates bit rot: readers see the flipped bit, and it survives crashes. Returns false if `offset` is
    /// past the end.
    pub(super) fn flip_bit(&mut self, offset: u64, bit: u8) -> bool {
        if offset >= self.len {
            return false;
        }
        let (page, at) = split(offset);
        let mask = 1_u8 << (bit % 8);
        self.pages.entry(page).or_insert_with(zero_page)[at] ^= mask;
        for images in [&mut self.before, &mut self.lost] {
            if let Some(image) = images.get_mut(&page).and_then(|before| before.image.as_mut()) {
                image[at] ^= mask;
            }
        }
        true
    }
}

fn zero_page() -> Image {
    Box::new([0; PAGE])
}

/// Splits a file offset into a page number and an offset within that page.
fn split(offset: u64) -> (u64, usize) {
    (offset / PAGE as u64, usize::try_from(offset % PAGE as u64).unwrap_or(0))
}

fn spans(offset: u64, len: usize) -> impl Iterator<Item = Span> {
    let mut done = 0;
    std::iter::from_fn(move || {
        if done == len {
            return None;
        }
        let (page, from) = split(offset + done as u64);
        let count = (PAGE - from).min(len - done);
        done += count;
        Some(Span { page, from, count })
    })
}
