//! `ReadBuffer`: the memory that a file read fills. Large buffers are reused, because zeroing a new one for
//! every read takes a tenth of the CPU time of a fetch.

use std::sync::Mutex;

use bytes::Bytes;
use disk::locked;

/// The size of every pooled buffer.
pub(crate) const POOLED_BYTES: usize = (1 << 20) + (8 << 10);
/// Shorter reads get a buffer of their own, so that a response holds at most four times its size in memory.
const MIN_POOLED_READ_BYTES: usize = POOLED_BYTES / 4;
/// Maximum number of unused buffers that the process keeps.
const MAX_FREE_BUFFERS: usize = 16;

/// The most recently used buffer is last, and is the most likely to be in the CPU cache.
static FREE_BUFFERS: Mutex<Vec<Vec<u8>>> = Mutex::new(Vec::new());

/// A buffer for one read. It can contain records from an earlier read of any partition, so the caller must
/// overwrite all of it before it calls [`ReadBuffer::freeze`].
pub(crate) struct ReadBuffer {
    memory: Vec<u8>,
    len: usize,
}

impl ReadBuffer {
    pub(crate) fn new(len: usize) -> Self {
        if !(MIN_POOLED_READ_BYTES..=POOLED_BYTES).contains(&len) {
            return Self { memory: vec![0; len], len };
        }
        let reused = locked(&FREE_BUFFERS).pop();
        Self { memory: reused.unwrap_or_else(|| vec![0; POOLED_BYTES]), len }
    }

    pub(crate) fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.memory[..self.len]
    }

    /// Returns the contents. The buffer is reused after the last slice of the result has been dropped.
    pub(crate) fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for ReadBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.memory[..self.len]
    }
}

impl Drop for ReadBuffer {
    fn drop(&mut self) {
        if self.memory.len() == POOLED_BYTES {
            let mut free = locked(&FREE_BUFFERS);
            if free.len() < MAX_FREE_BUFFERS {
                free.push(std::mem::take(&mut self.memory));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(len: usize, byte: u8) -> Bytes {
        let mut buffer = ReadBuffer::new(len);
        buffer.as_mut_slice().fill(byte);
        buffer.freeze()
    }

    #[test]
    fn later_reads_do_not_overwrite_a_slice_that_is_in_use() {
        let slice = filled(POOLED_BYTES, 1).slice(10..20);
        for len in [1, MIN_POOLED_READ_BYTES, POOLED_BYTES, POOLED_BYTES + 1, MIN_POOLED_READ_BYTES + 1] {
            assert_eq!(filled(len, 2), vec![2; len]);
        }
        assert_eq!(slice, [1; 10][..]);
    }

    #[test]
    fn number_of_unused_buffers_is_limited() {
        drop((0..2 * MAX_FREE_BUFFERS).map(|_| ReadBuffer::new(POOLED_BYTES)).collect::<Vec<_>>());
        assert!(locked(&FREE_BUFFERS).len() <= MAX_FREE_BUFFERS);
    }
}
