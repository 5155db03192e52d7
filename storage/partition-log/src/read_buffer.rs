//! `ReadBuffer`: the memory that a file read fills. Large buffers are reused, because zeroing a new one for
//! every read would take a tenth of the CPU time of a fetch.

use std::sync::Mutex;

use bytes::Bytes;
use disk::locked;

/// The size of every pooled buffer.
pub(crate) const POOLED_BUFFER_BYTES: usize = (1 << 20) + (72 << 10);
/// Shorter reads get a buffer of their own, so that a buffer is at most about twice as large as its read.
const MIN_POOLED_READ_BYTES: usize = 1 << 19;
/// Maximum number of unused buffers in a pool.
const MAX_FREE_BUFFERS: usize = 16;

/// The pool that all logs of the process share.
pub(crate) static READ_BUFFERS: ReadBufferPool = ReadBufferPool::new();

/// Returns the memory of the unused buffers that the process keeps for later reads.
#[must_use]
pub fn pooled_read_buffer_bytes() -> usize {
    locked(&READ_BUFFERS.free).len() * POOLED_BUFFER_BYTES
}

/// Keeps unused buffers for later reads.
pub(crate) struct ReadBufferPool {
    /// The most recently used buffer is last, and is the most likely to be in the CPU cache.
    free: Mutex<Vec<Vec<u8>>>,
}

impl ReadBufferPool {
    const fn new() -> Self {
        Self { free: Mutex::new(Vec::new()) }
    }

    /// Returns a buffer of `len` bytes. It can contain records from an earlier read of any partition, so the
    /// caller must overwrite all of it before calling [`ReadBuffer::freeze`].
    pub(crate) fn take(&'static self, len: usize) -> ReadBuffer {
        if !(MIN_POOLED_READ_BYTES..=POOLED_BUFFER_BYTES).contains(&len) {
            return ReadBuffer { memory: vec![0; len], len, pool: None };
        }
        let reused = locked(&self.free).pop();
        ReadBuffer { memory: reused.unwrap_or_else(|| vec![0; POOLED_BUFFER_BYTES]), len, pool: Some(self) }
    }
}

/// A buffer for one read.
pub(crate) struct ReadBuffer {
    memory: Vec<u8>,
    len: usize,
    /// The pool to which the memory returns.
    pool: Option<&'static ReadBufferPool>,
}

impl ReadBuffer {
    pub(crate) fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.memory[..self.len]
    }

    /// Returns the contents. The memory is reused after the last slice of the result has been dropped.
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
        let Some(pool) = self.pool else { return };
        let mut free = locked(&pool.free);
        if free.len() < MAX_FREE_BUFFERS {
            free.push(std::mem::take(&mut self.memory));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_reused_only_after_its_last_slice_is_dropped() {
        static POOL: ReadBufferPool = ReadBufferPool::new();
        let mut buffer = POOL.take(POOLED_BUFFER_BYTES);
        buffer.as_mut_slice()[0] = 7;
        let slice = buffer.freeze().slice(..1);
        assert!(locked(&POOL.free).is_empty());
        drop(slice);
        let reused = POOL.take(MIN_POOLED_READ_BYTES).freeze();
        assert_eq!((reused[0], reused.len()), (7, MIN_POOLED_READ_BYTES));
    }

    #[test]
    fn pool_keeps_a_limited_number_of_buffers_of_one_size() {
        static POOL: ReadBufferPool = ReadBufferPool::new();
        drop([MIN_POOLED_READ_BYTES - 1, POOLED_BUFFER_BYTES + 1].map(|len| POOL.take(len)));
        assert!(locked(&POOL.free).is_empty());
        drop([POOLED_BUFFER_BYTES; MAX_FREE_BUFFERS + 1].map(|len| POOL.take(len)));
        assert_eq!(locked(&POOL.free).len(), MAX_FREE_BUFFERS);
    }
}
