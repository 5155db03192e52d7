//! Remembers a few client certificates that the operator should know about. Anyone who reaches a port can add to
//! the rejected ones, so the memory, the log lines and the length of a subject are all limited.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

use super::verifiers::{parse_x509, verify_server_chain};
use crate::runtime::distinguished_name::format_distinguished_name;

/// The capacity of each list. The entry that was seen least recently is dropped first.
const MAX_SIGHTINGS: usize = 10;
const MAX_SUBJECT_CHARS: usize = 200;
/// The minimum time between two log lines about rejections.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The handshakes with one subject and outcome.
#[derive(Debug, Clone)]
pub struct CertificateSighting {
    /// The subject, truncated and without unprintable characters. That of a rejected certificate is unverified.
    pub subject: String,
    /// The address of the latest handshake.
    pub host: IpAddr,
    /// Why the certificate was rejected. Empty if it was accepted.
    pub reason: String,
    /// The number of handshakes.
    pub count: u64,
    /// The time of the first handshake.
    pub first: Instant,
    /// The time of the latest handshake.
    pub last: Instant,
    /// Empty for a rejected certificate.
    chain: Vec<CertificateDer<'static>>,
}

impl CertificateSighting {
    fn new(certificate: &[u8], host: IpAddr, reason: String) -> Self {
        let subject = parse_x509(certificate).map(|parsed| format_distinguished_name(parsed.subject()));
        let printable =
            |c: char| if c.is_ascii_graphic() || c.is_alphanumeric() || c == ' ' { c } else { '?' };
        let subject = subject.unwrap_or_default().chars().take(MAX_SUBJECT_CHARS).map(printable).collect();
        let now = Instant::now();
        Self {
            subject,
            host: host.to_canonical(),
            reason,
            count: 1,
            first: now,
            last: now,
            chain: Vec::new(),
        }
    }

    fn add_to(mut self, list: &mut VecDeque<Self>) {
        let index =
            list.iter().position(|other| other.subject == self.subject && other.reason == self.reason);
        if let Some(earlier) = index.and_then(|index| list.remove(index)) {
            (self.count, self.first) = (earlier.count + 1, earlier.first);
        }
        list.truncate(MAX_SIGHTINGS - 1);
        list.push_front(self);
    }
}

/// The latest certificates that were rejected, and those of clients that could also join as a broker.
#[derive(Debug, Default)]
pub struct CertificateLog(Mutex<Sightings>);

#[derive(Debug, Default)]
struct Sightings {
    rejected: VecDeque<CertificateSighting>,
    broker_capable: VecDeque<CertificateSighting>,
    rejection_count: u64,
    logged_at: Option<Instant>,
}

impl CertificateLog {
    fn lock(&self) -> MutexGuard<'_, Sightings> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the latest rejected certificates.
    pub fn rejected(&self) -> Vec<CertificateSighting> {
        self.lock().rejected.clone().into()
    }

    /// Returns the number of rejections since the broker started.
    pub fn rejection_count(&self) -> u64 {
        self.lock().rejection_count
    }

    /// Returns the latest client certificates that the peer listener would accept too.
    pub fn broker_capable(&self) -> Vec<CertificateSighting> {
        self.lock().broker_capable.clone().into()
    }

    pub(super) fn record_rejection(&self, certificate: &[u8], host: IpAddr, reason: String) {
        let sighting = CertificateSighting::new(certificate, host, reason);
        let mut sightings = self.lock();
        sightings.rejection_count += 1;
        if sightings.logged_at.is_none_or(|time| time.elapsed() >= LOG_INTERVAL) {
            sightings.logged_at = Some(sighting.last);
            tracing::warn!(
                subject = sighting.subject,
                from = %sighting.host,
                reason = sighting.reason,
                total = sightings.rejection_count,
                "rejected a TLS certificate"
            );
        }
        sighting.add_to(&mut sightings.rejected);
    }

    /// Records the verified chain of a client if it also identifies a broker.
    pub(super) fn record_if_broker_capable(
        &self,
        chain: &[CertificateDer<'static>],
        host: IpAddr,
        broker_roots: &RootCertStore,
    ) {
        if let Some(certificate) = chain.first()
            && verify_server_chain(chain, broker_roots, UnixTime::now()).is_ok()
        {
            let sighting = CertificateSighting::new(certificate, host, String::new());
            CertificateSighting { chain: chain.to_vec(), ..sighting }.add_to(&mut self.lock().broker_capable);
        }
    }

    /// Forgets the certificates that can no longer join, because they have expired or their CA was removed.
    pub(super) fn prune_broker_capable(&self, broker_roots: &RootCertStore) {
        let now = UnixTime::now();
        self.lock().broker_capable.retain(|seen| verify_server_chain(&seen.chain, broker_roots, now).is_ok());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn flood_of_rejections_is_bounded_in_memory_and_in_the_log() {
        let (log, start) = (CertificateLog::default(), Instant::now());
        for index in 0..100 {
            log.record_rejection(b"garbage", [127, 0, 0, 1].into(), (index / 2).to_string());
            tokio::time::advance(LOG_INTERVAL / 80).await;
        }
        let rejected = log.rejected();
        assert_eq!((rejected.len(), log.rejection_count()), (MAX_SIGHTINGS, 100));
        assert_eq!((rejected[0].reason.as_str(), rejected[0].count), ("49", 2));
        assert_eq!(log.lock().logged_at, Some(start + LOG_INTERVAL));
    }
}
