//! Sizes the HTTP/2 flow control windows of new connections.
//!
//! A connection buffers up to its window while the broker does not read its requests. The windows of all connections
//! therefore share a pool, and get smaller as it empties.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The default of 64 KiB reduces throughput by a quarter.
const MAX_WINDOW_BYTES: usize = 8 << 20;
/// Idle connections empty the pool too, so the smallest window grows with the pool, within this range.
const MIN_WINDOW_BYTES: RangeInclusive<usize> = 256 << 10..=4 << 20;
const MIN_WINDOW_DIVISOR: usize = 256;
/// A connection takes at most this fraction of what is left in the pool.
const POOL_DIVISOR: usize = 8;

/// The memory that the windows of all open connections share.
#[derive(Clone)]
pub(super) struct WindowPool {
    used: Arc<AtomicUsize>,
    size: usize,
}

impl WindowPool {
    pub(super) fn new(size: usize) -> Self {
        Self { used: Arc::default(), size }
    }

    pub(super) fn take(&self) -> ConnectionWindow {
        let free = self.size.saturating_sub(self.used.load(Ordering::Relaxed));
        let min_bytes =
            (self.size / MIN_WINDOW_DIVISOR).clamp(*MIN_WINDOW_BYTES.start(), *MIN_WINDOW_BYTES.end());
        let bytes = (free / POOL_DIVISOR).clamp(min_bytes, MAX_WINDOW_BYTES);
        self.used.fetch_add(bytes, Ordering::Relaxed);
        ConnectionWindow { pool: self.clone(), bytes }
    }
}

/// The window of one connection. Dropping it returns the bytes to the pool.
pub(super) struct ConnectionWindow {
    pool: WindowPool,
    bytes: usize,
}

impl ConnectionWindow {
    pub(super) fn connection_bytes(&self) -> u32 {
        u32::try_from(self.bytes).unwrap_or(u32::MAX)
    }

    /// One stream that is not read leaves capacity for the others.
    pub(super) fn stream_bytes(&self) -> u32 {
        self.connection_bytes() / 2
    }

    /// A connection keeps a read buffer of this size. With the default of 16 KiB, each frame costs two socket reads.
    pub(super) fn frame_bytes(&self) -> u32 {
        self.connection_bytes() / 8
    }
}

impl Drop for ConnectionWindow {
    fn drop(&mut self) {
        self.pool.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_shrink_with_the_pool_and_grow_again_when_connections_close() {
        let pool = WindowPool::new(64 << 20);
        let windows: Vec<_> = (0..100).map(|_| pool.take()).collect();
        assert_eq!([&windows[0], &windows[99]].map(|window| window.bytes), [MAX_WINDOW_BYTES, 256 << 10]);
        assert!(pool.used.load(Ordering::Relaxed) < (64 << 20) + 100 * (256 << 10));
        drop(windows);
        assert_eq!(pool.take().bytes, MAX_WINDOW_BYTES);
        let large = WindowPool::new(1 << 30);
        assert!(
            Vec::from_iter((0..5_000).map(|_| large.take())).iter().all(|window| window.bytes >= 4 << 20)
        );
    }
}
