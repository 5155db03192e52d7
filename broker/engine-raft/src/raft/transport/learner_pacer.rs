//! Limits the rate of appends to a learner of the metadata group.
//!
//! Every append costs the learner a disk sync, and a learner does not count towards a commit. Entries that no
//! request on the learner waits for are therefore collected and sent together.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Minimum interval between two appends to a learner, unless it is expedited.
const MIN_APPEND_INTERVAL: Duration = Duration::from_millis(25);
/// How long appends stay expedited. Long enough to send an entry and then its commit index.
const EXPEDITE_PERIOD: Duration = Duration::from_millis(100);

/// Paces the metadata appends to one broker.
pub(crate) struct LearnerPacer {
    expedited_until: watch::Sender<Instant>,
}

impl LearnerPacer {
    pub(crate) fn new() -> Self {
        Self { expedited_until: watch::Sender::new(Instant::now()) }
    }

    /// Ends the current delay, and allows appends without delay for a short time.
    pub(crate) fn expedite(&self) {
        self.expedited_until.send_replace(Instant::now() + EXPEDITE_PERIOD);
    }

    /// Returns the delay that must pass before the append after the one that is being sent.
    pub(crate) fn delay(&self) -> BoxFuture<'static, ()> {
        let (mut expedited_until, now) = (self.expedited_until.subscribe(), Instant::now());
        async move {
            drop(timeout_at(now + MIN_APPEND_INTERVAL, expedited_until.wait_for(|until| *until > now)).await);
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the appends that are sent for 100 entries, one per simulated millisecond.
    async fn count_appends(is_awaited: bool) -> usize {
        let pacer = LearnerPacer::new();
        let (mut delay, mut appends) = (pacer.delay(), 0);
        for _ in 0..100 {
            tokio::time::sleep(Duration::from_millis(1)).await;
            if is_awaited {
                pacer.expedite();
            }
            if unconstrained_is_ready(&mut delay) {
                (delay, appends) = (pacer.delay(), appends + 1);
            }
        }
        appends
    }

    fn unconstrained_is_ready(delay: &mut BoxFuture<'static, ()>) -> bool {
        tokio::task::coop::unconstrained(delay).now_or_never().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn entries_share_appends_unless_a_request_waits_for_them() {
        assert!((3..=4).contains(&count_appends(false).await));
        assert_eq!(count_appends(true).await, 100);
    }
}
