//! Helpers for millisecond conversions, deadlines and sleeping.

use std::time::Duration;

use tokio::time::Instant;

/// Thirty years: effectively forever, but representable as an `Instant` on every platform.
const MAX_WAIT: Duration = Duration::from_secs(30 * 365 * 24 * 3_600);

/// Converts milliseconds to a `Duration`.
pub(crate) fn ms(millis: u32) -> Duration {
    Duration::from_millis(u64::from(millis))
}

/// Converts a `Duration` to milliseconds for the protocol, saturating at `u32::MAX`.
pub(crate) fn to_ms(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

/// Returns the instant `timeout` from now. If that would overflow, as with `Duration::MAX`, returns an
/// instant far in the future.
pub(crate) fn deadline_after(timeout: Duration) -> Instant {
    let now = Instant::now();
    now.checked_add(timeout).unwrap_or(now + MAX_WAIT)
}

/// Sleeps until `deadline`, or forever if it is `None`.
pub(crate) async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
