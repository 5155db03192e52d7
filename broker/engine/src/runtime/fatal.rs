//! The only way to stop a broker that must not continue.

use std::sync::Arc;

use tokio::sync::watch;

/// Stops the broker when it would be wrong to continue: after a failed fsync, a panic, or an inconsistent
/// state machine. A stopped replica can be repaired; a wrong one spreads its errors. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Fatal(Arc<watch::Sender<Option<End>>>);

/// Why a broker stops, and whether it starts again.
#[derive(Clone, Debug, PartialEq, Eq)]
struct End {
    reason: String,
    again: bool,
    /// True if what the broker is about to answer still holds, and leaves first.
    answers: bool,
}

impl Default for Fatal {
    fn default() -> Self {
        Self::new()
    }
}

impl Fatal {
    /// A handle that nobody has used yet.
    #[must_use]
    pub fn new() -> Self {
        Self(Arc::new(watch::Sender::new(None)))
    }

    /// Asks the broker to stop. Only the first reason is kept, since the others usually follow from it.
    pub fn stop(&self, reason: impl Into<String>) {
        self.end(End { reason: reason.into(), again: false, answers: false });
    }

    /// Stops the broker if `error` is a failed sync (I3). For callers that log or retry every other disk error.
    pub fn stop_on_failed_sync(&self, error: &disk::DiskError) {
        if error.is_failed_sync() {
            self.stop(causes(error));
        }
    }

    /// Like [`Fatal::stop`], for a broker that can recover by a restart: its supervisor starts it again at
    /// once.
    pub fn start_again(&self, reason: impl Into<String>) {
        self.end(End { reason: reason.into(), again: true, answers: false });
    }

    /// Like [`Fatal::start_again`], for a broker whose word still counts: the requests that it serves end first.
    pub fn answer_and_start_again(&self, reason: impl Into<String>) {
        self.end(End { reason: reason.into(), again: true, answers: true });
    }

    fn end(&self, end: End) {
        self.0.send_if_modified(|slot| {
            if slot.is_some() {
                return false;
            }
            tracing::error!(reason = %end.reason, starts_again = end.again, "stopping the broker");
            *slot = Some(end);
            true
        });
    }

    /// True if the broker is to be started again.
    #[must_use]
    pub fn starts_again(&self) -> bool {
        self.0.borrow().as_ref().is_some_and(|end| end.again)
    }

    /// True if the requests that are being served end before the broker does.
    #[must_use]
    pub fn answers_first(&self) -> bool {
        self.0.borrow().as_ref().is_some_and(|end| end.answers)
    }

    /// The reason, once there is one.
    #[must_use]
    pub fn reason(&self) -> Option<String> {
        self.0.borrow().as_ref().map(|end| end.reason.clone())
    }

    /// Waits until someone asks the broker to stop, and returns the reason.
    ///
    /// # Cancel safety
    /// Safe: the reason stays readable.
    pub async fn stopped(&self) -> String {
        let mut seen = self.0.subscribe();
        loop {
            if let Some(end) = seen.borrow_and_update().clone() {
                return end.reason;
            }
            if seen.changed().await.is_err() {
                // Never reached while `self` lives, because it owns the sender.
                std::future::pending::<()>().await;
            }
        }
    }
}

/// An error with all its causes; the last one is usually the operating system's message.
#[must_use]
pub fn causes(error: &dyn std::error::Error) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use super::Fatal;

    #[tokio::test]
    async fn first_reason_is_kept_and_seen_by_late_waiters() {
        let fatal = Fatal::new();
        assert_eq!(fatal.reason(), None);
        fatal.stop("disk");
        fatal.stop("later");
        assert_eq!(fatal.stopped().await, "disk");
        assert_eq!(fatal.reason().as_deref(), Some("disk"));
        fatal.start_again("too late");
        assert!(!fatal.starts_again());
    }
}
