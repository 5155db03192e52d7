//! Health check for the broker's TLS certificates.

use diagnostics::{Code, ConditionScope, HealthCondition, HealthLevel};
use engine::runtime::{BrokerTlsContext, CertificateExpiry, TlsProblem, WideTrust};
use serde_json::json;

use crate::cluster::monitoring::health::component_status::{ComponentHealth, format_timestamp};

const DAY_MS: i64 = 86_400_000;
/// Warn this many days before expiry, because obtaining a new certificate can take several days.
const EXPIRY_WARNING_DAYS: i64 = 30;

/// Returns a health status and a message if the certificate has expired or expires soon; otherwise `None`.
#[must_use]
pub fn check_certificate_expiry(expiry: CertificateExpiry, now_ms: i64) -> Option<(HealthLevel, String)> {
    let CertificateExpiry { time_ms: expires_ms, setting } = expiry;
    let remaining_ms = expires_ms.saturating_sub(now_ms);
    let expiry = format_timestamp(expires_ms);
    if remaining_ms <= 0 {
        return Some((
            HealthLevel::Unhealthy,
            format!("the certificate in {setting} expired at {expiry}: clients will reject it"),
        ));
    }
    let days = remaining_ms / DAY_MS;
    (days < EXPIRY_WARNING_DAYS).then(|| {
        (HealthLevel::Degraded, format!("the certificate in {setting} expires at {expiry}, in {days} days"))
    })
}

pub(super) fn certificate_health(
    tls: &BrokerTlsContext,
    problem: Option<&TlsProblem>,
    hosts: &[String],
    now_ms: i64,
) -> ComponentHealth {
    let expiry = tls.expiry();
    let details = json!({
        "ends": format_timestamp(expiry.time_ms),
        "days_left": expiry.time_ms.saturating_sub(now_ms) / DAY_MS,
        "overprivileged_clients": tls.certificate_log().broker_capable().len(),
    });
    ComponentHealth::new(details)
        .thresholds(json!({ "days_left": EXPIRY_WARNING_DAYS }))
        .report(check_certificate_expiry(expiry, now_ms).map(|(level, message)| {
            HealthCondition::new(Code::CertificateExpired, level, message).with_scope(ConditionScope::Warning)
        }))
        .report(problem.map(problem_condition))
        .report(missing_host_condition(tls, hosts))
        .report(tls.wide_trust().as_ref().map(wide_trust_condition))
}

/// Degrades neither the broker nor the cluster, because an operator may intend this trust, and no restart changes it.
/// `explain` gets it from the broker's facts.
fn wide_trust_condition(trust: &WideTrust) -> HealthCondition {
    let message =
        format!("tls.cert reaches a CA in tls.ca only through an intermediate; {}", WideTrust::ADVICE);
    HealthCondition::new(Code::CertificateTrustTooWide, HealthLevel::Healthy, message)
        .with_scope(ConditionScope::Local)
        .with_error(&trust.to_string())
}

/// Only a warning, because some clients do not verify host names. One valid host is enough, because a public CA cannot
/// issue the name of an internal listener.
fn missing_host_condition(tls: &BrokerTlsContext, hosts: &[String]) -> Option<HealthCondition> {
    let reason = tls.host_problem(hosts)?;
    let message =
        "TLS clients reject the broker, because its certificate has none of the hosts that it advertises";
    Some(HealthCondition::warning(Code::CertificateHostMissing, message).with_error(&reason))
}

fn problem_condition(problem: &TlsProblem) -> HealthCondition {
    match problem {
        // More than a warning, because a restart would load the files.
        TlsProblem::NotLoaded(reason) => {
            let message = "the TLS files have changed, but the previous ones are still in use";
            HealthCondition::degraded(Code::CertificateUnusable, message).with_error(reason)
        }
        TlsProblem::Untrusted(reason) => {
            let message = "new TLS connections to other brokers fail";
            HealthCondition::warning(Code::CertificateUnusable, message).with_error(reason)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_warning_starts_30_days_before_expiry() {
        let now = 1_795_255_320_000;
        let check = |days: i64| {
            check_certificate_expiry(
                CertificateExpiry { time_ms: now + days * DAY_MS, setting: "tls.ca" },
                now,
            )
        };
        let health_at = |days| check(days).map(|(health, _)| health);
        assert_eq!([31, 30, 29].map(health_at), [None, None, Some(HealthLevel::Degraded)]);
        assert_eq!([0, -400].map(health_at), [Some(HealthLevel::Unhealthy); 2]);
        let (_, message) = check(3).unwrap();
        assert!(message.contains("tls.ca") && message.contains("in 3 days"), "{message}");
    }
}
