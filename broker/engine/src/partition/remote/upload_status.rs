//! The progress of a partition's uploads, for metrics and health checks.

use std::sync::Mutex;
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;

/// The progress of a partition's uploads. A follower reports the default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UploadStatus {
    /// Bytes in closed segments that are not uploaded yet.
    pub lag_bytes: u64,
    /// How long uploads have been failing, if they are.
    pub stalled_for: Option<Duration>,
    /// The latest error of the failing uploads.
    pub last_error: Option<String>,
    /// True if uploads have stopped because the partition has the maximum number of remote segments.
    pub list_full: bool,
}

/// What failed or succeeded. A successful request does not end a stall in which whole segments fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum UploadScope {
    Request,
    Segment,
}

/// Remembers since when the uploads of a replica have been failing.
#[derive(Default)]
pub(crate) struct UploadStallTracker(Mutex<Option<UploadStall>>);

struct UploadStall {
    since: Instant,
    scope: UploadScope,
    error: String,
}

impl UploadStallTracker {
    pub(super) fn record_failure(&self, scope: UploadScope, error: String) {
        let mut stall = locked(&self.0);
        let (since, scope) =
            stall.take().map_or((Instant::now(), scope), |old| (old.since, old.scope.max(scope)));
        *stall = Some(UploadStall { since, scope, error });
    }

    pub(super) fn clear(&self, scope: UploadScope) {
        locked(&self.0).take_if(|stall| stall.scope <= scope);
    }

    /// Returns the duration of the stall and its latest error.
    pub(super) fn current(&self) -> Option<(Duration, String)> {
        locked(&self.0).as_ref().map(|stall| (stall.since.elapsed(), stall.error.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stall_lasts_from_the_first_failure_until_what_failed_succeeds() {
        let tracker = UploadStallTracker::default();
        tracker.record_failure(UploadScope::Request, "first".into());
        tracker.clear(UploadScope::Request);
        assert_eq!(tracker.current(), None);
        tracker.record_failure(UploadScope::Segment, "second".into());
        tokio::time::advance(Duration::from_secs(7)).await;
        tracker.record_failure(UploadScope::Request, "third".into());
        tracker.clear(UploadScope::Request);
        assert_eq!(tracker.current(), Some((Duration::from_secs(7), "third".into())));
        tracker.clear(UploadScope::Segment);
        assert_eq!(tracker.current(), None);
    }
}
