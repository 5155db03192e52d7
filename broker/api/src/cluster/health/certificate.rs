//! Health check for the expiry of the broker's TLS certificate.

use serde_json::json;

use crate::cluster::health::component::{ComponentHealth, Health, timestamp};

const DAY_MS: i64 = 86_400_000;
/// Warn this many days before expiry, because obtaining a new certificate can take several days.
const TOLD_BEFORE_DAYS: i64 = 30;

/// Returns a health status and a message if the certificate has expired or expires soon; otherwise `None`.
#[must_use]
pub fn certificate_trouble(ends_ms: i64, now_ms: i64) -> Option<(Health, String)> {
    let left_ms = ends_ms.saturating_sub(now_ms);
    let day = timestamp(ends_ms);
    if left_ms <= 0 {
        return Some((
            Health::Unhealthy,
            format!("the certificate in tls.cert expired at {day}: clients will reject it"),
        ));
    }
    let days = left_ms / DAY_MS;
    (days < TOLD_BEFORE_DAYS)
        .then(|| (Health::Degraded, format!("the certificate in tls.cert expires at {day}, in {days} days")))
}

pub(super) fn certificate(ends_ms: i64, now_ms: i64) -> ComponentHealth {
    let days = ends_ms.saturating_sub(now_ms) / DAY_MS;
    let component = ComponentHealth::new(json!({ "ends": timestamp(ends_ms), "days_left": days }))
        .thresholds(json!({ "days_left": TOLD_BEFORE_DAYS }));
    match certificate_trouble(ends_ms, now_ms) {
        Some((health, message)) => component.worse(true, health, || message),
        None => component,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_spoken_of_from_a_month_before_its_end() {
        let now = 1_795_255_320_000;
        let told = |days: i64| certificate_trouble(now + days * DAY_MS, now).map(|(health, _)| health);
        assert_eq!([31, 30, 29].map(told), [None, None, Some(Health::Degraded)]);
        assert_eq!([0, -400].map(told), [Some(Health::Unhealthy); 2]);
        let component = certificate(now + 3 * DAY_MS, now);
        assert!(component.message.contains("in 3 days"), "{}", component.message);
        assert_eq!(component.details["days_left"], 3);
    }
}
