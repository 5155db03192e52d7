//! Predicts from the public certificates of brokers whether they can connect to each other.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use wire::ids::BrokerId;

use super::verifiers::{describe_rejection, verify_server_chain};

/// The certificates in `tls.cert` and `tls.ca`, in DER format.
#[derive(Clone, prost::Message)]
pub(super) struct PeerCertificates {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub(super) chain: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub(super) authorities: Vec<Vec<u8>>,
}

impl PeerCertificates {
    /// Makes the checks of both ends of a connection on the certificate of `other`.
    pub(super) fn verify(&self, other: &Self) -> Result<(), String> {
        let chain = Vec::from_iter(other.chain.iter().map(|der| CertificateDer::from_slice(der)));
        let (end_entity, intermediates) = chain.split_first().ok_or("it is missing")?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.authorities.iter().map(|der| CertificateDer::from_slice(der)));
        let (describe, now) = (|error| describe_rejection(end_entity, &error), UnixTime::now());
        verify_server_chain(&chain, &roots, now).map_err(describe)?;
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::new(default_provider()));
        let verifier = verifier.build().map_err(|error| error.to_string())?;
        verifier.verify_client_cert(end_entity, intermediates, now).map(drop).map_err(describe)
    }

    pub(super) fn can_connect(&self, other: &Self) -> bool {
        self.verify(other).is_ok() && other.verify(self).is_ok()
    }
}

/// What a broker tells its peers about its certificates. The encoding must stay compatible between releases.
#[derive(Clone, prost::Message)]
pub struct CertificateReport {
    #[prost(message, required, tag = "1")]
    pub(super) loaded: PeerCertificates,
    /// New files that wait only for the other brokers.
    #[prost(message, optional, tag = "2")]
    pub(super) pending: Option<PeerCertificates>,
}

impl CertificateReport {
    fn target(&self) -> &PeerCertificates {
        self.pending.as_ref().unwrap_or(&self.loaded)
    }

    /// Says why the pending files would prevent connections to a peer that are possible now.
    pub(super) fn conflict_with(&self, id: BrokerId, peer: &Self) -> Option<String> {
        let conflict = match (peer.loaded.verify(self.target()), self.target().verify(&peer.loaded)) {
            (Err(reason), _) => format!("broker {id} would reject tls.cert: {reason}"),
            (_, Err(reason)) => format!("tls.ca would reject the certificate of broker {id}: {reason}"),
            _ => return None,
        };
        self.loaded.can_connect(&peer.loaded).then_some(conflict)
    }

    /// Returns the peer for which the pending files must wait, and the reason. They need not wait if the pending
    /// files of all brokers fit together, because every broker then comes to that conclusion and loads its own.
    pub(super) fn find_conflict(&self, peers: &BTreeMap<BrokerId, Self>) -> Option<(BrokerId, String)> {
        let conflicts =
            peers.iter().filter_map(|(id, peer)| Some((peer, *id, self.conflict_with(*id, peer)?)));
        // The operator must act on a peer that has no new files.
        let (_, id, reason) = conflicts.min_by_key(|(peer, ..)| peer.pending.is_some())?;
        let brokers = || std::iter::once(self).chain(peers.values());
        let would_break =
            |a: &Self, b: &Self| !a.target().can_connect(b.target()) && a.loaded.can_connect(&b.loaded);
        let must_wait =
            brokers().enumerate().any(|(index, a)| brokers().skip(index + 1).any(|b| would_break(a, b)));
        must_wait.then_some((id, reason))
    }
}
