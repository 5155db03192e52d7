//! The time that a fetch gets beyond its long poll.

use std::time::Duration;

/// Time allowed for a healthy broker to respond after the long poll has expired.
pub(super) const MIN_GRACE_PERIOD: Duration = Duration::from_secs(2);
const MAX_GRACE_PERIOD: Duration = Duration::from_secs(300);

/// The grace period for one broker. A fixed one would end every large response on a slow link, and the retry asks for the
/// same bytes. Keepalive pings still detect a broker that has stopped.
#[derive(Debug, Default)]
pub(super) struct ResponseGrace(Duration);

impl ResponseGrace {
    pub(super) fn period(&self) -> Duration {
        self.0.clamp(MIN_GRACE_PERIOD, MAX_GRACE_PERIOD)
    }

    /// Records how much of the period a fetch has used. A timeout doubles it, and fast responses shrink it slowly.
    pub(super) fn record(&mut self, used: Duration) {
        self.0 = (used * 2).max(self.0 * 7 / 8);
    }
}
