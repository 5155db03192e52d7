//! Checks the configured TLS certificates: whether they match their keys, when they expire, and whether the
//! keys are private.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use broker::config::TlsConfig;
use broker::tls_cert_reloading;
use engine::runtime::{Clock, TlsMode};
use x509_parser::pem::Pem;

use super::finding::{Finding, ok, problem, warning};

/// Warn when a certificate expires within this period, which leaves time to renew it.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_secs(30 * SECONDS_PER_DAY);
const SECONDS_PER_DAY: u64 = 86_400;
const RENEW_ADVICE: &str = "create new certificates (altair certs create) and replace the files; the broker reloads them \
         without a restart";

pub(super) fn check(config: &TlsConfig) -> Vec<Finding> {
    if config.mode == TlsMode::Off {
        return Vec::new();
    }
    if let Err(error) = tls_cert_reloading::load(config) {
        return vec![problem(format!("{error:#}"), "create certificates with altair certs create")];
    }
    let now = Clock::system().now_ms() / 1_000;
    let files =
        [("tls.cert", &config.cert), ("tls.clients_cert", &config.clients_cert), ("tls.ca", &config.ca)];
    let validities = files.into_iter().filter_map(|(key, file)| check_file_validity(key, file, now));
    let exposed_keys =
        [&config.key, &config.clients_key].into_iter().filter_map(|file| check_key_permissions(file));
    validities.chain(exposed_keys).collect()
}

/// Checks the validity period of the certificate in a file. If there are several, the one that expires first
/// is checked.
fn check_file_validity(key: &str, file: &str, now: i64) -> Option<Finding> {
    let text = std::fs::read(file).ok()?;
    let validities = Pem::iter_from_buffer(&text).flatten().filter_map(|pem| {
        let certificate = pem.parse_x509().ok()?;
        let validity = certificate.validity();
        Some((validity.not_after.timestamp(), validity.not_before.timestamp()))
    });
    let (not_after, not_before) = validities.min()?;
    Some(check_validity(&format!("{file} ({key})"), not_before, not_after, now))
}

fn check_validity(name: &str, not_before: i64, not_after: i64, now: i64) -> Finding {
    let days = |seconds: i64| u64::try_from(seconds).unwrap_or(0) / SECONDS_PER_DAY;
    if not_after <= now {
        problem(
            format!("{name} expired {} days ago: TLS connections will fail", days(now - not_after)),
            RENEW_ADVICE,
        )
    } else if not_before > now {
        let message = format!("{name} is not valid yet according to this machine's clock");
        problem(message, "check the clocks of this machine and of the machine that issued the certificate")
    } else if u64::try_from(not_after - now)
        .is_ok_and(|remaining| remaining < EXPIRY_WARNING_PERIOD.as_secs())
    {
        warning(format!("{name} expires in {} days", days(not_after - now)), RENEW_ADVICE)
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
        let state = |not_before, not_after| check_validity("a", not_before, not_after, 100 * day).severity;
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
        let states =
            |config: &TlsConfig| check(config).iter().map(|finding| finding.severity).collect::<Vec<_>>();
        assert_eq!(states(&config), [Severity::Ok, Severity::Ok]);
        std::fs::set_permissions(&config.key, std::fs::Permissions::from_mode(0o644)).unwrap();
        assert_eq!(states(&config), [Severity::Ok, Severity::Ok, Severity::Warning]);
        config.ca = file("nothing.crt");
        assert_eq!(states(&config), [Severity::Problem]);
    }
}
