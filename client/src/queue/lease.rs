//! Client-side state of a record's lease: its token, its expiry, and whether it has been settled or lost.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::time::Instant;

use crate::sync::Mutex;

/// The lease of one record.
#[derive(Debug)]
pub(super) struct Lease {
    /// The lease token as sent by the broker, for example `orders/3@4711:1f000000025e6c1a2b`.
    text: String,
    parts: Option<Parts>,
    is_settled: AtomicBool,
    is_lost: AtomicBool,
    ends: Mutex<Instant>,
}

/// The separator positions and the offset in a lease token. Used to refer to consecutive leases as one range.
#[derive(Debug, Clone, Copy)]
struct Parts {
    at: usize,
    colon: usize,
    offset: u64,
}

impl Lease {
    pub(super) fn new(text: String, ends: Instant) -> Self {
        let parts = || {
            let colon = text.rfind(':')?;
            let at = text[..colon].rfind('@')?;
            Some(Parts { at, colon, offset: text[at + 1..colon].parse().ok()? })
        };
        let parts = parts();
        Self {
            text,
            parts,
            is_settled: AtomicBool::new(false),
            is_lost: AtomicBool::new(false),
            ends: Mutex::new(ends),
        }
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// Returns the token's prefix and suffix, which are shared by leases from the same response, and its
    /// offset. Returns `None` if the token has an unknown format.
    pub(super) fn place(&self) -> Option<((&str, &str), u64)> {
        let Parts { at, colon, offset } = self.parts?;
        Some(((&self.text[..at], &self.text[colon..]), offset))
    }

    /// Returns a token for the range of leases from this one to offset `last`, which must be from the same
    /// response.
    pub(super) fn upto(&self, last: u64) -> String {
        match self.place() {
            Some(((partition, number), first)) if last > first => {
                format!("{partition}@{first}-{last}{number}")
            }
            _ => self.text.clone(),
        }
    }

    /// Marks the lease as settled. Returns false if it was already settled.
    pub(super) fn settle(&self) -> bool {
        !self.is_settled.swap(true, Ordering::AcqRel)
    }

    pub(super) fn is_settled(&self) -> bool {
        self.is_settled.load(Ordering::Acquire)
    }

    /// Marks the lease as lost: the record may have been delivered to another worker.
    pub(super) fn lose(&self) {
        self.is_lost.store(true, Ordering::Release);
    }

    pub(super) fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Acquire)
    }

    pub(super) fn ends(&self) -> Instant {
        *self.ends.lock()
    }

    pub(super) fn set_end(&self, at: Instant) {
        *self.ends.lock() = at;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn leases_of_one_answer_are_named_by_a_range() {
        let lease = |text: &str| Lease::new(text.to_owned(), Instant::now());
        let first = lease("shop.orders/3@4711:1f000000025e6c1a2b");
        assert_eq!(first.place(), Some((("shop.orders/3", ":1f000000025e6c1a2b"), 4711)));
        assert_eq!(first.upto(4711), first.text());
        assert_eq!(first.upto(4790), "shop.orders/3@4711-4790:1f000000025e6c1a2b");
        for strange in ["", "orders", "orders@x:1", "orders:1", "é@1"] {
            assert_eq!((lease(strange).place(), lease(strange).upto(9)), (None, strange.to_owned()));
        }
    }
}
