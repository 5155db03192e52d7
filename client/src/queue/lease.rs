//! Client-side state of a record's lease: its token, its expiry, and whether it has been settled or lost.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use futures::task::AtomicWaker;
use tokio::time::Instant;

use crate::non_poisoning_locks::Mutex;

/// The lease of one record.
#[derive(Debug)]
pub(super) struct Lease {
    /// The lease token as sent by the broker, for example `orders/3@4711:1f000000025e6c1a2b`.
    token: String,
    layout: Option<LeaseTokenLayout>,
    is_settled: AtomicBool,
    is_acknowledged: AtomicBool,
    /// True once the broker has responded to the outcome, or the settler has stopped retrying it.
    is_confirmed: AtomicBool,
    confirmation_waker: AtomicWaker,
    /// True if the handler has exceeded its time limit and is still running.
    is_overdue: AtomicBool,
    /// Shared by a key batch (the records of one key in one response), whose leases are lost together.
    is_lost: Arc<AtomicBool>,
    /// `None` if the client does not know the lease duration.
    expires_at: Mutex<Option<Instant>>,
    /// The lease of a redelivery that the running handler has adopted. It is set while `expires_at` is locked.
    successor: OnceLock<Arc<Self>>,
}

/// The separator positions and the offset in a lease token. Used to refer to consecutive leases as one range.
#[derive(Debug, Clone, Copy)]
struct LeaseTokenLayout {
    at_index: usize,
    colon_index: usize,
    offset: u64,
}

impl Lease {
    pub(super) fn new(token: String, expires_at: Option<Instant>) -> Self {
        let layout = || {
            let colon_index = token.rfind(':')?;
            let at_index = token[..colon_index].rfind('@')?;
            Some(LeaseTokenLayout {
                at_index,
                colon_index,
                offset: token[at_index + 1..colon_index].parse().ok()?,
            })
        };
        let layout = layout();
        Self {
            token,
            layout,
            is_settled: AtomicBool::new(false),
            is_acknowledged: AtomicBool::new(false),
            is_confirmed: AtomicBool::new(false),
            confirmation_waker: AtomicWaker::new(),
            is_overdue: AtomicBool::new(false),
            is_lost: Arc::default(),
            expires_at: Mutex::new(expires_at),
            successor: OnceLock::new(),
        }
    }

    /// Returns an unsettled copy of this lease that belongs to the key batch of `previous`.
    pub(super) fn join_key_batch(&self, previous: &Self) -> Self {
        Self { is_lost: Arc::clone(&previous.is_lost), ..Self::new(self.token.clone(), self.expires_at()) }
    }

    pub(super) fn is_in_key_batch_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.is_lost, &other.is_lost)
    }

    pub(super) fn token(&self) -> &str {
        &self.token
    }

    /// Returns the token's prefix and suffix, which are shared by leases from the same response, and its
    /// offset. Returns `None` if the token has an unknown format.
    pub(super) fn split_token(&self) -> Option<((&str, &str), u64)> {
        let LeaseTokenLayout { at_index, colon_index, offset } = self.layout?;
        Some(((&self.token[..at_index], &self.token[colon_index..]), offset))
    }

    /// Returns a token for the range of leases from this one to offset `last`, which must be from the same
    /// response.
    pub(super) fn range_token(&self, last: u64) -> String {
        match self.split_token() {
            Some(((partition, suffix), first)) if last > first => {
                format!("{partition}@{first}-{last}{suffix}")
            }
            _ => self.token.clone(),
        }
    }

    /// Returns this lease, or the one that has replaced it.
    pub(super) fn current(self: &Arc<Self>) -> &Arc<Self> {
        self.successor.get().map_or(self, Self::current)
    }

    /// Replaces a lease that has neither ended nor been settled. Returns false otherwise.
    pub(super) fn replace_with(&self, successor: &Arc<Self>) -> bool {
        let expires_at = self.expires_at.lock();
        let is_replaced = !self.has_ended_at(*expires_at)
            && !self.is_settled()
            && self.successor.set(Arc::clone(successor)).is_ok();
        if is_replaced {
            self.mark_lost();
        }
        is_replaced
    }

    /// Returns true if the current lease is lost, overdue or expired.
    pub(super) fn has_ended(&self) -> bool {
        let expires_at = self.expires_at.lock();
        self.successor.get().map_or_else(|| self.has_ended_at(*expires_at), |successor| successor.has_ended())
    }

    fn has_ended_at(&self, expires_at: Option<Instant>) -> bool {
        self.is_lost() || self.is_overdue() || expires_at.is_some_and(|expiry| expiry <= Instant::now())
    }

    /// Marks the current lease as settled and returns it, unless it was already settled.
    pub(super) fn settle_current(self: &Arc<Self>) -> Option<&Arc<Self>> {
        let _no_replacement = self.expires_at.lock();
        self.successor.get().map_or_else(|| self.mark_settled().then_some(self), Self::settle_current)
    }

    /// Marks the lease as settled. Returns false if it was already settled.
    pub(super) fn mark_settled(&self) -> bool {
        !self.is_settled.swap(true, Ordering::AcqRel)
    }

    pub(super) fn is_settled(&self) -> bool {
        self.is_settled.load(Ordering::Acquire)
    }

    pub(super) fn mark_acknowledged(&self) {
        self.is_acknowledged.store(true, Ordering::Release);
    }

    pub(super) fn is_acknowledged(&self) -> bool {
        self.is_acknowledged.load(Ordering::Acquire)
    }

    pub(super) fn mark_confirmed(&self) {
        self.is_confirmed.store(true, Ordering::Release);
        self.confirmation_waker.wake();
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(Ordering::Acquire)
    }

    /// Waits for [`mark_confirmed`](Self::mark_confirmed). Supports only one waiter.
    pub(super) async fn wait_until_confirmed(&self) {
        std::future::poll_fn(|cx| {
            self.confirmation_waker.register(cx.waker());
            if self.is_confirmed() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    pub(super) fn mark_overdue(&self) {
        self.is_overdue.store(true, Ordering::Release);
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.is_overdue.load(Ordering::Acquire)
    }

    /// Marks the lease as lost: the record may have been delivered to another worker.
    pub(super) fn mark_lost(&self) {
        self.is_lost.store(true, Ordering::Release);
    }

    pub(super) fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Acquire)
    }

    pub(super) fn expires_at(&self) -> Option<Instant> {
        *self.expires_at.lock()
    }

    pub(super) fn set_expiry(&self, expires_at: Instant) {
        *self.expires_at.lock() = Some(expires_at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_leases_form_a_range_token() {
        let lease = |token: &str| Lease::new(token.to_owned(), None);
        let first = lease("shop.orders/3@4711:1f000000025e6c1a2b");
        assert_eq!(first.split_token(), Some((("shop.orders/3", ":1f000000025e6c1a2b"), 4711)));
        assert_eq!(first.range_token(4711), first.token());
        assert_eq!(first.range_token(4790), "shop.orders/3@4711-4790:1f000000025e6c1a2b");
        for malformed in ["", "orders", "orders@x:1", "orders:1", "é@1"] {
            assert_eq!(
                (lease(malformed).split_token(), lease(malformed).range_token(9)),
                (None, malformed.to_owned())
            );
        }
    }
}
