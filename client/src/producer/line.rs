//! The queue of unsent records that have a delay, a delivery time or a TTL. Records are grouped so that the
//! broker acknowledges each request with a single result.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;
use wire::pb;

use super::queues::Claim;

use crate::sync::Mutex;

/// Maximum number of concurrent requests: about a third of what brokers accept on one connection.
const CALLS_MAX: usize = 32;

/// Identifies records that a broker writes to the same partition, and therefore acknowledges with one result:
/// their topic, their partition and, for delayed records, the schedule partition that holds them until they
/// are due.
pub(super) type Group = (Arc<str>, Option<u32>, Option<u32>);

/// A record with a delay, a delivery time or a TTL that has not been sent yet.
#[derive(Debug)]
pub(super) struct Timed {
    pub(super) record: pb::Record,
    pub(super) claim: Claim,
    pub(super) deadline: Instant,
}

/// Unsent records with a delay, a delivery time or a TTL, grouped by destination.
#[derive(Debug, Default)]
pub(super) struct Line(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    groups: BTreeMap<Group, Vec<Timed>>,
    calls: usize,
}

impl Line {
    /// Adds a record. Returns true if the caller should start another sender task.
    pub(super) fn add(&self, group: Group, timed: Timed) -> bool {
        let mut waiting = self.0.lock();
        waiting.groups.entry(group).or_default().push(timed);
        let begins = waiting.calls < CALLS_MAX;
        waiting.calls += usize::from(begins);
        begins
    }

    /// Removes the records for the next request. Groups are served round-robin, starting after `last`.
    /// Returns `None` if the queue is empty, in which case the calling task must exit.
    pub(super) fn take(
        &self,
        last: Option<&Group>,
        room: impl Fn(&Group) -> (usize, usize),
    ) -> Option<(Group, Vec<Timed>)> {
        let mut waiting = self.0.lock();
        let next = last.and_then(|last| waiting.groups.keys().find(|group| *group > last));
        let Some(group) = next.or_else(|| waiting.groups.keys().next()).cloned() else {
            waiting.calls -= 1;
            return None;
        };
        let (most, mut bytes) = room(&group);
        let fits = |timed: &&Timed| {
            let charge = timed.claim.charge;
            let fits = charge <= bytes;
            bytes = bytes.saturating_sub(charge);
            fits
        };
        let mut taken = waiting.groups.remove(&group).unwrap_or_default();
        let count = taken.iter().take(most).take_while(fits).count().max(1);
        let rest = taken.split_off(count.min(taken.len()));
        if !rest.is_empty() {
            waiting.groups.insert(group.clone(), rest);
        }
        Some((group, taken))
    }
}
