//! Bounds the time for which a follower can delay a purge of its leader's log (I18).
//!
//! openraft postpones a purge while any replication stream may still read the entries. All groups share the WAL,
//! so one stalled stream would eventually stop every write. The stream therefore ends at this deadline, and its
//! follower catches up from a snapshot.

use std::sync::Mutex;
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;

/// How long a purge waits for followers. A follower that keeps up needs one round trip and one fsync.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The last index that a group should purge, and the time by which its followers must have that entry.
#[derive(Debug, Default)]
pub(crate) struct PurgeDeadline(Mutex<Option<(u64, Instant)>>);

impl PurgeDeadline {
    /// Records a request to purge up to `index` while the log is purged up to `purged`. Returns false while an
    /// earlier request is postponed, because even a follower that keeps up would never reach an index that keeps rising.
    pub(crate) fn request(&self, index: u64, purged: Option<u64>) -> bool {
        let mut request = locked(&self.0);
        let is_postponed = request.is_some_and(|(earlier, _)| purged < Some(earlier));
        if !is_postponed {
            *request = Some((index, Instant::now() + GRACE_PERIOD));
        }
        !is_postponed
    }

    /// Returns true if a follower that has the entries up to `matched` has missed the deadline.
    pub(crate) fn is_missed(&self, matched: Option<u64>) -> bool {
        locked(&self.0).is_some_and(|(index, deadline)| matched < Some(index) && Instant::now() >= deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_completed_purge_renews_the_grace_period() {
        let deadline = PurgeDeadline::default();
        assert!(deadline.request(10, None));
        assert!(!deadline.is_missed(Some(9)));
        tokio::time::advance(GRACE_PERIOD).await;
        assert!(deadline.is_missed(Some(9)) && !deadline.is_missed(Some(10)));
        assert!(!deadline.request(20, None));
        assert!(deadline.is_missed(Some(9)) && !deadline.is_missed(Some(10)));
        assert!(deadline.request(30, Some(10)));
        assert!(!deadline.is_missed(Some(20)));
    }
}
