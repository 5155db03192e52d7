//! Health check for the expiry of the broker's TLS certificate.

use diagnostics::{Code, ConditionScope, HealthCondition, HealthLevel};
use serde_json::json;

use crate::cluster::monitoring::health::component_status::{ComponentHealth, format_timestamp};

const DAY_MS: i64 = 86_400_000;
/// Warn this many days before expiry, because obtaining a new certificate can take several days.
const EXPIRY_WARNING_DAYS: i64 = 30;

/// Returns a health status and a message if the certificate has expired or expires soon; otherwise `None`.
#[must_use]
pub fn check_certificate_expiry(expires_ms: i64, now_ms: i64) -> Option<(HealthLevel, String)> {
    let remaining_ms = expires_ms.saturating_sub(now_ms);
    let expiry = format_timestamp(expires_ms);
    if remaining_ms <= 0 {
        return Some((
            HealthLevel::Unhealthy,
            format!("the certificate in tls.cert expired at {expiry}: clients will reject it"),
        ));
    }
    let days = remaining_ms / DAY_MS;
    (days < EXPIRY_WARNING_DAYS).then(|| {
        (HealthLevel::Degraded, format!("the certificate in tls.cert expires at {expiry}, in {days} days"))
    })
}

pub(super) fn certificate_health(expires_ms: i64, now_ms: i64) -> ComponentHealth {
    let days = expires_ms.saturating_sub(now_ms) / DAY_MS;
    let component = ComponentHealth::new(json!({ "ends": format_timestamp(expires_ms), "days_left": days }))
        .thresholds(json!({ "days_left": EXPIRY_WARNING_DAYS }));
    component.report(check_certificate_expiry(expires_ms, now_ms).map(|(level, message)| {
        HealthCondition::new(Code::CertificateExpired, level, message).with_scope(ConditionScope::Warning)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_warning_starts_30_days_before_expiry() {
        let now = 1_795_255_320_000;
        let health_at =
            |days: i64| check_certificate_expiry(now + days * DAY_MS, now).map(|(health, _)| health);
        assert_eq!([31, 30, 29].map(health_at), [None, None, Some(HealthLevel::Degraded)]);
        assert_eq!([0, -400].map(health_at), [Some(HealthLevel::Unhealthy); 2]);
        let component = certificate_health(now + 3 * DAY_MS, now);
        assert!(component.message.contains("in 3 days"), "{}", component.message);
        assert_eq!(component.details["days_left"], 3);
    }
}
