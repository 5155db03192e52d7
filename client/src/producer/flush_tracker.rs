//! Tracks unresolved batches so that a flush can wait for all records accepted before it. Each batch holds a
//! sequentially numbered ticket until it is resolved.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use tokio::sync::watch;

use crate::non_poisoning_locks::Mutex;

#[derive(Debug, Default)]
struct UnresolvedBatchTickets {
    next_ticket: u64,
    /// The number of unresolved batches that hold each ticket.
    holders: BTreeMap<u64, u32>,
}

impl UnresolvedBatchTickets {
    /// Returns the lowest unresolved ticket. All lower tickets are resolved.
    fn low_watermark(&self) -> u64 {
        self.holders.first_key_value().map_or(self.next_ticket, |(ticket, _)| *ticket)
    }
}

#[derive(Debug, Default)]
pub(super) struct FlushTracker {
    state: Mutex<UnresolvedBatchTickets>,
    low_watermark: watch::Sender<u64>,
}

impl FlushTracker {
    /// Issues a ticket for a new batch.
    pub(super) fn issue(&self) -> u64 {
        let mut state = self.state.lock();
        let ticket = state.next_ticket;
        state.next_ticket += 1;
        state.holders.insert(ticket, 1);
        ticket
    }

    /// Returns the ticket that the next batch will get. All previously accepted records have a lower ticket.
    pub(super) fn next_ticket(&self) -> u64 {
        self.state.lock().next_ticket
    }

    /// Adds a holder to a ticket, for a batch derived from one that already holds it.
    pub(super) fn share(&self, ticket: u64) {
        *self.state.lock().holders.entry(ticket).or_default() += 1;
    }

    /// Releases a batch's ticket after the batch was resolved or replaced by batches that share the ticket.
    pub(super) fn release(&self, ticket: u64) {
        let mut state = self.state.lock();
        if let Entry::Occupied(mut holders) = state.holders.entry(ticket) {
            *holders.get_mut() -= 1;
            if *holders.get() == 0 {
                holders.remove();
            }
        }
        let low_watermark = state.low_watermark();
        // Publish under the lock, so that the low watermark never decreases.
        self.low_watermark.send_if_modified(|published| {
            let advanced = *published < low_watermark;
            *published = low_watermark.max(*published);
            advanced
        });
    }

    /// Waits until every batch with a lower ticket is resolved.
    pub(super) async fn wait_resolved_below(&self, ticket: u64) {
        if self.state.lock().low_watermark() >= ticket {
            return;
        }
        let mut low_watermark = self.low_watermark.subscribe();
        // This cannot fail, because the watch sender lives as long as `self`.
        let _ignored = low_watermark.wait_for(|low_watermark| *low_watermark >= ticket).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn shared_ticket_resolves_when_last_holder_releases_it() {
        let tracker = FlushTracker::default();
        let (first, second) = (tracker.issue(), tracker.issue());
        tracker.share(first);
        tracker.release(second);
        tracker.release(first);
        assert!(tracker.wait_resolved_below(1).now_or_never().is_none());
        tracker.release(first);
        assert!(tracker.wait_resolved_below(2).now_or_never().is_some());
    }
}
