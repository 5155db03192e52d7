//! Tracks unresolved batches so that a flush can wait for all records accepted before it. Each batch holds a
//! sequentially numbered ticket until it is resolved.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use tokio::sync::watch;

use crate::sync::Mutex;

#[derive(Debug, Default)]
struct Held {
    next: u64,
    /// The number of unresolved batches that hold each ticket.
    holders: BTreeMap<u64, u32>,
}

impl Held {
    /// Returns the lowest unresolved ticket. All lower tickets are resolved.
    fn floor(&self) -> u64 {
        self.holders.first_key_value().map_or(self.next, |(ticket, _)| *ticket)
    }
}

#[derive(Debug, Default)]
pub(super) struct Tickets {
    held: Mutex<Held>,
    floor: watch::Sender<u64>,
}

impl Tickets {
    /// Issues a ticket for a new batch.
    pub(super) fn take(&self) -> u64 {
        let mut held = self.held.lock();
        let ticket = held.next;
        held.next += 1;
        held.holders.insert(ticket, 1);
        ticket
    }

    /// Returns the ticket that the next batch will get. All previously accepted records have a lower ticket.
    pub(super) fn next(&self) -> u64 {
        self.held.lock().next
    }

    /// Adds a holder to a ticket, for a batch derived from one that already holds it.
    pub(super) fn share(&self, ticket: u64) {
        *self.held.lock().holders.entry(ticket).or_default() += 1;
    }

    /// Releases a batch's ticket after the batch was resolved or replaced by batches that share the ticket.
    pub(super) fn give_back(&self, ticket: u64) {
        let mut held = self.held.lock();
        if let Entry::Occupied(mut holders) = held.holders.entry(ticket) {
            *holders.get_mut() -= 1;
            if *holders.get() == 0 {
                holders.remove();
            }
        }
        let floor = held.floor();
        // Publish under the lock, so that the low watermark never decreases.
        self.floor.send_if_modified(|known| {
            let moved = *known < floor;
            *known = floor.max(*known);
            moved
        });
    }

    /// Waits until every batch with a lower ticket is resolved.
    pub(super) async fn resolved_below(&self, ticket: u64) {
        if self.held.lock().floor() >= ticket {
            return;
        }
        let mut floor = self.floor.subscribe();
        // This cannot fail, because the watch sender lives as long as `self`.
        let _ignored = floor.wait_for(|floor| *floor >= ticket).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_shared_ticket_is_resolved_with_its_last_holder() {
        let tickets = Tickets::default();
        let (first, second) = (tickets.take(), tickets.take());
        tickets.share(first);
        tickets.give_back(second);
        tickets.give_back(first);
        assert!(tickets.resolved_below(1).now_or_never().is_none());
        tickets.give_back(first);
        assert!(tickets.resolved_below(2).now_or_never().is_some());
    }
}
