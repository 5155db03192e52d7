//! The high watermark or the last stable offset of one replica. Tasks can wait for it to advance.
//!
//! **Invariant (I5):** the high watermark never decreases, and consumers see nothing at or above it.

use futures::future::BoxFuture;
use tokio::sync::watch;
use wire::ids::Offset;

/// An increasing offset that tasks can wait on. Cheap to read, and advanced once per batch of applied entries.
#[derive(Debug)]
pub struct OffsetWatermark {
    value: watch::Sender<u64>,
}

impl OffsetWatermark {
    /// Creates a watermark at `start`.
    #[must_use]
    pub fn new(start: Offset) -> Self {
        Self { value: watch::Sender::new(start.0) }
    }

    /// Returns the current offset.
    #[must_use]
    pub fn get(&self) -> Offset {
        Offset(*self.value.borrow())
    }

    /// Moves the watermark forward and wakes all waiters. Does nothing if `to` is not ahead.
    pub fn advance(&self, to: Offset) {
        self.value.send_if_modified(|value| {
            let moved = to.0 > *value;
            if moved {
                *value = to.0;
            }
            moved
        });
    }

    /// Returns true if a task waits for the watermark to advance.
    #[must_use]
    pub fn has_waiters(&self) -> bool {
        self.value.receiver_count() > 0
    }

    /// Returns a future that completes when the watermark is greater than `offset` or has been dropped.
    pub fn watch_past(&self, offset: Offset) -> BoxFuture<'static, ()> {
        let mut receiver = self.value.subscribe();
        Box::pin(async move {
            let _ = receiver.wait_for(|value| *value > offset.0).await;
        })
    }

    /// Waits until the watermark is greater than `offset`, and returns its value.
    ///
    /// # Cancel safety
    /// Nothing is lost when the future is dropped.
    pub async fn wait_past(&self, offset: Offset) -> Offset {
        let mut receiver = self.value.subscribe();
        let result = receiver.wait_for(|value| *value > offset.0).await.map(|value| Offset(*value));
        match result {
            Ok(value) => value,
            // Cannot happen: the sender lives as long as `self`.
            Err(_) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test]
    async fn watermark_never_decreases() {
        let watermark = OffsetWatermark::new(Offset(5));
        watermark.advance(Offset(3));
        assert_eq!(watermark.get(), Offset(5));
        watermark.advance(Offset(9));
        assert_eq!(watermark.get(), Offset(9));
    }

    #[tokio::test]
    async fn waiter_wakes_when_watermark_passes_its_offset() {
        let watermark = OffsetWatermark::new(Offset(5));
        let mut waiter = pin!(watermark.wait_past(Offset(5)));
        assert!(futures::poll!(&mut waiter).is_pending());
        assert!(watermark.has_waiters());
        watermark.advance(Offset(6));
        assert_eq!(waiter.await, Offset(6));
        assert!(!watermark.has_waiters());
        assert_eq!(watermark.wait_past(Offset(2)).await, Offset(6));
    }
}
