//! The bandwidth that the connections from one machine to another share.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// A connection with a limit moves at most this many bytes at once.
pub(super) const CHUNK_BYTES: usize = 4 << 10;
/// An idle link saves up this much time, which makes up for timers that fire late.
const BURST: Duration = Duration::from_millis(10);

/// One direction of a link.
#[derive(Debug, Clone, Copy)]
pub(super) struct BandwidthLimit {
    bytes_per_second: u64,
    busy_until: Option<Instant>,
}

impl BandwidthLimit {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, busy_until: None }
    }

    /// Returns when these bytes have passed, after those of all connections before them.
    pub(super) fn reserve(&mut self, bytes: usize) -> Instant {
        let now = Instant::now();
        let start = self.busy_until.map_or(now, |busy_until| busy_until.max(now - BURST));
        *self.busy_until.insert(start + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64))
    }
}

/// Makes one direction of a connection wait until its previous chunk has passed.
#[derive(Debug, Default)]
pub(super) struct ChunkTimer(Option<Pin<Box<Sleep>>>);

impl ChunkTimer {
    pub(super) fn start(&mut self, end: Option<Instant>) {
        self.0 = end.map(|end| Box::pin(sleep_until(end)));
    }

    pub(super) fn poll_elapsed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Some(timer) = &mut self.0 {
            ready!(timer.as_mut().poll(context));
        }
        Poll::Ready(())
    }
}
