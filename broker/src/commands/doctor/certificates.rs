//! Checks the configured TLS certificates: whether they match their keys, when they expire, and whether the
//! keys are private.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use broker::certificates;
use broker::config::TlsConfig;
use engine::runtime::{Clock, TlsMode};
use x509_parser::pem::Pem;

use super::finding::{Finding, ok, problem, warning};

/// Warn when a certificate expires within this period, which leaves time to renew it.
const SOON: Duration = Duration::from_secs(30 * DAY);
const DAY: u64 = 86_400;
const RENEW: &str = "create new certificates (altair certs create) and replace the files; the broker reloads them \
         without a restart";

pub(super) fn look(config: &TlsConfig) -> Vec<Finding> {
    if config.mode == TlsMode::Off {
        return Vec::new();
    }
    if let Err(error) = certificates::load(config) {
        return vec![problem(format!("{error:#}"), "create certificates with altair certs create")];
    }
    let now = Clock::system().now_ms() / 1_000;
    let files =
        [("tls.cert", &config.cert), ("tls.clients_cert", &config.clients_cert), ("tls.ca", &config.ca)];
    let spans = files.into_iter().filter_map(|(key, file)| span((key, file), now));
    let open = [&config.key, &config.clients_key].into_iter().filter_map(|file| key_is_open(file));
    spans.chain(open).collect()
}

/// Checks the validity period of the certificate in a file. If there are several, the one that expires first
/// is checked.
fn span((key, file): (&str, &str), now: i64) -> Option<Finding> {
    let text = std::fs::read(file).ok()?;
    let spans = Pem::iter_from_buffer(&text).flatten().filter_map(|pem| {
        let certificate = pem.parse_x509().ok()?;
        let validity = certificate.validity();
        Some((validity.not_after.timestamp(), validity.not_before.timestamp()))
    });
    let (until, from) = spans.min()?;
    Some(judge(&format!("{file} ({key})"), (from, until), now))
}

fn judge(name: &str, (from, until): (i64, i64), now: i64) -> Finding {
    let days = |seconds: i64| u64::try_from(seconds).unwrap_or(0) / DAY;
    if until <= now {
        problem(format!("{name} expired {} days ago: TLS connections will fail", days(now - until)), RENEW)
    } else if from > now {
        let seen = format!("{name} is not valid yet according to this machine's clock");
        problem(seen, "check the clocks of this machine and of the machine that issued the certificate")
    } else if u64::try_from(until - now).is_ok_and(|left| left < SOON.as_secs()) {
        warning(format!("{name} expires in {} days", days(until - now)), RENEW)
    } else {
        ok(format!("{name} is valid for {} days", days(until - now)))
    }
}

fn key_is_open(file: &str) -> Option<Finding> {
    let mode = std::fs::metadata(Path::new(file)).ok()?.permissions().mode();
    let seen = format!(
        "private key {file} is accessible to all users of this machine, who could impersonate this broker"
    );
    (mode & 0o007 != 0).then(|| warning(seen, format!("chmod o= {file}")))
}

#[cfg(test)]
mod tests {
    use super::super::finding::State;
    use super::*;

    #[test]
    fn a_certificate_is_named_before_it_ends() {
        let day = i64::try_from(DAY).unwrap();
        let state = |from, until| judge("a", (from, until), 100 * day).state;
        assert_eq!((state(0, 200 * day), state(0, 110 * day)), (State::Ok, State::Warning));
        assert_eq!((state(0, 100 * day), state(101 * day, 900 * day)), (State::Problem, State::Problem));
    }

    #[test]
    fn new_certificates_are_good_and_their_key_is_nobodys_elses() {
        let dir = tempfile::tempdir().unwrap();
        crate::commands::certs::create(dir.path(), &["localhost".to_owned()]).unwrap();
        let file = |name: &str| dir.path().join(name).display().to_string();
        let mut config = TlsConfig { mode: TlsMode::Required, ..TlsConfig::default() };
        (config.cert, config.key, config.ca) = (file("broker.crt"), file("broker.key"), file("ca.crt"));
        let states = |config: &TlsConfig| look(config).iter().map(|found| found.state).collect::<Vec<_>>();
        assert_eq!(states(&config), [State::Ok, State::Ok]);
        std::fs::set_permissions(&config.key, std::fs::Permissions::from_mode(0o644)).unwrap();
        assert_eq!(states(&config), [State::Ok, State::Ok, State::Warning]);
        config.ca = file("nothing.crt");
        assert_eq!(states(&config), [State::Problem]);
    }
}
