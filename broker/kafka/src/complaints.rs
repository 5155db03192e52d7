//! Deduplicates warnings about invalid requests that closed a connection. Clients reconnect immediately and
//! repeat the request, so each problem is logged only once.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Maximum number of tracked problems. This also limits the number of warnings per `ENTRY_TTL`.
const REMEMBERED_MAX: usize = 100;
const REMEMBERED_FOR: Duration = Duration::from_secs(60 * 60);

/// Tracks when each pair of client address and error message was last seen.
#[derive(Debug, Default)]
pub(crate) struct Complaints(Mutex<BTreeMap<(IpAddr, String), Instant>>);

impl Complaints {
    /// Records a problem with a client. Returns true if the problem is new and should be logged.
    pub(crate) fn is_new(&self, from: IpAddr, why: String) -> bool {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|_, at| at.elapsed() < REMEMBERED_FOR);
        known.len() < REMEMBERED_MAX && known.insert((from, why), Instant::now()).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_and_reason_is_named_once() {
        let complaints = Complaints::default();
        let is_new = |last, why: &str| complaints.is_new(IpAddr::from([10, 0, 0, last]), why.to_owned());
        assert!(is_new(1, "version") && is_new(1, "length") && is_new(2, "version"));
        assert!(!is_new(1, "version") && !is_new(2, "version"));
        let many = (0..1000).filter(|number| is_new(3, &number.to_string())).count();
        assert_eq!(many, REMEMBERED_MAX - 3, "the number of warnings must be bounded");
    }
}
