//! Fatal shutdown: the only way to stop a broker that cannot safely continue.

use std::sync::Arc;

use tokio::sync::watch;

/// Stops the broker when it is unsafe to continue: after a failed fsync, a panic, or an inconsistency in a
/// state machine. A stopped replica can be repaired, whereas a corrupt one would spread its errors. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub struct FatalShutdown(Arc<watch::Sender<Option<StopRequest>>>);

/// The reason for stopping the broker, and whether to restart it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct StopRequest {
    reason: String,
    restart: bool,
    /// True if the responses to in-flight requests are still valid and should be sent before the broker
    /// stops.
    drain_requests: bool,
}

impl Default for FatalShutdown {
    fn default() -> Self {
        Self::new()
    }
}

impl FatalShutdown {
    /// Creates a handle on which no stop has been requested.
    #[must_use]
    pub fn new() -> Self {
        Self(Arc::new(watch::Sender::new(None)))
    }

    /// Asks the broker to stop. Only the first reason is kept, since the others usually follow from it.
    pub fn stop(&self, reason: impl Into<String>) {
        self.request(StopRequest { reason: reason.into(), restart: false, drain_requests: false });
    }

    /// Stops the broker if `error` is a failed sync (I3). For callers that log or retry every other disk error.
    pub fn stop_on_failed_sync(&self, error: &disk::DiskError) {
        if error.is_failed_sync() {
            self.stop(format_error_chain(error));
        }
    }

    /// Like [`FatalShutdown::stop`], for failures that a restart can fix: the supervisor restarts the broker
    /// immediately.
    pub fn restart(&self, reason: impl Into<String>) {
        self.request(StopRequest { reason: reason.into(), restart: true, drain_requests: false });
    }

    /// Like [`FatalShutdown::restart`], for a broker whose responses are still valid: in-flight requests complete
    /// first.
    pub fn drain_and_restart(&self, reason: impl Into<String>) {
        self.request(StopRequest { reason: reason.into(), restart: true, drain_requests: true });
    }

    fn request(&self, request: StopRequest) {
        self.0.send_if_modified(|slot| {
            if slot.is_some() {
                return false;
            }
            tracing::error!(reason = %request.reason, restart = request.restart, "stopping the broker");
            *slot = Some(request);
            true
        });
    }

    /// Returns true if the broker should be restarted after it stops.
    #[must_use]
    pub fn should_restart(&self) -> bool {
        self.0.borrow().as_ref().is_some_and(|request| request.restart)
    }

    /// Returns true if in-flight requests should complete before the broker stops.
    #[must_use]
    pub fn should_drain(&self) -> bool {
        self.0.borrow().as_ref().is_some_and(|request| request.drain_requests)
    }

    /// Returns the reason for the stop, if one has been requested.
    #[must_use]
    pub fn reason(&self) -> Option<String> {
        self.0.borrow().as_ref().map(|request| request.reason.clone())
    }

    /// Waits until a stop is requested, and returns the reason.
    ///
    /// # Cancel safety
    /// Safe: the reason stays readable.
    pub async fn stopped(&self) -> String {
        let mut receiver = self.0.subscribe();
        loop {
            if let Some(request) = receiver.borrow_and_update().clone() {
                return request.reason;
            }
            if receiver.changed().await.is_err() {
                // Never reached while `self` lives, because it owns the sender.
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Formats an error with its chain of sources. The last one is usually the operating system's message.
#[must_use]
pub fn format_error_chain(error: &dyn std::error::Error) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use super::FatalShutdown;

    #[tokio::test]
    async fn first_reason_is_kept_and_seen_by_late_waiters() {
        let fatal = FatalShutdown::new();
        assert_eq!(fatal.reason(), None);
        fatal.stop("disk");
        fatal.stop("later");
        assert_eq!(fatal.stopped().await, "disk");
        assert_eq!(fatal.reason().as_deref(), Some("disk"));
        fatal.restart("too late");
        assert!(!fatal.should_restart());
    }
}
