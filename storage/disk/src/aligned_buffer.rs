//! A growable byte buffer that is aligned for direct I/O.

use crate::DIRECT_ALIGN;

/// A byte buffer whose content starts at a multiple of [`DIRECT_ALIGN`] in memory.
///
/// It is a `Vec` with some unused bytes at the front, so it needs no `unsafe`; growing it copies the content.
#[derive(Debug)]
pub struct AlignedBuf {
    /// Zeroed storage of `capacity + DIRECT_ALIGN` bytes; never resized in place, because that could move it.
    storage: Vec<u8>,
    /// Index of the first aligned byte in `storage`.
    start: usize,
    len: usize,
    capacity: usize,
}

impl AlignedBuf {
    /// Creates an empty buffer that can hold `capacity` bytes.
    #[must_use]
    pub fn with_capacity(capacity: usize) -> Self {
        let storage = vec![0; capacity.saturating_add(DIRECT_ALIGN)];
        let start = storage.as_ptr().align_offset(DIRECT_ALIGN);
        assert!(start < DIRECT_ALIGN, "a byte pointer must be alignable");
        Self { storage, start, len: 0, capacity }
    }

    /// Creates a buffer of `len` zero bytes, for use as a read target.
    #[must_use]
    pub fn zeroed(len: usize) -> Self {
        let mut buf = Self::with_capacity(len);
        buf.len = len;
        buf
    }

    /// Returns the length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns true if the buffer is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of bytes that fit without reallocating.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Clears the buffer but keeps its allocation.
    pub fn clear(&mut self) {
        self.len = 0;
    }

    /// Truncates the buffer to `len` bytes. Has no effect if it is already shorter.
    pub fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// Appends bytes, growing if needed.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        let end = self.start + self.len;
        self.storage[end..end + bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    /// Appends `count` zeros.
    pub fn extend_zeros(&mut self, count: usize) {
        self.reserve(count);
        let end = self.start + self.len;
        self.storage[end..end + count].fill(0);
        self.len += count;
    }

    /// Appends zeros up to the next multiple of `align`, which must not be 0.
    pub fn pad_to(&mut self, align: usize) {
        assert!(align > 0, "the alignment must not be 0");
        let padded = self.len.next_multiple_of(align);
        self.extend_zeros(padded - self.len);
    }

    /// Returns the content. Its first byte is aligned.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.storage[self.start..self.start + self.len]
    }

    /// Returns the content as a mutable slice.
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.storage[self.start..self.start + self.len]
    }

    fn reserve(&mut self, additional: usize) {
        let required = self.len + additional;
        if required <= self.capacity {
            return;
        }
        let mut grown = Self::with_capacity(required.max(self.capacity * 2));
        grown.storage[grown.start..grown.start + self.len].copy_from_slice(self.as_slice());
        grown.len = self.len;
        *self = grown;
        assert!(required <= self.capacity, "the grown buffer must have the required capacity");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_aligned(buf: &AlignedBuf) -> bool {
        buf.as_slice().as_ptr().align_offset(DIRECT_ALIGN) == 0
    }

    #[test]
    fn content_survives_growth_and_stays_aligned() {
        let mut buf = AlignedBuf::with_capacity(8);
        let mut model = Vec::new();
        for i in 0..200_u8 {
            let chunk = vec![i; usize::from(i)];
            buf.extend_from_slice(&chunk);
            model.extend_from_slice(&chunk);
            assert!(is_aligned(&buf));
            assert_eq!(buf.as_slice(), model);
        }
    }

    #[test]
    fn padding_is_zero_even_over_old_content() {
        let mut buf = AlignedBuf::with_capacity(64);
        buf.extend_from_slice(&[7; 64]);
        buf.clear();
        buf.extend_from_slice(b"abc");
        buf.pad_to(32);
        assert_eq!(buf.len(), 32);
        assert!(buf.as_slice()[3..].iter().all(|&byte| byte == 0));
        buf.pad_to(32);
        assert_eq!(buf.len(), 32);
    }
}
