//! The group commit policy: decides how long a write waits for more requests, based on how many Raft groups
//! wrote recently.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::queue::Gathering;

/// A write waits for more requests if at least this many groups wrote within `SAMPLE_WINDOW`. They then share
/// one fsync, which dominates the cost of a small write.
const MANY_GROUPS: usize = 64;
const COUNTED_FOR: Duration = Duration::from_millis(100);
/// If at least this many requests arrived within `SAMPLE_WINDOW`, more are expected, even if their senders
/// are not currently scheduled on a CPU.
const MANY_REQUESTS: usize = 150;
/// Waits up to 5 ms, but only while new requests keep arriving.
const WHILE_MORE_COME: Gathering = Gathering { looks: 20, every: GATHER_EVERY, sure: false };
/// Waits up to 8 ms, even if no new request has arrived since the last poll.
const FULL_TIME: Gathering = Gathering { looks: 32, every: GATHER_EVERY, sure: true };
const GATHER_EVERY: Duration = Duration::from_micros(250);

/// Counts recent groups and requests to choose the group commit delay of the next write.
pub(super) struct GatherPolicy {
    groups: BTreeSet<u64>,
    requests: usize,
    since: Instant,
    pub(super) gathering: Option<Gathering>,
}

impl GatherPolicy {
    pub(super) fn new(now: Instant) -> Self {
        Self { groups: BTreeSet::new(), requests: 0, since: now, gathering: None }
    }

    /// Records a write of `requests` requests from `groups`, and updates the delay at the end of each sample
    /// window.
    pub(super) fn note(&mut self, groups: &BTreeSet<u64>, requests: usize, now: Instant) {
        self.groups.extend(groups);
        self.requests += requests;
        if now.saturating_duration_since(self.since) >= COUNTED_FOR {
            let gathering = match (self.groups.len() >= MANY_GROUPS, self.requests >= MANY_REQUESTS) {
                (true, true) => Some(FULL_TIME),
                (true, false) => Some(WHILE_MORE_COME),
                (false, _) => None,
            };
            *self = Self { gathering, ..Self::new(now) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_groups_at_once_are_waited_for() {
        let mut now = Instant::now();
        let mut gather_policy = GatherPolicy::new(now);
        let mut after = |groups: u64, requests: usize| {
            (0..groups).for_each(|group| gather_policy.note(&BTreeSet::from([group]), requests, now));
            now += COUNTED_FOR;
            gather_policy.note(&BTreeSet::new(), 0, now);
            gather_policy.gathering
        };
        assert_eq!(after(12, 100), None, "many requests from few groups must not cause a delay");
        assert_eq!(after(64, 1), Some(WHILE_MORE_COME));
        assert_eq!(after(64, 10), Some(FULL_TIME));
        assert_eq!(after(0, 0), None);
    }
}
