//! Checks the configured TLS certificates: whether they match their keys, when they expire, whom they let
//! join as a broker, and whether the keys are private.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use broker::config::{BrokerConfig, TlsConfig};
use broker::tls_cert_reloading;
use engine::runtime::{Clock, TlsMode, WideTrust};
use x509_parser::pem::Pem;

use super::finding::{Finding, ok, problem, warning};
use crate::commands::health_probe;

/// Warn when a certificate expires within this period, which leaves time to renew it.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_secs(30 * SECONDS_PER_DAY);
const SECONDS_PER_DAY: u64 = 86_400;
const RENEW_ADVICE: &str = "create new certificates (altair certs create) and replace the files; the broker reloads them \
         without a restart";
const CA_ADVICE: &str =
    "change to a new certificate authority, or remove this one from the file if it is unused";
const CLIENTS_CA_ADVICE: &str = "trust the CA of clients only in tls.clients_ca, and keep tls.ca for brokers";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn check(config: &BrokerConfig, is_running: bool) -> Vec<Finding> {
    let mut findings = check_files(&config.tls, config.has_peer_seeds());
    if is_running
        && config.tls.mode != TlsMode::Off
        && let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build()
        && let Some(health) = runtime.block_on(health_probe::health_report(config, REQUEST_TIMEOUT))
    {
        findings.extend(reported_findings(&health));
    }
    findings
}

/// Returns what only the running broker knows: its peers and its clients.
fn reported_findings(health: &serde_json::Value) -> Vec<Finding> {
    let conditions = health["conditions"].as_array().into_iter().flatten();
    let to_finding = |condition: &serde_json::Value| {
        let message = format!("the broker reports: {}", condition["message"].as_str()?);
        match condition["kind"].as_str()? {
            "certificate-unusable" => Some(problem(message, "altair-cli explain")),
            "certificate-host-missing" => Some(warning(message, "altair-cli explain")),
            _ => None,
        }
    };
    let mut findings: Vec<_> = conditions.filter_map(to_finding).collect();
    if health["components"]["certificate"]["details"]["overprivileged_clients"].as_u64() > Some(0) {
        let message =
            "a client uses a certificate that could also join as a broker; `altair-cli explain` names it";
        findings.push(warning(message, CLIENTS_CA_ADVICE));
    }
    findings
}

fn check_files(config: &TlsConfig, has_peers: bool) -> Vec<Finding> {
    let tls = match tls_cert_reloading::load(config) {
        Ok(Some(tls)) => tls,
        Ok(None) => return Vec::new(),
        Err(error) => {
            let advice = "let the broker's user read the files, or create them with altair certs create";
            return vec![problem(format!("{error:#}"), advice)];
        }
    };
    let advice = "use a valid certificate for server and client authentication from a CA in tls.ca";
    let untrusted = tls.trust_problem().filter(|_| has_peers).map(|message| problem(message, advice));
    let wide_trust = tls.wide_trust().map(|trust| warning(trust.to_string(), WideTrust::ADVICE));
    let now = Clock::system().now_ms() / 1_000;
    let files = [
        ("tls.cert", &config.cert, RENEW_ADVICE),
        ("tls.clients_cert", &config.clients_cert, RENEW_ADVICE),
        ("tls.ca", &config.ca, CA_ADVICE),
        ("tls.clients_ca", &config.clients_ca, CA_ADVICE),
    ];
    let validities =
        files.into_iter().filter_map(|(key, file, advice)| check_file_validity(key, file, now, advice));
    let exposed_keys =
        [&config.key, &config.clients_key].into_iter().filter_map(|file| check_key_permissions(file));
    validities
        .chain(untrusted)
        .chain(wide_trust)
        .chain(check_separate_trust(config))
        .chain(exposed_keys)
        .collect()
}

/// Warns if `tls.ca` contains a CA of `tls.clients_ca` or its issuer, which defeats the separation.
fn check_separate_trust(config: &TlsConfig) -> Option<Finding> {
    let read =
        |file| Some(Vec::from_iter(Pem::iter_from_buffer(&std::fs::read(file).ok()?).map_while(Result::ok)));
    let (for_brokers, for_clients) = (read(&config.ca)?, read(&config.clients_ca)?);
    let is_shared = for_clients.iter().flat_map(Pem::parse_x509).any(|ca| {
        for_brokers.iter().flat_map(Pem::parse_x509).any(|root| {
            root.public_key().raw == ca.public_key().raw
                || ca.issuer() != ca.subject() && ca.issuer() == root.subject()
        })
    });
    let message =
        "tls.ca also trusts a CA of tls.clients_ca, whose certificates could therefore join as a broker";
    is_shared.then(|| warning(message, CLIENTS_CA_ADVICE))
}

/// Checks the validity period of the certificate in a file. If there are several, the one that expires first
/// is checked.
fn check_file_validity(key: &str, file: &str, now: i64, advice: &str) -> Option<Finding> {
    let text = std::fs::read(file).ok()?;
    let validities = Pem::iter_from_buffer(&text).flatten().filter_map(|pem| {
        let certificate = pem.parse_x509().ok()?;
        let validity = certificate.validity();
        Some((validity.not_after.timestamp(), validity.not_before.timestamp()))
    });
    let (not_after, not_before) = validities.min()?;
    // The TLS library does not check the dates of a trusted CA.
    let effect = match key {
        "tls.clients_ca" => "its certificates are accepted until they expire",
        _ => "TLS connections will fail",
    };
    Some(check_validity(&format!("{file} ({key})"), (not_before, not_after), now, effect, advice))
}

fn check_validity(
    name: &str,
    (not_before, not_after): (i64, i64),
    now: i64,
    effect: &str,
    advice: &str,
) -> Finding {
    let days = |seconds: i64| u64::try_from(seconds).unwrap_or(0) / SECONDS_PER_DAY;
    if not_after <= now {
        problem(format!("{name} expired {} days ago: {effect}", days(now - not_after)), advice)
    } else if not_before > now {
        let message = format!("{name} is not valid yet according to this machine's clock");
        problem(message, "check the clocks of this machine and of the machine that issued the certificate")
    } else if u64::try_from(not_after - now)
        .is_ok_and(|remaining| remaining < EXPIRY_WARNING_PERIOD.as_secs())
    {
        warning(format!("{name} expires in {} days", days(not_after - now)), advice)
    } else {
        ok(format!("{name} is valid for {} days", days(not_after - now)))
    }
}

fn check_key_permissions(file: &str) -> Option<Finding> {
    let mode = std::fs::metadata(Path::new(file)).ok()?.permissions().mode();
    let message = format!(
        "private key {file} is accessible to all users of this machine, who could impersonate this broker"
    );
    (mode & 0o007 != 0).then(|| warning(message, format!("chmod o= {file}")))
}

#[cfg(test)]
mod tests {
    use super::super::finding::Severity;
    use super::*;

    #[test]
    fn certificate_is_reported_before_it_expires() {
        let day = i64::try_from(SECONDS_PER_DAY).unwrap();
        let state =
            |not_before, not_after| check_validity("a", (not_before, not_after), 100 * day, "", "").severity;
        assert_eq!((state(0, 200 * day), state(0, 110 * day)), (Severity::Ok, Severity::Warning));
        assert_eq!(
            (state(0, 100 * day), state(101 * day, 900 * day)),
            (Severity::Problem, Severity::Problem)
        );
    }

    #[test]
    fn new_certificates_are_valid_and_their_key_is_private() {
        let dir = tempfile::tempdir().unwrap();
        crate::commands::certs::create(dir.path(), &["localhost".to_owned()]).unwrap();
        let file = |name: &str| dir.path().join(name).display().to_string();
        let mut config = TlsConfig { mode: TlsMode::Required, ..TlsConfig::default() };
        (config.cert, config.key, config.ca) = (file("broker.crt"), file("broker.key"), file("ca.crt"));
        let states = |config: &TlsConfig| {
            check_files(config, true).iter().map(|finding| finding.severity).collect::<Vec<_>>()
        };
        assert_eq!(states(&config), [Severity::Ok, Severity::Ok]);
        let shared = TlsConfig { clients_ca: config.ca.clone(), ..config.clone() };
        assert_eq!(states(&shared).last(), Some(&Severity::Warning));
        crate::commands::certs::create(&dir.path().join("other"), &[]).unwrap();
        let separate = TlsConfig { clients_ca: file("other/ca.crt"), ..config.clone() };
        assert_eq!(states(&separate), [Severity::Ok; 3]);
        let untrusted = TlsConfig { ca: file("other/ca.crt"), ..config.clone() };
        assert_eq!(states(&untrusted), [Severity::Ok, Severity::Ok, Severity::Problem]);
        assert_eq!(check_files(&untrusted, false).len(), 2, "a single broker need not trust itself");
        std::fs::set_permissions(&config.key, std::fs::Permissions::from_mode(0o644)).unwrap();
        assert_eq!(states(&config), [Severity::Ok, Severity::Ok, Severity::Warning]);
        config.ca = file("nothing.crt");
        assert_eq!(states(&config), [Severity::Problem]);
    }
}
