//! Keeps last attempts from displacing other records in workers that report no status. Older SDKs receive nothing
//! for up to a second after each last attempt, so other records get precedence for several times as long.

use std::time::Duration;

use tokio::time::Instant;
use wire::lease::LAST_ATTEMPT_FLAG;

use crate::queues::RequestedSettlement;

const MAX_RECEIVE_PAUSE: Duration = Duration::from_secs(1);
/// While other records are ready, the pauses take one part in this many of a worker's time.
const PRECEDENCE_FACTOR: u32 = 5;

/// The precedence also ends after this many responses, so that more workers get more last attempts.
const MAX_PRECEDING_RESPONSES: u32 = 16;

#[derive(Default)]
pub(super) struct LastAttemptThrottle {
    /// The lease of the latest last attempt, the time of its delivery, and the pause that it causes.
    latest: Option<(u64, Instant, Duration)>,
    responses: u32,
}

impl LastAttemptThrottle {
    /// Returns true if other records go first in the next response.
    pub(super) fn take_precedence(&mut self) -> bool {
        self.responses = self.responses.saturating_add(1);
        self.responses <= MAX_PRECEDING_RESPONSES
            && self
                .latest
                .is_some_and(|(_, delivered, pause)| delivered.elapsed() < pause * PRECEDENCE_FACTOR)
    }

    pub(super) fn record_delivery(&mut self, lease: u64) {
        if lease & LAST_ATTEMPT_FLAG != 0 {
            *self = Self { latest: Some((lease, Instant::now(), MAX_RECEIVE_PAUSE)), responses: 0 };
        }
    }

    /// The result of the job ends the pause, but a release does not.
    pub(super) fn record_settlement(&mut self, lease: u64, outcome: &RequestedSettlement) {
        if let Some((latest, delivered, pause)) = &mut self.latest
            && *latest == lease
            && !matches!(outcome, RequestedSettlement::Release(_) | RequestedSettlement::Extend(_))
        {
            *pause = delivered.elapsed().min(*pause);
        }
    }
}
