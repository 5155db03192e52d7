//! Remembers which broker coordinates consumer groups, from the brokers' answers, so that group calls need
//! not be forwarded. Any other broker answers them too, so nothing depends on this being right.

use std::time::Duration;

use tokio::time::Instant;

use crate::sync::Mutex;

/// A coordinator that did not answer is reached through other brokers for this long. They may have a
/// connection where this client does not, or may still name it because they do not know yet that it is gone.
const SHUNNED_FOR: Duration = Duration::from_secs(30);

/// Shared by all members of a client.
#[derive(Debug, Default)]
pub(crate) struct Coordinator(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    known: Option<u32>,
    /// The broker that is not asked first, and until when.
    shunned: Option<(u32, Instant)>,
}

impl Coordinator {
    /// Notes the coordinator from an answer; `None` = the answering broker knows none.
    pub(crate) fn learn(&self, broker: Option<u32>) {
        self.0.lock().known = broker;
    }

    /// The broker to ask first.
    pub(crate) fn broker(&self, now: Instant) -> Option<u32> {
        let shunned = self.shunned(now);
        self.0.lock().known.filter(|known| shunned != Some(*known))
    }

    /// The broker to ask last.
    pub(crate) fn shunned(&self, now: Instant) -> Option<u32> {
        self.0.lock().shunned.filter(|(_, until)| now < *until).map(|(broker, _)| broker)
    }

    /// Notes that a broker did not answer, or should be reached through others: it is not asked first for a
    /// while.
    pub(crate) fn shun(&self, broker: u32, now: Instant) {
        self.0.lock().shunned = Some((broker, now + SHUNNED_FOR));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coordinator_that_failed_is_left_alone_for_a_while() {
        let coordinator = Coordinator::default();
        let now = Instant::now();
        assert_eq!(coordinator.broker(now), None);
        coordinator.learn(Some(1));
        assert_eq!(coordinator.broker(now), Some(1));
        coordinator.shun(1, now);
        // The answering broker does not know yet that it is gone.
        coordinator.learn(Some(1));
        assert_eq!(coordinator.broker(now), None);
        coordinator.learn(Some(2));
        assert_eq!(coordinator.broker(now), Some(2), "a new coordinator is used immediately");
        coordinator.learn(Some(1));
        assert_eq!(coordinator.broker(now), None);
        assert_eq!(coordinator.broker(now + SHUNNED_FOR), Some(1));
        coordinator.learn(None);
        assert_eq!(coordinator.broker(now + SHUNNED_FOR), None);
    }
}
