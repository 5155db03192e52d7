//! Decides how long a write waits for more requests, from how many groups wrote lately.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::queue::Gathering;

/// Requests are gathered before a write if this many groups wrote within `COUNTED_FOR`: one sync then serves
/// all of them, and it is most of the cost of a small write.
const MANY_GROUPS: usize = 64;
const COUNTED_FOR: Duration = Duration::from_millis(100);
/// With this many requests in that time, more are certain to come, even if their senders have no processor at
/// the moment.
const MANY_REQUESTS: usize = 150;
/// Waits up to 5 ms, and only as long as requests keep coming.
const WHILE_MORE_COME: Gathering = Gathering { looks: 20, every: GATHER_EVERY, sure: false };
/// Waits up to 8 ms, even if no request came lately.
const FULL_TIME: Gathering = Gathering { looks: 32, every: GATHER_EVERY, sure: true };
const GATHER_EVERY: Duration = Duration::from_micros(250);

/// Counts groups and requests, and decides from them how long the next write waits.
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

    /// Notes a write of `requests` requests.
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
