//! The output buffer of a decoder. It enforces the size limit, and its memory is reused.

use std::io::{self, Read};
use std::ops::Deref;

use bytes::Bytes;

use super::reuse_pool::{MAX_ITEM_BYTES, ReusePool};

/// The minimum space that a streaming decoder is offered.
const MIN_READ_BYTES: usize = 16 << 10;

pub(super) static BUFFERS: ReusePool<Vec<u8>> = ReusePool::new();

/// The reason why a decoder stopped.
#[derive(Debug)]
pub(super) enum DecompressionError {
    TooLarge,
    Invalid(io::Error),
}

impl DecompressionError {
    pub(super) fn invalid(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Invalid(io::Error::new(io::ErrorKind::InvalidData, reason))
    }
}

impl From<io::Error> for DecompressionError {
    fn from(error: io::Error) -> Self {
        Self::Invalid(error)
    }
}

/// Decompressed bytes.
pub(super) struct DecompressionBuffer {
    /// The output, followed by leftovers of earlier batches, which must never be exposed.
    memory: Vec<u8>,
    len: usize,
    limit: usize,
}

impl DecompressionBuffer {
    pub(super) fn new(limit: usize) -> Self {
        Self { memory: BUFFERS.take(|_| true).unwrap_or_default(), len: 0, limit }
    }

    /// Returns the number of bytes that can still be added within the limit.
    pub(super) fn remaining(&self) -> usize {
        self.limit - self.len
    }

    /// Returns the output and the free space after it. That space has at least `min_free` bytes, but ends one byte
    /// after the limit, which is enough to detect an excess.
    pub(super) fn split(&mut self, min_free: usize) -> (&[u8], &mut [u8]) {
        let max_end = self.limit.saturating_add(1);
        let min_end = self.len.saturating_add(min_free).min(max_end);
        if self.memory.len() < min_end {
            self.memory.resize(min_end, 0);
        }
        let end = self.memory.len().min(max_end);
        let (output, free) = self.memory[..end].split_at_mut(self.len);
        (output, free)
    }

    /// Adds the first `written` bytes of the free space to the output.
    pub(super) fn advance(&mut self, written: usize) -> Result<(), DecompressionError> {
        if written > self.remaining() {
            return Err(DecompressionError::TooLarge);
        }
        self.len += written;
        Ok(())
    }

    /// Appends everything that `decoder` returns.
    pub(super) fn read_from(&mut self, mut decoder: impl Read) -> Result<(), DecompressionError> {
        loop {
            match decoder.read(self.split(MIN_READ_BYTES).1)? {
                0 => return Ok(()),
                written => self.advance(written)?,
            }
        }
    }

    /// Returns the output in an allocation of its own size.
    pub(super) fn into_bytes(mut self) -> Bytes {
        if self.memory.capacity() <= MAX_ITEM_BYTES {
            return Bytes::copy_from_slice(&self);
        }
        self.memory.truncate(self.len);
        std::mem::take(&mut self.memory).into_boxed_slice().into()
    }

    #[cfg(test)]
    pub(super) fn with_memory(memory: Vec<u8>, limit: usize) -> Self {
        Self { memory, len: 0, limit }
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.memory.capacity()
    }
}

impl Deref for DecompressionBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[..self.len]
    }
}

impl Drop for DecompressionBuffer {
    fn drop(&mut self) {
        let bytes = self.memory.capacity();
        BUFFERS.put(std::mem::take(&mut self.memory), bytes);
    }
}
