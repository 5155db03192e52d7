//! Deduplicates warnings about invalid requests that closed a connection. Clients reconnect immediately and
//! repeat the request, so each problem is logged only once.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Maximum number of tracked problems. This also limits the number of warnings per `ENTRY_TTL`.
const MAX_ENTRIES: usize = 100;
const ENTRY_TTL: Duration = Duration::from_secs(60 * 60);

/// Tracks when each pair of client address and error message was last seen.
#[derive(Debug, Default)]
pub(crate) struct WarningDeduplicator(Mutex<BTreeMap<(IpAddr, String), Instant>>);

impl WarningDeduplicator {
    /// Records a problem with a client. Returns true if the problem is new and should be logged.
    pub(crate) fn should_log(&self, client_ip: IpAddr, reason: String) -> bool {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|_, last_seen| last_seen.elapsed() < ENTRY_TTL);
        entries.len() < MAX_ENTRIES && entries.insert((client_ip, reason), Instant::now()).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_and_reason_is_logged_once() {
        let complaints = WarningDeduplicator::default();
        let should_log = |last_octet, reason: &str| {
            complaints.should_log(IpAddr::from([10, 0, 0, last_octet]), reason.to_owned())
        };
        assert!(should_log(1, "version") && should_log(1, "length") && should_log(2, "version"));
        assert!(!should_log(1, "version") && !should_log(2, "version"));
        let logged = (0..1000).filter(|number| should_log(3, &number.to_string())).count();
        assert_eq!(logged, MAX_ENTRIES - 3, "the number of warnings must be bounded");
    }
}
